//! What the cluster reports about its load, its members and its readiness.

use lineside_wire::NotReady;
use serde::{Deserialize, Serialize};

/// One model's rejections and latency. Each list has one number per minute, and ends with the current minute.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ModelTraffic {
    pub name: String,
    /// Requests that a rate limit rejected.
    pub limited: Vec<u64>,
    /// All other rejected requests.
    pub rejected: Vec<u64>,
    /// Those of `rejected` that ended as `BUSY`, and that the model's activity counts as failed too.
    pub busy: Vec<u64>,
    /// `limited` in the last minute.
    pub limited_now: u64,
    /// `rejected` in the last minute.
    pub rejected_now: u64,
    /// `busy` in the last minute.
    pub busy_now: u64,
    /// The median latency, or 0 in a minute without a response.
    pub p50_us: Vec<u64>,
    pub p99_us: Vec<u64>,
}

/// The result of `gateway.load`: a gateway's requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GatewayLoad {
    /// The inferences that the gateway has sent to nodes since its start.
    pub inferences: u64,
    /// The gateway's requests in progress.
    pub in_flight: i64,
    /// The requests that a rate limit has rejected since the start.
    pub limited: u64,
    /// All other rejected requests since the start.
    pub rejected: u64,
    /// `limited` in the last minute.
    pub limited_now: u64,
    /// `rejected` in the last minute.
    pub rejected_now: u64,
    /// The models with a rejection or a response in the last hour.
    pub traffic: Vec<ModelTraffic>,
}

/// The state of the membership protocol in the gateway's process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipReport {
    /// The time since the gossip thread last made progress.
    pub turn_age: std::time::Duration,
    /// The factor of the suspicion timeout; 1 while this member is healthy.
    pub suspicion_multiplier: u8,
    /// How often gossip and this process's calls disagreed, by kind.
    pub disagreements: Vec<(&'static str, u64)>,
    /// Rejected records, packets and peers, by reason.
    pub rejected: Vec<(&'static str, u64)>,
}

/// The certificate and the trust list of the gateway's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrustReport {
    /// The time until the certificate expires; zero once it has expired.
    pub certificate_left: std::time::Duration,
    /// Successful renewals since the start.
    pub renewals: u64,
    /// Failed renewal attempts since the start.
    pub renewals_failed: u64,
    /// The number of the current trust list.
    pub trust_number: u64,
}

/// One readiness check of a gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The check's name: letters and dashes, stable across releases.
    pub name: &'static str,
    /// The human-readable reason, if the check failed.
    pub failure: Option<String>,
    /// Whether a failure makes the gateway unready. Otherwise it is only reported.
    pub counts: bool,
}

impl Check {
    /// Creates a check with its outcome.
    #[must_use]
    pub fn new(name: &'static str, outcome: Result<(), NotReady>) -> Self {
        Self { name, failure: outcome.err().map(|error| error.to_string()), counts: true }
    }

    /// Creates an informational check, which does not affect readiness.
    #[must_use]
    pub fn told(name: &'static str, outcome: Result<(), NotReady>) -> Self {
        Self { counts: false, ..Self::new(name, outcome) }
    }

    /// Returns the failure, if it makes the gateway unready.
    #[must_use]
    pub fn hindrance(&self) -> Option<&str> {
        self.failure.as_deref().filter(|_| self.counts)
    }
}
