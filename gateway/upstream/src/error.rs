//! Why an upstream gave no response.

use lineside_wire::Fault;

/// A failed call to an upstream.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", fault.message)]
pub struct UpstreamError {
    pub failure: UpstreamFailure,
    /// For the caller. It names the upstream, and holds no URL and no key.
    pub fault: Fault,
}

/// The kinds of [`UpstreamError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UpstreamFailure {
    /// The protocol cannot carry this request. Nothing was sent.
    Unsupported,
    /// The circuit breaker is open, or no connection came about. Nothing was run.
    Unavailable,
    /// The concurrency limit is reached, or the upstream rejected the request as busy. Nothing was run.
    Full,
    /// The day's budget has no room for the request. Nothing was sent.
    OverBudget,
    /// The upstream does not accept the key, or the key cannot be read. Nothing was run.
    Unauthorized,
    /// The upstream does not have the model.
    Missing,
    /// The prompt is longer than the model's context.
    Context,
    /// The upstream rejected the request as invalid.
    Rejected,
    /// No complete response came in time. The request may have run.
    Timeout,
    /// The connection broke, the upstream failed, or its response is malformed. The request may have run.
    Failed,
}
