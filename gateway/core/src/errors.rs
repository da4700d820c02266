//! What a client is told when there is no answer: status, stable name, words. The only place that knows both the
//! fault table and HTTP.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use lineside_balancer::CallError;
use lineside_wire::{Executed, Fault, FaultCode, ModelInfo, ModelName, NodeId, image_check};
use schemars::JsonSchema;
use serde::Serialize;

use crate::flight::{Flight, attempts::FailedAttempts};

/// How messages about models that nobody has begin: clients written for Triton look for it.
const UNKNOWN_MODEL: &str = "Request for unknown model";

/// The status for a fault. Without a catch-all, so that a new fault stops at the compiler.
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
        // The work may have been done: not the 503 after which clients repeat without thinking.
        FaultCode::Lost => StatusCode::BAD_GATEWAY,
        FaultCode::ModelUnavailable | FaultCode::Busy | FaultCode::Draining | FaultCode::Unreachable => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning => StatusCode::GATEWAY_TIMEOUT,
    }
}

/// Most versions that a message lists.
const VERSIONS_TOLD_MAX: usize = 16;

/// What changes the timeout of a client's request, for [`name_timeout`].
pub const REQUEST_TIMEOUT: &str =
    "the client (X-Request-Timeout-Ms or grpc-timeout, up to gateway.deadline_max), or else gateway.deadline";

/// What decides whether a node takes a call. Nodes do not say which of them it was.
const NODE_CAPACITY: &str = "; how many requests a node takes is set by node.sessions and node.queue_max, by [queue] \
    or [generate] in model.toml, and by their timeout (X-Request-Timeout-Ms, gateway.deadline)";

/// Adds to the message of a timeout what changes it. Other faults stay as they are.
#[cold]
pub fn name_timeout(fault: &mut Fault, setting: &str) {
    let is_timeout = matches!(fault.code, FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning);
    // An upstream's own timeout is named already.
    if is_timeout && !fault.message.contains("its `timeout`") {
        fault.message = format!("{}; the timeout is set by {setting}", fault.message);
    }
}

/// The fault of a request whose timeout ended before a model ran.
pub fn timed_out(text: &str) -> Fault {
    let mut fault = Fault::new(FaultCode::DeadlineExceeded, text);
    name_timeout(&mut fault, REQUEST_TIMEOUT);
    fault
}

/// The fault of a failed call, in the words that this gateway's clients expect. `models` are those of the cluster.
pub(crate) fn call_fault(error: &CallError, models: impl FnOnce() -> Arc<[ModelInfo]>) -> Fault {
    if let CallError::UnknownVersion { model, version } = error {
        return unknown_version(&models(), model.as_str(), &version.to_string());
    }
    let mut fault = error.fault();
    if let CallError::NoNode { model, .. } = error
        && let Some(why) =
            models().iter().find(|known| known.name == *model).and_then(|known| known.reason.as_ref())
    {
        fault.message = format!("{}: {why}", fault.message);
    }
    if matches!(error, CallError::AllBusy { .. }) {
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

/// The fault for a version that no node has loaded: which ones there are, and by which policy, where a node says so.
/// Whoever looks for a version that lies in the repository and was not chosen finds out why.
pub(crate) fn unknown_version(models: &[ModelInfo], name: &str, version: &str) -> Fault {
    let known = || models.iter().filter(|model| model.name.as_str() == name);
    let policy = known().find_map(|model| model.engine.as_ref()?.versions.as_ref());
    let Some(policy) = policy else { return unknown_model(name, Some(version)) };
    let there: Vec<_> = known().map(|model| model.version.to_string()).take(VERSIONS_TOLD_MAX).collect();
    let name = shown_name(name);
    let version = shown_name(version);
    let there = there.join(", ");
    let text = format!(
        "{UNKNOWN_MODEL}: '{name}' version {version} is not served: the model's version policy selects {policy} \
         (`versions` in its model.toml, version_policy in its config.pbtxt); known versions: {there}"
    );
    Fault::new(FaultCode::ModelNotFound, text)
}

/// The name of a model as a client sent it, for a message: only as far as a name can be long.
pub fn shown_name(name: &str) -> String {
    if name.len() <= ModelName::BYTES_MAX {
        return name.to_owned();
    }
    name.chars().take(ModelName::BYTES_MAX).collect()
}

/// The fault of a node's answer that is not what was asked for.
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

/// An HTTP answer that is an error.
#[derive(Debug)]
pub struct Rejection {
    pub status: StatusCode,
    name: &'static str,
    message: Box<str>,
    executed: Executed,
    retryable: bool,
    pub retry_after: Option<Duration>,
    /// The node of the last try, for the answer's headers.
    pub node: Option<NodeId>,
    /// Tries made.
    pub attempts: Option<u8>,
    pub(crate) failed_attempts: FailedAttempts,
    /// The methods that the path does take.
    pub allow: Option<String>,
    /// The limit that was met, for the body.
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

/// Why there is no answer. `error` is the Open Inference Protocol's, the rest is for programs.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Error", extend("examples" = [{
    "error": "all 2 nodes that serve add are busy",
    "code": "BUSY",
    "request_id": "0f8fad5bd9cb469fa16570867728950e",
    "executed": "no",
    "retryable": true,
}]))]
pub struct ErrorBody<'a> {
    /// What happened, why, and what to do, for a person.
    error: &'a str,
    /// The stable name of the cause, for example BUSY or MODEL_NOT_FOUND.
    code: &'a str,
    /// The id under which the log knows the request; X-Request-Id of the answer.
    request_id: &'a str,
    /// Whether the model ran. After `no` the request can be sent again without harm.
    // A gateway that is not ready says so without this member and the next.
    #[schemars(with = "String", extend("enum" = ["no", "maybe", "yes"]), skip_serializing_if = "is_not_ready")]
    executed: Executed,
    /// Whether the same request may succeed later.
    #[schemars(skip_serializing_if = "is_not_ready")]
    retryable: bool,
    /// When to come again, where that is known: Retry-After to the millisecond.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    /// The limit that was met.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<&'static str>,
}

