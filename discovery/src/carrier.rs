//! The transport that discovery runs on.

use std::{io, net::SocketAddr, pin::Pin};

use bytes::Bytes;
use lineside_wire::{MemberState, NodeId};

/// A boxed future that is `Send`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Why a dial failed. Each variant holds a message for the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GreetError {
    /// A peer responded, but one side rejected the other's identity. The address is quarantined.
    #[error("{0}")]
    Stranger(String),
    /// There was no response, or the connection broke.
    #[error("{0}")]
    Failed(String),
}

/// An authenticated transport to peers.
///
/// Methods are called on the gossip thread and must not block. Their futures are polled there too, so work that needs
/// another runtime must be spawned on that runtime.
pub trait Carrier: Send + Sync + 'static {
    /// Sends one gossip packet, unreliably.
    fn send(&self, to: NodeId, address: SocketAddr, packet: Bytes);

    /// Connects to `address` and exchanges greetings. Returns the peer's state, whose node id must match its
    /// certificate, or `None` if the peer is not a member.
    ///
    /// If the peer differs from `expect`, a carrier may return either [`GreetError::Stranger`] or the peer's state.
    /// Both count as a wrong identity and quarantine the address.
    fn greet(
        &self,
        address: SocketAddr,
        expect: Option<NodeId>,
    ) -> BoxFuture<'static, Result<Option<MemberState>, GreetError>>;

    /// Fetches a member's current state.
    fn fetch(&self, node: NodeId, address: SocketAddr) -> BoxFuture<'static, io::Result<MemberState>>;
}
