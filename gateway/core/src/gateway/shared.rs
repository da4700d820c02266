//! The parts that all shards of one gateway share.

use std::{
    net::IpAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::Guard;
use http::HeaderMap;
use lineside_certs::{AuditEvent, AuditLog, Clock};
use lineside_wire::ModelName;
use tokio::time::Instant;

use super::virtual_ip::VirtualIp;
use crate::{
    admission::{
        auth::{Auth, Caller},
        capacity::Capacity,
        limit::{Allowances, Cost, NameHasher, RateLimited, RateLimits},
    },
    cluster::{Change, Check, Cluster, timeouts::Timeouts},
    config::{GatewayConfig, LiveConfig},
    dispatch::conversation::Conversations,
    flight::attempts::NodeNames,
    routing::Routing,
    telemetry::{
        access_log::AccessLog,
        metrics::{Metrics, RequestCounts},
        observe::Observers,
        recent::Recent,
        trace::Tracer,
    },
    time::unix_ms,
    transport::{
        body::MemoryBudget,
        shared_memory::{Access, Regions},
        tls::WebTls,
    },
    turns::Turns,
};

/// The parts of one gateway, over all its shards, HTTP and QUIC together. No part holds this whole.
pub struct Shared {
    config: LiveConfig,
    /// One reload after the other: each carries over the counts of the one before.
    reloading: Mutex<()>,
    /// Never before this software was built.
    pub clock: Clock,
    /// What HTTPS is served with, on the same ports as plain HTTP.
    pub tls: Option<Arc<WebTls>>,
    pub auth: Auth,
    pub limits: RateLimits,
    pub capacity: Arc<Capacity>,
    pub bodies: Arc<MemoryBudget>,
    /// Memory that programs on this machine share with the gateway.
    pub regions: Arc<Regions>,
    pub routing: Routing,
    pub timeouts: Arc<Timeouts>,
    pub(crate) conversations: Conversations,
    pub turns: Turns,
    pub metrics: Metrics,
    pub tracer: Arc<Tracer>,
    /// The last requests, which the web UI shows.
    pub recent: Recent,
    pub access_log: AccessLog,
    /// Set by the member that this gateway is part of.
    pub audit_log: std::sync::OnceLock<AuditLog>,
    pub names: Arc<NodeNames>,
    /// Whoever keeps or watches predictions.
    pub observers: Observers,
    pub virtual_ip: VirtualIp,
    leaving: AtomicBool,
}

impl Shared {
    /// The limits that `config` sets, with every counter at zero.
    #[must_use]
    pub fn new(config: GatewayConfig) -> Arc<Self> {
        Self::with(config, None, Clock::system())
    }

    /// The same with a certificate for HTTPS, and with another clock than the system's: keys end by it. A member gives its
    /// own, which is never before the last time that it knew, so that a board that starts in 1970 does not take a key whose
    /// time is over.
    #[must_use]
    pub fn with(config: GatewayConfig, tls: Option<Arc<WebTls>>, clock: Clock) -> Arc<Self> {
        let (config, metrics) = (LiveConfig::new(config), Metrics::default());
        let (names, rejections) = (NameHasher::new(config.clone()), || Arc::clone(&metrics.rejections));
        let auth = Auth::new(config.clone(), clock.clone(), names.clone(), rejections());
        let bodies = MemoryBudget::new(config.get().bodies_bytes_max);
        Arc::new(Self {
            limits: RateLimits::new(config.clone(), Arc::clone(&auth.keys), names, rejections()),
            capacity: Capacity::new(config.clone(), metrics.capacity.clone(), rejections()),
            routing: Routing::new(config.clone(), clock.clone()),
            tracer: Arc::new(Tracer::new(config.clone(), clock.clone(), metrics.spans_dropped.clone())),
            regions: Arc::default(),
            timeouts: Arc::default(),
            conversations: Conversations::default(),
            turns: Turns::default(),
            recent: Recent::default(),
            access_log: AccessLog::default(),
            audit_log: std::sync::OnceLock::new(),
            names: Arc::default(),
            observers: Observers::default(),
            virtual_ip: VirtualIp::default(),
            reloading: Mutex::default(),
            leaving: AtomicBool::new(false),
            config,
            clock,
            tls,
            auth,
            bodies,
            metrics,
        })
    }

    /// Returns the requests of each model by route, since the start.
    pub fn request_counts(&self) -> Vec<(ModelName, Vec<RequestCounts>)> {
        self.metrics.request_counts()
    }

    /// The settings that are in force now.
    pub fn config(&self) -> Guard<Arc<GatewayConfig>> {
        self.config.get()
    }

    /// Puts other settings in force while the gateway is open. Sockets, shards and the places for requests stay those of
    /// the start: whoever calls this changes only what the table of settings says a running member takes over. Counts of
    /// the limits go on where a limit has not changed, and begin anew where it has.
    pub fn reload(&self, config: GatewayConfig) {
        let _one_at_a_time = self.reloading.lock().unwrap_or_else(PoisonError::into_inner);
        self.limits.reload(&config);
        self.routing.reload(&config.routing);
        self.config.set(config);
    }

    /// Charges what something costs to its caller, and writes down in `left` what came of it. Names of models that the
    /// cluster does not have share one quota.
    ///
    /// # Errors
    /// It comes too soon, by the limit that is named.
    pub fn charge(
        &self,
        cluster: &dyn Cluster,
        caller: &Caller,
        cost: Cost<'_>,
        left: &mut Allowances,
    ) -> Result<(), RateLimited> {
        let known = |name: &str| {
            cluster.models().iter().any(|model| model.name.as_str() == name) || self.routing.covers(name)
        };
        self.limits.charge(known, caller, cost, left)
    }

    /// The shared memory that a request from this address may use.
    pub fn shared_memory(&self, from: IpAddr, headers: &HeaderMap) -> Access {
        self.regions.access(&self.config(), from, headers)
    }

    /// The time by which keys end, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        unix_ms(self.clock.now())
    }

    /// Forgets clients that have their full quotas again, and turns that have expired.
    pub fn forget_idle(&self) {
        self.limits.forget_idle();
        self.auth.forget_idle();
        self.turns.forget_idle(Instant::now());
    }

    /// From now on this gateway says that it is not ready, and rejects inferences over QUIC, whose clients then go
    /// elsewhere. HTTP is answered as long as there is a server. The server does this itself at its shutdown.
    pub fn leave(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// Whether the gateway takes new work.
    pub fn ready(&self, cluster: &dyn Cluster) -> Result<(), String> {
        self.stays().and_then(|()| cluster.ready())
    }

    /// The same, check by check; whether it leaves comes first.
    pub fn checks(&self, cluster: &dyn Cluster) -> Vec<Check> {
        let mut checks = vec![Check::new("not-draining", self.stays())];
        checks.extend(cluster.checks());
        checks
    }

    /// Notes a caller's change in the member's audit log.
    pub async fn audit(&self, event: AuditEvent, name: &str, by: &Caller, how: &str) {
        if let Some(log) = self.audit_log.get() {
            Box::pin(log.note(event, name, &by.to_string(), how)).await;
        }
    }

    /// The same for a request to load or unload a model.
    pub async fn audit_model(&self, change: Change, model: &str, by: &Caller) {
        let how = match change {
            Change::Load => "load",
            Change::Unload => "unload",
        };
        self.audit(AuditEvent::ModelRequested, model, by, how).await;
    }

    /// The checks that decide whether this machine may hold the virtual IP. `stations` is that of the stations behind it.
    pub fn virtual_ip_checks(
        &self,
        cluster: &dyn Cluster,
        stations: Option<Result<(), String>>,
    ) -> Vec<Check> {
        let mut checks = vec![self.virtual_ip.check(self.config().virtual_ip.is_some())];
        checks.extend(stations.map(|outcome| Check::new("stations", outcome)));
        // A gateway that leaves is not ready, but keeps the address until its connections have ended.
        if !self.is_leaving() {
            let open = self.auth.is_open().map_err(|fault| fault.message);
            checks.push(Check::new("not-draining", open));
            checks.extend(cluster.checks());
            if self.tls.as_ref().is_some_and(|tls| tls.is_pending()) {
                checks.push(Check::new("https", Err("there is no HTTPS certificate yet".to_owned())));
            }
        }
        self.virtual_ip.note_outcome(
            checks.iter().all(|check| check.name == "stations" || !check.counts || check.failure.is_none()),
        );
        checks
    }

    fn stays(&self) -> Result<(), String> {
        self.auth.is_open().map_err(|fault| fault.message)?;
        if self.is_leaving() { Err("this gateway is shutting down".to_owned()) } else { Ok(()) }
    }

    /// When a change must be answered of what nodes serve. A large model takes longer to load than a caller waits for an
    /// inference: without a time of its own, a change has as much as the gateway gives anybody.
    pub fn change_deadline(&self, arrived: Instant, timeout: Option<Duration>) -> Instant {
        self.deadline(arrived, timeout.or(Some(Duration::MAX)))
    }

    /// When a request must be answered that came at `arrived` and names `timeout`.
    pub fn deadline(&self, arrived: Instant, timeout: Option<Duration>) -> Instant {
        let config = self.config();
        arrived + timeout.unwrap_or(config.deadline).min(config.deadline_max)
    }
}
