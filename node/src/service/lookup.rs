//! Finds the model of a peer's call, and has the call wait if that loads on demand.

use std::{sync::Arc, time::Duration};

use lineside_mesh::{Incoming, Served};
use lineside_node_repository::VersionId;
use lineside_wire::{Fault, FaultCode, InferParams, ModelName, ModelVersion, decode_part};

use crate::model::Model;

use super::{ModelCall, NodeState, draining};

impl NodeState {
    /// Serves an inference. `load_time` is how long it has waited for its model to be loaded.
    pub(crate) fn infer(&self, mut call: Incoming, load_time: Duration) {
        // Any client can set the line priority marker.
        if call.context.is_line() && !call.peer.role.is_member() {
            call.context.mark = None;
        }
        // A client that calls a node directly is the same owner as at a gateway.
        if call.context.session.is_some() && !call.peer.role.is_member() {
            call.context.session_owner = call.peer.node.as_bytes().to_vec();
        }
        let params: InferParams = match self.check_accepting().and_then(|()| decode_part(&call.params)) {
            Ok(params) => params,
            Err(fault) => return self.reject(call.reply, &fault),
        };
        // A program could otherwise claim a share for each of its calls.
        let client = if call.peer.role.is_member() { params.client } else { 0 };
        match self.find(&params) {
            Ok(model) => {
                let mut call = ModelCall::from(call);
                call.caller = call.caller.on_behalf_of(client);
                call.reply = call.reply.after_load(load_time);
                self.infer_by_rollout(&model, params, call);
            }
            Err(fault) => self.park_or_reject(call, &params, &fault),
        }
    }

    /// Handles a call whose on-demand load failed: dispatches it to a fallback version, or rejects it.
    pub(crate) fn infer_with_fallback(&self, call: Incoming, failed: &VersionId, fault: &Fault) {
        let named = |params: InferParams| params.version.is_some();
        let other = || match self.loaded_models.for_call(&failed.name, None) {
            Ok(_) => true,
            // Loading the same version again would fail again.
            Err(_) => self
                .loaded_models
                .on_demand_or_serving(&failed.name, None)
                .is_some_and(|other| other != *failed),
        };
        if call.context.is_load_optional || decode_part(&call.params).map_or(true, named) || !other() {
            self.reject(call.reply, fault);
        } else {
            self.infer(call, Duration::ZERO);
        }
    }

    /// Returns the model for a tensor inference.
    pub(crate) fn find(&self, params: &InferParams) -> Result<Arc<Model>, Fault> {
        let model = self.loaded_models.for_call(&params.model, params.version)?;
        if model.generator.is_some() {
            let text = format!(
                "{} is a language model and takes no tensors: send it a prompt (docs/guides/language-models.md)",
                params.model
            );
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
        Ok(model)
    }

    /// Parks or rejects a call whose model is not serving.
    fn park_or_reject(&self, call: Incoming, params: &InferParams, fault: &Fault) {
        let on_demand = || self.loaded_models.on_demand_or_serving(&params.model, params.version);
        // A model that serves and rejects the call would reject it again.
        let pending_loads = self.pending_loads.as_ref().filter(|_| fault.code != FaultCode::InvalidParams);
        // Between one version's failure and the load of the one before, neither is listed as loadable. The call then
        // waits with those that began the load, or repeats the lookup if that has just ended.
        let under_way = || pending_loads.filter(|_| params.version.is_none())?.awaited_version(&params.model);
        let version = || on_demand().or_else(under_way).or_else(on_demand);
        match pending_loads.and_then(|pending_loads| Some((pending_loads, version()?))) {
            Some((pending_loads, id)) => pending_loads.park(call, &id, &self.commands),
            None => self.reject(call.reply, fault),
        }
    }

    /// Has `serve` handle a call once its model is loaded, if that loads on demand and is not. Otherwise rejects it.
    pub(super) fn serve_after_load(
        self: &Arc<Self>,
        call: Incoming,
        (name, version): (&ModelName, Option<ModelVersion>),
        fault: &Fault,
        serve: fn(&Arc<Self>, Incoming) -> Served,
    ) -> Served {
        let id = self.loaded_models.on_demand_or_serving(name, version);
        let Some((pending_loads, id)) = self.pending_loads.as_ref().zip(id) else {
            self.reject(call.reply, fault);
            return Served::Done;
        };
        let (loaded, node_state) = (pending_loads.request(&call, &id, &self.commands), Arc::downgrade(self));
        Served::Later(Box::pin(async move {
            let loaded = loaded.await.unwrap_or_else(|_| Err(draining()));
            let served = match loaded.and_then(|()| node_state.upgrade().ok_or_else(draining)) {
                Ok(node_state) => serve(&node_state, call),
                Err(fault) => return call.reply.fail(&fault, None),
            };
            if let Served::Later(rest) = served {
                rest.await;
            }
        }))
    }
}
