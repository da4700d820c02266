//! A rollout of a model that runs as the step of a pipeline.

use lineside_wire::Fault;

use crate::{
    pipeline::StepOutput,
    rollout::{Route, RunningRollout, Side, decision::Decision},
};

impl RunningRollout {
    /// Which version runs the steps of the next request.
    pub(crate) fn route_step(&self, is_retry: bool) -> Route {
        match self.decision.get() {
            Some(Decision::Promote) => Route::Candidate,
            Some(Decision::RollBack(_)) => Route::Stable,
            None if is_retry => Route::Stable,
            None => self.lock().route(),
        }
    }

    pub(crate) fn step_succeeded(&self, side: Side, output: &StepOutput) {
        // Uncertainty favours the new version, as for a direct call.
        let saved = match side {
            Side::Stable => output.saved.at_most,
            Side::Candidate => output.saved.estimate,
        };
        self.count_verdicts(side, || &output.tensors);
        self.update(|rollout| rollout.record_success(side, output.ran + saved));
    }

    pub(crate) fn step_lost(&self, side: Side) {
        self.update(|rollout| rollout.lost(side));
    }

    /// Records that the new version failed where the old one succeeded.
    pub(crate) fn step_failed(&self, fault: &Fault) {
        self.update(|rollout| rollout.failed(&fault.message));
    }
}
