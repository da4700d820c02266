//! The settings of upstreams and routes: the tables `[[upstreams]]` and `[[routes]]`.

use std::{fmt, path::PathBuf, time::Duration};

use lineside_wire::ModelName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// All upstreams and routes. Every target's upstream exists, and names are unique.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoutingConfig {
    pub upstreams: Vec<UpstreamConfig>,
    pub routes: Vec<RouteConfig>,
}

/// A server outside the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamConfig {
    pub name: String,
    /// Base URLs of equal servers: HTTP or HTTPS, without login, query or fragment.
    pub urls: Vec<String>,
    pub protocol: Protocol,
    /// File with the bearer token, as an absolute path.
    pub key_file: Option<PathBuf>,
    /// File with the trusted CAs (PEM), as an absolute path; `None` is the system's.
    pub ca_file: Option<PathBuf>,
    /// URL of an HTTP proxy; `None` connects directly.
    pub proxy: Option<String>,
    /// Requests in flight from one gateway.
    pub concurrency_max: u32,
    /// Longest wait for a response, or for the next token; `None` is the request's deadline.
    pub timeout: Option<Duration>,
    pub budget: BudgetConfig,
}

impl Default for UpstreamConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            urls: Vec::new(),
            protocol: Protocol::Lineside,
            key_file: None,
            ca_file: None,
            proxy: None,
            concurrency_max: 64,
            timeout: None,
            budget: BudgetConfig::default(),
        }
    }
}

/// What an upstream speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// Another cluster: tensors, predictions, embeddings and generations.
    Lineside,
    /// The Open Inference Protocol with binary tensors.
    Oip,
    /// Chat completions, completions and embeddings.
    OpenAi,
}

/// What the whole cluster may send to an upstream per day (UTC). `None` sets no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BudgetConfig {
    pub requests_per_day: Option<u64>,
    /// Bytes of request bodies.
    pub bytes_per_day: Option<u64>,
    /// Tokens of prompts and completions.
    pub tokens_per_day: Option<u64>,
    /// The gateways among which each day's budget is divided at first.
    pub budget_holders: Vec<String>,
}

/// Where the requests for one model go when the edge cannot answer them.
#[derive(Clone, Debug, PartialEq)]
pub struct RouteConfig {
    pub model: ModelName,
    /// In the order in which they are tried.
    pub targets: Vec<TargetConfig>,
}

/// One alternative to the route's model.
#[derive(Clone, Debug, PartialEq)]
pub struct TargetConfig {
    /// `None` is the cluster itself.
    pub upstream: Option<String>,
    /// The model's name there. An upstream's may hold `/` and `:`.
    pub model: String,
    /// Never has [`Reason::Audit`], which is [`UnsureConfig::audit_share`].
    pub when: Vec<Reason>,
    pub unsure: UnsureConfig,
}

/// When a prediction is unsure, and what happens then.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct UnsureConfig {
    /// A classifier whose best score is below this is unsure.
    pub below: Option<f64>,
    /// A box or an anomaly score from the first value up to the second is unsure.
    pub band: Option<[f64; 2]>,
    /// Share of the confident predictions that are sent too, from 0 to 1.
    pub audit_share: f64,
    pub mode: UnsureMode,
}

/// Whether the caller waits for the target's prediction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UnsureMode {
    #[default]
    Wait,
    /// The caller gets the edge's prediction at once, and a job asks the target.
    Job,
}

/// Why a target is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RouteReason")]
#[serde(rename_all = "lowercase")]
pub enum Reason {
    /// No node serves the model.
    Missing,
    /// Every node rejected the request as busy, without running it.
    Full,
    /// The request was lost or failed.
    Failed,
    /// The prompt is longer than the model's context.
    Context,
    /// The prediction is unsure.
    Unsure,
    /// The prediction is confident, and was drawn at random.
    Audit,
}

impl Reason {
    pub const ALL: [Self; 6] =
        [Self::Missing, Self::Full, Self::Failed, Self::Context, Self::Unsure, Self::Audit];

    /// Its name in settings, headers and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Full => "full",
            Self::Failed => "failed",
            Self::Context => "context",
            Self::Unsure => "unsure",
            Self::Audit => "audit",
        }
    }
}

/// `UPSTREAM/MODEL`, or the local model's name.
impl fmt::Display for TargetConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.upstream {
            Some(upstream) => write!(f, "{upstream}/{}", self.model),
            None => f.write_str(&self.model),
        }
    }
}
