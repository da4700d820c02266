//! Inferences by model: what became of them, how many are on their way, and what their nodes said of them.
//!
//! All of it is the gateway's own knowledge: every response says how long it waited and ran, and how many rows ran with it.
//! What the models have done for all gateways together is in their statistics.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use lineside_wire::{FaultCode, ModelName, ModelVersion, RunReport};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

use super::label_value;
use crate::errors::status;

/// Models that are counted under their own name; further ones count as [`OTHER`]. Far beyond a line's models.
pub(super) const MODELS_MAX: usize = 1_000;

/// The name of models that the cluster does not have, or that are too many.
const OTHER: &str = "unknown";

/// Times of a model that are told in seconds.
type Seconds = (&'static str, &'static str, fn(&OneModel) -> &AtomicU64);

const SECONDS: [Seconds; 3] = [
    ("lineside_infer_seconds", "Total latency of inferences", |model| &model.whole_us),
    ("lineside_infer_queue_seconds", "Total time in node queues", |model| &model.queue_us),
    ("lineside_infer_run_seconds", "Total time running on nodes", |model| &model.run_us),
];

/// How an inference ended.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<'a> {
    /// With a response, so long after it began here.
    Answered(&'a RunReport, Duration),
    /// With a fault, after so many attempts.
    Failed(FaultCode, u8),
}

impl Outcome<'_> {
    /// Tries that it took.
    pub(super) const fn attempts(self) -> u8 {
        match self {
            Self::Answered(report, _) => report.attempts,
            Self::Failed(_, attempts) => attempts,
        }
    }
}

/// Where a time belongs among the counted ones: four steps to each doubling, from 64 µs to a minute and more.
#[derive(Debug)]
struct Times([AtomicU32; STEPS]);

/// Steps of [`Times`].
pub const STEPS: usize = 84;

/// The shortest time that is told from shorter ones, as a power of two of microseconds.
const SHORTEST: u32 = 6;

impl Default for Times {
    fn default() -> Self {
        Self([const { AtomicU32::new(0) }; STEPS])
    }
}

impl Times {
    fn count(&self, us: u64) {
        self.0[step(us)].fetch_add(1, Relaxed);
    }
}

fn step(us: u64) -> usize {
    let us = us.max(1 << SHORTEST);
    let doubling = us.ilog2();
    let quarter = (us >> (doubling - 2)) & 3;
    let step = u64::from(doubling - SHORTEST) * 4 + quarter;
    usize::try_from(step).unwrap_or(usize::MAX).min(STEPS - 1)
}

/// The longest time that a step stands for, in microseconds.
pub const fn longest(step: usize) -> u64 {
    (5 + step as u64 % 4) << (step as u64 / 4 + SHORTEST as u64 - 2)
}

/// Most words of verdicts that are counted for one model: it has two, and a few more once its settings change.
const VERDICTS_MAX: usize = 8;

/// Most pairs of version and verdict that are exported for one model; the oldest pair makes room for a new one.
pub(super) const VERDICT_SERIES_MAX: usize = 32;

/// What a model has done since the start. Counters wrap: only their differences mean something.
#[derive(Clone, Debug)]
pub struct Totals {
    pub calls: u32,
    /// Those that failed, but for those whose callers were wrong.
    pub failed: u32,
    /// Answers by the step of their time.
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
struct OneModel {
    results: Results,
    times: Times,
    verdicts: Mutex<Vec<(String, u32)>>,
    /// Verdicts by version and label value, oldest first.
    verdict_series: Mutex<Vec<(ModelVersion, String, u64)>>,
    pending: AtomicU64,
    /// Of answers, in microseconds: from the call to its response, in the node's queue, in the run.
    whole_us: AtomicU64,
    queue_us: AtomicU64,
    run_us: AtomicU64,
    rows: AtomicU64,
}

impl OneModel {
    fn count(&self, outcome: Outcome<'_>) {
        match outcome {
            Outcome::Answered(report, whole) => {
                self.results.count(None);
                // Each wraps after half a million years of waiting.
                let whole = u64::try_from(whole.as_micros()).unwrap_or(u64::MAX);
                self.times.count(whole);
                self.whole_us.fetch_add(whole, Relaxed);
                self.queue_us.fetch_add(report.queue_us, Relaxed);
                self.run_us.fetch_add(report.run_us, Relaxed);
                self.rows.fetch_add(report.batch.into(), Relaxed);
            }
            Outcome::Failed(fault, _) => self.results.count(Some(fault)),
        }
    }

