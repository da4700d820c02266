//! Runs a request's sessions within the node's memory budget.

use std::sync::Arc;

use lineside_node_runtime::{
    backend::{RunError, Session},
    measure::RunTime,
    run_budget::{Claim, RunBudget},
};
use lineside_wire::Tensor;
use tokio::time::Instant;

use super::{Instances, input_bytes};

/// The terms of one request's runs, on whichever thread.
#[derive(Clone, Copy)]
pub(crate) struct Runner<'a> {
    budget: &'a Arc<RunBudget>,
    pub(super) claim: &'a Claim,
    is_line: bool,
}

impl<'a> Runner<'a> {
    pub(crate) const fn new(instances: &'a Instances, claim: &'a Claim, is_line: bool) -> Self {
        Self { budget: &instances.memory, claim, is_line }
    }

    /// Calls `work` as [`RunBudget::run`] does.
    pub(crate) fn within_budget<T, E>(
        self,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<Result<T, E>, RunError> {
        self.budget.run(self.is_line, self.claim, work)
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
