//! A call's stream, upgraded to a bidirectional byte stream after the response.
//!
//! ```text
//!   Mesh::tunnel ── request ───> Service::serve      a dedicated stream, which stays open
//!                <── response ── Responder::tunnel
//!         Tunnel <═══ bytes ═══> Tunnel              each direction closes independently
//! ```

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use quinn::{RecvStream, SendStream, VarInt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{error::CloseCode, peer::OwnedCallGuard};

/// A longer write is part of a bulk transfer. Gossip, handshakes and small calls take a few packets at most.
const BULK_BYTES_MIN: usize = 4096;

/// A bidirectional byte stream to a peer, like a TCP connection.
///
/// QUIC flow control provides backpressure. Shutdown is a half-close, which delivers everything already written.
/// Dropping the tunnel before both directions have ended resets it, and the peer's reads and writes fail.
#[derive(Debug)]
pub struct Tunnel {
    send: SendStream,
    recv: RecvStream,
    /// Bytes that were read together with the call's last frame.
    buffered: Bytes,
    is_finished: bool,
    is_behind_calls: bool,
    /// Keeps the connection open on the dialling side.
    _open: Option<OwnedCallGuard>,
}

impl Tunnel {
    /// Wraps a stream whose last frame has been read.
    pub(crate) fn new(
        send: SendStream,
        (recv, buffered): (RecvStream, Bytes),
        open: Option<OwnedCallGuard>,
    ) -> Self {
        Self { send, recv, buffered, is_finished: false, is_behind_calls: false, _open: open }
    }

    /// Makes bulk transfers in this tunnel wait for all calls on its connection.
    pub(crate) const fn behind_calls(mut self) -> Self {
        self.is_behind_calls = true;
        self
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.buffered.is_empty() {
            return AsyncRead::poll_read(Pin::new(&mut self.recv), context, buffer);
        }
        let length = self.buffered.len().min(buffer.remaining());
        buffer.put_slice(&self.buffered[..length]);
        self.buffered.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_behind_calls {
            // It fails only for a closed stream, which the write reports.
            _ = self.send.set_priority(if bytes.len() < BULK_BYTES_MIN { 0 } else { i32::MIN });
        }
        AsyncWrite::poll_write(Pin::new(&mut self.send), context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.send), context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_finished {
            ready!(AsyncWrite::poll_shutdown(Pin::new(&mut self.send), context))?;
            self.is_finished = true;
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        // quinn finishes a stream on drop, which would make truncated data look complete.
        if !self.is_finished {
            drop(self.send.reset(VarInt::from(CloseCode::Bye)));
        }
    }
}
