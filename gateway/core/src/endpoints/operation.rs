//! A row of the table of endpoints.

use http::Method;

use super::Endpoint;
use crate::admission::auth::Permission;

/// A media type, and the name of the schema of what has it.
pub type Content = (&'static str, &'static str);

pub(crate) const JSON: &str = "application/json";
pub(crate) const TEXT: &str = "text/plain";
pub(crate) const BINARY: &str = "application/octet-stream";
pub(crate) const FORM: &str = "multipart/form-data";
pub(crate) const EVENTS: &str = "text/event-stream";

/// Headers of a request that makes a node work.
const OF_WORK: [&str; 6] =
    ["RequestTimeoutMs", "RequestId", "Traceparent", "Affinity", "LocalOnly", "Explain"];

/// Further headers of one that can be done later.
pub(super) const OF_JOBS: [&str; 7] =
    ["Prefer", "IdempotencyKey", "CancelAfter", "NotBefore", "Priority", "Webhook", "WebhookEventsFilter"];

/// What a request is sent with.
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
    /// Its name in the document.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get | Self::Upgrade => "get",
            Self::Post => "post",
            Self::Put => "put",
            Self::Delete => "delete",
        }
    }

    /// The methods that it stands for, as `Allow` has them.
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

    /// Whether a request makes the gateway or the cluster do something: looking on is left to browsers, which show no
    /// page what another host has answered.
    pub const fn acts(self) -> bool {
        matches!(self, Self::Post | Self::Put | Self::Delete | Self::Upgrade)
    }
}

/// One route with one verb.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// What answers it.
    pub endpoint: Endpoint,
    /// Under which name the metrics count it.
    pub label: &'static str,
    pub verb: Verb,
    /// The paths that lead to it; the first is the one to use.
    pub paths: &'static [&'static str],
    pub tag: &'static str,
    /// Its name for programs that make clients of the document.
    pub id: &'static str,
    pub summary: &'static str,
    pub text: &'static str,
    /// What its caller must be allowed; `None` where the body says what, or anybody may.
    pub permission: Option<Permission>,
    /// Whether what answers it checks that permission itself: the body names the model, or something else comes first.
    pub checks_itself: bool,
    /// Whether no limit and no key holds it back: a full gateway must still be able to say that it is full.
    pub is_free: bool,
    /// Whether no key is asked for, where the setting asks for one everywhere else: it is the same for every cluster, and
    /// says how to send one.
    pub is_public: bool,
    /// Whether a node works for it: its response then names that node.
    pub works: bool,
    /// Names of further parameters, beside those of the path.
    pub parameters: &'static [&'static str],
    pub takes: &'static [Content],
    /// Whether it can be sent without a body.
    pub body_optional: bool,
    pub gives: &'static [Content],
    /// The status with which it gives the document of a job that has not ended.
    pub receipt: Option<u16>,
    /// Other ways in which it succeeds, with their words.
    pub also: &'static [(u16, &'static str)],
    /// Statuses of its errors, beside those that every operation has.
    pub(crate) refuses: &'static [u16],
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
            refuses: &[],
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

    pub(super) const fn says(self, summary: &'static str, text: &'static str) -> Self {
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

    pub(super) const fn may_take(self, takes: &'static [Content]) -> Self {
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

    pub(super) const fn refuses(self, refuses: &'static [u16]) -> Self {
        Self { refuses, ..self }
    }

    /// Whether it is an inference, in whatever form: such a request can also be taken for later.
    pub fn runs_model(&self) -> bool {
        self.works && self.permission == Some(Permission::Infer)
    }

    /// Whether it uses up its caller's quota. The files of a page and probes do not: nobody repeats them after a 429.
    pub const fn is_charged(&self) -> bool {
        !self.is_free
            && !matches!(
                self.endpoint,
                Endpoint::Page | Endpoint::Docs | Endpoint::OpenApi | Endpoint::ModelReady
            )
    }

    /// The status with which it gives a job in place of a response.
    pub fn job_status(&self) -> Option<u16> {
        self.receipt.or(self.runs_model().then_some(202))
    }

    /// Names of all parameters that its paths do not name.
    pub fn all_parameters(&self) -> impl Iterator<Item = &'static str> {
        let of_work: &[&str] = match (self.works, self.is_free) {
            (true, _) => &OF_WORK,
            (false, false) => &["RequestId"],
            (false, true) => &[],
        };
        let of_jobs: &[&str] = if self.runs_model() { &OF_JOBS } else { &[] };
        self.parameters.iter().chain(of_work).chain(of_jobs).copied()
    }

    /// Statuses of all its errors, in their order.
    pub fn all_refusals(&self) -> Vec<u16> {
        let mut all = self.refuses.to_vec();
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
