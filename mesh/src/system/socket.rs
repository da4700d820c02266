//! A UDP socket for quinn that makes half as many system calls as quinn's tokio adapter.
//!
//! That adapter reads until `WouldBlock`. It is also always registered for writability, so `epoll_wait` returns once
//! more after every send.

use std::{
    io::{self, ErrorKind, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit, UdpSocketState},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::timeout,
};

use super::error_queue::ErrorQueue;
use crate::port_probe::{PROBE, PROBE_TIMEOUT};

/// Maximum datagrams, or GRO batches, per read. Each slot costs a header set-up even if it stays empty.
const READ_BATCH_MAX: usize = 8;

/// A UDP socket that is registered only for readability.
#[derive(Debug)]
pub(crate) struct Socket {
    io: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Whether the last send found the kernel's buffer full.
    is_full: AtomicBool,
    errors: Option<ErrorQueue>,
}

impl Socket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        let io = register(socket, Interest::READABLE)?;
        Ok(Self { io, state, is_full: AtomicBool::new(false), errors: None })
    }

    /// Enables ICMP reports for [`Self::next_error`], if the kernel supports them.
    pub(crate) fn with_errors(self) -> Self {
        Self { errors: ErrorQueue::enable(self.io.get_ref()).ok(), ..self }
    }

    /// Waits for a socket error. Returns the closed address if the error is a valid "port unreachable" report.
    ///
    /// The report names its address, so no suspects are needed.
    pub(crate) async fn next_error(
        &self,
        _suspects: impl FnOnce() -> Vec<SocketAddr>,
    ) -> io::Result<Option<SocketAddr>> {
        let errors = self.errors.as_ref().ok_or(ErrorKind::Unsupported)?;
        self.io.async_io(Interest::ERROR, |socket| errors.read(socket)).await
    }
}

/// Sends a probe from `local` to `address`, and returns whether it is refused in time.
pub(crate) async fn is_refused(local: SocketAddr, address: SocketAddr) -> io::Result<bool> {
    let socket = UdpSocket::bind(local)?;
    socket.set_nonblocking(true)?;
    // The kernel reports ICMP errors only on a connected socket.
    socket.connect(address)?;
    // tokio's `send` would first wait for the reactor, and let the caller's next packet overtake the probe.
    let sent = socket.send(PROBE);
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    let error = match sent {
        Ok(_) => match timeout(PROBE_TIMEOUT, socket.recv(&mut [0; 64])).await {
            Ok(received) => received.err(),
            // On a busy machine the timer can fire before the runtime has seen a refusal that came in time.
            Err(_) => socket.take_error()?,
        },
        Err(error) => Some(error),
    };
    Ok(error.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused))
}

#[expect(
    deprecated,
    reason = "unsound only for a type that does not own its descriptor; its successor is unsafe"
)]
fn register(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritePoller { socket: self, registration: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let socket = self.io.get_ref();
        if let Some(errors) = &self.errors {
            errors.record_sent(transmit.destination, transmit.contents);
            match self.state.try_send(socket.into(), transmit) {
                Ok(()) => return Ok(()),
                // An ICMP report about one peer fails the next send to any peer, so retry below.
                Err(error) => errors.record_error(&error),
            }
        }
        // `send` fails only with `WouldBlock`. It logs other errors and treats them as packet loss.
        let sent = self.state.send(socket.into(), transmit);
        self.is_full.store(sent.is_err(), Ordering::Relaxed);
        sent
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let batch = buffers.len().min(READ_BATCH_MAX);
        loop {
            let mut readable = ready!(self.io.poll_read_ready(context))?;
            match self.state.recv(self.io.get_ref().into(), &mut buffers[..batch], meta) {
                Ok(count) => {
                    // A short batch means that the queue is empty. The next datagram raises a new event.
                    if count < batch {
                        readable.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => readable.clear_ready(),
                // The error concerns one datagram. Returning it would shut down the endpoint.
                Err(error) => self.errors.iter().for_each(|errors| errors.record_error(&error)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        // quinn only sizes its buffers by this, for segments of the largest size. The kernel merges at most 64 KiB.
        self.state.gro_segments().min((1_usize << 16).div_ceil(usize::from(crate::MTU_MAX)))
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Lets one connection wait until the socket is writable.
#[derive(Debug)]
struct WritePoller {
    socket: Arc<Socket>,
    /// A duplicate of the socket, registered for writing while the connection waits.
    registration: Option<AsyncFd<UdpSocket>>,
}

impl UdpPoller for WritePoller {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.registration.is_none() && self.socket.is_full.swap(false, Ordering::Relaxed) {
            let duplicate = self.socket.io.get_ref().try_clone();
            self.registration = duplicate.and_then(|socket| register(socket, Interest::WRITABLE)).ok();
            if self.registration.is_none() {
                // Out of file descriptors. An error would close the connection, so yield and retry.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        if let Some(registration) = &self.registration {
            ready!(registration.poll_write_ready(context))?.retain_ready();
            self.registration = None;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, task::Waker};

    use lineside_testing::PATIENCE;

    use super::*;

    fn bound() -> Arc<Socket> {
        Arc::new(Socket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    /// The first byte of each datagram of one read.
    async fn read(socket: &Socket) -> Vec<u8> {
        let mut bytes = [[0; 8]; 2 * READ_BATCH_MAX];
        let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
        let mut meta = [RecvMeta::default(); 2 * READ_BATCH_MAX];
        let count = poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut meta));
        let count = timeout(PATIENCE, count).await.expect("a datagram was left in the queue").unwrap();
        buffers[..count].iter().map(|buffer| buffer[0]).collect()
    }

    #[tokio::test]
    async fn bursts_of_every_length_are_read_completely() {
        let (from, to) = (bound(), bound());
        let destination = to.local_addr().unwrap();
        for length in 1..=3 * READ_BATCH_MAX {
            let burst: Vec<u8> = (0..).take(length).collect();
            for contents in burst.chunks(1) {
                let transmit =
                    Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
                from.try_send(&transmit).unwrap();
            }
            let mut received = Vec::new();
            while received.len() < length {
                received.extend(read(&to).await);
            }
            received.sort_unstable();
            assert_eq!(received, burst);
        }
    }

    #[tokio::test]
    async fn each_connection_that_found_the_buffer_full_waits_for_room() {
        let socket = bound();
        let mut context = Context::from_waker(Waker::noop());
        let mut pollers = [(); 2].map(|()| Arc::clone(&socket).create_io_poller());
        for poller in &mut pollers {
            assert!(poller.as_mut().poll_writable(&mut context).is_ready());
            // Loopback frees a datagram at once, so its buffer is never really full.
            socket.is_full.store(true, Ordering::Relaxed);
            assert!(poller.as_mut().poll_writable(&mut context).is_pending());
        }
        for poller in &mut pollers {
            let writable = poll_fn(|context| poller.as_mut().poll_writable(context));
            timeout(PATIENCE, writable).await.expect("there is room").unwrap();
        }
    }
}
