//! The client side of the shared stream, which multiplexes small calls and matches responses by id.
//!
//! Each caller writes directly into quinn's buffer. Calls that are ready together still share a packet, because quinn's
//! connection driver runs after them.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use lineside_wire::{CancelParams, EncodedFrame, RequestId, method};
use parking_lot::{Mutex, MutexGuard};
use quinn::{SendStream, WriteError};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use crate::{
    call::{Response, read_response},
    config::REQUESTS_QUEUED_MAX,
    error::ProtocolError,
    frames::{FrameReader, gather},
};

/// A stream or connection failure that left a call without a response.
#[derive(Debug)]
pub(crate) struct TransportError {
    pub(crate) sent: bool,
    pub(crate) reason: String,
}

/// Multiplexes calls on one stream. [`Self::write_backlog`] and [`Self::read`] must be driven concurrently.
#[derive(Debug)]
pub(crate) struct SharedStream {
    /// The stream and its calls. The lock is taken once per request or response, and is uncontended because a
    /// connection's calls run on one thread.
    state: Mutex<State>,
    /// One permit per free backlog slot. Closed when the stream fails.
    permits: Semaphore,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct State {
    stream: SendStream,
    /// Frames blocked by flow control, one chunk each. The first may be partially written.
    backlog: Vec<Bytes>,
    /// Wakes [`SharedStream::write_backlog`].
    writer: Waker,
    /// The calls that await a response.
    pending: BTreeMap<RequestId, oneshot::Sender<Response>>,
    /// Why the stream failed, if it has.
    failure: Option<String>,
}

impl SharedStream {
    pub(crate) fn new(stream: SendStream) -> Self {
        let writer = Waker::noop().clone();
        let state = State { stream, backlog: Vec::new(), writer, pending: BTreeMap::new(), failure: None };
        Self {
            state: Mutex::new(state),
            permits: Semaphore::new(REQUESTS_QUEUED_MAX),
            next_id: AtomicU64::new(1),
        }
    }

    /// Allocates a request id.
    pub(crate) fn next_id(&self) -> RequestId {
        RequestId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns a counter that increases with every call.
    pub(crate) fn calls_started(&self) -> u64 {
        self.next_id.load(Ordering::Relaxed)
    }

    /// Sends a request and waits for its response. Dropping the future sends a cancellation to the peer.
    pub(crate) async fn call(&self, id: RequestId, frame: EncodedFrame) -> Result<Response, TransportError> {
        let unsent = || TransportError { sent: false, reason: self.reason() };
        let permit = self.permits.acquire().await.map_err(|_| unsent())?;
        let (sender, response) = oneshot::channel();
        {
            let mut state = self.state();
            if let Some(reason) = &state.failure {
                return Err(TransportError { sent: false, reason: reason.clone() });
            }
            state.pending.insert(id, sender);
            self.send(&mut state, permit, frame);
        }
        let cancel = CancelOnDrop { stream: self, id };
        let response = response.await;
        // The call is no longer pending, whether it succeeded or failed.
        std::mem::forget(cancel);
        response.map_err(|_| TransportError { sent: true, reason: self.reason() })
    }

    /// Queues a notification, or returns why the stream has failed.
    pub(crate) async fn notify(&self, frame: EncodedFrame) -> Result<(), ProtocolError> {
        let permit = self.permits.acquire().await.map_err(|_| ProtocolError::Closed(self.reason()))?;
        self.send(&mut self.state(), permit, frame);
        Ok(())
    }

    /// Fails all pending and future calls. The first reason is kept.
    pub(crate) fn fail(&self, reason: &str) {
        let mut state = self.state();
        state.failure.get_or_insert_with(|| reason.to_owned());
        state.pending.clear();
        self.permits.close();
    }

    /// Writes the backlog as flow control allows, until the stream fails.
    pub(crate) async fn write_backlog(&self) {
        let error = poll_fn(|context| {
            let mut state = self.state();
            state.writer.clone_from(context.waker());
            self.flush(&mut state).err().map_or(Poll::Pending, Poll::Ready)
        });
        self.fail(&error.await.to_string());
    }

    /// Routes responses to their calls, until the stream ends or violates the protocol.
    pub(crate) async fn read(&self, mut frames: FrameReader) {
        let failure = loop {
            let frame = match frames.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => break "the peer finished the stream".to_owned(),
                Err(error) => break error.to_string(),
            };
            match read_response(&frame) {
                Ok(Some((id, response))) => {
                    // An unknown id belongs to a cancelled call.
                    let sender = self.state().pending.remove(&id);
                    if let Some(sender) = sender {
                        // Fails only if the caller was dropped meanwhile.
                        drop(sender.send(response));
                    }
                }
                Ok(None) => {}
                Err(reason) => break reason.to_string(),
            }
        };
        self.fail(&failure);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn reason(&self) -> String {
        self.state().failure.clone().unwrap_or_else(|| "the connection ended".to_owned())
    }

    /// Queues a frame and flushes. [`Self::flush`] returns the permit once the frame is written.
    fn send(&self, state: &mut State, permit: SemaphorePermit<'_>, frame: EncodedFrame) {
        permit.forget();
        gather(std::iter::once(&frame), &mut state.backlog);
        // The caller's future must not hold a second copy while it awaits the response.
        drop(frame);
        if self.flush(state).is_err() {
            // The writer task will hit the same error, and fail all calls with it.
            state.writer.wake_by_ref();
        }
    }

    /// Writes as much of the backlog as flow control allows. Always polls with the writer task's waker, so that this
    /// task writes the rest.
    fn flush(&self, State { stream, backlog, writer, .. }: &mut State) -> Result<(), WriteError> {
        while !backlog.is_empty() {
            let written = pin!(stream.write_chunks(backlog)).poll(&mut Context::from_waker(writer));
            let Poll::Ready(written) = written else { break };
            let frames = written?.chunks;
            backlog.drain(..frames);
            self.permits.add_permits(frames);
        }
        Ok(())
    }
}

/// Cancels a call whose caller has stopped waiting.
struct CancelOnDrop<'a> {
    stream: &'a SharedStream,
    id: RequestId,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let mut state = self.stream.state();
        // If the backlog is full, the cancellation is skipped. That only wastes the peer's work.
        if state.pending.remove(&self.id).is_some()
            && let Ok(permit) = self.stream.permits.try_acquire()
        {
            let cancel = EncodedFrame::notification(method::CANCEL, &CancelParams { id: self.id });
            self.stream.send(&mut state, permit, cancel);
        }
    }
}
