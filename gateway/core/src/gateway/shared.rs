//! The state that all shards of one gateway share.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::Guard;
use http::HeaderMap;
use lineside_certs::{AuditEvent, AuditLog, Clock};
use lineside_wire::{ModelName, NotReady, time::unix_ms};
use parking_lot::Mutex;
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
    transport::{
        body::MemoryBudget,
        shared_memory::{Access, Regions},
        tls::WebTls,
    },
    turns::Turns,
    usage::UsageLog,
};

/// The components of one gateway, shared by all its shards for HTTP and QUIC. No component refers back to this struct.
pub struct Shared {
    config: LiveConfig,
    /// Serialises reloads, since each carries over the counters of the previous one.
    reloading: Mutex<()>,
    /// The wall clock, which is never earlier than the build time.
    pub clock: Clock,
    /// The TLS configuration for HTTPS, which shares its ports with plain HTTP.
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
    pub usage: UsageLog,
    pub tracer: Arc<Tracer>,
    /// The last requests, which the web UI shows.
    pub recent: Recent,
    pub access_log: AccessLog,
    /// Set by the member that runs this gateway.
    pub audit_log: std::sync::OnceLock<AuditLog>,
    pub names: Arc<NodeNames>,
    /// The components that record or monitor predictions.
    pub observers: Observers,
    pub virtual_ip: VirtualIp,
    leaving: AtomicBool,
}

impl Shared {
    /// Creates the state for `config`, with every counter at zero.
    #[must_use]
    pub fn new(config: GatewayConfig) -> Arc<Self> {
        Self::with(config, None, Clock::system())
    }

