//! Counts a model's queued calls per caller, so that one caller's flood cannot lock out the others.
//!
//! A caller is a gateway's client, or a program that calls this node directly. The counters form a lock-free table of
//! fixed size, indexed by a hash. Callers that collide split one share; other callers are unaffected.
//!
//! Fairness applies only to a full queue: a new call then displaces the newest call of the heaviest caller. Queued calls
//! run by priority and deadline regardless of caller, so a share of the queue yields a share of the runs.

use std::sync::atomic::{AtomicU32, Ordering};

use lineside_wire::NodeId;

/// Size of the table, at 4 KiB per model: one caller in a thousand collides with a given flood.
const CALLERS: u16 = 1024;

/// A caller's index in the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller(u16);

#[cfg(test)]
impl Caller {
    pub(crate) const ONE: Self = Self(1);
    pub(crate) const OTHER: Self = Self(2);
    pub(crate) const THIRD: Self = Self(3);
}

impl From<NodeId> for Caller {
    fn from(node: NodeId) -> Self {
        // The CA assigns random ids, so a caller cannot choose a collision.
        let [first, second, ..] = *node.as_bytes();
        Self(u16::from_le_bytes([first, second]) % CALLERS)
    }
}

impl Caller {
    /// Returns the caller that stands for one of this gateway's clients, given its hash.
    pub(crate) const fn on_behalf_of(self, client: u16) -> Self {
        // A multiplicative hash is best in its high bits.
        Self(self.0 ^ (client >> (u16::BITS - CALLERS.ilog2())))
    }
}

/// The number of queued calls of each caller.
#[derive(Debug)]
pub(super) struct Callers(Box<[AtomicU32]>);

impl Callers {
    pub(super) fn new() -> Self {
        Self((0..CALLERS).map(|_| AtomicU32::new(0)).collect())
    }

    pub(super) fn increment(&self, caller: Caller) {
        self.0[usize::from(caller.0)].fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn decrement(&self, caller: Caller) {
        self.0[usize::from(caller.0)].fetch_sub(1, Ordering::AcqRel);
    }

    pub(super) fn count(&self, caller: Caller) -> usize {
        self.0[usize::from(caller.0)].load(Ordering::Acquire) as usize
    }

    /// Returns whether any caller has at least `calls` queued.
    pub(super) fn any_has(&self, calls: usize) -> bool {
        (0..CALLERS).any(|index| calls <= self.count(Caller(index)))
    }
}
