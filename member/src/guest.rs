//! Lets a machine call members before it joins the cluster's gossip.

use std::net::SocketAddr;

use lineside_certs::PeerIdentity;
use lineside_member_control::cluster::clock_skew;
use lineside_mesh::{Incoming, Presence, Served, Service};
use lineside_wire::{ClusterId, Fault, FaultCode, Greeting, NodeId, PROTOCOL_VERSION};

/// A mesh endpoint that does not announce itself as a member, and rejects all calls.
pub(crate) struct Guest(pub(crate) ClusterId);

impl Presence for Guest {
    fn greeting(&self) -> Greeting {
        Greeting {
            protocol: PROTOCOL_VERSION,
            cluster: self.0,
            member: None,
            clock_ms: clock_skew::clock_ms(),
        }
    }

    fn met(&self, _peer: &PeerIdentity, _greeting: &Greeting, _remote: SocketAddr) {}

    fn lost(&self, _node: NodeId) {}

    fn gossip(&self, _from: NodeId, _packet: bytes::Bytes) {}
}

impl Service for Guest {
    fn serve(&self, call: Incoming) -> Served {
        call.reply.fail(&Fault::new(FaultCode::Unreachable, "this member is starting; try again"), None);
        Served::Done
    }
}
