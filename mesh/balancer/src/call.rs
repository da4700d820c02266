//! The request, response and error of an inference.

use std::time::Duration;

use bytes::Bytes;
use lineside_wire::{
    CallContext, Executed, Fault, FaultCode, InferParams, InferResult, ModelName, ModelVersion, NodeId,
    PayloadBuilder, RunReport,
};
use tokio::time::Instant;

/// An inference request, with the deadline that all its attempts share.
#[derive(Clone, Debug)]
pub struct InferCall {
    /// Model, inputs, outputs, parameters.
    pub params: InferParams,
    /// The tensors' bytes; never copied.
    pub payload: PayloadBuilder,
    /// When the call times out.
    pub deadline: Instant,
    /// Trace, priority and session. The pool sets the timeout and the attempt number for each attempt.
    pub context: CallContext,
}

/// The response to an inference.
#[derive(Clone, Debug)]
pub struct InferReply {
    /// Model, version, outputs.
    pub result: InferResult,
    /// The aligned bytes of all outputs. [`lineside_wire::split_tensors`] splits them.
    pub payload: Bytes,
    /// The node that ran the model, its timings and the number of attempts.
    pub report: RunReport,
}

/// The error of an inference or a text generation, after any retries and failover.
///
/// [`Self::fault`] gives every variant a stable error code, and indicates whether the model may have run and whether a
/// retry can help.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// No known node has the model. Nothing was run.
    #[error("no node has the model {model}; `lineside models` lists the available models")]
    UnknownModel {
        /// The requested model.
        model: ModelName,
    },
    /// Nodes have the model, but not in this version. Nothing was run.
    #[error(
        "no node has version {version} of the model {model}; `lineside models` lists the available models"
    )]
    UnknownVersion {
        /// The requested model.
        model: ModelName,
        /// The requested version.
        version: ModelVersion,
    },
    /// Nodes have the model, but none can serve it now, for example because they are down or still loading it. Nothing
    /// was run, and a later retry may succeed.
    #[error("no node can serve {model} now: {reason}")]
    NoNode {
        /// The requested model.
        model: ModelName,
        /// A human-readable reason.
        reason: String,
    },
    /// Every peer that was tried and could serve the model is at capacity. Nothing was run; retry after `retry_after`.
    #[error("{} busy{}; try again in {retry_after:?}", busy_subject(*nodes, model), in_brackets(reason))]
    AllBusy {
        /// The requested model.
        model: ModelName,
        /// How many peers rejected the call as busy.
        nodes: usize,
        /// How long to wait before retrying.
        retry_after: Duration,
        /// What the last of these peers said.
        reason: String,
    },
    /// The connection was lost or the response was invalid, and no further retry was possible. The model may have run.
    #[error("lost {node} before its response, after {attempts} attempts: {reason}")]
    Lost {
        /// The peer that was lost.
        node: NodeId,
        /// The number of attempts made.
        attempts: u8,
        /// A description of the failure.
        reason: String,
    },
    /// The call timed out.
    #[error("{}; it is set by a request's `deadline`, or a generation's `patience`", late(*attempts))]
    Late {
        /// The number of attempts made.
        attempts: u8,
        /// Whether the model may have run.
        executed: Executed,
    },
    /// A node or gateway responded with an error, such as invalid input, a rate limit or a model failure.
    #[error("{}", fault.message)]
    Refused {
        /// The peer that was called.
        node: NodeId,
        /// The error, with its code and whether it is retryable.
        fault: Fault,
        /// The number of attempts made.
        attempts: u8,
    },
}

fn busy_subject(nodes: usize, model: &ModelName) -> String {
    match nodes {
        1 => format!("the node tried for {model} is"),
        nodes => format!("all {nodes} nodes tried for {model} are"),
    }
}

fn in_brackets(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" ({text})") }
}

fn late(attempts: u8) -> String {
    format!("no response within the timeout, after {attempts} attempts")
}

impl CallError {
    /// Converts the error to its wire form, which a gateway returns to its own caller.
    #[must_use]
    pub fn fault(&self) -> Fault {
        // A gateway's caller sets its timeout by other means.
        let text = if let Self::Late { attempts, .. } = self { late(*attempts) } else { self.to_string() };
        match self {
            Self::UnknownModel { .. } | Self::UnknownVersion { .. } => {
                Fault::new(FaultCode::ModelNotFound, text)
            }
            Self::NoNode { .. } => Fault::new(FaultCode::ModelUnavailable, text).retry_after_ms(1_000),
            Self::AllBusy { retry_after, .. } => {
                let wait = u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX);
                Fault::new(FaultCode::Busy, text).retry_after_ms(wait)
            }
            Self::Lost { .. } => Fault::new(FaultCode::Lost, text),
            Self::Late { executed: Executed::No, .. } => Fault::new(FaultCode::DeadlineExceeded, text),
            Self::Late { .. } => Fault::new(FaultCode::DeadlineExceededRunning, text),
            Self::Refused { fault, .. } => fault.clone(),
        }
    }

    /// Returns the number of attempts made, or 0 if the model was unknown or unavailable.
    #[must_use]
    pub const fn attempts(&self) -> u8 {
        match self {
            Self::UnknownModel { .. } | Self::UnknownVersion { .. } | Self::NoNode { .. } => 0,
            // Each rejection was one attempt, and attempts fit in a `u8`.
            Self::AllBusy { nodes, .. } => *nodes as u8,
            Self::Lost { attempts, .. } | Self::Late { attempts, .. } | Self::Refused { attempts, .. } => {
                *attempts
            }
        }
    }

    /// Returns the peer that was lost or responded with the error, if any.
    #[must_use]
    pub const fn node(&self) -> Option<NodeId> {
        match self {
            Self::Lost { node, .. } | Self::Refused { node, .. } => Some(*node),
            Self::UnknownModel { .. }
            | Self::UnknownVersion { .. }
            | Self::NoNode { .. }
            | Self::AllBusy { .. }
            | Self::Late { .. } => None,
        }
    }
}
