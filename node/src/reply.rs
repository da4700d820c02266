//! Where the response to an inference goes.

use std::{fmt::Debug, time::Duration};

use bytes::{Bytes, BytesMut};
use lineside_mesh::{Cancelled, Responder};
use lineside_node_tasks::split_report;
use lineside_wire::{
    AlignedBuffer, Datatype, Executed, ExecutionInfo, Fault, InferResult, Limits, Parameters, PayloadBuilder,
    RunReport, Task, Tensor,
};
use tokio::sync::oneshot;

/// The response to an in-process inference.
#[derive(Debug)]
pub struct Inferred {
    /// The model, version and output headers.
    pub result: InferResult,
    /// The outputs' bytes, laid out as in a received payload.
    pub payload: Bytes,
    /// The call's timings and the node's load.
    pub report: RunReport,
}

/// The fault of a failed inference, with the node's load if available.
pub type Failed = (Fault, Option<RunReport>);

/// Where the response to an inference goes.
#[derive(Debug)]
pub(crate) enum Reply {
    /// To a peer.
    Peer(Responder),
    /// To a caller in this process, with its cancellation flag.
    InProcess(oneshot::Sender<Result<Inferred, Failed>>, Cancelled),
    /// To a rollout, which compares versions, or to the pipeline whose step it is.
    Internal(Box<dyn ReplySink>),
}

/// A component of the node that receives a response in place of the caller.
pub(crate) trait ReplySink: Debug + Send {
    fn cancelled(&self) -> Cancelled;

    /// Records the run time that borrowed cores saved.
    fn set_saved(&mut self, saved: SavedTime);

    fn answer(self: Box<Self>, result: InferResult, report: RunReport, payload: PayloadBuilder);

    fn fail(self: Box<Self>, fault: &Fault, report: Option<&RunReport>);
}

impl From<Responder> for Reply {
    fn from(responder: Responder) -> Self {
        Self::Peer(responder)
    }
}

/// Adds to a response's report how long its call has waited for the model to be loaded.
#[derive(Debug)]
struct AfterLoad(Reply, Duration);

impl ReplySink for AfterLoad {
    fn cancelled(&self) -> Cancelled {
        self.0.cancelled()
    }

    fn set_saved(&mut self, _: SavedTime) {}

    fn answer(self: Box<Self>, result: InferResult, report: RunReport, payload: PayloadBuilder) {
        let model_load_us = u32::try_from(self.1.as_micros().min(report.queue_us.into())).unwrap_or(u32::MAX);
        self.0.answer(result, RunReport { model_load_us, ..report }, payload);
    }

    fn fail(self: Box<Self>, fault: &Fault, report: Option<&RunReport>) {
        self.0.fail(fault, report);
    }
}

impl Reply {
    /// Reports this time as that of the model's load.
    pub(crate) fn after_load(self, time: Duration) -> Self {
        if time.is_zero() { self } else { Self::Internal(Box::new(AfterLoad(self, time))) }
    }

    /// The flag that is set when the caller disconnects or cancels.
    pub(crate) fn cancelled(&self) -> Cancelled {
        match self {
            Self::Peer(responder) => responder.cancelled(),
            Self::InProcess(_, cancelled) => cancelled.clone(),
            Self::Internal(reply) => reply.cancelled(),
        }
    }

    /// Responds with outputs.
    pub(crate) fn answer(self, result: InferResult, report: RunReport, payload: PayloadBuilder) {
        match self {
            Self::Peer(responder) => responder.answer(&result, Some(&report), payload),
            Self::InProcess(caller, _) => {
                let outcome = match Limits::default().check_payload(payload.length()) {
                    Ok(()) => Ok(Inferred { result, payload: contiguous(payload), report }),
                    Err(refusal) => Err((Fault { executed: Executed::Yes, ..refusal.into() }, None)),
                };
                // Fails only if the caller has dropped the call.
                drop(caller.send(outcome));
            }
            Self::Internal(reply) => reply.answer(result, report, payload),
        }
    }

    /// Responds with a fault.
    pub(crate) fn fail(self, fault: &Fault, report: Option<&RunReport>) {
        match self {
            Self::Peer(responder) => responder.fail(fault, report),
            Self::InProcess(caller, _) => drop(caller.send(Err((fault.clone(), report.cloned())))),
            Self::Internal(reply) => reply.fail(fault, report),
        }
    }
}

/// Divides the outputs of a run into those that are sent and the response's parameters. A prediction's parameters also
/// identify what computed it, for its record.
pub(crate) fn response_parts<'a>(
    outputs: &'a [Tensor],
    execution: Option<&ExecutionInfo>,
) -> (&'a [Tensor], Parameters) {
    let (outputs, mut parameters) = split_report(outputs);
    let is_prediction =
        matches!(outputs, [only] if only.datatype == Datatype::Bytes && only.name == Task::PREDICTION);
    if let Some(execution) = execution.filter(|_| is_prediction) {
        parameters.insert(ExecutionInfo::PARAMETER.to_owned(), execution.to_parameter());
    }
    (outputs, parameters)
}

/// Converts a payload into one contiguous buffer. A single output is not copied.
pub(crate) fn contiguous(payload: PayloadBuilder) -> Bytes {
    let length = payload.length();
    let mut chunks = payload.into_chunks();
    match chunks.len() {
        0 => BytesMut::new().freeze(),
        1 => chunks.swap_remove(0),
        _ => {
            let mut contiguous = AlignedBuffer::with_length(length);
            for chunk in chunks {
                contiguous.fill(&chunk);
            }
            contiguous.freeze()
        }
    }
}

/// How much longer a request would have taken on one core.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SavedTime {
    /// An underestimate for a model whose run time depends on the data.
    pub(crate) estimate: Duration,
    pub(crate) at_most: Duration,
}

impl SavedTime {
    pub(crate) fn add(&mut self, estimate: Duration, at_most: Duration) {
        self.estimate += estimate;
        self.at_most += at_most;
    }
}
