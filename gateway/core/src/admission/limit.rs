//! Rate limits by client and by model. Pure but for the clock that governor is given.
//!
//! | limit | counts | by |
//! |---|---|---|
//! | `client` | requests and entries of batches | API key, certificate, name that nobody vouches for, else address |
//! | `client-bytes` | bytes of bodies | the same |
//! | `model` | inferences | model, of all clients together |
//! | `failed-keys` | API keys that were not valid | address |
//!
//! They are asked in this order, and none takes back what it let through: a request that its model's limit rejects has
//! cost its client one, and one that its client's limit rejects costs the model, which is everybody's, nothing.
//!
//! Nobody vouches for a name, so an address brings only so many that have a quota of their own ([`NAMES_PER_ADDRESS`]);
//! further ones share the quota of the address. Whoever invents names gets that many quotas and one, and no more. Keys of
//! the cluster are vouched for, and have their quota wherever they come from.
//!
//! With `gateway.cluster_limits`, the first three count for all gateways together: see `exchange`.

mod clients;
mod cluster;
mod exchange;
mod in_force;
mod names;
mod report;
mod shares;

use std::{net::IpAddr, num::NonZeroU32, sync::Arc, time::Duration};

use governor::{
    Quota, RateLimiter,
    clock::{Clock, Reference as _},
    middleware::StateInformationMiddleware,
};
use lineside_wire::NodeId;

use crate::config::GatewayConfig;
use clients::{Bucket, Charge, Clients};
use exchange::DELAY_MAX;
pub use exchange::EXCHANGE_INTERVAL;
pub(crate) use exchange::Exchange;
pub use in_force::RateLimits;
pub(crate) use names::NameHasher;
pub use report::{Allowances, Left, RateLimited};
pub use shares::Client;
pub(crate) use shares::{Overload, Shares};

/// Clients remembered at one time; further ones share one bucket until old ones are forgotten. About 10 MB.
const CLIENTS_MAX: usize = 100_000;

/// Names of one address that have a quota of their own: the programs on one machine, or the machines behind one router.
/// More lets one machine take more.
pub(crate) const NAMES_PER_ADDRESS: u32 = 16;

/// How often clients that have their full quota again are forgotten.
pub const FORGET_EVERY: Duration = Duration::from_secs(60);

/// Keys that are not valid, by address and minute: a program with an old key tries it more often than that, and need not
/// be heard each time.
const FAILED_KEYS_PER_MINUTE: NonZeroU32 = NonZeroU32::new(10).expect("not zero");

/// Longest that one large request holds its client back: a rate that is far too low shuts nobody out for a day.
const DEBT_MAX: Duration = Duration::from_secs(10 * 60);

/// Which limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Limit {
    Client,
    ClientBytes,
    Model,
    FailedKeys,
}

/// Who is charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientKey {
    /// Nobody any more: it was charged when it came.
    Paid,
    /// A name that nobody vouches for, by its hash, and where it is.
    Name { name: u64, address: u128 },
    /// An address, as [`machine_at`] tells it.
    Address(u128),
    /// A peer over QUIC or HTTPS, by its certificate.
    Peer(NodeId),
    /// An API key of the cluster, by its id.
    Key([u8; 8]),
    /// A model that the cluster has, by the hash of its name.
    Model(u64),
    /// All names that no model has.
    OtherModels,
}

/// Tokio's clock for governor, so that quotas and timeouts follow the same time.
#[derive(Clone, Copy, Debug)]
pub struct TokioClock;

impl Clock for TokioClock {
    type Instant = std::time::Instant;

    fn now(&self) -> Self::Instant {
        tokio::time::Instant::now().into_std()
    }
}

/// Limits each client to a rate with a burst.
pub struct Limiter<C: Clock = TokioClock> {
    limit: Limit,
    limiter: RateLimiter<Charge, Clients, C, StateInformationMiddleware>,
    clients: Clients,
    quota: Quota,
    clock: C,
    /// From which governor counts time, or a moment later.
    start: C::Instant,
}

impl<C: Clock> std::fmt::Debug for Limiter<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Limiter")
            .field("limit", &self.limit)
            .field("quota", &self.quota)
            .finish_non_exhaustive()
    }
}

impl Limiter {
    /// One with a rate a second; without a burst, a second's worth can come at once.
    pub fn new(limit: Limit, rate: NonZeroU32, burst: Option<NonZeroU32>) -> Self {
        Self::with_clock(limit, quota(rate, burst), CLIENTS_MAX, TokioClock)
    }

    /// The one for keys that are not valid.
    pub(crate) fn of_failed_keys() -> Self {
        let quota = Quota::per_minute(FAILED_KEYS_PER_MINUTE);
        Self::with_clock(Limit::FailedKeys, quota, CLIENTS_MAX, TokioClock)
    }
}

/// What a rate and a burst allow.
fn quota(rate: NonZeroU32, burst: Option<NonZeroU32>) -> Quota {
    Quota::per_second(rate).allow_burst(burst.unwrap_or(rate))
}

impl<C: Clock + Clone> Limiter<C> {
    fn with_clock(limit: Limit, quota: Quota, clients_max: usize, clock: C) -> Self {
        let clients = Clients::new(clients_max);
        let limiter = RateLimiter::new(quota, clients.clone(), clock.clone());
        Self { limit, limiter, clients, quota, start: clock.now(), clock }
    }

