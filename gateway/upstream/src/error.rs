//! Why an upstream gave no response.

use std::time::Duration;

use lineside_wire::{Fault, FaultCause, FaultCode};

use crate::breaker::Health;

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

impl UpstreamFailure {
    pub const ALL: [Self; 10] = [
        Self::Unsupported,
        Self::Unavailable,
        Self::Full,
        Self::OverBudget,
        Self::Unauthorized,
        Self::Missing,
        Self::Context,
        Self::Rejected,
        Self::Timeout,
        Self::Failed,
    ];

    /// Its name in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unsupported => "unsupported",
            Self::Unavailable => "unavailable",
            Self::Full => "full",
            Self::OverBudget => "over_budget",
            Self::Unauthorized => "unauthorized",
            Self::Missing => "missing",
            Self::Context => "context",
            Self::Rejected => "rejected",
            Self::Timeout => "timeout",
            Self::Failed => "failed",
        }
    }

    const fn code(self) -> FaultCode {
        match self {
            Self::Unsupported | Self::Context | Self::Rejected => FaultCode::InvalidParams,
            // The caller's own key is fine, and the request will work once an operator has replaced the upstream's.
            Self::Unavailable | Self::Unauthorized => FaultCode::Unreachable,
            Self::Full => FaultCode::Busy,
            Self::OverBudget => FaultCode::RateLimited,
            Self::Missing => FaultCode::ModelNotFound,
            Self::Timeout => FaultCode::DeadlineExceededRunning,
            Self::Failed => FaultCode::Lost,
        }
    }
}

/// Why a call cannot be translated to or from an upstream's protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FormatError {
    /// The protocol cannot express the request. Nothing was sent.
    #[error("{0}")]
    Request(String),
    /// The response breaks the protocol.
    #[error("{0}")]
    Response(String),
}

/// A failure within this crate, with what it says about the URL.
#[derive(Clone, Debug)]
pub(crate) struct CallFailure {
    pub kind: UpstreamFailure,
    /// Continues "upstream NAME ".
    pub text: String,
    pub code: FaultCode,
    pub health: Health,
    pub retry_after: Option<Duration>,
}

impl CallFailure {
    pub(crate) fn new(kind: UpstreamFailure, health: Health, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), code: kind.code(), health, retry_after: None }
    }

    /// A request that this gateway does not send.
    pub(crate) fn local(kind: UpstreamFailure, text: impl Into<String>) -> Self {
        Self::new(kind, Health::Unknown, text)
    }

    pub(crate) fn missing(model: &str) -> Self {
        let text =
            format!("does not have the model {model:?}: check the route's target, and the upstream's `urls`");
        Self::new(UpstreamFailure::Missing, Health::Healthy, text)
    }

    pub(crate) fn retry_in(self, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..self }
    }

    pub(crate) fn into_error(self, upstream: &str) -> UpstreamError {
        let retry_after_ms = self.retry_after.map(|wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX));
        let fault = Fault::new(self.code, format!("upstream {upstream} {}", self.text));
        let cause = (self.kind == UpstreamFailure::Context).then_some(FaultCause::ContextOverflow(None));
        UpstreamError { failure: self.kind, fault: Fault { retry_after_ms, cause, ..fault } }
    }
}
