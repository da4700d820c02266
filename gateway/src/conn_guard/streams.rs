//! Tracks the streams of one HTTP/2 connection: how many are open, and whether the client reads their responses.
//!
//! A write timeout on the socket is not enough: with flow control, a client can keep reading the socket and stall one
//! response forever. Responses are therefore passed to HTTP/2 in slices that report when they have been written.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    body::{Body, Frame, SizeHint},
    rt::Executor,
};
use lineside_gateway_core::transport::body::{BodyError, OutBody};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The maximum size of a slice, which a client must read within the write timeout. A 600 KB tensor is ten slices.
const SLICE_BYTES_MAX: usize = 64 << 10;

/// Beyond this many cancelled requests, a connection is aborted if they outnumber its completed ones. Each costs a task
/// and an admission check.
const CANCELLED_MAX: u64 = 200;

tokio::task_local! {
    /// The stream that the current task serves.
    static STREAM: Arc<Stream>;
}

/// The streams of one connection, and hyper's executor for their tasks.
#[derive(Clone)]
pub(crate) struct Streams(Arc<Inner>);

struct Inner {
    counts: Mutex<Counts>,
    /// How long a client may leave a response unread.
    write_max: Duration,
    tasks: TaskTracker,
    /// Cancelled when the connection must close at once.
    abort: CancellationToken,
}

struct Counts {
    open: usize,
    /// When the last open stream closed.
    idle_since: Instant,
    responded: u64,
    cancelled: u64,
}

impl Streams {
    pub(crate) fn new(write_max: Duration) -> Self {
        let counts = Counts { open: 0, idle_since: Instant::now(), responded: 0, cancelled: 0 };
        let tasks = TaskTracker::new();
        let abort = CancellationToken::new();
        Self(Arc::new(Inner { counts: Mutex::new(counts), write_max, tasks, abort }))
    }

    /// Completes when no stream has been open for `max`, counted from now at the earliest.
    pub(crate) async fn idle(&self, max: Duration) {
        let from = Instant::now();
        loop {
            let (open, idle_since) = {
                let counts = self.0.counts();
                (counts.open, counts.idle_since)
            };
            let now = Instant::now();
            let until = if open == 0 { idle_since.max(from) + max } else { now + max };
            if until <= now {
                return;
            }
            tokio::time::sleep_until(until).await;
        }
    }

    /// Completes when the connection must be aborted: the client floods it, or leaves the end of a response unread.
    pub(crate) async fn aborted(&self) {
        self.0.abort.cancelled().await;
    }

    /// Waits for all tasks of this connection to finish.
    pub(crate) async fn join(&self) {
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }
}

impl Inner {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock()
    }
}

impl<F> Executor<F> for Streams
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, request: F) {
        let open = StreamGuard::new(&self.0);
        let stream = Arc::clone(&open.stream);
        let abort = self.0.abort.clone();
        let write_max = self.0.write_max;
        let work = async move {
            let stream = &open.stream;
            tokio::select! {
                () = request => {}
                // Dropping the request resets only its own stream.
                () = stream.stalls(write_max) => return,
            }
            // hyper is done, but HTTP/2 may hold the last slice until the client opens its window.
            tokio::select! {
                () = stream.is_written() => {}
                () = stream.stalls(write_max) => abort.cancel(),
            }
        };
        drop(self.0.tasks.spawn(STREAM.scope(stream, work)));
    }
}

/// Counts as an open stream until dropped, however its request ends.
struct StreamGuard {
    inner: Arc<Inner>,
    stream: Arc<Stream>,
}

impl StreamGuard {
    fn new(inner: &Arc<Inner>) -> Self {
        inner.counts().open += 1;
        Self { inner: Arc::clone(inner), stream: Arc::default() }
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let responded = self.stream.progress().responded;
        let mut counts = self.inner.counts();
        counts.open -= 1;
        if counts.open == 0 {
            counts.idle_since = Instant::now();
        }
        if responded {
            counts.responded += 1;
        } else {
            counts.cancelled += 1;
        }
        if counts.cancelled > CANCELLED_MAX && counts.responded < counts.cancelled {
            self.inner.abort.cancel();
        }
    }
}

/// The write progress of one stream's response.
#[derive(Default)]
pub(crate) struct Stream {
    progress: Mutex<Progress>,
    written: Notify,
}

#[derive(Default)]
struct Progress {
    /// Whether the handler has produced a response.
    responded: bool,
    /// The number of slices that HTTP/2 holds.
    unwritten: usize,
    /// When a slice was last queued or written.
    advanced_at: Option<Instant>,
}

