//! One call in the hands of a worker: its run, and its answer.

use std::time::Duration;

use lineside_node_runtime::backend::{RunError, Session, guarded};
use lineside_node_tasks::{Run, TaskContext, TaskError};
use lineside_wire::{
    Executed, Fault, FaultCode, InferResult, Parameter, RunReport, Tensor, into_payload,
    line::YIELDED_PARAMETER,
};
use tokio::time::Instant;
use tracing::warn;

use super::Post;
use crate::{
    batcher::WaitingRequest,
    cancellation::{RunningCall, unwanted},
    elastic::ElasticSession,
    reply::{Reply, SavedTime, response_parts},
    request::QueuedRequest,
    statistics::now_ms,
};

/// What a worker took up at one time.
#[derive(Clone, Copy)]
pub(super) struct Work<'a> {
    pub(super) post: &'a Post,
    pub(super) taken: Instant,
}

/// How an answered call was run.
pub(super) struct AnsweredRun {
    /// Time of the run, or runs.
    pub(super) took: Duration,

    pub(super) saved: SavedTime,
    /// Rows that ran together with the call's; 1 where it was not joined with others.
    pub(super) batch: u64,
}

impl Work<'_> {
    /// Those for which somebody waits; the others are answered.
    pub(super) fn wanted(self, batch: Vec<WaitingRequest<QueuedRequest>>) -> Vec<QueuedRequest> {
        let wanted =
            |waiting: WaitingRequest<QueuedRequest>| match unwanted(&self.post.id.name, &waiting, self.taken)
            {
                None => Some(waiting.job),
                Some(fault) => {
                    self.turn_away(waiting.job, &fault);
                    None
                }
            };
        batch.into_iter().filter_map(wanted).collect()
    }

    /// Answers a call for which nothing was run.
    pub(super) fn turn_away(self, job: QueuedRequest, fault: &Fault) {
        if fault.code != FaultCode::Cancelled {
            job.permit.record_delay(self.taken);
        }
        self.post.counters.dropped(fault, job.arrived.elapsed());
        self.tell(job, fault, Duration::ZERO);
    }

    /// Runs and answers one call, whose place has begun.
    ///
    /// # Errors
    /// The engine panicked, in its words. The caller has been answered.
    pub(super) fn alone(mut self, session: &mut dyn Session, job: QueuedRequest) -> Result<(), String> {
        let Post { slot, watch, instances, queue, .. } = self.post;
        let mut begun = Instant::now();
        let still_wanted = || still_wanted(&job);
        slot.begin([running(&job)]);
        watch.by(job.deadline);
        let mut session = ElasticSession::new(session, instances, slot, queue, job.permit.is_line());
        let mut turn = TaskContext::new(&mut session, &still_wanted);
        let outcome = guarded(|| self.outputs(&job, &mut turn));
        let stopped = slot.end();
        let runs = turn.into_runs();
        self.count_as_queued(session.paused(), &mut begun);
        let saved = session.finish();
        let took = begun.elapsed();
        match outcome {
            Ok(Ok(outputs)) => {
                // The queue predicts waiting times, and a request that has waited gets one core.
                job.permit.record_run(took + saved.estimate, 1);
                // Before the answer: who reads the statistics after it finds the call there.
                let queue = self.taken.saturating_duration_since(job.arrived);
                self.post.counters.answered(&runs, queue, job.arrived.elapsed(), now_ms());
                self.answer(job, outputs, &AnsweredRun { took, saved, batch: 1 });
                Ok(())
            }
            Ok(Err(TaskError::Run(RunError::Stopped))) if stopped => {
                self.post.counters.stopped();
                job.permit.record_aborted_run(took);
                self.fail_stopped(job, &runs, took);
                Ok(())
            }
            Ok(Err(failure)) => {
                // What was refused before the model ran says nothing of how long a run takes.
                if !matches!(failure, TaskError::Sent(_) | TaskError::Stopped(_)) {
                    job.permit.record_run(took, 1);
                }
                self.fail(job, &self.fault(failure, !runs.is_empty()), &runs, took);
                Ok(())
            }
            Err(panic) => {
                self.fail(job, &self.panicked(), &runs, took);
                Err(panic)
            }
        }
    }

    /// Moves the start of a run behind its pause, which must neither slow a canary nor inflate predicted waits.
    pub(super) fn count_as_queued(&mut self, pause: Duration, begun: &mut Instant) {
        if !pause.is_zero() {
            self.taken += pause;
            *begun += pause;
        }
    }

    /// What a call asks for. One of a sequence runs on its state.
    fn outputs(self, job: &QueuedRequest, turn: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        let Post { tasks, sequences, .. } = self.post;
        let (Some(step), Some(sequences)) = (&job.step, sequences) else {
            return tasks.run(&job.request, turn);
        };
        let begun = sequences.begin(step, Instant::now()).map_err(TaskError::Stopped)?;
        let no_tensors = || TaskError::Sent("a request of a sequence must contain raw tensors".to_owned());
        let request = begun.around(&job.request).ok_or_else(no_tensors)?;
        let outputs = tasks.run(&request, turn)?;
        begun.keep(outputs, Instant::now()).map_err(TaskError::Stopped)
    }

    pub(super) fn panicked(self) -> Fault {
        let text = format!("the backend panicked while {} ran; see the node's log", self.post.id.name);
        Fault::new(FaultCode::Internal, text)
    }

    pub(super) fn fault(self, failure: TaskError, ran: bool) -> Fault {
        let name = &self.post.id.name;
        match failure {
            TaskError::Run(error @ (RunError::Failed(_) | RunError::Stopped)) => {
                Fault::new(FaultCode::InferenceFailed, format!("{name} failed on this input: {error}"))
            }
            TaskError::Run(RunError::Killed(end)) => {
                let version = self.post.id.version;
                warn!(model = %name, %version, end, "an input crashed the process of this isolated model");
                let text = format!(
                    "{name} crashed on this input and ended the process that ran it ({end}); no other call \
                     was affected, and a retry would fail the same way"
                );
                // Not "yes", which asks for another node's opinion: it would lose a process, too.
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
            TaskError::Outputs(reason) => {
                let text = format!("{name} ran, but its outputs do not fit its task: {reason}");
                Fault::new(FaultCode::InferenceFailed, text)
            }
            TaskError::Stopped(fault) if ran => fault,
            TaskError::Stopped(fault) => Fault { executed: Executed::No, ..fault },
        }
    }

    /// Sends an answer, and keeps it where the call says so.
    pub(super) fn answer(self, mut job: QueuedRequest, mut outputs: Vec<Tensor>, ran: &AnsweredRun) {
        if let (Some(key), Some(cache)) = (job.cache_key.take(), &self.post.cache) {
            cache.put(key, &outputs);
        }
        let (sent, mut parameters) = response_parts(&outputs, self.post.execution.as_ref());
        if self.post.instances.line().was_reserved_since(job.arrived) && !job.permit.is_line() {
            parameters.insert(YIELDED_PARAMETER.to_owned(), Parameter::Bool(true));
        }
        outputs.truncate(sent.len());
        let (outputs, payload) = into_payload(outputs);
        let result = InferResult {
            model: self.post.id.name.clone(),
            version: self.post.id.version,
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
        self.post.counters.failed(fault, runs, job.arrived.elapsed(), now_ms());
        self.tell(job, fault, took);
    }

    /// Answers a call whose run was stopped, because nobody waits for it any more.
    pub(super) fn fail_stopped(self, job: QueuedRequest, runs: &[Run], took: Duration) {
        let fault = if job.reply.cancelled().is_set() { cancelled() } else { timed_out() };
        self.fail(job, &fault, runs, took);
    }

    fn tell(self, mut job: QueuedRequest, fault: &Fault, took: Duration) {
        let report = self.report(&mut job, &AnsweredRun { took, saved: SavedTime::default(), batch: 1 });
        job.reply.fail(fault, Some(&report));
    }

    fn report(self, job: &mut QueuedRequest, ran: &AnsweredRun) -> RunReport {
        let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        RunReport {
            node: self.post.node,
            load: job.permit.finish(),
            queue_us: us(self.taken.saturating_duration_since(job.arrived)),
            run_us: us(ran.took),
            attempts: 1,
            batch: u32::try_from(ran.batch).unwrap_or(u32::MAX),
        }
    }
}

/// What the watch knows of a call that runs.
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

/// Whether anybody waits for the rest of a call that is being worked on.
pub(super) fn still_wanted(job: &QueuedRequest) -> Result<(), Fault> {
    if job.reply.cancelled().is_set() {
        return Err(cancelled());
    }
    if job.deadline <= Instant::now() {
        return Err(timed_out());
    }
    Ok(())
}
