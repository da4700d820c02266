//! Body wrappers for a call. The request body enforces limits and reserves memory, and the response body records
//! metrics.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use lineside_gateway_core::{
    endpoints,
    gateway::shared::Shared,
    request_log::CountedCall,
    telemetry::{metrics::CLIENT_GONE, recent::RequestOutcome},
    transport::{
        body::{BodyError, MemoryBudget, Reservation},
        upload::{Upload, UploadTimes},
    },
};
use lineside_wire::{Fault, FaultCode};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

use crate::{call_state::CallState, status};

/// The length of a message's prefix: a compression flag and a big-endian 32-bit length.
const PREFIX_BYTES: usize = 5;

/// The memory reservation and upload progress of one call.
pub(super) struct CallMemory {
    budget: Arc<MemoryBudget>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reserved: Option<Reservation>,
    /// The bytes received since the last [`CallMemory::take`].
    received: u64,
    /// Set for a call with one inference. The messages of a stream have no deadline until they are complete.
    upload: Option<Upload>,
}

impl CallMemory {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Arc<Self> {
        Arc::new(Self { budget: Arc::clone(budget), state: Mutex::default() })
    }

    pub(super) fn track_upload(&self, upload: Upload) {
        self.state.lock().upload = Some(upload);
    }

    pub(super) fn upload(&self) -> UploadTimes {
        self.state.lock().upload.as_ref().map(Upload::times).unwrap_or_default()
    }

    /// Reserves memory for received bytes.
    fn received(&self, bytes: usize) -> Result<(), Fault> {
        let mut state = self.state.lock();
        state.received += bytes as u64;
        if let Some(upload) = &mut state.upload {
            upload.on_bytes(bytes, Instant::now());
        }
        match &mut state.reserved {
            Some(reserved) => reserved.grow(bytes),
            none => {
                *none = Some(self.budget.reserve(bytes)?);
                Ok(())
            }
        }
    }

    /// Takes the reservation for the bytes received so far, and their count.
    ///
    /// # Errors
    /// Never in practice, since no further bytes are reserved.
    pub(super) fn take(&self) -> Result<(Reservation, u64), Fault> {
        let mut state = self.state.lock();
        let reserved = state.reserved.take().map_or_else(|| self.budget.reserve(0), Ok)?;
        Ok((reserved, std::mem::take(&mut state.received)))
    }

    /// Holds a reservation until the call ends.
    pub(super) fn keep(&self, more: Reservation) {
        let mut state = self.state.lock();
        match &mut state.reserved {
            Some(reserved) => reserved.join(more),
            none => *none = Some(more),
        }
    }
}

/// The limits on a call's request body.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// The maximum size of a message on the wire.
    pub(super) message_bytes_max: usize,
    pub(super) messages_max: u64,
    /// The idle timeout within a message.
    pub(super) pause_max: Duration,
    /// The idle timeout before and between messages.
    pub(super) between_max: Duration,
    /// The deadline for the whole body.
    pub(super) deadline: Option<Instant>,
}

/// Tracks the position within a body's length-prefixed messages.
#[derive(Debug, Default)]
struct Framing {
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    left: usize,
    messages: u64,
}

impl Framing {
    fn is_between(&self) -> bool {
        self.prefix_bytes == 0 && self.left == 0
    }

    /// Advances over `bytes`, checking each message against the limits.
    fn feed(&mut self, mut bytes: &[u8], bounds: &Bounds) -> Result<(), Fault> {
        while let [first, rest @ ..] = bytes {
            if self.left > 0 {
                let taken = self.left.min(bytes.len());
                self.left -= taken;
                bytes = &bytes[taken..];
                continue;
            }
            self.prefix[self.prefix_bytes] = *first;
            self.prefix_bytes += 1;
            bytes = rest;
            if self.prefix_bytes == PREFIX_BYTES {
                self.begin(bounds)?;
            }
        }
        Ok(())
    }

