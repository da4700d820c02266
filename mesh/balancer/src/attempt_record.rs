//! What became of one attempt, for whoever asks later why a call was slow.

use std::time::Duration;

use lineside_mesh::CallFailure;
use lineside_wire::NodeId;

/// The most failed attempts that are kept of one request. One in chunks can have any number.
pub(crate) const FAILURES_MAX: usize = 16;

/// An attempt that brought no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedAttempt {
    /// The peer that was called.
    pub node: NodeId,
    /// The code of the peer's error, or what the caller saw, such as `STALLED`.
    pub outcome: &'static str,
    /// The time from its start to that outcome.
    pub duration: Duration,
}

pub(crate) fn outcome_of(failure: &CallFailure) -> &'static str {
    match failure {
        CallFailure::Fault { fault, .. } => fault.code.name(),
        CallFailure::Unreachable { .. } => "UNREACHABLE",
        CallFailure::Lost { .. } => "LOST",
        CallFailure::Invalid { .. } => "INVALID_RESPONSE",
    }
}
