//! The record of one request, for the lists of recent requests, the access log and traces.

use std::sync::Arc;

use http::StatusCode;
use lineside_jobs::Owner;
use lineside_wire::{Fault, FaultCode, NodeId, RequestClient};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use crate::{
    admission::results::RequestResult,
    errors::{self, Rejection},
    flight::{Flight, attempts::FailedAttempts, source::Source},
    telemetry::metrics::CLIENT_GONE,
};

/// The length to which an error message is truncated. A model's own error can have any length.
const MESSAGE_CHARS_MAX: usize = 1000;

/// The class of a request. Each class has its own list of recent requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RequestKind {
    /// The request succeeded at the first attempt.
    #[default]
    Ok,
    /// The request succeeded, but took much longer than its model's other requests.
    Slow,
    /// The request succeeded after a failed attempt.
    Retried,
    /// The cluster failed, or the client stopped waiting.
    Failed,
    /// The request was invalid, not allowed, or beyond a limit.
    Rejected,
}

impl RequestKind {
    /// Classifies a request by itself. Only a comparison with others can make it [`Self::Slow`].
    #[inline]
    pub(crate) fn of(outcome: &RequestOutcome<'_>, flight: Option<&Flight>) -> Self {
        let is_retried = |flight: &Flight| flight.attempts > 1 || flight.failed_attempts.is_some();
        match outcome.status {
            ..400 if flight.is_some_and(is_retried) => Self::Retried,
            ..400 => Self::Ok,
            400..CLIENT_GONE => Self::Rejected,
            _ if outcome.code == Some(FaultCode::Busy.name()) => Self::Rejected,
            _ => Self::Failed,
        }
    }

    /// Returns every kind that applies to a request of this kind.
    pub(super) fn with_others(self, is_slow: bool, attempts: u8) -> Vec<Self> {
        let mut kinds = Vec::new();
        kinds.extend(is_slow.then_some(Self::Slow));
        kinds.extend((attempts > 1).then_some(Self::Retried));
        if !kinds.contains(&self) {
            kinds.push(self);
        }
        kinds
    }
}

/// One request and its outcome.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct RequestRecord {
    /// A sequence number that increases with every request, even across restarts.
    pub number: u64,
    /// The request's `X-Request-Id`, followed by the message's id on a connection that carries many. Empty
    /// for other clients without `requests.get`.
    pub id: String,
    /// The other ids that the client gave the request. A long one is truncated, and ends with an ellipsis.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_ids: Vec<String>,
    /// When the request finished, in milliseconds since 1970.
    pub at: u64,
    /// The request's route, as the metrics name it.
    pub route: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The name of the node that responded, or of the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The request's client. Shown to that client, and to callers with `requests.get`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<RequestClient>,
    /// Tells the client's own requests from those of others.
    #[serde(skip)]
    pub owner: Owner,
    pub kind: RequestKind,
    /// Every kind that applies: a request can be slow or retried, whatever its outcome.
    pub kinds: Vec<RequestKind>,
    /// The rate limit that rejected the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<&'static str>,
    /// The source of the response, if the model has a route.
    #[serde(flatten)]
    pub source: Option<Arc<Source>>,
    /// `ok`, `nok` or `unsure`: the worst verdict of a prediction.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["ok", "nok", "unsure"]))]
    pub verdict: Option<&'static str>,
    pub attempts: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_attempts: FailedAttempts,
    pub upload_us: u64,
    pub link_us: u64,
    pub transfer_us: u64,
    /// The wait for the model to load on demand.
    pub load_us: u64,
    pub queue_us: u64,
    pub run_us: u64,
    pub total_us: u64,
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<&'static str>,
    /// The error message. It may quote the request, so it is not shown to every caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Whether the request's image is stored.
    pub kept: bool,
}

impl RequestRecord {
    /// Creates the record of a request that has just finished.
    pub fn new(
        now_ms: u64,
        (id, route, arrived): (String, &'static str, Instant),
        model: Option<String>,
        flight: Option<&Flight>,
        outcome: &RequestOutcome<'_>,
    ) -> Self {
        let (kind, attempts) = (RequestKind::of(outcome, flight), flight.map_or(0, |flight| flight.attempts));
        Self {
            id,
            at: now_ms,
            route,
            model,
            node: flight.and_then(|flight| flight.node),
            source: flight.and_then(|flight| flight.source.clone()),
            verdict: flight.and_then(|flight| flight.verdict),
            attempts,
            load_us: flight.map_or(0, |flight| flight.load_us),
            queue_us: flight.map_or(0, |flight| flight.queue_us),
            run_us: flight.map_or(0, |flight| flight.run_us),
            total_us: u64::try_from(arrived.elapsed().as_micros()).unwrap_or(u64::MAX),
            status: outcome.status,
            code: outcome.code,
            message: outcome.message.map(|message| message.chars().take(MESSAGE_CHARS_MAX).collect()),
            kind,
            kinds: kind.with_others(false, attempts),
            failed_attempts: flight.and_then(|flight| flight.failed_attempts.clone()),
            link_us: flight.map_or(0, |flight| flight.link_us),
            transfer_us: flight.map_or(0, |flight| flight.transfer_us),
            ..Self::default()
        }
    }
}

/// The outcome of a request in HTTP terms, whatever its protocol.
pub struct RequestOutcome<'a> {
    pub status: u16,
    pub code: Option<&'static str>,
    pub message: Option<&'a str>,
}

impl RequestOutcome<'_> {
    pub const fn well(status: StatusCode) -> Self {
        Self { status: status.as_u16(), code: None, message: None }
    }

    #[inline]
    pub(crate) fn result(&self) -> RequestResult {
        match self.status {
            ..=399 => RequestResult::Ok,
            429 => RequestResult::Limited,
            401 | 403 => RequestResult::Denied,
            _ if RequestKind::of(self, None) == RequestKind::Rejected => RequestResult::Rejected,
            _ => RequestResult::Failed,
        }
    }
}

impl<'a> From<&'a Fault> for RequestOutcome<'a> {
    fn from(fault: &'a Fault) -> Self {
        let status = errors::status(fault.code).as_u16();
        Self { status, code: Some(fault.code.name()), message: Some(&fault.message) }
    }
}

impl<'a> From<&'a Rejection> for RequestOutcome<'a> {
    fn from(rejection: &'a Rejection) -> Self {
        let status = rejection.status.as_u16();
        Self { status, code: Some(rejection.name()), message: Some(rejection.message()) }
    }
}
