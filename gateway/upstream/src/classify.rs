//! What an error response or a broken connection means. Pure.

use std::time::Duration;

use http::{HeaderMap, StatusCode, header};
use lineside_http::SendError;
use lineside_wire::FaultCode;
use serde_json::Value;

use crate::{UpstreamFailure, breaker::Health, credentials::Credentials, error::CallFailure};

/// Longest `Retry-After` that is honoured. A wrong one must not switch a model off for hours.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

pub(crate) const HTML_PAGE: &str =
    "an HTML page, as a proxy or a login page sends it: check the upstream's `urls` and `proxy`";

/// A response whose status is not 2xx.
pub(crate) struct ErrorResponse<'a> {
    pub status: StatusCode,
    pub headers: &'a HeaderMap,
    /// Its beginning.
    pub body: &'a [u8],
}

impl ErrorResponse<'_> {
    /// `model` is empty for a probe.
    pub(crate) fn classify(&self, model: &str, credentials: &Credentials) -> CallFailure {
        use UpstreamFailure::{Context, Failed, Full, Rejected, Timeout, Unauthorized, Unavailable};

        let json: Value = serde_json::from_slice(self.body).unwrap_or_default();
        let message = credentials.quote(self.message(&json));
        let status = self.status.as_u16();
        let separator = if message.is_empty() { "" } else { ": " };
        let quoting = |kind, health, what: &str| {
            CallFailure::new(kind, health, format!("{what} (status {status}){separator}{message}"))
        };
        // These bodies may echo parts of the key.
        let denied =
            |what: &str| CallFailure::new(Unauthorized, Health::Healthy, format!("{what} (status {status})"));
        // Lineside's errors say more than their status.
        let may_have_run = json["executed"].as_str().is_some_and(|executed| executed != "no");
        let model_failed = json["code"] == FaultCode::InferenceFailed.name();
        match status {
            300..400 => {
                let text = format!(
                    "redirects (status {status}), which is not followed: put the final address into `urls`"
                );
                CallFailure::new(Unavailable, Health::Failing, text)
            }
            401 => denied("does not accept this gateway's key: check its `key_file`"),
            402 | 403 => {
                denied("does not allow this with the gateway's key: check the key's permissions and quota")
            }
            407 => denied("is behind a proxy that needs a login: check its `proxy`"),
            404 if model.is_empty() => {
                quoting(Rejected, Health::Healthy, "has another protocol or path: check its settings")
            }
            404 => CallFailure::missing(model),
            // Older releases of Triton.
            400 if message.starts_with("Request for unknown model") => CallFailure::missing(model),
            408 => quoting(Unavailable, Health::Failing, "did not receive the request in time"),
            429 | 503 if may_have_run => quoting(Failed, Health::Healthy, "failed"),
            429 | 503 => CallFailure {
                retry_after: self.retry_after(&json),
                ..quoting(Full, Health::Healthy, "is busy")
            },
            _ if crate::context_overflow::is_context_error(self.body) => {
                quoting(Context, Health::Healthy, "rejected the prompt as too long")
            }
            413 => CallFailure {
                code: FaultCode::LimitExceeded,
                ..quoting(Rejected, Health::Healthy, "rejected the request as too large")
            },
            // llama.cpp sends 501 for embeddings that are not enabled. Such requests must not open the circuit breaker.
            400..=499 | 501 => quoting(Rejected, Health::Healthy, "rejected the request"),
            // The timeout may be the caller's, which Lineside is told.
            504 if json["executed"].is_string() => quoting(Timeout, Health::Unknown, "timed out"),
            504 => quoting(Timeout, Health::Failing, "timed out"),
            _ if model_failed => {
                CallFailure { code: FaultCode::InferenceFailed, ..quoting(Failed, Health::Healthy, "failed") }
            }
            _ => quoting(Failed, Health::Failing, "failed"),
        }
    }

    /// The text in the error formats of OpenAI, the Open Inference Protocol, vLLM and FastAPI, or a plain one.
    fn message<'a>(&'a self, json: &'a Value) -> &'a str {
        let fields = [&json["error"]["message"], &json["error"], &json["message"], &json["detail"]];
        match fields.into_iter().find_map(Value::as_str) {
            Some(message) => message,
            None if is_html(self.headers) || self.body.trim_ascii_start().starts_with(b"<") => HTML_PAGE,
            None => std::str::from_utf8(self.body).unwrap_or_default(),
        }
    }

    fn retry_after(&self, json: &Value) -> Option<Duration> {
        // The header is rounded up to seconds, which is long for a queue that empties in milliseconds.
        let exact = json["retry_after_ms"].as_u64().map(Duration::from_millis);
        exact.or_else(|| lineside_http::retry_after(self.headers)).map(|wait| wait.min(RETRY_AFTER_MAX))
    }
}

pub(crate) fn is_html(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|media| media.as_bytes().starts_with(b"text/html"))
}

/// The failure of a connection. `is_sent` says whether any of the request's body had left.
pub(crate) fn connection_failure(error: &SendError, is_sent: bool) -> CallFailure {
    let kind = if is_sent { UpstreamFailure::Failed } else { UpstreamFailure::Unavailable };
    let unreachable = |cause: &str, remedy: &str| {
        CallFailure::new(kind, Health::Down, format!("cannot be reached: {cause}; {remedy}"))
    };
    match error {
        SendError::Connect(cause) => {
            unreachable(cause, "check the server, the network, and its `urls` and `proxy`")
        }
        SendError::Certificate { cause, is_expired: true } => {
            unreachable(cause, "its certificate has expired: renew it, or correct this machine's clock")
        }
        SendError::Certificate { cause, is_expired: false } => {
            unreachable(cause, "check its `ca_file`, and the host name in its `urls`")
        }
        SendError::LinkDown => {
            CallFailure::new(kind, Health::Down, "stopped acknowledging packets: check the network")
        }
        SendError::Broken(cause) => {
            CallFailure::new(kind, Health::Failing, format!("sent no complete response: {cause}"))
        }
    }
}
