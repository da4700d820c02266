//! A lock-free sliding window of the successes and failures of the last ten seconds.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The length of the window. Each second is packed into one atomic word.
const SECONDS: usize = 10;

/// The width of a count, which saturates at about a million calls per second.
const BITS: u32 = 20;
const COUNT_MAX: u64 = (1 << BITS) - 1;

/// A ring of words packed as `second | successes | failures`. A word with a stale second counts as empty.
#[derive(Debug, Default)]
pub(super) struct Window([AtomicU64; SECONDS]);

/// The totals of a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CallCounts {
    pub(super) successes: u64,
    pub(super) failures: u64,
}

impl CallCounts {
    pub(super) const fn calls(self) -> u64 {
        self.successes + self.failures
    }

    /// Returns the success rate, which is 100 without any calls.
    pub(super) const fn percent(self) -> u64 {
        match (self.successes * 100).checked_div(self.calls()) {
            Some(percent) => percent,
            None => 100,
        }
    }
}

impl Window {
    /// Records one call. `now` is in microseconds.
    pub(super) fn add(&self, is_success: bool, now: u64) {
        let second = second_of(now);
        let word = &self.0[second as usize % SECONDS];
        let increment = |old: u64| {
            let (stamp, successes, failures) = unpack(old);
            let (successes, failures) = if stamp == second { (successes, failures) } else { (0, 0) };
            let (successes, failures) =
                if is_success { (successes + 1, failures) } else { (successes, failures + 1) };
            Some((second << (2 * BITS)) | (successes.min(COUNT_MAX) << BITS) | failures.min(COUNT_MAX))
        };
        // The closure never returns `None`, so the update cannot fail.
        let _ = word.try_update(Relaxed, Relaxed, increment);
    }

    /// Returns the totals of the last ten seconds, including the current one.
    pub(super) fn counts(&self, now: u64) -> CallCounts {
        let second = second_of(now);
        let recent = |word: &AtomicU64| {
            let (stamp, successes, failures) = unpack(word.load(Relaxed));
            (stamp <= second && second < stamp + SECONDS as u64).then_some((successes, failures))
        };
        let sum = |sum: CallCounts, (successes, failures)| CallCounts {
            successes: sum.successes + successes,
            failures: sum.failures + failures,
        };
        self.0.iter().filter_map(recent).fold(CallCounts::default(), sum)
    }

    pub(super) fn clear(&self) {
        self.0.iter().for_each(|word| word.store(0, Relaxed));
    }
}

/// Returns the second in 24 bits. They wrap after half a year, when a few stale counts may reappear once.
const fn second_of(micros: u64) -> u64 {
    (micros / 1_000_000) & 0xff_ffff
}

const fn unpack(word: u64) -> (u64, u64, u64) {
    (word >> (2 * BITS), (word >> BITS) & COUNT_MAX, word & COUNT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn only_the_last_ten_seconds_count() {
        let window = Window::default();
        assert_eq!(window.counts(0), CallCounts::default());
        for second in 0..30 {
            window.add(second % 2 == 0, second * SECOND);
        }
        assert_eq!(window.counts(29 * SECOND), CallCounts { successes: 5, failures: 5 });
        assert_eq!(window.counts(34 * SECOND).calls(), 5);
        assert_eq!(window.counts(60 * SECOND), CallCounts::default());
    }

    #[test]
    fn the_share_of_good_calls_is_rounded_down() {
        assert_eq!(CallCounts { successes: 2, failures: 1 }.percent(), 66);
        assert_eq!(CallCounts::default().percent(), 100);
    }

    #[test]
    fn nothing_is_lost_when_threads_count_at_once() {
        let window = Window::default();
        let count = || (0..5_000).for_each(|call| window.add(call % 4 != 0, 7 * SECOND));
        std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(count))));
        assert_eq!(window.counts(7 * SECOND), CallCounts { successes: 15_000, failures: 5_000 });
    }
}
