//! Relays bytes between two connections, in both directions.

use std::{io, net::Ipv4Addr};

use lineside_mesh::Tunnel;
use tokio::{
    io::{AsyncRead, AsyncWrite, copy_bidirectional_with_sizes},
    net::TcpStream,
};

/// The buffer size per direction. Together with the transport windows, it bounds the memory held for a slow reader.
const BUFFER_BYTES: usize = 32 << 10;

/// A connection to a local process. If it is dropped before both directions have finished, it is reset, so that a
/// truncated stream does not look complete.
#[derive(Debug)]
pub(crate) struct LocalSocket {
    socket: TcpStream,
    has_ended: bool,
}

impl LocalSocket {
    pub(super) fn new(socket: TcpStream) -> Self {
        // A failure only delays short messages.
        drop(socket.set_nodelay(true));
        Self { socket, has_ended: false }
    }

    /// Connects to a loopback port.
    pub(super) async fn connect(port: u16) -> io::Result<Self> {
        Ok(Self::new(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?))
    }

    /// Relays bytes until both directions have finished independently, or either connection fails.
    pub(super) async fn relay(mut self, mut tunnel: Tunnel) {
        self.has_ended = relay(&mut self.socket, &mut tunnel).await;
    }

    /// Like [`Self::relay`], between two local connections.
    pub(crate) async fn relay_local(mut self, mut other: Self) {
        let has_ended = relay(&mut self.socket, &mut other.socket).await;
        self.has_ended = has_ended;
        other.has_ended = has_ended;
    }
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        if !self.has_ended {
            drop(self.socket.set_zero_linger());
        }
    }
}

/// Copies in both directions. Returns whether both finished cleanly.
async fn relay(socket: &mut TcpStream, other: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> bool {
    let relayed = copy_bidirectional_with_sizes(socket, other, BUFFER_BYTES, BUFFER_BYTES).await;
    relayed.inspect_err(|error| tracing::debug!(%error, "job replication connection lost")).is_ok()
}
