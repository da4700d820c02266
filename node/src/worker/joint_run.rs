//! Runs several calls as one batch.

use lineside_node_runtime::{
    backend::{RunError, Session, guarded},
    run_budget::Claim,
};
use lineside_node_tasks::{Request, Run, TaskContext, TaskError, check::TensorRequest};
use lineside_wire::{Fault, InvalidTensor, Tensor};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::{
    WorkerResources,
    work::{RunSummary, Work, check_active, running},
};
use crate::{
    elastic::ElasticSession,
    queue::Permit,
    reply::SavedTime,
    request::QueuedRequest,
    statistics::now_ms,
    tensor_batch::{SplitError, join, split},
};

/// The outcome of a batch.
pub(super) enum BatchOutcome {
    /// Every call has had a response.
    Completed,
    /// The calls must run one by one.
    RunSingly(Vec<QueuedRequest>),
    /// The engine panicked with this message. Every call has had a response.
    Panicked(String),
}

/// Why a batch failed.
enum BatchError {
    /// The inputs cannot be concatenated.
    NotJoined(InvalidTensor),
    /// The model failed. A single call may be the cause, and must not fail the others.
    Failed(TaskError),
    /// The model does not treat rows independently.
    Unsplittable(SplitError),
}

/// One call of a batch.
struct BatchItem<'a> {
    fitting: &'a TensorRequest,
    classes: &'a [Option<u32>],
    rows: u64,
}

/// The result of each call, and the run's statistics.
type Outcome = (Vec<Result<Vec<Tensor>, TaskError>>, Run);