    /// Like [`Self::new`], with an HTTPS certificate and the clock for key expiry.
    ///
    /// A member passes its own clock, which is never earlier than its last known time, so that a board that boots in
    /// 1970 does not accept an expired key.
    #[must_use]
    pub fn with(config: GatewayConfig, tls: Option<Arc<WebTls>>, clock: Clock) -> Arc<Self> {
        let (config, metrics) = (LiveConfig::new(config), Metrics::default());
        let node_names = Arc::<NodeNames>::default();
        let (names, rejections) = (NameHasher::new(config.clone()), || Arc::clone(&metrics.rejections));
        let auth = Auth::new(config.clone(), clock.clone(), names.clone(), rejections());
        let bodies = MemoryBudget::new(config.get().bodies_bytes_max);
        Arc::new(Self {
            limits: RateLimits::new(config.clone(), Arc::clone(&auth.keys), names, rejections()),
            capacity: Capacity::new(
                config.clone(),
                Arc::clone(&auth.keys),
                metrics.capacity.clone(),
                rejections(),
            ),
            routing: Routing::new(config.clone(), clock.clone()),
            tracer: Arc::new(Tracer::new(
                config.clone(),
                clock.clone(),
                Arc::clone(&node_names),
                metrics.spans_dropped.clone(),
            )),
            regions: Arc::default(),
            timeouts: Arc::default(),
            conversations: Conversations::default(),
            turns: Turns::default(),
            usage: UsageLog::default(),
            recent: Recent::default(),
            access_log: AccessLog::default(),
            audit_log: std::sync::OnceLock::new(),
            names: node_names,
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

    /// The current settings.
    pub fn config(&self) -> Guard<Arc<GatewayConfig>> {
        self.config.get()
    }

    /// Applies new settings to a running gateway. Unchanged rate limits keep their state, and changed ones are reset.
    ///
    /// Sockets, shards and the concurrency limit keep their initial values. The caller must change only what the
    /// settings table marks as reloadable.
    pub fn reload(&self, config: GatewayConfig) {
        let _guard = self.reloading.lock();
        self.limits.reload(&config);
        self.routing.reload(&config.routing);
        self.config.set(config);
    }

    /// Charges `cost` to `caller`, and records the remaining quotas in `left`. Unknown models share one quota.
    ///
    /// # Errors
    /// A rate limit is exceeded.
    pub fn charge(
        &self,
        cluster: &dyn Cluster,
        caller: &Caller,
        cost: Cost<'_>,
        left: &mut Allowances,
    ) -> Result<(), RateLimited> {
        self.limits.charge(|name| self.has_model(cluster, name), caller, cost, left)
    }

    /// Whether the cluster has a model of this name, or a route covers it.
    pub fn has_model(&self, cluster: &dyn Cluster, name: &str) -> bool {
        cluster.models().iter().any(|model| model.name.as_str() == name) || self.routing.covers(name)
    }

    /// The shared memory that a request from this address may use.
    pub fn shared_memory(&self, from: IpAddr, headers: &HeaderMap) -> Access {
        self.regions.access(&self.config(), from, headers)
    }

    /// The current time of the clock for key expiry, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        unix_ms(self.clock.now())
    }

    /// Evicts full rate limit buckets and expired turns.
    pub fn forget_idle(&self) {
        self.limits.forget_idle();
        self.auth.forget_idle();
        self.turns.forget_idle(Instant::now());
    }

    /// Starts draining: the gateway reports not ready, and rejects inferences over QUIC, whose clients fail over.
    ///
    /// HTTP is served for as long as the server runs. The server calls this itself at shutdown.
    pub fn leave(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// Checks whether the gateway accepts new work.
    pub fn ready(&self, cluster: &dyn Cluster) -> Result<(), NotReady> {
        self.check_not_draining().and_then(|()| cluster.ready())
    }

    /// Returns the individual readiness checks, beginning with the one for draining.
    pub fn checks(&self, cluster: &dyn Cluster) -> Vec<Check> {
        let mut checks = vec![Check::new("not-draining", self.check_not_draining())];
        checks.extend(cluster.checks());
        checks
    }

    /// Records a caller's change in the member's audit log.
    pub async fn audit(&self, event: AuditEvent, name: &str, by: &Caller, how: &str) {
        if let Some(log) = self.audit_log.get() {
            Box::pin(log.note(event, name, &by.to_string(), how)).await;
        }
    }

    /// Records a request to load or unload a model in the audit log.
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
        stations: Option<Result<(), NotReady>>,
    ) -> Vec<Check> {
        let mut checks = vec![self.virtual_ip.check(self.config().virtual_ip.is_some())];
        checks.extend(stations.map(|outcome| Check::new("stations", outcome)));
        // A draining gateway is not ready, but keeps the address until its connections have closed.
        if !self.is_leaving() {
            let open = self.auth.is_open().map_err(|fault| fault.message);
            checks.push(Check::new("not-draining", open.map_err(NotReady::Member)));
            checks.extend(cluster.checks());
            if self.config().needs_https() && self.tls.as_ref().is_some_and(|tls| tls.is_pending()) {
                checks.push(Check::new(
                    "https",
                    Err(NotReady::Member("there is no HTTPS certificate yet".to_owned())),
                ));
            }
        }
        self.virtual_ip.note_outcome(
            checks.iter().all(|check| check.name == "stations" || !check.counts || check.failure.is_none()),
        );
        checks
    }

    fn check_not_draining(&self) -> Result<(), NotReady> {
        self.auth.is_open().map_err(|fault| NotReady::Member(fault.message))?;
        if self.is_leaving() {
            Err(NotReady::Member("this gateway is shutting down".to_owned()))
        } else {
            Ok(())
        }
    }

    /// Returns the deadline for loading or unloading a model. A large model takes longer to load than an inference may
    /// take, so the default is the maximum timeout.
    pub fn change_deadline(&self, arrived: Instant, timeout: Option<Duration>) -> Instant {
        self.deadline(arrived, timeout.or(Some(Duration::MAX)))
    }

    /// Returns the deadline of a request, given its arrival and its own `timeout`.
    pub fn deadline(&self, arrived: Instant, timeout: Option<Duration>) -> Instant {
        let config = self.config();
        arrived + timeout.unwrap_or(config.deadline).min(config.deadline_max)
    }
}
