//! Tracks a model's single-core run time by input size, and whether wide runs are faster. Pure.
//!
//! Only the shortest time per size is kept, since any slowdown is interference from elsewhere on the machine.

use std::{collections::BTreeMap, time::Duration};

use lineside_node_runtime::measure::RunTime;

/// Shortest run that gains from more cores. Below it, waking their threads costs what they save.
pub(crate) const LONG_RUN: Duration = Duration::from_millis(2);

/// Consecutive wide runs that were no faster than one core, after which wide runs pause. Either the model's operators
/// do not parallelise, or other programs occupy the cores.
const LOSSES_MAX: u32 = 5;

/// Runs on one core before a wide run is tried again.
const PAUSE_RUNS: u32 = 50;

#[derive(Debug, Default)]
pub(super) struct RunTimes {
    /// The shortest run in each [`size_class`], of which there are 256.
    shortest: BTreeMap<u32, RunTime>,
    losses: u32,
    paused_runs: u32,
}

impl RunTimes {
    /// Returns a lower bound of the single-core run time: larger inputs take no less time than smaller ones.
    pub(super) fn at_least(&self, input_bytes: u64) -> Duration {
        self.nearest(input_bytes).map_or(Duration::ZERO, |known| known.took)
    }

    /// Whether the next run should be wide, on an idle node.
    pub(super) fn wants_wide(&mut self, input_bytes: u64) -> bool {
        if self.paused_runs > 0 {
            self.paused_runs -= 1;
            return false;
        }
        LONG_RUN <= self.at_least(input_bytes)
    }

    /// Records a run on one core.
    pub(super) fn ran(&mut self, run: RunTime) {
        let shortest = self.shortest.entry(size_class(run.input_bytes)).or_insert(run);
        if run.took < shortest.took {
            *shortest = run;
        }
    }

    /// Records a wide run, and estimates what it would have taken on one core.
    pub(super) fn ran_wide(&mut self, run: RunTime, threads: u32) -> Duration {
        let at_most = run.took.saturating_mul(threads);
        let Some(known) = self.nearest(run.input_bytes) else { return at_most };
        let is_same_size = size_class(known.input_bytes) == size_class(run.input_bytes);
        self.losses = if is_same_size && known.took <= run.took { self.losses + 1 } else { 0 };
        if self.losses == LOSSES_MAX {
            (self.losses, self.paused_runs) = (0, PAUSE_RUNS);
        }
        // The recorded time came from a busy machine, and no single-core run would follow to correct it.
        if at_most < known.took {
            self.ran(RunTime { took: at_most, ..run });
        }
        let scale = run.input_bytes.max(1) as f64 / known.input_bytes.max(1) as f64;
        Duration::try_from_secs_f64(known.took.as_secs_f64() * scale)
            .map_or(at_most, |scaled| scaled.clamp(run.took, at_most))
    }

    fn nearest(&self, input_bytes: u64) -> Option<RunTime> {
        self.shortest.range(..=size_class(input_bytes)).next_back().map(|(_, known)| *known)
    }
}

/// Four classes for each doubling, so that the runs of one class differ by at most a quarter.
fn size_class(bytes: u64) -> u32 {
    let bytes = bytes.max(4);
    let exponent = bytes.ilog2();
    4 * exponent + (bytes >> (exponent - 2) & 3) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(input_bytes: u64, ms: f64) -> RunTime {
        RunTime { input_bytes, took: Duration::from_secs_f64(ms / 1000.0) }
    }

    fn knowing(runs: &[RunTime]) -> RunTimes {
        let mut times = RunTimes::default();
        runs.iter().for_each(|run| times.ran(*run));
        times
    }

    #[test]
    fn only_sizes_known_to_be_long_run_wide() {
        let mut times = knowing(&[run(1000, 0.5), run(8000, 4.0)]);
        assert_eq!(
            [10, 1000, 4000, 8000, 1 << 40].map(|bytes| times.wants_wide(bytes)),
            [false, false, false, true, true]
        );
    }

    #[test]
    fn one_disturbed_run_does_not_make_a_short_model_long() {
        assert!(!knowing(&[run(32, 0.01), run(32, 30.0)]).wants_wide(32));

        let mut times = knowing(&[run(32, 30.0)]);
        assert!(times.wants_wide(32));
        times.ran_wide(run(32, 0.1), 4);
        assert!(!times.wants_wide(32));
    }

    #[test]
    fn wide_runs_that_gain_nothing_pause_and_are_tried_again() {
        let mut times = knowing(&[run(1000, 10.0)]);
        for ms in [11.0, 11.0, 11.0, 11.0, 6.0, 11.0, 11.0, 11.0, 11.0, 11.0] {
            assert!(times.wants_wide(1000));
            times.ran_wide(run(1000, ms), 2);
        }
        assert!((0..PAUSE_RUNS).all(|_| !times.wants_wide(1000)));
        assert!(times.wants_wide(1000));
    }

    #[test]
    fn a_larger_input_is_not_judged_by_the_time_of_a_smaller_one() {
        let mut times = knowing(&[run(1000, 10.0)]);
        for _ in 0..2 * LOSSES_MAX {
            assert!(times.wants_wide(4000));
            assert_eq!(times.ran_wide(run(4000, 12.0), 8).as_millis(), 40);
        }
    }
}
