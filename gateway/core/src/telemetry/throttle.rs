//! Limits how often a client can cause one warning. Pure.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Shortest time between two lines. A blocked web page retries every few seconds.
const INTERVAL_MS: u64 = 60_000;

/// When one warning was last logged.
#[derive(Debug)]
pub struct LogThrottle(AtomicU64);

impl LogThrottle {
    /// Creates a throttle that allows its first line.
    pub const fn unused() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }

    /// Whether to log now. The wall clock may have been set back.
    pub fn allows(&self, now_ms: u64) -> bool {
        let last = self.0.load(Relaxed);
        last.abs_diff(now_ms) >= INTERVAL_MS
            && self.0.compare_exchange(last, now_ms, Relaxed, Relaxed).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_a_minute_is_allowed() {
        let throttle = LogThrottle::unused();
        let allowed = [0, 1, 59_999, 60_000, 60_001, 0].map(|now_ms| throttle.allows(now_ms));
        assert_eq!(allowed, [true, false, false, true, false, true]);
    }
}
