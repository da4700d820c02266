//! Reads request bodies within limits, and writes response bodies without copying.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::future::{BoxFuture, poll_immediate};
use http::StatusCode;
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use lineside_wire::{Fault, FaultCode, TENSOR_ALIGN};
use tokio::time::Instant;

use super::{self_wake, upload::Upload};
use crate::errors::{REQUEST_TIMEOUT, Rejection, timed_out};

/// The body of a request.
pub enum InBody {
    /// From a connection.
    Incoming(Incoming),
    /// Of a job; empty once it is read.
    Stored(Bytes),
}

impl hyper::body::Body for InBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Incoming(body) => self_wake::poll_frame(body, cx),
            Self::Stored(bytes) => {
                Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Incoming(body) => body.is_end_stream(),
            Self::Stored(bytes) => bytes.is_empty(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Incoming(body) => body.size_hint(),
            Self::Stored(bytes) => SizeHint::with_exact(bytes.len() as u64),
        }
    }
}

/// What all bodies together, of requests and of responses, may take in memory.
#[derive(Debug)]
pub struct MemoryBudget {
    taken: AtomicUsize,
    max: usize,
}

impl MemoryBudget {
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { taken: AtomicUsize::new(0), max })
    }

    /// Room for so many bytes, until it is dropped.
    ///
    /// # Errors
    /// There is not that much.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation, Fault> {
        let mut reserved = Reservation { room: Arc::clone(self), bytes: 0 };
        reserved.grow(bytes)?;
        Ok(reserved)
    }

    /// Returns the bytes that are reserved.
    pub fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Takes room for `bytes` more, or leaves everything as it was.
    fn take(&self, bytes: usize) -> bool {
        let add = |taken: usize| taken.checked_add(bytes).filter(|sum| *sum <= self.max);
        self.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

/// The room of one body, given back when dropped.
#[derive(Debug)]
pub struct Reservation {
    room: Arc<MemoryBudget>,
    bytes: usize,
}

impl Reservation {
    /// Takes over the room of another body, which goes on in this one.
    pub fn join(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// All of it on its own, so that something else begins here.
    pub fn split(&mut self) -> Self {
        Self { room: Arc::clone(&self.room), bytes: std::mem::take(&mut self.bytes) }
    }

    /// Room for so many bytes at least.
    ///
    /// # Errors
    /// There is not that much; it keeps what it has.
    pub fn cover(&mut self, bytes: usize) -> Result<(), Fault> {
        self.grow(bytes.saturating_sub(self.bytes))
    }

    /// Gives back as much as is no longer held.
    pub fn shrink(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.room.taken.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Room for more of the same body.
    ///
    /// # Errors
    /// There is not that much; it keeps what it has.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Fault> {
        if !self.room.take(bytes) {
            let text = "the gateway's memory budget for requests and responses is used up; try again shortly. It is \
                        fixed, and lasts longer with a lower gateway.in_flight_max or gateway.body_bytes_max";
            return Err(Fault::new(FaultCode::Busy, text).retry_after_ms(1_000));
        }
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.room.taken.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// What one body may take.
#[derive(Clone, Copy, Debug)]
pub struct BodyLimits {
    pub bytes_max: usize,
    pub idle_max: Duration,
    pub deadline: Instant,
    /// Whether the client named that deadline itself, and is told that it passed.
    pub is_named: bool,
}

impl BodyLimits {
    /// Returns the limits with the time that `upload` has added so far.
    #[must_use]
    pub fn after(self, upload: &Upload) -> Self {
        Self { deadline: self.deadline + upload.times().extension, ..self }
    }
}

/// Memory that is taken for an announcement alone, in bytes: an image fits, and a thousand that never come do no harm.
const AHEAD_BYTES_MAX: usize = 1 << 20;

/// How many times its length a buffer grows towards the announced one. Doubling would copy a 15 MB image once more, and
/// pages that are not written take no memory.
const GROWTH_MAX: usize = 16;

/// Longest body that is read although nobody wants it, in bytes: what one segment or two bring along.
const SKIM_BYTES_MAX: u64 = 16 << 10;

/// How long its last bytes may take.
const SKIM_FOR: Duration = Duration::from_millis(50);

/// Reads the small body of a request that is answered without it, so that its connection can go on. Says whether it
/// can.
pub async fn skim(body: &mut InBody) -> bool {
    if body.size_hint().exact().is_none_or(|left| left > SKIM_BYTES_MAX) {
        return false;
    }
    let rest = async {
        while let Some(frame) = body.frame().await {
            if frame.is_err() {
                return false;
            }
        }
        true
    };
    tokio::time::timeout(SKIM_FOR, rest).await.unwrap_or(false)
}

/// The length before an element of a `BYTES` tensor.
const LENGTH_BYTES: usize = size_of::<u32>();

/// A body that was read.
#[derive(Debug)]
pub struct Collected {
    /// The body, and before it perhaps its length, as in a `BYTES` tensor.
    buffer: Bytes,
    has_length: bool,
}

impl Collected {
    fn with_length(mut buffer: BytesMut, start: usize) -> Self {
        // A body that is too long for a tensor is rejected where the call is made.
        let length = u32::try_from(buffer.len() - start).unwrap_or(u32::MAX);
        buffer.advance(start - LENGTH_BYTES);
        buffer[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        Self { buffer: buffer.freeze(), has_length: true }
    }

    pub(crate) fn length(&self) -> usize {
        self.buffer.len() - if self.has_length { LENGTH_BYTES } else { 0 }
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.buffer[self.buffer.len() - self.length()..]
    }

    /// The body as the one element of a `BYTES` tensor, where that needs no copy.
    pub fn as_element(&self) -> Option<Bytes> {
        self.has_length.then(|| self.buffer.clone())
    }

    pub fn into_bytes(mut self) -> Bytes {
        self.buffer.advance(self.buffer.len() - self.length());
        self.buffer
    }
}

impl From<Bytes> for Collected {
    fn from(buffer: Bytes) -> Self {
        Self { buffer, has_length: false }
    }
}

/// Reads a whole body. One that came in one piece is not copied; of another, what begins at `tensors_at` lies aligned in
/// memory, so that a model can read it where it is.
///
/// # Errors
/// Too long, too slow, no room, or broken off. The caller then answers without having read the rest.
pub async fn collect(
    body: &mut InBody,
    limits: BodyLimits,
    room: &Arc<MemoryBudget>,
    tensors_at: usize,
) -> Result<(Collected, Reservation), Rejection> {
    collect_upload(body, limits, &mut Upload::fixed(Instant::now()), room, tensors_at).await
}

/// Reads a whole body like [`collect`], with the time that `upload` adds to the deadline.
///
/// # Errors
/// Those of [`collect`].
pub fn collect_upload(
    body: &mut InBody,
    limits: BodyLimits,
    upload: &mut Upload,
    room: &Arc<MemoryBudget>,
    tensors_at: usize,
) -> impl Future<Output = Result<(Collected, Reservation), Rejection>> {
    collect_observed(body, limits, upload, room, tensors_at, None)
}

/// Works on the start of a body while its next piece is awaited.
pub(crate) trait BodyObserver: Send {
    /// The future is dropped when the next piece arrives.
    fn on_progress<'a>(&'a mut self, received: &'a [u8]) -> BoxFuture<'a, ()>;
}

pub(crate) async fn collect_observed(
    body: &mut InBody,
    limits: BodyLimits,
    upload: &mut Upload,
    room: &Arc<MemoryBudget>,
    tensors_at: usize,
    mut observer: Option<&mut dyn BodyObserver>,
) -> Result<(Collected, Reservation), Rejection> {
    let announced = body.size_hint().exact().unwrap_or(0);
    let announced = usize::try_from(announced).unwrap_or(usize::MAX);
    if limits.bytes_max < announced {
        return Err(too_long(limits.bytes_max));
    }
    // Room is taken for what has come, not for what was announced: an announcement costs its sender nothing.
    let mut reserved = room.reserve(0)?;
    let Some(first) = next(body, limits).await? else { return Ok((Bytes::new().into(), reserved)) };
    if first.len() == announced && !first.is_empty() {
        reserved.grow(first.len())?;
        return Ok((first.into(), reserved));
    }
    let skipped =
        (tensors_at % TENSOR_ALIGN + LENGTH_BYTES).next_multiple_of(TENSOR_ALIGN) - tensors_at % TENSOR_ALIGN;
    let mut bytes = BytesMut::with_capacity(skipped + announced.min(AHEAD_BYTES_MAX).max(first.len()));
    bytes.resize(skipped, 0);
    let mut piece = first;
    loop {
        if limits.bytes_max < bytes.len() - skipped + piece.len() {
            return Err(too_long(limits.bytes_max));
        }
        reserved.grow(piece.len())?;
        upload.on_bytes(piece.len(), Instant::now());
        if bytes.capacity() < bytes.len() + piece.len() {
            let capacity = (skipped + announced).min(GROWTH_MAX * bytes.capacity());
            bytes.reserve(capacity.saturating_sub(bytes.len()));
        }
        bytes.extend_from_slice(&piece);
        // So that the connection reads into the same buffer again, which is still in the cache.
        drop(piece);
        let more = match &mut observer {
            None => next(body, limits.after(upload)).await,
            Some(observer) => {
                Box::pin(next_beside(observer.on_progress(&bytes[skipped..]), body, limits.after(upload)))
                    .await
            }
        };
        match more? {
            Some(more) => piece = more,
            None => return Ok((Collected::with_length(bytes, skipped), reserved)),
        }
    }
}

/// Waits for the next piece while `work` runs. That is polled first, so it also sees the last piece.
async fn next_beside(
    work: BoxFuture<'_, ()>,
    body: &mut InBody,
    limits: BodyLimits,
) -> Result<Option<Bytes>, Rejection> {
    let mut piece = std::pin::pin!(next(body, limits));
    tokio::select! {
        biased;
        () = work => piece.await,
        piece = &mut piece => piece,
    }
}

/// Bodies, and parts of them, up to this length, in bytes, are copied out of the read buffer: cheaper than a new buffer
/// for the connection's next request.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// The same bytes, which keep nothing large that is not theirs from being used again.
pub fn detached(bytes: Bytes) -> Bytes {
    if bytes.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(&bytes) } else { bytes }
}

/// The next piece; trailers are passed over.
pub async fn next(body: &mut InBody, limits: BodyLimits) -> Result<Option<Bytes>, Rejection> {
    loop {
        // A small body arrives with its head, and needs neither the clock nor a timer.
        let frame = match poll_immediate(body.frame()).await {
            Some(frame) => frame,
            None => {
                let idle = Instant::now() + limits.idle_max;
                let frame = tokio::time::timeout_at(idle.min(limits.deadline), body.frame()).await;
                frame.map_err(|_| too_slow(limits, idle))?
            }
        };
        match frame.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => return Ok(Some(data)),
            Some(Ok(Err(_trailers))) => {}
            Some(Err(error)) => {
                return Err(Rejection::bad_request(format!("the body of the request is broken: {error}")));
            }
            None => return Ok(None),
        }
    }
}

/// Rejects a body whose next piece came neither by `idle` nor by its deadline.
fn too_slow(limits: BodyLimits, idle: Instant) -> Rejection {
    if limits.is_named && limits.deadline <= idle {
        let text = "the request timed out before its body was complete";
        return timed_out(text).into();
    }
    // A client that paused is to blame, whichever of the gateway's own limits comes first: by default they are equal.
    let text = if limits.deadline <= idle {
        format!(
            "the request body was not received in time; send at least 64 KiB/s, or raise the timeout, which is set \
             by {REQUEST_TIMEOUT}"
        )
    } else {
        format!("the request body stalled for {:?}", limits.idle_max)
    };
    Rejection::new(StatusCode::REQUEST_TIMEOUT, "REQUEST_TIMEOUT", text)
}

pub fn too_long(max: usize) -> Rejection {
    let text = format!("the body is longer than {max} bytes, the limit of this gateway (body_bytes_max)");
    Fault::new(FaultCode::LimitExceeded, text).into()
}

/// The body of a response: pieces that lie where they lie, with an exact length.
#[derive(Debug, Default)]
pub struct Pieces {
    first: Bytes,
    more: std::vec::IntoIter<Bytes>,
    left: u64,
}

impl Pieces {
    pub fn new(first: impl Into<Bytes>, more: Vec<Bytes>) -> Self {
        let first = first.into();
        let left = first.len() as u64 + more.iter().map(|piece| piece.len() as u64).sum::<u64>();
        Self { first, more: more.into_iter(), left }
    }

    /// Bytes that are still to come.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// The same, keeping its room until its last piece is written: a client may read slowly, or not at all.
    pub fn holding(mut self, room: Reservation) -> Self {
        let mut more: Vec<_> = self.more.collect();
        let last = more.last_mut().unwrap_or(&mut self.first);
        *last = Bytes::from_owner(Held { bytes: std::mem::take(last), _room: room });
        Self { more: more.into_iter(), ..self }
    }

    /// The next piece.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        let first = std::mem::take(&mut self.first);
        let piece = std::iter::once(first).chain(&mut self.more).find(|piece| !piece.is_empty())?;
        self.left -= piece.len() as u64;
        Some(piece)
    }
}

/// The last piece of a body, and the room of all.
struct Held {
    bytes: Bytes,
    _room: Reservation,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// What ends a body early.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a response.
pub enum OutBody {
    /// All of it is there.
    Pieces(Pieces),
    /// It comes bit by bit: events, gRPC, what is compressed on its way.
    Stream(UnsyncBoxBody<Bytes, BodyError>),
}

impl From<Pieces> for OutBody {
    fn from(pieces: Pieces) -> Self {
        Self::Pieces(pieces)
    }
}

impl hyper::body::Body for OutBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Pieces(pieces) => Poll::Ready(pieces.next_piece().map(|piece| Ok(Frame::data(piece)))),
            Self::Stream(stream) => Pin::new(stream).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Pieces(pieces) => pieces.left == 0,
            Self::Stream(stream) => stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Pieces(pieces) => SizeHint::with_exact(pieces.left),
            Self::Stream(stream) => stream.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_given_back_and_never_overdrawn() {
        let room = MemoryBudget::new(10);
        let body = room.reserve(6).expect("room");
        assert!(room.reserve(5).is_err());
        let mut other = room.reserve(0).expect("room");
        assert!(other.grow(5).is_err());
        assert!(other.grow(usize::MAX).is_err());
        assert!(other.grow(4).is_ok());
        assert!(other.cover(3).is_ok() && other.cover(5).is_err());
        other.shrink(1);
        let rest = other.split();
        other.shrink(9);
        assert_eq!((room.taken.load(Ordering::Relaxed), other.bytes, rest.bytes), (9, 0, 3));
        drop((body, other, rest));
        assert_eq!(room.taken.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn an_answer_keeps_its_room_until_its_last_piece_is_gone() {
        for more in [vec![], vec![Bytes::from_static(b"tensor")]] {
            let room = MemoryBudget::new(10);
            let mut reserved = room.reserve(4).expect("room");
            reserved.join(room.reserve(3).expect("room"));
            let mut body = Pieces::new("json", more).holding(reserved);
            let pieces: Vec<_> = std::iter::from_fn(|| body.next_piece()).collect();
            drop(body);
            assert_eq!(pieces[0], "json");
            assert_eq!(room.taken.load(Ordering::Relaxed), 7);
            drop(pieces);
            assert_eq!(room.taken.load(Ordering::Relaxed), 0);
        }
    }

    #[test]
    fn pieces_come_in_their_order_and_the_length_says_what_is_left() {
        let more = ["", "b", "", "cd", ""].map(|text| Bytes::from_static(text.as_bytes()));
        let mut body = Pieces::new("", more.to_vec());
        assert_eq!(body.left, 3);
        assert_eq!(body.next_piece().as_deref(), Some(&b"b"[..]));
        assert_eq!(body.next_piece().as_deref(), Some(&b"cd"[..]));
        assert_eq!(body.left, 0);
        assert_eq!(body.next_piece(), None);
        assert!(OutBody::from(Pieces::default()).is_end_stream());
    }
}
