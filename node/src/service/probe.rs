//! Serves `models.probe`. A probe runs only on an idle session, and counts in no statistics.

use std::sync::Arc;

use lineside_mesh::Incoming;
use lineside_node_runtime::run_budget::Claim;
use lineside_node_tasks::{Request, check::TensorRequest};
use lineside_wire::{
    CallPriority, Fault, FaultCode, decode_part,
    timing::{ProbeAction, ProbeParams},
};
use tokio::time::Instant;

use super::NodeState;
use crate::{
    batcher::{RequestMeta, WaitingRequest},
    model::Model,
    queue::AdmissionRequest,
    request::{CALL_TIME_MAX, QueuedRequest},
    warm_up::{WarmUp, respond},
};

impl NodeState {
    pub(crate) fn probe(&self, call: Incoming) {
        let ProbeParams { model, version, action, .. } =
            match self.check_accepting().and_then(|()| decode_part(&call.params)) {
                Ok(params) => params,
                Err(fault) => return call.reply.fail(&fault, None),
            };
        let model = match self.loaded_models.find(&model, Some(version)) {
            Ok(model) => model,
            Err(fault) => {
                let id = self.loaded_models.on_demand_or_serving(&model, Some(version));
                return match self.pending_loads.as_ref().zip(id).filter(|_| action == ProbeAction::Load) {
                    Some((pending_loads, id)) => pending_loads.park(call, &id, &self.commands),
                    None => call.reply.fail(&fault, None),
                };
            }
        };
        // A pipeline has no session of its own, so its slowest step stands for it.
        let steps = model.pipeline.iter().flat_map(|pipeline| &pipeline.stable.steps).map(|step| &step.model);
        let timed = steps.chain([&model]).filter_map(|model| Some((model, model.warm_up.as_ref()?)));
        let Some((model, warm_up)) = timed.max_by_key(|(_, warm_up)| warm_up.at_load) else {
            return respond(call.reply, None);
        };
        if action != ProbeAction::Run {
            return respond(call.reply, Some(warm_up.at_load));
        }
        match warm_up.recent(call.arrived) {
            Some(took) => respond(call.reply, Some(took)),
            None => self.queue_warm_up(model, Arc::clone(warm_up), call),
        }
    }

    fn queue_warm_up(&self, model: &Model, warm_up: Arc<WarmUp>, call: Incoming) {
        let now = Instant::now();
        let deadline = call.deadline.unwrap_or(now + CALL_TIME_MAX).min(now + CALL_TIME_MAX);
        let remaining = deadline.saturating_duration_since(now);
        let admission = AdmissionRequest {
            remaining,
            queue_timeout: None,
            priority: CallPriority::default(),
            caller: call.peer.node.into(),
            ahead: None,
        };
        // Beside other work, it would delay that work and measure their contention.
        let is_idle = self.queue.has_idle_slot() && model.queue.has_idle_session();
        let Some(permit) = is_idle.then(|| self.queue.admit(&model.queue, admission, now).ok()).flatten()
        else {
            return call
                .reply
                .fail(&Fault::new(FaultCode::Busy, "no session is idle for a warm-up run"), None);
        };
        // The worker makes the inputs, since network threads never compute.
        let fitting = TensorRequest { inputs: Vec::new(), wanted: Vec::new() };
        let job = QueuedRequest {
            memory: Claim::default(),
            request: Request::Tensors { fitting, classes: Vec::new(), rows: 1 },
            step: None,
            cache_key: None,
            pipeline: None,
            warm_up: Some(warm_up),
            arrived: now,
            deadline,
            reply: call.reply.into(),
            permit,
        };
        let meta = RequestMeta {
            rows: 1,
            shape: None,
            priority: CallPriority::default(),
            is_line: false,
            arrived: now.into_std(),
            deadline: deadline.into_std(),
            sequence: None,
        };
        // A job that is dropped responds with an error.
        drop(model.push(WaitingRequest { job, meta }));
    }
}
