//! A call during a canary rollout: chooses its version, and counts its response.

use std::{
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use lineside_mesh::Cancelled;
use lineside_node_repository::VersionId;
use lineside_wire::{
    CallContext, Fault, FaultCode, InferParams, InferResult, PayloadBuilder, RunReport, split_pieces,
};
use tokio::time::Instant;

use crate::{
    cancellation::is_abandoned,
    model::Model,
    queue::Caller,
    reply::{Reply, ReplySink, SavedTime},
    rollout::{
        RunningRollout,
        decision::{Decision, Route, Side},
    },
    service::{ModelCall, NodeState},
};

/// Where the response goes, by way of the rollout.
pub(crate) struct RolloutReply {
    /// `None`: the call is a copy of one that the old version answers.
    caller: Option<Reply>,
    cancelled: Cancelled,
    rollout: Arc<RunningRollout>,
    part: Part,
    /// What borrowed cores took off the run. Versions are compared on one core: of two that run at once, only one is wide.
    saved: SavedTime,
}

/// Which version has the call.
enum Part {
    Stable,
    /// With the call once more, for the old version should this one fail.
    Candidate(Box<SameCall>),
    /// The old one, after the new one had said this.
    Second(Fault),
}

/// A call, but for where its response goes.
struct SameCall {
    node_state: Weak<NodeState>,
    params: InferParams,
    caller: Caller,
    context: CallContext,
    payload: PayloadBuilder,
    deadline: Option<Instant>,
    arrived: Instant,
}

impl SameCall {
    fn call(self, reply: RolloutReply) -> (InferParams, ModelCall) {
        let Self { params, caller, context, payload, deadline, arrived, .. } = self;
        let reply = Reply::Internal(Box::new(reply));
        (params, ModelCall { caller, context, payload, deadline, arrived, reply })
    }
}

impl NodeState {
    /// Hands a call to the version whose turn it is. `model` is the one that serves where none is named.
    pub(crate) fn infer_by_rollout(&self, model: &Model, params: InferParams, call: ModelCall) {
        let rollout = self.rollouts.running(&model.id.name);
        let Some(rollout) = rollout.filter(|_| params.version.is_none()) else {
            return self.infer_with(model, params, call);
        };
        let candidate = self.loaded_models.find(&model.id.name, Some(rollout.id.version)).ok();
        let Some(candidate) = candidate.filter(|candidate| candidate.id != model.id) else {
            return self.infer_with(model, params, call);
        };
        let route = match rollout.verdict.get() {
            Some(Decision::Promote) => return self.infer_with(&candidate, params, call),
            Some(Decision::RollBack(_)) => return self.infer_with(model, params, call),
            // Whoever tries again has had bad luck enough.
            None if call.context.attempt > 0 => Route::Stable,
            None => rollout.lock().route(),
        };
        let ModelCall { caller, context, payload, deadline, arrived, reply } = call;
        let cancelled = reply.cancelled();
        let same = |params: &InferParams| {
            Box::new(SameCall {
                node_state: Weak::clone(&self.this),
                params: params.clone(),
                caller,
                context: context.clone(),
                payload: payload.clone(),
                deadline,
                arrived,
            })
        };
        let copy = (route == Route::Both).then(|| (same(&params), same(&params)));
        let (model, part) = match route {
            Route::Candidate => (&*candidate, Part::Candidate(same(&params))),
            Route::Stable | Route::Both => (model, Part::Stable),
        };
        let reply = RolloutReply {
            caller: Some(reply),
            cancelled,
            rollout: Arc::clone(&rollout),
            part,
            saved: SavedTime::default(),
        };
        let reply = Reply::Internal(Box::new(reply));
        self.infer_with(model, params, ModelCall { caller, context, payload, deadline, arrived, reply });
        // A copy never makes a call wait.
        if let Some((copy, again)) =
            copy.filter(|_| self.queue.has_idle_slot() && candidate.queue.has_idle_session())
        {
            let part = Part::Candidate(again);
            let reply = RolloutReply {
                caller: None,
                cancelled: Cancelled::default(),
                rollout,
                part,
                saved: SavedTime::default(),
            };
            let (params, mut call) = copy.call(reply);
            // No part waits for a copy, so it has no line priority.
            call.context.affinity = None;
            self.infer_with(&candidate, params, call);
        }
    }
}

impl ReplySink for RolloutReply {
    fn set_saved(&mut self, saved: SavedTime) {
        self.saved = saved;
    }

    fn cancelled(&self) -> Cancelled {
        self.cancelled.clone()
    }

    fn answer(self: Box<Self>, result: InferResult, report: RunReport, payload: PayloadBuilder) {
        let took = Duration::from_micros(report.run_us);
        let outputs = || split_pieces(result.outputs.clone(), payload.clone()).unwrap_or_default();
        match self.part {
            Part::Stable => self.rollout.count_verdicts(Side::Stable, outputs),
            Part::Candidate(_) => self.rollout.count_verdicts(Side::Candidate, outputs),
            // These parts are no fair sample: the new version failed at each of them.
            Part::Second(_) => {}
        }
        self.rollout.note(|rollout| match &self.part {
            // What is uncertain counts for the new version, so that a good one is not rolled back.
            Part::Stable => rollout.answered(Side::Stable, took + self.saved.at_most),
            Part::Candidate(_) => rollout.answered(Side::Candidate, took + self.saved.estimate),
            Part::Second(fault) => rollout.failed(&fault.message),
        });
        if let Some(caller) = self.caller {
            caller.answer(result, report, payload);
        }
    }

    fn fail(self: Box<Self>, fault: &Fault, report: Option<&RunReport>) {
        let is_lost = is_abandoned(fault);
        match self.part {
            Part::Stable if is_lost => self.rollout.note(|rollout| rollout.lost(Side::Stable)),
            Part::Candidate(_) if is_lost => self.rollout.note(|rollout| rollout.lost(Side::Candidate)),
            // The new one had failed, and so late that the old one had no time or no room left to do better.
            Part::Second(_) if is_lost || fault.code == FaultCode::Busy => {
                self.rollout.note(|rollout| rollout.lost(Side::Candidate));
            }
            // A call that found no room, or gave its place to another, must not come back here for one: whoever makes room now
            // would wait for itself.
            Part::Candidate(same) if fault.code != FaultCode::Busy => {
                return again(*same, self.caller, self.cancelled, self.rollout, fault, report);
            }
            // The old version does no better: the call is to blame.
            Part::Stable | Part::Candidate(_) | Part::Second(_) => {}
        }
        if let Some(caller) = self.caller {
            caller.fail(fault, report);
        }
    }
}

/// Has the old version answer a call at which the new one has failed.
fn again(
    same: SameCall,
    caller: Option<Reply>,
    cancelled: Cancelled,
    rollout: Arc<RunningRollout>,
    fault: &Fault,
    report: Option<&RunReport>,
) {
    let node_state = same.node_state.upgrade();
    let VersionId { name, .. } = &rollout.id;
    let stable = node_state.and_then(|node_state| {
        let stable = node_state.loaded_models.find(name, Some(rollout.from)).ok()?;
        Some((node_state, stable))
    });
    match stable {
        Some((node_state, stable)) => {
            let part = Part::Second(fault.clone());
            let (params, call) =
                same.call(RolloutReply { caller, cancelled, rollout, part, saved: SavedTime::default() });
            node_state.infer_with(&stable, params, call);
        }
        None => {
            if let Some(caller) = caller {
                caller.fail(fault, report);
            }
        }
    }
}

impl fmt::Debug for RolloutReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RolloutReply").field("caller", &self.caller).finish_non_exhaustive()
    }
}
