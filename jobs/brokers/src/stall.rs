//! Tells a dead connection from a slow one. A response may wait behind a message that takes minutes, so only a time in
//! which no bytes move shows that the server is gone.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

/// A shorter write is no progress: the kernel's buffer takes pings for a long time.
const BULK_BYTES_MIN: usize = 1024;

/// A stream that fails if nothing arrives for a time after a write.
pub(crate) struct StallTimeout<S> {
    stream: S,
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
    awaits_response: bool,
}

impl<S> StallTimeout<S> {
    pub(crate) fn new(stream: S, timeout: Duration) -> Self {
        Self { stream, timeout, deadline: Box::pin(sleep(timeout)), awaits_response: false }
    }

    fn poll_stall<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if !self.awaits_response {
            return Poll::Pending;
        }
        ready!(self.deadline.as_mut().poll(cx));
        let text = format!("it has not responded for {} s", self.timeout.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for StallTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(cx, buffer) else {
            return self.poll_stall(cx);
        };
        self.awaits_response = false;
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for StallTimeout<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if !self.awaits_response || matches!(written, Poll::Ready(Ok(BULK_BYTES_MIN..))) {
            let deadline = Instant::now() + self.timeout;
            self.deadline.as_mut().reset(deadline);
            self.awaits_response = true;
        }
        // Also after a write, so that the deadline wakes a task whose read is pending.
        let stall = self.poll_stall(cx);
        if written.is_pending() { stall } else { written }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        if flushed.is_pending() { self.poll_stall(cx) } else { flushed }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn slow_transfers_and_idle_times_pass_and_a_silent_server_fails() {
        let (own, mut server) = duplex(2048);
        let mut own = StallTimeout::new(own, TIMEOUT);
        let client = async {
            own.write_all(&[1; 20_480]).await.unwrap();
            own.read_exact(&mut [0; 10]).await.unwrap();
            own.read_u8().await.unwrap();
            own.write_u8(1).await.unwrap();
            let pinged_at = Instant::now();
            assert_eq!(own.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert_eq!(pinged_at.elapsed(), TIMEOUT);
        };
        let slow_server = async {
            for _ in 0..10 {
                sleep(TIMEOUT / 4).await;
                server.read_exact(&mut [0; 2048]).await.unwrap();
            }
            for pause in [TIMEOUT / 2; 10].into_iter().chain([TIMEOUT * 10]) {
                sleep(pause).await;
                server.write_u8(1).await.unwrap();
            }
        };
        tokio::join!(client, slow_server);
    }
}
