//! The rate limits in force, for all of a gateway's shards.

use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;

use super::{Allowances, ClientKey, Cost, Exchange, Limits, NameHasher, RateLimited};
use crate::{
    admission::{
        auth::{Caller, KeyRing, Who},
        rejections::RejectionCounters,
    },
    config::{GatewayConfig, LiveConfig},
};

/// Charges callers, and exchanges their use with other gateways.
pub struct RateLimits {
    pub(super) config: LiveConfig,
    pub(super) limits: ArcSwap<Limits>,
    /// Some have a limit of their own.
    pub(super) keys: Arc<ArcSwap<KeyRing>>,
    /// Set while `cluster_limits` is on. No request takes this lock.
    pub(super) exchange: Mutex<Option<Exchange>>,
    pub(super) names: NameHasher,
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
        Self { config, limits, keys, exchange: Mutex::default(), names, rejections }
    }

    /// Counts continue where a limit has not changed, and start again where it has.
    pub(crate) fn reload(&self, config: &GatewayConfig) {
        self.limits.store(Arc::new(Limits::new(config, Some(&self.limits.load()))));
    }

    /// Forgets clients that have their full quotas again.
    pub(crate) fn forget_idle(&self) {
        self.limits.load().forget_idle();
    }

    /// Charges a cost to a caller, and notes in `left` what remains. Models that are not `known` share one quota.
    ///
    /// # Errors
    /// It comes too soon, by the limit that is named.
    pub(crate) fn charge(
        &self,
        known: impl Fn(&str) -> bool,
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
        let model = |name: &str, has: &dyn Fn(ClientKey) -> bool| {
            let key = ClientKey::Model(self.names.hash(name.as_bytes()));
            if has(key) || known(name) { key } else { ClientKey::OtherModels }
        };
        let charged = self.limits.load().charge(caller.charged, own, cost, model, left);
        charged.map_err(|limited| {
            self.rejections.limited(limited.limit);
            limited.spread(rand::random())
        })
    }
}
