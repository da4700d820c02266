//! The state store for governor: a bounded, sharded map of buckets.
//!
//! A bucket's state is the time at which it is full again, GCRA's theoretical arrival time. Unverified clients and
//! models that do not fit into the map share one overflow bucket.

use std::{
    collections::{
        HashMap,
        hash_map::{Entry, RandomState},
    },
    hash::BuildHasher,
    sync::Arc,
    time::Duration,
};

use governor::{
    nanos::Nanos,
    state::{StateStore, keyed::ShrinkableKeyedStateStore},
};
use lineside_wire::NodeId;
use parking_lot::Mutex;

use super::{CLIENTS_PER_NETWORK, ClientKey, DELAY_MAX, NAMES_PER_ADDRESS, network_key};

/// Number of separately locked shards, so that the gateway's threads rarely contend.
pub(super) const SHARDS: usize = 16;

/// Latest time at which a bucket is full, after 292 years. It leaves governor's arithmetic room for any burst.
const FULL_AT_MAX: u64 = u64::MAX / 2;

/// Models per shard that a wait for an unknown model covers. Under a route's wildcard, clients can invent any number.
const PROMISED_MODELS_MAX: usize = 64;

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

/// The key that governor passes to the store. It carries the count, so that recording usage needs no second lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Charge {
    pub(super) client: ClientKey,
    /// The tokens to take. `None` gets governor's decision without taking any.
    pub(super) count: Option<u64>,
    /// The time to replenish what the request's earlier stages took. governor sees the bucket without it.
    pub(super) paid: Duration,
}

/// A set of unverified identities that one machine can forge. Only a limited number of them get their own bucket.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Group {
    /// The names at an address.
    Address(u128),
    /// The addresses and names in an IPv6 /64.
    Network(u128),
}

impl Group {
    /// Returns the groups that the bucket of a client at `address` counts in.
    fn all(bucket: Bucket, address: u128) -> impl Iterator<Item = Self> {
        let network = network_key(address);
        let of_name = matches!(bucket, Bucket::Name(_)).then_some(Self::Address(address));
        of_name.into_iter().chain((network != address).then_some(Self::Network(network)))
    }

    const fn capacity(self) -> u32 {
        match self {
            Self::Address(_) => NAMES_PER_ADDRESS,
            Self::Network(_) => CLIENTS_PER_NETWORK,
        }
    }
}

#[derive(Default)]
struct Shard {
    states: HashMap<Bucket, State>,
    /// Usage that the exchange has not collected yet; `None` while limits are not shared.
    pending: Option<HashMap<Bucket, u64>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    full_at: Nanos,
    /// When the cluster bucket, which is charged with the usage of all gateways, is full again.
    cluster_full_at: Nanos,
    /// For an unverified client that counts in its [`Group`]s, its address.
    address: Option<u128>,
    /// Whether a wait was reported to the client. If so, its next request ignores usage reports received since.
    is_promised: bool,
    /// Whether that wait was for one token, because the cost was unknown. The next request then needs no more.
    is_next_waived: bool,
    /// Whether the latest request used that waiver.
    is_latest_waived: bool,
}

impl State {
    /// Returns when the bucket is full, with its debt raised to match the cluster bucket's.
    fn full_at_with_reports(&self) -> Nanos {
        self.full_at.max(self.cluster_full_at.saturating_sub(DELAY_MAX.into()))
    }

    fn promise(&mut self, is_waived: bool) {
        self.full_at = self.full_at_with_reports();
        self.is_promised = true;
        self.is_next_waived |= is_waived;
    }
}

/// A shared handle to the buckets of one limiter.
#[derive(Clone)]
pub(super) struct BucketStore(Arc<Inner>);

struct Inner {
    shards: Vec<Mutex<Shard>>,
    shard_capacity: usize,
    /// Number of buckets per group, so at most two entries per bucket. Locked after the shard, and only for a bucket
    /// that is new or evicted.
    group_sizes: Mutex<HashMap<Group, u32>>,
    overflow: Mutex<State>,
    hasher: RandomState,
}