impl Rejection {
    /// A refusal by the gateway itself: nothing was run, and the same request would be refused again.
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
        }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, FaultCode::InvalidRequest.name(), message)
    }

    /// The same, where another try after this time may succeed.
    pub fn retry_in(self, wait: Duration) -> Self {
        Self { retryable: true, retry_after: Some(wait), ..self }
    }

    /// The refusal for a path that is there, but not with this method.
    pub(crate) fn wrong_method(allow: String) -> Self {
        let text = format!("this path does not take this method: use {allow}");
        Self { allow: Some(allow), ..Self::new(StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED", text) }
    }

    /// The same refusal, after this node worked on the request.
    pub fn by_node(mut self, node: NodeId, attempts: u8) -> Self {
        (self.node, self.attempts) = (Some(node), Some(attempts));
        self
    }

    /// What is known of the tries, if there was one.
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

    /// Whole seconds for `Retry-After`: rounded up, so that nobody comes too early, and at least one.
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
        // A 503 always says when: clients without the hint tend to come back at once.
        let unhinted = (status == StatusCode::SERVICE_UNAVAILABLE).then_some(Duration::from_secs(1));
        Self {
            status,
            name: if image_check::failure_cause(&fault).is_some() {
                "IMAGE_CHECK_FAILED"
            } else {
                fault.code.name()
            },
            message: fault.message.into(),
            executed: fault.executed,
            retryable: fault.retryable,
            retry_after: fault.retry_after_ms.map(Duration::from_millis).or(unhinted),
            node: None,
            attempts: None,
            failed_attempts: None,
            allow: None,
            limit: None,
            prompt_field: None,
        }
    }
}

/// How much later than they must clients are told to come at most, as a share of their wait: those who were refused at
/// once do not come back at once.
const SPREAD: f64 = 0.5;

/// Waits beyond this are not stretched further.
const SPREAD_MAX: Duration = Duration::from_secs(10);

/// The fault of a gateway that has no room for an answer: the model has run all the same.
pub fn has_run(fault: Fault) -> Fault {
    Fault { executed: Executed::Yes, ..fault }
}

/// Somewhat later than this, by chance from 0 to 1: at most as much as [`SPREAD`] says.
pub(crate) fn spread(wait_ms: u64, chance: f64) -> u64 {
    let wait = Duration::from_millis(wait_ms);
    let told = wait + wait.min(SPREAD_MAX).mul_f64(SPREAD * chance.clamp(0.0, 1.0));
    u64::try_from(told.as_millis()).unwrap_or(u64::MAX).max(1)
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
    fn an_unknown_model_is_told_in_the_words_that_clients_look_for() {
        let model: ModelName = "weld".parse().expect("a model name");
        let error = CallError::UnknownModel { model };
        let rejection = Rejection::from(call_fault(&error, Arc::default));
        assert_eq!(rejection.status, StatusCode::NOT_FOUND);
        assert!(rejection.message.starts_with(UNKNOWN_MODEL));
        assert!(unknown_model("weld", Some("3")).message.starts_with(UNKNOWN_MODEL));
    }
}
