//! Tells which decoded video frames show the scene, and when they showed it. Pure state.

mod damage;
mod lag;

use std::time::Instant;

use self::{damage::Damage, lag::Lag};
use crate::error::CameraError;

/// What the decoder knows of a frame.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FrameInfo {
    /// By the camera's clock, in seconds.
    pub(crate) timestamp: f64,
    pub(crate) is_key: bool,
    /// What the decoder complained of.
    pub(crate) fault: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Video {
    damage: Damage,
    lag: Lag,
}

impl Video {
    /// Returns when the frame would have arrived without any backlog.
    ///
    /// # Errors
    /// Why it must not be inspected.
    pub(crate) fn judge(&mut self, info: FrameInfo, arrived: Instant) -> Result<Instant, CameraError> {
        let lag = self.lag.observe(info.timestamp, arrived);
        let damage = self.damage.observe(info);
        let lag = lag?;
        damage?;
        arrived.checked_sub(lag).ok_or(CameraError::Lagging)
    }

    /// Whether only a new connection, which has no backlog, can help.
    pub(crate) fn needs_restart(&self) -> bool {
        self.lag.persists()
    }
}
