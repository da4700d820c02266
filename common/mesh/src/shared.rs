//! The calling side of the stream that small calls share: requests out, answers matched by id.
//!
//! A caller writes its request into quinn's buffer itself. Calls that are ready together still share a packet, because the
//! connection's driver runs after them.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use lineside_wire::{CancelParams, EncodedFrame, RequestId, method};
use quinn::{SendStream, WriteError};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use crate::{
    call::{Answer, read_answer},
    config::REQUESTS_QUEUED_MAX,
    frames::{FrameReader, gather},
};

/// Why a call on the shared stream has no answer.
#[derive(Debug)]
pub(crate) struct BrokenCall {
    pub(crate) sent: bool,
    pub(crate) reason: String,
}

/// Makes calls over the shared stream; [`Self::write_backlog`] and [`Self::read`] must run beside them.
#[derive(Debug)]
pub(crate) struct SharedStream {
    /// Held for one request or answer. A connection's calls live on one runtime thread, so nobody waits for it.
    state: Mutex<State>,
    /// Free places in the backlog. Closed when the stream is broken.
    room: Semaphore,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct State {
    stream: SendStream,
    /// Frames that flow control holds back, one chunk each. The first may be written in part.
    backlog: Vec<Bytes>,
    /// Wakes [`SharedStream::write_backlog`].
    writer: Waker,
    /// The calls that wait for their answers.
    open: BTreeMap<RequestId, oneshot::Sender<Answer>>,
    /// Why the stream takes no more calls.
    broken: Option<String>,
}

impl SharedStream {
    pub(crate) fn new(stream: SendStream) -> Self {
        let writer = Waker::noop().clone();
        let state = State { stream, backlog: Vec::new(), writer, open: BTreeMap::new(), broken: None };
        Self {
            state: Mutex::new(state),
            room: Semaphore::new(REQUESTS_QUEUED_MAX),
            next_id: AtomicU64::new(1),
        }
    }

    /// The id of the next call.
    pub(crate) fn next_id(&self) -> RequestId {
        RequestId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Counts the calls that were made so far.
    pub(crate) fn calls_begun(&self) -> u64 {
        self.next_id.load(Ordering::Relaxed)
    }

    /// Sends a request and waits for its answer. Dropped before that, it tells the peer to forget the call.
    pub(crate) async fn call(&self, id: RequestId, frame: EncodedFrame) -> Result<Answer, BrokenCall> {
        let unsent = || BrokenCall { sent: false, reason: self.reason() };
        let place = self.room.acquire().await.map_err(|_| unsent())?;
        let (respond, answer) = oneshot::channel();
        {
            let mut state = self.state();
            if let Some(reason) = &state.broken {
                return Err(BrokenCall { sent: false, reason: reason.clone() });
            }
            state.open.insert(id, respond);
            self.send(&mut state, place, frame);
        }
        let cancel = CancelOnDrop { stream: self, id };
        let answer = answer.await;
        // Answered or broken, the call is no longer open.
        std::mem::forget(cancel);
        answer.map_err(|_| BrokenCall { sent: true, reason: self.reason() })
    }

    /// Sends what nobody answers. Gives the reason when it could not even be queued.
    pub(crate) async fn notify(&self, frame: EncodedFrame) -> Result<(), String> {
        let place = self.room.acquire().await.map_err(|_| self.reason())?;
        self.send(&mut self.state(), place, frame);
        Ok(())
    }

    /// Ends every open call and refuses all later ones. The first reason stays.
    pub(crate) fn fail(&self, reason: &str) {
        let mut state = self.state();
        state.broken.get_or_insert_with(|| reason.to_owned());
        state.open.clear();
        self.room.close();
    }

    /// Writes what flow control held back, until the stream or the connection ends.
    pub(crate) async fn write_backlog(&self) {
        let error = poll_fn(|context| {
            let mut state = self.state();
            state.writer.clone_from(context.waker());
            self.flush(&mut state).err().map_or(Poll::Pending, Poll::Ready)
        });
        self.fail(&error.await.to_string());
    }

    /// Hands answers to the calls that wait for them, until the stream ends or breaks the protocol.
    pub(crate) async fn read(&self, mut frames: FrameReader) {
        let broken = loop {
            let frame = match frames.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => break "the peer finished the stream".to_owned(),
                Err(error) => break error.to_string(),
            };
            match read_answer(&frame) {
                Ok(Some((id, answer))) => {
                    // An answer that nobody waits for belongs to a call that was cancelled.
                    let waiting = self.state().open.remove(&id);
                    if let Some(waiting) = waiting {
                        // Fails only when the caller went away meanwhile.
                        drop(waiting.send(answer));
                    }
                }
                Ok(None) => {}
                Err(reason) => break reason,
            }
        };
        self.fail(&broken);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state is whole between any two statements, also when a thread panicked.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reason(&self) -> String {
        self.state().broken.clone().unwrap_or_else(|| "the connection ended".to_owned())
    }

    /// Writes a frame, or leaves it in the backlog, where it keeps its place until it is written.
    fn send(&self, state: &mut State, place: SemaphorePermit<'_>, frame: EncodedFrame) {
        place.forget();
        gather(std::iter::once(&frame), &mut state.backlog);
        // The caller's future must not keep a second copy until the answer comes.
        drop(frame);
        if self.flush(state).is_err() {
            // The writer meets the same error, and ends all calls with it.
            state.writer.wake_by_ref();
        }
    }

    /// Writes as much of the backlog as flow control allows. For the rest quinn wakes the writer, whoever has called this.
    fn flush(&self, State { stream, backlog, writer, .. }: &mut State) -> Result<(), WriteError> {
        while !backlog.is_empty() {
            let written = pin!(stream.write_chunks(backlog)).poll(&mut Context::from_waker(writer));
            let Poll::Ready(written) = written else { break };
            let frames = written?.chunks;
            backlog.drain(..frames);
            self.room.add_permits(frames);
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
        // When the backlog is full the peer does the work for nothing, which costs it but harms nobody.
        if state.open.remove(&self.id).is_some()
            && let Ok(place) = self.stream.room.try_acquire()
        {
            let cancel = EncodedFrame::notification(method::CANCEL, &CancelParams { id: self.id });
            self.stream.send(&mut state, place, cancel);
        }
    }
}
