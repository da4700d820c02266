//! A call whose payload is sent while it is still arriving from its source.

use std::{collections::VecDeque, fmt, ops::Range, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_wire::PayloadBuilder;
use quinn::{SendStream, VarInt, WriteError};
use tokio::time::{Instant, timeout, timeout_at};

use super::{OwnedCallGuard, Peer, await_response, finish};
use crate::{
    CallFailure, Demand, Outbound, Reply,
    frames::{FrameReader, oversize_fault},
    link::{
        receiver::PARTIAL_ID,
        sender::{Direction, Sender, TooLate, Transfer, partial::PartialSender, take},
    },
    shared_stream::TransportError,
};

/// A partial call is given up after this long without a slice, well before its peer would end the frame.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// While the rest of a payload waits for the link, one byte goes ahead this often, which keeps the frame alive.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// A call of which the peer gets all but the last byte, so that nothing runs before [`Self::complete`].
///
/// Dropping it resets its stream.
pub struct PartialCall {
    /// Dropped before `stream`, whose reset would otherwise count as an acknowledgement.
    sender: PartialSender,
    stream: ResetOnDrop,
    frames: FrameReader,
    peer: OwnedCallGuard,
    length: usize,
    sent_at: Instant,
}

impl PartialCall {
    pub(crate) async fn open<P: serde::Serialize>(peer: &Arc<Peer>, call: Outbound<P>) -> Option<Self> {
        let length = call.payload.length();
        let demand = Demand { bytes: length, is_line: call.context.is_line(), ..Demand::default() };
        let frame = Some(call.frame(PARTIAL_ID))
            .filter(|frame| oversize_fault(frame, &peer.config.limits).is_none())?;
        let sender = PartialSender::open(&peer.link, demand, frame.start)?;
        let (stream, frames) = peer.open_bi().await.ok()?;
        // Taking an id marks the connection as used.
        peer.shared.next_id();
        peer.signals.call.notify_one();
        let (stream, peer) = (ResetOnDrop(stream), OwnedCallGuard::begin(peer));
        Some(Self { sender, stream, frames, peer, length, sent_at: Instant::now() })
    }

    /// Sends the payload's first `available` bytes as the link allows, and has `read` supply each range of them.
    ///
    /// Resolves only if the call has failed. Cancel it when more bytes are available.
    pub async fn forward(&mut self, available: usize, read: impl Fn(Range<usize>) -> Bytes) {
        self.sender.offer(available.min(self.length.saturating_sub(1)));
        while self.is_alive() {
            let advanced = self.sender.advance(&mut self.stream.0, &read);
            let Ok(Ok(())) = timeout_at(self.sent_at + SILENCE_MAX, advanced).await else { return };
            self.sent_at = Instant::now();
        }
    }

    /// Returns how many bytes of the payload it has sent.
    #[must_use]
    pub const fn sent(&self) -> usize {
        self.sender.sent
    }

    /// Returns whether the peer still waits for the rest, as far as is known.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.peer.0.is_open() && self.sent_at.elapsed() < SILENCE_MAX
    }

    /// Sends the rest of `payload`, and waits for the response. `transfer` is for the bytes beyond [`Self::sent`].
    ///
    /// # Errors
    /// Those of [`Mesh::call_queued`](crate::Mesh::call_queued).
    pub async fn complete(
        mut self,
        payload: PayloadBuilder,
        transfer: Arc<Transfer>,
    ) -> Result<Reply, CallFailure> {
        let peer = Arc::clone(&self.peer.0);
        peer.signals.call.notify_one();
        // The peer lacks at least the last byte.
        let unsent =
            |error: WriteError| peer.call_failure(TransportError { sent: false, reason: error.to_string() });
        let mut rest = VecDeque::from(payload.into_chunks());
        take(&mut rest, self.sent(), &mut Vec::new());
        self.sender.close(&mut self.stream.0).await.map_err(unsent)?;
        let turn = self.wait_for_turn(&mut rest, transfer).await.map_err(unsent)?;
        let mut sender = turn.map_err(|late| peer.rejection(late))?;
        sender.write(&mut self.stream.0, Direction::Request, rest.into()).await.map_err(unsent)?;
        finish(&mut self.stream.0).map_err(|error| peer.call_failure(error))?;
        peer.outcome(await_response(PARTIAL_ID, &mut self.frames).await)
    }

    async fn wait_for_turn(
        &mut self,
        rest: &mut VecDeque<Bytes>,
        transfer: Arc<Transfer>,
    ) -> Result<Result<Sender, TooLate>, WriteError> {
        let peer = &self.peer.0;
        let mut turn = pin!(Sender::begin(&peer.link, transfer, peer.connection.min_rtt()));
        for _ in self.sender.sent + 1..self.length {
            if let Ok(turn) = timeout(KEEP_ALIVE, turn.as_mut()).await {
                return Ok(turn);
            }
            let mut byte = Vec::new();
            take(rest, 1, &mut byte);
            self.stream.0.write_all_chunks(&mut byte).await?;
        }
        Ok(turn.await)
    }
}

impl fmt::Debug for PartialCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartialCall").field("sent", &self.sent()).finish_non_exhaustive()
    }
}

/// quinn finishes a stream that is dropped, and would go on sending bytes that nobody needs.
struct ResetOnDrop(SendStream);

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        // It fails if the peer has acknowledged the whole stream.
        _ = self.0.reset(VarInt::default());
    }
}
