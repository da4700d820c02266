//! A client's socket, with or without TLS.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use lineside_gateway_core::transport::tls::Encrypted;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

pub(crate) enum Socket {
    Plain(TcpStream),
    /// Boxed, so that plain connections, which are the majority on a line, do not pay for the size of the TLS state.
    Tls(Box<Encrypted>),
}

impl Socket {
    /// Sets the TCP options with which Linux distinguishes a dead peer from a slow client, whose ping is queued behind
    /// a response.
    pub(crate) fn prepare_for_pings(&self) {
        #[cfg(target_os = "linux")]
        {
            /// How long sent bytes may stay unacknowledged. It matches the write timeout of a response.
            const UNACKNOWLEDGED_MAX: std::time::Duration = std::time::Duration::from_secs(30);
            /// The most unsent bytes that the kernel buffers: 8 s at the minimum rate, instead of a minute.
            const UNSENT_BYTES_MAX: u32 = 512 << 10;

            let socket = socket2::SockRef::from(match self {
                Self::Plain(stream) => stream,
                Self::Tls(tls) => tls.stream.get_ref().0,
            });
            // If these fail, the ping timeout still applies.
            drop(socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX)));
            drop(socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX));
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(tls) => {
                ready!(Pin::new(&mut tls.stream).poll_read(cx, buffer))?;
                Poll::Ready(tls.check())
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(tls) => {
                tls.check()?;
                Pin::new(&mut tls.stream).poll_write(cx, bytes)
            }
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Tls(tls) => {
                tls.check()?;
                Pin::new(&mut tls.stream).poll_write_vectored(cx, slices)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(tls) => tls.stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(tls) => Pin::new(&mut tls.stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(tls) => Pin::new(&mut tls.stream).poll_shutdown(cx),
        }
    }
}
