//! Inferences by model: their results, the number in flight, and the times that their nodes report.
//!
//! These metrics cover only this gateway: every response reports its queue time, run time and batch size. The totals of
//! all gateways are in the models' statistics.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use lineside_wire::{FaultCode, ModelName, ModelVersion, RunReport};
use parking_lot::{Mutex, RwLock};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

use super::label_value;
use crate::errors::status;

/// Models that are counted under their own name; further ones count as [`OTHER`]. Far beyond a line's models.
pub(super) const MODELS_MAX: usize = 1_000;

/// The label for models that the cluster does not have, or that exceed [`MODELS_MAX`].
const OTHER: &str = "unknown";

/// The name, help text and counter of a per-model time that is exported in seconds.
type Seconds = (&'static str, &'static str, fn(&ModelCounters) -> &AtomicU64);

const SECONDS: [Seconds; 3] = [
    ("lineside_infer_seconds", "Total latency of inferences", |model| &model.total_us),
    ("lineside_infer_queue_seconds", "Total time in node queues", |model| &model.queue_us),
    ("lineside_infer_run_seconds", "Total time running on nodes", |model| &model.run_us),
];

/// How an inference ended.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<'a> {
    /// A response, with its latency at the gateway.
    Answered(&'a RunReport, Duration),
    /// A fault, with the number of attempts.
    Failed(FaultCode, u8),
}

impl Outcome<'_> {
    pub(super) const fn attempts(self) -> u8 {
        match self {
            Self::Answered(report, _) => report.attempts,
            Self::Failed(_, attempts) => attempts,
        }
    }
}

/// A latency histogram with four buckets per doubling, from 64 µs to over a minute.
#[derive(Debug)]
struct LatencyHistogram([AtomicU64; STEPS]);

/// The number of buckets in a latency histogram.
pub const STEPS: usize = 84;

/// The base-2 logarithm of the histogram's lower bound, in microseconds.
const LATENCY_LOG2_MIN: u32 = 6;

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; STEPS])
    }
}

impl LatencyHistogram {
    fn count(&self, us: u64) {
        self.0[step(us)].fetch_add(1, Relaxed);
    }

    /// Returns the exported buckets, two per doubling: each one's upper bound in seconds, and its count.
    fn exported(&self) -> [(f64, u64); STEPS / 2] {
        std::array::from_fn(|at| {
            let (lower, upper) = (2 * at, 2 * at + 1);
            // The last step also counts all longer times.
            let bound = if upper == STEPS - 1 { f64::INFINITY } else { longest(upper) as f64 / 1e6 };
            (bound, self.0[lower].load(Relaxed) + self.0[upper].load(Relaxed))
        })
    }
}

fn step(us: u64) -> usize {
    let us = us.max(1 << LATENCY_LOG2_MIN);
    let doubling = us.ilog2();
    let quarter = (us >> (doubling - 2)) & 3;
    let step = u64::from(doubling - LATENCY_LOG2_MIN) * 4 + quarter;
    usize::try_from(step).unwrap_or(usize::MAX).min(STEPS - 1)
}

/// Returns the upper bound of a histogram bucket, in microseconds.
pub const fn longest(step: usize) -> u64 {
    (5 + step as u64 % 4) << (step as u64 / 4 + LATENCY_LOG2_MIN as u64 - 2)
}

/// Maximum number of distinct verdicts that are counted per model. It has two, and a few more once its settings change.
const VERDICTS_MAX: usize = 8;

/// Maximum number of exported pairs of version and verdict per model. A further pair evicts the oldest.
pub(super) const VERDICT_SERIES_MAX: usize = 32;

/// A model's totals since the start. The counters wrap, so only their differences are meaningful.
#[derive(Clone, Debug)]
pub struct Totals {
    pub calls: u32,
    /// Failed calls, excluding client errors.
    pub failed: u32,
    /// Responses by latency bucket.
    pub times: [u32; STEPS],
    pub verdicts: Vec<(String, u32)>,
}

impl Default for Totals {
    fn default() -> Self {
        Self { calls: 0, failed: 0, times: [0; STEPS], verdicts: Vec::new() }
    }
}

