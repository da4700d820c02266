//! The services that lie above the core: jobs, stations, records, and the feed of the web UI.

use std::{
    ops::Deref,
    sync::{Arc, OnceLock, Weak},
};

use lineside_gateway_core::{
    admission::auth::Caller,
    cluster::Cluster,
    gateway::{Gateway, shared::Shared},
    telemetry::metrics::Machines,
};
use lineside_gateway_jobs::{JobService, Jobs};
use tokio_util::sync::CancellationToken;

use crate::{
    commissioning::Commissioning,
    feed::Feed,
    records::{RecordBackend, RecordService},
    stations::StationBackend,
};

/// The state that all shards of a gateway share.
pub struct Services {
    /// Settings, keys, limits and counters.
    pub shared: Arc<Shared>,
    jobs: OnceLock<Arc<Jobs>>,
    /// Weak, because stations call this gateway.
    stations: OnceLock<Weak<dyn StationBackend>>,
    records: OnceLock<Weak<dyn RecordBackend>>,
    commissioning: OnceLock<Weak<dyn Commissioning>>,
    pub feed: Feed,
    pub machines: Machines,
}

impl Services {
    /// Creates the services of a gateway that accepts no jobs yet.
    #[must_use]
    pub fn new(shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self {
            shared,
            jobs: OnceLock::new(),
            stations: OnceLock::new(),
            records: OnceLock::new(),
            commissioning: OnceLock::new(),
            feed: Feed::default(),
            machines: Machines::default(),
        })
    }

    /// Enables jobs. Call this before the server starts. A second call has no effect.
    pub fn set_jobs(&self, jobs: Arc<Jobs>) {
        self.shared.routing.set_jobs(jobs.store());
        let _already_set = self.jobs.set(jobs);
    }

    /// Returns the jobs of this gateway, if it accepts any.
    pub fn jobs(&self) -> Option<&Arc<Jobs>> {
        self.jobs.get()
    }

    /// Sets the station backend, which is held by a weak reference. A second call has no effect.
    pub fn set_stations(&self, stations: &Arc<impl StationBackend + 'static>) {
        let stations: Weak<_> = Arc::downgrade(stations);
        let _already_set = self.stations.set(stations);
    }

    /// Returns the stations of the cluster, if this gateway serves any.
    pub fn stations(&self) -> Option<Arc<dyn StationBackend>> {
        self.stations.get()?.upgrade()
    }

    /// Sets the commissioning backend, which is held by a weak reference. A second call has no effect.
    pub fn set_commissioning(&self, commissioning: &Arc<impl Commissioning + 'static>) {
        let commissioning: Weak<_> = Arc::downgrade(commissioning);
        let _already_set = self.commissioning.set(commissioning);
    }

    pub(crate) fn commissioning(&self) -> Option<Arc<dyn Commissioning>> {
        self.commissioning.get()?.upgrade()
    }

    /// Sets the record backend, which is held by a weak reference. A second call has no effect.
    pub fn set_records(&self, records: &Arc<impl RecordBackend + 'static>) {
        let records: Weak<_> = Arc::downgrade(records);
        let _already_set = self.records.set(records);
    }

    /// Returns the records of the cluster, if this gateway serves any.
    pub fn records(&self) -> Option<Arc<dyn RecordBackend>> {
        self.records.get()?.upgrade()
    }
}

/// One thread's gateway with the services above it.
pub struct Shard {
    pub gateway: Arc<Gateway>,
    pub services: Arc<Services>,
}

impl Shard {
    /// Creates a shard that calls nodes through `cluster`, and shuts down when `leaving` is cancelled.
    pub fn new(cluster: Arc<dyn Cluster>, services: Arc<Services>, leaving: CancellationToken) -> Arc<Self> {
        let shared = Arc::clone(&services.shared);
        let gateway = Arc::new(Gateway::new(cluster, shared, leaving));
        Arc::new(Self { gateway, services })
    }

    /// Returns the record service, restricted to the caller's scope.
    pub fn record_service(&self, caller: &Caller) -> RecordService {
        RecordService::new(&self.shared, self.services.records(), caller)
    }

    /// Returns the job service for one caller.
    pub fn job_service(&self, caller: &Caller) -> JobService {
        JobService::new(&self.gateway, self.services.jobs(), caller)
    }
}

impl Deref for Shard {
    type Target = Gateway;

    fn deref(&self) -> &Gateway {
        &self.gateway
    }
}
