//! Classifies failed attempts. The matches are exhaustive, so a new fault code does not compile until it is classified.

use std::time::Duration;

use lineside_mesh::CallFailure;
use lineside_wire::{Executed, Fault, FaultCode, LoadReport, NodeId};

use crate::{Outcome, call::CallError};

/// The class of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptFailure {
    /// The peer is at capacity; nothing was run.
    Busy { retry_after: Option<Duration> },
    /// The peer takes no new work; nothing was run.
    Leaving,
    /// The peer does not have the model; nothing was run.
    ModelNotFound,
    /// The peer has the model, but cannot serve it now; nothing was run.
    NotReady,
    /// The peer has no state of the call's session; nothing was run, and the next in the session's order may have it.
    NoState,
    /// The peer could not be reached; nothing was sent.
    NothingSent,
    /// The call may have run, and the response is lost.
    Broken,
    /// The model failed on the input. Either the input or this peer is bad.
    ModelFailed,
    /// The input needs more memory than this node has for a run. Another may have more.
    TooLargeForNode,
    /// The peer reported that the deadline passed.
    Timeout(Executed),
    /// A gateway lost its node, and has already retried if that was allowed.
    LostByGateway,
    /// Every peer would return the same error.
    Permanent,
}

impl AttemptFailure {
    pub(super) fn of(failure: &CallFailure) -> Self {
        match failure {
            CallFailure::Unreachable { .. } | CallFailure::Lost { sent: false, .. } => Self::NothingSent,
            CallFailure::Lost { sent: true, .. } | CallFailure::Invalid { .. } => Self::Broken,
            // This applies only if the node itself responded. A gateway has already tried its other nodes.
            CallFailure::Fault { node, fault, report: Some(report) }
                if fault.code == FaultCode::SequenceLost
                    && fault.executed == Executed::No
                    && report.node == *node =>
            {
                Self::NoState
            }
            // This too applies only if the node itself responded. A gateway has already retried on a second node.
            CallFailure::Fault { node, fault, report: Some(report) }
                if fault.code == FaultCode::InferenceFailed
                    && fault.executed == Executed::Yes
                    && report.node == *node =>
            {
                Self::ModelFailed
            }
            CallFailure::Fault { node, fault, report: Some(report) }
                if fault.code == FaultCode::LimitExceeded
                    && fault.executed == Executed::Maybe
                    && report.node == *node =>
            {
                Self::TooLargeForNode
            }
            CallFailure::Fault { fault, .. } => Self::of_fault(fault),
        }
    }

    fn of_fault(fault: &Fault) -> Self {
        let kind = match fault.code {
            FaultCode::Busy => Self::Busy { retry_after: fault.retry_after_ms.map(Duration::from_millis) },
            FaultCode::Draining => Self::Leaving,
            FaultCode::ModelNotFound => Self::ModelNotFound,
            FaultCode::ModelUnavailable | FaultCode::Unreachable => Self::NotReady,
            FaultCode::Internal if fault.executed != Executed::Yes => Self::Broken,
            FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning => {
                return Self::Timeout(fault.executed);
            }
            FaultCode::Lost => return Self::LostByGateway,
            // A rate limit applies to the caller at every gateway.
            FaultCode::RateLimited
            | FaultCode::Internal
            | FaultCode::ParseError
            | FaultCode::InvalidRequest
            | FaultCode::MethodNotFound
            | FaultCode::InvalidParams
            | FaultCode::PermissionDenied
            | FaultCode::Cancelled
            | FaultCode::LimitExceeded
            | FaultCode::InferenceFailed
            | FaultCode::ModelRejected
            | FaultCode::SequenceLost => return Self::Permanent,
        };
        // `executed` overrides the code, because a gateway's fault may sum up several attempts.
        match fault.executed {
            Executed::Yes => Self::Permanent,
            Executed::Maybe => Self::Broken,
            // An internal error before the model ran is safe to reroute.
            Executed::No if kind == Self::Broken => Self::NotReady,
            Executed::No => kind,
        }
    }

    /// Returns the outcome to report to the balancer.
    pub(super) fn outcome(self, failure: &CallFailure) -> Outcome {
        match self {
            Self::Busy { retry_after } => Outcome::Full { load: load_of(failure), retry_after },
            Self::Leaving => Outcome::Leaving,
            Self::NothingSent | Self::Broken => Outcome::Failed,
            Self::Timeout(_) => Outcome::Expired,
            Self::ModelNotFound | Self::NotReady | Self::NoState | Self::LostByGateway | Self::Permanent => {
                Outcome::Heard
            }
            Self::TooLargeForNode => Outcome::TooSmall,
            // The pool reports this only if another peer succeeds. Until then, the input is the likelier cause.
            Self::ModelFailed => Outcome::Erred,
        }
    }
}

/// Returns the peer's own load. A gateway forwards the report of a node, which does not describe the gateway.
fn load_of(failure: &CallFailure) -> Option<LoadReport> {
    match failure {
        CallFailure::Fault { node, report: Some(report), .. } if report.node == *node => Some(report.load),
        CallFailure::Fault { .. }
        | CallFailure::Unreachable { .. }
        | CallFailure::Lost { .. }
        | CallFailure::Invalid { .. } => None,
    }
}

/// Returns the error of a call during which several peers crashed. It is not retryable, because each retry could crash
/// two more nodes.
pub(super) fn poison_error(failure: &CallFailure, attempts: u8) -> CallError {
    let node = node_of(failure);
    let text = format!(
        "{node} and another node crashed while running this request: it may be the cause, so do not send it \
         again; `lineside models` shows the model once they are back"
    );
    let fault = Fault { retryable: false, ..Fault::new(FaultCode::Lost, text) };
    CallError::Refused { node, fault, attempts }
}

const fn node_of(failure: &CallFailure) -> NodeId {
    match failure {
        CallFailure::Fault { node, .. }
        | CallFailure::Unreachable { node, .. }
        | CallFailure::Lost { node, .. }
        | CallFailure::Invalid { node, .. } => *node,
    }
}

/// Converts a call's last failure into its error.
pub(crate) fn call_error(failure: CallFailure, attempts: u8) -> CallError {
    match failure {
        CallFailure::Fault { node, fault, .. } => CallError::Refused { node, fault, attempts },
        CallFailure::Unreachable { node, error } => {
            CallError::Lost { node, attempts, reason: error.to_string() }
        }
        CallFailure::Lost { node, reason, .. } | CallFailure::Invalid { node, reason } => {
            CallError::Lost { node, attempts, reason }
        }
    }
}
