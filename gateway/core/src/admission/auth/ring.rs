//! The current API keys, and the verification of a presented key.

use std::{collections::HashMap, num::NonZeroU32, sync::Arc};

use lineside_certs::WholeApiKey;
use lineside_wire::ApiKey;

use crate::admission::limit::{Limit, Limiter};

/// A rate and a burst.
type Quota = (NonZeroU32, Option<NonZeroU32>);

/// Every key of the cluster, by its id.
#[derive(Default)]
pub struct KeyRing {
    by_id: HashMap<[u8; 8], Arc<ApiKey>>,
    /// The limiters of keys that have their own limit. Keys with equal quotas share a limiter, with a bucket each.
    own: HashMap<Quota, Arc<Limiter>>,
}

/// Returns the key's own quota, if it has one.
fn quota_of(key: &ApiKey) -> Option<Quota> {
    Some((NonZeroU32::new(key.rate?)?, key.burst.and_then(NonZeroU32::new)))
}

impl KeyRing {
    /// Creates a ring with these keys. Limiters that `before` already has keep their state.
    pub fn new(keys: Vec<ApiKey>, before: &Self) -> Self {
        let mut own = HashMap::new();
        for quota in keys.iter().filter_map(quota_of) {
            own.entry(quota).or_insert_with(|| match before.own.get(&quota) {
                Some(same) => Arc::clone(same),
                None => Arc::new(Limiter::new(Limit::Client, quota.0, quota.1)),
            });
        }
        let by_id = keys.into_iter().map(|key| (*key.id, Arc::new(key))).collect();
        Self { by_id, own }
    }

    /// Returns the key that matches `text`, if it is valid at `now`, in seconds since 1970.
    pub fn find(&self, text: &[u8], now: u64) -> Option<Arc<ApiKey>> {
        let presented: WholeApiKey = std::str::from_utf8(text).ok()?.parse().ok()?;
        let known = self.by_id.get(&presented.id().0)?;
        (presented.is(known) && !known.is_over(now)).then(|| Arc::clone(known))
    }

    /// The key with this id, if it is valid now.
    pub fn get(&self, id: [u8; 8], now: u64) -> Option<Arc<ApiKey>> {
        self.by_id.get(&id).filter(|key| !key.is_over(now)).cloned()
    }

    /// Whether a previously verified key is still valid.
    pub fn has(&self, key: &ApiKey, now: u64) -> bool {
        !key.is_over(now) && self.by_id.get(&*key.id).is_some_and(|known| known.hash == key.hash)
    }

    /// Returns the key's own limiter, if it has one.
    pub(crate) fn limit_of(&self, key: &ApiKey) -> Option<&Limiter> {
        self.own.get(&quota_of(key)?).map(|limiter| &**limiter)
    }

    /// Returns the limiter of the key with this id, if it has its own.
    pub(crate) fn limit_of_id(&self, id: [u8; 8]) -> Option<&Limiter> {
        self.limit_of(self.by_id.get(&id)?)
    }

    pub(crate) fn limiters(&self) -> impl Iterator<Item = &Limiter> {
        self.own.values().map(Arc::as_ref)
    }

    pub fn forget_idle(&self) {
        self.limiters().for_each(Limiter::forget_idle);
    }
}
