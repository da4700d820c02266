//! The camera's thread: reads the source, and starts it again when it fails.

use std::{
    convert::Infallible,
    fs,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use tokio::{
    runtime,
    sync::{Notify, oneshot},
    time::{Instant, sleep},
};
use tracing::{info, warn};

use crate::{
    CameraConfig, CameraError,
    config::Source,
    feed::{Feed, Reply},
    ffmpeg,
    program::{self, Program},
    retry::Backoff,
    rtsp, web,
};

/// Time between two looks at the password file after a rejected login.
const PASSWORD_POLL: Duration = Duration::from_secs(1);

/// What the handles and the thread share.
#[derive(Debug)]
pub(crate) struct Shared {
    station: String,
    feed: Mutex<Feed>,
    /// Wakes a snapshot camera.
    pub(crate) requested: Notify,
    /// Tells a per-part camera that a trigger got no image.
    pub(crate) missed: Notify,
    /// Wakes the reader of a per-part camera's images.
    pub(crate) delivered: Notify,
}

impl Shared {
    pub(crate) fn new(station: &str, allow_frozen: bool) -> Self {
        Self {
            station: station.to_owned(),
            feed: Mutex::new(Feed::new(allow_frozen)),
            requested: Notify::new(),
            missed: Notify::new(),
            delivered: Notify::new(),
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

    pub(crate) fn fail(&self, error: CameraError) {
        self.update(|feed| feed.fail(error));
    }

    /// Logs changes of health only, so that a camera that is off for a night leaves one line.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Feed) -> T) -> T {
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
    let mut backoff = Backoff::default();
    loop {
        let (frames, written) = (shared.feed().health().frames, password_written(config));
        let Err(error) = read(config, shared).await;
        if shared.feed().health().frames > frames {
            backoff.succeed();
        }
        let is_rejected = matches!(error, CameraError::LoginRejected(_));
        shared.fail(error);
        if is_rejected {
            let retry = Instant::now() + backoff.after_rejected_login();
            while Instant::now() < retry && password_written(config) == written {
                sleep(PASSWORD_POLL).await;
            }
        } else {
            sleep(backoff.after_failure()).await;
        }
        shared.feed().restarts += 1;
    }
}

fn password_written(config: &CameraConfig) -> Option<SystemTime> {
    fs::metadata(config.password_file.as_ref()?).ok()?.modified().ok()
}

async fn read(config: &CameraConfig, shared: &Shared) -> Result<Infallible, CameraError> {
    match config.source().map_err(|(why, remedy)| CameraError::Down(format!("{why}: {remedy}")))? {
        Source::Web(url) => web::read(url, config, shared).await,
        Source::Rtsp(url) => {
            let Err(error) = program::read(ffmpeg::rtsp(url.clone(), config)?, config, shared).await;
            Err(rtsp::explain(error, url, config).await)
        }
        Source::Device(path) => program::read(ffmpeg::device(path, config)?, config, shared).await,
        Source::Command(name, arguments) => {
            program::read(Program::command(name, arguments), config, shared).await
        }
    }
}
