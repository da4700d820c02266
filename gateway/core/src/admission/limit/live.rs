//! The gateway's current rate limits, shared by all its shards and replaced on reload.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::{Allowances, ClientKey, Cost, Demand, Exchange, Limiter, Limits, NameHasher, RateLimited};
use crate::{
    admission::{
        auth::{Caller, KeyRing, Who},
        rejections::RejectionCounters,
    },
    config::{GatewayConfig, LiveConfig},
};

/// Charges callers, and exchanges their usage with other gateways.
pub struct RateLimits {
    pub(super) config: LiveConfig,
    pub(super) limits: ArcSwap<Limits>,
    /// The API keys, some of which have their own limiter.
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
        let keys;
        let key_limiter = match &caller.who {
            Who::Key(key) => {
                keys = self.keys.load();
                keys.limiter(*key.id)
            }
            Who::Anonymous(_) | Who::Certificate(_) | Who::Internal { .. } => None,
        };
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
        self.limits.load().report(caller.charged, limiter_of(&keys, caller), allowances);
    }

    /// Returns the time after which every limit admits any request of a rejected `caller`.
    pub fn retry_after(&self, caller: &Caller) -> Duration {
        let keys = self.keys.load();
        self.limits.load().promise(caller.charged, limiter_of(&keys, caller), None, 0, None)
    }
}

/// Returns the limiter of the caller's API key, if that has its own rate.
fn limiter_of<'a>(keys: &'a KeyRing, caller: &Caller) -> Option<&'a Limiter> {
    let Who::Key(key) = &caller.who else { return None };
    keys.limiter(*key.id)
}
