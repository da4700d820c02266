//! Decides when a session gives memory back.
//!
//! ONNX Runtime keeps what a run took, so that the next run need not ask the system again. After a single large picture among
//! small ones a session would keep all of that for as long as it lives. So a run that is much larger than those of late gives
//! back what it took, and so does the run behind it, since the first one's outputs were still in use then.
//!
//! Pure state: it is told the bytes of each run's inputs, by which the memory of a run goes.

/// Runs that say what is usual. At the end of a second such window the first is forgotten.
const WINDOW_RUNS: u32 = 64;

/// How many times the usual is large. Batches of one, two and four rows follow each other when a model is measured.
const LARGE: u64 = 2;

/// What a run does to the memory that its session keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// It is larger than all since memory was given back.
    Grows,
    /// It gives back what is free at its end.
    Shrinks,
}

/// What a session's runs of late were like.
#[derive(Debug, Default)]
pub(super) struct ArenaUse {
    /// Bytes of the largest run of this window, and of the one before.
    largest: [u64; 2],
    /// Runs of this window.
    runs: u32,
    /// Bytes of the largest run since memory was given back.
    kept: u64,
    /// The last run was large, and its outputs were in use when it gave memory back.
    follows_large: bool,
}

impl ArenaUse {
    /// What the next run, with so many bytes, does to the memory that is kept.
    pub(super) fn run(&mut self, bytes: u64) -> Effect {
        let usual = self.largest[0].max(self.largest[1]);
        let is_large = usual != 0 && usual.saturating_mul(LARGE) < bytes;
        // Several large runs in a row are usual, until they are long enough ago.
        let is_outgrown = usual.max(bytes).saturating_mul(LARGE) < self.kept;
        let shrinks = is_large || is_outgrown || self.follows_large;
        let effect = match shrinks {
            true => Effect::Shrinks,
            // What the first run takes is known from the model's trial.
            false if self.kept != 0 && self.kept < bytes => Effect::Grows,
            false => Effect::None,
        };
        self.kept = if shrinks { bytes } else { self.kept.max(bytes) };
        self.follows_large = is_large;
        if self.runs == WINDOW_RUNS {
            self.largest = [0, self.largest[0]];
            self.runs = 0;
        }
        self.largest[0] = self.largest[0].max(bytes);
        self.runs += 1;
        effect
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of these runs give memory back, by their places.
    fn shrinking(runs: impl IntoIterator<Item = u64>) -> Vec<usize> {
        let mut arena = ArenaUse::default();
        let runs = runs.into_iter().enumerate();
        runs.filter(|(_, bytes)| arena.run(*bytes) == Effect::Shrinks).map(|(at, _)| at).collect()
    }

    #[test]
    fn runs_of_a_kind_keep_their_memory() {
        assert!(shrinking([100; 1000]).is_empty());
        assert!(shrinking([1, 2, 4, 8, 16, 1, 16].repeat(100)).is_empty());
    }

    #[test]
    fn a_run_larger_than_all_before_it_takes_more_memory() {
        let mut arena = ArenaUse::default();
        let effects = [100, 150, 150, 100, 200].map(|bytes| arena.run(bytes));
        assert_eq!(effects, [Effect::None, Effect::Grows, Effect::None, Effect::None, Effect::Grows]);
    }

    #[test]
    fn a_single_large_run_gives_back_what_it_took_and_the_next_what_its_outputs_took() {
        let mut runs = vec![100; 500];
        runs[70] = 1000;
        assert_eq!(shrinking(runs), [70, 71]);
    }

    #[test]
    fn large_runs_in_a_row_keep_their_memory_until_they_are_long_ago() {
        let shift = [vec![100; 10], vec![1000; 300], vec![100; 500]].concat();
        let shrinks = shrinking(shift);
        assert_eq!(shrinks[..2], [10, 11]);
        assert_eq!(shrinks.len(), 3, "{shrinks:?}");
        assert!((310..310 + 2 * WINDOW_RUNS as usize).contains(&shrinks[2]), "{shrinks:?}");
    }
}
