//! Connection-level protections that hyper lacks.
//!
//! * Every wait for the client has a timeout: first byte, request head, keep-alive and write.
//! * The raw head is kept for validation, because hyper drops `Content-Length` if `Transfer-Encoding` is present.
//! * Requests that hyper itself rejects get the same JSON body as any other error.
//! * A lingering close lets a client that is still sending read its error response.
//!
//! Most of this applies to HTTP/1.1. HTTP/2 checks its own heads, and [`streams`] adds what it lacks.

pub(crate) mod framing;
mod socket;
pub(crate) mod streams;
mod words;

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use hyper::body::{Body, Frame, SizeHint};
use lineside_gateway_core::{
    admission::capacity::Connection,
    config::GatewayConfig,
    transport::{
        body::{BodyError, OutBody},
        upload,
    },
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep},
};

use self::words::json_rejection;
pub(crate) use self::{socket::Socket, words::plain_response};

/// The maximum size of a request head: four times what browsers send with many cookies.
pub(crate) const HEAD_BYTES_MAX: usize = 32 << 10;

/// The most bytes that a lingering close discards so that a rejection arrives: one body of the default size limit.
const LINGER_BYTES_MAX: usize = 64 << 20;

/// The maximum duration of a lingering close.
const LINGER_MAX: Duration = Duration::from_secs(5);

/// How long a closing gateway waits for the first byte of a new connection, which may be in transit.
pub(crate) const FIRST_BYTE_GRACE: Duration = Duration::from_millis(200);

/// The longest that an idle connection outlasts its keep-alive timeout: midway between two multiples of 5 s.
const KEEP_ALIVE_GRACE_MAX: Duration = Duration::from_millis(7_500);

/// The bytes read from one connection before it yields to the others on its shard. They can hold thousands of small
/// messages from a flooding client, yet hardly slow down a 600 KB tensor.
const YIELD_BYTES: usize = 128 << 10;

/// The length of the HTTP/2 preface plus the header of the SETTINGS frame after it.
const PREFACE_BYTES: usize = 24 + 9;

/// How long each phase of a connection may last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) first_byte: Duration,
    pub(crate) head: Duration,
    pub(crate) keep_alive: Duration,
    pub(crate) write: Duration,
}

impl From<&GatewayConfig> for Timeouts {
    fn from(config: &GatewayConfig) -> Self {
        Self {
            first_byte: config.first_byte_max,
            head: config.head_max,
            keep_alive: with_grace(config.keep_alive),
            write: config.write_idle_max,
        }
    }
}

/// Returns when an idle connection is closed: an eighth after `keep_alive`, and at most [`KEEP_ALIVE_GRACE_MAX`] after.
///
/// A request that crosses the close of its connection is lost, and clients do not resend a POST. Their periods and
/// their pools' timeouts are round numbers, as the setting is, so the close must not fall on one.
fn with_grace(keep_alive: Duration) -> Duration {
    keep_alive.saturating_add((keep_alive / 8).min(KEEP_ALIVE_GRACE_MAX))
}

/// The phase of a connection, which selects its read timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No byte has arrived yet.
    Silent,
    /// A request head is being received.
    Head,
    /// A request is being served. Its handler enforces the body timeout and the deadline.
    Busy,
    /// The connection is waiting for the next request.
    Idle,
    /// The connection carries HTTP/2 or a WebSocket, which have their own idle timeouts.
    Upgraded,
}

/// The HTTP version of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// HTTP/1.1 and 1.0.
    Http1,
    /// HTTP/2.
    Http2,
}

struct State {
    protocol: Protocol,
    phase: Phase,
    /// Counts phase changes, so that a stale read deadline can be recognised.
    epoch: u64,
    head: Vec<u8>,
    linger: bool,
}

/// The state that a connection's stream shares with its request handlers.
#[derive(Clone)]
pub(crate) struct ConnGuard(Arc<Mutex<State>>);

