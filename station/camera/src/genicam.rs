//! A GigE Vision or USB3 Vision camera: decides which of the frames from its process a part may use.

mod free_run;
mod host_name;
mod process;
mod settings;
mod software;

use std::{convert::Infallible, net::IpAddr, time::Duration};

use lineside_station_genicam::{Settings, Trigger};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

pub(crate) use self::settings::{SCHEME, problem, settings};
use self::{
    free_run::FreeRun,
    process::{Event, Process},
    software::{Exposure, Link as _, SoftwareTrigger},
};
use crate::{
    error::CameraError,
    feed::Feed,
    frame::{Frame, PartImage},
    shared_feed::Shared,
};

const NO_FRAME: &str = "it responds, but no frame arrives within camera_timeout; let its UDP packets through the \
                        firewall, and check the exposure time";

const RETESTING: &str =
    "it has sent a frame that no trigger asked for, and its trigger is being tested again";

/// For how long after its start a camera may ignore its trigger wire.
const ARMING: Duration = Duration::from_millis(200);

/// Time between two triggers without a part while frames are incomplete, so that `status` shows when that ends.
const RETEST_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the camera until it fails.
pub(crate) async fn read(
    settings: &Settings,
    timeout: Duration,
    shared: &Shared,
) -> Result<Infallible, CameraError> {
    let connect = async |address: Option<IpAddr>| {
        let id = address.map_or_else(|| settings.id.clone(), |address| address.to_string());
        let Err(error) = run(&Settings { id, ..settings.clone() }, timeout, shared).await;
        error
    };
    Err(host_name::connect_or_look_up(connect, host_name::address(&settings.id), |error| shared.fail(error))
        .await)
}

/// Runs the camera's process until it fails, and then releases the camera.
async fn run(settings: &Settings, timeout: Duration, shared: &Shared) -> Result<Infallible, CameraError> {
    let mut process = Process::spawn(settings, shared).await?;
    let (remedy, size) = process.started().await?;
    shared.feed().size = Some(size);
    let mut session = Session { process, remedy, timeout, shared };
    let Err(error) = match settings.trigger {
        Trigger::Software => session.on_request().await,
        Trigger::FreeRun => session.free_run().await,
        Trigger::Wired(_) => session.per_part().await,
    };
    // The release can take a while, and no trigger is to wait for it.
    shared.fail(error.clone());
    Err(error)
}

struct Session<'a> {
    process: Process<'a>,
    /// What to do about incomplete frames.
    remedy: String,
    timeout: Duration,
    shared: &'a Shared,
}

impl Session<'_> {
    /// Triggers one frame for each request. Only one is ever under way, so a late frame cannot be taken for the next.
    async fn on_request(&mut self) -> Result<Infallible, CameraError> {
        let (shared, remedy) = (self.shared, self.remedy.as_str());
        let mut camera = SoftwareTrigger::new(&mut self.process, self.timeout);
        let is_complete = camera.test().await?;
        shared.update(|feed| {
            feed.recover();
            feed.unusable = (!is_complete).then(|| CameraError::Incomplete(remedy.to_owned()));
        });
        let mut retest = Instant::now() + RETEST_INTERVAL;
        loop {
            let requested = shared.feed().next_request().map(Instant::from_std);
            let is_unusable = shared.feed().unusable.is_some();
            let wanted = requested.or(is_unusable.then_some(retest));
            if wanted.is_none_or(|wanted| Instant::now() < wanted) {
                tokio::select! {
                    frame = camera.unrequested_frame() => frame?,
                    () = shared.requested.notified() => continue,
                    () = sleep_until(wanted.unwrap_or_else(Instant::now)), if wanted.is_some() => continue,
                }
            } else {
                let triggered = Instant::now().into_std();
                if let Exposure::Own(frame) = camera.expose().await? {
                    retest = Instant::now() + RETEST_INTERVAL;
                    if requested.is_some() {
                        let frame = frame
                            .ok_or_else(|| shared.feed().count_incomplete(remedy, Instant::now().into_std()));
                        shared.update(|feed| feed.publish_triggered(triggered, frame));
                    } else if frame.is_some() {
                        shared.feed().clear_incomplete();
                    }
                    continue;
                }
            }
            // No part waits for the test: an exposure after it could show a later part.
            shared.update(|feed| feed.drop_frame(CameraError::down(RETESTING)));
            camera.test_again().await?;
            shared.update(Feed::recover);
        }
    }

    async fn free_run(&mut self) -> Result<Infallible, CameraError> {
        let (mut stream, mut silence) = (FreeRun::default(), CameraError::down(NO_FRAME));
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
            match stream.judge(timestamp, frame.arrived) {
                Err(error) if stream.video.needs_restart() => return Err(error),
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
        sleep(ARMING).await;
        self.shared.update(Feed::recover);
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
                Event::Rejected(_) => continue,
            };
            self.shared.update(|feed| feed.publish_part(image));
            self.shared.delivered.notify_one();
        }
    }

    fn count_incomplete(&self) -> CameraError {
        self.shared.feed().count_incomplete(&self.remedy, Instant::now().into_std())
    }
}
