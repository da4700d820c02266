//! The current API keys, and the verification of a presented key.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use lineside_certs::WholeApiKey;
use lineside_wire::{ApiKey, KeyLimit};

use crate::admission::{limit::Limiter, results::ResultCounters};

/// Every key of the cluster, by its id.
#[derive(Default)]
pub struct KeyRing {
    /// Among a few keys, a search is cheaper than a hash.
    by_id: BTreeMap<[u8; 8], Entry>,
    /// The limiters of keys that have their own limit. Keys with equal limits share a limiter, with a bucket each.
    own: HashMap<KeyLimit, Arc<Limiter>>,
}

struct Entry {
    key: Arc<ApiKey>,
    own: Option<(KeyLimit, Arc<Limiter>)>,
    requests: Arc<ResultCounters>,
}

impl KeyRing {
    /// Creates a ring with these keys and their limits. Limiters and counters of `before` keep their state.
    pub fn new(keys: impl IntoIterator<Item = (ApiKey, Option<KeyLimit>)>, before: &Self) -> Self {
        let mut ring = Self::default();
        for (key, limit) in keys {
            let own = limit.map(|limit| {
                let new =
                    || before.own.get(&limit).cloned().unwrap_or_else(|| Limiter::for_key(limit).into());
                (limit, Arc::clone(ring.own.entry(limit).or_insert_with(new)))
            });
            let requests = before.requests(*key.id).cloned().unwrap_or_default();
            ring.by_id.insert(*key.id, Entry { key: Arc::new(key), own, requests });
        }
        ring
    }

    /// Returns the key that matches `text`, if it is valid at `now`, in seconds since 1970.
    pub fn find(&self, text: &[u8], now: u64) -> Option<Arc<ApiKey>> {
        let presented: WholeApiKey = std::str::from_utf8(text).ok()?.parse().ok()?;
        let known = &self.by_id.get(&presented.id().0)?.key;
        (presented.is(known) && !known.is_over(now)).then(|| Arc::clone(known))
    }

    /// The key with this id, if it is valid now.
    pub fn get(&self, id: [u8; 8], now: u64) -> Option<Arc<ApiKey>> {
        self.by_id.get(&id).map(|entry| &entry.key).filter(|key| !key.is_over(now)).cloned()
    }

    /// Whether a previously verified key is still valid.
    pub fn has(&self, key: &ApiKey, now: u64) -> bool {
        !key.is_over(now) && self.by_id.get(&*key.id).is_some_and(|known| known.key.hash == key.hash)
    }

    /// Returns the own limit of the key with this id, or `otherwise` if the ring lacks that key.
    pub(crate) fn limit(&self, id: [u8; 8], otherwise: Option<KeyLimit>) -> Option<KeyLimit> {
        self.by_id.get(&id).map_or(otherwise, |entry| entry.own.as_ref().map(|(limit, _)| *limit))
    }

    /// Returns the limiter of the key with this id, if it has its own. An open connection holds its key as it was, so
    /// only the id leads to the current limit.
    pub(crate) fn limiter(&self, id: [u8; 8]) -> Option<&Limiter> {
        self.by_id.get(&id)?.own.as_ref().map(|(_, limiter)| &**limiter)
    }

    pub(crate) fn limiters(&self) -> impl Iterator<Item = &Limiter> {
        self.own.values().map(Arc::as_ref)
    }

    /// Returns the request counters of the key with this id.
    pub(crate) fn requests(&self, id: [u8; 8]) -> Option<&Arc<ResultCounters>> {
        self.by_id.get(&id).map(|entry| &entry.requests)
    }

    /// Returns the id and the request counters of every key.
    pub(crate) fn all_requests(&self) -> impl Iterator<Item = ([u8; 8], &Arc<ResultCounters>)> {
        self.by_id.iter().map(|(id, entry)| (*id, &entry.requests))
    }

    pub fn forget_idle(&self) {
        self.limiters().for_each(Limiter::forget_idle);
    }
}
