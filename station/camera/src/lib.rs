//! The camera of a station: a source of images that is always drained, so that no image waits in a buffer.
//!
//! ```text
//! web      snapshot or MJPEG ─┐
//! program  ffmpeg, a command ─┴► drain: split ► pace, video ► feed ► Camera::frame_after, Camera::next_part
//! ```
//!
//! **Invariant:** no image is decoded here, and no error, log line or `Debug` text has a password.

mod config;
mod drain;
mod driver;
mod feed;
mod ffmpeg;
mod pace;
mod program;
mod retry;
mod rtsp;
mod secret;
mod split;
mod video;
mod web;

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
    time::Instant,
};

use bytes::Bytes;
use tokio::sync::oneshot;

pub use config::{CameraConfig, CameraMode, TIMEOUTS};
use driver::Shared;
#[doc(hidden)]
pub use ffmpeg::log::fuzz_log;
pub use secret::redact;
pub use split::{SplitError, Splitter};

/// A handle to a running camera. Dropping the last one stops the camera and kills its child process.
#[derive(Clone, Debug)]
pub struct Camera {
    shared: Arc<Shared>,
    _worker: Arc<Worker>,
}

/// One encoded image.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The file, as the camera sent it.
    pub bytes: Bytes,
    /// `image/jpeg`, `image/png` or `image/bmp`.
    pub media_type: &'static str,
    /// When its first byte arrived, less the lag of a video. For a snapshot, when it was requested.
    pub arrived: Instant,
}

/// Why there is no image. The camera recovers from each of these automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CameraError {
    /// The first image has not arrived yet.
    #[error("the camera has not sent its first image yet")]
    Starting,
    /// The connection or the program failed.
    #[error("the camera is down: {0}")]
    Down(String),
    /// The camera rejected the login.
    #[error(
        "the camera rejects the login: {0}. So that it does not lock the account, the next attempt waits for minutes, \
         or until the password file or the settings change"
    )]
    LoginRejected(String),
    /// The video's frames build on one that was lost or damaged.
    #[error("the camera's video is unusable until its next key frame: {0}")]
    Damaged(String),
    /// The video's frames arrive later and later after their timestamps.
    #[error(
        "the camera's video lags behind its timestamps: lower its resolution or frame rate, or use a faster machine \
         or network"
    )]
    Lagging,
    /// No image arrives, or those that do may be old.
    #[error(
        "the camera has stalled: its images stopped or come late; check the camera, its network, and that a video has \
         a key frame within camera_timeout"
    )]
    Stalled,
    /// The same bytes arrive again and again.
    #[error(
        "the camera is frozen: it repeats one image; restart it, or set camera_allow_frozen for a synthetic source"
    )]
    Frozen,
}

/// The state of a camera, for `status`.
#[derive(Clone, Debug)]
pub struct Health {
    /// What a trigger would fail with now; `None` while the camera delivers.
    pub error: Option<CameraError>,
    /// Usable images since the start.
    pub frames: u64,
    /// Images that were dropped because they were damaged, or may have been old.
    pub dropped: u64,
    /// How often the connection or the program was started again.
    pub restarts: u64,
    /// When the last usable image arrived.
    pub last_frame: Option<Instant>,
}

impl Camera {
    /// Starts draining the camera on a thread of its own. Failures show in [`Self::health`].
    #[must_use]
    pub fn start(station: &str, config: CameraConfig) -> Self {
        let shared = Arc::new(Shared::new(station, config.allow_frozen));
        let (stop, stopped) = oneshot::channel();
        let for_thread = Arc::clone(&shared);
        let thread = thread::Builder::new()
            .name("camera".to_owned())
            .spawn(move || driver::run(&config, &for_thread, stopped))
            .inspect_err(|error| shared.fail(CameraError::Down(format!("cannot start a thread: {error}"))));
        Self { shared, _worker: Arc::new(Worker(thread.ok().map(|thread| (stop, thread)))) }
    }

    /// Waits for the first image that begins to arrive at or after `after`, which may lie in the future. Cancel safe.
    ///
    /// A per-part camera's images go to [`Self::next_part`], so for it this only ever ends with an error.
    ///
    /// # Errors
    /// The camera does not deliver now, or stops delivering before that image.
    pub async fn frame_after(&self, after: Instant) -> Result<Frame, CameraError> {
        self.shared
            .request(after)
            .await
            .unwrap_or_else(|_| Err(CameraError::Down("it was stopped".to_owned())))
    }

    /// Waits for the next image of a per-part camera. Cancel safe.
    pub async fn next_part(&self) -> Frame {
        loop {
            if let Some(frame) = self.shared.feed().parts.pop_front() {
                return frame;
            }
            self.shared.delivered.notified().await;
        }
    }

    /// Tells a per-part camera that a trigger got no image, by which it notices that its program hangs.
    pub fn report_missing_image(&self) {
        self.shared.missed.notify_one();
    }

    /// Returns its state now.
    #[must_use]
    pub fn health(&self) -> Health {
        self.shared.feed().health()
    }
}

impl CameraError {
    /// A stable word for JSON and metrics.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Down(_) | Self::LoginRejected(_) => "down",
            Self::Damaged(_) => "damaged",
            Self::Lagging => "lagging",
            Self::Stalled => "stalled",
            Self::Frozen => "frozen",
        }
    }
}

#[derive(Debug)]
struct Worker(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Drop for Worker {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.0.take() else { return };
        drop(stop);
        // The process may exit next, and the child must be dead by then. The thread only has to send a signal.
        drop(thread.join());
    }
}
