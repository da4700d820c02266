//! The latency of each model over all peers, for hedging and outlier detection, and its costs by size.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use lineside_mesh::SHARED_STREAM_BYTES_MAX;
use lineside_wire::ModelName;
use parking_lot::Mutex;

use super::sizes::{SizeClass, Sizes};
use crate::latency::Latencies;

/// The most models in use that are tracked, at 1.3 KB each. Calls of further models are not hedged, and are balanced by
/// least connections alone.
const MODELS_MAX: usize = 256;

/// A full table drops the models that have had no call for this many microseconds.
const IN_USE_FOR_US: u64 = 10_000_000;

/// A latency within this many microseconds of the baseline counts as the baseline. Otherwise a late wakeup or a
/// retransmission would be a large multiple of a fast model's latency.
const SLACK_US: u64 = 10_000;

/// The largest multiple of the baseline that a peer can explain. Without a bound, it could exempt itself from ejection.
const EXPLAINED_FACTOR_MAX: u64 = 64;

/// A relative latency of 1, in thousandths.
pub(super) const BASELINE: u64 = 1_000;

/// A copy-on-write map of the models that have been called. With few names, a B-tree is cheaper than hashing.
#[derive(Debug, Default)]
pub(super) struct Models {
    by_name: ArcSwap<BTreeMap<ModelName, Arc<ModelLatency>>>,
    updating: Mutex<()>,
    /// Whether any response was ever large. Until then, no call looks its size up.
    has_large_responses: AtomicBool,
}

/// The recent latency of one model.
#[derive(Debug, Default)]
pub(super) struct ModelLatency {
    pub(super) latencies: Latencies,
    /// When the model was last called.
    pub(super) used_at: AtomicU64,
    /// The p25 at the last sweep in microseconds, or 0 before it. The median would not do: if one of two peers is slow,
    /// it could be that peer's own latency.
    baseline_us: AtomicU64,
    pub(super) sizes: Sizes,
    /// The length of the last request, for which an operator sees the predicted times.
    pub(super) last_bytes: AtomicU32,
}

impl ModelLatency {
    /// Records a latency and returns it in thousandths of what was to be expected, or `None` while there is no baseline.
    ///
    /// That is the baseline, or the time that the peer has `explained` by its queue, its run and its distance.
    pub(super) fn add(&self, took: Duration, explained_us: u64) -> Option<u64> {
        self.latencies.add(took);
        let took = super::micros(took);
        let baseline_us = self.baseline_us.load(Relaxed);
        let expected_us = explained_us.clamp(baseline_us, baseline_us.saturating_mul(EXPLAINED_FACTOR_MAX));
        match expected_us {
            0 => None,
            _ if took <= expected_us + SLACK_US => Some(BASELINE),
            _ => Some(took.saturating_mul(BASELINE) / expected_us),
        }
    }

    pub(super) fn percentile(&self, percent: u64) -> Option<Duration> {
        self.latencies.percentile(percent)
    }
}

impl Models {
    /// Returns a model's entry, creating it if needed. Never blocks: returns `None` if the map is full or another
    /// thread is changing it.
    pub(super) fn get_or_insert(&self, model: &ModelName) -> Option<Arc<ModelLatency>> {
        let snapshot = self.by_name.load();
        if let Some(latency) = snapshot.get(model) {
            return Some(Arc::clone(latency));
        }
        // A full map needs no lock.
        if snapshot.len() >= MODELS_MAX {
            return None;
        }
        let _guard = self.updating.try_lock()?;
        let mut updated = BTreeMap::clone(&self.by_name.load());
        if updated.len() >= MODELS_MAX {
            return None;
        }
        let latency = Arc::clone(updated.entry(model.clone()).or_default());
        self.by_name.store(Arc::new(updated));
        Some(latency)
    }

    pub(super) fn get(&self, model: &ModelName) -> Option<Arc<ModelLatency>> {
        self.by_name.load().get(model).cloned()
    }

    pub(super) fn record_response(&self, model: &ModelLatency, request_bytes: usize, bytes: usize) {
        model.sizes.record_response(SizeClass::of(request_bytes), bytes);
        model.last_bytes.store(u32::try_from(request_bytes).unwrap_or(u32::MAX), Relaxed);
        if SHARED_STREAM_BYTES_MAX < bytes {
            self.has_large_responses.store(true, Relaxed);
        }
    }

    pub(super) fn response_bytes(&self, model: &ModelName, request_bytes: usize) -> usize {
        let model = self.has_large_responses.load(Relaxed).then(|| self.get(model)).flatten();
        model.map_or(0, |model| model.sizes.response_bytes(SizeClass::of(request_bytes)))
    }

    /// Recomputes the baselines. If the map is full, evicts the models that are not in use.
    pub(super) fn sweep(&self, now: u64) {
        let snapshot = self.by_name.load();
        for latency in snapshot.values() {
            let baseline_us = latency.percentile(25).map_or(0, super::micros);
            latency.baseline_us.store(baseline_us, Relaxed);
        }
        if snapshot.len() >= MODELS_MAX
            && let Some(_guard) = self.updating.try_lock()
        {
            let mut updated = BTreeMap::clone(&self.by_name.load());
            updated.retain(|_, model| now < model.used_at.load(Relaxed) + IN_USE_FOR_US);
            self.by_name.store(Arc::new(updated));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_is_compared_with_itself_and_small_differences_are_none() {
        let latency = ModelLatency::default();
        assert_eq!(latency.add(Duration::from_millis(20), 0), None);
        let models = Models::default();
        let name: ModelName = "add".parse().unwrap();
        let latency = models.get_or_insert(&name).unwrap();
        for _ in 0..10 {
            latency.add(Duration::from_micros(100), 0);
        }
        models.sweep(1);
        assert_eq!(latency.add(Duration::from_millis(9), 0), Some(BASELINE));
        assert!(500 * BASELINE < latency.add(Duration::from_millis(100), 0).unwrap());
    }

    #[test]
    fn a_flood_of_models_finds_its_end_and_makes_place_when_they_are_unused() {
        let models = Models::default();
        let name = |i: usize| format!("m{i}").parse::<ModelName>().unwrap();
        let kept = (0..2 * MODELS_MAX).filter(|i| models.get_or_insert(&name(*i)).is_some()).count();
        assert_eq!(kept, MODELS_MAX);
        models.get(&name(3)).unwrap().used_at.store(1, Relaxed);
        models.sweep(IN_USE_FOR_US);
        assert!(models.get(&name(3)).is_some() && models.get(&name(4)).is_none());
        assert!(models.get_or_insert(&name(2 * MODELS_MAX)).is_some());
    }
}