    /// Charges so many at once, all or none of them.
    ///
    /// More than fit into the burst are let through when the client has its full quota, and it then waits until it would
    /// have had the rest, too: otherwise what is larger than the burst could never be asked.
    pub fn charge(&self, client: ClientKey, count: u64) -> Result<Left, RateLimited> {
        let burst = self.quota.burst_size();
        let at_once = u32::try_from(count).unwrap_or(u32::MAX).min(burst.get());
        let Some(at_once) = NonZeroU32::new(at_once) else { return Ok(Left::all(self.limit, self.quota)) };
        let checked =
            self.limiter.check_key_n(&Charge { client, count }, at_once).expect("no more than the burst");
        let snapshot = checked.map_err(|refused| {
            RateLimited::new(self.limit, self.quota, refused.wait_time_from(self.clock.now()))
        })?;
        let interval = self.quota.replenish_interval();
        let beyond = count.saturating_sub(u64::from(burst.get()));
        let debt = u32::try_from(beyond).map_or(DEBT_MAX, |beyond| interval.saturating_mul(beyond));
        let debt = debt.min(DEBT_MAX);
        if !debt.is_zero() {
            self.clients.owe(client, debt);
        }
        Ok(Left::new(self.limit, self.quota, snapshot.remaining_burst_capacity(), debt))
    }

    /// Forgets clients that have their full quota again.
    pub fn forget_idle(&self) {
        self.limiter.retain_recent();
    }

    /// Charges a cluster bucket with what some gateway has admitted within the last `age`.
    fn subtract(&self, bucket: Bucket, count: u64, age: Duration) {
        let cost = self.time_for(count).saturating_sub(age.saturating_sub(DELAY_MAX));
        let ahead_max = self.time_for(self.quota.burst_size().get().into()) + DEBT_MAX + DELAY_MAX;
        let now = Duration::from(self.clock.now().duration_since(self.start));
        self.clients.charge_cluster(bucket, |full_at| (full_at.max(now) + cost).min(now + ahead_max));
    }

    /// The time in which the rate allows so many. Like governor, it takes a nanosecond for each at least.
    fn time_for(&self, count: u64) -> Duration {
        let each = u64::try_from(self.quota.replenish_interval().as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(each.max(1).saturating_mul(count))
    }
}

/// The limits of one gateway. Those whose rates do not change are carried over into the next ones.
pub struct Limits<C: Clock = TokioClock> {
    client: Option<Arc<Limiter<C>>>,
    bytes: Option<Arc<Limiter<C>>>,
    model: Option<Arc<Limiter<C>>>,
}

impl Limits {
    /// Those of `config`; limits that are the same `before` keep their counts.
    pub fn new(config: &GatewayConfig, before: Option<&Self>) -> Self {
        let made = |limit, rate, burst, before: Option<&Arc<Limiter>>| {
            let rate = NonZeroU32::new(rate)?;
            match before.filter(|before| before.quota == quota(rate, burst)) {
                Some(same) => Some(Arc::clone(same)),
                None => Some(Arc::new(Limiter::new(limit, rate, burst))),
            }
        };
        let before =
            |which: fn(&Self) -> &Option<Arc<Limiter>>| before.and_then(|before| which(before).as_ref());
        Self {
            client: made(
                Limit::Client,
                config.rate_per_second,
                NonZeroU32::new(config.burst),
                before(|limits| &limits.client),
            ),
            bytes: made(Limit::ClientBytes, config.bytes_per_second, None, before(|limits| &limits.bytes)),
            model: made(Limit::Model, config.model_rate_per_second, None, before(|limits| &limits.model)),
        }
    }
}

impl<C: Clock + Clone> Limits<C> {
    /// Charges what something costs. `own` is the client's own limit in the place of everybody's. `model` gives who is
    /// charged for a model's name, and can ask which models have a bucket already. What came of each limit is written
    /// down in `left`.
    pub fn charge(
        &self,
        client: ClientKey,
        own: Option<&Limiter<C>>,
        cost: Cost<'_>,
        model: impl FnOnce(&str, &dyn Fn(ClientKey) -> bool) -> ClientKey,
        left: &mut Allowances,
    ) -> Result<(), RateLimited> {
        if let Some(limiter) = own.or(self.client.as_deref())
            && cost.calls > 0
        {
            left.note(limiter.charge(client, cost.calls.into()))?;
        }
        if let Some(limiter) = &self.bytes
            && cost.bytes > 0
        {
            left.note(limiter.charge(client, cost.bytes))?;
        }
        if let (Some(limiter), Some(name)) = (&self.model, cost.model) {
            let key = model(name, &|key| limiter.clients.has(key));
            left.note(limiter.charge(key, 1))?;
        }
        Ok(())
    }

    pub fn forget_idle(&self) {
        self.all().for_each(Limiter::forget_idle);
    }

    fn all(&self) -> impl Iterator<Item = &Limiter<C>> {
        [&self.client, &self.bytes, &self.model].into_iter().filter_map(Option::as_deref)
    }

    fn get(&self, limit: Limit) -> Option<&Limiter<C>> {
        self.all().find(|limiter| limiter.limit == limit)
    }
}

/// What tells machines apart: an address, IPv6 by its /64, which is what one machine gets.
pub(crate) fn machine_at(address: IpAddr) -> u128 {
    match address.to_canonical() {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits() >> 64 << 64,
    }
}

/// What a request costs its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost<'a> {
    /// Calls in it: entries of a batch. 0 for what has been paid but for its bytes and its model.
    pub calls: u32,
    /// Bytes of its body.
    pub bytes: u64,
    /// The model that it runs, where it runs one: charged one inference, whatever `calls` is.
    pub model: Option<&'a str>,
}

impl Cost<'_> {
    /// One call whose body is not read yet.
    pub const ONE: Self = Self { calls: 1, bytes: 0, model: None };
}

#[cfg(test)]
mod tests;
