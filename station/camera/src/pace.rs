//! Tells which images of a steady stream may be old. Pure state.
//!
//! When a network or a relay pauses, the images of that time wait in buffers and then arrive at once, showing earlier
//! parts. So after a pause, images are discarded for as long as it lasted: enough to catch up at twice the frame rate.

use std::time::{Duration, Instant};

/// Shortest gap that is a pause. Below it is the jitter of a busy machine, which the camera delay has to cover.
const PAUSE_MIN: Duration = Duration::from_millis(200);

/// Frame intervals that make a pause in a slow stream.
const PAUSE_INTERVALS: u32 = 3;

/// The average interval moves by one part in this many with each image.
const SMOOTHING: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// When the last image arrived, and from when images are current.
    last: Option<(Instant, Instant)>,
    interval: Option<Duration>,
}

impl Pace {
    /// Records an image, and returns whether it is current.
    pub(crate) fn is_current(&mut self, arrived: Instant) -> bool {
        // A stream begins with what the server or the decoder has kept.
        let (last, mut current_from) = self.last.unwrap_or((arrived, arrived + PAUSE_MIN));
        let gap = arrived.saturating_duration_since(last);
        if self.last.is_some() {
            let interval = self.interval.unwrap_or(gap);
            if gap > PAUSE_MIN.max(interval * PAUSE_INTERVALS) {
                current_from = current_from.max(arrived + gap);
            }
            self.interval = Some((interval * (SMOOTHING - 1) + gap) / SMOOTHING);
        }
        self.last = Some((arrived, current_from));
        arrived >= current_from
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discarded(arrivals: impl Iterator<Item = u64>) -> Vec<u64> {
        let (mut pace, start) = (Pace::default(), tokio::time::Instant::now().into_std());
        arrivals.filter(|ms| !pace.is_current(start + Duration::from_millis(*ms))).collect()
    }

    #[test]
    fn backlog_after_a_pause_is_discarded() {
        let arrivals = (0..=500).step_by(100).chain([900, 901, 902, 903]).chain((1000..2000).step_by(100));
        assert_eq!(discarded(arrivals), [0, 100, 900, 901, 902, 903, 1000, 1100, 1200]);
    }

    #[test]
    fn slow_stream_is_no_pause() {
        assert_eq!(discarded((0..9000).step_by(1000)), [0]);
    }

    #[test]
    fn stream_that_slows_down_is_current_again() {
        let arrivals = (0..1000).step_by(40).chain((2000..20_000).step_by(1000));
        assert!(discarded(arrivals).last() < Some(&7000));
    }
}
