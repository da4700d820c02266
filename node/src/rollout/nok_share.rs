//! Compares the NOK shares of the two versions of a rollout. Pure.
//!
//! The new version is rolled back when the shares differ by more than the limit, and a G-test rules out chance. It
//! advances when the confidence interval of the difference lies within the limit. Anything in between needs more parts.
//!
//! Without a limit, it is rolled back only if its share falls below half of the old one, and never waits for more parts.

use std::ops::AddAssign;

use lineside_node_repository::settings::NokDifference;

/// Minimum verdicts per version for a rollback. [`VERDICTS_MIN`] are needed to advance.
const ROLLBACK_VERDICTS_MIN: u64 = 20;
const VERDICTS_MIN: u64 = 100;

/// The log-likelihood ratio that rules out chance, although it is tested after every part: 4.5 standard deviations.
const EVIDENCE_MIN: f64 = 10.0;

/// Standard deviations that the difference must stay below the limit. A version right at the limit passes one test in
/// 40.
const Z: f64 = 2.0;

/// The verdicts of one version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VerdictCounts {
    pub(super) all: u64,
    pub(super) nok: u64,
}

/// The verdicts of both versions in one step.
#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) limit: NokDifference,
    pub(super) stable: VerdictCounts,
    pub(super) candidate: VerdictCounts,
}

/// The verdicts of both versions in all steps.
#[derive(Debug, Default)]
pub(super) struct Fall {
    pub(super) stable: VerdictCounts,
    /// The new version's, in the steps that both versions get parts in.
    pub(super) beside: VerdictCounts,
    /// The new version's, in a step that gives it all parts.
    pub(super) alone: VerdictCounts,
}

impl Fall {
    /// The reason for a rollback, if there is one.
    pub(super) fn excess(&self) -> Option<String> {
        let (stable, mut all) = (self.stable, self.beside);
        all += self.alone;
        // Later parts may be of a better lot, so they only confirm a fall on the same parts.
        let has_fallen = [self.beside, all].iter().all(|new| 2.0 * new.share() < stable.share());
        let is_certain =
            stable.all.min(all.all) >= ROLLBACK_VERDICTS_MIN && evidence(stable, all) >= EVIDENCE_MIN;
        (has_fallen && is_certain).then(|| format!("only {}", shares(stable, all)))
    }
}

impl Comparison {
    pub(super) fn new(limit: NokDifference) -> Self {
        Self { limit, stable: VerdictCounts::default(), candidate: VerdictCounts::default() }
    }

    /// The reason for a rollback, if there is one.
    pub(super) fn excess(&self) -> Option<String> {
        let differs = self.verdicts() >= ROLLBACK_VERDICTS_MIN
            && (self.candidate.share() - self.stable.share()).abs() > self.limit.share()
            && evidence(self.stable, self.candidate) >= EVIDENCE_MIN;
        differs.then(|| {
            format!("{}, and rollout_nok_difference is {}", shares(self.stable, self.candidate), self.limit)
        })
    }

    /// Whether the shares are shown to differ by no more than the limit.
    pub(super) fn is_within_limit(&self) -> bool {
        // The interval of Agresti and Caffo, which also holds where no part is NOK.
        let [(old, old_variance), (new, new_variance)] = [self.stable, self.candidate].map(|counts| {
            let all = counts.all as f64 + 2.0;
            let share = (counts.nok as f64 + 1.0) / all;
            (share, share * (1.0 - share) / all)
        });
        self.verdicts() >= VERDICTS_MIN
            && (new - old).abs() + Z * (old_variance + new_variance).sqrt() <= self.limit.share()
    }

    /// Describes what the step still needs.
    pub(super) fn waits_for(&self) -> Option<String> {
        if self.verdicts() < VERDICTS_MIN {
            let (new, old) = (self.candidate.all, self.stable.all);
            return Some(format!(
                "each version needs {VERDICTS_MIN} verdicts: it has {new}, the previous one {old}"
            ));
        }
        (!self.is_within_limit())
            .then(|| format!("more verdicts are needed: {}", shares(self.stable, self.candidate)))
    }

    fn verdicts(&self) -> u64 {
        self.stable.all.min(self.candidate.all)
    }
}

fn shares(old: VerdictCounts, new: VerdictCounts) -> String {
    let [new, old] = [new, old].map(|counts| format!("{:.1} % of {}", counts.share() * 100.0, counts.all));
    format!("{new} parts are NOK, against {old} with the previous version")
}

/// The log-likelihood ratio of two shares against a common one, which is half the G statistic.
fn evidence(old: VerdictCounts, new: VerdictCounts) -> f64 {
    let mut both = old;
    both += new;
    old.log_likelihood() + new.log_likelihood() - both.log_likelihood()
}

impl VerdictCounts {
    fn share(self) -> f64 {
        self.nok as f64 / self.all.max(1) as f64
    }

    fn log_likelihood(self) -> f64 {
        let counts = [self.nok, self.all - self.nok].into_iter().filter(|count| *count > 0);
        counts.map(|count| count as f64 * (count as f64 / self.all as f64).ln()).sum()
    }
}

