//! A lock-free, log-linear histogram of recent latencies.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Buckets per power of two. A percentile is overestimated by at most a quarter.
const STEPS_PER_DOUBLING: usize = 4;

/// Covers one microsecond to more than an hour.
const BUCKETS: usize = 32 * STEPS_PER_DOUBLING;

/// At this many samples all counts are halved, so that the last few thousand dominate.
const DECAY_AT: u32 = 4096;

/// A latency histogram with exponential decay.
#[derive(Debug)]
pub(crate) struct Latencies {
    buckets: [AtomicU32; BUCKETS],
    total: AtomicU32,
    /// The cached p99 in microseconds. Each new sample resets it to 0.
    p99_us: AtomicU64,
}

impl Default for Latencies {
    fn default() -> Self {
        Self {
            buckets: [const { AtomicU32::new(0) }; BUCKETS],
            total: AtomicU32::new(0),
            p99_us: AtomicU64::new(0),
        }
    }
}

impl Latencies {
    /// Records one sample.
    pub(crate) fn add(&self, took: Duration) {
        self.buckets[bucket(took)].fetch_add(1, Relaxed);
        self.p99_us.store(0, Relaxed);
        if self.total.fetch_add(1, Relaxed) + 1 == DECAY_AT {
            self.decay();
        }
    }

    /// Halves every count. Concurrent samples may be lost, which is acceptable for an estimate.
    fn decay(&self) {
        let mut total = 0;
        for bucket in &self.buckets {
            let half = bucket.load(Relaxed) / 2;
            bucket.store(half, Relaxed);
            total += half;
        }
        self.total.store(total, Relaxed);
    }

    /// Returns the number of samples, after decay.
    pub(crate) fn count(&self) -> u32 {
        self.total.load(Relaxed)
    }

    /// Removes all samples. Concurrent ones may be lost too.
    pub(crate) fn clear(&self) {
        self.buckets.iter().for_each(|bucket| bucket.store(0, Relaxed));
        self.total.store(0, Relaxed);
        self.p99_us.store(0, Relaxed);
    }

    /// Returns the p99 in microseconds. It is cached because, with slow models, every lease needs it for every peer to
    /// test for silence.
    pub(crate) fn p99_us(&self) -> Option<u64> {
        let cached = self.p99_us.load(Relaxed);
        if cached != 0 {
            return Some(cached);
        }
        let p99 = self.percentile(99)?.as_micros().try_into().unwrap_or(u64::MAX);
        self.p99_us.store(p99, Relaxed);
        Some(p99)
    }

    /// Returns a percentile, rounded up to the end of its bucket, or `None` without samples.
    pub(crate) fn percentile(&self, percent: u64) -> Option<Duration> {
        if self.count() == 0 {
            return None;
        }
        let counts = self.buckets.each_ref().map(|bucket| u64::from(bucket.load(Relaxed)));
        let total: u64 = counts.iter().sum();
        let rank = (total * percent).div_ceil(100).max(1);
        let mut below = 0;
        let at = counts.iter().position(|count| {
            below += count;
            rank <= below
        })?;
        Some(Duration::from_micros(upper_bound(at)))
    }
}

/// Returns the bucket of a latency: its power of two, and the quarter within that.
fn bucket(took: Duration) -> usize {
    let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
    let doubling = micros.ilog2();
    let above = u128::from(micros - (1 << doubling));
    let step = (above * STEPS_PER_DOUBLING as u128) >> doubling;
    (doubling as usize * STEPS_PER_DOUBLING + step as usize).min(BUCKETS - 1)
}

/// Returns the exclusive upper bound of a bucket, in microseconds.
fn upper_bound(bucket: usize) -> u64 {
    let doubling = bucket / STEPS_PER_DOUBLING;
    let step = bucket % STEPS_PER_DOUBLING;
    let start = 1_u64 << doubling;
    start + (start * (step as u64 + 1)).div_ceil(STEPS_PER_DOUBLING as u64)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn nothing_is_known_before_the_first_answer() {
        assert_eq!(Latencies::default().percentile(95), None);
    }

    #[test]
    fn the_slowest_twentieth_decides_the_95th_percentile() {
        let latencies = Latencies::default();
        (0..90).for_each(|_| latencies.add(Duration::from_millis(1)));
        (0..10).for_each(|_| latencies.add(Duration::from_millis(100)));
        let p50 = latencies.percentile(50).unwrap();
        let p95 = latencies.percentile(95).unwrap();
        assert!((1_000..=1_250).contains(&p50.as_micros()), "{p50:?}");
        assert!((100_000..=125_000).contains(&p95.as_micros()), "{p95:?}");
    }

    #[test]
    fn the_99th_percentile_is_kept_until_the_next_answer() {
        let latencies = Latencies::default();
        assert_eq!(latencies.p99_us(), None);
        latencies.add(Duration::from_millis(1));
        let first = latencies.p99_us();
        assert_eq!(
            (first, first),
            (latencies.percentile(99).map(|p99| p99.as_micros() as u64), latencies.p99_us())
        );
        latencies.add(Duration::from_secs(1));
        assert!(first < latencies.p99_us());
        latencies.clear();
        assert_eq!(latencies.p99_us(), None);
    }

    #[test]
    fn what_was_long_ago_fades() {
        let latencies = Latencies::default();
        (0..4_000).for_each(|_| latencies.add(Duration::from_secs(1)));
        (0..60_000).for_each(|_| latencies.add(Duration::from_millis(1)));
        assert!(latencies.percentile(99).unwrap() < Duration::from_millis(2));
    }

    proptest! {
        #[test]
        fn a_percentile_is_never_too_small_and_at_most_a_quarter_too_large(micros in 1_u64..3_000_000_000) {
            let latencies = Latencies::default();
            latencies.add(Duration::from_micros(micros));
            let told = latencies.percentile(95).unwrap().as_micros() as u64;
            prop_assert!(micros <= told && told <= micros + micros / 4 + 1, "{micros} became {told}");
        }
    }
}