impl BucketStore {
    pub(super) fn new(clients_max: usize) -> Self {
        Self(Arc::new(Inner::new(clients_max)))
    }

    /// Returns whether `client`, which must not be a [`ClientKey::Name`], has its own bucket.
    pub(super) fn contains(&self, client: ClientKey) -> bool {
        let bucket = Bucket::from(client);
        self.0.shard(bucket).lock().states.contains_key(&bucket)
    }

    /// Postpones the refill of an admitted client's bucket by `debt`.
    pub(super) fn add_debt(&self, client: ClientKey, debt: Duration) {
        self.0.update(client, |state| {
            let full_at = state.full_at.as_u64().saturating_add(Nanos::from(debt).as_u64());
            state.full_at = full_at.min(FULL_AT_MAX).into();
            ((), None)
        });
    }

    /// Returns when the bucket of `client` is full.
    pub(super) fn full_at(&self, client: ClientKey) -> Duration {
        self.0.update(client, |state| (state.full_at_with_reports().into(), None))
    }

    pub(super) fn set_full_at(&self, client: ClientKey, at: Duration) {
        self.0.update(client, |state| {
            state.full_at = at.into();
            ((), Some(0))
        });
    }

    /// Records that a wait is reported to `client`, which is for one token only if `is_waived`.
    pub(super) fn promise(&self, client: ClientKey, is_waived: bool) {
        self.0.update(client, |state| {
            state.promise(is_waived);
            ((), None)
        });
    }

    /// Like [`Self::promise`] for every model. Returns the one with the longest wait.
    pub(super) fn promise_models(&self, is_waived: bool) -> ClientKey {
        let (mut latest, mut model) = (Nanos::default(), ClientKey::OtherModels);
        for shard in &self.0.shards {
            for (bucket, state) in shard.lock().states.iter_mut().take(PROMISED_MODELS_MAX) {
                state.promise(is_waived);
                if latest < state.full_at {
                    latest = state.full_at;
                    model = match *bucket {
                        Bucket::Model(name) => ClientKey::Model(name),
                        _ => ClientKey::OtherModels,
                    };
                }
            }
        }
        model
    }

    /// Returns whether a request needs only one token, at its first charge or at a later one.
    pub(super) fn is_waived(&self, client: ClientKey, is_first: bool) -> bool {
        self.0.update(client, |state| {
            (if is_first { state.is_next_waived } else { state.is_latest_waived }, None)
        })
    }

    /// Takes the usage since the last call. The first call starts the counting.
    pub(super) fn take_pending(&self) -> impl Iterator<Item = (Bucket, u64)> {
        self.0.shards.iter().filter_map(|shard| shard.lock().pending.replace(HashMap::new())).flatten()
    }

    pub(super) fn stop_counting(&self) {
        self.0.shards.iter().for_each(|shard| shard.lock().pending = None);
    }

    /// Advances the time at which a cluster bucket is full.
    pub(super) fn charge_cluster(&self, bucket: Bucket, advance: impl FnOnce(Duration) -> Duration) {
        let states = &mut self.0.shard(bucket).lock().states;
        // Clients of other gateways must not push local clients into the overflow bucket.
        if self.0.shard_capacity / 2 <= states.len() && !states.contains_key(&bucket) {
            return;
        }
        let state = states.entry(bucket).or_default();
        state.cluster_full_at = advance(state.cluster_full_at.into()).into();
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

impl Inner {
    fn new(clients_max: usize) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            shard_capacity: clients_max.div_ceil(SHARDS),
            group_sizes: Mutex::default(),
            overflow: Mutex::default(),
            hasher: RandomState::new(),
        }
    }

    fn shard(&self, bucket: Bucket) -> &Mutex<Shard> {
        &self.shards[(self.hasher.hash_one(bucket) % SHARDS as u64) as usize]
    }

