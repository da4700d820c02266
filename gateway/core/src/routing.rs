//! Routes.

use std::{sync::Arc, time::Duration};

use lineside_gateway_upstream::{
    Upstream,
    budget::Budgets,
    config::{Reason, RoutingConfig, TargetConfig},
};
use lineside_wire::ModelName;
use tokio::time::Instant;

use crate::cluster::Cluster;

pub struct Routing {
    pub budgets: Arc<Budgets>,
}

/// A route's counts since the start.
pub struct RouteStatus {
    pub model: ModelName,
    /// Requests for the model, whoever answered.
    pub requests: u64,
    pub targets: Vec<TargetStatus>,
}

/// A target's counts since the start.
pub struct TargetStatus {
    pub config: TargetConfig,
    /// Responses that it gave, for each of [`Reason::ALL`].
    pub answered: [(Reason, u64); 6],
    /// Attempts without a usable response.
    pub failed: u64,
    /// Predictions that were compared with the edge's, and those of them that disagreed.
    pub compared: u64,
    pub disagreed: u64,
    /// What keeps it from answering, beside its upstream's problem.
    pub problem: Option<String>,
}

/// The result of a test request to a target.
pub struct TargetCheck {
    pub model: ModelName,
    pub target: TargetConfig,
    pub took: Duration,
    /// What was sent and came back, or what is wrong.
    pub outcome: Result<String, String>,
}

impl Routing {
    pub(crate) fn new(_config: &RoutingConfig) -> Self {
        Self { budgets: Arc::default() }
    }

    pub(crate) fn reload(&self, _config: &RoutingConfig) {}

    pub fn upstreams(&self) -> Vec<Arc<Upstream>> {
        Vec::new()
    }

    pub fn status(&self, _cluster: &dyn Cluster) -> Vec<RouteStatus> {
        Vec::new()
    }
}

/// Sends a test request with made-up input to each target of this upstream, or of all.
pub async fn check(
    _gateway: &crate::gateway::Gateway,
    _upstream: Option<&str>,
    _deadline: Instant,
) -> Vec<TargetCheck> {
    Vec::new()
}
