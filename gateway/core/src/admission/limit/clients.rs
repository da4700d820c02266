//! The state of each client or model: when its quota is full again.
//!
//! A bounded map. Who finds no place shares one bucket with the others who found none.

use std::{
    collections::{
        HashMap,
        hash_map::{Entry, RandomState},
    },
    convert::Infallible,
    hash::BuildHasher,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use governor::{
    nanos::Nanos,
    state::{StateStore, keyed::ShrinkableKeyedStateStore},
};
use lineside_wire::NodeId;

use super::{ClientKey, DELAY_MAX, NAMES_PER_ADDRESS};

/// Parts of the memory with a lock each, so that shards rarely meet.
pub(super) const PARTS: usize = 16;

/// Who has a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Bucket {
    Name(u64),
    Address(u128),
    Peer(NodeId),
    Key([u8; 8]),
    Model(u64),
    OtherModels,
}

/// The key that governor passes through: with the count, use is recorded under the lock that is taken anyway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Charge {
    pub(super) client: ClientKey,
    pub(super) count: u64,
}

#[derive(Default)]
struct Part {
    states: HashMap<Bucket, State>,
    /// Use that the exchange has not collected yet; `None` while limits are not shared.
    pending: Option<HashMap<Bucket, u64>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    full_at: Nanos,
    /// The same for the cluster bucket, which is charged with the use of all gateways.
    cluster_full_at: Nanos,
    /// The address that brought the name, and has one place less for others meanwhile.
    brought_by: Option<u128>,
}

/// The buckets of all clients. A clone has the same ones.
#[derive(Clone)]
pub(super) struct Clients(Arc<Buckets>);

struct Buckets {
    parts: Vec<Mutex<Part>>,
    part_max: usize,
    /// Names that have a bucket, by the address that brought them: never more entries than there are buckets. Taken
    /// when a name comes or goes, behind the lock of its part.
    brought: Mutex<HashMap<u128, u32>>,
    shared: Mutex<Option<Nanos>>,
    hasher: RandomState,
}

/// A lock that outlives a panic of its holder: every state in here is valid.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Clients {
    pub(super) fn new(clients_max: usize) -> Self {
        Self(Arc::new(Buckets::new(clients_max)))
    }

    /// Whether a client that nothing can bring (no [`ClientKey::Name`]) has a bucket of its own.
    pub(super) fn has(&self, client: ClientKey) -> bool {
        let bucket = Bucket::from(client);
        locked(self.0.part(bucket)).states.contains_key(&bucket)
    }

    /// Makes a client that was let through wait for so much longer.
    pub(super) fn owe(&self, client: ClientKey, more: Duration) {
        let later = |full_at: Option<Nanos>| Ok(((), full_at.unwrap_or_default() + Nanos::from(more)));
        let Ok(()) = self.measure_and_replace::<_, _, Infallible>(&Charge { client, count: 0 }, later);
    }

    /// Takes the use since the last call, and counts from now on.
    pub(super) fn take_pending(&self) -> impl Iterator<Item = (Bucket, u64)> {
        self.0.parts.iter().filter_map(|part| locked(part).pending.replace(HashMap::new())).flatten()
    }

    pub(super) fn stop_counting(&self) {
        self.0.parts.iter().for_each(|part| locked(part).pending = None);
    }

    /// Moves the time at which a cluster bucket is full, and raises the debt of governor's bucket to match.
    pub(super) fn charge_cluster(&self, bucket: Bucket, later: impl FnOnce(Duration) -> Duration) {
        let states = &mut locked(self.0.part(bucket)).states;
        // Clients of other gateways must not push those of this one into the shared bucket.
        if self.0.part_max / 2 <= states.len() && !states.contains_key(&bucket) {
            return;
        }
        let state = states.entry(bucket).or_default();
        state.cluster_full_at = later(state.cluster_full_at.into()).into();
        state.full_at = state.full_at.max(state.cluster_full_at.saturating_sub(DELAY_MAX.into()));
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
            // Who has paid is not charged again, and never comes here.
            ClientKey::OtherModels | ClientKey::Paid => Self::OtherModels,
        }
    }
}

