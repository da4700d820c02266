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
    /// A body that is read from a connection.
    Incoming(Incoming),
    /// The stored body of a job; empty once it is read.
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

/// The memory budget for all request and response bodies together.
#[derive(Debug)]
pub struct MemoryBudget {
    taken: AtomicUsize,
    max: usize,
}

impl MemoryBudget {
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { taken: AtomicUsize::new(0), max })
    }

    /// Reserves `bytes` until the reservation is dropped.
    ///
    /// # Errors
    /// The budget is exhausted.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation, Fault> {
        let mut reserved = Reservation { budget: Arc::clone(self), bytes: 0 };
        reserved.grow(bytes)?;
        Ok(reserved)
    }

    /// Returns the bytes that are reserved.
    pub fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Takes `bytes` from the budget, all or none.
    fn take(&self, bytes: usize) -> bool {
        let add = |taken: usize| taken.checked_add(bytes).filter(|sum| *sum <= self.max);
        self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

/// The memory reserved for one body, released when dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl Reservation {
    /// Merges `other` into this reservation.
    pub fn join(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Moves the reserved bytes into a new reservation, and leaves this one empty.
    pub fn split(&mut self) -> Self {
        Self { budget: Arc::clone(&self.budget), bytes: std::mem::take(&mut self.bytes) }
    }

    /// Grows the reservation to at least `bytes`.
    ///
    /// # Errors
    /// The budget is exhausted. The reservation is unchanged.
    pub fn cover(&mut self, bytes: usize) -> Result<(), Fault> {
        self.grow(bytes.saturating_sub(self.bytes))
    }

    /// Releases up to `bytes` of the reservation.
    pub fn shrink(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.budget.taken.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// The budget is exhausted. The reservation is unchanged.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Fault> {
        if !self.budget.take(bytes) {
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
        self.budget.taken.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The size and time limits of one body.
#[derive(Clone, Copy, Debug)]
pub struct BodyLimits {
    pub bytes_max: usize,
    pub idle_max: Duration,
    pub deadline: Instant,
    /// Whether the client set the deadline itself, so that missing it is reported as `DEADLINE_EXCEEDED`.
    pub is_named: bool,
}

impl BodyLimits {
    /// Returns the limits with the time that `upload` has added so far.
    #[must_use]
    pub fn after(self, upload: &Upload) -> Self {
        Self { deadline: self.deadline + upload.times().extension, ..self }
    }
}

/// The factor by which a buffer grows towards the declared length, and so the most that it exceeds what has arrived.
const GROWTH: usize = 4;

/// Maximum size of an unused body that is drained, in bytes: about what arrives in a segment or two.
const DRAIN_BYTES_MAX: u64 = 16 << 10;

/// The timeout for draining an unused body.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);

/// Drains a small unused request body, and returns whether the connection can be reused.
pub async fn skim(body: &mut InBody) -> bool {
    if body.size_hint().exact().is_none_or(|left| left > DRAIN_BYTES_MAX) {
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
    tokio::time::timeout(DRAIN_TIMEOUT, rest).await.unwrap_or(false)
}

/// The length prefix of an element of a `BYTES` tensor.
const LENGTH_BYTES: usize = size_of::<u32>();

/// A buffered request body.
#[derive(Debug)]
pub struct Collected {
    /// The body, with a length prefix as in a `BYTES` tensor if `has_length`.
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

/// Reads a whole body. One that arrives in a single piece is not copied. Otherwise the data at `tensors_at` is aligned
/// in memory, so that a model can read it in place. `upload` adds time to the deadline.
///
/// # Errors
/// The body is too long, too slow or incomplete, or the memory budget is exhausted. The caller then responds without
/// reading the rest.
pub fn collect(
    body: &mut InBody,
    limits: BodyLimits,
    upload: &mut Upload,
    budget: &Arc<MemoryBudget>,
    tensors_at: usize,
) -> impl Future<Output = Result<(Collected, Reservation), Rejection>> {
    collect_observed(body, limits, upload, budget, tensors_at, None)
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
    budget: &Arc<MemoryBudget>,
    tensors_at: usize,
    mut observer: Option<&mut dyn BodyObserver>,
) -> Result<(Collected, Reservation), Rejection> {
    let declared = body.size_hint().exact().unwrap_or(0);
    let declared = usize::try_from(declared).unwrap_or(usize::MAX);
    if limits.bytes_max < declared {
        return Err(too_long(limits.bytes_max));
    }
    // Reserve for received bytes only, since declaring a length costs the sender nothing.
    let mut reserved = budget.reserve(0)?;
    let Some(first) = next(body, limits).await? else { return Ok((Bytes::new().into(), reserved)) };
    if first.len() == declared && !first.is_empty() {
        reserved.grow(first.len())?;
        return Ok((first.into(), reserved));
    }
    let skipped =
        (tensors_at % TENSOR_ALIGN + LENGTH_BYTES).next_multiple_of(TENSOR_ALIGN) - tensors_at % TENSOR_ALIGN;
    let mut bytes = BytesMut::with_capacity(capacity_for(skipped + first.len(), skipped + declared));
    bytes.resize(skipped, 0);
    let mut piece = first;
    loop {
        if limits.bytes_max < bytes.len() - skipped + piece.len() {
            return Err(too_long(limits.bytes_max));
        }
        reserved.grow(piece.len())?;
        upload.on_bytes(piece.len(), Instant::now());
        if bytes.capacity() < bytes.len() + piece.len() {
            bytes.reserve(capacity_for(bytes.len() + piece.len(), skipped + declared) - bytes.len());
        }
        bytes.extend_from_slice(&piece);
        // Dropping the piece lets the connection reuse its read buffer, which is still in the CPU cache.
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

/// Returns the capacity for so many bytes of a body. Counted down from the declared length, the steps copy a third of it.
fn capacity_for(bytes: usize, declared: usize) -> usize {
    let steps = std::iter::successors(Some(declared), |step| Some(step / GROWTH));
    steps.take_while(|step| bytes.max(1) <= *step).last().unwrap_or(bytes)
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

/// Bodies and slices of up to this many bytes are copied out of the read buffer, which is cheaper than a new buffer for
/// the connection's next request.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// Copies `bytes` if they are small, so that they do not prevent the reuse of a large read buffer.
pub fn detached(bytes: Bytes) -> Bytes {
    if bytes.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(&bytes) } else { bytes }
}

/// Reads the next piece of a body, skipping trailers.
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

/// Rejects a body whose next piece missed the `idle` deadline or the body's own.
fn too_slow(limits: BodyLimits, idle: Instant) -> Rejection {
    if limits.is_named && limits.deadline <= idle {
        let text = "the request timed out before its body was complete";
        return timed_out(text).into();
    }
    // The slow client is at fault, whichever of the gateway's own limits expires first. By default they are equal.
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

/// A response body of known length, made of buffers that are not copied.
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

    /// The number of remaining bytes.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Holds the reservation until the last piece is written, since a client may read slowly or not at all.
    pub fn holding(mut self, reservation: Reservation) -> Self {
        let mut more: Vec<_> = self.more.collect();
        let last = more.last_mut().unwrap_or(&mut self.first);
        *last = Bytes::from_owner(ReservedBytes { bytes: std::mem::take(last), _reservation: reservation });
        Self { more: more.into_iter(), ..self }
    }

    /// Takes the next non-empty piece.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        let first = std::mem::take(&mut self.first);
        let piece = std::iter::once(first).chain(&mut self.more).find(|piece| !piece.is_empty())?;
        self.left -= piece.len() as u64;
        Some(piece)
    }
}

/// The last piece of a body, with the reservation for the whole body.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// An error that aborts a body.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a response.
pub enum OutBody {
    /// A complete body in memory.
    Pieces(Pieces),
    /// A streamed body: events, gRPC, or compressed output.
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
        let budget = MemoryBudget::new(10);
        let body = budget.reserve(6).expect("room");
        assert!(budget.reserve(5).is_err());
        let mut other = budget.reserve(0).expect("room");
        assert!(other.grow(5).is_err());
        assert!(other.grow(usize::MAX).is_err());
        assert!(other.grow(4).is_ok());
        assert!(other.cover(3).is_ok() && other.cover(5).is_err());
        other.shrink(1);
        let rest = other.split();
        other.shrink(9);
        assert_eq!((budget.taken.load(Ordering::Relaxed), other.bytes, rest.bytes), (9, 0, 3));
        drop((body, other, rest));
        assert_eq!(budget.taken.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn an_answer_keeps_its_room_until_its_last_piece_is_gone() {
        for more in [vec![], vec![Bytes::from_static(b"tensor")]] {
            let budget = MemoryBudget::new(10);
            let mut reserved = budget.reserve(4).expect("room");
            reserved.join(budget.reserve(3).expect("room"));
            let mut body = Pieces::new("json", more).holding(reserved);
            let pieces: Vec<_> = std::iter::from_fn(|| body.next_piece()).collect();
            drop(body);
            assert_eq!(pieces[0], "json");
            assert_eq!(budget.taken.load(Ordering::Relaxed), 7);
            drop(pieces);
            assert_eq!(budget.taken.load(Ordering::Relaxed), 0);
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
