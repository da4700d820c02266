//! Rate limits per client and per model, using the `governor` crate's GCRA (generic cell rate algorithm). Pure except
//! for governor's clock.
//!
//! | Limit | Counts | Keyed by |
//! |---|---|---|
//! | `client` | requests, batch entries and items | API key, certificate, or else address and unverified name |
//! | `client-bytes` | body bytes | the same |
//! | `model` | inferences | model, across all clients |
//! | `failed-keys` | invalid API keys | address |
//!
//! The first three are charged in this order, without refunds. A request that the model's limit rejects still counts
//! for its client, and one that the client's limit rejects uses none of the model's shared quota.
//!
//! **A lone client that honours `Retry-After` is admitted.** A request is charged in stages, as its head, its body and
//! its items are read. Each stage is decided on the cost so far, as if the earlier ones had taken nothing: it needs
//! that many tokens, or a full bucket if they exceed the burst. The wait of a rejection covers all three limits.
//!
//! A request can be rejected before its items are counted, since the body of a client without tokens is not read. Only
//! the wait for a full bucket would suit every cost, and it would stall each small request for `burst / rate`. So the
//! wait is for one token, and the rest is *waived*: the client's next request needs one token, and pays off the others.
//!
//! An *unverified name* is a key that a client presents but the cluster did not issue. It counts only together with
//! its address. Clients can invent names, so only [`NAMES_PER_ADDRESS`] per address get their own quota, and the rest
//! share the address's. [`CLIENTS_PER_NETWORK`] does the same for IPv6 addresses. An API key of the cluster has its own
//! quota at any address.
//!
//! With `gateway.cluster_limits`, the first three limits apply to all gateways together: see `exchange`.

mod batch;
mod cluster;
mod exchange;
mod live;
mod names;
mod report;
mod shares;
mod store;

use std::{net::IpAddr, num::NonZeroU32, sync::Arc, time::Duration};

use governor::{
    Quota, RateLimiter,
    clock::{Clock, Reference as _},
    middleware::StateInformationMiddleware,
};
use lineside_wire::{KeyLimit, NodeId};

use crate::config::GatewayConfig;
pub(crate) use batch::Batch;
use exchange::DELAY_MAX;
pub use exchange::EXCHANGE_INTERVAL;
pub(crate) use exchange::Exchange;
pub use live::{RateLimits, SavedBucket};
pub(crate) use names::NameHasher;
pub use report::{Allowance, Allowances, RateLimited};
pub use shares::Client;
pub(crate) use shares::{Overload, Shares};
use store::{Bucket, BucketStore, Charge};

/// Maximum number of buckets per limiter, about 10 MB. Further clients share one bucket until idle ones are evicted.
const CLIENTS_MAX: usize = 100_000;

/// Unverified names per address that get their own quota, for the programs on one machine or the machines behind one
/// router. A larger value lets one machine take more.
pub(crate) const NAMES_PER_ADDRESS: u32 = 16;

/// Addresses and unverified names per IPv6 /64 that get their own quota; the rest share one. The machines of a LAN share
/// a /64, but one machine can also use any address in it. A larger value lets that machine take more.
const CLIENTS_PER_NETWORK: u32 = 256;

/// Interval at which full buckets are evicted.
pub const FORGET_EVERY: Duration = Duration::from_secs(60);

/// Invalid API keys allowed per address and minute. A program with a stale key retries more often, and is throttled.
const FAILED_KEYS_PER_MINUTE: NonZeroU32 = NonZeroU32::new(10).expect("not zero");

/// Maximum debt that reports of other gateways can cause, so that a faulty one cannot block a client for ever.
const DEBT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The kind of a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Limit {
    Client,
    ClientBytes,
    Model,
    FailedKeys,
}

