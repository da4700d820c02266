//! Delays between retries. Callers add their own jitter.

use std::time::Duration;

/// Returns `base`, doubled `doublings` times and capped at `max`.
#[must_use]
pub fn exponential(base: Duration, doublings: u32, max: Duration) -> Duration {
    base.saturating_mul(2_u32.saturating_pow(doublings)).min(max)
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
