//! Per-version statistics: counters that all workers update without a lock.
//!
//! Counting follows Triton. Each request of a batch counts once, with the whole run's time, and the run itself counts
//! once under its batch size. `inference_count` is rows, `execution_count` runs, and their ratio the mean batch size. A
//! cache hit is a success that increments neither.
//!
//! The counters start when a version is loaded, survive a reload, and end with an unload. A snapshot is not atomic, so
//! a call may appear in one counter and not yet in another. Each counter is correct and monotonic.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use lineside_node_repository::VersionId;
use lineside_node_tasks::Run;
use lineside_wire::{
    ANSWER_LIST_BYTES_MAX, BatchStatistics, Fault, FaultCode, ModelName, ModelStatistics, ModelVersion,
    Spent, time::since_epoch, wall_clock,
};

/// Maximum number of batch sizes with their own statistics, in order of first use. Callers control the sizes.
const SIZES_MAX: usize = 32;

/// The worst-case encoded size of a version's statistics without its name, and ([`SIZE_BYTES`]) of one batch size.
const VERSION_BYTES: usize = 700;
const SIZE_BYTES: usize = 160;

/// Maximum number of priority levels of a model.
const LEVELS: usize = 16;

/// A version's cumulative usage since it was loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelUsage {
    /// The model.
    pub name: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// The total time for which runs occupied a session. A reload resets it.
    pub busy: Duration,
    /// The number of successful calls.
    pub calls: u64,
    /// The total queue delay of the successful calls.
    pub waited: Duration,
    /// The number of calls that were rejected, or expired in the queue.
    pub refused: u64,
}

#[derive(Debug, Default)]
struct Sum {
    count: AtomicU64,
    ns: AtomicU64,
}

impl Sum {
    fn add(&self, time: Duration) {
        self.count.fetch_add(1, Relaxed);
        self.ns.fetch_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }

    fn read(&self) -> Spent {
        Spent { count: self.count.load(Relaxed), ns: self.ns.load(Relaxed) }
    }
}

/// The statistics of one batch size.
#[derive(Debug, Default)]
struct Size {
    /// The batch size; 0 while the entry is unused.
    rows: AtomicU64,
    input: Sum,
    infer: Sum,
    output: Sum,
}

/// The counters of one version.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    last_ms: AtomicU64,
    rows: AtomicU64,
    runs: AtomicU64,
    success: Sum,
    fail: Sum,
    queue: Sum,
    input: Sum,
    infer: Sum,
    output: Sum,
    cache_hit: Sum,
    cache_miss: Sum,
    cancel: Sum,
    expired: AtomicU64,
    rejected: AtomicU64,
    /// Shed calls by level, highest priority first.
    shed: [AtomicU64; LEVELS],
    stopped: AtomicU64,
    memory_bytes: AtomicU64,
    sizes: [Size; SIZES_MAX],
}

impl Counters {
    /// Records a successful call and its runs. `latency` counts from its arrival, and `now_ms` from 1970.
    pub(crate) fn record_success(&self, runs: &[Run], queue: Duration, latency: Duration, now_ms: u64) {
        self.request(runs, queue, latency);
        self.ran(runs, now_ms);
    }

    /// Records a successful call of a batch. `share` is the run with only this call's rows. The run itself must be
    /// recorded once with [`Self::ran`].
    pub(crate) fn record_batched_success(&self, share: &Run, queue: Duration, latency: Duration) {
        self.request(std::slice::from_ref(share), queue, latency);
    }

    fn request(&self, runs: &[Run], queue: Duration, latency: Duration) {
        let add = |sum: Run, run: &Run| Run {
            rows: sum.rows + run.rows,
            input: sum.input + run.input,
            infer: sum.infer + run.infer,
            output: sum.output + run.output,
        };
        let sum = runs.split_first().map_or_else(Run::default, |(first, rest)| rest.iter().fold(*first, add));
        self.rows.fetch_add(sum.rows, Relaxed);
        self.success.add(latency);
        self.queue.add(queue);
        self.input.add(sum.input);
        self.infer.add(sum.infer);
        self.output.add(sum.output);
    }

