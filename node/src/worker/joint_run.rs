//! Several calls as one run of the model.

use lineside_node_runtime::backend::{RunError, Session, guarded};
use lineside_node_tasks::{Request, Run, TaskContext, TaskError, check::TensorRequest};
use lineside_wire::{Fault, InvalidTensor, Tensor};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::{
    Post,
    work::{AnsweredRun, Work, running, still_wanted},
};
use crate::{
    elastic::ElasticSession,
    queue::Permit,
    reply::SavedTime,
    request::QueuedRequest,
    statistics::now_ms,
    tensor_batch::{SplitError, join, split},
};

/// What became of calls that were to run together.
pub(super) enum JointRun {
    /// Everybody has been answered.
    Answered,
    /// Each is to run alone.
    Apart(Vec<QueuedRequest>),
    /// The engine panicked, in its words. Everybody has been answered.
    Panicked(String),
}

/// Why calls did not run together.
enum NoJointRun {
    /// They cannot be put together.
    NotJoined(InvalidTensor),
    /// The model failed on them. One of them may be the cause, and the others must not bear it.
    Failed(TaskError),
    /// The model does not treat its rows one by one.
    Unsplittable(SplitError),
}

/// What one call asks of a run.
struct Part<'a> {
    fitting: &'a TensorRequest,
    classes: &'a [Option<u32>],
    rows: u64,
}

/// What each call gets, and the run.
type Outcome = (Vec<Result<Vec<Tensor>, TaskError>>, Run);