impl Buckets {
    fn new(clients_max: usize) -> Self {
        Self {
            parts: (0..PARTS).map(|_| Mutex::default()).collect(),
            part_max: clients_max.div_ceil(PARTS),
            brought: Mutex::default(),
            shared: Mutex::default(),
            hasher: RandomState::new(),
        }
    }

    fn part(&self, bucket: Bucket) -> &Mutex<Part> {
        &self.parts[(self.hasher.hash_one(bucket) % PARTS as u64) as usize]
    }

    /// Whether the address may bring one name more; then it has.
    fn bring(&self, address: u128) -> bool {
        let mut brought = locked(&self.brought);
        let keys = brought.entry(address).or_default();
        let may = *keys < NAMES_PER_ADDRESS;
        *keys += u32::from(may);
        may
    }

    fn let_go(&self, address: u128) {
        let mut brought = locked(&self.brought);
        if let Some(keys) = brought.get_mut(&address) {
            *keys = keys.saturating_sub(1);
            if *keys == 0 {
                brought.remove(&address);
            }
        }
    }

    /// Measures a bucket, which is made when there is room; `None` when `bringing` has had all its names.
    fn measure<T, E>(
        &self,
        bucket: Bucket,
        bringing: Option<u128>,
        count: u64,
        measure: impl Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    ) -> Option<Result<T, E>> {
        let mut part = locked(self.part(bucket));
        let has_room = part.states.len() < self.part_max;
        let entry = part.states.entry(bucket);
        let known = match &entry {
            Entry::Occupied(known) => Some(*known.get()),
            Entry::Vacant(_) if has_room => None,
            Entry::Vacant(_) => {
                drop(part);
                let mut shared = locked(&self.shared);
                return Some(measure(*shared).map(|(outcome, next)| {
                    *shared = Some(next);
                    outcome
                }));
            }
        };
        let (outcome, full_at) = match measure(known.map(|state| state.full_at)) {
            Ok(measured) => measured,
            Err(refused) => return Some(Err(refused)),
        };
        let state = known.unwrap_or_default();
        // A name that only other gateways have reported takes a place of its address like a new one.
        if state.brought_by.is_none() && bringing.is_some_and(|address| !self.bring(address)) {
            return None;
        }
        *entry.or_default() = State { full_at, brought_by: state.brought_by.or(bringing), ..state };
        if let Some(pending) = part.pending.as_mut().filter(|pending| pending.len() <= self.part_max) {
            let used = pending.entry(bucket).or_default();
            *used = used.saturating_add(count);
        }
        Some(Ok(outcome))
    }
}

impl StateStore for Clients {
    type Key = Charge;

    fn measure_and_replace<T, F, E>(&self, charge: &Charge, measure: F) -> Result<T, E>
    where
        F: Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    {
        let Charge { client, count } = *charge;
        let bucket = match client {
            ClientKey::Name { name, address } => {
                if let Some(outcome) = self.0.measure(Bucket::Name(name), Some(address), count, &measure) {
                    return outcome;
                }
                Bucket::Address(address)
            }
            other => Bucket::from(other),
        };
        self.0.measure(bucket, None, count, &measure).expect("only a name is brought by an address")
    }
}

impl ShrinkableKeyedStateStore<Charge> for Clients {
    fn retain_recent(&self, drop_below: Nanos) {
        for part in &self.0.parts {
            locked(part).states.retain(|_, state| {
                let keep = drop_below < state.full_at.max(state.cluster_full_at);
                if let Some(address) = state.brought_by.filter(|_| !keep) {
                    self.0.let_go(address);
                }
                keep
            });
        }
    }

    fn len(&self) -> usize {
        self.0.parts.iter().map(|part| locked(part).states.len()).sum()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