    /// Records a call that failed after it was dequeued, and its completed runs. A cancellation does not count as a
    /// failure of the model.
    pub(crate) fn failed(&self, fault: &Fault, runs: &[Run], latency: Duration, now_ms: u64) {
        if fault.code == FaultCode::Cancelled { &self.cancel } else { &self.fail }.add(latency);
        self.ran(runs, now_ms);
    }

    /// Records a call that was dropped before it ran, because it was cancelled or expired.
    pub(crate) fn dropped(&self, fault: &Fault, latency: Duration) {
        self.failed(fault, &[], latency, 0);
        // `Busy` means that the model's queue timeout expired.
        if matches!(fault.code, FaultCode::DeadlineExceeded | FaultCode::Busy) {
            self.expired.fetch_add(1, Relaxed);
        }
    }

    /// Records a call that was rejected for lack of capacity or time.
    pub(crate) fn rejected(&self) {
        self.rejected.fetch_add(1, Relaxed);
    }

    /// Records a queued call at `level` that was shed in favour of another.
    pub(crate) fn shed(&self, level: usize, latency: Duration) {
        self.fail.add(latency);
        if let Some(count) = self.shed.get(level) {
            count.fetch_add(1, Relaxed);
        }
    }

    /// Records an aborted run.
    pub(crate) fn stopped(&self) {
        self.stopped.fetch_add(1, Relaxed);
    }

    /// Records a cache lookup and its duration.
    pub(crate) fn looked_up(&self, found: bool, took: Duration) {
        if found { &self.cache_hit } else { &self.cache_miss }.add(took);
    }

    /// Records a call that succeeded without queueing or running.
    pub(crate) fn succeeded_at_once(&self, latency: Duration, now_ms: u64) {
        self.success.add(latency);
        self.queue.add(Duration::ZERO);
        self.last_ms.fetch_max(now_ms, Relaxed);
    }

    /// Sets the version's memory usage at load.
    pub(crate) fn set_memory(&self, memory_bytes: u64) {
        self.memory_bytes.store(memory_bytes, Relaxed);
    }

    /// Records runs of the model. [`Self::record_success`] and [`Self::failed`] already do so for their own runs.
    pub(crate) fn ran(&self, runs: &[Run], now_ms: u64) {
        if runs.is_empty() {
            return;
        }
        self.runs.fetch_add(runs.len() as u64, Relaxed);
        self.last_ms.fetch_max(now_ms, Relaxed);
        for run in runs {
            if let Some(size) = self.size(run.rows) {
                size.input.add(run.input);
                size.infer.add(run.infer);
                size.output.add(run.output);
            }
        }
    }

    /// Returns the version's cumulative queue delay, with the time for which its sessions were `busy`.
    pub(crate) fn usage(&self, id: &VersionId, busy: Duration) -> ModelUsage {
        let Spent { count: calls, ns: waited } = self.queue.read();
        ModelUsage {
            name: id.name.clone(),
            version: id.version,
            busy,
            calls,
            waited: Duration::from_nanos(waited),
            refused: self.rejected.load(Relaxed).saturating_add(self.expired.load(Relaxed)),
        }
    }

    /// Returns the entry of a batch size, and claims a free one for a new size. `None` if all are taken.
    fn size(&self, rows: u64) -> Option<&Size> {
        let rows = rows.max(1);
        self.sizes.iter().find(|size| match size.rows.compare_exchange(0, rows, Relaxed, Relaxed) {
            Ok(_) => true,
            Err(taken) => taken == rows,
        })
    }

