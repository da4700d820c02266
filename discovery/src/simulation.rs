//! A deterministic simulation of whole clusters in virtual time, for tests.
//!
//! A [`TestCluster`] drives the production state machines as the driver does, over a network modelled by
//! [`LinkFaults`]. This module is not a stable API.

mod test_cluster;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_wire::{ClusterId, LoadReport, MemberState, NodeId, testing};
use tokio::time::Instant;

use crate::{
    dial_schedule::{Dial, DialSchedule},
    gossip::{Gossip, Input},
    view::ClusterView,
};
pub use test_cluster::TestCluster;

/// The id of the simulated cluster.
pub const CLUSTER: ClusterId = ClusterId::from_bytes([0xc1; 16]);

/// Returns the id of machine `n`.
#[must_use]
pub const fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 16])
}

/// Returns the initial state of machine `n`.
#[must_use]
pub fn state_of(n: u8, epoch: u64) -> MemberState {
    MemberState {
        node: node(n),
        address: ([10, 0, 0, n], 7443).into(),
        epoch,
        revision: 0,
        load: LoadReport { running: 0, queued: 0, slots: 4, limit: 0, call_us: 0 },
        ..testing::member(&format!("machine-{n}"), Vec::new())
    }
}

/// A model of latency, loss, duplication and partitions.
pub trait LinkFaults {
    /// Returns the latency of each delivered copy of a packet. An empty list drops the packet.
    fn fly(&mut self, from: u8, to: u8) -> Vec<Duration>;

    /// Returns whether handshakes between the two machines currently fail, in either direction.
    fn is_cut(&self, a: u8, b: u8) -> bool;

    /// Returns whether a firewall lets `from` open a connection to `to`. An open one carries packets both ways.
    fn may_dial(&self, from: u8, to: u8) -> bool {
        let _ = (from, to);
        true
    }

    /// Returns whether machines relay for those that cannot dial each other, as the mesh does.
    fn relays(&self) -> bool {
        false
    }
}

/// A message in flight between numbered machines. One with a `process` is dropped if that process has exited.
enum Transmission {
    Packet {
        from: NodeId,
        to: u8,
        process: u32,
        bytes: Bytes,
    },
    FetchRequest {
        from: u8,
        to: u8,
        about: NodeId,
    },
    FetchResponse {
        to: u8,
        process: u32,
        about: NodeId,
        state: Option<Box<MemberState>>,
    },
    /// A connection attempt.
    Dial {
        from: u8,
        process: u32,
        dial: Dial,
    },
    DialResult {
        from: u8,
        process: u32,
        dial: Dial,
        state: Option<Box<MemberState>>,
    },
}

/// An event queued for a paused machine.
enum BacklogItem {
    Transmission(Transmission),
    Input(Input),
}

/// Maximum events queued for a paused machine, which models its socket buffer.
const BACKLOG_MAX: usize = 256;

pub(crate) struct Machine {
    pub(crate) gossip: Gossip,
    pub(crate) schedule: DialSchedule,
    pub(crate) own: MemberState,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) left: bool,
    pub(crate) has_epoch_conflict: bool,
    /// The reported duplicates: node id, the other machine's address, and the time.
    pub(crate) duplicates: Vec<(NodeId, SocketAddr, Instant)>,
    pub(crate) renewals: u32,
    /// The number of dials started.
    pub(crate) dials: u32,
    /// The members that this one declared down.
    pub(crate) declared_down: Vec<NodeId>,
    running: bool,
    /// Whether the process is stopped as by SIGSTOP: input is queued and timers do not fire.
    paused: bool,
    backlog: Vec<BacklogItem>,
    /// Identifies the current process. Incremented at each restart.
    process: u32,
    /// The next deadline, cached because every step of the simulation reads it.
    wake: Option<Instant>,
}

impl Machine {
    fn next_wake(&self, now: Instant) -> Option<Instant> {
        let dial = self.schedule.next_wake(|node| self.gossip.is_active(node));
        self.gossip.next_wake(now).into_iter().chain(dial).min()
    }

    const fn is_runnable(&self) -> bool {
        self.running && !self.paused
    }
}
