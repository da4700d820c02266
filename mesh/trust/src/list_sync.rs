//! Chooses the peers to fetch a trust list from. Does no I/O.
//!
//! Members advertise the *stamp* (version and hash) of their list in greetings and gossip. Any higher version is
//! fetched. A CA host also fetches a list with its own version but a different hash: another CA host signed that list
//! concurrently, and the two must be merged.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lineside_wire::{NodeId, TrustStamp, backoff};
use rand::{RngExt, rngs::StdRng};
use tokio::time::Instant;

use crate::Peer;

/// Maximum number of concurrent fetches. More than one, so that an unresponsive peer cannot delay a revocation.
const IN_FLIGHT_MAX: usize = 3;

/// Delay before a fetch is hedged with another peer. A response usually takes a millisecond, so hedging at once would
/// needlessly triple the cluster's traffic.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// Initial backoff after a fetch that brought no update. Doubles up to [`BACKOFF_MAX`] while the peer advertises the
/// same list, which it may not actually have.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// Maximum backoff. Applies at once to a peer that sent an invalid list.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Capacity of the sets of merged and rejected stamps. Each CA host can sign one list per version.
const STAMPS_MAX: usize = 16;

/// The outcome of one fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchOutcome {
    /// The list was applied or merged.
    Accepted,
    /// The call failed, or the list was not newer.
    NoUpdate,
    /// The list failed verification.
    Rejected,
}

/// Tracks fetches in flight and the backoff of each peer.
#[derive(Debug, Default)]
pub(crate) struct ListSync {
    in_flight: BTreeMap<NodeId, Fetch>,
    backoffs: BTreeMap<NodeId, Backoff>,
    /// Lists that were accepted, and need no further merge.
    merged: BTreeSet<TrustStamp>,
    /// Lists whose rejection was already reported.
    rejected: BTreeSet<TrustStamp>,
}

#[derive(Clone, Copy, Debug)]
struct Fetch {
    stamp: TrustStamp,
    started: Instant,
}

/// A peer's backoff after a failed fetch.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    /// The list that the peer advertised.
    stamp: TrustStamp,
    failures: u32,
    /// Earliest time to fetch a list other than `stamp` from this peer.
    other_list_at: Instant,
    /// Earliest time to retry the list `stamp`.
    same_list_at: Instant,
}

impl Backoff {
    fn until(&self, stamp: TrustStamp) -> Instant {
        if stamp == self.stamp { self.same_list_at } else { self.other_list_at }
    }
}

impl ListSync {
    /// Returns the next peer to fetch from, if any. The fetch counts as in flight until [`Self::finish_fetch`].
    pub(crate) fn start_fetch(
        &mut self,
        own: TrustStamp,
        is_ca_host: bool,
        peers: &[Peer],
        now: Instant,
        rng: &mut StdRng,
    ) -> Option<Peer> {
        // An entry outlives its backoff, so that the next failure can still double the delay.
        self.backoffs.retain(|_, backoff| now < backoff.same_list_at + BACKOFF_MAX);
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            return None;
        }
        // Version 0 means that the peer has no list.
        let needs_merge = |stamp: &TrustStamp| {
            is_ca_host
                && stamp.number != 0
                && stamp.number == own.number
                && stamp.hash != own.hash
                && !self.merged.contains(stamp)
        };
        let is_backing_off = |peer: &Peer| {
            self.backoffs.get(&peer.node).is_some_and(|backoff| now < backoff.until(peer.trust))
        };
        let mut candidates: Vec<&Peer> = peers
            .iter()
            .filter(|peer| own.number < peer.trust.number || needs_merge(&peer.trust))
            .filter(|peer| !is_backing_off(peer) && !self.in_flight.contains_key(&peer.node))
            .collect();
        let highest = candidates.iter().map(|peer| peer.trust.number).max()?;
        let fetches_of_highest = self.in_flight.values().filter(|fetch| highest <= fetch.stamp.number);
        match fetches_of_highest.map(|fetch| fetch.started).max() {
            None => candidates.retain(|peer| peer.trust.number == highest),
            Some(last) if now < last + HEDGE_DELAY => return None,
            // Hedge with any candidate, so that faulty peers that advertise a high version cannot attract every fetch.
            Some(_) => {}
        }
        let chosen = *candidates[rng.random_range(0..candidates.len())];
        self.in_flight.insert(chosen.node, Fetch { stamp: chosen.trust, started: now });
        Some(chosen)
    }

    /// Records the outcome of a fetch. Returns `true` the first time that a list is rejected, from whichever peer, so
    /// that the caller warns only once.
    pub(crate) fn finish_fetch(&mut self, node: NodeId, outcome: FetchOutcome, now: Instant) -> bool {
        let Some(Fetch { stamp, .. }) = self.in_flight.remove(&node) else { return false };
        let previous = self.backoffs.get(&node).filter(|backoff| backoff.stamp == stamp);
        let failures = previous.map_or(0, |backoff| backoff.failures);
        let backoff = |other_list: Duration, same_list: Duration| Backoff {
            stamp,
            failures: failures.saturating_add(1),
            other_list_at: now + other_list,
            same_list_at: now + same_list,
        };
        match outcome {
            FetchOutcome::Accepted => {
                self.backoffs.remove(&node);
                insert_bounded(&mut self.merged, stamp);
                false
            }
            FetchOutcome::NoUpdate => {
                let same_list = backoff::exponential(BACKOFF_MIN, failures, BACKOFF_MAX);
                self.backoffs.insert(node, backoff(BACKOFF_MIN, same_list));
                false
            }
            FetchOutcome::Rejected => {
                self.backoffs.insert(node, backoff(BACKOFF_MAX, BACKOFF_MAX));
                insert_bounded(&mut self.rejected, stamp)
            }
        }
    }

    /// Returns when the next backoff or hedge delay ends.
    pub(crate) fn next_wake(&self, now: Instant) -> Option<Instant> {
        let retries =
            self.backoffs.values().flat_map(|backoff| [backoff.other_list_at, backoff.same_list_at]);
        let hedges = self.in_flight.values().map(|fetch| fetch.started + HEDGE_DELAY);
        retries.chain(hedges).filter(|at| now < *at).min()
    }
}