impl AddAssign for VerdictCounts {
    fn add_assign(&mut self, other: Self) {
        self.all += other.all;
        self.nok += other.nok;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
    use tokio::time::Instant;

    use super::*;
    use crate::rollout::decision::{Decision, Rollout, Route, Side};

    fn limit() -> NokDifference {
        serde_json::from_value("5%".into()).unwrap()
    }

    /// Ten parts a second through a rollout with a limit of 5 %. Returns the decision and the part count.
    fn run(steps: &str, is_nok: impl FnMut(Side, u64) -> bool) -> (Decision, u64) {
        run_with(Some(limit()), steps, is_nok)
    }

    fn run_with(
        limit: Option<NokDifference>,
        steps: &str,
        mut is_nok: impl FnMut(Side, u64) -> bool,
    ) -> (Decision, u64) {
        let begun = Instant::now();
        let steps = serde_json::from_value(steps.into()).unwrap();
        let mut rollout = Rollout::new(&steps, Some(Vec::new()), begun).with_verdicts(Some(limit));
        for part in 0..1_000_000 {
            if let Some(verdict) = rollout.poll(begun + Duration::from_millis(part * 100)) {
                return (verdict, part);
            }
            let side = if rollout.route() == Route::Candidate { Side::Candidate } else { Side::Stable };
            rollout.record_verdicts(side, VerdictCounts { all: 1, nok: is_nok(side, part).into() });
            rollout.record_success(side, Duration::ZERO);
        }
        panic!("it never ends: {rollout:?}");
    }

    fn run_seeded(old: f64, new: f64, seed: u64) -> Decision {
        let mut rng = StdRng::seed_from_u64(seed);
        let is_nok = |side, _| rng.random::<f64>() < if side == Side::Stable { old } else { new };
        run("10% 1m, 50% 1m, 100% 1m", is_nok).0
    }

    #[test]
    fn evidence_equals_that_of_scipy() {
        // chi2_contingency([[5, 95], [30, 170]], correction=False, lambda_="log-likelihood").statistic / 2
        let (stable, candidate) = (VerdictCounts { all: 100, nok: 5 }, VerdictCounts { all: 200, nok: 30 });
        assert!((evidence(stable, candidate) - 3.675_814_462).abs() < 1e-6);
    }

    #[test]
    fn similar_shares_are_promoted_and_others_go_back_in_either_direction() {
        for seed in 0..50 {
            for (old, new) in [(0.0, 0.0), (0.02, 0.02), (0.2, 0.2), (0.02, 0.03)] {
                assert_eq!(run_seeded(old, new, seed), Decision::Promote, "{old} to {new}, seed {seed}");
            }
            for (old, new) in [(0.02, 1.0), (0.02, 0.12), (0.2, 0.1), (0.2, 0.0)] {
                assert_ne!(run_seeded(old, new, seed), Decision::Promote, "{old} to {new}, seed {seed}");
            }
        }
    }

    #[test]
    fn without_a_limit_only_a_large_fall_fails() {
        let promoted = [(0.0, 0.0), (0.02, 0.02), (0.2, 0.2), (0.2, 0.16), (0.02, 0.3)].map(|it| (it, true));
        for seed in lineside_testing::seeds(50) {
            for ((old, new), is_promoted) in
                promoted.into_iter().chain([((0.2, 0.0), false), ((0.5, 0.05), false)])
            {
                let mut rng = StdRng::seed_from_u64(seed);
                let is_nok = |side, _| rng.random_bool(if side == Side::Stable { old } else { new });
                let (decision, _) = run_with(None, "10%, 100%", is_nok);
                assert_eq!(
                    decision == Decision::Promote,
                    is_promoted,
                    "{old} to {new}, seed {seed}: {decision:?}"
                );
            }
        }
        // A good lot comes when the new version has all parts.
        assert_eq!(
            run_with(None, "50% 1m, 100% 1m", |_, part| part < 600 && part % 3 == 0).0,
            Decision::Promote
        );
    }

    #[test]
    fn nothing_is_decided_before_the_minimum_of_verdicts() {
        let (verdict, parts) = run("50% 1s", |_, _| false);
        assert!(verdict == Decision::Promote && (200..210).contains(&parts), "{parts}");
        let reason = "100.0 % of 20 parts are NOK, against 0.0 % of 20 with the previous version, and \
                      rollout_nok_difference is 5%";
        assert_eq!(run("50% 1s", |side, _| side == Side::Candidate).0, Decision::RollBack(reason.to_owned()));
    }

    #[test]
    fn bad_parts_of_the_line_are_no_fault_of_the_new_version() {
        // One cavity of a mould is worn: every second or tenth call would always be the same one.
        for cavities in [2, 4, 10] {
            assert_eq!(
                run("10% 1m, 50% 1m", |_, part| part % cavities == 1).0,
                Decision::Promote,
                "{cavities}"
            );
        }
        // A bad lot comes when the new version has all parts.
        assert_eq!(run("50% 1m, 100% 1m", |_, part| part > 610).0, Decision::Promote);
    }
}
