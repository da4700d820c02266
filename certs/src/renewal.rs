//! The schedule of certificate renewals and expiry alarms. The caller supplies the time and the randomness.
//!
//! ```text
//!  begins ──────────── 40 % ── 50 % ─────────────── 75 % ──── 90 % ── ends
//!                        └ renewed ┘     retried     warning   error
//! ```

use std::time::{Duration, SystemTime};

/// The start of the renewal window, as a fraction of the validity. Two-week certificates tolerate a CA outage of one
/// week.
const EARLIEST: f64 = 0.4;
/// The end of the renewal window. Jitter within the window keeps machines that enrolled together from renewing at once.
const LATEST: f64 = 0.5;

/// The number of retry intervals in a validity period: hourly for two weeks.
const RETRIES_PER_VALIDITY: u32 = 336;
/// The jitter of the retry interval, as a fraction in either direction.
const RETRY_SPREAD: f64 = 0.1;
/// The minimum retry interval, however short the validity.
const RETRY_MIN: Duration = Duration::from_secs(1);

/// After a CA rotation, renewals are spread over the validity divided by this.
const ROTATION_SHARE: u32 = 10;
/// The maximum renewal delay after a CA rotation, for which an operator is waiting.
const ROTATION_MAX: Duration = Duration::from_secs(600);

/// The remaining fraction of the validity that triggers [`Alarm::Warn`].
const WARN_LEFT: f64 = 0.25;
/// The remaining fraction of the validity that triggers [`Alarm::Error`].
const ERROR_LEFT: f64 = 0.1;

/// The renewal schedule of a certificate. Its methods are pure.
///
/// Each `jitter` argument is a random number from 0 to 1, and is clamped to that range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// Start of validity.
    pub not_before: SystemTime,
    /// End of validity.
    pub not_after: SystemTime,
}

/// How close a certificate is to expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Alarm {
    /// More than a quarter of the validity is left.
    None,
    /// Less than a quarter of the validity is left: renewal is long overdue.
    Warn,
    /// Less than a tenth of the validity is left: an operator must act.
    Error,
    /// The certificate has expired, and peers reject it.
    Expired,
}

impl Renewal {
    /// The length of the validity period.
    #[must_use]
    pub fn validity(&self) -> Duration {
        self.not_after.duration_since(self.not_before).unwrap_or_default()
    }

    /// Returns when to renew: after 40 to 50 % of the validity. Call this once per certificate and keep the result.
    #[must_use]
    pub fn due_at(&self, jitter: f64) -> SystemTime {
        self.after(EARLIEST + (LATEST - EARLIEST) * clamp_jitter(jitter))
    }

    /// Returns the delay before retrying a failed renewal.
    #[must_use]
    pub fn retry_after(&self, jitter: f64) -> Duration {
        let spread = 1.0 - RETRY_SPREAD + 2.0 * RETRY_SPREAD * clamp_jitter(jitter);
        (self.validity() / RETRIES_PER_VALIDITY).mul_f64(spread).max(RETRY_MIN)
    }

    /// Returns the maximum delay before renewing a certificate whose CA is being retired.
    #[must_use]
    pub fn rotation_after(&self, jitter: f64) -> Duration {
        (self.validity() / ROTATION_SHARE).min(ROTATION_MAX).mul_f64(clamp_jitter(jitter))
    }

    /// Returns how close the certificate is to expiry.
    #[must_use]
    pub fn alarm(&self, now: SystemTime) -> Alarm {
        if self.not_after <= now {
            Alarm::Expired
        } else if self.after(1.0 - ERROR_LEFT) < now {
            Alarm::Error
        } else if self.after(1.0 - WARN_LEFT) < now {
            Alarm::Warn
        } else {
            Alarm::None
        }
    }

    fn after(&self, share: f64) -> SystemTime {
        self.not_before + self.validity().mul_f64(share)
    }
}

fn clamp_jitter(jitter: f64) -> f64 {
    // `clamp` would let NaN through.
    if jitter >= 0.0 { jitter.min(1.0) } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::x509::since_1970;

    const HOUR: Duration = Duration::from_secs(3600);
    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn of(validity: Duration) -> Renewal {
        let not_before = since_1970(1_800_000_000);
        Renewal { not_before, not_after: not_before + validity }
    }

    /// Returns whether two durations differ by less than a second, to allow for floating-point error.
    fn about(left: Duration, right: Duration) -> bool {
        left.abs_diff(right) < Duration::from_secs(1)
    }

    #[test]
    fn renewal_begins_after_four_to_five_tenths() {
        let renewal = of(14 * DAY);
        let after = |jitter| renewal.due_at(jitter).duration_since(renewal.not_before).unwrap();
        assert!(about(after(0.0), 14 * DAY * 4 / 10) && about(after(1.0), 7 * DAY));
        assert!(about(after(0.5), 14 * DAY * 45 / 100));
        assert_eq!((after(-3.0), after(f64::NAN), after(7.0)), (after(0.0), after(0.0), after(1.0)));
    }

    #[test]
    fn the_authority_may_be_off_for_a_week() {
        let renewal = of(14 * DAY);
        let left = renewal.not_after.duration_since(renewal.due_at(1.0)).unwrap();
        assert!(about(left, 7 * DAY), "{left:?}");
    }

    #[test]
    fn a_failed_try_is_repeated_after_about_an_hour() {
        let renewal = of(14 * DAY);
        assert!(about(renewal.retry_after(0.5), HOUR));
        assert!(
            about(renewal.retry_after(0.0), HOUR * 9 / 10) && about(renewal.retry_after(1.0), HOUR * 11 / 10)
        );
        // Certificates in tests may last only seconds.
        assert_eq!(of(20 * RETRY_MIN).retry_after(0.0), RETRY_MIN);
        assert_eq!(of(Duration::ZERO).retry_after(0.0), RETRY_MIN);
    }

    #[test]
    fn after_a_rotation_nobody_waits_longer_than_ten_minutes() {
        assert_eq!(of(14 * DAY).rotation_after(1.0), ROTATION_MAX);
        assert_eq!(of(14 * DAY).rotation_after(0.0), Duration::ZERO);
        assert!(about(of(HOUR).rotation_after(1.0), HOUR / 10));
    }

    #[test]
    fn people_hear_of_an_end_that_comes_near() {
        let renewal = of(100 * HOUR);
        let after = |hours| renewal.alarm(renewal.not_before + hours * HOUR);
        assert_eq!([0, 50, 74].map(after), [Alarm::None; 3]);
        assert_eq!([76, 89].map(after), [Alarm::Warn; 2]);
        assert_eq!([91, 99].map(after), [Alarm::Error; 2]);
        assert_eq!([100, 1000].map(after), [Alarm::Expired; 2]);
        assert!(Alarm::None < Alarm::Warn && Alarm::Error < Alarm::Expired);
        // A certificate that expires before it becomes valid counts as expired, without a panic.
        let nonsense = Renewal { not_before: renewal.not_after, not_after: renewal.not_before };
        assert_eq!(nonsense.alarm(renewal.not_after), Alarm::Expired);
        assert_eq!(nonsense.due_at(0.5), nonsense.not_before);
    }
}