impl Work<'_> {
    /// Runs several calls as one and answers each.
    pub(super) fn together(mut self, session: &mut dyn Session, mut jobs: Vec<QueuedRequest>) -> JointRun {
        Permit::start_batch(jobs.iter_mut().map(|job| &mut job.permit), self.taken);
        let Some(parts) = parts(&jobs) else { return JointRun::Apart(jobs) };
        let rows: Vec<u64> = parts.iter().map(|part| part.rows).collect();
        let Post { slot, watch, counters, instances, queue, .. } = self.post;
        let wanted = || wanted_by_any(&jobs);
        slot.begin(jobs.iter().map(running));
        jobs.iter().map(|job| job.deadline).max().into_iter().for_each(|last| watch.by(last));
        let mut begun = Instant::now();
        // An inspection is never batched.
        let mut session = ElasticSession::new(session, instances, slot, queue, false);
        let mut turn = TaskContext::new(&mut session, &wanted);
        let outcome = guarded(|| self.joined(&parts, &rows, &mut turn));
        let stopped = slot.end();
        let ran = turn.into_runs();
        self.count_as_queued(session.paused(), &mut begun);
        let saved = session.finish();
        let took = begun.elapsed();
        match outcome {
            Ok(Ok((outputs, run))) => {
                self.answer_each(jobs, outputs, &rows, &run, saved);
                JointRun::Answered
            }
            Ok(Err(NoJointRun::Failed(TaskError::Run(RunError::Stopped)))) if stopped => {
                counters.stopped();
                if let Some(first) = jobs.first() {
                    first.permit.record_aborted_run(took);
                }
                jobs.into_iter().for_each(|job| self.fail_stopped(job, &[], took));
                JointRun::Answered
            }
            Ok(Err(parted)) => {
                counters.ran(&ran, now_ms());
                self.parted(&parted, rows.iter().sum());
                JointRun::Apart(jobs)
            }
            Err(panic) => {
                let fault = self.panicked();
                let took = self.taken.elapsed();
                jobs.into_iter().for_each(|job| self.fail(job, &fault, &[], took));
                JointRun::Panicked(panic)
            }
        }
    }

    fn joined(
        self,
        parts: &[Part<'_>],
        rows: &[u64],
        turn: &mut TaskContext<'_>,
    ) -> Result<Outcome, NoJointRun> {
        let inputs: Vec<&[Tensor]> = parts.iter().map(|part| &part.fitting.inputs[..]).collect();
        let inputs = turn.prepare(|| join(&inputs)).map_err(NoJointRun::NotJoined)?;
        let wanted = wanted(parts);
        let outputs = turn.run(&inputs, &wanted, rows.iter().sum()).map_err(NoJointRun::Failed)?;
        let each = turn.finish(|| {
            let split = split(&outputs, rows)?;
            Ok(split
                .into_iter()
                .zip(parts)
                .map(|(outputs, part)| self.part(part, &wanted, outputs))
                .collect())
        });
        Ok((each.map_err(NoJointRun::Unsplittable)?, turn.last().unwrap_or_default()))
    }

    /// What one call asked for, out of its rows of all outputs.
    fn part(self, part: &Part<'_>, all: &[usize], outputs: Vec<Tensor>) -> Result<Vec<Tensor>, TaskError> {
        let outputs = if part.fitting.wanted == all {
            outputs
        } else {
            let at = |index: &usize| all.iter().position(|one| one == index);
            let of = |index| at(index).and_then(|at| outputs.get(at)).cloned();
            part.fitting.wanted.iter().filter_map(of).collect()
        };
        self.post.tasks.classified(part.fitting, part.classes, outputs)
    }

    fn answer_each(
        self,
        jobs: Vec<QueuedRequest>,
        outputs: Vec<Result<Vec<Tensor>, TaskError>>,
        rows: &[u64],
        run: &Run,
        saved: SavedTime,
    ) {
        let took = self.taken.elapsed();
        self.post.counters.ran(std::slice::from_ref(run), now_ms());
        if let Some(first) = jobs.first() {
            first.permit.record_run(took + saved.estimate, jobs.len());
        }
        for ((job, outputs), rows) in jobs.into_iter().zip(outputs).zip(rows) {
            match outputs {
                Ok(outputs) => {
                    let queue = self.taken.saturating_duration_since(job.arrived);
                    let own = Run { rows: *rows, ..*run };
                    self.post.counters.answered_of(&own, queue, job.arrived.elapsed());
                    self.answer(job, outputs, &AnsweredRun { took, saved, batch: run.rows });
                }
                Err(failure) => self.fail(job, &self.fault(failure, true), &[], took),
            }
        }
    }

    /// Learns from a run that failed: what cannot be joined is not tried again and again.
    fn parted(self, parted: &NoJointRun, rows: u64) {
        let id = &self.post.id;
        let scheduler = &self.post.scheduler;
        match parted {
            NoJointRun::Unsplittable(reason) => {
                if scheduler.limit_batch_size(1) {
                    warn!(
                        model = %id.name, version = %id.version, %reason,
                        "the model does not treat rows independently: its requests are no longer batched"
                    );
                }
            }
            NoJointRun::Failed(TaskError::Run(RunError::TooLarge { bytes, max })) => {
                if scheduler.limit_batch_size(rows / 2) {
                    debug!(model = %id.name, version = %id.version, rows, bytes, max, "maximum batch size reduced");
                }
            }
            NoJointRun::Failed(failure) => debug!(model = %id.name, ?failure, "a batch failed"),
            NoJointRun::NotJoined(reason) => {
                debug!(model = %id.name, %reason, "requests could not be batched");
            }
        }
    }
}

/// Whether the run of these calls is wanted: as long as one of them is.
fn wanted_by_any(jobs: &[QueuedRequest]) -> Result<(), Fault> {
    let wanted = jobs.iter().map(still_wanted).find(Result::is_ok);
    wanted.unwrap_or_else(|| jobs.first().map_or(Ok(()), still_wanted))
}

/// What the calls ask for; `None` when one of them does not bring the model's own tensors.
fn parts(jobs: &[QueuedRequest]) -> Option<Vec<Part<'_>>> {
    let parts = jobs.iter().map(|job| match &job.request {
        Request::Tensors { fitting, classes, rows } => Some(Part { fitting, classes, rows: *rows }),
        Request::Task(_) => None,
    });
    parts.collect()
}

/// The outputs that any of them wants; where all want the same, in their order.
fn wanted(parts: &[Part<'_>]) -> Vec<usize> {
    let mut all = Vec::new();
    for index in parts.iter().flat_map(|part| &part.fitting.wanted) {
        if !all.contains(index) {
            all.push(*index);
        }
    }
    all
}
