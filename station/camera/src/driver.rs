//! The camera's thread: reads the source, and starts it again when it fails.

use std::{
    convert::Infallible,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    runtime,
    sync::{Notify, oneshot},
    time::{Instant, sleep, timeout_at},
};
use tracing::{info, warn};

use crate::{
    CameraConfig, CameraError, Frame, Splitter,
    config::Source,
    feed::{Feed, Reply},
    ffmpeg,
    pace::Pace,
    program::{self, Program},
    web,
};

/// First wait before a restart. It doubles while no image arrives.
const BACKOFF_MIN: Duration = Duration::from_millis(250);

/// Longest wait before a restart: parts pass uninspected meanwhile.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// What the handles and the thread share.
#[derive(Debug)]
pub(crate) struct Shared {
    station: String,
    feed: Mutex<Feed>,
    /// Wakes a snapshot camera.
    pub(crate) requested: Notify,
}

impl Shared {
    pub(crate) fn new(station: &str, allow_frozen: bool) -> Self {
        Self {
            station: station.to_owned(),
            feed: Mutex::new(Feed::new(allow_frozen)),
            requested: Notify::new(),
        }
    }

    pub(crate) fn feed(&self) -> MutexGuard<'_, Feed> {
        self.feed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn request(&self, after: std::time::Instant) -> Reply {
        let reply = self.feed().request(after);
        self.requested.notify_one();
        reply
    }

    pub(crate) fn publish(&self, frame: Frame) -> bool {
        self.update(|feed| feed.publish(frame))
    }

    pub(crate) fn publish_snapshot(&self, frame: Frame) -> bool {
        self.update(|feed| feed.publish_snapshot(frame))
    }

    pub(crate) fn fail(&self, error: CameraError) {
        self.update(|feed| feed.fail(error));
    }

    /// Logs changes of health only, so that a camera that is off for a night leaves one line.
    fn update<T>(&self, change: impl FnOnce(&mut Feed) -> T) -> T {
        let mut feed = self.feed();
        let before = feed.error().map(CameraError::code);
        let result = change(&mut feed);
        let after = feed.error().cloned();
        drop(feed);
        match after {
            Some(error) if before != Some(error.code()) => {
                warn!(station = self.station, %error, "camera failed");
            }
            None if before.is_some() => info!(station = self.station, "camera delivers images"),
            Some(_) | None => {}
        }
        result
    }
}

/// A stream of bytes with images in it.
pub(crate) trait Chunks {
    /// The next bytes. The end of the stream is an error.
    async fn next(&mut self) -> Result<Bytes, CameraError>;
}

/// Runs until the sender of `stopped` is dropped.
pub(crate) fn run(config: &CameraConfig, shared: &Shared, stopped: oneshot::Receiver<()>) {
    let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return shared.fail(CameraError::Down(format!("cannot start a runtime: {error}"))),
    };
    runtime.block_on(async {
        tokio::select! {
            _ = stopped => {}
            () = Box::pin(supervise(config, shared)) => {}
        }
    });
    // A name lookup that hangs must not hold up the member's shutdown.
    runtime.shutdown_background();
}

async fn supervise(config: &CameraConfig, shared: &Shared) {
    let mut backoff = BACKOFF_MIN;
    loop {
        let frames = shared.feed().health().frames;
        let Err(error) = read(config, shared).await;
        shared.fail(error);
        if shared.feed().health().frames > frames {
            backoff = BACKOFF_MIN;
        }
        sleep(backoff).await;
        backoff = BACKOFF_MAX.min(backoff * 2);
        shared.feed().restarts += 1;
    }
}

async fn read(config: &CameraConfig, shared: &Shared) -> Result<Infallible, CameraError> {
    let program =
        match config.source().map_err(|(why, remedy)| CameraError::Down(format!("{why}: {remedy}")))? {
            Source::Web(url) => return web::read(url, config, shared).await,
            Source::Rtsp(url) => ffmpeg::rtsp(url, config)?,
            Source::Device(path) => ffmpeg::device(path),
            Source::Command(name, arguments) => Program::command(name, arguments),
        };
    program::read(program, config.timeout, shared).await
}

/// Publishes the images of a stream until it ends, or has no usable image for `timeout`.
pub(crate) async fn drain(
    chunks: &mut impl Chunks,
    mut splitter: Splitter,
    mut pace: Option<Pace>,
    timeout: Duration,
    shared: &Shared,
) -> Result<Infallible, CameraError> {
    let mut deadline = Instant::now() + timeout;
    let mut silence = CameraError::Stalled;
    loop {
        // A timeout never fires while the source has bytes ready.
        if Instant::now() >= deadline {
            return Err(silence);
        }
        let Ok(chunk) = timeout_at(deadline, chunks.next()).await else { return Err(silence) };
        let frames = splitter.push(&chunk?, Instant::now().into_std());
        for frame in frames.map_err(|error| CameraError::Down(error.to_string()))? {
            if pace.as_mut().is_some_and(|pace| !pace.is_current(frame.arrived)) {
                // While a stream starts, the earlier error says more.
                if shared.feed().error().is_none() {
                    shared.fail(CameraError::Stalled);
                }
            } else if !shared.publish(frame) {
                silence = CameraError::Frozen;
                continue;
            }
            (deadline, silence) = (Instant::now() + timeout, CameraError::Stalled);
        }
    }
}