impl ConnGuard {
    pub(crate) fn new(protocol: Protocol) -> Self {
        let phase = Phase::Silent;
        let head = Vec::new();
        Self(Arc::new(Mutex::new(State { protocol, phase, epoch: 0, head, linger: false })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Marks the request head as complete.
    pub(crate) fn begin(&self) {
        self.state().enter(Phase::Busy);
    }

    /// Marks the request as complete. Set `linger` if the connection will close while the client may still be sending.
    pub(crate) fn end(&self, linger: bool) {
        let mut state = self.state();
        state.enter(Phase::Idle);
        state.head.clear();
        state.linger |= linger;
    }

    /// Marks the connection as upgraded. Further input is not a request head, and the new protocol handles idle
    /// timeouts.
    pub(crate) fn upgraded(&self) {
        let mut state = self.state();
        state.enter(Phase::Upgraded);
        state.head = Vec::new();
    }

    /// Wraps a response body. A streamed one keeps the connection busy, since it may outlast the keep-alive timeout.
    pub(crate) fn outgoing(&self, body: OutBody) -> Outgoing {
        let busy = matches!(body, OutBody::Stream(_)).then(|| {
            self.begin();
            BusyGuard(self.clone())
        });
        Outgoing { body, _busy: busy }
    }

    /// Completes after a grace period if the client has still sent nothing. Otherwise it never completes.
    pub(crate) async fn stays_silent(&self) {
        tokio::time::sleep(FIRST_BYTE_GRACE).await;
        if self.state().phase != Phase::Silent {
            std::future::pending::<()>().await;
        }
    }

    /// Calls `inspect` with the current request's raw head: all bytes since the last response, truncated to 32 KiB.
    ///
    /// The head is empty if the client pipelined the request.
    pub(crate) fn raw_head<T>(&self, inspect: impl FnOnce(&[u8]) -> T) -> T {
        inspect(&self.state().head)
    }
}

impl State {
    fn enter(&mut self, phase: Phase) {
        if self.phase == Phase::Upgraded {
            return;
        }
        self.phase = phase;
        self.epoch += 1;
    }

    fn received(&mut self, bytes: &[u8]) {
        if bytes.is_empty() || matches!(self.phase, Phase::Busy | Phase::Upgraded) {
            return;
        }
        if self.phase != Phase::Head {
            self.enter(Phase::Head);
        }
        let remaining = HEAD_BYTES_MAX.saturating_sub(self.head.len());
        self.head.extend_from_slice(&bytes[..bytes.len().min(remaining)]);
        if self.protocol == Protocol::Http2 && self.head.len() >= PREFACE_BYTES {
            self.enter(Phase::Upgraded);
            self.head = Vec::new();
        }
    }
}

/// Keeps the connection busy until a streamed body is dropped.
struct BusyGuard(ConnGuard);

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.end(false);
    }
}

/// An HTTP/1.1 response body.
pub(crate) struct Outgoing {
    body: OutBody,
    _busy: Option<BusyGuard>,
}

impl Body for Outgoing {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A timer that is allocated and reset only when I/O is pending.
#[derive(Default)]
struct LazyTimer(Option<Pin<Box<Sleep>>>);

impl LazyTimer {
    /// Whether `deadline` has passed. Wakes the task when it does.
    fn poll(&mut self, cx: &mut Context<'_>, deadline: Instant) -> bool {
        let sleep = self.0.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
        // Reset at once only for an earlier deadline. For a later one, let the timer fire and rearm it then.
        if deadline < sleep.deadline() {
            sleep.as_mut().reset(deadline);
        }
        while sleep.as_mut().poll(cx).is_ready() {
            if deadline <= Instant::now() {
                return true;
            }
            sleep.as_mut().reset(deadline);
        }
        false
    }
}

/// A client's socket, with the protections of this module.
pub(crate) struct WatchedStream {
    stream: Socket,
    guard: ConnGuard,
    timeouts: Timeouts,
    read_timer: LazyTimer,
    /// The bytes read since the task last yielded.
    since_yield: usize,
    /// The current read deadline, with the epoch in which it was set.
    reading: Option<(u64, Instant)>,
    write_timer: LazyTimer,
    writing_until: Option<Instant>,
    /// A slow download keeps the connection from counting as idle until this instant, which advances while the client
    /// sustains the minimum rate.
    download_until: Option<Instant>,
    /// The unwritten bytes of the response that replaces hyper's.
    replacement: Bytes,
    closing: Option<Closing>,
    /// The connection's permit, which it keeps after an upgrade.
    _permit: Connection,
}

/// The limits of a lingering close in progress.
struct Closing {
    until: Instant,
    bytes_left: usize,
}

impl WatchedStream {
    pub(crate) fn new(stream: Socket, protocol: Protocol, timeouts: Timeouts, permit: Connection) -> Self {
        Self {
            stream,
            guard: ConnGuard::new(protocol),
            timeouts,
            read_timer: LazyTimer::default(),
            since_yield: 0,
            reading: None,
            write_timer: LazyTimer::default(),
            writing_until: None,
            download_until: None,
            replacement: Bytes::new(),
            closing: None,
            _permit: permit,
        }
    }

    pub(crate) fn guard(&self) -> ConnGuard {
        self.guard.clone()
    }

    /// Enforces the current phase's timeout on a pending read.
    fn wait_to_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (phase, epoch) = {
            let state = self.guard.state();
            (state.phase, state.epoch)
        };
        let allowed = match phase {
            Phase::Silent => self.timeouts.first_byte,
            Phase::Head => self.timeouts.head,
            Phase::Idle => self.timeouts.keep_alive,
            Phase::Busy | Phase::Upgraded => return Poll::Pending,
        };
        let until = match self.reading {
            Some((known, until)) if known == epoch => until,
            _ => Instant::now() + allowed,
        };
        self.reading = Some((epoch, until));
        let until = self.download_until.map_or(until, |download| download.max(until));
        if self.read_timer.poll(cx, until) {
            Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client sent nothing in time")))
        } else {
            Poll::Pending
        }
    }

