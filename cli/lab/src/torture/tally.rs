//! The measurements that the ledger does not cover: latencies with and without faults, recovery times, and the typed
//! errors that are not allowed. Pure.

use std::{collections::BTreeMap, time::Duration};

use hdrhistogram::Histogram;
use tokio::time::Instant;

use super::{load::Texts, schedule::Kind};

/// The longest latency that the histograms record. Callers time out sooner.
const LATENCY_US_MAX: u64 = 120_000_000;
/// How long after a fault's repair requests still count as affected by it.
const COOLDOWN: Duration = Duration::from_secs(2);
/// The number of consecutive correct responses, to requests that began after a fault, that shows recovery.
const RECOVERY_STREAK: u32 = 10;
/// The maximum number of failure messages that are kept.
const COMPLAINTS_MAX: usize = 8;

/// The guarantee for a request, which determines the errors that it may end with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guarantee {
    /// The model is stateless: with a deadline of a second or more, the request gets its response.
    Stateless,
    /// The model's state is on one node. If that state is lost, the caller gets a typed error.
    Stateful,
}

/// The typed errors that a stateful request may end with: its state, or the only node that has it, is gone or
/// unreachable, or it is unknown whether the request ran.
const STATEFUL_ERRORS: [&str; 7] = [
    "SEQUENCE_LOST",
    "LOST",
    "UNREACHABLE",
    "MODEL_UNAVAILABLE",
    "DRAINING",
    "DEADLINE_EXCEEDED",
    "DEADLINE_EXCEEDED_RUNNING",
];

/// The typed errors that any request may end with during a burst: the cluster sheds load at once.
const OVERLOAD_ERRORS: [&str; 1] = ["BUSY"];

/// Whether the guarantee allows this typed error.
pub(super) fn is_allowed(guarantee: Guarantee, code: &str, overloaded: bool) -> bool {
    (overloaded && OVERLOAD_ERRORS.contains(&code))
        || (guarantee == Guarantee::Stateful
            && (STATEFUL_ERRORS.contains(&code) || OVERLOAD_ERRORS.contains(&code)))
}

/// A fault from which the cluster has not recovered.
#[derive(Debug)]
struct OpenFault {
    since: Instant,
    streak: u32,
    /// When the first response of the current streak arrived.
    first: Option<Instant>,
}

/// A repaired node that has not responded yet.
#[derive(Debug)]
struct RestartedNode {
    node: String,
    repaired_at: Instant,
}

/// The measurements of a run that the ledger does not cover.
#[derive(Debug)]
pub struct Tally {
    /// Latencies in microseconds without and with a fault.
    calm: Histogram<u64>,
    disturbed: Histogram<u64>,
    active: usize,
    last_repair: Option<Instant>,
    open_faults: Vec<OpenFault>,
    restarted: Vec<RestartedNode>,
    /// The times from a fault to the first of ten consecutive correct responses.
    pub recoveries: Vec<Duration>,
    /// The times from a node's repair to its first response.
    pub returns: Vec<Duration>,
    /// The injected faults, by kind.
    pub faults: BTreeMap<Kind, u64>,
    /// Requests that their caller had to retry.
    pub repeated: u64,
    /// Requests whose callers disconnected. Their outcomes are not checked.
    pub hung_up: u64,
    /// Scheduled requests that were not sent, because too many were already in flight.
    pub unsent: u64,
    /// In-doubt stateful requests whose effect was looked up afterwards.
    pub looked_up: u64,
    /// Accepted jobs, each of which must eventually have its result.
    pub jobs: u64,
    /// Accepted jobs that were replicated to other machines.
    pub jobs_copied: u64,
    /// The outcomes of the text generations.
    pub texts: Texts,
    /// Model versions that were pushed.
    pub pushed: u64,
    /// Model versions that were removed or rolled back.
    pub removed: u64,
    /// Typed errors that are not allowed, by code.
    pub forbidden: BTreeMap<String, u64>,
    /// Messages about some of those errors, and about members that did not exit cleanly.
    pub complaints: Vec<String>,
    /// Members that did not exit cleanly after SIGTERM.
    pub rough_ends: u64,
}

