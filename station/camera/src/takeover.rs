//! A GigE Vision camera of two members. Only one can control it, so the other only checks that it responds.

use std::{mem, time::Duration};

use lineside_station_genicam::{Role, Settings};
use tokio::time::{Instant, sleep};

use crate::{DownCause, error::CameraError, genicam, retry::Backoff, shared_feed::Shared};

/// For how long after an activation the other member may still control the camera. If that member is gone, the camera
/// frees itself after its heartbeat timeout, mostly 3 s.
const TAKEOVER_MAX: Duration = Duration::from_secs(12);
const TAKEOVER_RETRY: Duration = Duration::from_millis(50);

/// For how long a camera that has delivered until its release counts as available. A discovery takes a second.
const FIRST_CHECK_MAX: Duration = Duration::from_secs(3);
const CHECK_RETRY: Duration = Duration::from_secs(1);

/// For how long a standby reports a fault that no check can see, such as a rejected setting or lost packets. If both
/// members have it, they would otherwise take turns without pause.
const FAULT_HOLD: Duration = Duration::from_secs(60);

/// Checks and controls the camera in turn. It never ends.
pub(crate) async fn run(settings: &Settings, timeout: Duration, shared: &Shared) {
    let mut fault = None;
    loop {
        tokio::select! {
            biased;
            () = shared.until_active(true) => {}
            () = check(settings, timeout, fault.take(), shared) => {}
        }
        // The end of `control` releases the camera.
        tokio::select! {
            biased;
            () = shared.until_active(false) => {}
            () = control(settings, timeout, &mut fault, shared) => {}
        }
        fault = deactivate(fault, shared);
    }
}

async fn check(settings: &Settings, timeout: Duration, fault: Option<CameraError>, shared: &Shared) {
    if let Some(fault) = fault {
        shared.fail(fault);
        sleep(FAULT_HOLD).await;
    }
    let settings = Settings { role: Role::Standby, ..settings.clone() };
    loop {
        let Err(error) = genicam::read(&settings, timeout, shared).await;
        shared.feed().address = None;
        shared.fail(error);
        sleep(CHECK_RETRY).await;
    }
}

/// Sets `fault` if the last connection has reached the camera, but has never delivered.
async fn control(settings: &Settings, timeout: Duration, fault: &mut Option<CameraError>, shared: &Shared) {
    let (mut backoff, mut takeover_end) = (Backoff::default(), Instant::now() + TAKEOVER_MAX);
    shared.feed().watchdog.set_due(takeover_end.into_std());
    // It saves a discovery. After a failure, it may be another camera's.
    let mut address = shared.feed().address.take();
    loop {
        let id = address.map_or_else(|| settings.id.clone(), |address| address.to_string());
        let settings = Settings { id, role: Role::Active, ..settings.clone() };
        let Err(error) = genicam::read(&settings, timeout, shared).await;
        if matches!(error, CameraError::Down(DownCause::Taken, _)) && Instant::now() < takeover_end {
            sleep(TAKEOVER_RETRY).await;
            continue;
        }
        (address, takeover_end) = (None, Instant::now());
        let has_delivered = mem::take(&mut shared.feed().has_delivered);
        if has_delivered {
            backoff.succeed();
        }
        *fault = (!has_delivered && !matches!(error, CameraError::Down(DownCause::NotOpened, _)))
            .then(|| error.clone());
        shared.fail(error);
        sleep(backoff.after_failure()).await;
        shared.feed().restarts += 1;
    }
}

/// Ends all requests, and returns the fault that no check can see, if there still is one.
fn deactivate(fault: Option<CameraError>, shared: &Shared) -> Option<CameraError> {
    match shared.health().error {
        Some(error) => shared.feed().fail(error),
        None => shared.feed().stand_by(),
    }
    let mut feed = shared.feed();
    feed.watchdog.set_due((Instant::now() + FIRST_CHECK_MAX).into_std());
    feed.parts.clear();
    let has_delivered = mem::take(&mut feed.has_delivered);
    feed.unusable.take().or(fault.filter(|_| !has_delivered))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CameraConfig;

    fn delivering() -> Shared {
        let shared = Shared::new("press", &CameraConfig::default(), true);
        shared.set_active(true);
        shared.feed().recover();
        assert!(shared.is_delivering());
        shared
    }

    #[tokio::test(start_paused = true)]
    async fn released_camera_gives_no_image_and_is_healthy_until_its_check_is_overdue() {
        let shared = delivering();
        let reply = shared.request(Instant::now().into_std());
        assert_eq!(deactivate(Some(CameraError::Frozen), &shared), None, "it has delivered since");
        assert_eq!(reply.await.unwrap().unwrap_err(), CameraError::Starting);
        assert_eq!((shared.health().error, shared.is_delivering()), (None, false));
        sleep(FIRST_CHECK_MAX * 2).await;
        assert_eq!(shared.health().error, Some(CameraError::Stalled));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_fault_that_no_check_can_see_outlasts_the_release() {
        let (shared, cable) = (delivering(), CameraError::down("check its cable"));
        shared.fail(cable.clone());
        assert_eq!((deactivate(None, &shared), shared.health().error), (None, Some(cable)));

        let rejected = Some(CameraError::down("it rejects camera_gain"));
        assert_eq!(deactivate(rejected.clone(), &shared), rejected);

        let (shared, incomplete) = (delivering(), Some(CameraError::Incomplete(String::new())));
        shared.feed().unusable = incomplete.clone();
        assert_eq!((deactivate(None, &shared), shared.health().error), (incomplete.clone(), incomplete));
    }
}
