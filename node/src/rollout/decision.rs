//! Decides whether a new version is as good as the previous one. Pure.
//!
//! ```text
//!   wait for other nodes ─► step 1 ─► step 2 ─► ... ─► promote
//!                             └─────────┴─ more failures, timeouts or latency, or another NOK share ─► roll back
//! ```
//!
//! A call that fails on the new version is retried on the old one, and counts as a failure only if it succeeds there.
//! So neither a broken part in front of the camera nor a caller's mistake rolls back a good version.

use std::time::Duration;

use lineside_node_repository::settings::{NokDifference, RolloutShare, RolloutStep, RolloutSteps};
use tokio::time::Instant;

use super::nok_share::{Comparison, Fall, VerdictCounts};

/// A rollback needs this many failures, and at least one per [`CALLS_PER_FAILURE`] calls: even a model that serves for
/// years fails occasionally.
const FAILURES_MIN: u64 = 3;
const CALLS_PER_FAILURE: u64 = 100;

/// The tolerated excess of timed-out or cancelled calls over the old version: this fraction of the calls, plus
/// [`LOST_MIN`] for chance.
const LOST_MORE: f64 = 0.05;
const LOST_MIN: f64 = 6.0;

/// Samples that each version needs before run times are compared. The new version may take [`SLOWER_MAX`] times as
/// long, plus [`SLACK`] for scheduling delays.
const TIMES_MIN: usize = 20;
const SLOWER_MAX: u32 = 2;
const SLACK: Duration = Duration::from_millis(10);

/// The number of recent run times that are kept per version.
const TIMES_KEPT: usize = 64;

/// Responses of the new version that each step needs: time alone proves nothing on an idle line.
const SUCCESSES_MIN: u64 = 5;

/// How long to wait for the other nodes to load the new version. One of them may lack the capacity.
const PEER_LOAD_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The fraction of the golden ratio, in units of 2^-64.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// Which version serves a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The old version.
    Stable,
    /// The new version.
    Candidate,
    /// The old version, with a shadow copy to the new one.
    Both,
}

/// One of the two versions of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Stable,
    Candidate,
}

/// The outcome of a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The new version takes over.
    Promote,
    /// The old version serves again, for the given reason.
    RollBack(String),
}

/// The statistics of one version.
#[derive(Debug, Default)]
struct Record {
    succeeded: u64,
    /// Calls that timed out or were cancelled while they ran.
    lost: u64,
    times: Vec<Duration>,
}

impl Record {
    fn total(&self) -> u64 {
        self.succeeded + self.lost
    }

    fn median(&self) -> Option<Duration> {
        let mut times = self.times.clone();
        (times.len() >= TIMES_MIN).then(|| *times.select_nth_unstable(self.times.len() / 2).1)
    }
}

/// The state of a rollout.
#[derive(Debug)]
pub(crate) struct Rollout {
    steps: Vec<RolloutStep>,
    begun: Instant,
    /// The current step's index and start time; `None` while other nodes load the version.
    at: Option<(usize, Instant)>,
    /// Members that have yet to load the version; `None` while unknown.
    lacking: Option<Vec<String>>,
    /// Counts routed calls, so that each version gets its share even of a short series.
    calls: u64,
    stable: Record,
    candidate: Record,
    /// The new version's response count at the start of the step.
    succeeded_before: u64,
    /// Calls that succeeded only on the old version. `fault` is the new version's last error.
    failures: u64,
    fault: String,
    /// The verdicts of the current step, if the settings limit their difference.
    nok: Option<Comparison>,
    /// The verdicts of all steps, if the model gives verdicts and the settings state no limit.
    nok_fall: Option<Fall>,
    /// Whether the cluster has withdrawn the new version, which then gets no calls.
    pub(super) is_withdrawn: bool,
    /// Whether the first step waits for a replay of the known bad parts.
    is_held: bool,
}

impl Rollout {
    /// Creates the rollout of a newly loaded version. `lacking` is as in [`Self::set_lacking`].
    pub(crate) fn new(steps: &RolloutSteps, lacking: Option<Vec<String>>, now: Instant) -> Self {
        Self {
            steps: steps.as_slice().to_vec(),
            begun: now,
            at: None,
            lacking,
            calls: 0,
            stable: Record::default(),
            candidate: Record::default(),
            succeeded_before: 0,
            failures: 0,
            fault: String::new(),
            nok: None,
            nok_fall: None,
            is_withdrawn: false,
            is_held: false,
        }
    }

