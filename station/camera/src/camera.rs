//! The handle of a running camera.

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
    time::Instant,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{
    config::CameraConfig,
    driver,
    error::CameraError,
    feed::Health,
    frame::{Frame, PartImage},
    shared_feed::Shared,
};

/// A handle to a running camera. Dropping the last one stops the camera and kills its child process.
#[derive(Clone, Debug)]
pub struct Camera {
    shared: Arc<Shared>,
    worker: Arc<Worker>,
}

impl Camera {
    /// Starts draining the camera on a thread of its own. Failures show in [`Self::health`].
    #[must_use]
    pub fn start(station: &str, config: CameraConfig) -> Self {
        Self::spawn(Shared::new(station, &config, false), config)
    }

    /// The same for either member of a station with a standby, from a `config` without a
    /// [problem](CameraConfig::standby_problem). It is inactive until [`Self::set_active`].
    ///
    /// Its health then tells whether it could deliver, and shows a lost cable within about a second.
    #[must_use]
    pub fn start_paired(station: &str, config: CameraConfig) -> Self {
        Self::spawn(Shared::new(station, &config, true), config)
    }

    /// Tells a [paired](Self::start_paired) camera whether this member inspects. It returns at once.
    ///
    /// An inactive member releases a GigE camera. One that waits for the other member to do so stays healthy.
    pub fn set_active(&self, is_active: bool) {
        self.shared.set_active(is_active);
    }

    /// Whether it is active, and a part would get its image now. A GigE camera is healthy before that.
    #[must_use]
    pub fn is_delivering(&self) -> bool {
        self.shared.is_delivering()
    }

    fn spawn(shared: Shared, config: CameraConfig) -> Self {
        let shared = Arc::new(shared);
        let (stop, stopped) = oneshot::channel();
        let for_thread = Arc::clone(&shared);
        let thread = thread::Builder::new()
            .name("camera".to_owned())
            .spawn(move || {
                driver::run(&config, &for_thread, stopped);
                for_thread.released.notify_one();
            })
            .inspect_err(|error| shared.fail(CameraError::down(format!("cannot start a thread: {error}"))));
        let stop = Mutex::new(thread.is_ok().then_some(stop));
        Self { shared, worker: Arc::new(Worker { stop, thread: thread.ok() }) }
    }

    /// Stops the camera for all handles, and waits until it is free for another program.
    pub async fn stop(&self) {
        if self.worker.signal_stop() {
            self.shared.released.notified().await;
        }
    }

    /// Waits for the first image that begins to arrive at or after `after`, which may lie in the future. Cancel safe.
    ///
    /// A per-part camera's images go to [`Self::next_part`], so for it this only ever ends with an error.
    ///
    /// # Errors
    /// The camera does not deliver now, or stops delivering before that image.
    pub async fn frame_after(&self, after: Instant) -> Result<Frame, CameraError> {
        self.shared.request(after).await.unwrap_or_else(|_| Err(CameraError::down("it was stopped")))
    }

    /// Waits for the next image of a per-part camera. Cancel safe.
    pub async fn next_part(&self) -> PartImage {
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

    /// The last image that the camera has sent anyway, and its number. It asks the camera for nothing.
    #[must_use]
    pub fn latest(&self) -> Option<(u64, Frame)> {
        self.shared.feed().latest()
    }

    /// The width and the height of a GenICam camera's images, which are known before the first one.
    #[must_use]
    pub fn image_size(&self) -> Option<[u32; 2]> {
        self.shared.feed().size
    }

    /// Returns its state now.
    #[must_use]
    pub fn health(&self) -> Health {
        self.shared.health()
    }
}

#[derive(Debug)]
struct Worker {
    stop: Mutex<Option<oneshot::Sender<()>>>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// Returns whether the thread had not been told before.
    fn signal_stop(&self) -> bool {
        self.stop.lock().take().is_some()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.signal_stop();
        // The process may exit next, and the child must have ended by then.
        drop(self.thread.take().map(JoinHandle::join));
    }
}