/// The counters of one model.
#[derive(Debug, Default)]
struct ModelCounters {
    results: Results,
    times: LatencyHistogram,
    verdicts: Mutex<Vec<(String, u32)>>,
    /// Verdicts by version and label value, oldest first.
    verdict_series: Mutex<Vec<(ModelVersion, String, u64)>>,
    pending: AtomicU64,
    /// Sums over all responses, in microseconds: total latency, queue time and run time.
    total_us: AtomicU64,
    queue_us: AtomicU64,
    run_us: AtomicU64,
    rows: AtomicU64,
}

impl ModelCounters {
    fn count(&self, outcome: Outcome<'_>) {
        match outcome {
            Outcome::Answered(report, total) => {
                self.results.count(None);
                // Each wraps after half a million years of waiting.
                let total = u64::try_from(total.as_micros()).unwrap_or(u64::MAX);
                self.times.count(total);
                self.total_us.fetch_add(total, Relaxed);
                self.queue_us.fetch_add(report.queue_us, Relaxed);
                self.run_us.fetch_add(report.run_us, Relaxed);
                self.rows.fetch_add(report.batch.into(), Relaxed);
            }
            Outcome::Failed(fault, _) => self.results.count(Some(fault)),
        }
    }

    fn count_verdict(&self, version: ModelVersion, verdict: String) {
        let mut series = self.verdict_series.lock();
        if let Some((.., count)) = series.iter_mut().find(|own| own.0 == version && own.1 == verdict) {
            *count += 1;
            return;
        }
        if series.len() == VERDICT_SERIES_MAX {
            series.remove(0);
        }
        series.push((version, verdict, 1));
    }

    fn totals(&self) -> Totals {
        let of = |count: &AtomicU64| count.load(Relaxed) as u32;
        let [succeeded, faults @ ..] = &self.results.0;
        let is_server_fault = |code: &FaultCode| status(*code).is_server_error();
        let server_faults = FaultCode::ALL.iter().zip(faults).filter(|(code, _)| is_server_fault(code));
        let failed = server_faults.fold(0_u32, |sum, (_, count)| sum.wrapping_add(of(count)));
        Totals {
            calls: of(succeeded).wrapping_add(failed),
            failed,
            times: self.times.0.each_ref().map(of),
            verdicts: self.verdicts.lock().clone(),
        }
    }
}

/// Counts one inference as pending until dropped, however it ends.
#[derive(Debug)]
pub struct Pending(Option<Arc<ModelCounters>>);

impl Drop for Pending {
    fn drop(&mut self) {
        if let Some(model) = &self.0 {
            model.pending.fetch_sub(1, Relaxed);
        }
    }
}

/// One counter for "ok" and one for each fault.
#[derive(Debug)]
struct Results([AtomicU64; FaultCode::ALL.len() + 1]);

impl Default for Results {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; FaultCode::ALL.len() + 1])
    }
}

impl Results {
    fn of(&self, fault: Option<FaultCode>) -> &AtomicU64 {
        let at = fault.and_then(|fault| FaultCode::ALL.iter().position(|code| *code == fault));
        &self.0[at.map_or(0, |at| at + 1)]
    }

    fn count(&self, fault: Option<FaultCode>) {
        self.of(fault).fetch_add(1, Relaxed);
    }

    /// Each result's name with its count.
    fn each(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let names = std::iter::once("ok").chain(FaultCode::ALL.iter().map(|code| code.name()));
        names.zip(self.0.iter().map(|count| count.load(Relaxed)))
    }
}

/// The counters of every model. Among a few names, a search is cheaper than a hash.
#[derive(Debug, Default)]
pub(super) struct Inferences {
    known: RwLock<BTreeMap<ModelName, Arc<ModelCounters>>>,
    unknown: ModelCounters,
}

impl Inferences {
    /// Counts an inference as pending, unless its model has no counters yet: a client may have invented the name.
    pub(super) fn begin(&self, model: &ModelName) -> Pending {
        let known = self.known.read().get(model).cloned();
        if let Some(model) = &known {
            model.pending.fetch_add(1, Relaxed);
        }
        Pending(known)
    }

    pub(super) fn count(&self, model: Option<&ModelName>, outcome: Outcome<'_>) {
        let Some(model) = model else { return self.unknown.count(outcome) };
        if let Some(counted) = self.known.read().get(model) {
            return counted.count(outcome);
        }
        let mut known = self.known.write();
        if known.len() < MODELS_MAX {
            known.entry(model.clone()).or_default().count(outcome);
        } else {
            self.unknown.count(outcome);
        }
    }
}