    /// Also compares the NOK shares, if the model gives verdicts: by the limit in its settings, or else for a fall.
    pub(crate) fn with_verdicts(self, limit: Option<Option<NokDifference>>) -> Self {
        Self {
            nok: limit.flatten().map(Comparison::new),
            nok_fall: (limit == Some(None)).then(Fall::default),
            ..self
        }
    }

    pub(crate) fn set_held(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Returns the current step, or `None` while waiting for other nodes.
    pub(crate) fn step(&self) -> Option<RolloutStep> {
        self.at.and_then(|(at, _)| self.steps.get(at)).copied()
    }

    /// Which version the next call goes to.
    pub(crate) fn route(&mut self) -> Route {
        match self.step().map(|step| step.share).filter(|_| !self.is_withdrawn) {
            None => Route::Stable,
            Some(RolloutShare::Shadow) => Route::Both,
            // Every second call could be from one camera, or one cavity of a mould. Multiples of the golden ratio have
            // no period, and still spread evenly.
            Some(RolloutShare::Percent(percent)) if self.nok.is_some() || self.nok_fall.is_some() => {
                self.calls += 1;
                let is_due =
                    self.calls.wrapping_mul(GOLDEN_RATIO) / (u64::MAX / 100 + 1) < u64::from(percent);
                if is_due { Route::Candidate } else { Route::Stable }
            }
            Some(RolloutShare::Percent(percent)) => {
                let given = |calls: u64| calls * u64::from(percent) / 100;
                self.calls += 1;
                let is_due = given(self.calls - 1) < given(self.calls);
                if is_due { Route::Candidate } else { Route::Stable }
            }
        }
    }

    /// Records a successful call. A zero run time means that nothing ran, and is not sampled.
    pub(crate) fn record_success(&mut self, side: Side, took: Duration) {
        let record = self.of(side);
        record.succeeded += 1;
        if took.is_zero() {
            return;
        }
        if record.times.len() < TIMES_KEPT {
            record.times.push(took);
        } else {
            let at = usize::try_from(record.succeeded % TIMES_KEPT as u64).unwrap_or_default();
            record.times[at] = took;
        }
    }

    pub(crate) fn record_verdicts(&mut self, side: Side, counts: VerdictCounts) {
        let has_both = self.step().is_some_and(|step| step.share.has_both());
        match (&mut self.nok_fall, side) {
            (Some(fall), Side::Stable) if has_both => fall.stable += counts,
            (Some(fall), Side::Candidate) if has_both => fall.beside += counts,
            (Some(fall), Side::Candidate) => fall.alone += counts,
            (Some(_) | None, _) => {}
        }
        match (&mut self.nok, side) {
            (Some(nok), Side::Stable) => nok.stable += counts,
            (Some(nok), Side::Candidate) => nok.candidate += counts,
            (None, _) => {}
        }
    }

    /// Returns the current step's comparison, unless the step leaves the old version no calls, as the last one may.
    fn comparison(&self) -> Option<&Comparison> {
        self.nok.as_ref().filter(|_| self.step().is_some_and(|step| step.share.has_both()))
    }

    /// Records a call that timed out or was cancelled on one version.
    pub(crate) fn lost(&mut self, side: Side) {
        self.of(side).lost += 1;
    }

    /// Records that the new version failed a call that succeeded on the old one.
    pub(crate) fn failed(&mut self, fault: &str) {
        self.failures += 1;
        fault.clone_into(&mut self.fault);
    }

    /// Sets the members that have yet to load the new version.
    pub(crate) fn set_lacking(&mut self, lacking: Vec<String>) {
        self.lacking = Some(lacking);
    }

    fn of(&mut self, side: Side) -> &mut Record {
        match side {
            Side::Stable => &mut self.stable,
            Side::Candidate => &mut self.candidate,
        }
    }

    /// Returns the new version's total calls, and how many of them failed only there.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.candidate.total() + self.failures, self.failures)
    }

    /// Describes what the rollout is waiting for.
    pub(crate) fn waits_for(&self, now: Instant) -> Option<String> {
        let Some((_, begun)) = self.at else {
            return Some(match self.lacking.as_deref() {
                _ if self.is_held => "it is being tried on the known bad parts".to_owned(),
                None | Some([]) => "waiting for other nodes to load this version".to_owned(),
                Some(lacking) => format!("{} still {} to load it", lacking.join(", "), have(lacking.len())),
            });
        };
        if let Some(reason) = self.comparison().and_then(Comparison::waits_for) {
            return Some(reason);
        }
        let succeeded = self.candidate.succeeded - self.succeeded_before;
        let time = self.step().map_or(Duration::ZERO, |step| step.time);
        let is_over = begun + time <= now && succeeded < SUCCESSES_MIN;
        is_over
            .then(|| format!("{succeeded} of the {SUCCESSES_MIN} calls that each step needs have completed"))
    }

