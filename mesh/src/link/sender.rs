//! Writes a large frame in the slices that its link grants.

pub(crate) mod partial;

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use quinn::{SendStream, WriteError};
use tokio::time::{Instant, timeout};

use super::{
    Demand, Link,
    queue::{Decision, SWEEP_INTERVAL, Slice, Ticket},
};
use crate::sizes::MTU_MAX;

/// A slice counts as acknowledged without its last bytes, because the peer may delay the ACK of one packet by 25 ms.
const UNTRACKED_BYTES: usize = MTU_MAX as usize;

/// One call's use of a link, which its caller can watch.
#[derive(Debug)]
pub struct Transfer {
    pub(crate) demand: Demand,
    begun_at: OnceLock<Instant>,
    delivered_at: OnceLock<Instant>,
    late_by: OnceLock<Duration>,
}

impl Transfer {
    /// Creates the transfer for one attempt.
    #[must_use]
    pub fn new(demand: Demand) -> Arc<Self> {
        Arc::new(Self {
            demand,
            begun_at: OnceLock::new(),
            delivered_at: OnceLock::new(),
            late_by: OnceLock::new(),
        })
    }

    /// Returns when the wait for the link ended. Until then, nothing was sent.
    #[must_use]
    pub fn begun_at(&self) -> Option<Instant> {
        self.begun_at.get().copied()
    }

    /// Returns when the request left the link's queue for good.
    #[must_use]
    pub fn delivered_at(&self) -> Option<Instant> {
        self.delivered_at.get().copied()
    }

    /// Returns whether the link has rejected the call, unsent.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        self.late_by.get().is_some()
    }

    fn reject(&self, late_by: Duration) -> TooLate {
        TooLate(*self.late_by.get_or_init(|| late_by))
    }
}

/// A call would miss its deadline by this much. Nothing was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TooLate(pub(crate) Duration);

/// Holds a transfer's place in the queue, and counts its expected response, until dropped.
pub(crate) struct Sender {
    link: Arc<Link>,
    transfer: Arc<Transfer>,
    /// `None` if the payload bypasses the queue, or has left it.
    ticket: Option<Ticket>,
    /// The next slice, with its number on the link.
    next: Option<(Slice, u32)>,
}

/// What a sender writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// It has a stream of its own.
    Request,
    /// Small frames may follow on its stream, whose priority must therefore stay.
    Response,
}

impl Sender {
    /// Waits for the transfer's turn. `min_rtt` is that of its connection.
    pub(crate) async fn begin(
        link: &Arc<Link>,
        transfer: Arc<Transfer>,
        min_rtt: Duration,
    ) -> Result<Self, TooLate> {
        let demand = transfer.demand;
        let ticket = link.update(|state, now| {
            if let Some(late_by) = state.forecast(&demand, now).late_by {
                state.rejections += 1;
                return Err(transfer.reject(late_by));
            }
            state.responses.expect(demand.response_bytes);
            state.queue.min_rtt = min_rtt;
            Ok(demand.has_large_payload().then(|| state.queue.enqueue(demand, now)))
        })?;
        let mut sender = Self { link: Arc::clone(link), transfer, ticket, next: None };
        match ticket {
            Some(ticket) => sender.next = Some(sender.next_slice(ticket).await?),
            None => _ = sender.transfer.delivered_at.set(Instant::now()),
        }
        _ = sender.transfer.begun_at.set(Instant::now());
        Ok(sender)
    }

