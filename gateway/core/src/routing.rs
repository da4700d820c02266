//! Routes: where the requests for a model go when the edge cannot serve them, or is unsure.
//!
//! The *edge* is the requested model on this cluster's own nodes. A *target* is an alternative that its route lists.
//!
//! ```text
//! edge fails ─► fallback: which target next ─► attempt: call it, check its response ─► the caller, with a Source
//! edge is stuck ─► fallback, before or in parallel with the edge
//! edge is unsure ─► escalation ──────────────────┘ now, or as a job
//! ```
//!
//! The inference service drives this module. A model without a route bypasses it, so its requests never leave the
//! cluster.

mod attempt;
mod backoff;
mod catalog;
mod check;
pub(crate) mod escalation;
mod fallback;
pub(crate) mod image_check;
mod metrics;
pub mod report;
mod run_times;
mod stuck;
mod table;
mod truncated;

use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use lineside_certs::Clock;
use lineside_gateway_upstream::{Upstream, budget::Budgets, config::RoutingConfig};
use lineside_jobs::JobStore;
use lineside_wire::NodeId;
use tokio::sync::Notify;

use crate::{cluster::Cluster, config::LiveConfig};
pub(crate) use attempt::{Attempt, TokenStream};
pub use catalog::run;
pub use check::TargetCheck;
pub(crate) use check::check;
pub(crate) use fallback::{Fallback, Miss};
pub use metrics::register_upstreams;
pub(crate) use stuck::Evidence;
use table::RouteTable;
pub(crate) use table::{EdgeCall, Route, Target};
pub use table::{RouteStatus, TargetStatus};
pub use truncated::truncated_format;

/// The upstreams and routes of one gateway.
pub struct Routing {
    config: LiveConfig,
    clock: Clock,
    table: ArcSwap<RouteTable>,
    reloaded: Notify,
    pub budgets: Arc<Budgets>,
    /// The store for escalations that run as jobs.
    jobs: OnceLock<Weak<dyn JobStore>>,
    own_id: OnceLock<NodeId>,
}

impl Routing {
    pub(crate) fn new(config: LiveConfig, clock: Clock) -> Self {
        let budgets = Arc::<Budgets>::default();
        let table = RouteTable::default().next(&config.get().routing, &budgets);
        Self {
            config,
            clock,
            table: ArcSwap::from_pointee(table),
            reloaded: Notify::new(),
            budgets,
            jobs: OnceLock::new(),
            own_id: OnceLock::new(),
        }
    }

    /// Applies new settings. Requests in flight finish under the old ones.
    pub(crate) fn reload(&self, config: &RoutingConfig) {
        self.table.store(Arc::new(self.table.load().next(config, &self.budgets)));
        self.reloaded.notify_one();
    }

    /// Sets the store for the jobs of `unsure_mode = "job"`. A second call has no effect.
    pub fn set_jobs(&self, store: &Arc<dyn JobStore>) {
        self.jobs.get_or_init(|| Arc::downgrade(store));
    }

    pub fn upstreams(&self) -> Vec<Arc<Upstream>> {
        self.table.load().upstreams.clone()
    }

    /// Returns the counts and problems of all routes, by model.
    pub fn status(&self, cluster: &dyn Cluster) -> Vec<RouteStatus> {
        let (models, has_jobs) = (cluster.models(), self.jobs.get().is_some());
        self.table.load().routes.values().map(|route| route.status(&models, has_jobs)).collect()
    }

    pub fn has_routes(&self) -> bool {
        !self.table.load().routes.is_empty()
    }

    /// Whether this model has a route to an upstream.
    pub fn may_leave(&self, model: &str) -> bool {
        self.route(model).is_some_and(|route| route.targets.iter().any(|target| target.upstream.is_some()))
    }

    /// Whether a route stands in for this model while no node serves it.
    pub fn covers(&self, model: &str) -> bool {
        self.route(model).is_some_and(|route| route.stand_ins().next().is_some())
    }

    pub(crate) fn route(&self, model: &str) -> Option<Arc<Route>> {
        self.table.load().routes.get(model).cloned()
    }

    /// This member, which responses name in place of a node when an upstream did the work.
    fn own_id(&self, cluster: &dyn Cluster) -> NodeId {
        *self.own_id.get_or_init(|| cluster.status().answered_by)
    }
}