impl Stream {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// Completes when pending slices have made no progress for `max`.
    async fn stalls(&self, max: Duration) {
        loop {
            let waits_since = {
                let progress = self.progress();
                progress.advanced_at.filter(|_| progress.unwritten > 0)
            };
            let now = Instant::now();
            let until = waits_since.unwrap_or(now) + max;
            if until <= now {
                return;
            }
            tokio::time::sleep_until(until).await;
        }
    }

    async fn is_written(&self) {
        loop {
            let written = self.written.notified();
            if self.progress().unwritten == 0 {
                return;
            }
            written.await;
        }
    }

    /// Wraps `bytes`, so that dropping them records that they were written.
    fn slice(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let mut progress = self.progress();
        progress.unwritten += 1;
        progress.advanced_at = Some(Instant::now());
        drop(progress);
        Bytes::from_owner(Slice { bytes, stream: Arc::clone(self) })
    }
}

struct Slice {
    bytes: Bytes,
    stream: Arc<Stream>,
}

impl AsRef<[u8]> for Slice {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Slice {
    fn drop(&mut self) {
        let mut progress = self.stream.progress();
        progress.unwritten -= 1;
        progress.advanced_at = Some(Instant::now());
        if progress.unwritten == 0 {
            self.stream.written.notify_one();
        }
    }
}

/// An HTTP/2 response body that yields tracked slices.
pub(crate) struct Sliced {
    body: OutBody,
    /// The remainder of the current data frame.
    rest: Bytes,
    stream: Arc<Stream>,
}

impl Sliced {
    /// Wraps the response body of the current task's stream.
    pub(crate) fn new(body: OutBody) -> Self {
        let stream = STREAM.try_with(Arc::clone).unwrap_or_default();
        stream.progress().responded = true;
        Self { body, rest: Bytes::new(), stream }
    }
}

impl Body for Sliced {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if self.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                end => return Poll::Ready(end),
            };
            match frame.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let length = self.rest.len().min(SLICE_BYTES_MAX);
        let slice = self.rest.split_to(length);
        Poll::Ready(Some(Ok(Frame::data(self.stream.slice(slice)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // hyper reads the hint before the first slice.
        if self.rest.is_empty() { self.body.size_hint() } else { SizeHint::default() }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use lineside_gateway_core::transport::body::Pieces;

    const MAX: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn a_stream_stalls_only_while_something_waits_to_be_written() {
        let stream = Arc::new(Stream::default());
        let stalls = async |stream: &Stream| tokio::time::timeout(2 * MAX, stream.stalls(MAX)).await.is_ok();
        assert!(!stalls(&stream).await);
        let slice = stream.slice(Bytes::from_static(b"tensor"));
        assert!(stalls(&stream).await);
        let second = stream.slice(Bytes::from_static(b"tensor"));
        drop(slice);
        let began = Instant::now();
        stream.stalls(MAX).await;
        assert_eq!(began.elapsed(), MAX, "writing one slice gives time for the next");
        drop(second);
        stream.is_written().await;
        assert!(!stalls(&stream).await);
    }

    #[tokio::test]
    async fn a_body_is_cut_into_slices_and_stays_the_same() {
        let bytes: Vec<u8> = (0..200_000_u32).map(|i| i as u8).collect();
        let mut body = Sliced::new(Pieces::new("json", vec![bytes.clone().into()]).into());
        assert_eq!(body.size_hint().exact(), Some(200_004));
        let mut seen = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame.unwrap().into_data().unwrap();
            assert!(data.len() <= SLICE_BYTES_MAX);
            seen.extend_from_slice(&data);
        }
        assert!(body.is_end_stream());
        assert_eq!(seen, [b"json".as_slice(), &bytes].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_idle_from_the_end_of_its_last_stream() {
        let streams = Streams::new(MAX);
        let began = Instant::now();
        streams.execute(tokio::time::sleep(2 * MAX));
        streams.idle(MAX).await;
        assert_eq!(began.elapsed(), 3 * MAX);
        // A second wait counts from its own start, which gives the client time to close.
        streams.idle(MAX).await;
        assert_eq!(began.elapsed(), 4 * MAX);
        streams.join().await;
    }

    #[tokio::test]
    async fn who_gives_up_nearly_everything_loses_the_connection() {
        let streams = Streams::new(MAX);
        for _ in 0..CANCELLED_MAX {
            streams.execute(async {});
        }
        streams.execute(async { drop(Sliced::new(Pieces::default().into())) });
        while streams.0.counts().open != 0 {
            tokio::task::yield_now().await;
        }
        assert!(!streams.0.abort.is_cancelled());
        streams.execute(async {});
        streams.aborted().await;
    }
}