/// The client or model that a request is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientKey {
    /// Exempt: the request was already charged on arrival.
    Paid,
    /// The hash of an unverified name with the client's address, and that address.
    Name { name: u64, address: u128 },
    /// An address, as normalised by [`machine_key`].
    Address(u128),
    /// A peer over QUIC or HTTPS, by its certificate.
    Peer(NodeId),
    /// An API key of the cluster, by its id.
    Key([u8; 8]),
    /// A model that the cluster has, by the hash of its name.
    Model(u64),
    /// All unknown model names together.
    OtherModels,
}

impl ClientKey {
    /// Identifies the client's share of a busy link. Clients whose numbers collide use one share.
    pub(crate) const fn link_share(self) -> u64 {
        let wide = match self {
            // Clients can invent names, so those of one address have at most 16 shares.
            Self::Name { name, address } => address ^ ((1 + name as u128 % 16) << 56),
            Self::Address(address) => address,
            Self::Peer(node) => u128::from_le_bytes(*node.as_bytes()),
            Self::Key(id) => u64::from_le_bytes(id) as u128,
            Self::Paid | Self::Model(_) | Self::OtherModels => 0,
        };
        (wide >> 64) as u64 ^ wide as u64
    }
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
    limiter: RateLimiter<Charge, BucketStore, C, StateInformationMiddleware>,
    store: BucketStore,
    quota: Quota,
    clock: C,
    /// The origin of governor's timestamps, or slightly later.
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
    /// Creates a limiter of `rate` tokens per second. The burst defaults to one second's tokens.
    pub fn new(limit: Limit, rate: NonZeroU32, burst: Option<NonZeroU32>) -> Self {
        Self::with_clock(limit, quota(rate, burst), CLIENTS_MAX, TokioClock)
    }

    /// Creates the limiter for clients with this limit of their own.
    pub(crate) fn for_key(limit: KeyLimit) -> Self {
        let quota = Quota::with_period(limit.rate.interval().max(Duration::from_nanos(1)));
        let quota = quota.expect("the period is not zero").allow_burst(limit.burst_size());
        Self::with_clock(Limit::Client, quota, CLIENTS_MAX, TokioClock)
    }

    /// Creates the limiter for invalid API keys.
    pub(crate) fn for_failed_keys() -> Self {
        let quota = Quota::per_minute(FAILED_KEYS_PER_MINUTE);
        Self::with_clock(Limit::FailedKeys, quota, CLIENTS_MAX, TokioClock)
    }

    /// Creates the limiter of what a client library looks up for its own bookkeeping.
    pub(crate) fn for_lookups() -> Self {
        Self::with_clock(Limit::Client, LOOKUPS, CLIENTS_MAX, TokioClock)
    }
}

/// The lookups that a client may make beside its own rate.
const LOOKUPS: Quota =
    Quota::per_second(NonZeroU32::new(2).unwrap()).allow_burst(NonZeroU32::new(20).unwrap());

fn quota(rate: NonZeroU32, burst: Option<NonZeroU32>) -> Quota {
    Quota::per_second(rate).allow_burst(burst.unwrap_or(rate))
}

/// Returns the quota for a rate of the settings, which may be fractional; `None` for 0.
fn quota_of_setting(rate: f64, burst: Option<NonZeroU32>) -> Option<Quota> {
    let one_second = NonZeroU32::new(rate.ceil() as u32)?;
    if rate.fract() == 0.0 {
        return Some(quota(one_second, burst));
    }
    let interval = Duration::try_from_secs_f64(rate.recip()).ok()?;
    Some(Quota::with_period(interval)?.allow_burst(burst.unwrap_or(one_second)))
}

/// The tokens that one stage of a request needs from a bucket.
#[derive(Clone, Copy)]
struct Demand {
    client: ClientKey,
    count: u64,
    /// The tokens that the request's earlier stages took from the same bucket.
    paid: u64,
}

impl Demand {
    const fn first(client: ClientKey, count: u64) -> Self {
        Self { client, count, paid: 0 }
    }

    const fn total(self) -> u64 {
        self.paid.saturating_add(self.count)
    }
}