    /// Returns the minimum remaining time of the step.
    pub(crate) fn left(&self, now: Instant) -> Duration {
        let end = self.at.zip(self.step()).map(|((_, begun), step)| begun + step.time);
        end.map_or(Duration::ZERO, |end| end.saturating_duration_since(now))
    }

    /// Advances to the next step if it is due, and returns the decision once there is one.
    pub(crate) fn poll(&mut self, now: Instant) -> Option<Decision> {
        let Some((at, begun)) = self.at else {
            let is_everywhere = self.lacking.as_ref().is_some_and(Vec::is_empty);
            if !self.is_held && (is_everywhere || self.begun + PEER_LOAD_TIMEOUT <= now) {
                self.enter(0, now);
            }
            return None;
        };
        if let Some(reason) = self.is_worse() {
            return Some(Decision::RollBack(reason));
        }
        let is_over = self.steps.get(at).is_none_or(|step| begun + step.time <= now);
        if !is_over || self.candidate.succeeded < self.succeeded_before + SUCCESSES_MIN {
            return None;
        }
        if self.comparison().is_some_and(|nok| !nok.is_within_limit()) {
            return None;
        }
        self.enter(at + 1, now);
        (self.steps.len() <= at + 1).then_some(Decision::Promote)
    }

    /// Begins a step. Each step changes the load, and run times are comparable only under equal load.
    fn enter(&mut self, at: usize, now: Instant) {
        self.at = Some((at, now));
        self.succeeded_before = self.candidate.succeeded;
        self.stable.times.clear();
        self.candidate.times.clear();
        // With another split, a bad lot would weigh more for one version than for the other.
        self.nok = self.nok.as_ref().map(|nok| Comparison::new(nok.limit));
    }

    /// Returns how the new version is worse than the old one, if it is.
    fn is_worse(&self) -> Option<String> {
        let (calls, failures) = self.counts();
        if failures >= FAILURES_MIN && calls <= failures.saturating_mul(CALLS_PER_FAILURE) {
            return Some(format!(
                "{failures} of {calls} calls failed that succeed with the previous version: {}",
                self.fault
            ));
        }
        let Record { lost, .. } = self.candidate;
        // Allow the old version's rate plus three standard deviations, since callers cancel at random.
        let usual = self.stable.lost as f64 / self.stable.total().max(1) as f64 * calls as f64;
        let most = usual + 3.0 * usual.sqrt() + LOST_MORE * calls as f64 + LOST_MIN;
        if most < lost as f64 {
            return Some(format!("{lost} of {calls} calls timed out"));
        }
        let fall = || self.nok_fall.as_ref()?.excess();
        if let Some(reason) = self.comparison().and_then(Comparison::excess).or_else(fall) {
            return Some(reason);
        }
        let (before, now) = (self.stable.median()?, self.candidate.median()?);
        (before * SLOWER_MAX + SLACK < now).then(|| {
            format!(
                "a run takes {} ms, against {} ms with the previous version",
                now.as_millis(),
                before.as_millis()
            )
        })
    }
}

