//! Delays between retries. Callers add their own jitter.

use std::time::Duration;

/// Returns `base`, doubled `doublings` times and capped at `max`.
#[must_use]
pub fn exponential(base: Duration, doublings: u32, max: Duration) -> Duration {
    base.saturating_mul(2_u32.saturating_pow(doublings)).min(max)
}

/// The state of [`exponential`] delays.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Begins at `min`, and ends at `max`.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, failures: 0 }
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn after_failure(&mut self) -> Duration {
        let delay = exponential(self.min, self.failures, self.max);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Begins again at the shortest delay.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_its_cap_and_never_overflows() {
        let seconds =
            |doublings| exponential(Duration::from_secs(2), doublings, Duration::from_secs(60)).as_secs();
        assert_eq!([0, 1, 4, 5, 32, u32::MAX].map(seconds), [2, 4, 32, 60, 60, 60]);
    }
}