/// Returns whether this process has heard of a peer's list, and no peer has a newer one than `own`.
pub(crate) fn has_caught_up(own: TrustStamp, peers: &[Peer]) -> bool {
    // Version 0: a remembered member that has not been met yet.
    peers.iter().map(|peer| peer.trust.number).max().is_some_and(|newest| (1..=own.number).contains(&newest))
}

/// Inserts `stamp`, after clearing the set if it is full. Returns whether the stamp is new.
fn insert_bounded(stamps: &mut BTreeSet<TrustStamp>, stamp: TrustStamp) -> bool {
    if stamps.len() >= STAMPS_MAX {
        stamps.clear();
    }
    stamps.insert(stamp)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    struct Cluster {
        lists: ListSync,
        own: TrustStamp,
        is_ca_host: bool,
        peers: Vec<Peer>,
        now: Instant,
        rng: StdRng,
    }

    const fn stamp(number: u64, hash: u64) -> TrustStamp {
        TrustStamp { number, hash }
    }

    impl Cluster {
        /// Members 1, 2, … that go by these lists, seen by one that goes by 5.
        fn with(stamps: &[TrustStamp]) -> Self {
            let peers = stamps.iter().zip(1..).map(|(stamp, n)| Peer {
                node: NodeId::from_bytes([n; 16]),
                address: ([10, 0, 0, n], 7443).into(),
                trust: *stamp,
                has_key: false,
            });
            Self {
                lists: ListSync::default(),
                own: stamp(5, 50),
                is_ca_host: false,
                peers: peers.collect(),
                now: Instant::now(),
                rng: StdRng::seed_from_u64(3),
            }
        }

        /// Who is asked next, by the last number of its address.
        fn asks(&mut self) -> Option<u8> {
            let Self { lists, own, is_ca_host, peers, now, rng } = self;
            lists.start_fetch(*own, *is_ca_host, peers, *now, rng).map(|peer| peer.node.as_bytes()[0])
        }

        fn finish_fetch(&mut self, n: u8, outcome: FetchOutcome) -> bool {
            self.lists.finish_fetch(NodeId::from_bytes([n; 16]), outcome, self.now)
        }

        fn pass(&mut self, time: Duration) {
            self.now += time;
        }
    }

    #[test]
    fn the_member_with_the_highest_number_is_asked_and_nobody_with_an_old_list() {
        let mut cluster = Cluster::with(&[stamp(4, 1), stamp(6, 2), stamp(7, 3), stamp(5, 50)]);
        assert_eq!(cluster.asks(), Some(3));
        cluster.pass(HEDGE_DELAY);
        assert_eq!(cluster.asks(), Some(2));
        cluster.pass(HEDGE_DELAY);
        assert_eq!(cluster.asks(), None);
        cluster.finish_fetch(3, FetchOutcome::Accepted);
        cluster.finish_fetch(2, FetchOutcome::NoUpdate);
        cluster.own = stamp(7, 3);
        assert_eq!((cluster.asks(), cluster.lists.in_flight.len()), (None, 0));
    }

    #[test]
    fn one_is_asked_at_a_time_and_another_when_it_takes_its_time() {
        let mut cluster = Cluster::with(&[stamp(6, 2); 9]);
        let mut asked = 0;
        for _ in 0..10 {
            asked += std::iter::from_fn(|| cluster.asks()).count();
            if asked < IN_FLIGHT_MAX {
                assert_eq!(cluster.lists.next_wake(cluster.now), Some(cluster.now + HEDGE_DELAY));
            }
            cluster.pass(HEDGE_DELAY);
        }
        assert_eq!(asked, IN_FLIGHT_MAX);
    }

    #[test]
    fn a_newer_list_waits_for_nobody() {
        let mut cluster = Cluster::with(&[stamp(6, 2), stamp(6, 2)]);
        assert!(cluster.asks().is_some() && cluster.asks().is_none());
        let late = usize::from(cluster.lists.in_flight.contains_key(&cluster.peers[0].node));
        cluster.peers[late].trust = stamp(7, 3);
        assert!(cluster.asks().is_some());
    }

    #[test]
    fn one_that_does_not_answer_rests_a_moment_and_one_that_lies_a_minute() {
        let mut cluster = Cluster::with(&[stamp(6, 2), stamp(9, 3)]);
        assert_eq!(cluster.asks(), Some(2));
        cluster.pass(HEDGE_DELAY);
        assert_eq!(cluster.asks(), Some(1));
        cluster.finish_fetch(2, FetchOutcome::Rejected);
        cluster.finish_fetch(1, FetchOutcome::NoUpdate);
        assert_eq!(cluster.asks(), None);
        assert_eq!(cluster.lists.next_wake(cluster.now), Some(cluster.now + BACKOFF_MIN));
        cluster.pass(BACKOFF_MIN);
        assert_eq!((cluster.asks(), cluster.asks()), (Some(1), None));
        cluster.finish_fetch(1, FetchOutcome::NoUpdate);
        cluster.pass(BACKOFF_MAX);
        assert_eq!(cluster.asks(), Some(2));
    }

    #[test]
    fn who_tells_of_a_list_that_it_does_not_have_is_asked_seldom_and_for_the_next_one_soon() {
        let mut cluster = Cluster::with(&[stamp(u64::MAX, 2)]);
        let start = cluster.now;
        let mut asked = Vec::new();
        while cluster.now < start + Duration::from_secs(300) {
            if cluster.asks().is_some() {
                asked.push((cluster.now - start).as_secs());
                assert!(!cluster.finish_fetch(1, FetchOutcome::NoUpdate), "nothing is wrong with no answer");
            }
            cluster.pass(BACKOFF_MIN);
        }
        assert_eq!(asked, [0, 1, 3, 7, 15, 31, 63, 123, 183, 243]);
        cluster.peers[0].trust = stamp(6, 6);
        assert_eq!(cluster.asks(), Some(1));
    }

    #[test]
    fn those_who_lie_do_not_keep_the_honest_from_being_asked() {
        // Seven say the highest number and are silent; one has the next list.
        let mut stamps = [stamp(u64::MAX, 2); 8];
        stamps[7] = stamp(6, 6);
        let mut cluster = Cluster::with(&stamps);
        let start = cluster.now;
        let mut open = Vec::new();
        let found = loop {
            while let Some(n) = cluster.asks() {
                open.push((n, cluster.now));
            }
            if open.iter().any(|(n, _)| *n == 8) {
                break cluster.now - start;
            }
            let now = cluster.now;
            let within = Duration::from_secs(2);
            for (n, _) in open.extract_if(.., |(_, at)| *at + within <= now) {
                cluster.finish_fetch(n, FetchOutcome::NoUpdate);
            }
            cluster.pass(HEDGE_DELAY);
        };
        assert!(found < Duration::from_secs(30), "{found:?}");
    }

    #[test]
    fn a_list_that_is_refused_is_told_once_whoever_has_it() {
        let mut cluster = Cluster::with(&[stamp(6, 2), stamp(6, 2)]);
        for first in [true, false] {
            let n = cluster.asks().expect("it was not asked yet");
            assert_eq!(cluster.finish_fetch(n, FetchOutcome::Rejected), first);
        }
    }

    #[test]
    fn another_list_of_the_same_number_concerns_a_holder_of_the_key_alone_and_once() {
        let mut cluster = Cluster::with(&[stamp(5, 51)]);
        assert_eq!(cluster.asks(), None);
        cluster.is_ca_host = true;
        assert_eq!(cluster.asks(), Some(1));
        cluster.finish_fetch(1, FetchOutcome::Accepted);
        assert_eq!(cluster.asks(), None);
        cluster.peers[0].trust = stamp(5, 52);
        assert_eq!(cluster.asks(), Some(1));
    }

    #[test]
    fn catching_up_takes_a_peer_that_was_met_and_the_newest_list() {
        let cases: [(&[u64], bool); 5] =
            [(&[], false), (&[0], false), (&[4, 6], false), (&[0, 5], true), (&[4], true)];
        for (versions, expected) in cases {
            let cluster = Cluster::with(&Vec::from_iter(versions.iter().map(|version| stamp(*version, 1))));
            assert_eq!(has_caught_up(cluster.own, &cluster.peers), expected, "{versions:?}");
        }
    }

    #[test]
    fn a_member_without_a_list_is_not_asked_for_one() {
        let mut cluster = Cluster::with(&[stamp(0, 7)]);
        (cluster.own, cluster.is_ca_host) = (stamp(0, 0), true);
        assert_eq!(cluster.asks(), None);
    }
}
