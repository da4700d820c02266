//! Puts a step into the queue of its model, and brings the result back.

use std::{fmt, sync::Arc, time::Duration};

use lineside_mesh::Cancelled;
use lineside_node_runtime::run_budget::Claim;
use lineside_node_tasks::Request;
use lineside_wire::{
    CallPriority, Fault, FaultCode, InferResult, PayloadBuilder, RunReport, Tensor, split_pieces,
};
use tokio::time::Instant;

use crate::{
    batcher::{RequestMeta, WaitingRequest},
    cancellation::Canceller,
    model::Model,
    queue::{AdmissionRequest, Caller, Queue},
    reply::{Reply, ReplySink, SavedTime},
    request::{QueuedRequest, rows, shape},
};

/// The node's queue, as steps enter it.
#[derive(Clone)]
pub(crate) struct StepQueue {
    pub(crate) queue: Arc<Queue>,
    pub(crate) canceller: Arc<Canceller>,
}

/// What every step inherits from the pipeline's request.
#[derive(Clone, Copy)]
pub(crate) struct StepTerms {
    pub(crate) caller: Caller,
    pub(crate) priority: CallPriority,
    pub(crate) is_line: bool,
    pub(crate) deadline: Instant,
}

/// The result of a step, or of all steps.
pub(crate) struct StepOutput {
    pub(crate) tensors: Vec<Tensor>,
    /// The run time, excluding queue delay.
    pub(crate) ran: Duration,
    pub(crate) saved: SavedTime,
}

type OnEnd = Box<dyn FnOnce(Result<StepOutput, Fault>) + Send>;

/// Where the result of a step goes. Dropped without one, it reports a fault.
pub(crate) struct StepReply {
    on_end: Option<OnEnd>,
    cancelled: Cancelled,
    pub(crate) saved: SavedTime,
}

impl StepQueue {
    /// Queues a step. Only its deadline limits the wait: the pipeline's request was admitted for all its steps.
    pub(super) fn submit(&self, model: &Model, request: Request, terms: StepTerms, reply: StepReply) {
        let StepTerms { caller, priority, is_line, deadline } = terms;
        let arrived = Instant::now();
        let remaining = deadline.saturating_duration_since(arrived);
        let admission = AdmissionRequest { remaining, queue_timeout: None, priority, caller, ahead: None };
        let permit = self.queue.admit_step(&model.queue, admission, is_line, arrived);
        let meta = RequestMeta {
            rows: rows(&request),
            shape: model.info.batching.as_ref().and_then(|batching| shape(&request, batching.max_size)),
            priority,
            is_line,
            arrived: arrived.into_std(),
            deadline: deadline.into_std(),
            sequence: None,
        };
        let reply = Reply::Internal(Box::new(reply));
        let job = QueuedRequest {
            memory: Claim::default(),
            request,
            step: None,
            cache_key: None,
            pipeline: None,
            warm_up: None,
            arrived,
            deadline,
            reply,
            permit,
        };
        match model.push_step(WaitingRequest { job, meta }) {
            Ok(()) => self.canceller.wake_by(deadline),
            Err(job) => {
                let text = format!("{} lost its sessions; see the node's log", model.id.name);
                job.reply.fail(&Fault::new(FaultCode::ModelUnavailable, text), None);
            }
        }
    }
}

impl StepReply {
    pub(super) fn new(
        cancelled: Cancelled,
        on_end: impl FnOnce(Result<StepOutput, Fault>) + Send + 'static,
    ) -> Self {
        Self { on_end: Some(Box::new(on_end)), cancelled, saved: SavedTime::default() }
    }

    fn end(&mut self, outcome: Result<StepOutput, Fault>) {
        if let Some(on_end) = self.on_end.take() {
            on_end(outcome);
        }
    }
}

impl ReplySink for StepReply {
    fn cancelled(&self) -> Cancelled {
        self.cancelled.clone()
    }

    fn set_saved(&mut self, saved: SavedTime) {
        self.saved = saved;
    }

    fn answer(mut self: Box<Self>, result: InferResult, report: RunReport, payload: PayloadBuilder) {
        let (ran, saved) = (Duration::from_micros(report.run_us), self.saved);
        self.end(split_pieces(result.outputs, payload).map(|tensors| StepOutput { tensors, ran, saved }));
    }

    fn fail(mut self: Box<Self>, fault: &Fault, _report: Option<&RunReport>) {
        self.end(Err(fault.clone()));
    }
}

impl Drop for StepReply {
    fn drop(&mut self) {
        if self.on_end.is_some() {
            self.end(Err(Fault::new(FaultCode::Internal, "it ended without a result; see the node's log")));
        }
    }
}

impl fmt::Debug for StepReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StepReply")
    }
}
