//! The established connections, by node id. Reads are lock-free (read-copy-update).

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
};

use arc_swap::ArcSwap;
use lineside_wire::{NodeId, Role};

use crate::{Destination, Signs, config::CONNECTIONS_PER_NODE_MAX, error::CloseCode, peer::Peer};

/// A member's extra connection allowance: the maximum of `gateway.shards`. With less, a gateway's shards would keep
/// evicting each other's connections.
const SHARDS_MAX: usize = 64;

/// Returns the connection limit per peer. It applies separately to established connections and to those awaiting
/// `hello`.
pub(crate) const fn connections_max(role: Role) -> usize {
    if role.is_member() { CONNECTIONS_PER_NODE_MAX + SHARDS_MAX } else { CONNECTIONS_PER_NODE_MAX }
}

/// Each peer's connections, newest last. Every call does a lookup, and a few comparisons are cheaper than a hash.
type Snapshot = BTreeMap<NodeId, Vec<Arc<Peer>>>;

#[derive(Default)]
pub(crate) struct Table(ArcSwap<Snapshot>);

impl Table {
    /// Returns the newest direct connection that accepts calls. Skips peers that greeted without member state, such as a
    /// command running with a member's identity, which must not receive the member's calls.
    pub(crate) fn find(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.newest(node, |peer| peer.hub.is_none())
    }

    /// Returns the connection that an undialable member keeps open.
    pub(crate) fn find_inbound(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.newest(node, |peer| peer.is_inbound_path.load(Ordering::Relaxed))
    }

    /// Returns whether an undialable member keeps a connection open, even a retired one.
    pub(crate) fn has_inbound(&self, node: NodeId) -> bool {
        let is_inbound = |peer: &Arc<Peer>| peer.is_inbound_path.load(Ordering::Relaxed) && peer.is_open();
        self.0.load().get(&node).is_some_and(|peers| peers.iter().any(is_inbound))
    }

    pub(crate) fn find_relayed(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.newest(node, |peer| peer.hub.is_some())
    }

    /// Returns a direct connection, preferring one to the member's listener. The others close when they are unused.
    pub(crate) fn find_lasting(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.find_inbound(node).or_else(|| self.newest(node, Peer::listens)).or_else(|| self.find(node))
    }

    #[inline]
    fn newest(&self, node: NodeId, fits: impl Fn(&Peer) -> bool) -> Option<Arc<Peer>> {
        self.0.load().get(&node)?.iter().rev().find(|peer| fits(peer) && peer.accepts_calls()).cloned()
    }

    /// Returns the open connections to a member, even if they are retired or relayed.
    pub(crate) fn to(&self, node: NodeId) -> Vec<Arc<Peer>> {
        let snapshot = self.0.load();
        snapshot
            .get(&node)
            .into_iter()
            .flatten()
            .filter(|peer| peer.is_open() && peer.is_member())
            .cloned()
            .collect()
    }

    /// Returns a peer's packet counters, or `None` without a connection. A closed connection counts until its calls
    /// have been failed.
    pub(crate) fn signs(&self, node: NodeId) -> Option<Signs> {
        let snapshot = self.0.load();
        let peers = snapshot.get(&node)?;
        let signs = peers.iter().map(|peer| {
            let stats = peer.connection.stats();
            // The RTT estimate is the only statistic that changes just when new data is acknowledged.
            let acknowledged = u64::try_from(stats.path.rtt.as_nanos()).unwrap_or(u64::MAX);
            Signs { packets: stats.udp_rx.datagrams, acknowledged }
        });
        signs.reduce(Signs::merge)
    }

    /// Returns a connection to a member, preferring the newest to exactly `to.address`. Machines with a cloned disk
    /// share a node id, and each must receive its own packets.
    pub(crate) fn find_for(&self, to: Destination) -> Option<Arc<Peer>> {
        let snapshot = self.0.load();
        let peers = snapshot.get(&to.node)?;
        let exact =
            peers.iter().rev().find(|peer| peer.is_at(to.address) && peer.is_open() && peer.is_member());
        exact.cloned().or_else(|| self.find(to.node)).or_else(|| self.find_relayed(to.node))
    }

    /// Returns a connection to `address` that accepts calls, whatever its node id.
    pub(crate) fn find_at(&self, address: SocketAddr) -> Option<Arc<Peer>> {
        self.0.load().values().flatten().find(|peer| peer.is_at(address) && peer.accepts_calls()).cloned()
    }

    /// Adds a connection, and closes the peer's oldest ones beyond its limit.
    pub(crate) fn add(&self, peer: &Arc<Peer>) {
        self.0.rcu(|old| {
            let mut new = Snapshot::clone(old);
            new.entry(peer.identity.node).or_default().push(Arc::clone(peer));
            new
        });
        let snapshot = self.0.load();
        let peers = snapshot.get(&peer.identity.node).map_or(&[][..], Vec::as_slice);
        let excess = peers.len().saturating_sub(connections_max(peer.identity.role));
        peers[..excess].iter().for_each(|old| old.close(CloseCode::TooManyConnections));
    }

    /// Removes a connection. Returns whether it was the peer's last.
    pub(crate) fn remove(&self, peer: &Arc<Peer>) -> bool {
        let node = peer.identity.node;
        let old = self.0.rcu(|old| {
            let mut new = Snapshot::clone(old);
            if let Some(peers) = new.get_mut(&node) {
                peers.retain(|other| !Arc::ptr_eq(other, peer));
                if peers.is_empty() {
                    new.remove(&node);
                }
            }
            new
        });
        old.get(&node).is_some_and(|peers| peers.iter().all(|other| Arc::ptr_eq(other, peer)))
    }

    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        self.0.load().values().flatten().cloned().collect()
    }
}
