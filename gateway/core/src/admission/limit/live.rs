//! The gateway's current rate limits, shared by all its shards and replaced on reload.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use lineside_wire::KeyLimit;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Allowances, ClientKey, Cost, Demand, Exchange, Limiter, Limits, NameHasher, RateLimited};
use crate::{
    admission::{
        auth::{Caller, KeyRing},
        rejections::RejectionCounters,
    },
    config::{GatewayConfig, LiveConfig},
};

/// A bucket that is full sooner is not worth a write to the disk.
const SAVED_FROM: Duration = Duration::from_secs(60);

/// The state of a client's own rate limit, as it is kept across a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedBucket {
    id: [u8; 8],
    limit: KeyLimit,
    /// In seconds since 1970.
    full_at: u64,
}

/// Charges callers, and exchanges their usage with other gateways.
pub struct RateLimits {
    pub(super) config: LiveConfig,
    pub(super) limits: ArcSwap<Limits>,
    /// The clients with a policy, some of which have their own limiter.
    pub(super) keys: Arc<ArcSwap<KeyRing>>,
    /// Set while `cluster_limits` is on. No request takes this lock.
    pub(super) exchange: Mutex<Option<Exchange>>,
    pub(super) names: NameHasher,
    lookups: Limiter,
    rejections: Arc<RejectionCounters>,
}

impl RateLimits {
    pub(crate) fn new(
        config: LiveConfig,
        keys: Arc<ArcSwap<KeyRing>>,
        names: NameHasher,
        rejections: Arc<RejectionCounters>,
    ) -> Self {
        let limits = ArcSwap::from_pointee(Limits::new(&config.get(), None));
        Self {
            config,
            limits,
            keys,
            exchange: Mutex::default(),
            names,
            lookups: Limiter::for_lookups(),
            rejections,
        }
    }

    /// Applies `config`. Unchanged limits keep their buckets; changed ones start full.
    pub(crate) fn reload(&self, config: &GatewayConfig) {
        self.limits.store(Arc::new(Limits::new(config, Some(&self.limits.load()))));
    }

    /// Evicts the buckets that are full again.
    pub(crate) fn forget_idle(&self) {
        self.limits.load().forget_idle();
        self.lookups.forget_idle();
    }

    /// Charges a lookup to the bucket that `caller` has for those. Returns whether it had a token.
    pub fn charge_lookup(&self, caller: &Caller) -> bool {
        self.lookups.charge(caller.charged, 1).is_ok()
    }

    /// Charges `cost` to `caller`, and records the remaining quotas in `allowances`. Unknown models share one quota.
    ///
    /// # Errors
    /// A limit is exceeded.
    pub(crate) fn charge(
        &self,
        is_known_model: impl Fn(&str) -> bool,
        caller: &Caller,
        cost: Cost<'_>,
        allowances: &mut Allowances,
    ) -> Result<(), RateLimited> {
        if caller.charged == ClientKey::Paid {
            return Ok(());
        }
        let keys = caller.account.as_ref().map(|_| self.keys.load());
        let key_limiter = keys.as_ref().and_then(|keys| keys.limiter(caller.charged));
        let model_key = |name: &str, has_bucket: &dyn Fn(ClientKey) -> bool| {
            let key = ClientKey::Model(self.names.hash(name.as_bytes()));
            if has_bucket(key) || is_known_model(name) { key } else { ClientKey::OtherModels }
        };
        let batch = caller.batch.as_ref();
        let charged =
            self.limits.load().charge(caller.charged, key_limiter, batch, cost, model_key, allowances);
        charged.map_err(|limited| {
            self.rejections.limited(limited.limit);
            limited.with_jitter(rand::random())
        })
    }

    /// Returns whether `caller` could pay for a body of this length now, without charging it.
    pub(crate) fn admits_bytes(&self, caller: &Caller, bytes: u64) -> bool {
        let admits = |limiter: &Limiter| limiter.check(Demand::first(caller.charged, bytes)).is_ok();
        self.limits.load().bytes.as_deref().is_none_or(admits)
    }

    /// Records the remaining quota of `caller` in `allowances`, without charging it.
    pub fn report(&self, caller: &Caller, allowances: &mut Allowances) {
        let keys = self.keys.load();
        self.limits.load().report(caller.charged, keys.limiter(caller.charged), allowances);
    }

    /// Returns the buckets of clients with their own limit that take long to fill, for the next start.
    pub fn slow_buckets(&self, now_ms: u64) -> Vec<SavedBucket> {
        let keys = self.keys.load();
        let saved = keys.accounts().filter_map(|(client, account)| {
            let full_in = Some(keys.limiter(client)?.full_in(client)).filter(|time| *time >= SAVED_FROM)?;
            let full_at = (now_ms + full_in.as_millis() as u64).div_ceil(1000);
            Some(SavedBucket { id: account.id, limit: account.terms().policy.limit?, full_at })
        });
        saved.collect()
    }

    /// Empties the buckets as far as they were, unless their limit has changed since.
    pub fn restore(&self, saved: &[SavedBucket], now_ms: u64) {
        let keys = self.keys.load();
        for (client, account) in keys.accounts() {
            let limit = account.terms().policy.limit;
            let bucket = saved.iter().find(|bucket| bucket.id == account.id && Some(bucket.limit) == limit);
            if let Some((bucket, limiter)) = bucket.zip(keys.limiter(client)) {
                limiter.restore(client, Duration::from_secs(bucket.full_at.saturating_sub(now_ms / 1000)));
            }
        }
    }

    /// Returns the time after which every limit admits any request of a rejected `caller`.
    pub fn retry_after(&self, caller: &Caller) -> Duration {
        let keys = self.keys.load();
        self.limits.load().promise(caller.charged, keys.limiter(caller.charged), None, 0, None)
    }
}