    fn begin(&mut self, bounds: &Bounds) -> Result<(), Fault> {
        let [_, length @ ..] = self.prefix;
        let length = u32::from_be_bytes(length) as usize;
        let max = bounds.message_bytes_max;
        if max < length {
            let text = format!("the message has {length} bytes: this method takes at most {max}");
            return Err(Fault::new(FaultCode::LimitExceeded, text));
        }
        self.messages += 1;
        if bounds.messages_max < self.messages {
            return Err(Fault::new(
                FaultCode::InvalidRequest,
                "this method takes one message, and there are more",
            ));
        }
        (self.prefix_bytes, self.left) = (0, length);
        Ok(())
    }
}

/// A request body that enforces [`Bounds`] and reserves memory as data arrives.
pub(super) struct WatchedBody<B> {
    inner: B,
    call_memory: Arc<CallMemory>,
    bounds: Bounds,
    framing: Framing,
    /// When the current wait for data began.
    idle_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl<B> WatchedBody<B> {
    pub(super) fn new(inner: B, call_memory: Arc<CallMemory>, bounds: Bounds) -> Self {
        Self { inner, call_memory, bounds, framing: Framing::default(), idle_since: None, timer: None }
    }

    fn on_data(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.idle_since = None;
        self.call_memory.received(bytes.len())?;
        self.framing.feed(bytes, &self.bounds)
    }

    /// Arms the timer while no data is available, and fails if a timeout has expired.
    fn wait(&mut self, cx: &mut Context<'_>) -> Result<(), Fault> {
        let bounds = self.bounds;
        let since = *self.idle_since.get_or_insert_with(Instant::now);
        let pause = if self.framing.is_between() { bounds.between_max } else { bounds.pause_max };
        let idle_until = since + pause;
        let until = bounds
            .deadline
            .map_or(idle_until, |deadline| (deadline + self.call_memory.upload().extension).min(idle_until));
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        if timer.deadline() != until {
            timer.as_mut().reset(until);
        }
        if timer.as_mut().poll(cx).is_pending() {
            return Ok(());
        }
        let text = if until == idle_until {
            format!("the request stalled for {pause:?}")
        } else {
            "the request timed out before it was fully received; the timeout is set by grpc-timeout, or else \
             gateway.deadline"
                .to_owned()
        };
        Err(Fault::new(FaultCode::DeadlineExceeded, text))
    }
}

fn error_frame(fault: Fault) -> Option<Result<Frame<Bytes>, BodyError>> {
    Some(Err(Box::new(status::of_fault(fault))))
}

impl<B> Body for WatchedBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<BodyError>,
{
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        match Pin::new(&mut this.inner).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                let checked = frame.data_ref().map_or(Ok(()), |data| this.on_data(data));
                Poll::Ready(checked.map_or_else(error_frame, |()| Some(Ok(frame))))
            }
            Poll::Ready(Some(Err(error))) => Poll::Ready(Some(Err(error.into()))),
            Poll::Ready(None) => Poll::Ready(None),
            Poll::Pending => match this.wait(cx) {
                Ok(()) => Poll::Pending,
                Err(fault) => Poll::Ready(error_frame(fault)),
            },
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Counts a call in the metrics exactly once: when its status is known, or as a disconnect if it is dropped first.
pub(super) struct CallRecord {
    shared: Arc<Shared>,
    pub(super) arrived: Instant,
    is_counted: bool,
    /// The count for the call's API key, or `None` if the call is exempt.
    pub(super) for_key: Option<CountedCall>,
    /// The state of a stream, whose messages count for the key in its place.
    pub(super) stream: Option<Arc<CallState>>,
}

impl CallRecord {
    pub(super) fn new(shared: &Arc<Shared>, arrived: Instant) -> Self {
        let for_key = Some(CountedCall::new(shared, None));
        Self { shared: Arc::clone(shared), arrived, is_counted: false, for_key, stream: None }
    }

    pub(super) fn count(&mut self, status: u16) {
        self.end(&RequestOutcome { status, code: None, message: None });
    }

