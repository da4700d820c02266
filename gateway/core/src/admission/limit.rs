//! Rate limits per client and per model, by GCRA (generic cell rate algorithm). Pure except for the clock.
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
//! **A lone client that waits as long as it is told is admitted.** A request is charged in stages, as its head, its body
//! and its items are read, and can be rejected before its cost is known. Two rules make the wait true all the same:
//!
//! - A request needs one token of `client` and of `model`. Whatever else it costs there can become a debt, which delays
//!   the next request.
//! - The wait of a rejection covers all three limits, with the worst case for what is not known yet.
//!
//! An *unverified name* is a key that a client presents but the cluster did not issue. It counts only together with
//! its address. Clients can invent names, so only [`NAMES_PER_ADDRESS`] per address get their own quota, and the rest
//! share the address's. An API key of the cluster has its own quota at any address.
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
    Quota,
    clock::{Clock, Reference as _},
};
use lineside_wire::NodeId;

use crate::config::GatewayConfig;
pub(crate) use batch::Batch;
use exchange::DELAY_MAX;
pub use exchange::EXCHANGE_INTERVAL;
pub(crate) use exchange::Exchange;
pub use live::RateLimits;
pub(crate) use names::NameHasher;
pub use report::{Allowance, Allowances, RateLimited};
pub use shares::Client;
pub(crate) use shares::{Overload, Shares};
use store::{Bucket, BucketStore};

#[deprecated(note = "renamed to `Allowance`")]
#[doc(hidden)]
pub type Left = Allowance;

/// Maximum number of buckets per limiter, about 10 MB. Further clients share one bucket until idle ones are evicted.
const CLIENTS_MAX: usize = 100_000;

/// Unverified names per address that get their own quota, for the programs on one machine or the machines behind one
/// router. A larger value lets one machine take more.
pub(crate) const NAMES_PER_ADDRESS: u32 = 16;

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

