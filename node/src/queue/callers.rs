//! Counts queued calls per caller, so that one caller's flood cannot lock out the others.
//!
//! A caller is a member or client that calls this node. Usually it is a gateway, which enforces fairness between its
//! own clients. The counters form a lock-free table of fixed size, indexed by the first byte of the node id. Callers
//! that collide split one share; other callers are unaffected.
//!
//! Fairness applies only to a full queue: a caller below its share then displaces the newest call of the heaviest
//! caller. Queued calls run by priority and deadline regardless of caller, so a share of the queue yields a share of
//! the runs.

use std::sync::atomic::{AtomicUsize, Ordering};

use lineside_wire::NodeId;

/// Size of the table; a cluster has at most 256 members.
const CALLERS: usize = 256;

/// A caller's index in the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller(u8);

#[cfg(test)]
impl Caller {
    pub(crate) const ONE: Self = Self(1);
    pub(crate) const OTHER: Self = Self(2);
    pub(crate) const THIRD: Self = Self(3);
}

impl From<NodeId> for Caller {
    fn from(node: NodeId) -> Self {
        // The CA assigns random ids, so a caller cannot choose a collision.
        Self(node.as_bytes()[0])
    }
}

/// The number of queued calls of each caller.
#[derive(Debug)]
pub(super) struct Callers {
    queued: Box<[AtomicUsize]>,
    /// Number of callers with at least one queued call.
    active: AtomicUsize,
}

impl Callers {
    pub(super) fn new() -> Self {
        Self { queued: (0..CALLERS).map(|_| AtomicUsize::new(0)).collect(), active: AtomicUsize::new(0) }
    }

    pub(super) fn increment(&self, caller: Caller) {
        if self.queued[usize::from(caller.0)].fetch_add(1, Ordering::AcqRel) == 0 {
            self.active.fetch_add(1, Ordering::AcqRel);
        }
    }

    pub(super) fn decrement(&self, caller: Caller) {
        if self.queued[usize::from(caller.0)].fetch_sub(1, Ordering::AcqRel) == 1 {
            self.active.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Returns the heaviest caller if it is above its fair share of `capacity` and `caller` is below its own.
    pub(super) fn victim_for(&self, caller: Caller, capacity: usize) -> Option<Caller> {
        let own = self.count(caller);
        let active = self.active.load(Ordering::Acquire) + usize::from(own == 0);
        let share = (capacity / active.max(1)).max(1);
        if share <= own {
            return None;
        }
        let others = (0..=u8::MAX).map(Caller).filter(|other| *other != caller);
        let (count, heaviest) =
            others.map(|other| (self.count(other), other)).max_by_key(|(count, _)| *count)?;
        // A victim left with fewer calls than `caller` would only displace it in turn.
        (share < count && own + 1 < count).then_some(heaviest)
    }

    fn count(&self, caller: Caller) -> usize {
        self.queued[usize::from(caller.0)].load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_less_than_its_share_takes_from_who_has_the_most() {
        let [flood, second, quiet] = [1, 2, 3].map(Caller);
        let callers = Callers::new();
        (0..10).for_each(|_| callers.increment(flood));
        assert_eq!(callers.victim_for(flood, 10), None, "alone, it may have them all");
        assert_eq!(callers.victim_for(quiet, 10), Some(flood));
        (0..5).for_each(|_| callers.decrement(flood));
        (0..4).for_each(|_| callers.increment(second));
        callers.increment(quiet);
        // The fair share is three of ten.
        assert_eq!(callers.victim_for(quiet, 10), Some(flood));
        assert_eq!(callers.victim_for(second, 10), None, "it has its share");
        assert_eq!(callers.victim_for(flood, 10), None);
        (0..4).for_each(|_| callers.decrement(second));
        (0..4).for_each(|_| callers.increment(quiet));
        assert_eq!(callers.active.load(Ordering::Relaxed), 2);
        assert_eq!(callers.victim_for(quiet, 10), None, "both have five of ten");
    }

    #[test]
    fn with_more_callers_than_places_everybody_may_have_one() {
        let callers = Callers::new();
        (0..4).map(Caller).for_each(|caller| callers.increment(caller));
        assert_eq!(callers.victim_for(Caller(9), 4), None, "nobody has more than one");
        callers.increment(Caller(2));
        assert_eq!(callers.victim_for(Caller(9), 4), Some(Caller(2)));
        assert_eq!(callers.victim_for(Caller(0), 4), None);
    }
}