impl<C: Clock + Clone> Limiter<C> {
    fn with_clock(limit: Limit, quota: Quota, clients_max: usize, clock: C) -> Self {
        let store = BucketStore::new(clients_max);
        let limiter = RateLimiter::new(quota, store.clone(), clock.clone());
        Self { limit, limiter, store, quota, start: clock.now(), clock }
    }

    /// Charges `count` tokens, all or none.
    ///
    /// A charge larger than the burst could never pass plain GCRA. It is admitted when the bucket is full, and the
    /// excess becomes a debt that delays the client's next request.
    pub fn charge(&self, client: ClientKey, count: u64) -> Result<Allowance, RateLimited> {
        if count == 0 {
            return Ok(Allowance::full(self.limit, self.quota));
        }
        self.take(Demand::first(client, count))
    }

    fn take(&self, demand: Demand) -> Result<Allowance, RateLimited> {
        let (granted, remaining) = self.decide(demand, Some(demand.count))?;
        let unpaid = demand.total() - demand.paid.max(granted.into());
        if unpaid > 0 {
            self.store.add_debt(demand.client, self.replenish_time(unpaid));
        }
        let excess = demand.total().saturating_sub(granted.into());
        let debt = self.replenish_time(excess.saturating_sub(remaining.into()));
        let remaining = remaining.saturating_sub(u32::try_from(excess).unwrap_or(u32::MAX));
        Ok(Allowance::new(self.limit, self.quota, remaining, debt))
    }

    /// Like [`Self::take`], but leaves the tokens in the bucket.
    fn check(&self, demand: Demand) -> Result<Allowance, RateLimited> {
        let (granted, remaining) = self.decide(demand, None)?;
        Ok(Allowance::new(self.limit, self.quota, granted + remaining, Duration::ZERO))
    }

    /// Checks the request's cost so far with governor, up to the burst. Returns the tokens granted and remaining.
    fn decide(&self, demand: Demand, count: Option<u64>) -> Result<(u32, u32), RateLimited> {
        let charge = Charge { client: demand.client, count, paid: self.replenish_time(demand.paid) };
        let check_tokens = |tokens: NonZeroU32| match self
            .limiter
            .check_key_n(&charge, tokens)
            .expect("no more than the burst")
        {
            Ok(snapshot) => Ok((tokens.get(), snapshot.remaining_burst_capacity())),
            Err(not_until) => {
                Err(RateLimited::new(self.limit, self.quota, not_until.wait_time_from(self.clock.now())))
            }
        };
        let total =
            NonZeroU32::new(u32::try_from(demand.total()).unwrap_or(u32::MAX)).unwrap_or(NonZeroU32::MIN);
        let tokens = total.min(self.quota.burst_size());
        match check_tokens(tokens) {
            Err(_) if tokens.get() > 1 && self.store.is_waived(demand.client, demand.paid == 0) => {
                check_tokens(NonZeroU32::MIN)
            }
            decision => decision,
        }
    }

    /// Returns the time until `client` is admitted with a cost of `count`, or with any if `is_waived`. Later reports do
    /// not extend it.
    fn promise(&self, client: ClientKey, count: u64, is_waived: bool) -> Duration {
        self.store.promise(client, is_waived);
        self.check(Demand::first(client, count)).err().map_or(Duration::ZERO, |limited| limited.wait)
    }

    /// Evicts the buckets that are full again.
    pub fn forget_idle(&self) {
        self.limiter.retain_recent();
    }

    /// Returns the time until the bucket of `client` is full.
    fn full_in(&self, client: ClientKey) -> Duration {
        self.store.full_at(client).saturating_sub(self.elapsed())
    }

    /// Sets the time until the bucket of `client` is full, within what a wrong clock could not make worse.
    fn restore(&self, client: ClientKey, full_in: Duration) {
        let longest = self.replenish_time(self.quota.burst_size().get().into()) + DEBT_MAX;
        self.store.set_full_at(client, self.elapsed() + full_in.min(longest));
    }

