//! What all shards of one gateway have together: settings, keys, limits and counters.

use std::{
    collections::{HashMap, hash_map::RandomState},
    hash::BuildHasher as _,
    net::IpAddr,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use arc_swap::{ArcSwap, Guard};
use lineside_certs::Clock;
use lineside_wire::{ApiKey, Executed, Fault, FaultCode, ModelName};
use tokio::{sync::watch, time::Instant};

use crate::{
    auth::{Caller, Cost, KeyRing, Logins, Who},
    body::MemoryBudget,
    cluster::Cluster,
    config::GatewayConfig,
    health::Check,
    inference::Conversations,
    limit::{
        Allowances, Client, ClientKey, Exchange, Limiter, Limits, Overload, RateLimited, Shares, machine_at,
    },
    metrics::{Metrics, RequestCounts},
    observe::Observers,
    recent::Recent,
    routing::Routing,
    shared_memory::Regions,
    timeouts::Timeouts,
    tls::WebTls,
    trace::Tracer,
};

/// Time beyond a call's deadline in which the pool's own answer, which knows more, may still come.
pub(crate) const GRACE: Duration = Duration::from_millis(250);

/// When to come again while the gateway's places are taken: most requests take less, so that some are free by then.
const CROWDED_RETRY_MS: u64 = 500;

/// How much later than they must clients are told to come at most, as a share of their wait: those who were refused at
/// once do not come back at once.
const SPREAD: f64 = 0.5;

/// Waits beyond this are not stretched further.
const SPREAD_MAX: Duration = Duration::from_secs(10);

/// Settings, keys, limits and counters of one gateway: over all its shards, HTTP and QUIC together.
pub struct Shared {
    config: ArcSwap<GatewayConfig>,
    pub(crate) limits: ArcSwap<Limits>,
    /// Use that is exchanged with other gateways, while `cluster_limits` is on. No request takes this lock.
    pub(crate) exchange: Mutex<Option<Exchange>>,
    /// What HTTPS is served with, on the same ports as plain HTTP.
    pub tls: Option<Arc<WebTls>>,
    /// One reload after the other: each carries over the counts of the one before.
    reloading: Mutex<()>,
    pub keys: ArcSwap<KeyRing>,
    /// Keys of this process alone, for the web UI.
    pub(crate) login: Logins,
    /// Tries with keys that are not valid.
    pub(crate) failed_keys: Limiter,
    /// This process's own secret, under which names of outsiders are counted.
    pub names: RandomState,
    /// By which keys end: not before this software was built.
    pub clock: Clock,
    pub metrics: Metrics,
    /// The last requests, which the web UI shows.
    pub recent: Recent,
    /// Whoever keeps or watches predictions.
    pub observers: Observers,
    pub tracer: Tracer,
    pub routing: Routing,
    pub timeouts: Timeouts,
    pub bodies: Arc<MemoryBudget>,
    /// Memory that programs on this machine share with the gateway.
    pub regions: Arc<Regions>,
    /// Who wrote the last answers of conversations.
    pub(crate) conversations: Conversations,
    in_flight: Shares,
    connections: AtomicUsize,
    /// Connections by address: as many entries as there are connections, at most. Taken when one comes or goes.
    by_address: Mutex<HashMap<u128, usize>>,
    leaving: AtomicBool,
    /// Counts the lists of keys; 0 before the first.
    pub keys_changed: watch::Sender<u64>,
    /// Why no request is served any more.
    shut: OnceLock<&'static str>,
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
        Arc::new(Self {
            limits: ArcSwap::from_pointee(Limits::new(&config, None)),
            exchange: Mutex::default(),
            tls,
            reloading: Mutex::default(),
            keys: ArcSwap::default(),
            login: Logins::default(),
            failed_keys: Limiter::of_failed_keys(),
            names: RandomState::new(),
            clock,
            metrics: Metrics::default(),

            recent: Recent::default(),
            observers: Observers::default(),
            tracer: Tracer::default(),
            routing: Routing::new(&config.routing),
            timeouts: Timeouts::default(),
            bodies: MemoryBudget::new(config.bodies_bytes_max),
            regions: Arc::default(),
            conversations: Conversations::default(),
            in_flight: Shares::of(config.in_flight_max),
            connections: AtomicUsize::new(0),
            by_address: Mutex::default(),
            leaving: AtomicBool::new(false),

            keys_changed: watch::Sender::new(0),
            shut: OnceLock::new(),
            config: ArcSwap::from_pointee(config),
        })
    }

    /// Puts other keys in force, at once and for every connection, those that are open too. A key that has a limit of its
    /// own keeps its count while that limit stays the same.
    ///
    /// Whoever runs a gateway gives it the keys of the trust list at its start, and again whenever another list is in force:
    /// `shared.set_keys(trust.keys().to_vec())`, with [`Trust::keys`](lineside_certs::Trust::keys). Until then no key is
    /// valid. A list that is taken in time makes a revocation reach every gateway within five seconds.
    pub fn set_keys(&self, keys: Vec<ApiKey>) {
        let _one_at_a_time = self.reloading.lock().unwrap_or_else(PoisonError::into_inner);
        let next = KeyRing::new(keys, &self.keys.load());
        self.keys.store(Arc::new(next));
        self.keys_changed.send_modify(|changes| *changes += 1);
    }

    /// Returns the requests of each model by route, since the start.
    pub fn request_counts(&self) -> Vec<(ModelName, Vec<RequestCounts>)> {
        self.metrics.request_counts()
    }

    /// The settings that are in force now.
    pub fn config(&self) -> Guard<Arc<GatewayConfig>> {
        self.config.load()
    }

    /// Puts other settings in force while the gateway is open. Sockets, shards and the places for requests stay those of
    /// the start: whoever calls this changes only what the table of settings says a running member takes over. Counts of
    /// the limits go on where a limit has not changed, and begin anew where it has.
    pub fn reload(&self, config: GatewayConfig) {
        let _one_at_a_time = self.reloading.lock().unwrap_or_else(PoisonError::into_inner);
        let limits = Limits::new(&config, Some(&self.limits.load()));
        self.limits.store(Arc::new(limits));
        self.routing.reload(&config.routing);
        self.config.store(Arc::new(config));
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
        if caller.charged == ClientKey::Paid {
            return Ok(());
        }
        let keys;
        let own = match &caller.who {
            Who::Key(key) => {
                keys = self.keys.load();
                keys.limit_of(key)
            }
            Who::Anonymous | Who::Certificate(_) | Who::Internal { .. } => None,
        };
        let known = |name: &str| {
            cluster.models().iter().any(|model| model.name.as_str() == name) || self.routing.covers(name)
        };
        let model = |name: &str, has: &dyn Fn(ClientKey) -> bool| {
            let key = ClientKey::Model(self.name_hash(name.as_bytes()));
            if has(key) || known(name) { key } else { ClientKey::OtherModels }
        };
        let charged = self.limits.load().charge(caller.charged, own, cost, model, left);
        charged.map_err(|limited| {
            self.metrics.limited(limited.limit);
            limited.spread(rand::random())
        })
    }

    /// The time by which keys end, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        let since = self.clock.now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Forgets clients that have their full quotas again.
    pub fn forget_idle(&self) {
        self.limits.load().forget_idle();
        self.keys.load().forget_idle();
        self.failed_keys.forget_idle();
    }

    /// From now on this gateway says that it is not ready, and refuses inferences over QUIC, whose clients then go
    /// elsewhere. HTTP is answered as long as there is a server. The server does this itself at its shutdown.
    pub fn leave(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// From now on every request is refused for this reason, over HTTP and QUIC, until the process ends: the cluster
    /// has taken this member out, and what it answers is nobody's word. Health and metrics still answer.
    pub fn shut(&self, why: &'static str) {
        let _the_first_reason_stays = self.shut.set(why);
    }

    pub fn is_open(&self) -> Result<(), Fault> {
        self.shut.get().map_or(Ok(()), |why| Err(Fault::new(FaultCode::Draining, *why)))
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

    fn stays(&self) -> Result<(), String> {
        match self.shut.get() {
            Some(why) => Err((*why).to_owned()),
            None if self.is_leaving() => Err("this gateway is leaving".to_owned()),
            None => Ok(()),
        }
    }

    /// Takes a permit for one request of this client.
    ///
    /// # Errors
    /// `BUSY`, at once: there is none.
    pub fn enter(self: &Arc<Self>, client: ClientKey) -> Result<Permit, Fault> {
        let client = self.sharer(client);
        self.in_flight.enter(client).map_err(|crowded| self.crowded(crowded))?;
        self.metrics.in_flight.inc();
        Ok(Permit { shared: Arc::clone(self), client })
    }

    fn give_back(&self, client: Client) {
        self.in_flight.leave(client);
        self.metrics.in_flight.dec();
    }

    /// Says "busy" to a request whose body would be read in vain. It takes no place yet: a slow body holds up nobody.
    pub fn has_room(&self, client: ClientKey) -> Result<(), Fault> {
        if self.in_flight.is_free_for_all() {
            return Ok(());
        }
        self.in_flight.has_room(self.sharer(client)).map_err(|crowded| self.crowded(crowded))
    }

    /// Whose share of the places a client's requests have. For a name answers the address that it comes from.
    fn sharer(&self, client: ClientKey) -> Client {
        let own = self.names.hash_one(client);
        let account = match client {
            ClientKey::Name { address, .. } => self.names.hash_one(ClientKey::Address(address)),
            _ => own,
        };
        Client::of(own, account)
    }

    fn crowded(&self, crowded: Overload) -> Fault {
        self.metrics.crowded(crowded);
        let max = self.config().in_flight_max;
        let text = match crowded {
            Overload::Full => {
                format!(
                    "the gateway is at its limit of {max} concurrent requests (in_flight_max); try again \
                     shortly"
                )
            }
            Overload::Share(own) => format!(
                "the gateway has {own} requests of yours in flight, and reserves the rest of its {max} slots \
                 (in_flight_max) for other clients; wait for responses before you send more"
            ),
        };
        Fault::new(FaultCode::Busy, text).retry_after_ms(spread(CROWDED_RETRY_MS, rand::random()))
    }

    /// A place for one connection from this address.
    ///
    /// # Errors
    /// There is none; the text says which setting allows no more.
    pub fn connect(self: &Arc<Self>, from: IpAddr) -> Result<Connection, &'static str> {
        let from = machine_at(from);
        let mut by_address = self.by_address.lock().unwrap_or_else(PoisonError::into_inner);
        let of_address = by_address.get(&from).copied().unwrap_or_default();
        let config = self.config();
        if config.connections_per_address_max <= of_address {
            return Err("your address has reached its connection limit (connections_per_address_max)");
        }
        if !take(&self.connections, config.connections_max) {
            return Err("the gateway has reached its connection limit (connections_max)");
        }
        by_address.insert(from, of_address + 1);
        self.metrics.connections.inc();
        Ok(Connection { shared: Arc::clone(self), from })
    }

    fn disconnect(&self, from: u128) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
        self.metrics.connections.dec();
        let mut by_address = self.by_address.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = by_address.get_mut(&from) {
            *count -= 1;
            if *count == 0 {
                by_address.remove(&from);
            }
        }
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

/// Waits for what every node is asked.
///
/// # Errors
/// Those of `asked`; or it is late, and those nodes that were told go on.
pub async fn in_time<T>(
    deadline: Instant,
    asked: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    // The cluster keeps the deadline; this only makes sure that no defect there can hold a caller for ever.
    tokio::time::timeout_at(deadline + GRACE, asked).await.unwrap_or_else(|_| {
        let text = "the call timed out before every node had responded; the nodes that received it continue";
        Err(Fault::new(FaultCode::DeadlineExceededRunning, text))
    })
}

/// The shorter of two limits that a client may have named.
pub fn shorter(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

/// The fault of a gateway that has no room for an answer: the model has run all the same.
pub fn has_run(fault: Fault) -> Fault {
    Fault { executed: Executed::Yes, ..fault }
}

fn take(taken: &AtomicUsize, max: usize) -> bool {
    let add = |count: usize| (count < max).then_some(count + 1);
    taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
}

/// Somewhat later than this, by chance from 0 to 1: at most as much as [`SPREAD`] says.
pub(crate) fn spread(wait_ms: u64, chance: f64) -> u64 {
    let wait = Duration::from_millis(wait_ms);
    let told = wait + wait.min(SPREAD_MAX).mul_f64(SPREAD * chance.clamp(0.0, 1.0));
    u64::try_from(told.as_millis()).unwrap_or(u64::MAX).max(1)
}

/// One of the gateway's `in_flight_max` requests, given back when dropped.
pub struct Permit {
    shared: Arc<Shared>,
    client: Client,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shared.give_back(self.client);
    }
}

/// One connection's place, free again when dropped.
pub struct Connection {
    shared: Arc<Shared>,
    from: u128,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.disconnect(self.from);
    }
}