    /// Starts the keep-alive timeout after a response. hyper does not read again until something wakes the task.
    fn watch_idle(&mut self, cx: &mut Context<'_>) {
        let state = self.guard.state();
        let begins = state.phase == Phase::Idle && self.reading.is_none_or(|(epoch, _)| epoch != state.epoch);
        drop(state);
        if begins {
            let _the_next_read_reports_it = self.wait_to_read(cx);
        }
    }

    /// Enforces the write timeout, which restarts whenever a write makes progress.
    fn watch_write<T>(&mut self, cx: &mut Context<'_>, outcome: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if outcome.is_ready() {
            self.writing_until = None;
            return outcome;
        }
        let until = *self.writing_until.get_or_insert_with(|| Instant::now() + self.timeouts.write);
        if self.write_timer.poll(cx, until) {
            Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client did not read its response")))
        } else {
            Poll::Pending
        }
    }

    /// Enforces the write timeout on a response, and extends the download deadline for the bytes written.
    fn watch_download(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let latest = || Instant::now() + self.timeouts.write;
        self.download_until = match (&outcome, self.download_until) {
            (Poll::Pending, None) => Some(latest()),
            (Poll::Ready(Ok(bytes)), Some(until)) => Some(latest().min(until + upload::time_for(*bytes))),
            (_, until) => until,
        };
        self.watch_write(cx, outcome)
    }

    fn poll_replacement(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.replacement.has_remaining() {
            let outcome = Pin::new(&mut self.stream).poll_write(cx, &self.replacement);
            match ready!(self.watch_write(cx, outcome))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.replacement.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Replaces a rejection that hyper wrote with a JSON one, and returns whether it did. hyper writes nothing else
    /// while a head is being received.
    fn replace(&mut self, written: &[u8]) -> bool {
        let mut state = self.guard.state();
        if state.phase != Phase::Head || state.protocol != Protocol::Http1 {
            return false;
        }
        let Some(response) = json_rejection(written) else { return false };
        state.linger = true;
        drop(state);
        self.replacement = response;
        true
    }

    /// Discards input until the client closes or a linger limit is reached.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let closing = self.closing.get_or_insert_with(|| Closing {
            until: Instant::now() + LINGER_MAX,
            bytes_left: LINGER_BYTES_MAX,
        });
        let mut discard = [0; 8 << 10];
        loop {
            let mut buffer = ReadBuf::new(&mut discard);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    let read = buffer.filled().len();
                    if closing.bytes_left < read || closing.until <= Instant::now() {
                        return Poll::Ready(());
                    }
                    closing.bytes_left -= read;
                }
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => {
                    return if self.read_timer.poll(cx, closing.until) {
                        Poll::Ready(())
                    } else {
                        Poll::Pending
                    };
                }
            }
        }
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.since_yield >= YIELD_BYTES {
            self.since_yield = 0;
            // `yield_now` defers the wake-up until the I/O driver has been polled. Waking directly would yield only to
            // tasks that are already runnable.
            let _is_pending = std::pin::pin!(tokio::task::yield_now()).poll(cx);
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        match Pin::new(&mut self.stream).poll_read(cx, buffer) {
            Poll::Ready(Ok(())) => {
                let chunk = &buffer.filled()[before..];
                self.since_yield += chunk.len();
                self.guard.state().received(chunk);
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => {
                self.since_yield = 0;
                self.wait_to_read(cx)
            }
        }
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_replacement(cx))?;
        if self.replace(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        let outcome = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch_download(cx, outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_replacement(cx))?;
        let mut filled = slices.iter().filter(|slice| !slice.is_empty());
        if let (Some(only), None) = (filled.next(), filled.next())
            && self.replace(only)
        {
            return Poll::Ready(Ok(only.len()));
        }
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.watch_download(cx, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_replacement(cx))?;
        // TLS buffers writes, so a flush can block on the client too.
        let outcome = Pin::new(&mut self.stream).poll_flush(cx);
        // The keep-alive timeout starts at the end of a download.
        if outcome.is_ready() && self.download_until.take().is_some() {
            self.reading = None;
        }
        self.watch_idle(cx);
        self.watch_write(cx, outcome)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_replacement(cx))?;
        if self.closing.is_none() {
            let outcome = Pin::new(&mut self.stream).poll_shutdown(cx);
            ready!(self.watch_write(cx, outcome))?;
        }
        if self.guard.state().linger {
            ready!(self.poll_linger(cx));
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests;
