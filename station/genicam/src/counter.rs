//! Finds lost frames in the gaps of a camera's frame counter. Pure state.

/// The last id of GigE Vision 1, which is followed by 1. Other cameras count in 64 bits.
const SHORT_ID_MAX: u64 = 65_535;

/// Longest gap across the wrap. Any other step backwards is a counter that has started again.
const WRAPPED_GAP_MAX: u64 = 1000;

#[derive(Debug, Default)]
pub(crate) struct FrameCounter {
    last_id: Option<u64>,
    /// The incomplete frames since then.
    incomplete: u64,
}

impl FrameCounter {
    /// Counts an incomplete frame. Its id is of no use: without its first packet, a buffer keeps an earlier frame's.
    pub(crate) fn incomplete(&mut self) {
        self.incomplete += 1;
    }

    /// Counts a complete frame, and returns how many before it were not seen at all.
    pub(crate) fn complete(&mut self, id: u64) -> u64 {
        let gap = match self.last_id.replace(id) {
            Some(last) if last < id => id - last - 1,
            Some(last) => SHORT_ID_MAX
                .checked_sub(last)
                .map(|before_wrap| before_wrap + id.saturating_sub(1))
                .filter(|gap| *gap <= WRAPPED_GAP_MAX)
                .unwrap_or(0),
            None => 0,
        };
        gap.saturating_sub(std::mem::take(&mut self.incomplete))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(ids: [u64; 2], incomplete: u64) -> u64 {
        let mut counter = FrameCounter::default();
        assert_eq!(counter.complete(ids[0]), 0);
        (0..incomplete).for_each(|_| counter.incomplete());
        counter.complete(ids[1])
    }

    #[test]
    fn wrap_and_restart_are_no_gap() {
        for ids in [[7, 8], [65_535, 1], [65_535, 0], [65_535, 65_536], [400, 1], [70_000, 1]] {
            assert_eq!(lost(ids, 0), 0, "{ids:?}");
        }
    }

    #[test]
    fn gap_counts_the_frames_that_were_not_seen() {
        assert_eq!([lost([7, 10], 0), lost([65_534, 2], 0), lost([65_535, 2], 0)], [2, 2, 1]);
        assert_eq!([lost([7, 10], 1), lost([7, 10], 2), lost([7, 8], 1)], [1, 0, 0]);
    }
}
