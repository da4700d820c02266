//! Reads and writes frames on QUIC streams.
//!
//! A frame is a fixed-size *head*, a MessagePack *document*, and a *payload* of tensor bytes.

use std::{pin::pin, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::poll_immediate;
use lineside_wire::{
    AlignedBuffer, EncodedFrame, FRAME_HEAD_BYTES, Fault, FrameHead, FrameKind, InvalidFrame, Limits,
};
use quinn::{Chunk, ReadError, RecvStream, SendStream, WriteError};
use tokio::time::{Instant, sleep_until, timeout};

use crate::{
    budget::{CountedBytes, PayloadBudget},
    config::SHARED_STREAM_BYTES_MAX,
    link::receiver::{Inflow, Receiver},
};

/// Maximum bytes per read.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Buffers up to this length are coalesced before writing; longer ones are not copied. A frame of the shared stream is
/// therefore exactly one chunk, which its backlog relies on.
const GATHER_BYTES_MAX: usize = SHARED_STREAM_BYTES_MAX;

/// A complete frame.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    pub(crate) document: Bytes,
    pub(crate) payload: Bytes,
    /// Whether the payload was discarded because it exceeded the peer's memory budget.
    pub(crate) is_payload_discarded: bool,
}

/// Why a frame could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Invalid(#[from] InvalidFrame),
    #[error("the stream ended within a frame")]
    Truncated,
    #[error("the stream stalled for {0:?} in the middle of a frame")]
    Stalled(Duration),
}

/// Reads frames from a stream. Cancel-safe, because partial frames are buffered in the reader.
#[derive(Debug)]
pub(crate) struct FrameReader {
    stream: RecvStream,
    limits: Limits,
    stall_timeout: Duration,
    budget: PayloadBudget,
    buffered: BytesMut,
    partial: Option<PartialFrame>,
    inflow: Option<Inflow>,
    /// When a paced reader goes on.
    paused_until: Option<Instant>,
}

/// A frame whose document is complete, but whose payload may not be.
#[derive(Debug)]
struct PartialFrame {
    kind: FrameKind,
    document: Bytes,
    payload: Payload,
    /// Set for a large payload.
    receiver: Option<Box<Receiver>>,
}

#[derive(Debug)]
enum Payload {
    /// The payload counts against the peer's budget until it is complete.
    Buffered { buffer: AlignedBuffer, _counted: CountedBytes },
    /// The payload exceeds the budget. It must still be drained, or it would fill the connection's flow-control window
    /// and block other streams.
    Discarded { missing: usize },
}

impl Payload {
    fn missing(&self) -> usize {
        match self {
            Self::Buffered { buffer, .. } => buffer.missing(),
            Self::Discarded { missing } => *missing,
        }
    }

    /// Consumes bytes up to the end of the payload, and returns their number.
    fn fill(&mut self, bytes: &[u8]) -> usize {
        match self {
            Self::Buffered { buffer, .. } => buffer.fill(bytes),
            Self::Discarded { missing } => {
                let discarded = bytes.len().min(*missing);
                *missing -= discarded;
                discarded
            }
        }
    }
}

impl PartialFrame {
    fn finish(self) -> Frame {
        let (payload, is_payload_discarded) = match self.payload {
            Payload::Buffered { buffer, .. } => (buffer.freeze(), false),
            Payload::Discarded { .. } => (Bytes::new(), true),
        };
        Frame { kind: self.kind, document: self.document, payload, is_payload_discarded }
    }
}

impl FrameReader {
    pub(crate) fn new(stream: RecvStream, limits: Limits, stall_timeout: Duration) -> Self {
        let budget = PayloadBudget::unbounded();
        Self {
            stream,
            limits,
            stall_timeout,
            budget,
            buffered: BytesMut::new(),
            partial: None,
            inflow: None,
            paused_until: None,
        }
    }

    /// Makes the reader discard payloads that exceed `budget`.
    pub(crate) fn with_budget(self, budget: PayloadBudget) -> Self {
        Self { budget, ..self }
    }

    /// Makes the reader report large payloads, and pace those of models.
    pub(crate) fn with_inflow(self, inflow: Option<Inflow>) -> Self {
        Self { inflow, ..self }
    }

    /// Returns the stream, and the bytes already read beyond the last frame.
    pub(crate) fn into_parts(self) -> (RecvStream, Bytes) {
        (self.stream, self.buffered.freeze())
    }

