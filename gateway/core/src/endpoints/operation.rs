//! A row of the table of endpoints.

use http::Method;

use super::Endpoint;
use crate::admission::auth::Permission;

/// A media type, and the name of its schema.
pub type Content = (&'static str, &'static str);

pub(crate) const JSON: &str = "application/json";
pub(crate) const TEXT: &str = "text/plain";
pub(crate) const BINARY: &str = "application/octet-stream";
pub(crate) const FORM: &str = "multipart/form-data";
pub(crate) const EVENTS: &str = "text/event-stream";

/// The headers of a request that calls a node.
const CALL_HEADERS: [&str; 6] =
    ["RequestTimeoutMs", "RequestId", "Traceparent", "Affinity", "LocalOnly", "Explain"];

/// The additional headers of a request that can become a job.
pub(super) const JOB_HEADERS: [&str; 7] =
    ["Prefer", "IdempotencyKey", "CancelAfter", "NotBefore", "Priority", "Webhook", "WebhookEventsFilter"];

/// The HTTP method of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Get,
    Post,
    Put,
    Delete,
    /// A GET that turns the connection into a WebSocket.
    Upgrade,
}

impl Verb {
    /// The verb's name in the OpenAPI document.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get | Self::Upgrade => "get",
            Self::Post => "post",
            Self::Put => "put",
            Self::Delete => "delete",
        }
    }

    /// The verb's methods, as listed in `Allow`.
    pub const fn allow(self) -> &'static str {
        match self {
            Self::Get => "GET, HEAD",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
            Self::Upgrade => "GET",
        }
    }

    pub fn takes(self, method: &Method) -> bool {
        match self {
            Self::Get => [Method::GET, Method::HEAD].contains(method),
            Self::Post => *method == Method::POST,
            Self::Put => *method == Method::PUT,
            Self::Delete => *method == Method::DELETE,
            Self::Upgrade => *method == Method::GET,
        }
    }

    /// Whether the verb has side effects. Reads are left to the browser's same-origin policy, which hides the response
    /// from other origins' pages, and to the check of `Host`.
    pub const fn acts(self) -> bool {
        matches!(self, Self::Post | Self::Put | Self::Delete | Self::Upgrade)
    }
}

/// One route with one verb.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The operation's handler.
    pub endpoint: Endpoint,
    /// The route label in the metrics.
    pub label: &'static str,
    pub verb: Verb,
    /// The operation's paths. The first is the preferred one.
    pub paths: &'static [&'static str],
    pub tag: &'static str,
    /// The OpenAPI `operationId`, for client generators.
    pub id: &'static str,
    pub summary: &'static str,
    pub text: &'static str,
    /// The required permission; `None` if it depends on the body, or none is required.
    pub permission: Option<Permission>,
    /// Whether the handler checks the permission itself, because the body names the model or another check comes first.
    pub checks_itself: bool,
    /// Whether the operation is exempt from limits and authentication: a full gateway must still be able to report its
    /// state.
    pub is_free: bool,
    /// Whether the operation needs no key even when keys are required. Its response is the same for every cluster, and
    /// explains how to authenticate.
    pub is_public: bool,
    /// Whether the operation calls a node, which the response then names.
    pub works: bool,
    /// The names of the parameters that are not in the path.
    pub parameters: &'static [&'static str],
    pub takes: &'static [Content],
    /// Whether the request body is optional.
    pub body_optional: bool,
    pub gives: &'static [Content],
    /// The status with which the operation returns an unfinished job.
    pub receipt: Option<u16>,
    /// Other success statuses, with their descriptions.
    pub also: &'static [(u16, &'static str)],
    /// Error statuses beyond those that every operation has.
    pub(crate) errors: &'static [u16],
}

