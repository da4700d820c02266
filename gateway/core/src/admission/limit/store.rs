//! The state of one limiter: a bounded, sharded map of buckets.
//!
//! A bucket's state is the time at which it is full again, GCRA's theoretical arrival time, in nanoseconds. Unverified
//! clients that do not fit into the map share one overflow bucket.

use std::{
    collections::{
        HashMap,
        hash_map::{Entry, RandomState},
    },
    hash::BuildHasher,
    sync::{Mutex, MutexGuard, PoisonError},
};

use lineside_wire::NodeId;

use super::{ClientKey, DELAY_MAX, NAMES_PER_ADDRESS, nanoseconds};

/// Number of separately locked shards, so that the gateway's threads rarely contend.
pub(super) const SHARDS: usize = 16;

/// The key of a bucket, as gateways report it to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Bucket {
    Name(u64),
    Address(u128),
    Peer(NodeId),
    Key([u8; 8]),
    Model(u64),
    OtherModels,
}

#[derive(Default)]
struct Shard {
    states: HashMap<Bucket, State>,
    /// Usage that the exchange has not collected yet; `None` while limits are not shared.
    pending: Option<HashMap<Bucket, u64>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    full_at: u64,
    /// When the cluster bucket, which is charged with the usage of all gateways, is full again.
    cluster_full_at: u64,
    /// Whether a rejected client was told a wait. The next request is then checked without the reports that came since.
    is_promised: bool,
    /// For an unverified name, the address whose [`NAMES_PER_ADDRESS`] it counts against.
    name_address: Option<u128>,
}

impl State {
    /// Returns when the bucket is full, with its debt raised to match the cluster bucket's.
    fn full_at_with_reports(&self) -> u64 {
        self.full_at.max(self.cluster_full_at.saturating_sub(nanoseconds(DELAY_MAX)))
    }

    fn promise(&mut self) -> u64 {
        self.full_at = self.full_at_with_reports();
        self.is_promised = true;
        self.full_at
    }
}

/// The buckets of one limiter.
pub(super) struct BucketStore {
    shards: Vec<Mutex<Shard>>,
    shard_capacity: usize,
    /// Number of name buckets per address, so never more entries than buckets. Locked after the shard.
    name_counts: Mutex<HashMap<u128, u32>>,
    overflow: Mutex<u64>,
    hasher: RandomState,
}

