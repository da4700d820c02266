//! Timeouts and a [`Presence`] for tests.

use std::net::SocketAddr;

use bytes::Bytes;
use lineside_certs::{Identity, PeerIdentity};
use lineside_wire::{ClusterId, Greeting, MemberState, NodeId, PROTOCOL_VERSION};

use crate::Presence;
pub use crate::config::patient::{PATIENT_VARIABLE, set_patient};

/// An event that a [`TestPresence`] receives.
#[derive(Debug, PartialEq, Eq)]
pub enum Seen {
    /// A peer has greeted.
    Met(NodeId),
    /// The last connection with a peer has ended.
    Lost(NodeId),
    /// A gossip packet came from this peer.
    Gossip(NodeId, Bytes),
}

/// A presence with a fixed greeting, which forwards its events to a callback.
pub struct TestPresence {
    greeting: Greeting,
    on_seen: Box<dyn Fn(Seen) + Send + Sync>,
}

impl TestPresence {
    /// Greets as `identity`, with member state if its role is a member's.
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

    /// Greets with the given cluster and member state.
    #[must_use]
    pub fn with(cluster: ClusterId, member: Option<MemberState>) -> Self {
        let greeting = Greeting { protocol: PROTOCOL_VERSION, cluster, member, clock_ms: 0 };
        Self { greeting, on_seen: Box::new(drop) }
    }

    /// Sets the event callback.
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
