//! A UDP socket for quinn on Windows and macOS.
//!
//! It works like quinn's tokio adapter, but notices the error of a closed port. Where quinn's socket options are
//! rejected, as under Wine, it sends and receives plain datagrams: without ECN, segmentation and MTU discovery.

use std::{
    fmt,
    io::{self, ErrorKind, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::future::select_ok;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit, UdpSocketState},
};
use tokio::{
    io::Interest,
    sync::Notify,
    time::{Instant, sleep},
};
use tracing::debug;

use crate::port_probe::{PROBE, PROBE_TIMEOUT, is_port_closed};

/// How often a probe looks for its refusal.
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(crate) struct Socket {
    io: tokio::net::UdpSocket,
    /// `None` for a plain socket.
    state: Option<UdpSocketState>,
    /// Signals that some packet was sent to a closed port.
    refused: Notify,
}

impl Socket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into()).inspect_err(
            |error| debug!(%error, "using a plain UDP socket: the system rejects QUIC's options"),
        );
        socket.set_nonblocking(true)?;
        Ok(Self { io: tokio::net::UdpSocket::from_std(socket)?, state: state.ok(), refused: Notify::new() })
    }

    /// Does nothing: Windows reports closed ports by default, and macOS cannot.
    pub(crate) const fn with_errors(self) -> Self {
        self
    }

    /// Waits for the error of a closed port. It names no address, so this probes `suspects`, and returns a closed one.
    pub(crate) async fn next_error(
        &self,
        suspects: impl FnOnce() -> Vec<SocketAddr>,
    ) -> io::Result<Option<SocketAddr>> {
        self.refused.notified().await;
        let suspects = suspects();
        if suspects.is_empty() {
            return Ok(None);
        }
        let probe =
            |address| Box::pin(async move { is_port_closed(address).await.then_some(address).ok_or(()) });
        Ok(select_ok(suspects.into_iter().map(probe)).await.ok().map(|(closed, _others)| closed))
    }

    /// Handles an error that concerns one datagram. Returning it to quinn would close the connection or the endpoint.
    fn record_error(&self, error: &io::Error) {
        if is_refusal(error) {
            self.refused.notify_one();
        } else {
            debug!(%error, "a UDP datagram was lost");
        }
    }

    fn try_recv(&self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> io::Result<usize> {
        if let Some(state) = &self.state {
            return self.io.try_io(Interest::READABLE, || state.recv((&self.io).into(), buffers, meta));
        }
        let (len, addr) = self.io.try_recv_from(&mut buffers[0])?;
        meta[0] = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
        Ok(1)
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritePoller { socket: self, writable: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = match &self.state {
            Some(state) => self.io.try_io(Interest::WRITABLE, || state.try_send((&self.io).into(), transmit)),
            None => self.io.try_send_to(transmit.contents, transmit.destination).map(drop),
        };
        match sent {
            Err(error) if error.kind() != ErrorKind::WouldBlock => {
                self.record_error(&error);
                Ok(())
            }
            sent => sent,
        }
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.io.poll_recv_ready(context))?;
            match self.try_recv(buffers, meta) {
                Ok(count) => return Poll::Ready(Ok(count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => {
                    self.record_error(&error);
                    // Yield, so that an error that persists cannot block the thread.
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.as_ref().map_or(1, UdpSocketState::max_gso_segments)
    }

    fn max_receive_segments(&self) -> usize {
        self.state
            .as_ref()
            .map_or(1, UdpSocketState::gro_segments)
            .min((1_usize << 16).div_ceil(crate::MTU_MAX.into()))
    }

    fn may_fragment(&self) -> bool {
        self.state.as_ref().is_none_or(UdpSocketState::may_fragment)
    }
}

/// Sends a probe from `local` to `address`, and returns whether it is refused in time.
pub(crate) async fn is_refused(local: SocketAddr, address: SocketAddr) -> io::Result<bool> {
    // This socket is polled. Under Wine, tokio's read of a refused socket can spin past any timeout.
    let socket = UdpSocket::bind(local)?;
    socket.set_nonblocking(true)?;
    socket.connect(address)?;
    socket.send(PROBE)?;
    let deadline = Instant::now() + PROBE_TIMEOUT;
    loop {
        // Windows fails the next read. Wine may only set the socket's error.
        let errors = [socket.recv(&mut [0; 64]).err(), socket.take_error()?];
        let is_refused = errors.iter().flatten().any(is_refusal);
        if is_refused || deadline <= Instant::now() {
            return Ok(is_refused);
        }
        sleep(PROBE_POLL_INTERVAL).await;
    }
}

/// Returns whether an error stands for ICMP's "port unreachable", which Windows calls a reset.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset)
}

/// Lets one connection wait until the socket is writable. tokio's `poll_send_ready` would wake only the last one.
struct WritePoller {
    socket: Arc<Socket>,
    writable: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>>,
}

impl UdpPoller for WritePoller {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, writable } = &mut *self;
        let waiting = writable.get_or_insert_with(|| {
            let socket = Arc::clone(socket);
            Box::pin(async move { socket.io.writable().await })
        });
        let result = ready!(waiting.as_mut().poll(context));
        *writable = None;
        Poll::Ready(result)
    }
}

impl fmt::Debug for WritePoller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WritePoller").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use lineside_testing::PATIENCE;
    use tokio::time::timeout;

    use super::*;

    fn bound() -> Socket {
        Socket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap().with_errors()
    }

    /// A port that is open but never read, and one that is closed to everybody else because its socket is connected.
    fn open_and_closed() -> ([UdpSocket; 2], [SocketAddr; 2]) {
        let sockets = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let addresses = sockets.each_ref().map(|socket| socket.local_addr().unwrap());
        sockets[1].connect(addresses[1]).unwrap();
        (sockets, addresses)
    }

    #[tokio::test]
    async fn plain_socket_and_quinns_exchange_datagrams() {
        let [plain, usual] = [Socket { state: None, ..bound() }, bound()].map(Arc::new);
        assert!(plain.may_fragment() && plain.max_transmit_segments() == 1);
        for (from, to) in [(&plain, &usual), (&usual, &plain)] {
            let mut poller = Arc::clone(from).create_io_poller();
            poll_fn(|context| poller.as_mut().poll_writable(context)).await.unwrap();
            let destination = to.local_addr().unwrap();
            from.try_send(&Transmit {
                destination,
                ecn: None,
                contents: b"hello",
                segment_size: None,
                src_ip: None,
            })
            .unwrap();
            let (mut bytes, mut meta) = ([0; 8], [RecvMeta::default()]);
            let read =
                poll_fn(|context| to.poll_recv(context, &mut [IoSliceMut::new(&mut bytes)], &mut meta));
            assert_eq!(timeout(PATIENCE, read).await.unwrap().unwrap(), 1);
            assert_eq!((&bytes[..meta[0].len], meta[0].addr), (&b"hello"[..], from.local_addr().unwrap()));
        }
    }

    #[tokio::test]
    async fn probe_tells_a_closed_port_from_a_silent_one() {
        let (_sockets, [open, closed]) = open_and_closed();
        let local = SocketAddr::from(([0; 4], 0));
        assert!(!is_refused(local, open).await.unwrap());
        assert!(is_refused(local, closed).await.unwrap());
    }

    #[tokio::test]
    async fn reset_is_attributed_to_the_suspect_whose_port_is_closed() {
        let (_sockets, [open, closed]) = open_and_closed();
        let socket = bound();
        socket.record_error(&ErrorKind::HostUnreachable.into());
        assert!(socket.next_error(|| unreachable!("another error starts no probe")).now_or_never().is_none());
        for (suspects, found) in [(vec![open, closed], Some(closed)), (vec![open], None), (vec![], None)] {
            socket.record_error(&ErrorKind::ConnectionReset.into());
            assert_eq!(socket.next_error(|| suspects).await.unwrap(), found);
        }
    }
}