    pub(super) fn end(&mut self, outcome: &RequestOutcome<'_>) {
        if !std::mem::replace(&mut self.is_counted, true) {
            self.shared.metrics.count_http(endpoints::GRPC, outcome.status, self.arrived.elapsed());
        }
        match self.for_key.take() {
            Some(counted) if self.stream.as_ref().is_some_and(|state| state.has_messages()) => {
                counted.discard();
            }
            Some(counted) => counted.end(outcome),
            None => {}
        }
    }
}

impl Drop for CallRecord {
    fn drop(&mut self) {
        self.count(CLIENT_GONE);
    }
}

/// A response body that counts the call by its trailers, and releases the call's memory when dropped.
pub(super) struct CountedBody {
    inner: tonic::body::Body,
    record: CallRecord,
    _call_memory: Option<Arc<CallMemory>>,
}

impl CountedBody {
    pub(super) fn new(
        inner: tonic::body::Body,
        record: CallRecord,
        call_memory: Option<Arc<CallMemory>>,
    ) -> Self {
        Self { inner, record, _call_memory: call_memory }
    }
}

impl Body for CountedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let frame = std::task::ready!(Pin::new(&mut this.inner).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                frame
                    .trailers_ref()
                    .iter()
                    .for_each(|trailers| this.record.end(&status::outcome_of(trailers)));
            }
            Some(Err(_)) => this.record.count(500),
            None => {}
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        message_bytes_max: 10,
        messages_max: 2,
        pause_max: Duration::from_secs(1),
        between_max: Duration::from_secs(60),
        deadline: None,
    };

    #[test]
    fn messages_are_followed_however_they_are_cut() {
        let stream = [0, 0, 0, 0, 3, 7, 8, 9, 1, 0, 0, 0, 0];
        for cut in 1..stream.len() {
            let mut framing = Framing::default();
            for piece in stream.chunks(cut) {
                framing.feed(piece, &BOUNDS).expect("within bounds");
            }
            assert!(framing.is_between());
            assert_eq!(framing.messages, 2);
            assert!(framing.feed(&[0, 0, 0, 0], &BOUNDS).is_ok());
            assert!(!framing.is_between());
            assert_eq!(framing.feed(&[1], &BOUNDS).expect_err("a third").code, FaultCode::InvalidRequest);
        }
    }

    #[test]
    fn a_message_is_refused_by_its_length_alone() {
        let fault = Framing::default().feed(&[0, 0, 0, 0, 11], &BOUNDS).expect_err("too long");
        assert_eq!(fault.code, FaultCode::LimitExceeded);
        assert!(Framing::default().feed(&[0, 255, 255, 255, 255], &BOUNDS).is_err());
    }

    #[test]
    fn room_goes_with_the_message_that_was_taken() {
        let budget = MemoryBudget::new(10);
        let call_memory = CallMemory::new(&budget);
        call_memory.received(6).expect("room");
        assert!(call_memory.received(5).is_err());
        let (first, bytes) = call_memory.take().expect("room");
        assert_eq!(bytes, 11);
        assert!(call_memory.received(4).is_ok());
        drop(first);
        assert!(call_memory.received(6).is_ok());
        let (second, _) = call_memory.take().expect("room");
        call_memory.keep(second);
        assert!(budget.reserve(1).is_err());
        drop(call_memory);
        assert!(budget.reserve(10).is_ok());
    }

    /// A body that yields at most one chunk and then stalls.
    struct Stuck(Option<Bytes>);

    impl Body for Stuck {
        type Data = Bytes;
        type Error = BodyError;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
            self.0.take().map_or(Poll::Pending, |bytes| Poll::Ready(Some(Ok(Frame::data(bytes)))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_message_ends_soon_and_a_quiet_stream_late() {
        use http_body_util::BodyExt as _;

        let within = Bytes::from_static(&[0, 0, 0, 0, 3, 7]);
        let between = Bytes::from_static(&[0, 0, 0, 0, 1, 7]);
        for (chunk, after) in [(within, BOUNDS.pause_max), (between, BOUNDS.between_max)] {
            let mut body =
                WatchedBody::new(Stuck(Some(chunk)), CallMemory::new(&MemoryBudget::new(100)), BOUNDS);
            assert!(body.frame().await.expect("bytes").is_ok());
            let since = Instant::now();
            let error = body.frame().await.expect("an end").expect_err("a fault");
            assert!(
                error
                    .downcast::<tonic::Status>()
                    .is_ok_and(|status| status.code() == tonic::Code::DeadlineExceeded)
            );
            let took = since.elapsed();
            assert!(after <= took && took <= after + Duration::from_millis(10), "{took:?}");
        }
    }
}
