//! Descriptions of the models at upstreams, and the entries of routed models in the model lists.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use futures_util::future::{BoxFuture, join, join_all};
use lineside_gateway_upstream::{UpstreamError, UpstreamFailure};
use lineside_wire::{ModelInfo, ModelState, ModelVersion};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{Route, Routing, Target};
use crate::cluster::{Cluster, models};

/// Longest wait for a model's description.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two requests for one description: the first, and the longest after doubling. Another cluster blocks
/// a client that sends a wrong key ten times a minute.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// An upstream's latest description of a target's model.
#[derive(Default)]
pub(super) struct Description {
    model: ArcSwapOption<ModelInfo>,
    /// Why the last fetch failed, unless the upstream's own status shows that.
    error: ArcSwapOption<String>,
    stale: Notify,
    /// When a response from another version last refreshed the description.
    followed: Mutex<Option<Instant>>,
}

impl Description {
    pub(super) fn model(&self) -> Option<Arc<ModelInfo>> {
        self.model.load_full()
    }

    pub(super) fn error(&self) -> Option<String> {
        self.error.load_full().map(Arc::unwrap_or_clone)
    }

    pub(super) fn refresh_soon(&self) {
        self.stale.notify_one();
    }
}

/// Probes unavailable upstreams and fetches descriptions, for as long as the gateway runs.
pub fn run(routing: &Routing) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        loop {
            let table = routing.table.load_full();
            let probes = table.upstreams.iter().map(|upstream| Arc::clone(upstream).maintain());
            let targets = table.routes.values().flat_map(|route| &route.targets);
            let descriptions =
                targets.filter(|target| target.upstream.is_some()).map(|target| target.keep_described());
            tokio::select! {
                () = routing.reloaded.notified() => {}
                _ = join(join_all(probes), join_all(descriptions)), if !table.upstreams.is_empty() => {}
            }
        }
    })
}

impl Target {
    async fn keep_described(&self) {
        let mut pause = PAUSE_MIN;
        loop {
            if self.description.model().is_some() && self.description.error().is_none() {
                let since = Instant::now();
                self.description.stale.notified().await;
                // A lasting mismatch makes it stale again and again, and backs off too.
                if since.elapsed() > PAUSE_MAX {
                    pause = PAUSE_MIN;
                }
            }
            // While the link is down, nothing is sent, and so there is no reason to wait longer.
            if self.is_reachable() {
                self.describe(Instant::now() + DESCRIBE_TIMEOUT).await;
                sleep(pause).await;
                pause = PAUSE_MAX.min(2 * pause);
            } else {
                pause = PAUSE_MIN;
                sleep(pause).await;
                self.description.refresh_soon();
            }
        }
    }

    async fn describe(&self, deadline: Instant) {
        if let Some(upstream) = &self.upstream {
            self.described(upstream.describe(&self.config.model, deadline).await);
        }
    }

    /// Records the upstream's description. An old one outlasts a failure.
    pub(super) fn described(&self, outcome: Result<ModelInfo, UpstreamError>) {
        let error = match outcome {
            Ok(model) => {
                self.description.model.store(Some(Arc::new(model)));
                None
            }
            // An overload is no evidence about the model.
            Err(error) if error.failure == UpstreamFailure::Full => return,
            // The upstream's own status shows it.
            Err(_) if !self.is_reachable() => None,
            Err(error) => Some(error.fault.message),
        };
        self.description.error.store(error.map(Arc::new));
    }

    /// Refreshes the description if a response came from another version, which may have other labels.
    pub(super) async fn follow_version(&self, version: Option<ModelVersion>, deadline: Instant) {
        let described = self.description.model();
        if described.as_deref().is_some_and(models::awaits_first_load) {
            // The request has loaded the model, so its inputs and tasks are known.
            self.description.refresh_soon();
        }
        let known = described.map(|model| model.version);
        if version.is_none() || version == known {
            return;
        }
        let now = Instant::now();
        {
            // During a canary rollout at the upstream, two versions respond in turn.
            let mut followed = self.description.followed.lock();
            if followed.is_some_and(|at| now < at + PAUSE_MIN) {
                return;
            }
            *followed = Some(now);
        }
        // Use half of the remaining time, since the response must still reach its caller.
        self.describe(now + deadline.saturating_duration_since(now) / 2).await;
    }

    fn is_reachable(&self) -> bool {
        self.upstream.as_ref().is_none_or(|upstream| upstream.status().urls_available > 0)
    }
}

