//! Sends a call's payload to a peer while it is still arriving from the client.
//!
//! That is speculative: the call is predicted from its request's first bytes. If the real call equals the prediction,
//! its first attempt sends only the rest. Otherwise the peer discards what it has, and no attempt is counted.

use std::{fmt, ops::Range};

use bytes::Bytes;
use lineside_mesh::{Mesh, Outbound, PartialCall};
use lineside_wire::{CallContext, InferParams, NodeId, method, timing::PredictedTime};
use tokio::time::Instant;

use crate::{balancer::Booking, call::InferCall};

/// The peer that was picked for a predicted call, and the bytes that it has got.
pub struct HeadStart {
    predicted: InferCall,
    pub(crate) node: NodeId,
    pub(crate) runner_up: Option<PredictedTime>,
    /// `None` for the node in this process, which needs no head start.
    mesh: Option<Mesh>,
    /// `None` once it is given up.
    booking: Option<Booking>,
    partial: Option<PartialCall>,
}

impl HeadStart {
    pub(crate) const fn new(predicted: InferCall, booking: Booking, mesh: Option<Mesh>) -> Self {
        Self {
            predicted,
            node: booking.to.node,
            runner_up: booking.runner_up,
            mesh,
            booking: Some(booking),
            partial: None,
        }
    }

    /// Sends the payload's first `available` bytes, and has `read` supply each range of them.
    ///
    /// Resolves once the head start is given up. Cancel it when more bytes are available.
    pub async fn forward(&mut self, available: usize, read: impl Fn(Range<usize>) -> Bytes) {
        let Some(to) = self.booking.as_ref().map(|booking| booking.to) else { return };
        let Some(mesh) = &self.mesh else { return std::future::pending().await };
        if self.partial.is_none() {
            let InferCall { params, payload, deadline, context } = &self.predicted;
            let timeout_us = u64::try_from((*deadline - Instant::now()).as_micros()).ok();
            let (method, payload) = (method::INFER, payload.clone());
            let context = CallContext { timeout_us, ..context.clone() };
            self.partial = mesh.call_partial(to, Outbound { method, context, params, payload }).await;
        }
        if let Some(partial) = &mut self.partial {
            partial.forward(available, read).await;
        }
        self.give_up();
    }

    /// Resets the stream and ends the booking. The call is then sent whole.
    pub fn give_up(&mut self) {
        (self.partial, self.booking) = (None, None);
    }

    /// Returns the partial call, if it has sent anything that `call` can use.
    pub(crate) fn into_partial(self, call: &InferCall) -> Option<PartialCall> {
        self.partial
            .filter(|partial| partial.sent() > 0 && partial.is_alive() && is_same(&self.predicted, call))
    }
}

impl fmt::Debug for HeadStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeadStart")
            .field("node", &self.node)
            .field("partial", &self.partial)
            .finish_non_exhaustive()
    }
}

/// Returns whether a node would treat both calls alike. Their times and their spans differ by nature.
fn is_same(predicted: &InferCall, call: &InferCall) -> bool {
    let essence = |call: &InferCall| {
        let mut params = call.params.clone();
        params.parameters.remove(InferParams::QUEUE_TIMEOUT);
        (params, call.payload.length(), CallContext { traceparent: None, ..call.context.clone() })
    };
    let limits_queue = |call: &InferCall| call.params.parameters.contains_key(InferParams::QUEUE_TIMEOUT);
    essence(predicted) == essence(call) && (limits_queue(predicted) || !limits_queue(call))
}
