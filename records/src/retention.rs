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
    fn jump_of_the_wall_clock_ages_nothing() {
        let now = Instant::now();
        let clock = StoreClock::resume(LAST, 30, LAST.wall_ms, now);
        assert_eq!(clock.read(47_000 * DAY_MS, now + Duration::from_secs(1)).store_ms, LAST.store_ms + 1000);
    }
}