    fn elapsed(&self) -> Duration {
        self.clock.now().duration_since(self.start).into()
    }

    /// Charges a cluster bucket with `count` tokens that a gateway admitted within the last `age`.
    fn charge_cluster(&self, bucket: Bucket, count: u64, age: Duration) {
        // Usage that may be older than `DELAY_MAX` is discounted by what was replenished in the excess time.
        let cost = self.replenish_time(count).saturating_sub(age.saturating_sub(DELAY_MAX));
        let ahead_max = self.replenish_time(self.quota.burst_size().get().into()) + DEBT_MAX + DELAY_MAX;
        let now = self.elapsed();
        self.store.charge_cluster(bucket, |full_at| (full_at.max(now) + cost).min(now + ahead_max));
    }

    /// Returns the time to replenish `count` tokens. As in governor, each takes at least a nanosecond.
    fn replenish_time(&self, count: u64) -> Duration {
        let interval_ns = u64::try_from(self.quota.replenish_interval().as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(interval_ns.max(1).saturating_mul(count))
    }
}

/// The limiters of one gateway configuration.
pub struct Limits<C: Clock = TokioClock> {
    client: Option<Arc<Limiter<C>>>,
    bytes: Option<Arc<Limiter<C>>>,
    model: Option<Arc<Limiter<C>>>,
}

impl Limits {
    /// Creates the limiters of `config`, reusing those of `previous` whose quota is unchanged.
    pub fn new(config: &GatewayConfig, previous: Option<&Self>) -> Self {
        let reuse_or_new = |limit, rate, burst, previous: Option<&Arc<Limiter>>| {
            let quota = quota_of_setting(rate, burst)?;
            match previous.filter(|previous| previous.quota == quota) {
                Some(same) => Some(Arc::clone(same)),
                None => Some(Arc::new(Limiter::with_clock(limit, quota, CLIENTS_MAX, TokioClock))),
            }
        };
        Self {
            client: reuse_or_new(
                Limit::Client,
                config.client_rate(),
                NonZeroU32::new(config.burst),
                previous.and_then(|limits| limits.client.as_ref()),
            ),
            bytes: reuse_or_new(
                Limit::ClientBytes,
                f64::from(config.bytes_per_second),
                None,
                previous.and_then(|limits| limits.bytes.as_ref()),
            ),
            model: reuse_or_new(
                Limit::Model,
                config.model_rate(),
                None,
                previous.and_then(|limits| limits.model.as_ref()),
            ),
        }
    }
}

impl<C: Clock + Clone> Limits<C> {
    /// Charges `cost` to each limit in turn, and records the remaining quotas in `allowances`.
    ///
    /// `key_limiter` replaces the default `client` limiter. `model_key` maps a model name to its key; its second
    /// argument tests whether a key already has a bucket.
    pub(crate) fn charge(
        &self,
        client: ClientKey,
        key_limiter: Option<&Limiter<C>>,
        batch: Option<&Batch>,
        cost: Cost<'_>,
        model_key: impl FnOnce(&str, &dyn Fn(ClientKey) -> bool) -> ClientKey,
        allowances: &mut Allowances,
    ) -> Result<(), RateLimited> {
        let client_limiter = key_limiter.or(self.client.as_deref());
        if client_limiter.is_none() && self.bytes.is_none() && self.model.is_none() {
            return Ok(());
        }
        // Items without a call belong to one that was charged on arrival.
        let paid = batch.map_or(u64::from(cost.calls == 0), |batch| batch.paid(client));
        let calls = Demand { client, count: u64::from(cost.calls) + u64::from(cost.items), paid };
        let model = self.model.as_deref().zip(cost.model).map(|(limiter, name)| {
            let key = model_key(name, &|key| limiter.store.contains(key));
            (limiter, Demand { client: key, count: 1, paid: batch.map_or(0, |batch| batch.paid(key)) })
        });
        let all = [
            client_limiter.map(|limiter| (limiter, calls)),
            self.bytes.as_deref().map(|limiter| (limiter, Demand::first(client, cost.bytes))),
            model,
        ];
        let demands = || all.iter().flatten().filter(|(_, demand)| demand.count > 0);
        let has_items = cost.items > 0;
        let with_wait = |limited: RateLimited| {
            let (known_calls, model) =
                (has_items.then_some(calls.total()), model.map(|(_, demand)| demand.client));
            limited.at_least(self.promise(client, key_limiter, known_calls, cost.bytes, model))
        };
        // There are no refunds, so items are charged only if no later limit rejects them.
        if has_items
            && let Some(limited) = demands().find_map(|(limiter, demand)| limiter.check(*demand).err())
        {
            return allowances.note(Err(limited)).map_err(with_wait);
        }
        for (limiter, demand) in demands() {
            allowances.note(limiter.take(*demand)).map_err(with_wait)?;
            if let Some(batch) = batch.filter(|_| limiter.limit != Limit::ClientBytes) {
                batch.add(demand.client, demand.count);
            }
        }
        Ok(())
    }

