//! Lets the gateway call this member's own node in-process, without the network.

use std::{fmt, sync::Arc};

use futures_util::future::BoxFuture;
use lineside_balancer::{CallError, InferCall, InferReply, OwnNode};
use lineside_member_control::{cluster::local_member::LocalMember, models::Desired};
use lineside_mesh::CallFailure;
use lineside_node::{Inferred, NodeService};
use lineside_wire::{
    CallContext, Fault, FaultCode, InferParams, ModelName, ModelVersion, NodeId, PayloadBuilder,
};
use tokio::time::{Instant, timeout_at};

use crate::rpc::service::MemberService;

struct InProcessNode {
    id: NodeId,
    service: Arc<NodeService>,
    local: Arc<LocalMember>,
    desired: Arc<Desired>,
}

/// Replaces the pool for stations with a standby, whose hash covers only the models of this node.
pub(crate) struct OwnNodeOnly {
    pub(crate) id: NodeId,
    pub(crate) service: Option<Arc<NodeService>>,
    pub(crate) desired: Arc<Desired>,
}

impl OwnNodeOnly {
    /// Runs an inference on this member's node, even while it is cordoned: a cordon excludes only other work.
    pub(crate) async fn infer(&self, call: &InferCall) -> Result<InferReply, CallError> {
        if self.desired.is_behind() && timeout_at(call.deadline, self.desired.caught_up()).await.is_err() {
            let text = "this member has stalled, and is asking its peers which versions may serve";
            return Err(CallError::Refused {
                node: self.id,
                fault: Fault::new(FaultCode::DeadlineExceeded, text),
                attempts: 1,
            });
        }
        let left = call.deadline.saturating_duration_since(Instant::now());
        let context =
            CallContext { timeout_us: u64::try_from(left.as_micros()).ok(), ..call.context.clone() };
        let inference =
            self.service.as_ref().and_then(|node| node.infer(&call.params, &call.payload, &context));
        let Some(inference) = inference else {
            let text = format!(
                "this member's own node does not serve {}, as a station with a standby needs",
                call.params.model
            );
            let fault = Fault::new(FaultCode::ModelNotFound, text);
            return Err(CallError::Refused { node: self.id, fault, attempts: 1 });
        };
        match inference.await {
            Ok(Inferred { result, payload, report }) => Ok(InferReply { result, payload, report }),
            Err((fault, _)) => Err(CallError::Refused { node: self.id, fault, attempts: 1 }),
        }
    }
}

/// Returns this process's node for its gateway's pools, if the member runs models.
pub(crate) fn own_node(member: &MemberService) -> Option<Arc<dyn OwnNode>> {
    let service = Arc::clone(member.node.as_ref()?);
    let local = Arc::clone(&member.local);
    Some(Arc::new(InProcessNode {
        id: local.state().node,
        service,
        local,
        desired: Arc::clone(&member.desired),
    }))
}

impl fmt::Debug for InProcessNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InProcessNode").field("id", &self.id).finish_non_exhaustive()
    }
}

impl OwnNode for InProcessNode {
    fn node(&self) -> NodeId {
        self.id
    }

    fn is_idle(&self, model: &ModelName, version: Option<ModelVersion>) -> bool {
        self.service.is_idle(model, version)
    }

    fn infer(
        &self,
        params: &InferParams,
        payload: &PayloadBuilder,
        context: &CallContext,
    ) -> Option<BoxFuture<'static, Result<InferReply, CallFailure>>> {
        // Fall back to the network path, where the node rejects the call as cordoned, or holds it.
        if self.local.is_cordoned() || self.desired.is_behind() {
            return None;
        }
        let call = self.service.infer(params, payload, context)?;
        let node = self.id;
        Some(Box::pin(async move {
            match call.await {
                Ok(Inferred { result, payload, report }) => Ok(InferReply { result, payload, report }),
                Err((fault, report)) => Err(CallFailure::Fault { node, fault, report }),
            }
        }))
    }
}
