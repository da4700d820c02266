//! Runs a single call on a worker, and sends its response.

use std::time::Duration;

use lineside_node_runtime::backend::{Panic, RunError, Session, guarded};
use lineside_node_tasks::{Run, TaskContext, TaskError};
use lineside_wire::{Executed, Fault, FaultCode, InferResult, Parameter, RunReport, Tensor, into_payload};
use tokio::time::Instant;
use tracing::warn;

use super::WorkerResources;
use crate::{
    batcher::WaitingRequest,
    cancellation::{RunningCall, fault_if_abandoned, lack_of_memory},
    elastic::ElasticSession,
    reply::{Reply, SavedTime, response_parts},
    request::QueuedRequest,
    statistics::now_ms,
};

/// The context of the calls that a worker dequeued together.
#[derive(Clone, Copy)]
pub(super) struct Work<'a> {
    pub(super) resources: &'a WorkerResources,
    pub(super) taken: Instant,
}

/// The run statistics for a call's response.
pub(super) struct RunSummary {
    /// The total time of the call's runs.
    pub(super) took: Duration,

    pub(super) saved: SavedTime,
    /// The rows of the call's batch; 1 if it was not batched.
    pub(super) batch: u64,
}

impl Work<'_> {
    /// Fails the cancelled and expired requests, and returns the others.
    pub(super) fn wanted(self, batch: Vec<WaitingRequest<QueuedRequest>>) -> Vec<QueuedRequest> {
        let wanted = |waiting: WaitingRequest<QueuedRequest>| match fault_if_abandoned(
            &self.resources.id.name,
            &waiting,
            self.taken,
        ) {
            None => Some(waiting.job),
            Some(fault) => {
                self.reject(waiting.job, &fault);
                None
            }
        };
        batch.into_iter().filter_map(wanted).collect()
    }

    /// Fails a call that has not run.
    pub(super) fn reject(self, job: QueuedRequest, fault: &Fault) {
        if fault.code != FaultCode::Cancelled {
            job.permit.record_delay(self.taken);
        }
        self.resources.counters.dropped(fault, job.arrived.elapsed());
        self.send_fault(job, fault, Duration::ZERO);
    }

    /// Runs one call, whose permit is already marked as running, and responds. Returns the call instead if it must
    /// wait for memory.
    ///
    /// # Errors
    /// Returns the message if the engine panicked. The call has had a response.
    pub(super) fn run_single(
        mut self,
        session: &mut dyn Session,
        mut job: QueuedRequest,
    ) -> Result<Option<QueuedRequest>, Panic> {
        let WorkerResources { slot, canceller, instances, queue, .. } = self.resources;
        let mut begun = Instant::now();
        let check_active = || check_active(&job);
        slot.begin([running(&job)]);
        canceller.wake_by(job.deadline);
        let mut session =
            ElasticSession::new(session, instances, slot, queue, &job.memory, job.permit.is_line());
        let mut context = TaskContext::new(&mut session, &check_active);
        let outcome = guarded(|| self.outputs(&job, &mut context));
        let stopped = slot.end();
        let runs = context.into_runs();
        self.count_as_queued(session.paused(), &mut begun);
        let saved = session.finish();
        let took = begun.elapsed();
        match outcome {
            Ok(Ok(outputs)) => {
                // The queue predicts waiting times, and a request that has waited gets one core.
                job.permit.record_run(took + saved.estimate, 1);
                // Recorded before the response, so that statistics read afterwards include the call.
                let queue = self.taken.saturating_duration_since(job.arrived);
                self.resources.counters.record_success(&runs, queue, job.arrived.elapsed(), now_ms());
                self.answer(job, outputs, &RunSummary { took, saved, batch: 1 });
                Ok(None)
            }
            Ok(Err(TaskError::Run(RunError::Stopped))) if stopped => {
                self.resources.counters.stopped();
                job.permit.record_aborted_run(took);
                self.fail_stopped(job, &runs, took);
                Ok(None)
            }
            Ok(Err(TaskError::Run(_))) if job.memory.is_waiting() => {
                job.permit.set_running(false);
                Ok(Some(job))
            }
            Ok(Err(failure)) => {
                // A call that was rejected before the model ran is not a sample of the run time.
                if !matches!(failure, TaskError::Sent(_) | TaskError::Doubted(_) | TaskError::Stopped(_)) {
                    job.permit.record_run(took, 1);
                }
                self.fail(job, &self.fault(failure, !runs.is_empty()), &runs, took);
                Ok(None)
            }
            Err(panic) => {
                self.fail(job, &self.panicked(), &runs, took);
                Err(panic)
            }
        }
    }

    /// Counts a run's pause as queue delay, since it must neither slow a canary nor inflate predicted waits.
    pub(super) fn count_as_queued(&mut self, pause: Duration, begun: &mut Instant) {
        if !pause.is_zero() {
            self.taken += pause;
            *begun += pause;
        }
    }

    /// Computes a call's outputs, with the state of its sequence if it has one.
    fn outputs(self, job: &QueuedRequest, context: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        let WorkerResources { tasks, sequences, .. } = self.resources;
        let (Some(step), Some(sequences)) = (&job.step, sequences) else {
            return tasks.run(&job.request, context);
        };
        let begun = sequences.begin(step, Instant::now()).map_err(TaskError::Stopped)?;
        let no_tensors = || TaskError::Sent("a request of a sequence must contain raw tensors".to_owned());
        let request = begun.with_state(&job.request).ok_or_else(no_tensors)?;
        let outputs = tasks.run(&request, context)?;
        begun.commit(outputs, Instant::now()).map_err(TaskError::Stopped)
    }

    pub(super) fn panicked(self) -> Fault {
        let text = format!("the backend panicked while {} ran; see the node's log", self.resources.id.name);
        Fault::new(FaultCode::Internal, text)
    }

    pub(super) fn fault(self, failure: TaskError, ran: bool) -> Fault {
        let name = &self.resources.id.name;
        match failure {
            TaskError::Run(error @ (RunError::Failed(_) | RunError::Stopped)) => {
                Fault::new(FaultCode::InferenceFailed, format!("{name} failed on this input: {error}"))
            }
            // `Maybe` has the caller try a node that may have more memory.
            TaskError::Run(error @ RunError::OverBudget { .. }) => {
                let text = format!("{name} cannot run this input: {error}");
                Fault { executed: Executed::Maybe, ..Fault::new(FaultCode::LimitExceeded, text) }
            }
            TaskError::Run(RunError::Contended) => lack_of_memory(name),
            TaskError::Run(RunError::Killed(end)) => {
                let version = self.resources.id.version;
                warn!(model = %name, %version, end, "an input crashed the process of this isolated model");
                let text = format!(
                    "{name} crashed on this input and ended the process that ran it ({end}); no other call \
                     was affected, and a retry would fail the same way"
                );
                // `Yes` would trigger a retry on another node, whose process would crash too.
                Fault { executed: Executed::Maybe, ..Fault::new(FaultCode::InferenceFailed, text) }
            }
            TaskError::Run(error @ RunError::TooLarge { .. }) => {
                let fault = Fault::new(FaultCode::LimitExceeded, error.to_string());
                Fault { executed: Executed::Yes, ..fault }
            }
            TaskError::Sent(reason) => {
                let fault = Fault::new(FaultCode::InvalidParams, reason);
                Fault { executed: if ran { Executed::Yes } else { Executed::No }, ..fault }
            }
            TaskError::Doubted(fault) => Fault { executed: Executed::Yes, ..fault },
            TaskError::Outputs(reason) => {
                let text = format!("{name} ran, but its outputs do not fit its task: {reason}");
                Fault::new(FaultCode::InferenceFailed, text)
            }
            TaskError::Stopped(fault) if ran => fault,
            TaskError::Stopped(fault) => Fault { executed: Executed::No, ..fault },
        }
    }

    /// Sends a response, and caches it if the call has a cache key.
    pub(super) fn answer(self, mut job: QueuedRequest, mut outputs: Vec<Tensor>, ran: &RunSummary) {
        if let (Some(key), Some(cache)) = (job.cache_key.take(), &self.resources.cache) {
            cache.put(key, &outputs);
        }
        let (sent, mut parameters) = response_parts(&outputs, self.resources.execution.as_ref());
        if self.resources.instances.line().was_reserved_since(job.arrived) && !job.permit.is_line() {
            parameters.insert(lineside_wire::InferResult::YIELDED.to_owned(), Parameter::Bool(true));
        }
        outputs.truncate(sent.len());
        let (outputs, payload) = into_payload(outputs);
        let result = InferResult {
            model: self.resources.id.name.clone(),
            version: self.resources.id.version,
            outputs,
            parameters,
        };
        let report = self.report(&mut job, ran);
        if let Reply::Internal(reply) = &mut job.reply {
            reply.set_saved(ran.saved);
        }
        job.reply.answer(result, report, payload);
    }

    pub(super) fn fail(self, job: QueuedRequest, fault: &Fault, runs: &[Run], took: Duration) {
        self.resources.counters.failed(fault, runs, job.arrived.elapsed(), now_ms());
        self.send_fault(job, fault, took);
    }

    /// Fails a call whose run was aborted by cancellation or timeout.
    pub(super) fn fail_stopped(self, job: QueuedRequest, runs: &[Run], took: Duration) {
        let fault = if job.reply.cancelled().is_set() { cancelled() } else { timed_out() };
        self.fail(job, &fault, runs, took);
    }

    fn send_fault(self, mut job: QueuedRequest, fault: &Fault, took: Duration) {
        let report = self.report(&mut job, &RunSummary { took, saved: SavedTime::default(), batch: 1 });
        job.reply.fail(fault, Some(&report));
    }

    fn report(self, job: &mut QueuedRequest, ran: &RunSummary) -> RunReport {
        let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        RunReport {
            node: self.resources.node,
            load: job.permit.finish(),
            queue_us: us(self.taken.saturating_duration_since(job.arrived)),
            model_load_us: 0,
            run_us: us(ran.took),
            attempts: 1,
            batch: u32::try_from(ran.batch).unwrap_or(u32::MAX),
        }
    }
}

/// Returns the canceller's view of a running call.
pub(super) fn running(job: &QueuedRequest) -> RunningCall {
    RunningCall { cancelled: job.reply.cancelled(), deadline: job.deadline }
}

fn cancelled() -> Fault {
    Fault::new(FaultCode::Cancelled, "the caller cancelled the call while it ran")
}

fn timed_out() -> Fault {
    let text = "the request timed out while it ran; the rest of it was not run";
    Fault::new(FaultCode::DeadlineExceededRunning, text)
}

/// Fails if a running call has been cancelled or has expired.
pub(super) fn check_active(job: &QueuedRequest) -> Result<(), Fault> {
    if job.reply.cancelled().is_set() {
        return Err(cancelled());
    }
    if job.deadline <= Instant::now() {
        return Err(timed_out());
    }
    Ok(())
}
