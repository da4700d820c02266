//! Classifies a failed attempt, for the call and for the peer. Every match is complete, so that a new fault stops at the
//! compiler.

use std::time::Duration;

use lineside_mesh::CallFailure;
use lineside_wire::{Executed, Fault, FaultCode, LoadReport, NodeId};

use crate::{Outcome, call::CallError};

/// What a failed attempt means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptFailure {
    /// The peer has no room; nothing was run.
    Full { retry_after: Option<Duration> },
    /// The peer takes no new work; nothing was run.
    Leaving,
    /// The peer does not have the model; nothing was run.
    NotHere,
    /// The peer has the model, but cannot serve it now; nothing was run.
    NotNow,
    /// The peer has no state of the call's session; nothing was run, and the next in the session's order may have it.
    NoState,
    /// The peer could not be reached; nothing was sent.
    NothingSent,
    /// The call may have run, and the response is lost.
    Broken,
    /// The model failed on the input: so would every other, unless this one is broken.
    ModelFailed,
    /// The time ran out.
    Late(Executed),
    /// A gateway lost the node, and has repeated the call itself where it may be.
    LostBehind,
    /// Every peer would say the same.
    Wrong,
}

impl AttemptFailure {
    pub(super) fn of(failure: &CallFailure) -> Self {
        match failure {
            CallFailure::Unreachable { .. } | CallFailure::Lost { sent: false, .. } => Self::NothingSent,
            CallFailure::Lost { sent: true, .. } | CallFailure::Invalid { .. } => Self::Broken,
            // A gateway has asked the nodes behind it.
            CallFailure::Fault { node, fault, report: Some(report) }
                if fault.code == FaultCode::SequenceLost
                    && fault.executed == Executed::No
                    && report.node == *node =>
            {
                Self::NoState
            }
            // A gateway has asked for a second opinion itself.
            CallFailure::Fault { node, fault, report: Some(report) }
                if fault.code == FaultCode::InferenceFailed
                    && fault.executed == Executed::Yes
                    && report.node == *node =>
            {
                Self::ModelFailed
            }
            CallFailure::Fault { fault, .. } => Self::of_fault(fault),
        }
    }

    fn of_fault(fault: &Fault) -> Self {
        let verdict = match fault.code {
            FaultCode::Busy => Self::Full { retry_after: fault.retry_after_ms.map(Duration::from_millis) },
            FaultCode::Draining => Self::Leaving,
            FaultCode::ModelNotFound => Self::NotHere,
            FaultCode::ModelUnavailable | FaultCode::Unreachable => Self::NotNow,
            FaultCode::Internal if fault.executed != Executed::Yes => Self::Broken,
            FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning => {
                return Self::Late(fault.executed);
            }
            FaultCode::Lost => return Self::LostBehind,
            // A quota is the caller's, at every gateway.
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
            | FaultCode::SequenceLost => return Self::Wrong,
        };
        // A gateway knows more than the table after several tries of its own.
        match fault.executed {
            Executed::Yes => Self::Wrong,
            Executed::Maybe => Self::Broken,
            Executed::No if verdict == Self::Broken => Self::NotNow,
            Executed::No => verdict,
        }
    }

    /// What the balancer learns of the peer.
    pub(super) fn outcome(self, failure: &CallFailure) -> Outcome {
        match self {
            Self::Full { retry_after } => Outcome::Full { load: load_of(failure), retry_after },
            Self::Leaving => Outcome::Leaving,
            Self::NothingSent | Self::Broken => Outcome::Failed,
            // A fault is a response: the peer is there, and the deadline may have been the caller's own fancy.
            Self::Late(_) | Self::NotHere | Self::NotNow | Self::NoState | Self::LostBehind | Self::Wrong => {
                Outcome::Heard
            }
            // If another peer answers: until then it is the input that is suspected.
            Self::ModelFailed => Outcome::Erred,
        }
    }
}

/// The peer's own load: a gateway passes on that of a node, which says nothing about the gateway.
fn load_of(failure: &CallFailure) -> Option<LoadReport> {
    match failure {
        CallFailure::Fault { node, report: Some(report), .. } if report.node == *node => Some(report.load),
        CallFailure::Fault { .. }
        | CallFailure::Unreachable { .. }
        | CallFailure::Lost { .. }
        | CallFailure::Invalid { .. } => None,
    }
}

/// The error of a call that has met the end of more than one peer's process, this failure the last. Its caller is not to
/// send it again: each time would cost the cluster two more nodes.
pub(super) fn deadly(failure: &CallFailure, attempts: u8) -> CallError {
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

/// The error of a call that ends with this failure.
pub(crate) fn error_of(failure: CallFailure, attempts: u8) -> CallError {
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