    /// Removes an evicted bucket from its groups.
    fn leave_groups(&self, bucket: Bucket, address: u128) {
        let mut sizes = self.group_sizes.lock();
        for group in Group::all(bucket, address) {
            if let Some(size) = sizes.remove(&group).filter(|size| 1 < *size) {
                sizes.insert(group, size - 1);
            }
        }
    }

    /// Applies `change` to the bucket that `client` is charged to.
    ///
    /// `change` also returns the tokens that it took. Only taking tokens creates a bucket.
    fn update<T>(&self, mut client: ClientKey, change: impl FnOnce(&mut State) -> (T, Option<u64>)) -> T {
        loop {
            let bucket = Bucket::from(client);
            let mut shard = self.shard(bucket).lock();
            let Shard { states, pending } = &mut *shard;
            // A flood of addresses must not make verified clients share a quota. The cluster bounds their number.
            let has_room =
                states.len() < self.shard_capacity || matches!(bucket, Bucket::Peer(_) | Bucket::Key(_));
            let entry = states.entry(bucket);
            let mut state = match &entry {
                Entry::Occupied(existing) => *existing.get(),
                Entry::Vacant(_) if has_room => State::default(),
                Entry::Vacant(_) => return change(&mut self.overflow.lock()).0,
            };
            // A client known only from other gateways' reports joins its groups like a new one.
            let joining = match client {
                ClientKey::Name { address, .. } | ClientKey::Address(address) if state.address.is_none() => {
                    Some((address, self.group_sizes.lock()))
                }
                _ => None,
            };
            if let Some((address, sizes)) = &joining
                && Group::all(bucket, *address)
                    .any(|group| sizes.get(&group).is_some_and(|size| group.capacity() <= *size))
            {
                // A name shares its address's bucket, and an address its network's, which is in no group.
                let is_name = matches!(bucket, Bucket::Name(_));
                client = ClientKey::Address(if is_name { *address } else { network_key(*address) });
                continue;
            }
            let (outcome, taken) = change(&mut state);
            let Some(count) = taken else {
                entry.and_modify(|existing| *existing = state);
                return outcome;
            };
            if let Some((address, mut sizes)) = joining {
                state.address = Some(address);
                for group in Group::all(bucket, address) {
                    *sizes.entry(group).or_default() += 1;
                }
            }
            *entry.or_default() = state;
            if let Some(pending) = pending.as_mut().filter(|pending| pending.len() <= self.shard_capacity) {
                let used = pending.entry(bucket).or_default();
                *used = used.saturating_add(count);
            }
            return outcome;
        }
    }
}

impl StateStore for BucketStore {
    type Key = Charge;

    fn measure_and_replace<T, F, E>(&self, charge: &Charge, decide: F) -> Result<T, E>
    where
        F: Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    {
        let Charge { client, count, paid } = *charge;
        let is_first = paid.is_zero();
        self.0.update(client, |state| {
            // Reports apply only to a request's first charge, so that they cannot reject it halfway.
            let full_at =
                if is_first && !state.is_promised { state.full_at_with_reports() } else { state.full_at };
            let (outcome, next) = match decide(Some(full_at.saturating_sub(paid.into()))) {
                Ok(admitted) => admitted,
                Err(rejection) => return (Err(rejection), None),
            };
            if count.is_some() {
                // governor's time includes what was paid only up to the requested tokens.
                state.full_at = next.max(full_at);
                if is_first {
                    state.is_promised = false;
                    state.is_latest_waived = std::mem::take(&mut state.is_next_waived);
                }
            }
            (Ok(outcome), count)
        })
    }
}

impl ShrinkableKeyedStateStore<Charge> for BucketStore {
    fn retain_recent(&self, drop_below: Nanos) {
        for shard in &self.0.shards {
            shard.lock().states.retain(|bucket, state| {
                let keep = drop_below < state.full_at.max(state.cluster_full_at);
                if let Some(address) = state.address.filter(|_| !keep) {
                    self.0.leave_groups(*bucket, address);
                }
                keep
            });
        }
    }

    fn len(&self) -> usize {
        self.0.shards.iter().map(|shard| shard.lock().states.len()).sum()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
