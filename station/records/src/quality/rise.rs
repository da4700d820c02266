//! Detects a rise of the NOK share, by a Bernoulli CUSUM (Page, 1954). Pure.
//!
//! Each part adds its log-likelihood ratio of "the share has jumped" against "it is as usual" to a sum that never falls
//! below zero. Parts join the baseline only when that sum is back at zero, so a bad run never becomes the usual share.
//! During an alarm the same test runs the other way round.

use serde::{Deserialize, Serialize};

use crate::quality::share::{EVIDENCE_MIN, Share};

/// Parts that the baseline remembers. It follows a drift that is slower than this.
const BASELINE_PARTS: f64 = 10_000.0;

/// Parts that make the present share in a warning.
const RECENT_PARTS: f64 = 100.0;

/// Parts from which a baseline is worth naming.
const NAMED_PARTS_MIN: f64 = 50.0;

/// The lowest share that is taken as usual: even the best line has a handful of bad parts in a row.
const USUAL_MIN: f64 = 0.02;

/// The highest share that is taken as usual unless a setting accepts more, and so the share without a baseline.
const USUAL_MAX: f64 = 0.5;

/// A jump multiplies the odds of a NOK by this.
const JUMP_ODDS: f64 = 3.0;

/// The log-likelihood ratio that ends an alarm. Lower than for its start: a wrong end is corrected by the next parts.
const RECOVERY_EVIDENCE: f64 = 8.0;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rise {
    baseline: Share,
    /// The parts since `evidence` left zero; during an alarm, the latest parts.
    suspects: Share,
    /// For a jump; during an alarm, for the recovery.
    evidence: f64,
    is_alarm: bool,
}

impl Rise {
    /// Takes a part. Shares up to `accepted` are never a jump. Without `learns`, the baseline stays as it is.
    pub(crate) fn add(&mut self, is_nok: bool, accepted: f64, learns: bool) {
        if accepted >= 1.0 {
            return self.end_alarm();
        }
        let ratio = self.log_likelihood_ratio(is_nok, accepted);
        if self.is_alarm {
            self.suspects.add(Share::of_one(is_nok), RECENT_PARTS);
            self.evidence = (self.evidence - ratio).max(0.0);
            if self.evidence >= RECOVERY_EVIDENCE {
                self.end_alarm();
            }
            return;
        }
        self.suspects.add(Share::of_one(is_nok), BASELINE_PARTS);
        self.evidence += ratio;
        if self.evidence >= EVIDENCE_MIN {
            (self.is_alarm, self.evidence) = (true, 0.0);
        } else if self.evidence <= 0.0 {
            let cleared = std::mem::take(&mut self.suspects);
            self.evidence = 0.0;
            if learns {
                self.baseline.add(cleared, BASELINE_PARTS);
            }
        }
    }

    /// Forgets all but the baseline.
    pub(crate) fn end_alarm(&mut self) {
        *self = Self { baseline: self.baseline, ..Self::default() };
    }

    /// During an alarm: the usual share, if enough parts have shown one, and the present share.
    pub(crate) fn alarm(&self) -> Option<(Option<f64>, f64)> {
        let usual = (self.baseline.parts() >= NAMED_PARTS_MIN).then(|| self.baseline.value());
        self.is_alarm.then(|| (usual, self.suspects.value()))
    }

    fn log_likelihood_ratio(&self, is_nok: bool, accepted: f64) -> f64 {
        // The upper end, so that a baseline of few parts causes no false alarm.
        let usual = self.baseline.interval().1.clamp(USUAL_MIN, USUAL_MAX).max(accepted);
        let jumped = JUMP_ODDS * usual / (1.0 - usual + JUMP_ODDS * usual);
        if is_nok { jumped / usual } else { (1.0 - jumped) / (1.0 - usual) }.ln()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quality::share::line;

    /// Feeds parts until the alarm is as wanted, and returns how many that took.
    fn until(rise: &mut Rise, is_alarm: bool, parts: impl Iterator<Item = bool>) -> Option<usize> {
        let mut states = parts.map(|is_nok| {
            rise.add(is_nok, 0.0, true);
            rise.alarm().is_some()
        });
        states.position(|state| state == is_alarm).map(|at| at + 1)
    }

    fn after(share: f64, parts: usize, seed: u64) -> Rise {
        let mut rise = Rise::default();
        assert_eq!(until(&mut rise, true, line(share, seed).take(parts)), None, "{share}, seed {seed}");
        rise
    }

    #[test]
    fn steady_lines_raise_no_alarm() {
        for share in [0.0, 0.001, 0.02, 0.2, 0.5] {
            after(share, 1_000_000, 0);
            // A young baseline is the least certain.
            for seed in 1..=200 {
                after(share, 1_000, seed);
            }
        }
    }

    #[test]
    fn jumps_raise_an_alarm_within_the_documented_parts() {
        for (usual, jumped, median_max) in
            [(0.02, 1.0, 20), (0.02, 0.2, 130), (0.02, 0.1, 450), (0.2, 1.0, 30), (0.2, 0.5, 130)]
        {
            let mut delays: Vec<_> = (0..51)
                .map(|seed| until(&mut after(usual, 2_000, seed), true, line(jumped, !seed).take(5_000)))
                .map(|delay| delay.expect("an alarm"))
                .collect();
            delays.sort_unstable();
            assert!(delays[25] <= median_max, "{usual} to {jumped}: {delays:?}");
        }
    }

    #[test]
    fn bad_parts_from_the_start_raise_an_alarm_that_does_not_fade() {
        let mut rise = Rise::default();
        assert_eq!(until(&mut rise, true, line(1.0, 0).take(900)), Some(50));
        assert_eq!(until(&mut rise, false, line(1.0, 0).take(100_000)), None);
        assert_eq!(rise.alarm(), Some((None, 1.0)));
        assert!(until(&mut rise, false, line(0.02, 0).take(20)).is_some());
    }

    #[test]
    fn alarm_lasts_until_the_share_is_back() {
        for seed in 0..10 {
            let mut rise = after(0.02, 2_000, seed);
            until(&mut rise, true, line(1.0, seed));
            assert_eq!(until(&mut rise, false, line(0.3, seed).take(30_000)), None, "seed {seed}");
            let (usual, present) = rise.alarm().unwrap();
            assert!((usual.unwrap() - 0.02).abs() < 0.015 && (present - 0.3).abs() < 0.15, "seed {seed}");
            assert!(until(&mut rise, false, line(0.02, seed).take(600)).is_some(), "seed {seed}");
            assert!(until(&mut rise, true, line(1.0, seed).take(25)).is_some(), "the baseline is intact");
        }
    }

    #[test]
    fn accepted_share_ends_the_alarm_and_more_raises_it_again() {
        let mut rise = after(0.02, 2_000, 1);
        let mut is_alarm_after = |share, accepted| {
            line(share, 2).take(1_000).for_each(|is_nok| rise.add(is_nok, accepted, true));
            rise.alarm().is_some()
        };
        assert!(is_alarm_after(0.7, 0.0));
        assert!(!is_alarm_after(0.7, 0.7));
        assert!(is_alarm_after(1.0, 0.7));
        assert!(!is_alarm_after(1.0, 1.0));
    }
}