impl Default for Tally {
    fn default() -> Self {
        let histogram =
            || Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are constants and valid");
        Self {
            calm: histogram(),
            disturbed: histogram(),
            active: 0,
            last_repair: None,
            open_faults: Vec::new(),
            restarted: Vec::new(),
            recoveries: Vec::new(),
            returns: Vec::new(),
            faults: BTreeMap::new(),
            repeated: 0,
            hung_up: 0,
            unsent: 0,
            looked_up: 0,
            texts: Texts::default(),
            jobs: 0,
            jobs_copied: 0,
            pushed: 0,
            removed: 0,
            forbidden: BTreeMap::new(),
            complaints: Vec::new(),
            rough_ends: 0,
        }
    }
}

impl Tally {
    /// Records a fault's injection.
    pub(super) fn record_injection(&mut self, kind: Kind, now: Instant) {
        *self.faults.entry(kind).or_default() += 1;
        self.active += 1;
        self.open_faults.push(OpenFault { since: now, streak: 0, first: None });
    }

    /// Records a fault's repair. `node` is the node that it made unavailable, whose first response is then timed.
    pub(super) fn record_repair(&mut self, node: Option<&str>, now: Instant) {
        self.active = self.active.saturating_sub(1);
        self.last_repair = Some(now);
        self.restarted.extend(node.map(|node| RestartedNode { node: node.to_owned(), repaired_at: now }));
    }

    /// Whether a fault is active, or was just repaired.
    pub(super) fn is_disturbed(&self, now: Instant) -> bool {
        self.active > 0 || self.last_repair.is_some_and(|repair| now < repair + COOLDOWN)
    }

    /// Records a correct response to a request that began at `begun`.
    pub(super) fn record_correct(&mut self, node: &str, begun: Instant, was_disturbed: bool, now: Instant) {
        let micros =
            u64::try_from(now.saturating_duration_since(begun).as_micros()).unwrap_or(LATENCY_US_MAX);
        let disturbed = was_disturbed || self.is_disturbed(now);
        let latencies = if disturbed { &mut self.disturbed } else { &mut self.calm };
        latencies.saturating_record(micros.max(1));
        let recoveries = &mut self.recoveries;
        self.open_faults.retain_mut(|fault| {
            if begun < fault.since {
                return true;
            }
            let first = *fault.first.get_or_insert(now);
            fault.streak += 1;
            if fault.streak >= RECOVERY_STREAK {
                recoveries.push(first.saturating_duration_since(fault.since));
            }
            fault.streak < RECOVERY_STREAK
        });
        let returns = &mut self.returns;
        self.restarted.retain(|pending| {
            let is_back = pending.node == node && pending.repaired_at <= begun;
            if is_back {
                returns.push(now.saturating_duration_since(pending.repaired_at));
            }
            !is_back
        });
    }

    /// Records a request that ended without a correct response.
    pub(super) fn record_failure(&mut self, begun: Instant) {
        let affected = self.open_faults.iter_mut().filter(|fault| fault.since <= begun);
        affected.for_each(|fault| (fault.streak, fault.first) = (0, None));
    }

    /// Records a typed error that is not allowed.
    pub fn forbid(&mut self, code: &str, what: String) {
        *self.forbidden.entry(code.to_owned()).or_default() += 1;
        self.record_problem(what);
    }

    /// Keeps a failure message for the report.
    pub(super) fn record_problem(&mut self, what: String) {
        if self.complaints.len() < COMPLAINTS_MAX {
            self.complaints.push(what);
        }
    }

    /// Whether there were no forbidden errors and no unclean exits. The ledger is checked separately.
    pub(super) fn is_clean(&self) -> bool {
        self.forbidden.is_empty() && self.rough_ends == 0
    }