impl Inferences {
    /// Counts a verdict of a model that has responded.
    pub(super) fn judge(&self, model: &ModelName, version: ModelVersion, word: &str) {
        let known = self.known.read();
        let Some(model) = known.get(model) else { return };
        model.count_verdict(version, label_value(word));
        let mut verdicts = model.verdicts.lock();
        match verdicts.iter().position(|(own, _)| own == word) {
            Some(at) => verdicts[at].1 = verdicts[at].1.wrapping_add(1),
            None if verdicts.len() < VERDICTS_MAX => verdicts.push((word.to_owned(), 1)),
            None => {}
        }
    }

    /// Returns each model's totals since the start.
    pub(super) fn totals(&self) -> Vec<(ModelName, Totals)> {
        let known = self.known.read();
        known.iter().map(|(name, model)| (name.clone(), model.totals())).collect()
    }

    /// Returns how many of each model's inferences have ended as `BUSY`.
    pub(super) fn busy(&self) -> Vec<(ModelName, u64)> {
        let known = self.known.read();
        let busy = |model: &ModelCounters| model.results.of(Some(FaultCode::Busy)).load(Relaxed);
        known.iter().map(|(name, model)| (name.clone(), busy(model))).collect()
    }
}

impl Collector for Inferences {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let known: Vec<_> = {
            let known = self.known.read();
            known.iter().map(|(name, model)| (name.clone(), Arc::clone(model))).collect()
        };
        let help = "Inferences. The result is ok or an error code";
        let mut family =
            encoder.encode_descriptor("lineside_infer_requests", help, None, MetricType::Counter)?;
        // Also those at 0: `increase` misses the first value of a series.
        let mut write = |model: &str, results: &Results| {
            results.each().try_for_each(|(result, count)| {
                let labels = [("model", model), ("result", result)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)
            })
        };
        write(OTHER, &self.unknown.results)?;
        known.iter().try_for_each(|(name, model)| write(name.as_str(), &model.results))?;

        let help = "Inferences in progress";
        let mut family =
            encoder.encode_descriptor("lineside_infer_pending", help, None, MetricType::Gauge)?;
        for (name, model) in &known {
            let pending = i64::try_from(model.pending.load(Relaxed)).unwrap_or(i64::MAX);
            ConstGauge::new(pending).encode(family.encode_family(&[("model", name.as_str())])?)?;
        }
        for (name, help, of) in SECONDS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (model, counted) in &known {
                let seconds = Duration::from_micros(of(counted).load(Relaxed)).as_secs_f64();
                ConstCounter::new(seconds).encode(family.encode_family(&[("model", model.as_str())])?)?;
            }
        }
        let help = "Latency of successful inferences at the gateway";
        let mut family = encoder.encode_descriptor(
            "lineside_infer_duration_seconds",
            help,
            None,
            MetricType::Histogram,
        )?;
        for (name, model) in &known {
            let buckets = model.times.exported();
            let total = buckets.iter().map(|(_, count)| count).sum();
            let sum = Duration::from_micros(model.total_us.load(Relaxed)).as_secs_f64();
            let labels = [("model", name.as_str())];
            let mut metric = family.encode_family(&labels)?;
            metric.encode_histogram::<NoLabelSet>(sum, total, &buckets, None)?;
        }
        let help = "Verdicts of images, texts and table rows, for each model's latest 32 pairs of version and verdict";
        let mut family = encoder.encode_descriptor("lineside_verdicts", help, None, MetricType::Counter)?;
        for (name, model) in &known {
            let series = model.verdict_series.lock().clone();
            for (version, verdict, count) in series {
                let version = version.to_string();
                let labels =
                    [("model", name.as_str()), ("version", version.as_str()), ("verdict", verdict.as_str())];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Sum of the batch sizes that the requests ran in";
        let mut family =
            encoder.encode_descriptor("lineside_infer_batch_rows", help, None, MetricType::Counter)?;
        known.iter().try_for_each(|(name, model)| {
            let rows = ConstCounter::new(model.rows.load(Relaxed));
            rows.encode(family.encode_family(&[("model", name.as_str())])?)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_told_at_most_a_quarter_too_long() {
        for us in (64..5_000).chain([1_000_000, 59_000_000]) {
            let bound = longest(step(us));
            assert!(us < bound && bound <= us + us / 4 + 1, "{us} is told as {bound}");
        }
        assert_eq!((step(0), step(u64::MAX)), (0, STEPS - 1));
        assert!(60_000_000 < longest(STEPS - 1));
    }
}