impl Route {
    /// Returns the entry of a model that only this route provides.
    fn listed(&self, models: &[ModelInfo]) -> Option<ModelInfo> {
        if models.iter().any(|model| model.name == self.model) {
            return None;
        }
        let first = self.stand_ins().next()?;
        let described = self.stand_ins().find_map(|target| target.with_model(models, ModelInfo::clone));
        let is_ready = self.is_ready(models);
        let unavailable = || format!("its target {} does not answer: see `lineside upstreams`", first.name);
        // Listed as READY, a model whose tasks are still unknown would seem to have none.
        let awaits_load = described.as_ref().is_some_and(models::awaits_first_load);
        let ModelInfo { version, inputs, outputs, tasks, engine, .. } =
            described.unwrap_or_else(|| ModelInfo {
                name: self.model.clone(),
                version: ModelVersion(1),
                state: ModelState::Unavailable,
                reason: None,
                inputs: Vec::new(),
                outputs: Vec::new(),
                slots: 0,
                tasks: Vec::new(),
                engine: None,
            });
        Some(ModelInfo {
            name: self.model.clone(),
            version,
            state: if is_ready && !awaits_load { ModelState::Ready } else { ModelState::Unavailable },
            reason: (!is_ready).then(unavailable),
            inputs,
            outputs,
            slots: 0,
            tasks,
            engine,
        })
    }

    /// Returns the versions of a model that no node could load, with the inputs and tasks of its stand-in.
    fn with_stand_in(&self, models: &[ModelInfo]) -> Option<Arc<[ModelInfo]>> {
        let versions = || models.iter().filter(|model| model.name == self.model);
        if versions().any(|model| models::takes_requests(model) || !model.inputs.is_empty()) {
            return None;
        }
        let other = self.stand_ins().find_map(|target| target.with_model(models, ModelInfo::clone))?;
        let described = |own: &ModelInfo| ModelInfo {
            name: own.name.clone(),
            version: own.version,
            state: own.state,
            reason: own.reason.clone(),
            ..other.clone()
        };
        Some(versions().map(described).collect())
    }

    /// Whether a target could stand in for the model now.
    fn is_ready(&self, models: &[ModelInfo]) -> bool {
        let is_described = |target: &Target| {
            target.with_model(models, |_| ()).is_some() && target.description.error().is_none()
        };
        self.stand_ins().any(|target| is_described(target) && target.is_reachable())
    }
}

impl Routing {
    /// Returns a list in which to find this one model: cheaper than [`Self::models`].
    pub(crate) fn models_for(&self, cluster: &dyn Cluster, name: &str) -> Arc<[ModelInfo]> {
        let models = cluster.models();
        let Some(route) = self.route(name) else { return models };
        if let Some(routed) = route.listed(&models) {
            return Arc::new([routed]);
        }
        route.with_stand_in(&models).unwrap_or(models)
    }

    /// Whether a request for this listed model would be served now, by a node or by a target.
    pub(crate) fn is_ready(&self, cluster: &dyn Cluster, model: &ModelInfo) -> bool {
        let route = || self.route(model.name.as_str());
        models::takes_requests(model) || route().is_some_and(|route| route.is_ready(&cluster.models()))
    }

    /// Returns how many jobs the targets of a model that no node serves can take now.
    pub fn capacity(&self, cluster: &dyn Cluster, model: &str) -> usize {
        let Some(route) = self.route(model) else { return 0 };
        if route.own(&cluster.models()).is_some() {
            return 0;
        }
        // Half of an upstream's concurrency is reserved for live requests.
        let capacity = |target: &Target| match &target.upstream {
            Some(upstream) => {
                let free = upstream.capacity().saturating_sub(upstream.config().concurrency_max as usize / 2);
                free.min(target.backoff.jobs_max(Instant::now()))
            }
            None => cluster.sessions(&target.name).spare(),
        };
        route.stand_ins().map(capacity).max().unwrap_or_default()
    }

    /// Adds the models that only a route provides to those of the cluster.
    pub fn models(&self, models: Arc<[ModelInfo]>) -> Arc<[ModelInfo]> {
        let mut all: Vec<_> =
            self.table.load().routes.values().filter_map(|route| route.listed(&models)).collect();
        if all.is_empty() {
            return models;
        }
        all.extend_from_slice(&models);
        all.sort_by(|one, other| (&one.name, one.version).cmp(&(&other.name, other.version)));
        all.into()
    }
}
