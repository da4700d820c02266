//! The failure detector's timing, and its validation.

use std::{num::NonZeroU8, time::Duration};

/// Minimum probe timeout. Below it, a single late timer fails a probe.
const TIMEOUT_MIN: Duration = Duration::from_millis(10);

/// The timing of SWIM's failure detector, in the terms of a heartbeat.
///
/// | Field | In SWIM | Cost of a larger value |
/// |---|---|---|
/// | [`interval`](Pace::interval) | Protocol period | A failed member is probed later |
/// | [`timeout`](Pace::timeout) | Wait for a direct ack | Less time for the three indirect probes |
/// | [`retries`](Pace::retries) | Suspicion timeout, in periods | A failed member stays a suspect longer |
///
/// A failed member is suspected after one to two intervals, and is down [`Pace::down_after`] later. Unlike with
/// pairwise heartbeats, each member probes only one peer per interval, so its traffic does not grow with the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The interval between the probes that a member sends.
    pub interval: Duration,
    /// The timeout of a direct probe. At most half the interval, which leaves the rest for indirect probes.
    pub timeout: Duration,
    /// The number of intervals in which a suspect can refute the suspicion before it is declared down.
    pub retries: NonZeroU8,
}

/// Why a [`Pace`] is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PaceError {
    /// The timeout leaves too little of the interval for indirect probes, which take two hops.
    #[error(
        "a probe's timeout of {timeout:?} is more than half of the interval of {interval:?}: indirect probes \
         would have no time to respond, and healthy members would be suspected"
    )]
    TimeoutTooLong {
        /// The timeout.
        timeout: Duration,
        /// The interval.
        interval: Duration,
    },
    /// The timeout is within normal network and scheduling jitter.
    #[error(
        "a probe's timeout of {timeout:?} is too short: below {TIMEOUT_MIN:?}, any late packet fails a probe"
    )]
    TimeoutTooShort {
        /// The timeout.
        timeout: Duration,
    },
}

impl Pace {
    /// The preset for any LAN.
    pub const LAN: Self = Self {
        interval: Duration::from_secs(1),
        timeout: Duration::from_millis(500),
        retries: NonZeroU8::new(4).expect("4 is not 0"),
    };

    /// The preset for dedicated, wired machines.
    pub const FAST: Self = Self {
        interval: Duration::from_millis(500),
        timeout: Duration::from_millis(150),
        retries: NonZeroU8::new(5).expect("5 is not 0"),
    };

    /// Returns the suspicion timeout that a healthy member applies.
    #[must_use]
    pub(crate) fn down_after(self) -> Duration {
        self.interval.saturating_mul(u32::from(self.retries.get()))
    }

    /// Validates the timing.
    ///
    /// # Errors
    /// The timeout is under 10 ms or over half the interval.
    pub fn check(self) -> Result<(), PaceError> {
        let Self { interval, timeout, .. } = self;
        if interval < timeout.saturating_mul(2) {
            return Err(PaceError::TimeoutTooLong { timeout, interval });
        }
        if timeout < TIMEOUT_MIN {
            return Err(PaceError::TimeoutTooShort { timeout });
        }
        Ok(())
    }
}

impl Default for Pace {
    fn default() -> Self {
        Self::LAN
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_presets_can_be_kept() {
        for pace in [Pace::LAN, Pace::FAST, Pace::default()] {
            assert_eq!(pace.check(), Ok(()));
        }
    }

    #[test]
    fn a_timeout_of_more_than_half_the_interval_is_refused_and_says_so() {
        let half = Pace { timeout: Duration::from_millis(501), ..Pace::LAN };
        let error = half.check().unwrap_err();
        assert!(error.to_string().contains("more than half of the interval"), "{error}");
        let none = Pace { timeout: Duration::from_millis(9), ..Pace::LAN };
        assert!(matches!(none.check(), Err(PaceError::TimeoutTooShort { .. })));
    }

    proptest! {
        #[test]
        fn whatever_passes_is_what_foca_demands(
            interval in 0..100_000_u64, timeout in 0..100_000_u64, retries in 1..=u8::MAX,
        ) {
            let pace = Pace {
                interval: Duration::from_millis(interval),
                timeout: Duration::from_millis(timeout),
                retries: NonZeroU8::new(retries).unwrap(),
            };
            if pace.check().is_ok() {
                prop_assert!(pace.timeout < pace.interval && pace.interval <= pace.down_after());
            }
        }
    }
}
