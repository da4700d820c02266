//! Frames on quinn's streams.

use std::{pin::pin, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::poll_immediate;
use lineside_wire::{
    AlignedBuffer, EncodedFrame, FRAME_HEAD_BYTES, Fault, FrameHead, FrameKind, InvalidFrame, Limits,
};
use quinn::{Chunk, ReadError, RecvStream, SendStream, WriteError};
use tokio::time::timeout;

use crate::{
    bytes::{CountedBytes, Room},
    config::SHARED_STREAM_BYTES_MAX,
};

/// Bytes taken from a stream at once.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Pieces up to this length are copied together before writing; longer ones go as they are. So a frame of the shared
/// stream is one chunk, which its backlog relies on.
const GATHER_BYTES_MAX: usize = SHARED_STREAM_BYTES_MAX;

/// A complete frame.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    pub(crate) document: Bytes,
    pub(crate) payload: Bytes,
    /// It had one, and there was no room for it: it was read and is gone.
    pub(crate) is_without_payload: bool,
}

/// Why a stream gives no more frames.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Invalid(#[from] InvalidFrame),
    #[error("the stream ended within a frame")]
    Truncated,
    #[error("nothing came for {0:?} in the middle of a frame")]
    Stalled(Duration),
}

/// Reads frames one after another. Cancel-safe: what was read stays here.
#[derive(Debug)]
pub(crate) struct FrameReader {
    stream: RecvStream,
    limits: Limits,
    progress: Duration,
    room: Room,
    buffered: BytesMut,
    partial: Option<PartialFrame>,
}

/// A frame whose document is complete.
#[derive(Debug)]
struct PartialFrame {
    kind: FrameKind,
    document: Bytes,
    payload: Payload,
}

#[derive(Debug)]
enum Payload {
    /// It counts against the peer's room until it is complete.
    Kept { buffer: AlignedBuffer, _counted: CountedBytes },
    /// A payload without room. It is read all the same: left in the connection's window, it would hold up the payloads
    /// that have room.
    Skipped { missing: usize },
}

impl Payload {
    fn missing(&self) -> usize {
        match self {
            Self::Kept { buffer, .. } => buffer.missing(),
            Self::Skipped { missing } => *missing,
        }
    }

    /// Takes what belongs to it of these bytes, and gives back how much that was.
    fn fill(&mut self, bytes: &[u8]) -> usize {
        match self {
            Self::Kept { buffer, .. } => buffer.fill(bytes),
            Self::Skipped { missing } => {
                let skipped = bytes.len().min(*missing);
                *missing -= skipped;
                skipped
            }
        }
    }
}

impl PartialFrame {
    fn finish(self) -> Frame {
        let (payload, is_without_payload) = match self.payload {
            Payload::Kept { buffer, .. } => (buffer.freeze(), false),
            Payload::Skipped { .. } => (Bytes::new(), true),
        };
        Frame { kind: self.kind, document: self.document, payload, is_without_payload }
    }
}

impl FrameReader {
    pub(crate) fn new(stream: RecvStream, limits: Limits, progress: Duration) -> Self {
        let room = Room::unbounded();
        Self { stream, limits, progress, room, buffered: BytesMut::new(), partial: None }
    }

    /// Takes no more payload at once than there is room for.
    pub(crate) fn within(self, room: Room) -> Self {
        Self { room, ..self }
    }

    /// The stream behind the last frame, and what has already come of it.
    pub(crate) fn into_rest(self) -> (RecvStream, Bytes) {
        (self.stream, self.buffered.freeze())
    }

    /// The next frame; `None` when the peer has finished the stream between two frames.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(Some(frame));
            }
            let chunk = if self.partial.is_none() && self.buffered.is_empty() {
                let Some(chunk) = self.stream.read_chunk(CHUNK_BYTES_MAX, true).await? else {
                    return Ok(None);
                };
                chunk
            } else {
                self.chunk_within_frame().await?.ok_or(FrameError::Truncated)?
            };
            let taken = self.partial.as_mut().map_or(0, |partial| partial.payload.fill(&chunk.bytes));
            self.buffered.extend_from_slice(&chunk.bytes[taken..]);
        }
    }

    /// The next frame, if the bytes that were read hold all of it.
    pub(crate) fn take(&mut self) -> Result<Option<Frame>, FrameError> {
        if self.partial.is_none() {
            self.begin()?;
        }
        Ok(self.partial.take_if(|partial| partial.payload.missing() == 0).map(PartialFrame::finish))
    }

    /// Begins a frame once its head and its document are buffered. The head is checked as soon as it is there.
    fn begin(&mut self) -> Result<(), InvalidFrame> {
        let Some((head, rest)) = self.buffered.split_first_chunk::<FRAME_HEAD_BYTES>() else { return Ok(()) };
        let head = FrameHead::decode(head, &self.limits)?;
        if rest.len() < head.document_length as usize {
            return Ok(());
        }
        self.buffered.advance(FRAME_HEAD_BYTES);
        let document = self.buffered.split_to(head.document_length as usize).freeze();
        let length = head.payload_length as usize;
        let mut payload = match self.room.take(length) {
            Some(counted) => Payload::Kept { buffer: AlignedBuffer::with_length(length), _counted: counted },
            None => Payload::Skipped { missing: length },
        };
        let taken = payload.fill(&self.buffered);
        self.buffered.advance(taken);
        self.partial = Some(PartialFrame { kind: head.kind, document, payload });
        Ok(())
    }

    async fn chunk_within_frame(&mut self) -> Result<Option<Chunk>, FrameError> {
        let mut read = pin!(self.stream.read_chunk(CHUNK_BYTES_MAX, true));
        // A chunk is one packet, and most have come already: they need no timer.
        let chunk = match poll_immediate(read.as_mut()).await {
            Some(chunk) => chunk,
            None => timeout(self.progress, read).await.map_err(|_| FrameError::Stalled(self.progress))?,
        };
        Ok(chunk?)
    }
}

/// The fault of a frame that no peer would take. It must not be written: the peer would give up the whole stream,
/// and with it every other call there.
pub(crate) fn oversize(frame: &EncodedFrame, limits: &Limits) -> Option<Fault> {
    let head = frame.start.first_chunk::<FRAME_HEAD_BYTES>()?;
    FrameHead::decode(head, limits).err().map(Fault::from)
}

/// Appends frames to `chunks`, which quinn takes without a copy: small pieces together, large ones as they are.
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
/// Not cancel-safe: dropped in the middle, the stream must be reset.
pub(crate) async fn write_frame(stream: &mut SendStream, frame: EncodedFrame) -> Result<(), WriteError> {
    let mut chunks = Vec::new();
    gather(std::iter::once(&frame), &mut chunks);
    drop(frame);
    stream.write_all_chunks(&mut chunks).await
}
