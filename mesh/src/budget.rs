//! Per-peer memory accounting.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use lineside_certs::PeerIdentity;
use lineside_wire::NodeId;
use parking_lot::Mutex;

/// Limit on a peer's partially received payloads, across all its connections: four of the maximum size.
const RECEIVING_BYTES_MAX: usize = 256 << 20;

/// Limit on a member's partially received payloads. It is higher because a gateway forwards for many callers.
const MEMBER_RECEIVING_BYTES_MAX: usize = 1 << 30;

/// A shared byte counter.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByteCount(Arc<AtomicUsize>);

/// A guard that subtracts its bytes from a [`ByteCount`] when dropped.
#[derive(Debug)]
pub(crate) struct CountedBytes {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl ByteCount {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, bytes: usize) -> CountedBytes {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        CountedBytes { bytes, total: Arc::clone(&self.0) }
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The memory budget for payloads being received from one peer.
#[derive(Clone, Debug)]
pub(crate) struct PayloadBudget {
    count: ByteCount,
    bytes_max: usize,
}

impl PayloadBudget {
    /// Creates a budget for responses, which are already bounded by the number of calls in flight.
    pub(crate) fn unbounded() -> Self {
        Self { count: ByteCount::default(), bytes_max: usize::MAX }
    }

    /// Reserves memory for a payload, or returns `None` if that exceeds the budget. A sole payload always fits.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<CountedBytes> {
        let counted = self.count.count(bytes);
        let total = self.count.bytes();
        (bytes == 0 || total <= self.bytes_max || total == bytes).then_some(counted)
    }
}

/// The budgets of connected peers. All connections of a peer share one.
#[derive(Clone, Debug, Default)]
pub(crate) struct PayloadBudgets(Arc<Mutex<HashMap<NodeId, Weak<AtomicUsize>>>>);

impl PayloadBudgets {
    /// Returns a peer's budget and prunes unused ones. Runs once per connection, so a scan under the lock is
    /// acceptable.
    pub(crate) fn for_peer(&self, peer: &PeerIdentity) -> PayloadBudget {
        let mut budgets = self.0.lock();
        let known = budgets.get(&peer.node).and_then(Weak::upgrade);
        let count = ByteCount(known.unwrap_or_default());
        budgets.retain(|_, budget| budget.strong_count() > 0);
        budgets.insert(peer.node, Arc::downgrade(&count.0));
        let is_member = peer.role.is_member();
        let bytes_max = if is_member { MEMBER_RECEIVING_BYTES_MAX } else { RECEIVING_BYTES_MAX };
        PayloadBudget { count, bytes_max }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use lineside_wire::{ClusterId, Role};

    use super::*;

    fn peer(n: u8, role: Role) -> PeerIdentity {
        let cluster = ClusterId::from_bytes([0xc1; 16]);
        let node = NodeId::from_bytes([n; 16]);
        PeerIdentity {
            cluster,
            node,
            role,
            name: "plc".to_owned(),
            not_after: SystemTime::UNIX_EPOCH,
            serial: String::new(),
            generation: 1,
        }
    }

    #[test]
    fn all_connections_of_a_peer_share_its_room_and_no_other_does() {
        let budgets = PayloadBudgets::default();
        let first = budgets.for_peer(&peer(1, Role::Client));
        let second = budgets.for_peer(&peer(1, Role::Client));
        let held = first.try_reserve(RECEIVING_BYTES_MAX);
        assert!(held.is_some() && second.try_reserve(1).is_none());
        assert!(budgets.for_peer(&peer(2, Role::Client)).try_reserve(1).is_some());
        drop(held);
        assert!(second.try_reserve(1).is_some());
    }

    #[test]
    fn a_payload_beyond_the_room_passes_alone() {
        let budget = PayloadBudgets::default().for_peer(&peer(1, Role::Client));
        let held = budget.try_reserve(2 * RECEIVING_BYTES_MAX);
        assert!(held.is_some() && budget.try_reserve(1).is_none());
        assert!(budget.try_reserve(0).is_some(), "what has no payload needs no room");
    }

    #[test]
    fn peers_that_are_gone_are_forgotten() {
        let budgets = PayloadBudgets::default();
        (0..200).for_each(|n| drop(budgets.for_peer(&peer(n, Role::Client))));
        assert!(budgets.0.lock().len() <= 2);
    }
}
