//! Timeouts and a [`Presence`] for tests.

use std::{cell::Cell, env, net::SocketAddr, time::Duration};

use bytes::Bytes;
use lineside_certs::{Identity, PeerIdentity};
use lineside_wire::{ClusterId, Greeting, MemberState, NodeId, PROTOCOL_VERSION};
use tokio::{task::JoinSet, time::sleep};

use crate::{Presence, Timing};

/// Timeouts that outlast a freeze of a few seconds on a busy machine.
pub const PATIENT: Timing = Timing {
    idle: Duration::from_secs(15),
    connect: Duration::from_secs(6),
    progress: Duration::from_secs(15),
    ..Timing::LAN
};

/// The environment variable that makes [`PATIENT`] the default in a member or a command that a test starts.
pub const PATIENT_VARIABLE: &str = "LINESIDE_TEST_PATIENT";

thread_local! {
    static IS_PATIENT: Cell<bool> = Cell::new(env::var_os(PATIENT_VARIABLE).is_some());
}

/// Chooses between [`PATIENT`] and [`Timing::LAN`] for the meshes and clients that this thread creates from now on.
///
/// Each test has a thread of its own, so a test about timeouts can run beside patient ones.
pub fn set_patient(is_patient: bool) {
    IS_PATIENT.set(is_patient);
}

/// Makes tokio's paused clock advance a millisecond at a time, until the result is dropped.
///
/// The runtime polls its sockets between two steps, so the clock cannot jump to a timeout past a packet on loopback.
/// All peers must run on this runtime: the clock does not wait for other threads.
#[must_use]
pub fn step_clock() -> JoinSet<()> {
    let mut task = JoinSet::new();
    task.spawn(async {
        loop {
            sleep(Duration::from_millis(1)).await;
        }
    });
    task
}

pub(crate) fn is_patient() -> bool {
    IS_PATIENT.get()
}

/// What a [`TestPresence`] is told by its mesh.
#[derive(Debug, PartialEq, Eq)]
pub enum Seen {
    /// A peer has greeted.
    Met(NodeId),
    /// The last connection with a peer has ended.
    Lost(NodeId),
    /// A gossip packet came from this peer.
    Gossip(NodeId, Bytes),
}

/// Greets always alike, and passes on what it sees.
pub struct TestPresence {
    greeting: Greeting,
    on_seen: Box<dyn Fn(Seen) + Send + Sync>,
}

impl TestPresence {
    /// Greets as the holder of this identity: a member says who it is, others say nothing of themselves.
    #[must_use]
    pub fn of(identity: &Identity) -> Self {
        let member = MemberState {
            name: identity.name().to_owned(),
            software: "test".to_owned(),
            epoch: 1,
            revision: 1,
            certificate_generation: 1,
            ..MemberState::new(identity.node(), identity.role(), ([127, 0, 0, 1], 1).into())
        };
        Self::with(identity.cluster(), identity.role().is_member().then_some(member))
    }

    /// Greets as a client.
    #[must_use]
    pub fn guest(cluster: ClusterId) -> Self {
        Self::with(cluster, None)
    }

    /// Greets with these words.
    #[must_use]
    pub fn with(cluster: ClusterId, member: Option<MemberState>) -> Self {
        let greeting = Greeting { protocol: PROTOCOL_VERSION, cluster, member, clock_ms: 0 };
        Self { greeting, on_seen: Box::new(drop) }
    }

    /// Calls this with all that is seen.
    #[must_use]
    pub fn on_seen(self, on_seen: impl Fn(Seen) + Send + Sync + 'static) -> Self {
        Self { on_seen: Box::new(on_seen), ..self }
    }
}

impl Presence for TestPresence {
    fn greeting(&self) -> Greeting {
        self.greeting.clone()
    }

    fn met(&self, peer: &PeerIdentity, _greeting: &Greeting, _remote: SocketAddr) {
        (self.on_seen)(Seen::Met(peer.node));
    }

    fn lost(&self, node: NodeId) {
        (self.on_seen)(Seen::Lost(node));
    }

    fn gossip(&self, from: NodeId, packet: Bytes) {
        (self.on_seen)(Seen::Gossip(from, packet));
    }
}
