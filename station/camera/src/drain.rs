//! Reads a stream of images until it fails, and publishes those that can be used.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{
    DownCause, Splitter,
    error::CameraError,
    frame::Frame,
    pace::Pace,
    shared_feed::Shared,
    video::{FrameInfo, Video},
};

/// Triggers in a row without an image, after which a per-part camera is taken to hang. One may be the PLC's mistake.
const MISSING_IMAGES_MAX: u32 = 3;

/// How long a per-part camera that has failed must run, without an image, to count as up. Most failures repeat at once.
const RECOVERED_AFTER: Duration = Duration::from_secs(3);

/// A stream of bytes with images in it.
pub(crate) trait Chunks {
    /// The next bytes. The end of the stream is an error. Cancel safe.
    async fn next(&mut self) -> Result<Bytes, CameraError>;

    /// What a video decoder knows of the next image; `None` for other sources.
    async fn next_info(&mut self) -> Result<Option<FrameInfo>, CameraError> {
        Ok(None)
    }
}

/// Publishes the images of a stream until it ends, or has no new image for `timeout`.
pub(crate) async fn stream(
    chunks: &mut impl Chunks,
    mut splitter: Splitter,
    mut pace: Option<Pace>,
    timeout: Duration,
    shared: &Shared,
) -> Result<Infallible, CameraError> {
    let mut deadline = Instant::now() + timeout;
    let mut silence = CameraError::Stalled;
    let mut video = Video::default();
    loop {
        // A timeout never fires while the source has bytes ready.
        if Instant::now() >= deadline {
            return Err(silence);
        }
        let Ok(chunk) = timeout_at(deadline, chunks.next()).await else { return Err(silence) };
        for frame in split(&mut splitter, &chunk?)? {
            shared.update(|feed| {
                let now = Instant::now().into_std();
                feed.watchdog.record_image(now);
                feed.watchdog.expect_image(now);
            });
            let Ok(info) = timeout_at(deadline, chunks.next_info()).await else { return Err(silence) };
            let is_current = pace.as_mut().is_none_or(|pace| pace.is_current(frame.arrived));
            match info?.map_or(Ok(frame.arrived), |info| video.judge(info, frame.arrived)) {
                Err(_) if video.needs_restart() => return Err(CameraError::Lagging),
                Err(error) => shared.update(|feed| feed.drop_frame(error)),
                Ok(_) if !is_current => shared.update(|feed| feed.drop_frame(CameraError::Stalled)),
                Ok(arrived) => {
                    if !shared.update(|feed| feed.publish(Frame { arrived, ..frame })) {
                        silence = CameraError::Frozen;
                        continue;
                    }
                }
            }
            (deadline, silence) = (Instant::now() + timeout, CameraError::Stalled);
        }
    }
}

/// Publishes the images of a camera that sends one for each part, and may be silent for as long as no part comes.
pub(crate) async fn per_part(
    chunks: &mut impl Chunks,
    timeout: Duration,
    shared: &Shared,
) -> Result<Infallible, CameraError> {
    let mut splitter = Splitter::images();
    let is_first_start = shared.feed().restarts == 0;
    let mut up_at = Some(Instant::now() + if is_first_start { Duration::ZERO } else { RECOVERED_AFTER });
    let (mut missing, mut hung_at) = (0, None);
    loop {
        tokio::select! {
            chunk = chunks.next() => {
                for frame in split(&mut splitter, &chunk?)? {
                    up_at = None;
                    if shared.update(|feed| feed.publish_part(frame.into())) {
                        (missing, hung_at) = (0, None);
                    }
                    shared.delivered.notify_one();
                }
            }
            () = shared.missed.notified() => {
                missing += 1;
                if missing == MISSING_IMAGES_MAX {
                    hung_at = Some(Instant::now() + timeout);
                }
            }
            Some(()) = until(up_at) => {
                up_at = None;
                shared.update(crate::feed::Feed::recover);
            }
            Some(()) = until(hung_at) => return Err(CameraError::Stalled),
        }
    }
}

async fn until(instant: Option<Instant>) -> Option<()> {
    sleep_until(instant?).await;
    Some(())
}

fn split(splitter: &mut Splitter, chunk: &[u8]) -> Result<Vec<Frame>, CameraError> {
    splitter
        .push(chunk, Instant::now().into_std())
        .map_err(|error| CameraError::Down(DownCause::NotAnImage, error.to_string()))
}
