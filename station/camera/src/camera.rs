//! The handle of a running camera.

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
    time::Instant,
};

use tokio::sync::oneshot;

use crate::{
    config::CameraConfig, driver, error::CameraError, feed::Health, frame::Frame, shared_feed::Shared,
};

/// A handle to a running camera. Dropping the last one stops the camera and kills its child process.
#[derive(Clone, Debug)]
pub struct Camera {
    shared: Arc<Shared>,
    _worker: Arc<Worker>,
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