impl Operation {
    pub(super) const fn get(
        endpoint: Endpoint,
        label: &'static str,
        tag: &'static str,
        id: &'static str,
        paths: &'static [&'static str],
    ) -> Self {
        Self {
            endpoint,
            label,
            verb: Verb::Get,
            paths,
            tag,
            id,
            summary: "",
            text: "",
            permission: None,
            checks_itself: false,
            is_free: false,
            is_public: false,
            works: false,
            parameters: &[],
            takes: &[],
            body_optional: false,
            gives: &[],
            receipt: None,
            also: &[],
            errors: &[],
        }
    }

    pub(super) const fn post(
        endpoint: Endpoint,
        label: &'static str,
        tag: &'static str,
        id: &'static str,
        paths: &'static [&'static str],
    ) -> Self {
        Self { verb: Verb::Post, ..Self::get(endpoint, label, tag, id, paths) }
    }

    pub(super) const fn put(
        endpoint: Endpoint,
        label: &'static str,
        tag: &'static str,
        id: &'static str,
        paths: &'static [&'static str],
    ) -> Self {
        Self { verb: Verb::Put, ..Self::get(endpoint, label, tag, id, paths) }
    }

    pub(super) const fn describe(self, summary: &'static str, text: &'static str) -> Self {
        Self { summary, text, ..self }
    }

    pub(super) const fn free(self) -> Self {
        Self { is_free: true, is_public: true, ..self }
    }

    pub(super) const fn public(self) -> Self {
        Self { is_public: true, ..self }
    }

    pub(super) const fn works(self) -> Self {
        Self { works: true, ..self }
    }

    pub(super) const fn needs(self, permission: Permission) -> Self {
        Self { permission: Some(permission), ..self }
    }

    pub(super) const fn checks_itself(self) -> Self {
        Self { checks_itself: true, ..self }
    }

    pub(super) const fn deletes(self) -> Self {
        Self { verb: Verb::Delete, ..self }
    }

    pub(super) const fn upgrades(self) -> Self {
        Self { verb: Verb::Upgrade, ..self }
    }

    pub(super) const fn with(self, parameters: &'static [&'static str]) -> Self {
        Self { parameters, ..self }
    }

    pub(super) const fn takes(self, takes: &'static [Content]) -> Self {
        Self { takes, ..self }
    }

    pub(super) const fn optional_body(self, takes: &'static [Content]) -> Self {
        Self { takes, body_optional: true, ..self }
    }

    pub(super) const fn gives(self, gives: &'static [Content]) -> Self {
        Self { gives, ..self }
    }

    pub(super) const fn receipt(self, status: u16) -> Self {
        Self { receipt: Some(status), ..self }
    }

    pub(super) const fn also(self, also: &'static [(u16, &'static str)]) -> Self {
        Self { also, ..self }
    }

    pub(super) const fn errors(self, errors: &'static [u16]) -> Self {
        Self { errors, ..self }
    }

    /// Whether the operation is an inference of any kind, and so can also run as a job.
    pub fn runs_model(&self) -> bool {
        self.works && self.permission == Some(Permission::Infer)
    }

    /// Whether the operation counts against its caller's quota. Static files and probes do not, since clients do not
    /// retry them after a 429.
    pub const fn is_charged(&self) -> bool {
        !self.is_free
            && !matches!(
                self.endpoint,
                Endpoint::Page | Endpoint::Docs | Endpoint::OpenApi | Endpoint::ModelReady
            )
    }

    /// The status with which the operation returns a job instead of a result.
    pub fn job_status(&self) -> Option<u16> {
        self.receipt.or(self.runs_model().then_some(202))
    }

    /// Returns the names of all parameters except the path parameters.
    pub fn all_parameters(&self) -> impl Iterator<Item = &'static str> {
        let call_headers: &[&str] = match (self.works, self.is_free) {
            (true, _) => &CALL_HEADERS,
            (false, false) => &["RequestId"],
            (false, true) => &[],
        };
        let job_headers: &[&str] = if self.runs_model() { &JOB_HEADERS } else { &[] };
        self.parameters.iter().chain(call_headers).chain(job_headers).copied()
    }

    /// Returns all error statuses of the operation, sorted.
    pub fn all_refusals(&self) -> Vec<u16> {
        let mut all = self.errors.to_vec();
        if !self.is_public {
            all.push(401);
        }
        if !self.is_free {
            all.extend([400, 429, 500]);
        }
        if self.permission.is_some() {
            all.push(403);
        }
        if self.works {
            all.extend([502, 503, 504]);
        }
        if self.runs_model() {
            all.extend([409, 422]);
        }
        if !self.takes.is_empty() {
            all.extend([408, 413, 415]);
        }
        all.sort_unstable();
        all.dedup();
        all
    }
}
