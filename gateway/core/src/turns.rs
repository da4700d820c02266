//! Earlier turns of conversations, which a later request of the same caller can name by id. In memory only.
//!
//! When the store is full, the least recently used turn of the largest client is evicted, so no client can displace the
//! conversations of one that holds less. A client's single items count separately from its conversations.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use lineside_jobs::Owner;
use parking_lot::{Mutex, MutexGuard};
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::admission::{auth::Caller, limit::address_key};

/// Maximum total size of all turns, in bytes. Clients store by default, so a small board must be able to spare it.
const BYTES_MAX: usize = 64 << 20;

/// How long a turn is kept after its last use: a conversation survives a night.
const IDLE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The memory overhead of a turn and of an item beyond their JSON: ids, map entries and allocations.
const TURN_OVERHEAD_BYTES: usize = 512;
const ITEM_OVERHEAD_BYTES: usize = 32;

/// The content stored under an id: one item of a conversation, or all items up to a response.
#[derive(Debug)]
pub struct Turn {
    pub items: Vec<Box<RawValue>>,
    /// Whether a request that uses the turn must stay in the cluster.
    pub is_local_only: bool,
}

impl Turn {
    /// Returns the turn's size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        let items: usize = self.items.iter().map(|item| item.get().len() + ITEM_OVERHEAD_BYTES).sum();
        items + TURN_OVERHEAD_BYTES
    }
}

/// The caller of a turn.
#[derive(Clone, Copy, Debug)]
pub struct TurnOwner {
    owner: Owner,
    /// The [`address_key`] of a caller without a key, which can invent any number of names and of IPv6 addresses.
    network: Option<u128>,
}

/// Identifies a share of the store. Eviction takes from the largest share.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct ShareKey {
    /// A verified owner, or else a network.
    owner: Option<Owner>,
    network: Option<u128>,
    /// Each response copies its conversation. Those copies must not displace the small items of an application's other users.
    is_item: bool,
}

impl TurnOwner {
    pub fn of(caller: &Caller) -> Self {
        let owner = caller.owner();
        Self { owner, network: (!owner.is_verified()).then(|| address_key(caller.address)) }
    }
}

/// The turns of all shards of a gateway.
#[derive(Default)]
pub struct Turns(Mutex<Store>);

#[derive(Default)]
struct Store {
    entries: HashMap<String, Entry>,
    shares: HashMap<ShareKey, Share>,
    bytes: usize,
}

struct Entry {
    turn: Arc<Turn>,
    owner: TurnOwner,
    bytes: usize,
    used: Instant,
}

#[derive(Default)]
struct Share {
    bytes: usize,
    /// The ids of the share's entries, least recently used first.
    by_use: BTreeSet<(Instant, String)>,
}

impl Turns {
    /// Stores a turn, and evicts others to make room.
    pub fn insert(&self, owner: TurnOwner, id: String, turn: Turn, now: Instant) {
        let entry = Entry { bytes: turn.bytes(), turn: Arc::new(turn), owner, used: now };
        let mut store = self.lock();
        store.add(id, entry);
        while store.bytes > BYTES_MAX {
            let largest = store.shares.values().max_by_key(|share| share.bytes);
            let Some((_, id)) = largest.and_then(|share| share.by_use.first()).cloned() else { break };
            store.remove(&id);
        }
    }

    /// Returns a turn of this caller, and marks it as used. Another caller's turn is treated as unknown.
    pub fn get(&self, owner: TurnOwner, id: &str, now: Instant) -> Option<Arc<Turn>> {
        let mut store = self.lock();
        store.entries.get(id).filter(|entry| entry.owner.owner == owner.owner && entry.is_fresh(now))?;
        let entry = store.remove(id)?;
        let turn = Arc::clone(&entry.turn);
        store.add(id.to_owned(), Entry { used: now, ..entry });
        Some(turn)
    }

