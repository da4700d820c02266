//! A GigE Vision or USB3 Vision camera: decides which of the frames from its process a part may use.

mod process;
mod settings;

use std::{convert::Infallible, time::Duration};

use lineside_station_genicam::{Settings, Trigger};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::process::{Event, Process};
pub(crate) use self::settings::{SCHEME, problem, settings};
use crate::{
    error::CameraError,
    frame::{Frame, PartImage},
    shared_feed::Shared,
    video::{FrameInfo, Video},
};

const NO_FRAME: &str = "it responds, but no frame arrives within camera_timeout; let its UDP packets through the \
                        firewall, and check the exposure time";

/// Runs the camera's process until it fails, and then releases the camera.
pub(crate) async fn read(
    settings: &Settings,
    timeout: Duration,
    shared: &Shared,
) -> Result<Infallible, CameraError> {
    let mut process = Process::spawn(settings).await?;
    let Err(error) = match process.started().await {
        Ok(remedy) => {
            let mut session = Session { process: &mut process, remedy, timeout, shared };
            match settings.trigger {
                Trigger::Software => session.on_request().await,
                Trigger::FreeRun => session.free_run().await,
                Trigger::Wired(_) => session.per_part().await,
            }
        }
        Err(error) => Err(error),
    };
    // The release can take a while, and no trigger is to wait for it.
    shared.fail(error.clone());
    Err(error)
}

struct Session<'a> {
    process: &'a mut Process,
    /// What to do about incomplete frames.
    remedy: String,
    timeout: Duration,
    shared: &'a Shared,
}

impl Session<'_> {
    /// Triggers one frame for each request. Only one is ever under way, so a late frame cannot be taken for the next.
    async fn on_request(&mut self) -> Result<Infallible, CameraError> {
        // The first frame is nobody's: it proves the stream, and Aravis sizes the socket's buffer only when it arrives.
        drop(self.expose().await?);
        self.shared.update(crate::feed::Feed::recover);
        loop {
            let wanted = self.shared.feed().next_request().map(Instant::from_std);
            if wanted.is_none_or(|wanted| Instant::now() < wanted) {
                tokio::select! {
                    // Nobody has asked for it.
                    event = self.process.next() => drop(event?),
                    () = self.shared.requested.notified() => {}
                    () = sleep_until(wanted.unwrap_or_else(Instant::now)), if wanted.is_some() => {}
                }
                continue;
            }
            let (triggered, frame) = self.expose().await?;
            let frame = frame.ok_or_else(|| self.count_incomplete());
            self.shared.update(|feed| feed.publish_triggered(triggered, frame));
        }
    }

    /// Triggers the camera. Returns the time of that, and the frame unless it is incomplete.
    async fn expose(&mut self) -> Result<(std::time::Instant, Option<Frame>), CameraError> {
        let triggered = Instant::now();
        self.process.trigger().await;
        loop {
            let event = timeout_at(triggered + self.timeout, self.process.next()).await;
            match event.map_err(|_| CameraError::Down(NO_FRAME.to_owned()))?? {
                // A repeated command can trigger a camera twice.
                Event::Frame { frame, .. } if frame.arrived < triggered.into_std() => {}
                Event::Frame { frame, .. } => return Ok((triggered.into_std(), Some(frame))),
                Event::Incomplete => return Ok((triggered.into_std(), None)),
            }
        }
    }

    async fn free_run(&mut self) -> Result<Infallible, CameraError> {
        let (mut video, mut silence) = (Video::default(), CameraError::Down(NO_FRAME.to_owned()));
        let mut deadline = Instant::now() + self.timeout;
        loop {
            // A timeout never fires while frames are ready.
            let event =
                timeout_at(deadline, self.process.next()).await.ok().filter(|_| Instant::now() < deadline);
            let Some(event) = event else { return Err(silence) };
            let Event::Frame { frame, timestamp, .. } = event? else {
                silence = self.count_incomplete();
                continue;
            };
            let info = FrameInfo { timestamp: timestamp.as_secs_f64(), is_key: true, fault: None };
            match video.judge(info, frame.arrived) {
                Err(_) if video.needs_restart() => return Err(CameraError::Lagging),
                Err(error) => self.shared.update(|feed| feed.drop_frame(error)),
                Ok(arrived) => {
                    if !self.shared.update(|feed| feed.publish(Frame { arrived, ..frame })) {
                        silence = CameraError::Frozen;
                        continue;
                    }
                }
            }
            (deadline, silence) = (Instant::now() + self.timeout, CameraError::Stalled);
        }
    }

    async fn per_part(&mut self) -> Result<Infallible, CameraError> {
        self.shared.update(crate::feed::Feed::recover);
        loop {
            let image = match self.process.next().await? {
                Event::Frame { frame, lost, .. } => {
                    if lost > 0 {
                        self.shared.feed().count_lost(lost, &self.remedy, Instant::now().into_std());
                    }
                    PartImage { lost, ..frame.into() }
                }
                Event::Incomplete => PartImage {
                    arrived: Instant::now().into_std(),
                    lost: 0,
                    frame: Err(self.count_incomplete()),
                },
            };
            self.shared.update(|feed| feed.publish_part(image));
            self.shared.delivered.notify_one();
        }
    }

    fn count_incomplete(&self) -> CameraError {
        self.shared.feed().count_lost(1, &self.remedy, Instant::now().into_std());
        CameraError::Incomplete(self.remedy.clone())
    }
}
