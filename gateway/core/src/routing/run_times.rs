//! The response times of a route's own model, which distinguish a stuck edge from a slow one.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use lineside_wire::ModelVersion;

/// The slowest time decays by `1 / DECAY` with each response, so a cold start is forgotten after a few thousand.
const DECAY: u64 = 1024;

/// The maxima of a model's responses. A concurrent update may be lost, which the next response corrects.
#[derive(Debug, Default)]
pub(crate) struct RunTimes {
    /// The slowest response including its queue time, in microseconds; 0 before the first.
    slowest: AtomicU64,
    /// The longest input, in bytes.
    largest: AtomicU64,
    /// The highest version that has responded.
    version: AtomicU64,
}

impl RunTimes {
    /// Records a response of the edge to an input of size `bytes`.
    pub(crate) fn record(&self, version: ModelVersion, bytes: usize, took_us: u64) {
        let slowest = self.slowest.load(Relaxed);
        self.slowest.store((slowest - slowest / DECAY).max(took_us).max(1), Relaxed);
        for (highest, value) in [(&self.largest, bytes as u64), (&self.version, version.0)] {
            if highest.load(Relaxed) < value {
                highest.store(value, Relaxed);
            }
        }
    }

    /// Returns the longest that an input of this size is known to take; `None` until `version` has responded.
    pub(crate) fn expected(&self, version: Option<ModelVersion>, bytes: usize) -> Option<Duration> {
        let slowest = self.slowest.load(Relaxed);
        if slowest == 0 || version.is_some_and(|version| self.version.load(Relaxed) < version.0) {
            return None;
        }
        let times_larger = (bytes as u64).div_ceil(self.largest.load(Relaxed).max(1)).max(1);
        Some(Duration::from_micros(slowest.saturating_mul(times_larger)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_input_may_take_longer_and_a_new_version_is_unknown() {
        let (times, first) = (RunTimes::default(), Some(ModelVersion(1)));
        assert_eq!(times.expected(first, 100), None);
        times.record(ModelVersion(1), 100, 5_000);
        assert_eq!(times.expected(first, 10), Some(Duration::from_millis(5)));
        assert_eq!(times.expected(first, 1_000), Some(Duration::from_millis(50)));
        assert_eq!(times.expected(Some(ModelVersion(2)), 100), None);
    }

    #[test]
    fn a_cold_start_is_forgotten() {
        let times = RunTimes::default();
        times.record(ModelVersion(1), 100, 5_000_000);
        (0..10_000).for_each(|_| times.record(ModelVersion(1), 100, 5_000));
        assert_eq!(times.expected(None, 100), Some(Duration::from_millis(5)));
    }
}
