//! Writes the start of a frame whose payload is still arriving, in the time that its link has to spare.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use quinn::{SendStream, WriteError};

use super::{Decision, Demand, Link, Sender, Ticket, Transfer, priority};

/// Holds a place in the link's lane for partial payloads, until dropped.
pub(crate) struct PartialSender {
    /// Dropped before `batch`, which would otherwise count as acknowledged.
    sender: Sender,
    ticket: Ticket,
    /// The frame's head and document, until the first slice takes them along.
    start: Option<Bytes>,
    /// What quinn has yet to accept of the last slice.
    batch: Vec<Bytes>,
    offered: usize,
    /// The bytes of the payload that are written, or in `batch`.
    pub(crate) sent: usize,
}

impl PartialSender {
    /// Returns `None` if the link has too many partial payloads.
    pub(crate) fn open(link: &Arc<Link>, demand: Demand, start: Bytes) -> Option<Self> {
        let ticket = link.update(|state, now| state.queue.open(demand, now))?;
        let transfer = Transfer::new(Demand::default());
        let sender = Sender { link: Arc::clone(link), transfer, ticket: Some(ticket), next: None };
        Some(Self { sender, ticket, start: Some(start), batch: Vec::new(), offered: 0, sent: 0 })
    }

    /// Tells the link that the payload's first `available` bytes can be sent.
    pub(crate) fn offer(&mut self, available: usize) {
        let more = available.saturating_sub(self.offered);
        if self.sender.link.update(|state, _| state.queue.offer(self.ticket, more)) {
            self.offered = available;
        }
    }

    /// Writes the last slice, waits for the next, and has `read` supply its bytes. Cancel-safe.
    pub(crate) async fn advance(
        &mut self,
        stream: &mut SendStream,
        read: impl Fn(Range<usize>) -> Bytes,
    ) -> Result<(), WriteError> {
        self.flush(stream).await?;
        let (slice, number) =
            self.sender.next_slice(self.ticket).await.expect("a begun transfer is not rejected");
        stream.set_priority(priority(number))?;
        let bytes = read(self.sent..self.sent + slice.bytes);
        self.batch.extend(self.start.take().into_iter().chain(self.sender.cut(slice, &mut [bytes].into())));
        self.sent += slice.bytes;
        Ok(())
    }

    /// Gives back the slices that it has not taken, and writes the others.
    pub(crate) async fn close(&mut self, stream: &mut SendStream) -> Result<(), WriteError> {
        self.sender.link.update(|state, _| {
            let unused = state.senders.remove(&self.ticket).into_iter().flat_map(|mailbox| mailbox.decisions);
            let bytes = |decision| if let Decision::Send(slice) = decision { slice.bytes } else { 0 };
            state.queue.close(self.ticket, unused.map(bytes).sum());
        });
        self.batch.extend(self.start.take());
        self.flush(stream).await
    }

    async fn flush(&mut self, stream: &mut SendStream) -> Result<(), WriteError> {
        while !self.batch.is_empty() {
            let written = stream.write_chunks(&mut self.batch).await?;
            self.batch.drain(..written.chunks);
        }
        Ok(())
    }
}
