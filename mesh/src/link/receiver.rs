//! Reports the arrival of a large payload to its link, and paces that of a model.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use lineside_wire::{FrameKind, Message, RequestId, method};
use tokio::time::Instant;

use super::{Link, Links, responses::Arrival};

/// Progress is reported in steps of this size rather than for each packet.
const STEP_BYTES: usize = 16 << 10;

/// The id of a partial call, which has a stream of its own. It tells the peer that the link may be faster than the frame.
pub(crate) const PARTIAL_ID: RequestId = RequestId(1 << 52);

/// What a stream brings in.
#[derive(Clone, Debug)]
pub(crate) enum Inflow {
    /// Requests from another machine.
    Requests(Arc<Links>),
    /// A request that another machine forwards while it receives it.
    Partial(Arc<Links>),
    /// Pieces of a model from another machine.
    Model(Arc<Links>),
    Responses(Arc<Link>),
}

/// Follows one payload.
#[derive(Debug)]
pub(crate) struct Receiver {
    inflow: Inflow,
    /// What is not reported yet.
    arrival: Arrival,
}

impl Receiver {
    pub(crate) fn new(inflow: &Inflow, kind: FrameKind, document: &[u8], frame_bytes: usize) -> Box<Self> {
        let inflow = match inflow {
            Inflow::Requests(links) => match Message::decode(kind, document) {
                Ok(Message::Request { method: method::MODELS_PUT, .. }) => Inflow::Model(Arc::clone(links)),
                Ok(Message::Request { id: PARTIAL_ID, .. }) => Inflow::Partial(Arc::clone(links)),
                _ => inflow.clone(),
            },
            other => other.clone(),
        };
        Box::new(Self { inflow, arrival: Arrival { bytes: 0, frame_bytes, since: Instant::now() } })
    }

    /// Accounts for bytes that were read. Returns when to read on, or `None` for at once.
    pub(crate) fn on_read(&mut self, bytes: usize, is_complete: bool) -> Option<Instant> {
        self.arrival.bytes += bytes;
        if self.arrival.bytes < STEP_BYTES && !is_complete {
            return None;
        }
        let (arrival, now) = (self.arrival, Instant::now());
        self.arrival = Arrival { bytes: 0, since: now, ..arrival };
        match &self.inflow {
            Inflow::Model(links) => return links.pacer.lock().on_read(arrival.bytes, now),
            Inflow::Requests(links) => _ = links.pacer.lock().payloads.record(arrival, now),
            Inflow::Partial(links) => _ = links.pacer.lock().partial_payloads.record(arrival, now),
            Inflow::Responses(link) => {
                let busy = link.state.lock().responses.arrivals.record(arrival, now);
                link.receiving_us.fetch_add(busy.as_micros() as u64, Relaxed);
            }
        }
        None
    }
}
