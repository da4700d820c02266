//! Runs a request's sessions within the node's memory budget.

use std::{cell::OnceCell, sync::Arc};

use lineside_node_runtime::{
    backend::{RunError, Session},
    measure::RunTime,
    run_budget::RunBudget,
};
use lineside_wire::Tensor;
use tokio::time::Instant;

use super::{Instances, input_bytes};
use crate::{cancellation::Slot, queue::ModelQueue};

/// The terms of one request's runs, on whichever thread.
#[derive(Clone, Copy)]
pub(crate) struct Runner<'a> {
    budget: &'a Arc<RunBudget>,
    slot: &'a Slot,
    queue: &'a ModelQueue,
    is_line: bool,
}

impl<'a> Runner<'a> {
    pub(crate) const fn new(
        instances: &'a Instances,
        slot: &'a Slot,
        queue: &'a ModelQueue,
        is_line: bool,
    ) -> Self {
        Self { budget: &instances.memory, slot, queue, is_line }
    }

    /// Calls `work` as [`RunBudget::run`] does.
    pub(crate) fn within_budget<T, E>(
        self,
        work: impl FnMut() -> Result<T, E>,
    ) -> Result<Result<T, E>, RunError> {
        let waiting_since = OnceCell::new();
        let may_wait = || {
            let since = *waiting_since.get_or_init(Instant::now);
            // The other half of the time is for the run, here or on another node.
            let has_time =
                self.slot.deadline().is_some_and(|deadline| since.elapsed() < (deadline - since) / 2);
            // An inspection may be waiting for this session.
            has_time && (self.is_line || !self.queue.has_line_queued())
        };
        self.budget.run(self.is_line, may_wait, work)
    }

    pub(super) fn run(
        self,
        session: &mut dyn Session,
        inputs: &[Tensor],
        wanted: &[usize],
    ) -> Result<Vec<Tensor>, RunError> {
        self.within_budget(|| session.run(inputs, wanted))?
    }

    pub(super) fn timed(
        self,
        session: &mut dyn Session,
        inputs: &[Tensor],
        wanted: &[usize],
    ) -> (Result<Vec<Tensor>, RunError>, RunTime) {
        let begun = Instant::now();
        let outputs = self.run(session, inputs, wanted);
        (outputs, RunTime { input_bytes: input_bytes(inputs), took: begun.elapsed() })
    }
}
