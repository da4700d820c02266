//! Counts a node's busy cores across all its models.

use std::{
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use lineside_node_generation::RunningGenerations;
use lineside_node_runtime::{line::LineGate, priority::Contention};

/// The cores of a node. A request's own run waits only for an inspection, and only idle cores can be borrowed.
#[derive(Debug)]
pub(crate) struct Cores {
    total: usize,
    busy: AtomicUsize,
    generations: RunningGenerations,
    pub(super) contention: Arc<Contention>,
    /// A separate count of the same cores for inspections. It ignores other work, which yields to them.
    of_line: Option<Box<Self>>,
}

/// Counts cores as busy until dropped.
#[must_use]
pub(super) struct CorePermit<'a> {
    cores: &'a Cores,
    count: usize,
}

impl Cores {
    pub(crate) fn new(total: NonZeroUsize, generations: RunningGenerations) -> Self {
        let contention = Contention::new();
        let new = |generations, of_line| Self {
            total: total.get(),
            busy: AtomicUsize::new(0),
            generations,
            contention: Arc::clone(&contention),
            of_line,
        };
        new(generations, Some(Box::new(new(RunningGenerations::default(), None))))
    }

    pub(super) const fn total(&self) -> usize {
        self.total
    }

    pub(super) fn of_line(&self) -> &Self {
        self.of_line.as_deref().unwrap_or(self)
    }

    pub(crate) fn line(&self) -> &LineGate {
        self.generations.line()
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
        if self.generations.count() > 0 { 0 } else { self.total.saturating_sub(self.taken()) }
    }

    /// Whether a caller that holds one core is alone on the node.
    pub(super) fn are_others_idle(&self) -> bool {
        self.idle() + 1 == self.total
    }

    /// Returns whether another request needs a borrowed core.
    pub(super) fn is_overbooked(&self) -> bool {
        self.total < self.taken() || self.generations.count() > 0
    }

    fn taken(&self) -> usize {
        self.busy.load(Ordering::Acquire) + self.line().reserved()
    }

    fn borrow(&self, count: usize) -> Option<CorePermit<'_>> {
        if self.idle() < count || !self.try_take(count, self.line().reserved()) {
            return None;
        }
        Some(CorePermit { cores: self, count })
    }

    fn try_take(&self, count: usize, reserved: usize) -> bool {
        let more = |busy: usize| (busy + count + reserved <= self.total).then_some(busy + count);
        self.busy.try_update(Ordering::AcqRel, Ordering::Acquire, more).is_ok()
    }
}

impl CorePermit<'_> {
    /// Pauses while inspections need these cores, and returns the duration of the pause.
    ///
    /// The pause ends early if `is_awaited` reports that an inspection is waiting for this run to finish.
    pub(super) fn give_way(&self, is_awaited: impl Fn() -> bool) -> Duration {
        let (cores, count) = (self.cores, self.count);
        cores.busy.fetch_sub(count, Ordering::AcqRel);
        let mut has_cores = false;
        let pause = cores.line().give_way(|reserved| {
            has_cores = cores.try_take(count, reserved);
            has_cores || is_awaited()
        });
        if !has_cores {
            cores.busy.fetch_add(count, Ordering::AcqRel);
        }
        pause
    }
}

impl Drop for CorePermit<'_> {
    fn drop(&mut self) {
        self.cores.busy.fetch_sub(self.count, Ordering::AcqRel);
        let line = self.cores.line();
        if line.reserved() > 0 {
            // Paused work may fit beside the inspection now.
            line.wake();
        }
    }
}
