//! The current routes, with their counters.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use arc_swap::ArcSwapOption;
use lineside_gateway_upstream::{
    Upstream,
    budget::Budgets,
    config::{Reason, RouteConfig, RoutingConfig, TargetConfig, UnsureMode},
    conform, unsure,
};
use lineside_wire::{ModelInfo, ModelName, ModelState, Task, image_check::ImageLimits};

use super::{backoff::JobBackoff, catalog::Description, run_times::RunTimes};
use crate::{admission::egress::Egress, cluster::models, flight::source::Source};

#[derive(Default)]
pub(super) struct RouteTable {
    pub(super) upstreams: Vec<Arc<Upstream>>,
    pub(super) routes: BTreeMap<String, Arc<Route>>,
}

/// The targets of one model.
pub(crate) struct Route {
    pub(crate) model: ModelName,
    pub(crate) targets: Vec<Arc<Target>>,
    /// The source of nearly all the route's responses, allocated once.
    pub(crate) edge: Arc<Source>,
    requests: Arc<AtomicU64>,
    /// This gateway's calls that the model's own nodes are running or have queued.
    edge_calls: Arc<AtomicU64>,
    /// The limits that the model had when a node last served it.
    image_limits: Arc<ArcSwapOption<ImageLimits>>,
    pub(crate) run_times: Arc<RunTimes>,
}

/// Counts as one of a route's calls on the edge until it is dropped.
pub(crate) struct EdgeCall {
    count: Arc<AtomicU64>,
    /// The number of other calls in flight when this one began.
    pub(crate) ahead: u64,
}

impl Drop for EdgeCall {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Relaxed);
    }
}

/// One alternative to a route's model.
pub(crate) struct Target {
    pub(crate) config: TargetConfig,
    /// `UPSTREAM/MODEL`, or the local model's name.
    pub(crate) name: String,
    /// The target's upstream; `None` for a model of this cluster.
    pub(crate) upstream: Option<Arc<Upstream>>,
    pub(super) description: Description,
    pub(super) backoff: JobBackoff,
    /// The problem with the target's last response or job, if the upstream's own status does not show it.
    pub(super) last_problem: ArcSwapOption<String>,
    counts: Arc<TargetCounts>,
}

#[derive(Default)]
struct TargetCounts {
    answered: [AtomicU64; Reason::ALL.len()],
    failed: AtomicU64,
    compared: AtomicU64,
    disagreed: AtomicU64,
}

/// A route's counts since the start.
pub struct RouteStatus {
    pub model: ModelName,
    /// Requests for the model, whether the edge or a target served them.
    pub requests: u64,
    pub targets: Vec<TargetStatus>,
}

/// A target's counts since the start.
pub struct TargetStatus {
    pub config: TargetConfig,
    /// The target's responses, for each of [`Reason::ALL`].
    pub answered: [(Reason, u64); 6],
    /// Attempts without a usable response.
    pub failed: u64,
    /// Predictions that were compared with the edge's, and those of them that disagreed.
    pub compared: u64,
    pub disagreed: u64,
    /// Why the target cannot respond, apart from any problem of its upstream.
    pub problem: Option<String>,
}

impl RouteTable {
    /// Returns the table for new settings. Unchanged entries keep their connections, circuit breakers and counts.
    pub(super) fn next(&self, config: &RoutingConfig, budgets: &Budgets) -> Self {
        let upstreams = config.upstreams.iter().map(|upstream| {
            let unchanged = self.upstreams.iter().find(|known| known.config() == upstream).cloned();
            unchanged.unwrap_or_else(|| Upstream::new(upstream.clone(), budgets.of(upstream)))
        });
        let upstreams: Vec<_> = upstreams.collect();
        let routes = config.routes.iter().map(|route| {
            let name = route.model.as_str();
            (name.to_owned(), Arc::new(Route::new(route, &upstreams, self.routes.get(name).map(Arc::as_ref))))
        });
        Self { routes: routes.collect(), upstreams }
    }
}

impl Route {
    fn new(config: &RouteConfig, upstreams: &[Arc<Upstream>], before: Option<&Self>) -> Self {
        let target = |config: &TargetConfig| {
            let upstream = match &config.upstream {
                Some(name) => Some(Arc::clone(upstreams.iter().find(|known| known.config().name == *name)?)),
                None => None,
            };
            let name = config.to_string();
            let before = before.and_then(|route| route.target(&name));
            let is_same = |known: &&Arc<Target>| {
                known.config == *config
                    && known.upstream.as_ref().map(Arc::as_ptr) == upstream.as_ref().map(Arc::as_ptr)
            };
            if let Some(unchanged) = before.filter(is_same) {
                return Some(Arc::clone(unchanged));
            }
            Some(Arc::new(Target {
                config: config.clone(),
                name,
                upstream,
                description: Description::default(),
                backoff: JobBackoff::default(),
                last_problem: ArcSwapOption::empty(),
                counts: before.map(|known| Arc::clone(&known.counts)).unwrap_or_default(),
            }))
        };
        Self {
            model: config.model.clone(),
            targets: config.targets.iter().filter_map(target).collect(),
            edge: Arc::new(Source::edge()),
            requests: before.map(|route| Arc::clone(&route.requests)).unwrap_or_default(),
            edge_calls: before.map(|route| Arc::clone(&route.edge_calls)).unwrap_or_default(),
            image_limits: before.map(|route| Arc::clone(&route.image_limits)).unwrap_or_default(),
            run_times: before.map(|route| Arc::clone(&route.run_times)).unwrap_or_default(),
        }
    }