const fn have(count: usize) -> &'static str {
    if count == 1 { "has" } else { "have" }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// A simulated version: one in `fails` calls fails, one in `loses` is lost, and a run lasts `takes`.
    #[derive(Clone, Copy)]
    struct Behaviour {
        fails: u32,
        loses: u32,
        takes: Duration,
    }

    const GOOD: Behaviour = Behaviour { fails: 0, loses: 0, takes: Duration::from_millis(20) };

    /// Simulates ten calls per second. Returns the decision, the elapsed time and the new version's call count.
    fn run(steps: &str, old: Behaviour, new: Behaviour, seed: u64) -> (Decision, Duration, u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        let begun = Instant::now();
        let steps = serde_json::from_value(steps.into()).unwrap();
        let mut rollout = Rollout::new(&steps, Some(Vec::new()), begun);
        for call in 0..1_000_000 {
            let now = begun + Duration::from_millis(call * 100);
            if let Some(verdict) = rollout.poll(now) {
                return (verdict, now - begun, rollout.counts().0);
            }
            let mut is_one_of = |count: u32| count > 0 && rng.random_range(0..count) == 0;
            let sides = match rollout.route() {
                Route::Stable => &[Side::Stable][..],
                Route::Candidate => &[Side::Candidate],
                Route::Both => &[Side::Stable, Side::Candidate],
            };
            for side in sides {
                let behaviour = if *side == Side::Stable { old } else { new };
                if is_one_of(behaviour.loses) {
                    rollout.lost(*side);
                } else if is_one_of(behaviour.fails) {
                    rollout.failed("a reason");
                } else {
                    rollout.record_success(*side, behaviour.takes);
                }
            }
        }
        panic!("it never ends: {rollout:?}");
    }

    const STEPS: &str = "shadow 1m, 10% 1m, 50% 1m, 100% 1m";

    #[test]
    fn a_good_version_takes_over_step_by_step() {
        for seed in 0..50 {
            // Neither cancelled calls nor a faster new version count as a regression.
            let old = Behaviour { loses: 100, ..GOOD };
            let new = Behaviour { loses: 100, takes: GOOD.takes / 2, ..GOOD };
            let (verdict, took, _) = run(STEPS, old, new, seed);
            assert_eq!(verdict, Decision::Promote, "seed {seed}");
            assert!((Duration::from_secs(240)..Duration::from_secs(250)).contains(&took), "{took:?}");
        }
    }

    #[test]
    fn a_version_that_fails_hangs_or_is_slow_goes_back_within_its_share() {
        for (new, expected) in [
            (Behaviour { fails: 1, ..GOOD }, "calls failed that succeed with the previous version: a reason"),
            (Behaviour { fails: 10, ..GOOD }, "calls failed that"),
            (Behaviour { loses: 1, ..GOOD }, "calls timed out"),
            (
                Behaviour { takes: GOOD.takes * 3, ..GOOD },
                "a run takes 60 ms, against 20 ms with the previous version",
            ),
        ] {
            for seed in 0..20 {
                let (verdict, _, calls) = run("10%, 100%", GOOD, new, seed);
                let Decision::RollBack(reason) = verdict else {
                    panic!("{expected}: it took over, seed {seed}")
                };
                assert!(reason.contains(expected), "{reason}");
                assert!(calls < 150, "{expected}: {calls}, seed {seed}");
            }
        }
        let (_, took, calls) = run("10%, 100%", GOOD, Behaviour { fails: 1, ..GOOD }, 1);
        assert!(calls == 3 && took < Duration::from_secs(5), "{calls} in {took:?}");
    }

    #[test]
    fn each_version_gets_its_share_of_any_few_calls() {
        let now = Instant::now();
        let steps = serde_json::from_value("30%".into()).unwrap();
        let mut rollout = Rollout::new(&steps, Some(vec!["weld".to_owned()]), now);
        assert_eq!((rollout.poll(now), rollout.route()), (None, Route::Stable));
        assert_eq!(rollout.waits_for(now).unwrap(), "weld still has to load it");
        rollout.set_lacking(Vec::new());
        rollout.poll(now);
        let mut to_candidate = || (0..10).filter(|_| rollout.route() == Route::Candidate).count();
        assert!((0..10).all(|_| to_candidate() == 3));
    }

    #[test]
    fn times_of_a_step_with_less_load_count_no_longer() {
        let now = Instant::now();
        let steps = serde_json::from_value("50% 1m, 100% 1m".into()).unwrap();
        let mut rollout = Rollout::new(&steps, Some(Vec::new()), now);
        rollout.poll(now);
        for side in [Side::Stable, Side::Candidate].repeat(TIMES_MIN) {
            rollout.record_success(side, GOOD.takes);
        }
        let later = now + Duration::from_secs(60);
        assert_eq!(rollout.poll(later), None);
        (0..TIMES_KEPT).for_each(|_| rollout.record_success(Side::Candidate, GOOD.takes * 5));
        assert_eq!(rollout.poll(later + Duration::from_secs(60)), Some(Decision::Promote));
    }

    #[test]
    fn a_line_that_stands_still_proves_nothing() {
        let now = Instant::now();
        let steps = serde_json::from_value("100% 1s".into()).unwrap();
        let mut rollout = Rollout::new(&steps, None, now);
        assert_eq!(rollout.poll(now + Duration::from_secs(1)), None);
        assert_eq!(rollout.step(), None, "nobody knows what the others have");
        rollout.poll(now + PEER_LOAD_TIMEOUT);
        let later = now + 2 * PEER_LOAD_TIMEOUT;
        assert_eq!(rollout.poll(later), None);
        assert!(rollout.waits_for(later).unwrap().starts_with("0 of the 5 calls"));
        (0..SUCCESSES_MIN).for_each(|_| rollout.record_success(Side::Candidate, Duration::ZERO));
        assert_eq!(rollout.poll(later), Some(Decision::Promote));
    }
}
