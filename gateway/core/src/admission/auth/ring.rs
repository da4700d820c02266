//! The current API keys and certificates with a policy, and the verification of a presented key.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use lineside_certs::{ListedClient, WholeApiKey};
use lineside_wire::{ApiKey, KeyLimit, NodeId, Priority};

use super::account::{Account, Terms};
use crate::admission::{
    limit::{ClientKey, Limiter},
    quota::Quotas,
    results::ResultCounters,
};

/// Every client of the cluster that has a policy, by its id.
#[derive(Default)]
pub struct KeyRing {
    /// Among a few keys, a search is cheaper than a hash.
    by_id: BTreeMap<[u8; 8], Entry>,
    /// The limiters of clients that have their own limit. Those with equal limits share a limiter, with a bucket each.
    own: HashMap<KeyLimit, Arc<Limiter>>,
}

struct Entry {
    client: ClientKey,
    /// The key with each of its secrets, the newest first.
    keys: Vec<Arc<ApiKey>>,
    account: Arc<Account>,
    own: Option<(KeyLimit, Arc<Limiter>)>,
    requests: Arc<ResultCounters>,
}

impl KeyRing {
    /// Creates a ring with these clients. The accounts of `before` get their new policies, and its limiters and counters
    /// keep their state.
    pub(crate) fn new(
        clients: impl IntoIterator<Item = ListedClient>,
        before: &Self,
        quotas: &Quotas,
    ) -> Self {
        let mut ring = Self::default();
        for ListedClient { id, name, policy, keys, holder } in clients {
            let own = policy.limit.map(|limit| {
                let new =
                    || before.own.get(&limit).cloned().unwrap_or_else(|| Limiter::for_key(limit).into());
                (limit, Arc::clone(ring.own.entry(limit).or_insert_with(new)))
            });
            let terms = Terms { quotas: quotas.of(id, &policy.quotas), policy };
            let (account, requests) = match before.by_id.get(&id) {
                Some(Entry { account, requests, .. }) => {
                    account.update(terms);
                    (Arc::clone(account), Arc::clone(requests))
                }
                None => (Account::new(id, name, terms), Arc::default()),
            };
            let (client, keys) =
                (holder.map_or(ClientKey::Key(id), ClientKey::Peer), keys.into_iter().map(Arc::new));
            ring.by_id.insert(id, Entry { client, keys: keys.collect(), account, own, requests });
        }
        ring
    }

    /// Returns the key that matches `text` with its account, if it is valid at `now`, in seconds since 1970.
    pub fn find(&self, text: &[u8], now: u64) -> Option<(Arc<ApiKey>, Arc<Account>)> {
        let presented: WholeApiKey = std::str::from_utf8(text).ok()?.parse().ok()?;
        let entry = self.by_id.get(&presented.id().0)?;
        let key = entry.keys.iter().find(|known| !known.is_over(now) && presented.is(known))?;
        Some((Arc::clone(key), Arc::clone(&entry.account)))
    }

    /// The key with this id and its account, if it is valid now.
    pub fn get(&self, id: [u8; 8], now: u64) -> Option<(Arc<ApiKey>, Arc<Account>)> {
        let entry = self.by_id.get(&id)?;
        let key = entry.keys.first().filter(|key| !key.is_over(now))?;
        Some((Arc::clone(key), Arc::clone(&entry.account)))
    }

    /// Whether a previously verified secret is still valid.
    pub fn has(&self, key: &ApiKey, now: u64) -> bool {
        let is_valid = |known: &Arc<ApiKey>| known.hash == key.hash && !known.is_over(now);
        self.by_id.get(&*key.id).is_some_and(|entry| entry.keys.iter().any(is_valid))
    }

    /// The account of a certificate's holder, if it has a policy.
    pub(super) fn of_holder(&self, node: NodeId) -> Option<Arc<Account>> {
        self.entry(ClientKey::Peer(node)).map(|entry| Arc::clone(&entry.account))
    }

    /// Returns every account, with the key under which it is charged.
    pub fn accounts(&self) -> impl Iterator<Item = (ClientKey, &Account)> {
        self.by_id.values().map(|entry| (entry.client, &*entry.account))
    }

    pub(crate) fn priority(&self, client: ClientKey) -> Priority {
        self.entry(client).map(|entry| entry.account.terms().policy.priority).unwrap_or_default()
    }

    /// Returns the limiter of a client, if it has its own.
    pub(crate) fn limiter(&self, client: ClientKey) -> Option<&Limiter> {
        self.entry(client)?.own.as_ref().map(|(_, limiter)| &**limiter)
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
        let keys = self.by_id.iter().filter(|(_, entry)| !entry.keys.is_empty());
        keys.map(|(id, entry)| (*id, &entry.requests))
    }

    pub fn forget_idle(&self) {
        self.limiters().for_each(Limiter::forget_idle);
    }

    fn entry(&self, client: ClientKey) -> Option<&Entry> {
        let id = match client {
            ClientKey::Key(id) => id,
            ClientKey::Peer(node) => node.client_id(),
            _ => return None,
        };
        self.by_id.get(&id).filter(|entry| entry.client == client)
    }
}
