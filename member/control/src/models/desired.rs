//! This member's copy of the desired state of models. Every member has one, and only those that share models store it.
//!
//! A member that has just started or stalled is *behind*: it holds its node's calls until it has asked its peers. A
//! command waits for every member that responds, so no other member can have missed a change that was confirmed.

mod catch_up;
mod exchange;
mod gate;

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use lineside_disk::StateFile;
use lineside_distribution::{DesiredState, LocalFiles};
use lineside_mesh::Mesh;
use lineside_node::{Node, VersionId};
use lineside_wire::{DesiredParams, DesiredResult, NodeId, UsedModel};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

pub use self::exchange::await_withdrawal;
use self::{exchange::Exchange, gate::Gate};
use super::catalog::now_ms;
use crate::cluster::state::ClusterState;

/// The file name, in the replica directory.
const FILE: &str = "desired.json";

/// Enough for every model with all its versions and its whole history.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A member that has not run for this long is behind.
const LEASE: Duration = Duration::from_secs(1);

const RENEW_INTERVAL: Duration = Duration::from_millis(200);

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Records {
    pub(super) desired: DesiredState,
    pub(super) files: LocalFiles,
}

impl Records {
    /// Reads the file. A damaged one is set aside: the other members have the desired state, too.
    pub(super) fn load(directory: &Path) -> io::Result<Self> {
        StateFile::new(directory.join(FILE), FILE_BYTES_MAX).read_or_reset()
    }

    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        StateFile::new(directory.join(FILE), FILE_BYTES_MAX).write(self)
    }
}

/// The desired state as far as this member has heard of it, which its node and its gateway enforce.
pub struct Desired {
    state: watch::Sender<Arc<DesiredState>>,
    /// When this member was last known not to be behind. The wall clock also counts while a machine is suspended.
    current_at_ms: AtomicU64,
    caught_up: Notify,
    gate: Option<Mutex<Gate>>,
    exchange: Mutex<Exchange>,
    /// Signals that a peer's state has been merged, or could not be fetched.
    pub(super) fetched: Notify,
}

/// How a member reaches its peers.
pub struct Peers {
    pub own: NodeId,
    pub mesh: Mesh,
    pub cluster_state: Arc<ClusterState>,
    /// Whether it was given addresses of members, whose ids it may not know yet.
    pub has_seeds: bool,
}

impl Desired {
    /// Starts behind. `stored` is the catalogue's state, if this member shares its models.
    pub fn new(node: Option<Node>, stored: Option<DesiredState>) -> Arc<Self> {
        let shares = stored.is_some();
        let state = Arc::new(stored.unwrap_or_default());
        let desired = Self {
            gate: node.map(|node| Mutex::new(Gate::new(node, shares, &state))),
            state: watch::Sender::new(state),
            current_at_ms: AtomicU64::new(0),
            caught_up: Notify::new(),
            exchange: Mutex::default(),
            fetched: Notify::new(),
        };
        desired.update_gate(|_| ());
        Arc::new(desired)
    }

    pub fn get(&self) -> Arc<DesiredState> {
        Arc::clone(&self.state.borrow())
    }

    /// Whether this member may have missed a change, because it has just started or stalled.
    pub fn is_behind(&self) -> bool {
        has_lapsed(self.current_at_ms.load(Ordering::Acquire))
    }

    /// Waits until this member is not behind, which takes a round trip, or a few seconds if no peer responds.
    pub async fn caught_up(&self) {
        loop {
            let caught_up = self.caught_up.notified();
            if !self.is_behind() {
                return;
            }
            caught_up.await;
        }
    }

    /// Responds to `models.desired`.
    pub fn page(&self, params: &DesiredParams) -> DesiredResult {
        let mut page = self.get().page(params);
        let is_listed = |id: &VersionId| page.models.iter().any(|model| model.name == id.name);
        let outgoing = self.outgoing().into_iter().filter(is_listed);
        page.outgoing = outgoing.map(|id| UsedModel { name: id.name, version: Some(id.version) }).collect();
        page.is_behind = self.is_behind();
        page
    }

    /// Returns the withdrawn versions that still respond here, until their replacements have loaded.
    pub(super) fn outgoing(&self) -> Vec<VersionId> {
        self.gate.as_ref().map(|gate| gate.lock().outgoing()).unwrap_or_default()
    }

    /// Changes the state, and enforces the result before anything can report it.
    pub(super) fn merge(&self, merge: impl FnOnce(&mut DesiredState)) {
        let mut state = DesiredState::clone(&self.get());
        merge(&mut state);
        if state != **self.state.borrow() {
            self.state.send_replace(Arc::new(state));
            self.update_gate(|gate| gate.node.set_rollout_outcomes(self.get().outcomes().cloned().collect()));
        }
    }

    /// Records that the node has been given the models that follow from this state.
    pub(super) fn set_planned(&self, state: Arc<DesiredState>) {
        self.update_gate(|gate| gate.planned = Some(state));
    }

    fn update_gate(&self, change: impl FnOnce(&mut Gate)) {
        if let Some(mut gate) = self.gate.as_ref().map(|gate| gate.lock()) {
            change(&mut gate);
            gate.update(&self.get(), self.is_behind());
        }
    }

    /// Keeps the state up to date, until it is aborted.
    pub async fn follow(self: Arc<Self>, peers: Peers) -> &'static str {
        let mut states = self.state.subscribe();
        let publish = async {
            loop {
                peers.cluster_state.set_desired(Arc::clone(&states.borrow_and_update()));
                // Cannot fail, because `self` owns the sender.
                drop(states.changed().await);
            }
        };
        tokio::select! {
            ended = publish => ended,
            ended = self.renew(&peers) => ended,
            ended = self.fetch_announced(&peers) => ended,
        }
    }

    async fn renew(&self, peers: &Peers) -> &'static str {
        loop {
            // Read first, so that a stall after the check shows at the next one.
            let mut now = now_ms();
            if self.is_behind() {
                self.update_gate(|_| ());
                now = Box::pin(self.catch_up(peers)).await;
            }
            self.current_at_ms.store(now, Ordering::Release);
            self.caught_up.notify_waiters();
            sleep(RENEW_INTERVAL).await;
            if self.gate.as_ref().is_some_and(|gate| gate.lock().follows_node()) {
                self.update_gate(|_| ());
            }
        }
    }
}

fn has_lapsed(since_ms: u64) -> bool {
    LEASE <= Duration::from_millis(now_ms().abs_diff(since_ms))
}