    fn count_verdict(&self, version: ModelVersion, verdict: String) {
        let mut series = self.verdict_series.lock().unwrap_or_else(PoisonError::into_inner);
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
        let [answered, faults @ ..] = &self.results.0;
        let is_ours = |code: &FaultCode| status(*code).is_server_error();
        let ours = FaultCode::ALL.iter().zip(faults).filter(|(code, _)| is_ours(code));
        let failed = ours.fold(0_u32, |sum, (_, count)| sum.wrapping_add(of(count)));
        Totals {
            calls: of(answered).wrapping_add(failed),
            failed,
            times: self.times.0.each_ref().map(|count| count.load(Relaxed)),
            verdicts: self.verdicts.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        }
    }
}

/// Counts one inference as pending until dropped, however it ends.
#[derive(Debug)]
pub struct Pending(Option<Arc<OneModel>>);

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
    fn count(&self, fault: Option<FaultCode>) {
        let at = fault.and_then(|fault| FaultCode::ALL.iter().position(|code| *code == fault));
        self.0[at.map_or(0, |at| at + 1)].fetch_add(1, Relaxed);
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
    known: RwLock<BTreeMap<ModelName, Arc<OneModel>>>,
    unknown: OneModel,
}

impl Inferences {
    /// Counts one that begins. Of a model that never answered yet, it is not counted: its name may be an outsider's.
    pub(super) fn begin(&self, model: &ModelName) -> Pending {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner).get(model).cloned();
        if let Some(model) = &known {
            model.pending.fetch_add(1, Relaxed);
        }
        Pending(known)
    }

    pub(super) fn count(&self, model: Option<&ModelName>, outcome: Outcome<'_>) {
        let Some(model) = model else { return self.unknown.count(outcome) };
        if let Some(counted) = self.known.read().unwrap_or_else(PoisonError::into_inner).get(model) {
            return counted.count(outcome);
        }
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        if known.len() < MODELS_MAX {
            known.entry(model.clone()).or_default().count(outcome);
        } else {
            self.unknown.count(outcome);
        }
    }
}

impl Inferences {
    /// Counts a verdict of a model that has answered.
    pub(super) fn judge(&self, model: &ModelName, version: ModelVersion, word: &str) {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let Some(model) = known.get(model) else { return };
        model.count_verdict(version, label_value(word));
        let mut verdicts = model.verdicts.lock().unwrap_or_else(PoisonError::into_inner);
        match verdicts.iter().position(|(own, _)| own == word) {
            Some(at) => verdicts[at].1 = verdicts[at].1.wrapping_add(1),
            None if verdicts.len() < VERDICTS_MAX => verdicts.push((word.to_owned(), 1)),
            None => {}
        }
    }

    /// What each model has done so far.
    pub(super) fn totals(&self) -> Vec<(ModelName, Totals)> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.iter().map(|(name, model)| (name.clone(), model.totals())).collect()
    }
}

impl Collector for Inferences {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let known: Vec<_> = {
            let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
            known.iter().map(|(name, model)| (name.clone(), Arc::clone(model))).collect()
        };
        let help = "Inferences. The result is ok or an error code";
        let mut family =
            encoder.encode_descriptor("lineside_infer_requests", help, None, MetricType::Counter)?;
        let mut write = |model: &str, results: &Results| {
            results.each().filter(|(_, count)| *count > 0).try_for_each(|(result, count)| {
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
        let help = "Verdicts of images, texts and table rows, for each model's latest 32 pairs of version and verdict";
        let mut family = encoder.encode_descriptor("lineside_verdicts", help, None, MetricType::Counter)?;
        for (name, model) in &known {
            let series = model.verdict_series.lock().unwrap_or_else(PoisonError::into_inner).clone();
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
            let told = longest(step(us));
            assert!(us < told && told <= us + us / 4 + 1, "{us} is told as {told}");
        }
        assert_eq!((step(0), step(u64::MAX)), (0, STEPS - 1));
        assert!(60_000_000 < longest(STEPS - 1));
    }
}
