//! Tells when the frames of a camera in free run showed the scene. Pure state.

use std::time::{Duration, Instant};

use crate::{
    DownCause,
    error::CameraError,
    video::{FrameInfo, Video},
};

/// A camera's clock that is this many times too slow has the wrong unit: some count microseconds as nanoseconds.
const WRONG_UNIT_FACTOR: u32 = 300;

/// The pace of a sound clock, as seen through a queue. These cameras hold only a few frames, so no lag grows faster.
const SOUND_PACE: std::ops::Range<f64> = 0.9..1.1;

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
        let pace = timestamp.abs_diff(first_timestamp).div_duration_f64(elapsed);
        let is_clock_wrong =
            !self.ignores_timestamps && self.frames >= FRAMES_MIN && !SOUND_PACE.contains(&pace);
        match judged {
            Err(error) if error != CameraError::Lagging && !self.video.needs_restart() => Err(error),
            Err(_) if is_clock_wrong => {
                Err(CameraError::Down(DownCause::WrongClock, CameraError::WRONG_CLOCK.to_owned()))
            }
            Err(_) => Err(CameraError::Lagging),
            Ok(exposed) => Ok(exposed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Why the frame after 7 s is unusable, if the camera's clock has this pace.
    fn error_at(pace: f64) -> Option<CameraError> {
        let (mut stream, start) = (FreeRun::default(), tokio::time::Instant::now().into_std());
        let mut error = None;
        for time in (0..=70).map(|frame| Duration::from_millis(100 * frame)) {
            error = stream.judge(Duration::from_secs(70) + time.mul_f64(pace), start + time).err();
        }
        error
    }

    #[test]
    fn clock_with_the_wrong_unit_is_ignored_but_a_lag_is_not() {
        assert_eq!([1.0, 0.001, 0.0, 0.91].map(error_at), [None, None, None, Some(CameraError::Lagging)]);
    }

    #[test]
    fn clock_with_the_wrong_speed_is_named() {
        for pace in [0.1, 0.5, 8.0] {
            assert_eq!(
                error_at(pace),
                Some(CameraError::Down(DownCause::WrongClock, CameraError::WRONG_CLOCK.to_owned())),
                "{pace}"
            );
        }
    }
}
