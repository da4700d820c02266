//! How many of a node's cores compute, over all its models.

use std::{
    num::NonZeroUsize,
    sync::atomic::{AtomicUsize, Ordering},
};

use lineside_node_generation::RunningGenerations;

/// The cores of a node. A request's own run never waits for one: only help is limited to those that are idle.
#[derive(Debug)]
pub(crate) struct Cores {
    total: usize,
    busy: AtomicUsize,
    generations: RunningGenerations,
}

/// Counts as busy until it is dropped.
#[must_use]
pub(super) struct CorePermit<'a> {
    cores: &'a Cores,
    count: usize,
}

impl Cores {
    pub(crate) fn new(total: NonZeroUsize, generations: RunningGenerations) -> Self {
        Self { total: total.get(), busy: AtomicUsize::new(0), generations }
    }

    /// Takes cores for a request's own run, whether they are idle or not.
    pub(super) fn occupy(&self, count: usize) -> CorePermit<'_> {
        self.busy.fetch_add(count, Ordering::AcqRel);
        CorePermit { cores: self, count }
    }

    /// Takes one more core, if one is idle.
    pub(super) fn borrow_one(&self) -> Option<CorePermit<'_>> {
        self.borrow(1)
    }

    /// Takes all other cores, if the caller's is the only busy one.
    pub(super) fn borrow_all(&self) -> Option<CorePermit<'_>> {
        self.borrow(self.total - 1)
    }

    pub(super) fn idle(&self) -> usize {
        // A language model computes on all cores.
        if self.generations.count() > 0 {
            0
        } else {
            self.total.saturating_sub(self.busy.load(Ordering::Acquire))
        }
    }

    /// Whether a caller that holds one core is alone on the node.
    pub(super) fn are_others_idle(&self) -> bool {
        self.idle() + 1 == self.total
    }

    /// Whether a request has come that needs a borrowed core.
    pub(super) fn is_overbooked(&self) -> bool {
        self.total < self.busy.load(Ordering::Acquire) || self.generations.count() > 0
    }

    fn borrow(&self, count: usize) -> Option<CorePermit<'_>> {
        if self.idle() < count {
            return None;
        }
        let more = |busy| (busy + count <= self.total).then_some(busy + count);
        self.busy.fetch_update(Ordering::AcqRel, Ordering::Acquire, more).ok()?;
        Some(CorePermit { cores: self, count })
    }
}

impl Drop for CorePermit<'_> {
    fn drop(&mut self) {
        self.cores.busy.fetch_sub(self.count, Ordering::AcqRel);
    }
}
