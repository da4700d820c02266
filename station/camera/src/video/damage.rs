//! Tells which frames build on one that was lost or damaged: they can go on showing an earlier part. Pure state.

use std::collections::VecDeque;

use super::FrameInfo;
use crate::error::CameraError;

/// Frame intervals from which the usual one is taken.
const INTERVALS: usize = 32;

/// An interval is usual if more than one in this many is as long. A camera that makes 25 frames out of its sensor's 30
/// skips every sixth, and loses nothing.
const USUAL_ONE_IN: usize = 8;

/// Usual intervals that make a gap: halfway to the two that one lost frame leaves.
const GAP_INTERVALS: f64 = 1.5;

#[derive(Debug)]
pub(super) struct Damage {
    /// Why frames are unusable until the next key frame.
    cause: Option<String>,
    last: Option<f64>,
    intervals: VecDeque<f64>,
    /// Since the last key frame. The first intervals of a stream can only be judged by later ones.
    longest: f64,
}

impl Default for Damage {
    fn default() -> Self {
        let cause = Some("the stream has just started".to_owned());
        Self { cause, last: None, intervals: VecDeque::new(), longest: 0.0 }
    }
}

impl Damage {
    pub(super) fn observe(
        &mut self,
        FrameInfo { timestamp, is_key, fault }: FrameInfo,
    ) -> Result<(), CameraError> {
        if let Some(interval) =
            self.last.replace(timestamp).map(|last| timestamp - last).filter(|it| *it > 0.0)
        {
            if self.intervals.len() == INTERVALS {
                self.intervals.pop_front();
            }
            self.intervals.push_back(interval);
            self.longest = self.longest.max(interval);
        }
        if is_key {
            (self.cause, self.longest) = (None, 0.0);
        }
        if self.cause.is_none() {
            // H.264's decoder reports nothing about frames that never came.
            self.cause = fault.or_else(|| self.has_gap().then(|| "frames were lost".to_owned()));
        }
        self.cause.clone().map_or(Ok(()), |cause| Err(CameraError::Damaged(cause)))
    }

    fn has_gap(&self) -> bool {
        let mut intervals = Vec::from(self.intervals.clone());
        intervals.sort_by(|one, other| other.total_cmp(one));
        let usual = intervals.get((intervals.len() / USUAL_ONE_IN).max(1));
        usual.is_some_and(|usual| self.longest > usual * GAP_INTERVALS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The frames that are dropped. Each is a tick of the sensor, and every 50th is a key frame.
    fn dropped(ticks: impl Iterator<Item = u32>, faulty: &[u32]) -> Vec<u32> {
        let mut damage = Damage::default();
        let info = |tick: u32| FrameInfo {
            timestamp: f64::from(tick) * 0.04,
            is_key: tick.is_multiple_of(50),
            fault: faulty.contains(&tick).then(String::new),
        };
        ticks.filter(|tick| damage.observe(info(*tick)).is_err()).collect()
    }

    #[test]
    fn nothing_is_used_before_the_first_key_frame() {
        assert_eq!(dropped(47..120, &[]), [47, 48, 49]);
    }

    #[test]
    fn one_lost_frame_drops_all_up_to_the_next_key_frame() {
        assert_eq!(dropped((0..120).filter(|tick| *tick != 46), &[]), [47, 48, 49]);
        assert_eq!(dropped((0..120).filter(|tick| *tick != 49), &[]), [0; 0]);
        assert_eq!(dropped((0..120).filter(|tick| *tick != 50), &[]), Vec::from_iter(51..100));
    }

    #[test]
    fn loss_right_after_the_start_is_found_by_the_next_frame() {
        assert_eq!(dropped((0..60).filter(|tick| *tick != 1), &[]), Vec::from_iter(3..50));
    }

    #[test]
    fn faulty_key_frame_repairs_nothing() {
        assert_eq!(dropped(0..120, &[48, 50]), Vec::from_iter(48..100));
    }

    #[test]
    fn camera_that_skips_frames_regularly_loses_none() {
        assert!(dropped((0..900).filter(|tick| tick % 6 != 5), &[]).last() < Some(&50));
    }

    #[test]
    fn camera_that_slows_down_is_usable_from_the_next_key_frame() {
        assert_eq!(dropped((0..80).chain((80..900).step_by(2)), &[]).last(), Some(&98));
    }
}
