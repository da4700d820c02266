//! One shard's view of the gateway.

pub mod shared;
pub mod virtual_ip;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use lineside_wire::{Fault, ModelInfo, ModelParams};
use tokio::time::{Instant, timeout_at};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    admission::{
        auth::Caller,
        limit::{Allowances, Cost},
    },
    cluster::{
        Cluster,
        models::{find, not_ready, takes_requests},
    },
    dispatch::Dispatcher,
    routing::{self, TargetCheck},
};
use shared::Shared;

/// The cluster as one shard reaches it, and the state that all shards share.
pub struct Gateway {
    pub cluster: Arc<dyn Cluster>,
    pub shared: Arc<Shared>,
    pub(crate) dispatcher: Dispatcher,
    /// Cancelled when the shutdown begins.
    pub leaving: CancellationToken,
    /// Upgraded connections, and work that outlives its request. The shard waits for them at shutdown.
    pub sockets: TaskTracker,
}

impl Gateway {
    pub fn new(cluster: Arc<dyn Cluster>, shared: Arc<Shared>, leaving: CancellationToken) -> Self {
        let dispatcher = Dispatcher {
            cluster: Arc::clone(&cluster),
            bodies: Arc::clone(&shared.bodies),
            tracer: Arc::clone(&shared.tracer),
            timeouts: Arc::clone(&shared.timeouts),
            names: Arc::clone(&shared.names),
        };
        Self { cluster, shared, dispatcher, leaving, sockets: TaskTracker::new() }
    }

    /// Returns the models of the cluster and those that only a route provides, by name and version.
    pub fn models(&self) -> Arc<[ModelInfo]> {
        self.shared.routing.models(self.cluster.models())
    }

    /// Returns a list in which to find this one model: cheaper than [`Self::models`].
    pub fn models_for(&self, name: &str) -> Arc<[ModelInfo]> {
        self.shared.routing.models_for(&*self.cluster, name)
    }

    /// Whether a request for this listed model would be served now, by a node or by a target.
    pub fn is_ready(&self, model: &ModelInfo) -> bool {
        self.shared.routing.is_ready(&*self.cluster, model)
    }

    /// Finds a model whose requests would be served now.
    ///
    /// # Errors
    /// It is unknown, or unavailable.
    pub fn find_ready<'a>(
        &self,
        models: &'a [ModelInfo],
        name: &str,
        version: Option<&str>,
    ) -> Result<&'a ModelInfo, Fault> {
        let model = find(models, name, version)?;
        if self.is_ready(model) { Ok(model) } else { Err(not_ready(model)) }
    }

    /// Sends a test request with synthetic input to each target of this upstream, or of all upstreams.
    pub fn check_targets<'a>(
        &'a self,
        upstream: Option<&'a str>,
        deadline: Instant,
    ) -> BoxFuture<'a, Vec<TargetCheck>> {
        routing::check(&self.shared.routing, &self.dispatcher, upstream, deadline)
    }

    /// Charges a caller on a protocol that has no headers to report the remaining quota.
    ///
    /// # Errors
    /// `RATE_LIMITED`.
    pub fn charge(&self, caller: &Caller, cost: Cost<'_>) -> Result<(), Fault> {
        self.shared.charge(&*self.cluster, caller, cost, &mut Allowances::default()).map_err(Fault::from)
    }
}

/// Returns a model list in which the named model is fully described. Details that the member list omits are fetched
/// from a node.
pub async fn described(
    gateway: &Gateway,
    name: &str,
    version: Option<&str>,
    deadline: Instant,
) -> Arc<[ModelInfo]> {
    let models = gateway.models_for(name);
    let Ok(requested) = find(&models, name, version) else { return models };
    // Every usable model has outputs, so an entry with neither inputs nor outputs is truncated.
    if !takes_requests(requested) || !requested.inputs.is_empty() || !requested.outputs.is_empty() {
        return models;
    }
    let params = ModelParams { model: requested.name.clone(), version: Some(requested.version) };
    let Ok(Some(description)) = timeout_at(deadline, gateway.cluster.describe(params, deadline)).await else {
        return models;
    };
    let is_described =
        |model: &ModelInfo| (&model.name, model.version) == (&description.name, description.version);
    let complete = |model: &ModelInfo| {
        if is_described(model) {
            ModelInfo {
                inputs: description.inputs.clone(),
                outputs: description.outputs.clone(),
                engine: description.engine.clone(),
                ..model.clone()
            }
        } else {
            model.clone()
        }
    };
    models.iter().map(complete).collect()
}
