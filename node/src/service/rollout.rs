//! A call during a canary rollout: chooses its version, and counts its response.

use std::{
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use lineside_mesh::Cancelled;
use lineside_node_repository::VersionId;
use lineside_wire::{
    CallContext, Fault, FaultCode, InferParams, InferResult, PayloadBuilder, RolloutResult, RunReport,
    split_pieces, versions::RolloutRequest,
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
    service::{ModelCall, NodeService, NodeState},
};

/// Records a response in the rollout, and forwards it to the caller.
pub(crate) struct RolloutReply {
    /// `None` for a shadow copy of a call that the old version serves.
    caller: Option<Reply>,
    cancelled: Cancelled,
    rollout: Arc<RunningRollout>,
    attempt: Attempt,
    /// The run time that borrowed cores saved. Versions are compared by single-core time, since only one of two
    /// concurrent runs can be wide.
    saved: SavedTime,
}

/// Which version runs the call.
enum Attempt {
    Stable,
    /// The new version, with a copy of the call to retry on the old version.
    Candidate(Box<CallCopy>),
    /// The old version, after the new one failed with this fault.
    Fallback(Fault),
}

/// A copy of a call, without its reply channel.
struct CallCopy {
    node_state: Weak<NodeState>,
    params: InferParams,
    caller: Caller,
    context: CallContext,
    payload: PayloadBuilder,
    deadline: Option<Instant>,
    arrived: Instant,
}

impl CallCopy {
    fn call(self, reply: RolloutReply) -> (InferParams, ModelCall) {
        let Self { params, caller, context, payload, deadline, arrived, .. } = self;
        let reply = Reply::Internal(Box::new(reply));
        (params, ModelCall { caller, context, payload, deadline, arrived, reply })
    }
}

impl NodeService {
    /// Serves `models.rollout`.
    ///
    /// # Errors
    /// The request has a command, and this node has no canary that it applies to.
    pub fn rollout(&self, request: &RolloutRequest) -> Result<RolloutResult, Fault> {
        let models = &self.node_state.loaded_models;
        // The rollout of a version that was replaced, rolled back or removed is history.
        let is_current = |version| {
            request.model.as_ref().is_some_and(|name| {
                let serving = models.find(name, None).ok().map(|model| model.id.version);
                serving <= Some(version) && models.get(name, Some(version)).is_ok()
            })
        };
        self.node_state.rollouts.execute(request, is_current)
    }
}

impl NodeState {
    /// Routes a call to the stable or the canary version. `model` is the default version.
    pub(crate) fn infer_by_rollout(&self, model: &Model, params: InferParams, call: ModelCall) {
        let rollout = self.rollouts.running(&model.id.name);
        let Some(rollout) = rollout.filter(|_| params.version.is_none()) else {
            return self.infer_with(model, params, call);
        };
        let candidate = self.loaded_models.for_call(&model.id.name, Some(rollout.id.version)).ok();
        let Some(candidate) = candidate.filter(|candidate| candidate.id != model.id) else {
            return self.infer_with(model, params, call);
        };
        let route = match rollout.decision.get() {
            Some(Decision::Promote) => return self.infer_with(&candidate, params, call),
            Some(Decision::RollBack(_)) => return self.infer_with(model, params, call),
            // A retry has already failed once, so it avoids the canary.
            None if call.context.attempt > 0 => Route::Stable,
            None => rollout.lock().route(),
        };
        let ModelCall { caller, context, payload, deadline, arrived, reply } = call;
        let cancelled = reply.cancelled();
        let same = |params: &InferParams| {
            Box::new(CallCopy {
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
        let (model, attempt) = match route {
            Route::Candidate => (&*candidate, Attempt::Candidate(same(&params))),
            Route::Stable | Route::Both => (model, Attempt::Stable),
        };
        let reply = RolloutReply {
            caller: Some(reply),
            cancelled,
            rollout: Arc::clone(&rollout),
            attempt,
            saved: SavedTime::default(),
        };
        let reply = Reply::Internal(Box::new(reply));
        self.infer_with(model, params, ModelCall { caller, context, payload, deadline, arrived, reply });
        // A shadow copy must never delay a call.
        if let Some((copy, again)) =
            copy.filter(|_| self.queue.has_idle_slot() && candidate.queue.has_idle_session())
        {
            let attempt = Attempt::Candidate(again);
            let reply = RolloutReply {
                caller: None,
                cancelled: Cancelled::default(),
                rollout,
                attempt,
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
        match self.attempt {
            Attempt::Stable => self.rollout.count_verdicts(Side::Stable, outputs),
            Attempt::Candidate(_) => self.rollout.count_verdicts(Side::Candidate, outputs),
            // These parts are a biased sample: the new version failed on each of them.
            Attempt::Fallback(_) => {}
        }
        self.rollout.update(|rollout| match &self.attempt {
            // Uncertainty favours the new version, so that a good one is not rolled back.
            Attempt::Stable => rollout.record_success(Side::Stable, took + self.saved.at_most),
            Attempt::Candidate(_) => rollout.record_success(Side::Candidate, took + self.saved.estimate),
            Attempt::Fallback(fault) => rollout.failed(&fault.message),
        });
        if let Some(caller) = self.caller {
            caller.answer(result, report, payload);
        }
    }

    fn fail(self: Box<Self>, fault: &Fault, report: Option<&RunReport>) {
        let is_lost = is_abandoned(fault);
        match self.attempt {
            Attempt::Stable if is_lost => self.rollout.update(|rollout| rollout.lost(Side::Stable)),
            Attempt::Candidate(_) if is_lost => self.rollout.update(|rollout| rollout.lost(Side::Candidate)),
            // The new version failed so late that the old one had no time or capacity for the retry.
            Attempt::Fallback(_) if is_lost || fault.code == FaultCode::Busy => {
                self.rollout.update(|rollout| rollout.lost(Side::Candidate));
            }
            // A rejected or shed call must not re-enter admission here: the thread that is freeing capacity would
            // deadlock.
            Attempt::Candidate(same) if fault.code != FaultCode::Busy => {
                return retry_on_stable(*same, self.caller, self.cancelled, self.rollout, fault, report);
            }
            // The old version does no better: the call is to blame.
            Attempt::Stable | Attempt::Candidate(_) | Attempt::Fallback(_) => {}
        }
        if let Some(caller) = self.caller {
            caller.fail(fault, report);
        }
    }
}

/// Retries a call on the old version after it has failed on the new one.
fn retry_on_stable(
    same: CallCopy,
    caller: Option<Reply>,
    cancelled: Cancelled,
    rollout: Arc<RunningRollout>,
    fault: &Fault,
    report: Option<&RunReport>,
) {
    let node_state = same.node_state.upgrade();
    let VersionId { name, .. } = &rollout.id;
    let stable = node_state.and_then(|node_state| {
        let stable = node_state.loaded_models.for_call(name, Some(rollout.from)).ok()?;
        Some((node_state, stable))
    });
    match stable {
        Some((node_state, stable)) => {
            let attempt = Attempt::Fallback(fault.clone());
            let (params, call) =
                same.call(RolloutReply { caller, cancelled, rollout, attempt, saved: SavedTime::default() });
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
