//! The record of one request, for the lists of recent requests, the access log and traces.

use std::{net::IpAddr, sync::Arc};

use http::StatusCode;
use lineside_certs::ApiKeyId;
use lineside_wire::{Fault, FaultCode, NodeId};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use crate::{
    admission::auth::{Caller, Who},
    errors::{self, Rejection},
    flight::{Flight, attempts::FailedAttempts, source::Source},
    telemetry::metrics::CLIENT_GONE,
};

/// The length to which an error's message is cut. A model's own error can have any.
const MESSAGE_CHARS_MAX: usize = 1000;

/// The classes of requests that are kept apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RequestKind {
    /// It succeeded at the first attempt.
    #[default]
    Ok,
    /// It succeeded, but took much longer than its model's other requests.
    Slow,
    /// It succeeded after a failed attempt.
    Retried,
    /// The cluster failed, or the client stopped waiting.
    Failed,
    /// It was invalid, not allowed, or beyond a limit.
    Rejected,
}

impl RequestKind {
    /// Classifies a request by itself. Only a comparison with others can make it [`Self::Slow`].
    #[inline]
    pub(crate) fn of(ended: &RequestOutcome<'_>, flight: Option<&Flight>) -> Self {
        let is_retried = |flight: &Flight| flight.attempts > 1 || flight.failed_attempts.is_some();
        match ended.status {
            ..400 if flight.is_some_and(is_retried) => Self::Retried,
            ..400 => Self::Ok,
            400..CLIENT_GONE => Self::Rejected,
            _ if ended.code == Some(FaultCode::Busy.name()) => Self::Rejected,
            _ => Self::Failed,
        }
    }
}

/// Who sent a request. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct RequestClient {
    /// The name of its API key or its certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The id of that key, or of the certificate's holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Its IP address; behind a trusted proxy, the one that the proxy names.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub address: Option<IpAddr>,
}

impl RequestClient {
    /// Returns `None` for the member itself, as for a station's request.
    pub fn of(caller: &Caller) -> Option<Self> {
        let (name, id) = match &caller.who {
            Who::Key(key) => Some((key.name.clone(), ApiKeyId(*key.id).to_string())),
            Who::Certificate(peer) => Some((peer.name.clone(), peer.node.to_string())),
            // An unverified name may be another service's secret.
            Who::Anonymous => None,
            Who::Internal { .. } => return None,
        }
        .unzip();
        Some(Self {
            name,
            id,
            address: Some(caller.address.to_canonical()).filter(|address| !address.is_unspecified()),
        })
    }
}

/// One request and what became of it.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct RequestRecord {
    /// Greater than that of every request before it, over a restart, too.
    pub number: u64,
    /// Its `X-Request-Id`; behind it the id of the message, where one connection has many.
    pub id: String,
    /// When it was answered, in milliseconds since 1970.
    pub at: u64,
    /// What was asked for, as the metrics name it.
    pub route: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The name of the node that responded, or of the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// Shown to the client itself, and to callers with `requests.get`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<RequestClient>,
    pub kind: RequestKind,
    /// The rate limit that rejected it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<&'static str>,
    /// Who answered, if the model has a route.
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
    pub queue_us: u64,
    pub run_us: u64,
    pub total_us: u64,
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<&'static str>,
    /// Why it failed. It may repeat what was sent, so not everybody sees it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Whether its picture is there.
    pub kept: bool,
}

impl RequestRecord {
    /// A request that was answered now, by its id, its route and its arrival.
    pub fn new(
        now_ms: u64,
        (id, route, arrived): (String, &'static str, Instant),
        model: Option<String>,
        flight: Option<&Flight>,
        ended: &RequestOutcome<'_>,
    ) -> Self {
        Self {
            id,
            at: now_ms,
            route,
            model,
            node: flight.and_then(|flight| flight.node),
            source: flight.and_then(|flight| flight.source.clone()),
            verdict: flight.and_then(|flight| flight.verdict),
            attempts: flight.map_or(0, |flight| flight.attempts),
            queue_us: flight.map_or(0, |flight| flight.queue_us),
            run_us: flight.map_or(0, |flight| flight.run_us),
            total_us: u64::try_from(arrived.elapsed().as_micros()).unwrap_or(u64::MAX),
            status: ended.status,
            code: ended.code,
            message: ended.message.map(|message| message.chars().take(MESSAGE_CHARS_MAX).collect()),
            kind: RequestKind::of(ended, flight),
            failed_attempts: flight.and_then(|flight| flight.failed_attempts.clone()),
            link_us: flight.map_or(0, |flight| flight.link_us),
            transfer_us: flight.map_or(0, |flight| flight.transfer_us),
            ..Self::default()
        }
    }
}

/// What became of a request, in the words of HTTP whatever its protocol.
pub struct RequestOutcome<'a> {
    pub status: u16,
    pub code: Option<&'static str>,
    pub message: Option<&'a str>,
}

impl RequestOutcome<'_> {
    pub const fn well(status: StatusCode) -> Self {
        Self { status: status.as_u16(), code: None, message: None }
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
