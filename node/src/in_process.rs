//! In-process inference: no framing, no encryption and no tensor copies.
//!
//! These calls follow the same path through the node as those of peers, from validation to the response; only the
//! transport differs ([`Reply`]). A call that would be rejected before it reaches a model falls back to the network, so
//! that each rejection is implemented once.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use lineside_mesh::Cancelled;
use lineside_wire::{
    CallContext, Fault, FaultCode, InferParams, Limits, ModelName, ModelVersion, PayloadBuilder,
};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    cancellation::Canceller,
    queue::Caller,
    reply::{Failed, Inferred, Reply},
    service::{ModelCall, NodeService},
};

/// Maximum total length of a request's strings at which its document is certain to fit the size limit. A longer request
/// goes over the network, where its encoded length is known.
const STRING_BYTES_MAX: usize = 16 << 10;

/// An inference in flight. Dropping it cancels the call.
pub struct InProcessCall {
    response: oneshot::Receiver<Result<Inferred, Failed>>,
    cancelled: Cancelled,
    canceller: Arc<Canceller>,
    is_complete: bool,
}

impl Future for InProcessCall {
    type Output = Result<Inferred, Failed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = std::task::ready!(Pin::new(&mut self.response).poll(cx));
        self.is_complete = true;
        Poll::Ready(outcome.unwrap_or_else(|_| {
            let text = "the call was dropped without a response; see this member's log";
            Err((Fault::new(FaultCode::Internal, text), None))
        }))
    }
}

impl Drop for InProcessCall {
    fn drop(&mut self) {
        if !self.is_complete {
            self.cancelled.set();
            self.canceller.wake();
        }
    }
}

impl NodeService {
    /// Whether a call for this model would run at once.
    #[must_use]
    pub fn is_idle(&self, model: &ModelName, version: Option<ModelVersion>) -> bool {
        let node_state = &self.node_state;
        node_state.queue.has_idle_slot()
            && node_state
                .loaded_models
                .for_call(model, version)
                .is_ok_and(|model| model.queue.has_idle_session())
    }

    /// Starts an in-process inference.
    ///
    /// Returns `None` if the model is not serving here, the node is draining, or the request may be too large. The
    /// caller should then call over the network, which reports the reason.
    #[must_use]
    pub fn infer(
        &self,
        params: &InferParams,
        payload: &PayloadBuilder,
        context: &CallContext,
    ) -> Option<InProcessCall> {
        let node_state = &self.node_state;
        let is_sendable = Limits::default().check_payload(payload.length()).is_ok()
            && string_bytes(params, context) <= STRING_BYTES_MAX;
        if !is_sendable || node_state.is_draining() {
            return None;
        }
        let model = node_state.find(params).ok()?;
        let (sender, response) = oneshot::channel();
        let cancelled = Cancelled::default();
        let arrived = Instant::now();
        let call = ModelCall {
            caller: Caller::from(node_state.node).on_behalf_of(params.client),
            deadline: context.timeout_us.and_then(|us| arrived.checked_add(Duration::from_micros(us))),
            context: context.clone(),
            payload: payload.clone(),
            arrived,
            reply: Reply::InProcess(sender, cancelled.clone()),
        };
        let canceller = Arc::clone(&node_state.canceller);
        node_state.infer_by_rollout(&model, params.clone(), call);
        Some(InProcessCall { response, cancelled, canceller, is_complete: false })
    }
}

/// Returns the total length of a request's strings. Its numbers take at most four times [`STRING_BYTES_MAX`].
fn string_bytes(params: &InferParams, context: &CallContext) -> usize {
    let of_parameter = |(name, value): (&String, &lineside_wire::Parameter)| {
        let text = if let lineside_wire::Parameter::Text(text) = value { text.len() } else { 0 };
        name.len() + text
    };
    let CallContext { traceparent, idempotency_key, session, affinity, .. } = context;
    let of_context = [traceparent, idempotency_key, session, affinity];
    params.inputs.iter().map(|input| input.name.len()).sum::<usize>()
        + params.outputs.iter().map(String::len).sum::<usize>()
        + params.classification.keys().map(String::len).sum::<usize>()
        + params.parameters.iter().map(of_parameter).sum::<usize>()
        + of_context.into_iter().flatten().map(String::len).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lineside_wire::{Parameter, TensorHeader};

    use super::*;
    use crate::reply::contiguous;

    #[test]
    fn what_is_short_enough_for_this_process_is_short_enough_for_the_network() {
        // The maximum count of everything, with the longest numbers.
        let name = |i: usize| format!("{i:028}");
        let shape = vec![u64::MAX; lineside_wire::RANK_MAX];
        let header = |i| TensorHeader {
            name: name(i),
            datatype: lineside_wire::Datatype::Uint64,
            shape: shape.clone(),
            byte_length: u64::MAX,
        };
        let params = InferParams {
            version: Some(ModelVersion(u64::MAX)),
            inputs: (0..256).map(header).collect(),
            outputs: (0..256).map(name).collect(),
            parameters: (0..60).map(|i| (name(i), Parameter::Integer(i64::MIN))).collect(),
            ..InferParams::new("add".parse().unwrap())
        };
        let context = CallContext::default();
        assert!(string_bytes(&params, &context) <= STRING_BYTES_MAX);
        let frame = lineside_wire::EncodedFrame::request(
            lineside_wire::RequestId(u64::MAX),
            "infer",
            &context,
            &params,
            PayloadBuilder::new(),
        );
        assert!(frame.start.len() <= Limits::default().document_bytes_max as usize, "{}", frame.start.len());
    }

    #[test]
    fn one_output_is_not_copied_and_several_lie_where_the_network_puts_them() {
        let piece = Bytes::from(vec![7; 100]);
        let mut payload = PayloadBuilder::new();
        payload.push(piece.clone());
        assert_eq!(contiguous(payload.clone()).as_ptr(), piece.as_ptr());
        payload.push(piece);
        assert_eq!(contiguous(payload.clone()), payload.into_chunks().concat());
        assert!(contiguous(PayloadBuilder::new()).is_empty());
    }
}