    /// Frees the turns that have expired.
    pub(crate) fn forget_idle(&self, now: Instant) {
        let mut store = self.lock();
        let expired = store.entries.iter().filter(|(_, entry)| !entry.is_fresh(now));
        let expired: Vec<_> = expired.map(|(id, _)| id.clone()).collect();
        for id in &expired {
            store.remove(id);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Store> {
        self.0.lock()
    }
}

impl Entry {
    fn is_fresh(&self, now: Instant) -> bool {
        now < self.used + IDLE_MAX
    }

    fn share(&self) -> ShareKey {
        let TurnOwner { owner, network } = self.owner;
        let owner = network.is_none().then_some(owner);
        ShareKey { owner, network, is_item: self.turn.items.len() == 1 }
    }
}

impl Store {
    fn add(&mut self, id: String, entry: Entry) {
        self.remove(&id);
        let share = self.shares.entry(entry.share()).or_default();
        share.by_use.insert((entry.used, id.clone()));
        share.bytes += entry.bytes;
        self.bytes += entry.bytes;
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: &str) -> Option<Entry> {
        let (id, entry) = self.entries.remove_entry(id)?;
        self.bytes -= entry.bytes;
        let share = self.shares.get_mut(&entry.share()).expect("every entry is in its share");
        share.by_use.remove(&(entry.used, id));
        share.bytes -= entry.bytes;
        if share.by_use.is_empty() {
            self.shares.remove(&entry.share());
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use http::HeaderMap;

    use super::*;
    use crate::{
        admission::auth::Origin,
        config::{GatewayConfig, KeysMode},
        gateway::shared::Shared,
        transport::headers::API_KEY,
    };

    const SECOND: Duration = Duration::from_secs(1);

    fn anonymous(host: u8, name: Option<u64>) -> TurnOwner {
        anonymous_at(Ipv4Addr::new(127, 0, 0, host).into(), name)
    }

    fn anonymous_at(address: IpAddr, name: Option<u64>) -> TurnOwner {
        let shared = Shared::new(GatewayConfig { keys: KeysMode::Optional, ..GatewayConfig::default() });
        let headers = HeaderMap::from_iter(name.map(|name| (API_KEY, name.into())));
        TurnOwner::of(&shared.auth.caller(&Origin { address, certificate: None }, &headers).unwrap())
    }

    fn turn(bytes: usize) -> Turn {
        let item = RawValue::from_string(format!("\"{}\"", "a".repeat(bytes))).unwrap();
        Turn { items: vec![item], is_local_only: false }
    }

    #[test]
    fn without_a_valid_key_a_caller_is_its_address_and_its_name() {
        let (turns, now) = (Turns::default(), Instant::now());
        turns.insert(anonymous(1, None), "plain".to_owned(), turn(1), now);
        turns.insert(anonymous(1, Some(7)), "named".to_owned(), turn(1), now);
        let job = Caller::internal(Owner::Loopback, false);
        for (reader, expected) in [
            (anonymous(1, None), [true, false]),
            (anonymous(2, None), [false, false]),
            (anonymous(1, Some(7)), [false, true]),
            (anonymous(2, Some(7)), [false, false]),
            (anonymous(1, Some(8)), [false, false]),
            (TurnOwner::of(&job), [true, false]),
        ] {
            assert_eq!(
                ["plain", "named"].map(|id| turns.get(reader, id, now).is_some()),
                expected,
                "{reader:?}"
            );
        }
    }

    #[test]
    fn a_turn_expires_after_its_last_use_and_leaves_nothing() {
        let (turns, owner, start) = (Turns::default(), anonymous(1, None), Instant::now());
        for id in ["used", "idle"] {
            turns.insert(owner, id.to_owned(), turn(1), start);
        }
        assert!(turns.get(owner, "used", start + SECOND).is_some());
        assert!(turns.get(owner, "idle", start + IDLE_MAX).is_none());
        turns.forget_idle(start + IDLE_MAX);
        assert_eq!(turns.lock().entries.keys().collect::<Vec<_>>(), ["used"]);

        turns.forget_idle(start + IDLE_MAX + SECOND);
        let store = turns.lock();
        assert_eq!((store.entries.len(), store.shares.len(), store.bytes), (0, 0, 0));
    }

    #[test]
    fn a_client_that_fills_the_store_evicts_its_own_unused_turns_under_whatever_names() {
        let (turns, mut now) = (Turns::default(), Instant::now());
        let (quiet, busy, large) = (anonymous(1, None), anonymous(2, Some(0)), turn(BYTES_MAX / 16));
        let copy = || Turn { items: large.items.clone(), is_local_only: false };
        for id in ["quiet", "quiet too"] {
            turns.insert(quiet, id.to_owned(), copy(), now);
        }
        turns.insert(busy, "used".to_owned(), turn(1), now);
        for name in 0..20 {
            now += SECOND;
            turns.insert(anonymous(2, Some(name)), name.to_string(), copy(), now);
            assert!(turns.get(busy, "used", now).is_some() && turns.lock().bytes <= BYTES_MAX);
        }
        assert!(
            turns.get(busy, "0", now).is_none() && turns.get(anonymous(2, Some(19)), "19", now).is_some()
        );
        assert!(["quiet", "quiet too"].iter().all(|id| turns.get(quiet, id, now).is_some()));
    }

    #[test]
    fn copies_of_a_long_conversation_do_not_evict_the_same_clients_items() {
        let (turns, owner, mut now) = (Turns::default(), anonymous(1, None), Instant::now());
        turns.insert(owner, "item".to_owned(), turn(1), now);
        let items = [turn(BYTES_MAX / 16).items, turn(1).items].concat();
        for id in 0..20 {
            now += SECOND;
            turns.insert(owner, id.to_string(), Turn { items: items.clone(), is_local_only: false }, now);
        }
        assert_eq!(["item", "0", "19"].map(|id| turns.get(owner, id, now).is_some()), [true, false, true]);
    }

    #[test]
    fn the_ipv6_addresses_of_one_network_have_one_share_and_do_not_read_each_others_turns() {
        let (turns, now) = (Turns::default(), Instant::now());
        let [first, second] =
            ["fd00::1", "fd00::2"].map(|address| anonymous_at(address.parse().unwrap(), None));
        turns.insert(first, "first".to_owned(), turn(1), now);
        turns.insert(second, "second".to_owned(), turn(1), now);
        assert!(turns.get(second, "first", now).is_none());
        assert_eq!(turns.lock().shares.len(), 1);
    }
}
