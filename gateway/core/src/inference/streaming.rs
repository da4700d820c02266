//! Forwards a large request to its node during the upload.
//!
//! The body is still buffered, decoded, checked and charged as a whole, and only that decides the response. This merely
//! predicts the call, and gives it a [`HeadStart`].

use std::time::Duration;

use futures_util::future::BoxFuture;
use lineside_balancer::HeadStart;
use tokio::time::{Instant, timeout_at};

use super::{Inference, TensorRequest};
use crate::{
    admission::egress::mark,
    chunks::may_split,
    telemetry::observe::take_part,
    transport::{body::BodyObserver, placeholder::Layout},
};

/// A shorter body arrives in a few reads, and gains less than forwarding costs.
pub(crate) const STREAMED_BYTES_MIN: usize = 64 << 10;

/// A client below this rate loses its head start. It would save 2 % of its time on a link of 100 Mbit/s.
const BYTES_PER_SECOND_MIN: f64 = 256.0 * 1024.0;

/// How far a client may fall behind that rate. It covers one retransmission timeout of TCP.
const LAG_MAX: Duration = Duration::from_millis(500);

/// A request as decoded from the start of its body, with a [placeholder](crate::transport::placeholder) for the rest.
#[derive(Debug)]
pub struct Preview {
    request: TensorRequest,
    placeholder_bytes: usize,
}

impl Preview {
    /// Creates the preview of a request whose decoder was given a placeholder of this length.
    pub const fn new(request: TensorRequest, placeholder_bytes: usize) -> Self {
        Self { request, placeholder_bytes }
    }
}

type Decoder<'a> = Box<dyn FnOnce(&Inference<'_>, &[u8]) -> Option<Preview> + Send + 'a>;

/// Forwards one upload as it arrives.
pub(crate) struct Forwarder<'a> {
    /// Taken once `head_bytes` have arrived.
    decoder: Option<(Inference<'a>, Decoder<'a>)>,
    head_bytes: usize,
    length: usize,
    started: Option<(Box<HeadStart>, Layout, Pace)>,
}

impl<'a> Forwarder<'a> {
    pub(crate) fn new(
        inference: Inference<'a>,
        head_bytes: usize,
        length: usize,
        decode: Decoder<'a>,
    ) -> Self {
        Self { decoder: Some((inference, decode)), head_bytes, length, started: None }
    }

    pub(crate) fn into_head_start(self) -> Option<Box<HeadStart>> {
        self.started.map(|(head_start, ..)| head_start)
    }

    fn start(&mut self, received: &[u8], now: Instant) -> Option<(Box<HeadStart>, Layout, Pace)> {
        let head = received.get(..self.head_bytes).filter(|_| received.len() < self.length)?;
        let (mut inference, decode) = self.decoder.take()?;
        inference.envelope.is_local_only = mark::in_body(head);
        let Preview { request, placeholder_bytes } = decode(&inference, head)?;
        let layout = Layout::of(request.payload.clone(), placeholder_bytes)?;
        Some((Box::new(inference.head_start(request, self.length)?), layout, Pace::new(now)))
    }
}

impl BodyObserver for Forwarder<'_> {
    fn on_progress<'a>(&'a mut self, received: &'a [u8]) -> BoxFuture<'a, ()> {
        let now = Instant::now();
        if self.decoder.is_some() {
            self.started = self.start(received, now);
        }
        let started = &mut self.started;
        Box::pin(async move {
            let Some((head_start, layout, pace)) = started else { return };
            let forwarding =
                head_start.forward(layout.available(received), |range| layout.copy(range, received));
            if timeout_at(pace.next_due(received.len(), now), forwarding).await.is_err() {
                head_start.give_up();
            }
        })
    }
}

impl Inference<'_> {
    /// Lets the request's first attempt use what was forwarded during its upload.
    #[inline]
    pub fn set_head_start(&mut self, head_start: Option<Box<HeadStart>>) {
        if let Some(head_start) = head_start {
            self.transit.set_head_start(head_start);
        }
    }

    /// Picks the node for the call that `request` will become, unless the request would be rejected. Charges nothing.
    fn head_start(mut self, request: TensorRequest, body_bytes: usize) -> Option<HeadStart> {
        self.authorize(Some(request.params.model.as_str())).ok()?;
        let mut call = self.cluster_call(request);
        if !self.shared().limits.admits_bytes(self.caller, body_bytes as u64)
            || may_split(&self.gateway.dispatcher, &call)
        {
            return None;
        }
        take_part(&mut call.params.parameters).ok()?;
        if let Some(route) = self.shared().routing.route(call.params.model.as_str()) {
            self.predict_edge_call(&route, &mut call).ok()?;
        }
        self.gateway.cluster.head_start(call, &self.transit)
    }
}

/// Detects when a client has become too slow. Pure.
struct Pace {
    received: usize,
    due: Instant,
}

impl Pace {
    fn new(now: Instant) -> Self {
        Self { received: 0, due: now + LAG_MAX }
    }

    /// Returns by when more than `received` bytes must have arrived. A fast start earns no pause.
    fn next_due(&mut self, received: usize, now: Instant) -> Instant {
        let more = received - std::mem::replace(&mut self.received, received);
        self.due =
            (self.due + Duration::from_secs_f64(more as f64 / BYTES_PER_SECOND_MIN)).min(now + LAG_MAX);
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many steps of 125 ms a client is too slow that sends `first` bytes, and then `each` per step.
    fn steps_until_slow(first: usize, each: usize) -> Option<u32> {
        let (start, step) = (Instant::now(), Duration::from_millis(125));
        let mut pace = Pace::new(start);
        (0..1000)
            .find(|&n| pace.next_due(first + each * n as usize, start + step * n) < start + step * (n + 1))
    }

    #[test]
    fn a_client_keeps_its_head_start_only_at_the_minimum_rate() {
        assert_eq!(steps_until_slow(0, 32 << 10), None);
        assert_eq!(steps_until_slow(0, 16 << 10), Some(7));
        assert_eq!(steps_until_slow(60 << 20, 1), Some(4));
    }
}