    /// Reads the next frame. Returns `None` if the stream ends at a frame boundary.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            if let Some(frame) = self.next_buffered()? {
                return Ok(Some(frame));
            }
            let chunk = if self.partial.is_none() && self.buffered.is_empty() {
                let Some(chunk) = self.stream.read_chunk(CHUNK_BYTES_MAX, true).await? else {
                    return Ok(None);
                };
                chunk
            } else {
                self.read_within_frame().await?.ok_or(FrameError::Truncated)?
            };
            let consumed = self.partial.as_mut().map_or(0, |partial| partial.payload.fill(&chunk.bytes));
            if let Some(PartialFrame { receiver: Some(receiver), payload, .. }) = &mut self.partial {
                self.paused_until = receiver.on_read(consumed, payload.missing() == 0);
            }
            self.buffered.extend_from_slice(&chunk.bytes[consumed..]);
        }
    }

    /// Returns the next frame if it is already fully buffered.
    pub(crate) fn next_buffered(&mut self) -> Result<Option<Frame>, FrameError> {
        if self.partial.is_none() {
            self.start_frame()?;
        }
        Ok(self.partial.take_if(|partial| partial.payload.missing() == 0).map(PartialFrame::finish))
    }

    /// Starts a frame once its head and document are buffered. Validates the head as soon as it arrives.
    fn start_frame(&mut self) -> Result<(), InvalidFrame> {
        let Some((head, rest)) = self.buffered.split_first_chunk::<FRAME_HEAD_BYTES>() else { return Ok(()) };
        let head = FrameHead::decode(head, &self.limits)?;
        if rest.len() < head.document_length as usize {
            return Ok(());
        }
        self.buffered.advance(FRAME_HEAD_BYTES);
        let document = self.buffered.split_to(head.document_length as usize).freeze();
        let length = head.payload_length as usize;
        let mut payload = match self.budget.try_reserve(length) {
            Some(counted) => {
                Payload::Buffered { buffer: AlignedBuffer::with_length(length), _counted: counted }
            }
            None => Payload::Discarded { missing: length },
        };
        let consumed = payload.fill(&self.buffered);
        self.buffered.advance(consumed);
        let inflow = self.inflow.as_ref().filter(|_| length > SHARED_STREAM_BYTES_MAX);
        let receiver = inflow.map(|inflow| Receiver::new(inflow, head.kind, &document, length));
        self.partial = Some(PartialFrame { kind: head.kind, document, payload, receiver });
        Ok(())
    }

    /// Reads more of an incomplete frame. Fails if no data arrives within the stall timeout.
    async fn read_within_frame(&mut self) -> Result<Option<Chunk>, FrameError> {
        if let Some(until) = self.paused_until {
            sleep_until(until).await;
        }
        let mut read = pin!(self.stream.read_chunk(CHUNK_BYTES_MAX, true));
        // A chunk is one packet and has usually arrived already, so try without a timer first.
        let chunk = match poll_immediate(read.as_mut()).await {
            Some(chunk) => chunk,
            None => timeout(self.stall_timeout, read)
                .await
                .map_err(|_| FrameError::Stalled(self.stall_timeout))?,
        };
        Ok(chunk?)
    }
}

/// Returns a fault if the frame exceeds `limits`. Such a frame must not be written: the peer would reset the stream,
/// failing every other call on it.
pub(crate) fn oversize_fault(frame: &EncodedFrame, limits: &Limits) -> Option<Fault> {
    let head = frame.start.first_chunk::<FRAME_HEAD_BYTES>()?;
    FrameHead::decode(head, limits).err().map(Fault::from)
}

/// Appends frames to `chunks` for a vectored write. Small buffers are coalesced, and large ones are not copied.
pub(crate) fn gather<'a>(frames: impl Iterator<Item = &'a EncodedFrame> + Clone, chunks: &mut Vec<Bytes>) {
    let pieces = frames.flat_map(|frame| std::iter::once(&frame.start).chain(&frame.payload));
    let small = pieces.clone().map(Bytes::len).filter(|length| *length <= GATHER_BYTES_MAX).sum();
    let mut gathered = BytesMut::with_capacity(small);
    pieces.for_each(|piece| {
        if piece.len() <= GATHER_BYTES_MAX {
            return gathered.extend_from_slice(piece);
        }
        if !gathered.is_empty() {
            chunks.push(gathered.split().freeze());
        }
        chunks.push(piece.clone());
    });
    if !gathered.is_empty() {
        chunks.push(gathered.freeze());
    }
}

/// Writes one frame.
///
/// Not cancel-safe: after a partial write, the stream must be reset.
pub(crate) async fn write_frame(stream: &mut SendStream, frame: EncodedFrame) -> Result<(), WriteError> {
    let mut chunks = Vec::new();
    gather(std::iter::once(&frame), &mut chunks);
    drop(frame);
    stream.write_all_chunks(&mut chunks).await
}
