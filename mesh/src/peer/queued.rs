//! Calls that wait for their turn on the peer's link.

use std::{ops::RangeInclusive, sync::Arc};

use lineside_wire::{EncodedFrame, Fault, FaultCode, RequestId};
use tokio::time::Instant;

use super::{CallGuard, Peer, await_response, finish};
use crate::{
    CallFailure, Outbound, Reply,
    call::Response,
    frames::{gather, oversize_fault},
    link::sender::{Direction, Sender, TooLate, Transfer},
    shared_stream::TransportError,
};

/// The bounds of the retry delay for a call that the link rejects.
const RETRY_AFTER_MS: RangeInclusive<u64> = 100..=10_000;

impl Peer {
    /// Makes a call when the link grants it. Dropping the future gives up its place, or cancels it.
    pub(crate) async fn call_queued<P: serde::Serialize>(
        &self,
        mut call: Outbound<P>,
        transfer: Arc<Transfer>,
    ) -> Result<Reply, CallFailure> {
        // An oversized call fails at once.
        if call.payload.length() > self.config.limits.payload_bytes_max as usize {
            return self.call(call).await;
        }
        let _guard = CallGuard::begin(&self.calls_in_flight);
        let (enqueued_at, has_deadline) = (Instant::now(), transfer.demand.deadline.is_some());
        let sender = Sender::begin(&self.link, transfer, self.connection.min_rtt()).await;
        let mut sender = sender.map_err(|late| self.rejection(late))?;
        // The peer counts the timeout from the frame's arrival.
        if has_deadline && let Some(timeout_us) = &mut call.context.timeout_us {
            *timeout_us = timeout_us.saturating_sub(enqueued_at.elapsed().as_micros() as u64);
        }
        let id = self.shared.next_id();
        self.signals.call.notify_one();
        self.outcome(self.send_in_slices(id, call.frame(id), &mut sender).await)
    }

    async fn send_in_slices(
        &self,
        id: RequestId,
        frame: EncodedFrame,
        sender: &mut Sender,
    ) -> Result<Response, TransportError> {
        if let Some(fault) = oversize_fault(&frame, &self.config.limits) {
            return Ok(Response::Fault(fault, None));
        }
        let (mut send, mut frames) = self.open_bi().await?;
        let mut chunks = Vec::new();
        gather(std::iter::once(&frame), &mut chunks);
        drop(frame);
        let written = sender.write(&mut send, Direction::Request, chunks).await;
        written.map_err(|error| TransportError { sent: true, reason: error.to_string() })?;
        finish(&mut send)?;
        await_response(id, &mut frames).await
    }

    pub(super) fn rejection(&self, TooLate(late_by): TooLate) -> CallFailure {
        let text = format!(
            "the network link to {} is too busy to carry this request within its timeout, so it was not sent; \
             try again, or send less data, such as a JPEG file instead of a tensor",
            self.identity.name
        );
        let wait_ms = (late_by.as_millis() as u64).clamp(*RETRY_AFTER_MS.start(), *RETRY_AFTER_MS.end());
        let fault = Fault::new(FaultCode::Busy, text).retry_after_ms(wait_ms);
        CallFailure::Fault { node: self.identity.node, fault, report: None }
    }
}
