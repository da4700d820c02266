//! Notices a camera that sends one image for each part, though its settings do not say so. Pure state.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Gaps between triggers that are looked at.
const GAPS: usize = 4;

/// Shortest mean gap that tells. Triggers that follow each other faster may as well take each frame of a stream.
const GAP_MIN: Duration = Duration::from_millis(200);

/// The last triggers, each with the number of images that the camera had sent by then.
#[derive(Debug, Default)]
pub(crate) struct Cadence(VecDeque<(Instant, u64)>);

impl Cadence {
    pub(crate) fn trigger(&mut self, images: u64, now: Instant) {
        if self.0.len() > GAPS {
            self.0.pop_front();
        }
        self.0.push_back((now, images));
    }

    pub(crate) fn is_per_part(&self) -> bool {
        let (Some((first, before)), Some((last, images))) = (self.0.front(), self.0.get(GAPS)) else {
            return false;
        };
        (images - before).abs_diff(GAPS as u64) <= 1 && *last - *first >= GAP_MIN * GAPS as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_image_for_each_of_several_slow_triggers_counts() {
        let is_per_part = |triggers: u64, gap_ms: u64, images: u64| {
            let (mut cadence, start) = (Cadence::default(), Instant::now());
            (0..triggers)
                .for_each(|at| cadence.trigger(at * images, start + Duration::from_millis(at * gap_ms)));
            cadence.is_per_part()
        };
        assert!(is_per_part(5, 1000, 1) && is_per_part(50, 200, 1));
        assert!(!is_per_part(4, 1000, 1) && !is_per_part(9, 40, 1));
        assert!(!is_per_part(9, 1000, 2) && !is_per_part(9, 1000, 0));
    }
}
