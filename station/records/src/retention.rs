//! The clock that records age by.
//!
//! A machine at a line often has no time server, and its clock can be wrong by years. Ages therefore come from the
//! time that the store has been open, and from the wall clock only for the time between two runs.

use std::time::Duration;

use tokio::time::Instant;

pub(crate) const DAY_MS: u64 = 86_400_000;

/// The store's clock and the wall clock at one moment, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) store_ms: u64,
    pub(crate) wall_ms: u64,
}

/// Never runs backward, and never jumps while the store is open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreClock {
    opened: Instant,
    opened_ms: u64,
}

impl StoreClock {
    /// Continues from the `last` reading that was saved.
    pub(crate) fn resume(last: Reading, days_max: u32, wall_ms: u64, now: Instant) -> Self {
        // A pause cannot be told from a wrong clock. With this limit, one wrong start cannot expire the newer half.
        let pause_ms = wall_ms.saturating_sub(last.wall_ms).min(u64::from(days_max) * DAY_MS / 2);
        Self { opened: now, opened_ms: last.store_ms + pause_ms }
    }

    pub(crate) fn read(&self, wall_ms: u64, now: Instant) -> Reading {
        Reading { store_ms: self.opened_ms + millis(now - self.opened), wall_ms }
    }
}

/// Returns how long rows will be kept, if they alone fill `limit` within a week and before `days_max`. They have
/// grown to `bytes` in `age_ms`.
pub(crate) fn rows_kept(bytes: u64, limit: u64, age_ms: u64, days_max: u32) -> Option<Duration> {
    // The first few rows show no rate.
    let kept_ms = (bytes >= limit / 16).then(|| (age_ms as f64 * limit as f64 / bytes as f64) as u64)?;
    (kept_ms < (u64::from(days_max) * DAY_MS).min(age_ms + 7 * DAY_MS))
        .then(|| Duration::from_millis(kept_ms))
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: Reading = Reading { store_ms: 100 * DAY_MS, wall_ms: 20_000 * DAY_MS };

    #[test]
    fn pause_counts_up_to_half_of_the_limit() {
        let now = Instant::now();
        let day =
            |wall_day| StoreClock::resume(LAST, 30, wall_day * DAY_MS, now).read(0, now).store_ms / DAY_MS;
        assert_eq!([20_002, 47_000, 0].map(day), [102, 115, 100]);
    }

    #[test]
    fn rows_that_will_fill_the_limit_before_their_age_are_announced_a_week_ahead() {
        let days = |percent_a_day: u64, day: u64| {
            rows_kept(percent_a_day * day, 100, day * DAY_MS, 30).map(|kept| kept.as_secs() / 86_400)
        };
        assert_eq!([1, 13, 14, 20].map(|day| days(5, day)), [None, None, Some(20), Some(20)]);
        assert_eq!((days(50, 1), days(3, 29)), (Some(2), None));
    }

    #[test]
    fn jump_of_the_wall_clock_ages_nothing() {
        let now = Instant::now();
        let clock = StoreClock::resume(LAST, 30, LAST.wall_ms, now);
        assert_eq!(clock.read(47_000 * DAY_MS, now + Duration::from_secs(1)).store_ms, LAST.store_ms + 1000);
    }
}