    pub(crate) fn count_request(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    pub(crate) fn begin_call(&self) -> EdgeCall {
        EdgeCall { count: Arc::clone(&self.edge_calls), ahead: self.edge_calls.fetch_add(1, Relaxed) }
    }

    /// Whether a target would take this request now for this reason.
    pub(crate) fn can_fall_back(&self, reason: Reason, egress: Egress) -> bool {
        let is_open = |upstream: &Arc<Upstream>| egress.prohibition().is_none() && upstream.capacity() > 0;
        self.targets
            .iter()
            .any(|target| target.is_for(reason) && target.upstream.as_ref().is_none_or(is_open))
    }

    pub(crate) fn target(&self, name: &str) -> Option<&Arc<Target>> {
        self.targets.iter().find(|target| target.name == name)
    }

    /// The targets that stand in while no node serves the model.
    pub(super) fn stand_ins(&self) -> impl Iterator<Item = &Target> {
        self.targets.iter().map(Arc::as_ref).filter(|target| target.is_for(Reason::Missing))
    }

    /// The route's own model, if a node serves it.
    pub(crate) fn own<'a>(&self, models: &'a [ModelInfo]) -> Option<&'a ModelInfo> {
        ready(models, self.model.as_str())
    }

    /// The limits of the model's image check. They are cached, since targets stand in when its nodes are gone.
    pub(crate) fn image_limits(&self, models: &[ModelInfo]) -> Option<ImageLimits> {
        let known = self.image_limits.load().as_deref().copied();
        let Some(own) = self.own(models) else { return known };
        let limits = own.image_limits();
        if limits != known {
            self.image_limits.store(limits.map(Arc::new));
        }
        limits
    }

    pub(super) fn status(&self, models: &[ModelInfo], has_jobs: bool) -> RouteStatus {
        // Cache the limits here too, since this runs without any request.
        self.image_limits(models);
        let status = |target: &Arc<Target>| {
            let counts = &target.counts;
            TargetStatus {
                config: target.config.clone(),
                answered: Reason::ALL.map(|reason| (reason, counts.answered[reason as usize].load(Relaxed))),
                failed: counts.failed.load(Relaxed),
                compared: counts.compared.load(Relaxed),
                disagreed: counts.disagreed.load(Relaxed),
                problem: self.problem(target, models, has_jobs),
            }
        };
        let targets = self.targets.iter().map(status).collect();
        RouteStatus { model: self.model.clone(), requests: self.requests.load(Relaxed), targets }
    }

    fn problem(&self, target: &Target, models: &[ModelInfo], has_jobs: bool) -> Option<String> {
        let own = self.own(models);
        let absent = || {
            let is_absent = target.upstream.is_none() && models::find(models, &target.name, None).is_err();
            is_absent.then(|| format!("no node has the model {}: push it, or correct the route", target.name))
        };
        let without_jobs = || {
            let is_lacking = target.config.unsure.mode == UnsureMode::Job && !has_jobs;
            is_lacking.then(|| {
                "this gateway accepts no jobs: enable them, or use unsure_mode = \"wait\"".to_owned()
            })
        };
        let rule = || unsure::mismatch(&target.config.unsure, own.filter(|_| target.is_for(Reason::Unsure))?);
        let last = || target.last_problem.load_full().map(Arc::unwrap_or_clone);
        absent()
            .or_else(|| target.description.error())
            .or_else(without_jobs)
            .or_else(rule)
            .or_else(|| target.mismatch(own?, models, own?.tasks.first().copied()))
            .or_else(last)
    }
}

impl Target {
    pub(crate) fn is_for(&self, reason: Reason) -> bool {
        self.config.when.contains(&reason)
    }

    /// Calls `read` with the description of the target's model, if there is one.
    pub(super) fn with_model<T>(
        &self,
        models: &[ModelInfo],
        read: impl FnOnce(&ModelInfo) -> T,
    ) -> Option<T> {
        match self.upstream {
            Some(_) => self.description.model().as_deref().map(read),
            None => ready(models, &self.name).map(read),
        }
    }

    /// Returns why the target's model cannot stand in for `own` in requests with this task.
    pub(super) fn mismatch(
        &self,
        own: &ModelInfo,
        models: &[ModelInfo],
        task: Option<Task>,
    ) -> Option<String> {
        let mismatch = self.with_model(models, |model| conform::models(own, model, task).err())??;
        // No request goes there now, so only a new description can show that the upstream was corrected.
        self.description.refresh_soon();
        Some(mismatch.to_string())
    }

    pub(crate) fn count_response(&self, reason: Reason) {
        self.counts.answered[reason as usize].fetch_add(1, Relaxed);
    }

    pub(crate) fn count_failure(&self) {
        self.counts.failed.fetch_add(1, Relaxed);
    }

    pub(super) fn count_comparison(&self, agrees: bool) {
        self.counts.compared.fetch_add(1, Relaxed);
        self.counts.disagreed.fetch_add((!agrees).into(), Relaxed);
    }

    pub(super) fn set_problem(&self, problem: Option<String>) {
        if problem.is_some() || self.last_problem.load().is_some() {
            self.last_problem.store(problem.map(Arc::new));
        }
    }
}

fn ready<'a>(models: &'a [ModelInfo], name: &str) -> Option<&'a ModelInfo> {
    let named = models.iter().filter(|model| model.name.as_str() == name && model.state == ModelState::Ready);
    named.max_by_key(|model| model.precedence())
}