    /// Returns a snapshot of the counters.
    pub(crate) fn read(&self, id: &VersionId) -> ModelStatistics {
        let mut batches: Vec<_> = self.sizes.iter().filter_map(batch).collect();
        batches.sort_by_key(|batch| batch.batch_size);
        ModelStatistics {
            name: id.name.clone(),
            version: id.version,
            last_inference_ms: self.last_ms.load(Relaxed),
            inference_count: self.rows.load(Relaxed),
            execution_count: self.runs.load(Relaxed),
            success: self.success.read(),
            fail: self.fail.read(),
            queue: self.queue.read(),
            compute_input: self.input.read(),
            compute_infer: self.infer.read(),
            compute_output: self.output.read(),
            cache_hit: self.cache_hit.read(),
            cache_miss: self.cache_miss.read(),
            batches,
            cancel: self.cancel.read(),
            expired: self.expired.load(Relaxed),
            rejected: self.rejected.load(Relaxed),
            shed: shed(&self.shed),
            stopped: self.stopped.load(Relaxed),
            memory_bytes: self.memory_bytes.load(Relaxed),
        }
    }
}

/// Returns the wall-clock time in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    let since = since_epoch(wall_clock());
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the counts without trailing zeros.
fn shed(counts: &[AtomicU64]) -> Vec<u64> {
    let mut counts: Vec<u64> = counts.iter().map(|count| count.load(Relaxed)).collect();
    counts.truncate(counts.iter().rposition(|count| *count != 0).map_or(0, |last| last + 1));
    counts
}

fn batch(size: &Size) -> Option<BatchStatistics> {
    let batch_size = size.rows.load(Relaxed);
    (batch_size != 0).then(|| BatchStatistics {
        batch_size,
        compute_input: size.input.read(),
        compute_infer: size.infer.read(),
        compute_output: size.output.read(),
    })
}

/// Truncates the statistics per batch size so that the list fits a response.
pub(crate) fn fitting(mut models: Vec<ModelStatistics>) -> Vec<ModelStatistics> {
    let heads: usize = models.iter().map(|model| VERSION_BYTES + model.name.as_str().len()).sum();
    let mut left = ANSWER_LIST_BYTES_MAX.saturating_sub(heads) / SIZE_BYTES;
    for model in &mut models {
        model.batches.truncate(left);
        left -= model.batches.len();
    }
    models
}

#[cfg(test)]
mod tests {
    use lineside_wire::{EncodedFrame, ModelVersion, PayloadBuilder, RequestId, StatisticsResult};

    use super::*;
    use lineside_node_repository::VERSIONS_MAX;

    fn id(name: &str) -> VersionId {
        VersionId { name: name.parse().unwrap(), version: ModelVersion(u64::MAX) }
    }

    fn run(rows: u64) -> Run {
        let ns = Duration::from_nanos;
        Run { rows, input: ns(1), infer: ns(20), output: ns(300) }
    }

    #[test]
    fn a_call_counts_once_however_often_its_model_ran() {
        let counters = Counters::default();
        let ns = Duration::from_nanos;
        counters.record_success(&[run(32), run(8)], ns(5), ns(1000), 77);
        counters.failed(&Fault::new(FaultCode::InferenceFailed, "x"), &[], ns(40), 99);
        let read = counters.read(&id("weld"));
        assert_eq!((read.inference_count, read.execution_count, read.last_inference_ms), (40, 2, 77));
        let spent = |count, ns| Spent { count, ns };
        assert_eq!((read.success, read.fail, read.queue), (spent(1, 1000), spent(1, 40), spent(1, 5)));
        assert_eq!((read.compute_input, read.compute_infer), (spent(1, 2), spent(1, 40)));
        assert_eq!(read.compute_output, spent(1, 600));
        let sizes: Vec<_> =
            read.batches.iter().map(|batch| (batch.batch_size, batch.compute_infer)).collect();
        assert_eq!(sizes, [(8, spent(1, 20)), (32, spent(1, 20))]);
    }