/// Locks `mutex`, ignoring poison: every intermediate state here is valid.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl BucketStore {
    pub(super) fn new(clients_max: usize) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            shard_capacity: clients_max.div_ceil(SHARDS),
            name_counts: Mutex::default(),
            overflow: Mutex::default(),
            hasher: RandomState::new(),
        }
    }

    /// Returns whether `client`, which must not be a [`ClientKey::Name`], has its own bucket.
    pub(super) fn contains(&self, client: ClientKey) -> bool {
        let bucket = Bucket::from(client);
        lock(self.shard(bucket)).states.contains_key(&bucket)
    }

    /// Charges `count` tokens if `decide` maps the time at which the bucket is full to a new one. Returns the new time,
    /// or else the old one as the error.
    ///
    /// Reports of other gateways apply only to a request's first charge, so that they cannot reject it halfway.
    pub(super) fn charge(
        &self,
        client: ClientKey,
        count: u64,
        is_first: bool,
        decide: impl Fn(u64) -> Option<u64>,
    ) -> Result<u64, u64> {
        let bucket = match client {
            ClientKey::Name { name, address } => {
                if let Some(outcome) =
                    self.update(Bucket::Name(name), Some(address), count, is_first, &decide)
                {
                    return outcome;
                }
                Bucket::Address(address)
            }
            other => Bucket::from(other),
        };
        self.update(bucket, None, count, is_first, &decide).expect("only names are limited per address")
    }

    /// Returns when the bucket that `client` would be charged to is full.
    pub(super) fn full_at(&self, client: ClientKey) -> u64 {
        self.visit(client, |state| state.full_at_with_reports())
    }

    /// Like [`Self::full_at`], and exempts the bucket's next request from later reports.
    pub(super) fn promise(&self, client: ClientKey) -> u64 {
        self.visit(client, State::promise)
    }

    /// Like [`Self::promise`] for all buckets. Only for models, which are few.
    pub(super) fn promise_all(&self) -> u64 {
        let mut latest = 0;
        for shard in &self.shards {
            for state in lock(shard).states.values_mut() {
                latest = state.promise().max(latest);
            }
        }
        latest
    }

    /// Takes the usage since the last call. The first call starts the counting.
    pub(super) fn take_pending(&self) -> impl Iterator<Item = (Bucket, u64)> {
        self.shards.iter().filter_map(|shard| lock(shard).pending.replace(HashMap::new())).flatten()
    }

    pub(super) fn stop_counting(&self) {
        self.shards.iter().for_each(|shard| lock(shard).pending = None);
    }

    /// Advances the time at which a cluster bucket is full.
    pub(super) fn charge_cluster(&self, bucket: Bucket, advance: impl FnOnce(u64) -> u64) {
        let states = &mut lock(self.shard(bucket)).states;
        // Clients of other gateways must not push local clients into the overflow bucket.
        if self.shard_capacity / 2 <= states.len() && !states.contains_key(&bucket) {
            return;
        }
        let state = states.entry(bucket).or_default();
        state.cluster_full_at = advance(state.cluster_full_at);
    }

    /// Evicts the buckets that are full at `now`.
    pub(super) fn forget_full(&self, now: u64) {
        for shard in &self.shards {
            lock(shard).states.retain(|_, state| {
                let keep = now < state.full_at.max(state.cluster_full_at);
                if let Some(address) = state.name_address.filter(|_| !keep) {
                    self.remove_name(address);
                }
                keep
            });
        }
    }

    #[cfg(test)]
    pub(super) fn bucket_count(&self) -> usize {
        self.shards.iter().map(|shard| lock(shard).states.len()).sum()
    }

    fn shard(&self, bucket: Bucket) -> &Mutex<Shard> {
        &self.shards[(self.hasher.hash_one(bucket) % SHARDS as u64) as usize]
    }

    /// Whether `bucket` may be created. A flood of addresses or names must not make verified clients share a quota, and
    /// the cluster itself bounds their number.
    fn has_room(&self, shard: &Shard, bucket: Bucket) -> bool {
        shard.states.len() < self.shard_capacity || !matches!(bucket, Bucket::Name(_) | Bucket::Address(_))
    }

    /// Counts one more name against `address`, unless it has reached [`NAMES_PER_ADDRESS`].
    fn try_add_name(&self, address: u128) -> bool {
        let mut name_counts = lock(&self.name_counts);
        let names = name_counts.entry(address).or_default();
        let has_room = *names < NAMES_PER_ADDRESS;
        *names += u32::from(has_room);
        has_room
    }

    fn remove_name(&self, address: u128) {
        let mut name_counts = lock(&self.name_counts);
        if let Some(names) = name_counts.get_mut(&address) {
            *names = names.saturating_sub(1);
            if *names == 0 {
                name_counts.remove(&address);
            }
        }
    }

    /// Returns the latest time that `read` gives for the buckets that [`Self::charge`] would check. It creates none.
    fn visit(&self, client: ClientKey, read: fn(&mut State) -> u64) -> u64 {
        let bucket = Bucket::from(client);
        let mut shard = lock(self.shard(bucket));
        let has_room = self.has_room(&shard, bucket);
        let (full_at, is_counted) = match shard.states.get_mut(&bucket) {
            Some(state) => (read(state), state.name_address.is_some()),
            None if has_room => (0, false),
            None => return *lock(&self.overflow),
        };
        drop(shard);
        let is_crowded = |address: u128| {
            lock(&self.name_counts).get(&address).is_some_and(|names| NAMES_PER_ADDRESS <= *names)
        };
        match client {
            ClientKey::Name { address, .. } if !is_counted && is_crowded(address) => {
                full_at.max(self.visit(ClientKey::Address(address), read))
            }
            _ => full_at,
        }
    }

    /// Applies `decide` to a bucket, creating it if the shard has room.
    ///
    /// Returns `None` if the bucket is a new name and `name_address` has reached [`NAMES_PER_ADDRESS`].
    fn update(
        &self,
        bucket: Bucket,
        name_address: Option<u128>,
        count: u64,
        is_first: bool,
        decide: &impl Fn(u64) -> Option<u64>,
    ) -> Option<Result<u64, u64>> {
        let mut shard = lock(self.shard(bucket));
        let has_room = self.has_room(&shard, bucket);
        let entry = shard.states.entry(bucket);
        let state = match &entry {
            Entry::Occupied(existing) => *existing.get(),
            Entry::Vacant(_) if has_room => State::default(),
            Entry::Vacant(_) => {
                drop(shard);
                let mut overflow = lock(&self.overflow);
                let Some(full_at) = decide(*overflow) else { return Some(Err(*overflow)) };
                *overflow = full_at;
                return Some(Ok(full_at));
            }
        };
        let before =
            if is_first && !state.is_promised { state.full_at_with_reports() } else { state.full_at };
        let Some(full_at) = decide(before) else { return Some(Err(before)) };
        // A name known only from other gateways' reports counts against its address like a new one.
        if state.name_address.is_none() && name_address.is_some_and(|address| !self.try_add_name(address)) {
            return None;
        }
        let (name_address, is_promised) =
            (state.name_address.or(name_address), state.is_promised && !is_first);
        *entry.or_default() = State { full_at, is_promised, name_address, ..state };
        if let Some(pending) = shard.pending.as_mut().filter(|pending| pending.len() <= self.shard_capacity) {
            let used = pending.entry(bucket).or_default();
            *used = used.saturating_add(count);
        }
        Some(Ok(full_at))
    }
}

impl From<ClientKey> for Bucket {
    fn from(client: ClientKey) -> Self {
        match client {
            ClientKey::Name { name, .. } => Self::Name(name),
            ClientKey::Address(address) => Self::Address(address),
            ClientKey::Peer(node) => Self::Peer(node),
            ClientKey::Key(id) => Self::Key(id),
            ClientKey::Model(name) => Self::Model(name),
            // `Paid` is never charged, so its mapping is arbitrary.
            ClientKey::OtherModels | ClientKey::Paid => Self::OtherModels,
        }
    }
}