    /// Returns the time after which every limit admits the request of `client` that was just rejected.
    ///
    /// Without `calls`, all but one are waived. `bytes` is 0 while the body is not known, which may then need the whole
    /// bucket: one second's worth. Without `model`, the request may name any.
    fn promise(
        &self,
        client: ClientKey,
        key_limiter: Option<&Limiter<C>>,
        calls: Option<u64>,
        bytes: u64,
        model: Option<ClientKey>,
    ) -> Duration {
        let (is_waived, bytes) = (calls.is_none(), if bytes == 0 { u64::MAX } else { bytes });
        let client_limiter = key_limiter.or(self.client.as_deref());
        let waits = [
            client_limiter.map(|limiter| limiter.promise(client, calls.unwrap_or(1), is_waived)),
            self.bytes.as_deref().map(|limiter| limiter.promise(client, bytes, false)),
            self.model.as_deref().map(|limiter| {
                limiter.promise(
                    model.unwrap_or_else(|| limiter.store.promise_models(is_waived)),
                    1,
                    is_waived,
                )
            }),
        ];
        waits.into_iter().flatten().max().unwrap_or_default()
    }

    /// Records what is left of the `client` limit, if there is one, without charging it.
    fn report(&self, client: ClientKey, key_limiter: Option<&Limiter<C>>, allowances: &mut Allowances) {
        if let Some(limiter) = key_limiter.or(self.client.as_deref()) {
            let _only_reported = allowances.note(limiter.check(Demand::first(client, 1)));
        }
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

/// Returns the key of a machine's quota. It is the whole address, because the machines of a LAN share one IPv6 /64.
pub(crate) fn machine_key(address: IpAddr) -> u128 {
    match address.to_canonical() {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Returns the key for the addresses that one machine can own: an IPv4 address, or an IPv6 /64.
pub(crate) fn network_key(machine_key: u128) -> u128 {
    if machine_key >> 64 == 0 { machine_key } else { machine_key >> 64 << 64 }
}

/// Returns the [`network_key`] of an address.
pub(crate) fn address_key(address: IpAddr) -> u128 {
    network_key(machine_key(address))
}

/// What a request costs its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost<'a> {
    /// Number of calls. 0 if the request's call was charged on arrival.
    pub calls: u32,
    /// Texts, documents or generations beyond the first, each of which counts as a call.
    pub items: u32,
    /// Length of the body.
    pub bytes: u64,
    /// The model to run, if any. It is charged one inference regardless of `items`.
    pub model: Option<&'a str>,
}

impl Cost<'_> {
    /// One call whose body is not read yet.
    pub const ONE: Self = Self { calls: 1, items: 0, bytes: 0, model: None };

    /// A body or a message, without its calls.
    pub const fn of_bytes(bytes: u64) -> Self {
        Self { calls: 0, items: 0, bytes, model: None }
    }
}

#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod tests;
