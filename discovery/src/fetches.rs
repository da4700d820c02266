//! Limits and retries the fetches of members' states. Does no I/O.

use std::{collections::BTreeMap, time::Duration};

use lineside_wire::{NodeId, backoff};
use rand::{RngExt, rngs::StdRng};
use tokio::time::Instant;

/// Maximum concurrent fetches, so that a forming cluster does not open all its connections at once.
const IN_FLIGHT_MAX: usize = 16;

/// Minimum interval between fetches from one member, whose state changes repeatedly while models load.
const INTERVAL_MIN: Duration = Duration::from_millis(200);

/// Base of the exponential backoff. The first failure already doubles it.
const BACKOFF_BASE: Duration = Duration::from_millis(500);

/// Cap of the exponential backoff, before jitter.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Time after which a fetch without a result frees its slot.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Fetches {
    members: BTreeMap<NodeId, FetchState>,
}

#[derive(Debug)]
struct FetchState {
    /// When the fetch in flight times out, if there is one.
    deadline: Option<Instant>,
    not_before: Instant,
    failures: u32,
}

impl FetchState {
    fn is_in_flight(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| now < deadline)
    }
}

impl Fetches {
    /// Returns whether a fetch from `node` may start now. If so, it is in flight until [`Self::finish`].
    pub(crate) fn try_start(&mut self, node: NodeId, now: Instant) -> bool {
        let in_flight = self.members.values().filter(|fetch| fetch.is_in_flight(now)).count();
        let fetch =
            self.members.entry(node).or_insert(FetchState { deadline: None, not_before: now, failures: 0 });
        if fetch.is_in_flight(now) || now < fetch.not_before || in_flight >= IN_FLIGHT_MAX {
            return false;
        }
        fetch.deadline = Some(now + FETCH_TIMEOUT);
        true
    }

    /// Records the result of a fetch.
    pub(crate) fn finish(&mut self, node: NodeId, succeeded: bool, now: Instant, rng: &mut StdRng) {
        let Some(fetch) = self.members.get_mut(&node) else { return };
        fetch.deadline = None;
        if succeeded {
            (fetch.failures, fetch.not_before) = (0, now + INTERVAL_MIN);
        } else {
            fetch.failures = fetch.failures.saturating_add(1);
            let backoff = backoff::exponential(BACKOFF_BASE, fetch.failures, BACKOFF_MAX);
            fetch.not_before = now + backoff.mul_f64(rng.random_range(0.8..1.2));
        }
    }

    /// Removes the members that `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.members.retain(|node, _| keep(*node));
    }

    /// Returns when the next delay or timeout expires.
    pub(crate) fn next_wake(&self, now: Instant) -> Option<Instant> {
        self.members
            .values()
            .map(|fetch| fetch.deadline.unwrap_or(fetch.not_before))
            .filter(|wake| now < *wake)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 16])
    }

    #[test]
    fn a_member_gets_one_question_at_a_time() {
        let mut fetches = Fetches::default();
        let now = Instant::now();
        let mut rng = StdRng::seed_from_u64(1);
        assert!(fetches.try_start(node(1), now));
        assert!(!fetches.try_start(node(1), now));
        assert!(fetches.try_start(node(2), now));
        fetches.finish(node(1), true, now, &mut rng);
        assert!(!fetches.try_start(node(1), now));
        assert!(fetches.try_start(node(1), now + INTERVAL_MIN));
    }

    #[test]
    fn a_silent_member_is_asked_less_and_less() {
        let mut fetches = Fetches::default();
        let mut now = Instant::now();
        let mut rng = StdRng::seed_from_u64(1);
        let mut delays = Vec::new();
        for _ in 0..12 {
            assert!(fetches.try_start(node(1), now));
            fetches.finish(node(1), false, now, &mut rng);
            let not_before = fetches.next_wake(now).expect("it will be asked again");
            delays.push(not_before - now);
            now = not_before;
        }
        assert!(delays[0] < Duration::from_secs(2), "{delays:?}");
        assert!(delays[11] <= BACKOFF_MAX.mul_f64(1.2), "{delays:?}");
        assert!(delays.windows(2).take(5).all(|pair| pair[0] < pair[1]), "{delays:?}");
    }

    #[test]
    fn only_so_many_questions_are_on_their_way() {
        let mut fetches = Fetches::default();
        let now = Instant::now();
        let asked = (0..100).filter(|n| fetches.try_start(node(*n), now)).count();
        assert_eq!(asked, IN_FLIGHT_MAX);
        // Those that never answer do not hold their places for ever.
        assert!(fetches.try_start(node(100), now + FETCH_TIMEOUT));
    }
}
