//! The callbacks through which the mesh greets peers and reports on them.

use std::net::SocketAddr;

use bytes::Bytes;
use lineside_certs::PeerIdentity;
use lineside_wire::{Greeting, NodeId};

/// Supplies the local greeting, and receives connection events and gossip. No method may block.
pub trait Presence: Send + Sync + 'static {
    /// Returns the local greeting, for `hello` requests and responses.
    fn greeting(&self) -> Greeting;
    /// Handles a completed `hello` exchange. `remote` is the connection's remote address.
    fn met(&self, peer: &PeerIdentity, greeting: &Greeting, remote: SocketAddr);
    /// Handles the close of the last connection to a peer.
    fn lost(&self, node: NodeId);
    /// Handles a gossip packet. `from` is authenticated by its certificate.
    fn gossip(&self, from: NodeId, packet: Bytes);
}
