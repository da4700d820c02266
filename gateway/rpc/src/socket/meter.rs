//! Charges the bytes of an incomplete message to the memory budget as they arrive, and tracks the last activity.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use lineside_gateway_core::transport::{
    body::{MemoryBudget, Reservation},
    upload::time_for,
};
use lineside_wire::Fault;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

/// The overhead of a control frame: its header and mask.
const CONTROL_HEAD_BYTES: usize = 6;

/// The memory and idle time accounting of one connection.
#[derive(Clone)]
pub(super) struct Meter(Arc<Mutex<State>>);

struct State {
    /// Covers all bytes received since the last complete message.
    reservation: Reservation,
    last_activity: Instant,
}

impl Meter {
    /// # Errors
    /// The memory budget is exhausted.
    pub(super) fn new(bodies: &Arc<MemoryBudget>, now: Instant) -> Result<Self, Fault> {
        Ok(Self(Arc::new(Mutex::new(State { reservation: bodies.reserve(0)?, last_activity: now }))))
    }

    /// Returns the instant from which the idle timeout counts.
    pub(super) fn last_activity(&self) -> Instant {
        self.0.lock().last_activity
    }

    /// Restarts the idle timeout when reading resumes, since nothing could be received during the pause.
    pub(super) fn reset_idle(&self, now: Instant) {
        self.0.lock().last_activity = now;
    }

    fn received(&self, bytes: usize, now: Instant) -> Result<(), Fault> {
        let mut state = self.0.lock();
        state.last_activity = now;
        state.reservation.grow(bytes)
    }

    /// Extends the idle timeout for written bytes. A ping queues behind a long message, so a client that reads at the
    /// minimum rate must not count as idle.
    fn sent(&self, bytes: usize, now: Instant) {
        let mut state = self.0.lock();
        state.last_activity = now.min(state.last_activity + time_for(bytes));
    }

    /// Takes the reservation of a complete message. It includes any read-ahead of the next one, less than one buffer.
    pub(super) fn take(&self) -> Reservation {
        self.0.lock().reservation.split()
    }

    /// Releases the bytes of a complete ping or pong.
    pub(super) fn release_control_frame(&self, payload_bytes: usize) {
        self.0.lock().reservation.shrink(payload_bytes + CONTROL_HEAD_BYTES);
    }
}

/// A stream that reports its I/O to a [`Meter`].
pub(super) struct Metered<S> {
    pub(super) io: S,
    pub(super) meter: Meter,
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buffer))?;
        let read = buffer.filled().len() - before;
        // This is the only source of `OutOfMemory`, which the driver reports to the client.
        let full = |fault: Fault| io::Error::new(io::ErrorKind::OutOfMemory, fault);
        Poll::Ready(self.meter.received(read, Instant::now()).map_err(full))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, bytes))?;
        self.meter.sent(written, Instant::now());
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
