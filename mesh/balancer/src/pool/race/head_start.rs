//! Turns a call's head start into its first attempt.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use futures_util::future::BoxFuture;
use lineside_mesh::{CallFailure, Demand, Destination, PartialCall, Transfer};
use tokio::time::Instant;

use super::{AttemptResult, LinkWatch, Race, StallDetector, Step, Transit, Transport, Why, decode_reply};

impl<'a, T: Transport> Race<'a, T> {
    /// Leases the first peer of a large call, and keeps what a head start has sent to that peer.
    #[inline(never)]
    pub(super) fn lease_after_head_start(&mut self, now: Instant) -> Step {
        let head_start = self.transit.and_then(Transit::take_head_start);
        let Some(head_start) = head_start.filter(|_| now < self.call.deadline) else {
            return self.next_lease(Why::First, now);
        };
        let (node, runner_up, partial) =
            (head_start.node, head_start.runner_up, head_start.into_partial(self.call));
        let rest = self.demand_beyond(partial.as_ref().map_or(0, PartialCall::sent));
        let booked = self.pool.with_call_shape(self.call, Some(&rest), now, |shape| {
            let is_late = shape.links.is_some_and(|links| links(node).late_by.is_some());
            // A session belongs to its owner of this moment.
            let is_kept = !is_late && self.call.context.session.is_none();
            let balancer = &self.pool.balancer;
            is_kept.then(|| {
                balancer.lease_booked(node, partial.is_some(), self.wanted(), shape, now.into_std())
            })?
        });
        let step = match booked {
            Some(mut lease) => {
                lease.predictions.runner_up = runner_up;
                Step::Begin(lease, Why::First)
            }
            None => self.next_lease(Why::First, now),
        };
        if matches!(&step, Step::Begin(lease, _) if lease.node() == node) {
            self.partial = partial.map(Box::new);
        }
        step
    }

    /// Sends the rest of the partial call.
    #[inline(never)]
    pub(super) fn complete_partial(
        &mut self,
        to: Destination,
        now: Instant,
    ) -> (BoxFuture<'a, AttemptResult>, StallDetector, Option<LinkWatch>) {
        let partial = self.partial.take().expect("the caller has checked");
        if let Some(transit) = self.transit {
            transit.streamed_bytes.store(u32::try_from(partial.sent()).unwrap_or(u32::MAX), Relaxed);
        }
        let transfer = Transfer::new(self.demand_beyond(partial.sent()));
        let link =
            self.pool.transport.link(to.node).map(|link| LinkWatch::new(link, Some(Arc::clone(&transfer))));
        let stall = StallDetector::new(self.stall_timeouts, self.pool.transport.signs(to), now.into_std());
        let reply = partial.complete(self.call.payload.clone(), transfer);
        let future = Box::pin(async move {
            decode_reply(reply.await?, to.node)
                .map_err(|reason| CallFailure::Invalid { node: to.node, reason })
        });
        (future, stall, link)
    }

    fn demand_beyond(&self, sent: usize) -> Demand {
        let mut rest = self.demand.as_deref().copied().unwrap_or_default();
        rest.bytes -= sent;
        rest
    }
}
