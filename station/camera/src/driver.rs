//! The camera's thread: reads the source, and starts it again when it fails.

use std::{
    convert::Infallible,
    fs,
    time::{Duration, SystemTime},
};

use tokio::{
    runtime,
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{
    CameraConfig,
    config::Source,
    error::CameraError,
    ffmpeg, genicam,
    program::{self, Program},
    retry::Backoff,
    rtsp,
    shared_feed::Shared,
    takeover,
    watchdog::Watchdog,
    web,
};

/// Time between two looks at the password file.
const PASSWORD_POLL: Duration = Duration::from_secs(1);

/// Runs until the sender of `stopped` is dropped.
pub(crate) fn run(config: &CameraConfig, shared: &Shared, stopped: oneshot::Receiver<()>) {
    let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return shared.fail(CameraError::down(format!("cannot start a runtime: {error}"))),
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
    if let (true, Ok(Source::Genicam(id))) = (shared.is_paired, config.source()) {
        return Box::pin(takeover::run(&genicam::settings(id, config), config.timeout, shared)).await;
    }
    let mut backoff = Backoff::default();
    loop {
        let (before, written, begun) = (shared.health(), password_written(config), Instant::now());
        let Err(error) = tokio::select! {
            // First, so that it starts from a password that is no newer than the connection's.
            biased;
            () = password_changed(config) => {
                shared.fail(CameraError::Starting);
                shared.feed().watchdog = Watchdog::default();
                continue;
            }
            ended = read(config, shared) => ended,
        };
        let after = shared.health();
        if after.frames > before.frames {
            backoff.succeed();
        }
        let is_rejected = matches!(error, CameraError::LoginRejected(_));
        shared.fail(error);
        shared.feed().watchdog = Watchdog::default();
        if is_rejected {
            let retry = Instant::now() + backoff.after_rejected_login();
            while Instant::now() < retry && password_written(config) == written {
                sleep(PASSWORD_POLL).await;
            }
        } else if shared.is_active() {
            sleep(backoff.after_failure()).await;
        } else {
            let had_images = (after.frames, after.dropped) != (before.frames, before.dropped);
            let wait = if had_images {
                backoff.after_standby_stream(begun.elapsed())
            } else {
                backoff.after_failure()
            };
            tokio::select! {
                () = sleep(wait) => {}
                () = shared.until_active(true) => {}
            }
        }
        shared.feed().restarts += 1;
    }
}

/// Ends when the file holds another password. An open connection would hide a wrong one until the next restart.
async fn password_changed(config: &CameraConfig) {
    let Some(file) = &config.password_file else { return std::future::pending().await };
    let read = || lineside_disk::secret::read(file).ok();
    let used = read();
    loop {
        sleep(PASSWORD_POLL).await;
        if read().is_some_and(|now| Some(now) != used) {
            return;
        }
    }
}

fn password_written(config: &CameraConfig) -> Option<SystemTime> {
    fs::metadata(config.password_file.as_ref()?).ok()?.modified().ok()
}

async fn read(config: &CameraConfig, shared: &Shared) -> Result<Infallible, CameraError> {
    match config.source().map_err(|(why, remedy)| CameraError::down(format!("{why}: {remedy}")))? {
        Source::Web(url) => web::read(url, config, shared).await,
        Source::Rtsp(url) => {
            let Err(error) = program::read(ffmpeg::rtsp(url.clone(), config)?, config, shared).await;
            Err(rtsp::explain(error, url, config).await)
        }
        Source::Device(path) => program::read(ffmpeg::device(path, config)?, config, shared).await,
        Source::Genicam(id) => genicam::read(&genicam::settings(id, config), config.timeout, shared).await,
        Source::Command(name, arguments) => {
            program::read(Program::command(name, arguments), config, shared).await
        }
    }
}
