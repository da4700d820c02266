//! Tells when the frames of a camera in free run showed the scene. Pure state.

use std::time::{Duration, Instant};

use crate::{
    error::CameraError,
    video::{FrameInfo, Video},
};

/// A camera's clock that is this many times too slow has the wrong unit: some count microseconds as nanoseconds.
const WRONG_UNIT_FACTOR: u32 = 300;

/// Frames before that is decided. With fewer, a pause of this machine looks the same.
const FRAMES_MIN: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct FreeRun {
    pub(super) video: Video,
    /// The timestamp and the arrival of the first frame.
    first: Option<(Duration, Instant)>,
    frames: u32,
    ignores_timestamps: bool,
}

impl FreeRun {
    /// As [`Video::judge`].
    pub(super) fn judge(&mut self, timestamp: Duration, arrived: Instant) -> Result<Instant, CameraError> {
        let (first_timestamp, first_arrived) = *self.first.get_or_insert((timestamp, arrived));
        let elapsed = arrived.saturating_duration_since(first_arrived);
        self.frames = self.frames.saturating_add(1);
        let time = if self.ignores_timestamps { elapsed } else { timestamp };
        let info = FrameInfo { timestamp: time.as_secs_f64(), is_key: true, fault: None };
        let judged = self.video.judge(info, arrived);
        if judged == Err(CameraError::Lagging)
            && self.frames >= FRAMES_MIN
            && timestamp.abs_diff(first_timestamp) < elapsed / WRONG_UNIT_FACTOR
        {
            (self.video, self.ignores_timestamps) = (Video::default(), true);
            return Err(CameraError::Starting);
        }
        judged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the frame after 3 s is usable, if the camera's clock has this pace.
    fn is_usable(pace: f64) -> bool {
        let (mut stream, start) = (FreeRun::default(), tokio::time::Instant::now().into_std());
        let mut is_usable = false;
        for time in (0..=30).map(|frame| Duration::from_millis(100 * frame)) {
            is_usable = stream.judge(Duration::from_secs(70) + time.mul_f64(pace), start + time).is_ok();
        }
        is_usable
    }

    #[test]
    fn clock_with_the_wrong_unit_is_ignored_but_a_lag_is_not() {
        assert_eq!([1.0, 0.001, 0.0, 0.5].map(is_usable), [true, true, true, false]);
    }
}
