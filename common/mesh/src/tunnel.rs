//! A stream that carries raw bytes after the answer to its first call.
//!
//! ```text
//!   Mesh::tunnel ── request ──> Service::serve      the stream is the call's own, and stays open
//!                <── answer ─── Responder::tunnel
//!         Tunnel <═══ bytes ══> Tunnel              each direction ends by itself
//! ```

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use quinn::{RecvStream, SendStream, VarInt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{error::CloseCode, peer::OpenTunnel};

/// Bytes to and from a peer, as over a TCP connection.
///
/// A peer that does not read makes the writer wait, by QUIC's flow control. Shutting it down ends this direction after all
/// that was written; the other one goes on. Dropped before both have ended, it is reset: the peer's reads and writes fail.
#[derive(Debug)]
pub struct Tunnel {
    send: SendStream,
    receive: RecvStream,
    /// Came right behind the call's last frame.
    early: Bytes,
    is_finished: bool,
    /// Keeps the connection, on the side that dialled it.
    _open: Option<OpenTunnel>,
}

impl Tunnel {
    /// Goes on with a stream whose last frame was read; `early` are bytes that came with that frame.
    pub(crate) fn new(
        send: SendStream,
        (receive, early): (RecvStream, Bytes),
        open: Option<OpenTunnel>,
    ) -> Self {
        Self { send, receive, early, is_finished: false, _open: open }
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.early.is_empty() {
            return AsyncRead::poll_read(Pin::new(&mut self.receive), context, buffer);
        }
        let length = self.early.len().min(buffer.remaining());
        buffer.put_slice(&self.early[..length]);
        self.early.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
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
        // By itself, quinn would finish the stream: half of what was meant would look like all of it.
        if !self.is_finished {
            drop(self.send.reset(VarInt::from(CloseCode::Bye)));
        }
    }
}