    #[test]
    fn a_shared_run_is_one_run_and_each_request_has_its_time() {
        let counters = Counters::default();
        let ns = Duration::from_nanos;
        let own = |rows| Run { rows, ..run(6) };
        counters.ran(&[run(6)], 77);
        [1, 2, 3].into_iter().for_each(|rows| counters.record_batched_success(&own(rows), ns(5), ns(1000)));
        let read = counters.read(&id("weld"));
        let spent = |count, ns| Spent { count, ns };
        assert_eq!((read.inference_count, read.execution_count, read.last_inference_ms), (6, 1, 77));
        assert_eq!(
            (read.success, read.queue, read.compute_infer),
            (spent(3, 3000), spent(3, 15), spent(3, 60))
        );
        assert_eq!((read.batches.len(), read.batches[0].batch_size), (1, 6));
        assert_eq!(read.batches[0].compute_infer, spent(1, 20));
    }

    #[test]
    fn what_was_not_run_counts_as_that_and_as_no_computing() {
        let counters = Counters::default();
        let ns = Duration::from_nanos;
        for code in [FaultCode::Cancelled, FaultCode::DeadlineExceeded, FaultCode::Busy, FaultCode::Internal]
        {
            counters.dropped(&Fault::new(code, "x"), ns(7));
        }
        counters.failed(&Fault::new(FaultCode::Cancelled, "x"), &[], ns(1), 0);
        counters.rejected();
        counters.shed(1, ns(0));
        counters.stopped();
        counters.set_memory(99);
        counters.looked_up(true, ns(2));
        counters.succeeded_at_once(ns(9), 77);
        counters.looked_up(false, ns(3));
        let read = counters.read(&id("weld"));
        let spent = |count, ns| Spent { count, ns };
        assert_eq!((read.cancel, read.fail, read.expired), (spent(2, 8), spent(4, 21), 2));
        assert_eq!((read.rejected, read.stopped, read.memory_bytes), (1, 1, 99));
        assert_eq!((read.cache_hit, read.cache_miss), (spent(1, 2), spent(1, 3)));
        assert_eq!((read.success, read.queue, read.last_inference_ms), (spent(1, 9), spent(1, 0), 77));
        assert_eq!((read.inference_count, read.execution_count, read.compute_infer.count), (0, 0, 0));
    }

    #[test]
    fn callers_cannot_make_the_list_of_sizes_long() {
        let counters = Counters::default();
        (1..1000).for_each(|rows| counters.record_success(&[run(rows)], Duration::ZERO, Duration::ZERO, 1));
        let read = counters.read(&id("weld"));
        assert_eq!((read.batches.len(), read.execution_count), (SIZES_MAX, 999));
    }

    #[test]
    fn a_list_of_all_that_a_node_may_have_fits_a_document() {
        let full = Spent { count: u64::MAX, ns: u64::MAX };
        let batch = BatchStatistics {
            batch_size: u64::MAX,
            compute_input: full,
            compute_infer: full,
            compute_output: full,
        };
        let name = "x".repeat(lineside_wire::ModelName::BYTES_MAX);
        let one = ModelStatistics {
            last_inference_ms: u64::MAX,
            inference_count: u64::MAX,
            execution_count: u64::MAX,
            success: full,
            fail: full,
            queue: full,
            compute_input: full,
            compute_infer: full,
            compute_output: full,
            cache_hit: full,
            cache_miss: full,
            cancel: full,
            expired: u64::MAX,
            rejected: u64::MAX,
            shed: vec![u64::MAX; LEVELS],
            stopped: u64::MAX,
            memory_bytes: u64::MAX,
            batches: vec![batch; SIZES_MAX],
            ..Counters::default().read(&id(&name))
        };
        let models = fitting(vec![one; VERSIONS_MAX]);
        assert!(!models[0].batches.is_empty() && models[VERSIONS_MAX - 1].batches.is_empty());
        let result = StatisticsResult { models };
        let frame = EncodedFrame::response(RequestId(1), &result, None, PayloadBuilder::new());
        assert!(frame.len() < 2 << 20, "{}", frame.len());
    }
}