impl Work<'_> {
    /// Runs several calls as one batch, and responds to each.
    pub(super) fn run_batch(
        mut self,
        session: &mut dyn Session,
        mut jobs: Vec<QueuedRequest>,
    ) -> BatchOutcome {
        Permit::start_batch(jobs.iter_mut().map(|job| &mut job.permit), self.taken);
        let Some(items) = batch_items(&jobs) else { return BatchOutcome::RunSingly(jobs) };
        let rows: Vec<u64> = items.iter().map(|item| item.rows).collect();
        let WorkerResources { slot, canceller, counters, instances, queue, .. } = self.resources;
        let wanted = || check_any_active(&jobs);
        slot.begin(jobs.iter().map(running));
        jobs.iter().map(|job| job.deadline).max().into_iter().for_each(|last| canceller.wake_by(last));
        let mut begun = Instant::now();
        // An inspection is never batched. A batch does not wait for memory: its calls then run alone.
        let claim = Claim::default();
        let mut session = ElasticSession::new(session, instances, slot, queue, &claim, false);
        let mut context = TaskContext::new(&mut session, &wanted);
        let outcome = guarded(|| self.joined(&items, &rows, &mut context));
        let stopped = slot.end();
        let ran = context.into_runs();
        self.count_as_queued(session.paused(), &mut begun);
        let saved = session.finish();
        let took = begun.elapsed();
        match outcome {
            Ok(Ok((outputs, run))) => {
                self.respond_to_each(jobs, outputs, &rows, &run, saved);
                BatchOutcome::Completed
            }
            Ok(Err(BatchError::Failed(TaskError::Run(RunError::Stopped)))) if stopped => {
                counters.stopped();
                if let Some(first) = jobs.first() {
                    first.permit.record_aborted_run(took);
                }
                jobs.into_iter().for_each(|job| self.fail_stopped(job, &[], took));
                BatchOutcome::Completed
            }
            Ok(Err(error)) => {
                counters.ran(&ran, now_ms());
                self.handle_batch_error(&error, rows.iter().sum());
                BatchOutcome::RunSingly(jobs)
            }
            Err(panic) => {
                let fault = self.panicked();
                let took = self.taken.elapsed();
                jobs.into_iter().for_each(|job| self.fail(job, &fault, &[], took));
                BatchOutcome::Panicked(panic.0)
            }
        }
    }

    fn joined(
        self,
        items: &[BatchItem<'_>],
        rows: &[u64],
        context: &mut TaskContext<'_>,
    ) -> Result<Outcome, BatchError> {
        let inputs: Vec<&[Tensor]> = items.iter().map(|item| &item.fitting.inputs[..]).collect();
        let inputs = context.prepare(|| join(&inputs)).map_err(BatchError::NotJoined)?;
        let wanted = wanted(items);
        let outputs = context.run(&inputs, &wanted, rows.iter().sum()).map_err(BatchError::Failed)?;
        let each = context.finish(|| {
            let split = split(&outputs, rows)?;
            Ok(split
                .into_iter()
                .zip(items)
                .map(|(outputs, item)| self.select_outputs(item, &wanted, outputs))
                .collect())
        });
        Ok((each.map_err(BatchError::Unsplittable)?, context.last().unwrap_or_default()))
    }

    /// Selects the outputs that one call requested from its rows of all outputs.
    fn select_outputs(
        self,
        item: &BatchItem<'_>,
        all: &[usize],
        outputs: Vec<Tensor>,
    ) -> Result<Vec<Tensor>, TaskError> {
        let outputs = if item.fitting.wanted == all {
            outputs
        } else {
            let at = |index: &usize| all.iter().position(|one| one == index);
            let of = |index| at(index).and_then(|at| outputs.get(at)).cloned();
            item.fitting.wanted.iter().filter_map(of).collect()
        };
        self.resources.tasks.classified(item.fitting, item.classes, outputs)
    }

    fn respond_to_each(
        self,
        jobs: Vec<QueuedRequest>,
        outputs: Vec<Result<Vec<Tensor>, TaskError>>,
        rows: &[u64],
        run: &Run,
        saved: SavedTime,
    ) {
        let took = self.taken.elapsed();
        self.resources.counters.ran(std::slice::from_ref(run), now_ms());
        if let Some(first) = jobs.first() {
            first.permit.record_run(took + saved.estimate, jobs.len());
        }
        for ((job, outputs), rows) in jobs.into_iter().zip(outputs).zip(rows) {
            match outputs {
                Ok(outputs) => {
                    let queue = self.taken.saturating_duration_since(job.arrived);
                    let own = Run { rows: *rows, ..*run };
                    self.resources.counters.record_batched_success(&own, queue, job.arrived.elapsed());
                    self.answer(job, outputs, &RunSummary { took, saved, batch: run.rows });
                }
                Err(failure) => self.fail(job, &self.fault(failure, true), &[], took),
            }
        }
    }

    /// Logs a failed batch, and lowers the maximum batch size if the failure would recur.
    fn handle_batch_error(self, error: &BatchError, rows: u64) {
        let id = &self.resources.id;
        let scheduler = &self.resources.scheduler;
        match error {
            BatchError::Unsplittable(reason) => {
                if scheduler.limit_batch_size(1) {
                    warn!(
                        model = %id.name, version = %id.version, %reason,
                        "the model does not treat rows independently: its requests are no longer batched"
                    );
                }
            }
            BatchError::Failed(TaskError::Run(RunError::TooLarge { bytes, max })) => {
                if scheduler.limit_batch_size(rows / 2) {
                    debug!(model = %id.name, version = %id.version, rows, bytes, max, "maximum batch size reduced");
                }
            }
            BatchError::Failed(failure) => debug!(model = %id.name, ?failure, "a batch failed"),
            BatchError::NotJoined(reason) => {
                debug!(model = %id.name, %reason, "requests could not be batched");
            }
        }
    }
}

/// Succeeds as long as any call of the batch is neither cancelled nor expired.
fn check_any_active(jobs: &[QueuedRequest]) -> Result<(), Fault> {
    let wanted = jobs.iter().map(check_active).find(Result::is_ok);
    wanted.unwrap_or_else(|| jobs.first().map_or(Ok(()), check_active))
}

/// Returns the batch items, or `None` if any call is a task request.
fn batch_items(jobs: &[QueuedRequest]) -> Option<Vec<BatchItem<'_>>> {
    let items = jobs.iter().map(|job| match &job.request {
        Request::Tensors { fitting, classes, rows } => Some(BatchItem { fitting, classes, rows: *rows }),
        Request::Task(_) => None,
    });
    items.collect()
}

/// Returns the union of the requested outputs. If all calls request the same, their order is preserved.
fn wanted(items: &[BatchItem<'_>]) -> Vec<usize> {
    let mut all = Vec::new();
    for index in items.iter().flat_map(|item| &item.fitting.wanted) {
        if !all.contains(index) {
            all.push(*index);
        }
    }
    all
}