/// Tokio's clock, so that quotas and timeouts follow the same time.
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
    store: BucketStore,
    quota: Quota,
    clock: C,
    /// The origin of the store's timestamps.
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

    /// Creates the limiter for invalid API keys.
    pub(crate) fn for_failed_keys() -> Self {
        let quota = Quota::per_minute(FAILED_KEYS_PER_MINUTE);
        Self::with_clock(Limit::FailedKeys, quota, CLIENTS_MAX, TokioClock)
    }
}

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

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl<C: Clock + Clone> Limiter<C> {
    fn with_clock(limit: Limit, quota: Quota, clients_max: usize, clock: C) -> Self {
        Self { limit, store: BucketStore::new(clients_max), quota, start: clock.now(), clock }
    }

    /// Charges `count` tokens, all or none.
    ///
    /// A charge larger than the burst could never pass plain GCRA. It is admitted when the bucket is full, and the
    /// excess becomes a debt that delays the client's next request.
    pub fn charge(&self, client: ClientKey, count: u64) -> Result<Allowance, RateLimited> {
        if count == 0 {
            return Ok(Allowance::full(self.limit, self.quota));
        }
        self.charge_if(client, count, count, 0)
    }

    /// Charges `count` tokens if the bucket holds `required`, not counting the `paid` ones that the same request took.
    ///
    /// Each stage of a request is checked, so that requests that arrive together cannot all run into debt.
    fn charge_if(
        &self,
        client: ClientKey,
        count: u64,
        required: u64,
        paid: u64,
    ) -> Result<Allowance, RateLimited> {
        let now = self.now();
        let decide = |full_at: u64| {
            let wait = self.wait(full_at.saturating_sub(self.replenish_ns(paid)), required, now);
            wait.is_zero().then(|| full_at.max(now).saturating_add(self.replenish_ns(count)))
        };
        match self.store.charge(client, count, paid == 0, decide) {
            Ok(full_at) => Ok(self.allowance(full_at, now)),
            Err(full_at) => Err(RateLimited::new(self.limit, self.quota, self.wait(full_at, required, now))),
        }
    }

    /// Returns the time until a bucket holds `required` tokens, or is full if that is more than the burst.
    fn wait(&self, full_at: u64, required: u64, now: u64) -> Duration {
        let spare = self.replenish_ns(self.burst().saturating_sub(required));
        Duration::from_nanos(full_at.saturating_sub(now).saturating_sub(spare))
    }

    /// Returns the time until `client`, or else every client, has `required` tokens. Later reports do not extend it.
    fn promise(&self, client: Option<ClientKey>, required: u64) -> Duration {
        let full_at = client.map_or_else(|| self.store.promise_all(), |client| self.store.promise(client));
        self.wait(full_at, required, self.now())
    }

    fn allowance(&self, full_at: u64, now: u64) -> Allowance {
        let (used, capacity) = (full_at.saturating_sub(now), self.replenish_ns(self.burst()));
        let remaining =
            u32::try_from(capacity.saturating_sub(used) / self.replenish_ns(1)).unwrap_or(u32::MAX);
        Allowance::new(self.limit, self.quota, remaining, Duration::from_nanos(used.saturating_sub(capacity)))
    }

    /// Evicts the buckets that are full again.
    pub fn forget_idle(&self) {
        self.store.forget_full(self.now());
    }

    /// Charges a cluster bucket with `count` tokens that a gateway admitted within the last `age`.
    fn charge_cluster(&self, bucket: Bucket, count: u64, age: Duration) {
        // Usage that may be older than `DELAY_MAX` is discounted by what was replenished in the excess time.
        let cost = self.replenish_ns(count).saturating_sub(nanoseconds(age.saturating_sub(DELAY_MAX)));
        let ahead_max = nanoseconds(self.replenish_time(self.burst()) + DEBT_MAX + DELAY_MAX);
        let now = self.now();
        let latest = now.saturating_add(ahead_max);
        self.store.charge_cluster(bucket, |full_at| full_at.max(now).saturating_add(cost).min(latest));
    }

    fn replenish_time(&self, count: u64) -> Duration {
        Duration::from_nanos(self.replenish_ns(count))
    }

    /// Returns the time to replenish `count` tokens. Each takes at least a nanosecond.
    fn replenish_ns(&self, count: u64) -> u64 {
        nanoseconds(self.quota.replenish_interval()).max(1).saturating_mul(count)
    }

    fn burst(&self) -> u64 {
        self.quota.burst_size().get().into()
    }

    /// Returns the nanoseconds since [`Self::start`].
    fn now(&self) -> u64 {
        self.clock.now().duration_since(self.start).as_u64()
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
                config.rate_per_second,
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
                config.model_rate_per_second,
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
        let model = self.model.as_deref().zip(cost.model);
        let model =
            model.map(|(limiter, name)| (limiter, model_key(name, &|key| limiter.store.contains(key))));
        let overdraw = |limiter: &Limiter<C>, key: ClientKey, count: u64, paid: u64| match batch {
            Some(batch) => batch.charge(key, count, |paid| limiter.charge_if(key, count, 1, paid)),
            None => limiter.charge_if(key, count, 1, paid),
        };
        let with_wait = |limited: RateLimited| {
            limited.at_least(self.promise(client, key_limiter, cost.bytes, model.map(|(_, key)| key)))
        };
        if let Some(limiter) = key_limiter.or(self.client.as_deref())
            && (cost.calls > 0 || cost.items > 0)
        {
            // Items without a call belong to one that was charged on arrival.
            let (count, paid) = (u64::from(cost.calls) + u64::from(cost.items), u64::from(cost.calls == 0));
            allowances.note(overdraw(limiter, client, count, paid)).map_err(with_wait)?;
        }
        if let Some(limiter) = &self.bytes
            && cost.bytes > 0
        {
            allowances.note(limiter.charge(client, cost.bytes)).map_err(with_wait)?;
        }
        if let Some((limiter, key)) = model {
            allowances.note(overdraw(limiter, key, 1, 0)).map_err(with_wait)?;
        }
        Ok(())
    }

    /// Returns the time after which every limit admits a request of `client`.
    ///
    /// `bytes` is 0 while the body is not known, which may then need the whole bucket: one second's worth. Without
    /// `model`, the request may name any.
    fn promise(
        &self,
        client: ClientKey,
        key_limiter: Option<&Limiter<C>>,
        bytes: u64,
        model: Option<ClientKey>,
    ) -> Duration {
        let bytes = if bytes == 0 { u64::MAX } else { bytes };
        let waits = [
            key_limiter.or(self.client.as_deref()).map(|limiter| limiter.promise(Some(client), 1)),
            self.bytes.as_deref().map(|limiter| limiter.promise(Some(client), bytes)),
            self.model.as_deref().map(|limiter| limiter.promise(model, 1)),
        ];
        waits.into_iter().flatten().max().unwrap_or_default()
    }

    /// Returns what is left of the `client` limit, if there is one, without charging it.
    fn allowance(&self, client: ClientKey, key_limiter: Option<&Limiter<C>>) -> Option<Allowance> {
        let limiter = key_limiter.or(self.client.as_deref())?;
        Some(limiter.allowance(limiter.store.full_at(client), limiter.now()))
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
