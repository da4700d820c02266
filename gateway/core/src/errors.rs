//! Error responses: status, stable code and message. This is the only place that maps faults to HTTP.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use lineside_balancer::CallError;
use lineside_wire::{
    Executed, Fault, FaultCause, FaultCode, ModelInfo, ModelName, NodeId, versions::explain,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::flight::{Flight, attempts::FailedAttempts};

/// The prefix of messages about unknown models, which clients written for Triton match on.
const UNKNOWN_MODEL: &str = "Request for unknown model";

/// Returns the HTTP status for a fault. There is no catch-all, so that a new fault is a compile error.
#[must_use]
pub const fn status(code: FaultCode) -> StatusCode {
    match code {
        FaultCode::ParseError
        | FaultCode::InvalidRequest
        | FaultCode::InvalidParams
        // Triton's choice for both.
        | FaultCode::Cancelled
        | FaultCode::ModelRejected
        | FaultCode::SequenceLost => StatusCode::BAD_REQUEST,
        FaultCode::PermissionDenied => StatusCode::FORBIDDEN,
        FaultCode::MethodNotFound | FaultCode::ModelNotFound => StatusCode::NOT_FOUND,
        FaultCode::LimitExceeded => StatusCode::PAYLOAD_TOO_LARGE,
        FaultCode::RateLimited => StatusCode::TOO_MANY_REQUESTS,
        FaultCode::Internal | FaultCode::InferenceFailed => StatusCode::INTERNAL_SERVER_ERROR,
        // The model may have run, so not 503, which clients retry automatically.
        FaultCode::Lost => StatusCode::BAD_GATEWAY,
        FaultCode::ModelUnavailable | FaultCode::Busy | FaultCode::Draining | FaultCode::Unreachable => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning => StatusCode::GATEWAY_TIMEOUT,
    }
}

/// Maximum number of versions that a message lists.
const LISTED_VERSIONS_MAX: usize = 16;

/// The settings that control a request's timeout, for [`name_timeout`].
pub const REQUEST_TIMEOUT: &str =
    "the client (X-Request-Timeout-Ms or grpc-timeout, up to gateway.deadline_max), or else gateway.deadline";

/// The settings that control whether a node accepts a call. Nodes do not report which one applied.
const NODE_CAPACITY: &str = "; how many requests a node takes is set by node.sessions and node.queue_max, by [queue] \
    or [generate] in model.toml, and by their timeout (X-Request-Timeout-Ms, gateway.deadline)";

/// Appends the controlling `setting` to the message of a timeout. Other faults are unchanged.
#[cold]
pub(crate) fn name_timeout(fault: &mut Fault, setting: &str) {
    let is_timeout = matches!(fault.code, FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning);
    // An upstream's own timeout is named already.
    if is_timeout && !fault.message.contains("its `timeout`") {
        fault.message = format!("{}; the timeout is set by {setting}", fault.message);
    }
}

/// The fault of a request that timed out before a model ran.
pub fn timed_out(text: &str) -> Fault {
    let mut fault = Fault::new(FaultCode::DeadlineExceeded, text);
    name_timeout(&mut fault, REQUEST_TIMEOUT);
    fault
}

/// Converts a call's error to the fault that this gateway's clients expect. `models` returns the cluster's models.
pub(crate) fn call_fault(error: &CallError, models: impl Fn() -> Arc<[ModelInfo]>) -> Fault {
    // The balancer knows only what nodes list.
    if let CallError::UnknownModel { model, .. } = error
        && let Some(known) = models().iter().find(|known| known.name == *model && !known.takes_requests())
    {
        let text = format!("{model} is unavailable: {}", known.reason.as_deref().map_or("", explain));
        return Fault::new(FaultCode::ModelUnavailable, text).retry_after_ms(1_000);
    }
    if let CallError::UnknownVersion { model, version } = error {
        return unknown_version(&models(), model.as_str(), &version.to_string());
    }
    let mut fault = error.fault();
    if let CallError::NoNode { model, .. } = error
        && let Some(why) =
            models().iter().find(|known| known.name == *model).and_then(|known| known.reason.as_ref())
        // The balancer has already named a node that is gone.
        && !fault.message.contains(why.as_str())
    {
        fault.message = format!("{}: {}", fault.message, explain(why));
    }
    // A node that lacks memory names that setting itself.
    if matches!(error, CallError::AllBusy { reason, .. } if !reason.contains("node.run_memory_max")) {
        fault.message.push_str(NODE_CAPACITY);
    }
    if fault.code == FaultCode::ModelNotFound && !fault.message.starts_with(UNKNOWN_MODEL) {
        fault.message = format!("{UNKNOWN_MODEL}: {}", fault.message);
    }
    fault
}

/// The fault for a model or version that the merged list does not have.
pub fn unknown_model(name: &str, version: Option<&str>) -> Fault {
    let version = version.map(|version| format!(" version {version}")).unwrap_or_default();
    let name = shown_name(name);
    Fault::new(
        FaultCode::ModelNotFound,
        format!(
            "{UNKNOWN_MODEL}: '{name}'{version} is not found; `lineside models` lists the available models"
        ),
    )
}

/// The fault for a version that no node has loaded. It lists the known versions and the version policy, if a node
/// reports one, to explain why a version in the repository is not served.
pub(crate) fn unknown_version(models: &[ModelInfo], name: &str, version: &str) -> Fault {
    let known = || models.iter().filter(|model| model.name.as_str() == name);
    let policy = known().find_map(|model| model.engine.as_ref()?.versions.as_ref());
    let Some(policy) = policy else { return unknown_model(name, Some(version)) };
    let listed: Vec<_> = known().map(|model| model.version.to_string()).take(LISTED_VERSIONS_MAX).collect();
    let name = shown_name(name);
    let version = shown_name(version);
    let listed = listed.join(", ");
    let text = format!(
        "{UNKNOWN_MODEL}: '{name}' version {version} is not served: the model's version policy selects {policy} \
         (`versions` in its model.toml, version_policy in its config.pbtxt); known versions: {listed}"
    );
    Fault::new(FaultCode::ModelNotFound, text)
}

/// Truncates a client's model name to the maximum length of a name, for use in a message.
pub fn shown_name(name: &str) -> String {
    if name.len() <= ModelName::BYTES_MAX {
        return name.to_owned();
    }
    name.chars().take(ModelName::BYTES_MAX).collect()
}

/// The fault for an invalid response from a node.
pub fn broken_answer(node: NodeId, problem: &str) -> Fault {
    Fault::new(FaultCode::Internal, format!("the response of node {node} is invalid: {problem}"))
}

/// Returns `INVALID_PARAMS` with this message.
pub fn invalid(text: impl Into<String>) -> Fault {
    Fault::new(FaultCode::InvalidParams, text)
}

/// The start of a text that a client sent, short enough to repeat in a message.
pub fn excerpt(text: &str) -> String {
    const CHARS_MAX: usize = 80;
    let mut start: String = text.chars().take(CHARS_MAX).collect();
    if start.len() < text.len() {
        start.push('…');
    }
    start
}

/// An HTTP error response.
#[derive(Debug)]
pub struct Rejection {
    pub status: StatusCode,
    name: &'static str,
    message: Box<str>,
    executed: Executed,
    retryable: bool,
    pub retry_after: Option<Duration>,
    /// As in the fault.
    pub cause: Option<FaultCause>,
    /// The node of the last attempt, for the response headers.
    pub node: Option<NodeId>,
    /// The number of attempts.
    pub attempts: Option<u8>,
    pub(crate) failed_attempts: FailedAttempts,
    /// The methods that the path allows.
    pub allow: Option<String>,
    /// The rate limit that was exceeded, for the body.
    pub limit: Option<&'static str>,
    /// The request's field that holds the prompt, for OpenAI's `param`.
    pub prompt_field: Option<PromptField>,
}

/// The field of a request that holds its prompt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromptField {
    Messages,
    Prompt,
    Input,
}