    /// Returns the name, count, median and 99th percentile of the latencies without and with faults, in microseconds.
    #[must_use]
    pub fn latencies(&self) -> [(&'static str, u64, u64, u64); 2] {
        [("calm", &self.calm), ("faults", &self.disturbed)].map(|(name, latencies)| {
            (name, latencies.len(), latencies.value_at_quantile(0.5), latencies.value_at_quantile(0.99))
        })
    }
}

/// Returns the median and the maximum.
#[must_use]
pub fn middle_and_worst(times: &[Duration]) -> Option<(Duration, Duration)> {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    Some((*sorted.get(sorted.len() / 2)?, *sorted.last()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn recovery_is_the_first_of_ten_consecutive_correct_responses_to_later_requests() {
        let mut tally = Tally::default();
        let start = Instant::now();
        tally.record_injection(Kind::Kill, start + ms(10));
        // Requests that began before the fault do not count.
        (0..20).for_each(|_| tally.record_correct("press", start, false, start + ms(20)));
        assert!(tally.recoveries.is_empty());
        (0..9).for_each(|_| tally.record_correct("press", start + ms(30), true, start + ms(40)));
        tally.record_failure(start + ms(30));
        (0..10).for_each(|n| tally.record_correct("press", start + ms(50), true, start + ms(100 + n)));
        assert_eq!(tally.recoveries, [ms(90)]);
    }

    #[test]
    fn a_node_is_back_with_its_first_response_to_a_later_request() {
        let mut tally = Tally::default();
        let start = Instant::now();
        tally.record_injection(Kind::Kill, start);
        tally.record_repair(Some("weld"), start + ms(100));
        tally.record_correct("weld", start + ms(50), true, start + ms(150));
        tally.record_correct("press", start + ms(110), true, start + ms(150));
        assert!(tally.returns.is_empty());
        tally.record_correct("weld", start + ms(200), true, start + ms(400));
        tally.record_correct("weld", start + ms(210), true, start + ms(500));
        assert_eq!(tally.returns, [ms(300)]);
    }

    #[test]
    fn latencies_are_reported_with_and_without_faults() {
        let mut tally = Tally::default();
        let start = Instant::now();
        tally.record_correct("press", start, false, start + ms(2));
        tally.record_injection(Kind::Pause, start + ms(5));
        tally.record_correct("press", start + ms(3), false, start + ms(303));
        tally.record_repair(None, start + ms(400));
        assert!(tally.is_disturbed(start + ms(500)) && !tally.is_disturbed(start + COOLDOWN + ms(401)));
        let [calm, faults] = tally.latencies();
        assert_eq!((calm.1, faults.1), (1, 1));
        assert!(
            (1_990..=2_010).contains(&calm.2) && (299_000..=301_000).contains(&faults.3),
            "{calm:?} {faults:?}"
        );
    }

    #[test]
    fn only_documented_errors_are_allowed() {
        assert!(is_allowed(Guarantee::Stateful, "SEQUENCE_LOST", false));
        assert!(
            !is_allowed(Guarantee::Stateless, "LOST", false)
                && !is_allowed(Guarantee::Stateless, "BUSY", false)
        );
        assert!(
            is_allowed(Guarantee::Stateless, "BUSY", true) && !is_allowed(Guarantee::Stateless, "LOST", true)
        );
        assert!(!is_allowed(Guarantee::Stateful, "INTERNAL", false));
        let mut tally = Tally::default();
        assert!(tally.is_clean());
        tally.forbid("LOST", "HTTP: lost press".into());
        assert!(!tally.is_clean());
    }

    #[test]
    fn the_median_and_the_maximum_are_found() {
        assert_eq!(middle_and_worst(&[]), None);
        assert_eq!(middle_and_worst(&[ms(3), ms(1), ms(2)]), Some((ms(2), ms(3))));
    }
}
