//! One shard's view of the gateway.

pub mod shared;
pub mod virtual_ip;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::future::BoxFuture;
use lineside_wire::{Fault, ModelInfo, ModelParams};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    admission::{
        auth::Caller,
        limit::{Allowances, Cost},
    },
    cluster::{
        Cluster,
        models::{awaits_first_load, find, load_on_demand, not_ready, takes_requests},
    },
    dispatch::Dispatcher,
    routing::{self, TargetCheck},
};
use shared::Shared;

/// How long a request waits for the member list to show a load, and how often it looks. Gossip takes a few rounds.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);
const LISTING_INTERVAL: Duration = Duration::from_millis(5);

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

/// Returns a model list after the first load of the named model, if it loads on demand: only that tells its inputs and
/// tasks. `load_time` is set to the time that this took.
pub async fn loaded(
    gateway: &Gateway,
    (name, version): (&str, Option<&str>),
    deadline: Instant,
    load_time: Option<&OnceLock<Duration>>,
) -> Arc<[ModelInfo]> {
    let awaits_load =
        |models: &[ModelInfo]| find(models, name, version).ok().filter(|it| awaits_first_load(it)).cloned();
    let mut models = gateway.models_for(name);
    let Some(model) = awaits_load(&models) else { return models };
    let started = Instant::now();
    if Box::pin(load_on_demand(&*gateway.cluster, &model, deadline)).await {
        // Otherwise the request might make a second node load it.
        let until = deadline.min(Instant::now() + LISTING_TIMEOUT);
        while awaits_load(&models).is_some() && Instant::now() < until {
            sleep(LISTING_INTERVAL).await;
            models = gateway.models_for(name);
        }
        load_time.inspect(|time| _ = time.set(started.elapsed()));
    }
    models
}

/// Returns a model list in which the named model is fully described. Details that the member list omits are fetched
/// from a node.
pub async fn described(
    gateway: &Gateway,
    name: &str,
    version: Option<&str>,
    deadline: Instant,
) -> Arc<[ModelInfo]> {
    described_after(gateway, (name, version), deadline, None).await
}

/// Like [`described`], with the `load_time` of [`loaded`].
pub(crate) async fn described_after(
    gateway: &Gateway,
    (name, version): (&str, Option<&str>),
    deadline: Instant,
    load_time: Option<&OnceLock<Duration>>,
) -> Arc<[ModelInfo]> {
    let models = loaded(gateway, (name, version), deadline, load_time).await;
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
