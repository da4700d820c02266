//! Whole clusters in virtual time, for tests: every packet is a value, every loss is drawn from a seed.
//!
//! A [`TestCluster`] has machines that gossip and dial as the driver has them do, with the cores that run in production. What
//! the network does to a packet is its [`LinkFaults`]. Nothing here is part of this crate's promise to others.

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

/// The cluster of all machines.
pub const CLUSTER: ClusterId = ClusterId::from_bytes([0xc1; 16]);

/// The id of machine `n`.
#[must_use]
pub const fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 16])
}

/// What machine `n` says of itself at first.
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

/// What the network does to packets.
pub trait LinkFaults {
    /// How long each copy of a packet is on its way; none: it is lost.
    fn fly(&mut self, from: u8, to: u8) -> Vec<Duration>;

    /// Whether no handshake between the two comes through now, in either direction.
    fn is_cut(&self, a: u8, b: u8) -> bool;
}

/// What is on its way between machines, by their numbers. A packet and an answer are for one process of a machine.
enum Flight {
    Packet {
        from: NodeId,
        to: u8,
        process: u32,
        bytes: Bytes,
    },
    Question {
        from: u8,
        to: u8,
        about: NodeId,
    },
    Answer {
        to: u8,
        process: u32,
        about: NodeId,
        state: Option<Box<MemberState>>,
    },
    /// A dial, until it reaches somebody.
    Dial {
        from: u8,
        process: u32,
        dial: Dial,
    },
    Dialled {
        from: u8,
        process: u32,
        dial: Dial,
        state: Option<Box<MemberState>>,
    },
}

/// What waits for a machine that stands still.
enum Waiting {
    Flight(Flight),
    Input(Input),
}

/// Most that waits for a machine that stands still: its socket's buffer is full then.
const WAITING_MAX: usize = 256;

pub(crate) struct Machine {
    pub(crate) gossip: Gossip,
    pub(crate) schedule: DialSchedule,
    pub(crate) own: MemberState,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) left: bool,
    pub(crate) contested: bool,
    /// The node ids that were told of as doubled, with the other's address, and when.
    pub(crate) doubles: Vec<(NodeId, SocketAddr, Instant)>,
    pub(crate) renewals: u32,
    /// Dials that were due by its schedule.
    pub(crate) dials: u32,
    /// The members that this one declared down.
    pub(crate) declared_down: Vec<NodeId>,
    running: bool,
    /// Stands still, as after SIGSTOP: what comes waits, and no time is looked at.
    paused: bool,
    waiting: Vec<Waiting>,
    /// Counts the processes of this machine.
    process: u32,
    /// When it wants to be woken: computed after each turn, asked for at each step of the floor.
    wake: Option<Instant>,
}

impl Machine {
    fn next_wake(&self, now: Instant) -> Option<Instant> {
        let dial = self.schedule.next_wake(|node| self.gossip.is_active(node));
        self.gossip.next_wake(now).into_iter().chain(dial).min()
    }

    const fn turns(&self) -> bool {
        self.running && !self.paused
    }
}
