//! The callbacks through which the mesh greets peers and reports on them.

use std::net::SocketAddr;

use bytes::Bytes;
use lineside_certs::PeerIdentity;
use lineside_wire::{Greeting, NodeId};

/// Who this process is to its peers, and what it hears from them. Every method must return at once.
pub trait Presence: Send + Sync + 'static {
    /// What `hello` says, asking and answering.
    fn greeting(&self) -> Greeting;
    /// A peer and we have greeted each other. `remote` is where its packets come from.
    fn met(&self, peer: &PeerIdentity, greeting: &Greeting, remote: SocketAddr);
    /// The last connection with this peer has ended.
    fn lost(&self, node: NodeId);
    /// A gossip packet; `from` is proven by the certificate.
    fn gossip(&self, from: NodeId, packet: Bytes);
}
