//! The feed behind a lock, shared by the camera's thread and its callers.

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tracing::{info, warn};

use crate::{
    config::{CameraConfig, CameraMode},
    error::CameraError,
    feed::{Feed, Health, Reply},
};

/// What the handles and the thread share.
#[derive(Debug)]
pub(crate) struct Shared {
    station: String,
    feed: Mutex<Feed>,
    /// Whether the station has a standby. Without one, it is always active.
    pub(crate) is_paired: bool,
    active: watch::Sender<bool>,
    /// Wakes a snapshot camera.
    pub(crate) requested: Notify,
    /// Tells a per-part camera that a trigger got no image.
    pub(crate) missed: Notify,
    /// Wakes the reader of a per-part camera's images.
    pub(crate) delivered: Notify,
    /// Tells that the thread has released the camera.
    pub(crate) released: Notify,
}

impl Shared {
    pub(crate) fn new(station: &str, config: &CameraConfig, is_paired: bool) -> Self {
        let mut feed = Feed::new(config.allow_frozen);
        feed.is_trigger = config.mode == CameraMode::Trigger;
        Self {
            station: station.to_owned(),
            feed: Mutex::new(feed),
            is_paired,
            active: watch::Sender::new(!is_paired),
            requested: Notify::new(),
            missed: Notify::new(),
            delivered: Notify::new(),
            released: Notify::new(),
        }
    }

    pub(crate) fn feed(&self) -> MutexGuard<'_, Feed> {
        self.feed.lock()
    }

    pub(crate) fn set_active(&self, is_active: bool) {
        if self.is_paired && self.is_active() != is_active {
            self.active.send_replace(is_active);
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        *self.active.borrow()
    }

    pub(crate) async fn until_active(&self, wanted: bool) {
        drop(self.active.subscribe().wait_for(|is_active| *is_active == wanted).await);
    }

    pub(crate) fn health(&self) -> Health {
        let feed = self.feed();
        let mut health = feed.health();
        // It fails no request: if the camera was only slow, the part still gets its image.
        if self.is_paired && feed.watchdog.is_overdue(Instant::now().into_std()) {
            health.error.get_or_insert(CameraError::Stalled);
        }
        health
    }

    pub(crate) fn is_delivering(&self) -> bool {
        let is_open = self.feed().error().is_none();
        is_open && self.is_active() && self.health().error.is_none()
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
            None if before.is_some() => info!(station = self.station, "camera is streaming"),
            Some(_) | None => {}
        }
        result
    }
}
