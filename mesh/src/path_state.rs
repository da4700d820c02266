//! What the endpoints of a process share about the paths to members. The module `path` acts on it.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    sync::{OnceLock, Weak},
    time::Duration,
};

use lineside_certs::roles;
use lineside_wire::{NodeId, method, timing};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Semaphore, broadcast, watch},
    time::Instant,
};

/// What the names of the methods for paths begin with. The mesh serves them itself.
pub(crate) const METHOD_PREFIX: &str = "path.";

/// Maximum circuits that end at one member: two for each member of a full cluster.
const ACCEPTED_MAX: usize = 512;

/// Capacity of [`Paths::preferred`]: the tests of two polls.
const PREFERRED_MAX: usize = 64;

/// The path that calls to a member take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PathKind {
    /// The member can be dialled, as far as is known.
    Direct,
    /// Calls use a connection that the member keeps open.
    Inbound,
    /// A hub relays all calls but inference.
    Relayed,
    /// No path is known.
    None,
}

/// What the endpoints of a process know about paths.
pub(crate) struct Paths {
    /// The listening endpoint. Its type is erased, because an endpoint contains this state.
    pub(crate) listener: OnceLock<Weak<dyn Any + Send + Sync>>,
    state: Mutex<State>,
    /// Whether this member relays for others.
    pub(crate) relays: watch::Sender<bool>,
    /// The announced addresses that have just passed a test. They supersede connections to other addresses.
    pub(crate) preferred: broadcast::Sender<(NodeId, SocketAddr)>,
    /// A permit for each circuit that ends here.
    pub(crate) accepted: Semaphore,
    /// The result of `path.process`.
    pub(crate) process: u64,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) undialable: BTreeMap<NodeId, Undialable>,
    /// The address of a second machine with a member's identity.
    pub(crate) duplicates: BTreeMap<NodeId, SocketAddr>,
    /// The members for which this one keeps a connection open.
    pub(crate) leases: BTreeMap<NodeId, Lease>,
    /// The members that have relayed for this process.
    pub(crate) hubs: BTreeSet<NodeId>,
    pub(crate) sweeps: BTreeMap<NodeId, Sweep>,
    /// The caller and the target of each circuit that this member relays.
    pub(crate) circuits: Vec<(NodeId, NodeId)>,
}

/// A member whose last test failed.
#[derive(Default)]
pub(crate) struct Undialable {
    pub(crate) tried: Vec<SocketAddr>,
    pub(crate) failures: u32,
}

/// Another member's request that this one keep a connection open.
pub(crate) struct Lease {
    pub(crate) until: Instant,
    /// The longest time between two packets.
    pub(crate) interval: Duration,
}

/// The searches for a hub to one target that have asked all peers, and not only the known hubs.
pub(crate) struct Sweep {
    pub(crate) count: u32,
    pub(crate) next_at: Instant,
}

impl Default for Paths {
    fn default() -> Self {
        let mut random = [0; 8];
        aws_lc_rs::rand::fill(&mut random).expect("the system has randomness");
        Self {
            listener: OnceLock::new(),
            state: Mutex::default(),
            relays: watch::Sender::new(true),
            preferred: broadcast::Sender::new(PREFERRED_MAX),
            accepted: Semaphore::new(ACCEPTED_MAX),
            process: u64::from_le_bytes(random),
        }
    }
}

impl fmt::Debug for Paths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Paths").finish_non_exhaustive()
    }
}

impl Paths {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn is_undialable(&self, node: NodeId) -> bool {
        self.state().undialable.contains_key(&node)
    }
}

/// Returns whether a relayed connection carries a method. Inference would double the traffic on the hub's link, and
/// hide from the balancer what it costs.
pub(crate) fn may_be_relayed(method: &str) -> bool {
    let is_inference = matches!(
        method,
        method::INFER | method::GENERATE_TEXT | method::TOKENIZE | method::JOBS_SUBMIT | timing::MODELS_PROBE
    );
    !is_inference && !matches!(method, roles::PATH_KEEP | roles::PATH_FIND | roles::PATH_RELAY)
}