impl PromptField {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::Prompt => "prompt",
            Self::Input => "input",
        }
    }
}

/// An error response. `error` follows the Open Inference Protocol, and the other fields are machine-readable.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Error", extend("examples" = [{
    "error": "all 2 nodes that serve add are busy",
    "code": "BUSY",
    "request_id": "0f8fad5bd9cb469fa16570867728950e",
    "executed": "no",
    "retryable": true,
}]))]
pub struct ErrorBody<'a> {
    /// A human-readable description of the error, its cause and the remedy.
    error: &'a str,
    /// The stable name of the cause, for example BUSY or MODEL_NOT_FOUND.
    code: &'a str,
    /// The request's id in the log, and in the response header X-Request-Id.
    request_id: &'a str,
    /// Whether the model ran. After `no` the request is safe to retry.
    // The response of a gateway that is not ready omits this field and the next.
    #[schemars(with = "String", extend("enum" = ["no", "maybe", "yes"]), skip_serializing_if = "is_not_ready")]
    executed: Executed,
    /// Whether the same request may succeed later.
    #[schemars(skip_serializing_if = "is_not_ready")]
    retryable: bool,
    /// How long to wait before a retry, if known: Retry-After in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    /// The rate limit that was exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<&'static str>,
}

impl Rejection {
    /// Creates a rejection by the gateway itself: nothing has run, and the request is not retryable.
    pub fn new(status: StatusCode, name: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            name,
            message: message.into().into(),
            executed: Executed::No,
            retryable: false,
            retry_after: None,
            node: None,
            attempts: None,
            failed_attempts: None,
            allow: None,
            limit: None,
            prompt_field: None,
            cause: None,
        }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, FaultCode::InvalidRequest.name(), message)
    }

    /// Marks the rejection as retryable after `wait`.
    pub fn retry_in(self, wait: Duration) -> Self {
        Self { retryable: true, retry_after: Some(wait), ..self }
    }

    /// The rejection for a path that exists, but does not allow the request's method.
    pub(crate) fn wrong_method(allow: String) -> Self {
        let text = format!("this path does not take this method: use {allow}");
        Self { allow: Some(allow), ..Self::new(StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED", text) }
    }

    /// Records the node that handled the request, and the number of attempts.
    pub fn by_node(mut self, node: NodeId, attempts: u8) -> Self {
        (self.node, self.attempts) = (Some(node), Some(attempts));
        self
    }

    /// Returns the flight record, if there was an attempt.
    pub fn flight(&self) -> Option<Flight> {
        let attempts =
            self.attempts.or_else(|| self.failed_attempts.as_ref().map(|failed| failed.len() as u8))?;
        Some(Flight::failed(self.node, attempts).after(self.failed_attempts.clone()))
    }

    /// The body as JSON.
    pub fn body(&self, request_id: &str) -> Vec<u8> {
        let body = ErrorBody {
            error: &self.message,
            code: self.name,
            request_id,
            executed: self.executed,
            retryable: self.retryable,
            retry_after_ms: self.retry_after.map(|wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
            limit: self.limit,
        };
        serde_json::to_vec(&body).expect("texts and flags are JSON")
    }

    /// Whole seconds for `Retry-After`: at least one, and rounded up so that no client retries too early.
    pub fn retry_after_seconds(&self) -> Option<u64> {
        self.retry_after.map(whole_seconds)
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    pub fn name(&self) -> &'static str {
        self.name
    }
}

/// A wait in whole seconds, rounded up, at least one.
pub fn whole_seconds(wait: Duration) -> u64 {
    (wait.as_secs() + u64::from(wait.subsec_nanos() > 0)).max(1)
}

impl From<Fault> for Rejection {
    fn from(fault: Fault) -> Self {
        let status = status(fault.code);
        // A 503 always has `Retry-After`: without it, clients tend to retry immediately.
        let default_wait = (status == StatusCode::SERVICE_UNAVAILABLE).then_some(Duration::from_secs(1));
        Self {
            status,
            name: if fault.failed_image_check().is_some() { "IMAGE_CHECK_FAILED" } else { fault.code.name() },
            message: fault.message.into(),
            executed: fault.executed,
            retryable: fault.retryable,
            retry_after: fault.retry_after_ms.map(Duration::from_millis).or(default_wait),
            node: None,
            attempts: None,
            failed_attempts: None,
            allow: None,
            limit: None,
            prompt_field: None,
            cause: fault.cause,
        }
    }
}

/// Maximum jitter, as a fraction of the wait, so that clients rejected together do not retry together.
const JITTER_MAX: f64 = 0.5;

/// The jitter stops growing at this wait.
const JITTERED_WAIT_MAX: Duration = Duration::from_secs(10);

/// Marks a fault as occurring after the model has run, such as a lack of memory for the response.
pub fn has_run(fault: Fault) -> Fault {
    Fault { executed: Executed::Yes, ..fault }
}

/// Lengthens a wait by a fraction of up to [`JITTER_MAX`]. `random` is from 0 to 1.
pub(crate) fn with_jitter(wait_ms: u64, random: f64) -> u64 {
    let wait = Duration::from_millis(wait_ms);
    let jittered = wait + wait.min(JITTERED_WAIT_MAX).mul_f64(JITTER_MAX * random.clamp(0.0, 1.0));
    u64::try_from(jittered.as_millis()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use lineside_wire::ModelName;

    use super::*;

    #[test]
    fn a_wait_is_rounded_up_and_never_zero() {
        for (wait_ms, seconds) in [(0, 1), (1, 1), (1_000, 1), (1_001, 2), (59_999, 60)] {
            let rejection = Rejection::from(Fault::new(FaultCode::Busy, "full").retry_after_ms(wait_ms));
            assert_eq!(rejection.retry_after_seconds(), Some(seconds), "{wait_ms} ms");
        }
    }

    #[test]
    fn nothing_that_may_have_run_is_answered_with_the_status_that_clients_repeat() {
        for code in FaultCode::ALL {
            if status(*code) == StatusCode::SERVICE_UNAVAILABLE {
                assert_eq!(code.executed(), Executed::No, "{code}");
            }
            assert!(status(*code).is_client_error() || status(*code).is_server_error(), "{code}");
        }
    }

    #[test]
    fn the_reason_of_an_unavailable_model_is_given_once_and_explained() {
        let message = |why: &str| {
            let mut known = lineside_wire::testing::model("add", lineside_wire::ModelState::Unavailable);
            known.reason = Some(why.to_owned());
            let reason = "press has left, weld is down".to_owned();
            let error = CallError::NoNode { model: known.name.clone(), reason };
            call_fault(&error, || Arc::from([known.clone()])).message
        };
        assert_eq!(message("weld is down").matches("weld is down").count(), 1);
        assert!(message(lineside_wire::Withheld::Aborted.reason()).ends_with("aborted by an operator"));
    }

    #[test]
    fn an_unknown_model_is_told_in_the_words_that_clients_look_for() {
        let model: ModelName = "weld".parse().expect("a model name");
        let error = CallError::UnknownModel { model };
        let rejection = Rejection::from(call_fault(&error, Arc::default));
        assert_eq!(rejection.status, StatusCode::NOT_FOUND);
        assert!(rejection.message.starts_with(UNKNOWN_MODEL));
        assert!(unknown_model("weld", Some("3")).message.starts_with(UNKNOWN_MODEL));
    }
}