    /// Writes `chunks`. Bytes beyond those of the demand, such as a frame's head, go with the last slice.
    ///
    /// Not cancel-safe: after a partial write, the stream must be dropped.
    pub(crate) async fn write(
        &mut self,
        stream: &mut SendStream,
        direction: Direction,
        chunks: Vec<Bytes>,
    ) -> Result<(), WriteError> {
        let mut chunks = VecDeque::from(chunks);
        let mut stopped = pin!(stream.stopped());
        while let Some((slice, number)) = self.next.take() {
            if direction == Direction::Request {
                stream.set_priority(priority(number))?;
            }
            let mut batch = self.cut(slice, &mut chunks);
            let written = stream.write_all_chunks(&mut batch).await;
            // Before the batch is dropped, which would count as its acknowledgement.
            written.inspect_err(|_| self.leave(false))?;
            if !slice.is_last {
                self.next = tokio::select! {
                    biased;
                    next = self.next_slice(slice.ticket) => Some(next.expect("a begun transfer is not rejected")),
                    // No acknowledgement will come. The write below fails with the reason.
                    _ = &mut stopped => None,
                };
            }
        }
        let written = stream.write_all_chunks(chunks.make_contiguous()).await;
        // A request keeps its ticket until its call ends, so that the slices of a lost connection measure nothing.
        if direction == Direction::Response {
            self.leave(written.is_ok());
        }
        written
    }

    /// Takes a slice's bytes off `chunks`, and makes them report their acknowledgement.
    fn cut(&self, slice: Slice, chunks: &mut VecDeque<Bytes>) -> Vec<Bytes> {
        let mut batch = Vec::new();
        take(chunks, slice.bytes - UNTRACKED_BYTES, &mut batch);
        let bytes = batch.pop().unwrap_or_default();
        let (link, transfer) = (Arc::clone(&self.link), Arc::clone(&self.transfer));
        batch.push(Bytes::from_owner(Unacknowledged { bytes, slice, link, transfer }));
        take(chunks, UNTRACKED_BYTES, &mut batch);
        batch
    }

    async fn next_slice(&self, ticket: Ticket) -> Result<(Slice, u32), TooLate> {
        loop {
            match timeout(SWEEP_INTERVAL, poll_fn(|context| self.poll_slice(ticket, context))).await {
                Ok(result) => return result,
                // The queue has no task of its own, and a stalled transfer causes no event.
                Err(_) => self.link.update(|_, _| ()),
            }
        }
    }

    fn poll_slice(&self, ticket: Ticket, context: &Context<'_>) -> Poll<Result<(Slice, u32), TooLate>> {
        let mut state = self.link.state.lock();
        let mailbox = state.senders.entry(ticket).or_default();
        match mailbox.decisions.pop_front() {
            Some(Decision::Send(slice)) => {
                state.slices = state.slices.wrapping_add(1);
                Poll::Ready(Ok((slice, state.slices)))
            }
            Some(Decision::Reject(late_by)) => Poll::Ready(Err(self.transfer.reject(late_by))),
            None => {
                mailbox.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Gives up the ticket. A transfer that `is_written` stays in the window until it is acknowledged.
    fn leave(&mut self, is_written: bool) {
        let Some(ticket) = self.ticket.take() else { return };
        self.link.update(|state, _| {
            state.senders.remove(&ticket);
            if !is_written {
                state.queue.remove(ticket);
            }
        });
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.leave(false);
        self.link.state.lock().responses.forget(self.transfer.demand.response_bytes);
    }
}

/// Returns the priority with which quinn sends overlapping transfers in the order of their slices, after small calls.
const fn priority(slice_number: u32) -> i32 {
    -1 - (slice_number & (u32::MAX >> 1)).cast_signed()
}

/// Moves the first `bytes` of `chunks` to `batch`, without copying.
pub(crate) fn take(chunks: &mut VecDeque<Bytes>, mut bytes: usize, batch: &mut Vec<Bytes>) {
    while bytes > 0
        && let Some(mut chunk) = chunks.pop_front()
    {
        if chunk.len() > bytes {
            chunks.push_front(chunk.split_off(bytes));
        }
        bytes -= chunk.len();
        batch.push(chunk);
    }
}

/// Bytes in quinn's send buffer. quinn reports no progress of a stream, but keeps them for retransmission until the peer
/// has acknowledged them and all before them.
struct Unacknowledged {
    bytes: Bytes,
    slice: Slice,
    link: Arc<Link>,
    transfer: Arc<Transfer>,
}

impl AsRef<[u8]> for Unacknowledged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Unacknowledged {
    fn drop(&mut self) {
        self.link.update(|state, now| {
            state.queue.acknowledge(self.slice, now);
            if self.slice.is_last {
                _ = self.transfer.delivered_at.set(now);
            }
        });
    }
}
