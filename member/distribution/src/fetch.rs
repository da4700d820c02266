//! Schedules piece requests across complete sources, and across peers that are fetching the same version.
//!
//! Members that fetch the same version share the work. Rendezvous hashing assigns each piece to one of them, which
//! downloads it from a complete source; the others download it from that member. The origin therefore uploads little
//! more than one copy, however many members fetch it. A member whose peers deliver nothing falls back to the complete
//! sources.
//!
//! Pure state: the same events in the same order always give the same requests.

use std::{collections::BTreeMap, time::Duration};

use lineside_wire::{HeldPieces, NodeId, backoff};
use tokio::time::Instant;

/// The maximum number of requests in flight per source, and in total. They are enough to keep a link busy during a
/// round trip, and few enough that their responses fit in a small machine's memory.
const IN_FLIGHT_PER_SOURCE_MAX: usize = 2;
const IN_FLIGHT_MAX: usize = 6;

/// How long to wait for fetching peers before requesting their pieces from a complete source.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The base and the limit of the exponential backoff after a source's consecutive failures.
const BACKOFF: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The interval at which a fetching peer is polled for the pieces that it has.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A request for one piece from one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PieceRequest {
    /// The member to request it from.
    pub from: NodeId,
    /// The piece's number.
    pub piece: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PieceState {
    Missing,
    InFlight,
    Stored,
}

/// A member that has some or all of the pieces.
#[derive(Debug)]
struct Source {
    /// The pieces that the source has. `None` if it has all of them.
    held: Option<Vec<bool>>,
    in_flight: usize,
    failures: u32,
    backoff_until: Instant,
    polled_at: Option<Instant>,
}

/// The download state of one version.
#[derive(Debug)]
pub struct Fetch {
    own: NodeId,
    pieces: Vec<PieceState>,
    /// Per piece, whether it is assigned to this member, which then downloads it from a complete source.
    is_assigned: Vec<bool>,
    sources: BTreeMap<NodeId, Source>,
    /// When a fetching peer last delivered a piece, or the set of fetching peers changed.
    peer_progress_at: Instant,
}

impl Fetch {
    /// Starts a download. `here` marks the pieces that are already stored.
    #[must_use]
    pub fn new(own: NodeId, here: &[bool], now: Instant) -> Self {
        let state = |here: &bool| if *here { PieceState::Stored } else { PieceState::Missing };
        Self {
            own,
            pieces: here.iter().map(state).collect(),
            is_assigned: vec![true; here.len()],
            sources: BTreeMap::new(),
            peer_progress_at: now,
        }
    }

    /// Whether every piece is stored.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.pieces.iter().all(|piece| *piece == PieceState::Stored)
    }

    /// Returns the number of stored pieces.
    #[must_use]
    pub fn here(&self) -> usize {
        self.pieces.iter().filter(|piece| **piece == PieceState::Stored).count()
    }

    /// Updates the sources: the members that have the whole version, and those that are fetching it.
    pub fn set_sources(&mut self, whole: &[NodeId], fetching: &[NodeId], now: Instant) {
        let is_known = |node: &NodeId| whole.contains(node) || fetching.contains(node);
        let fetchers_before: Vec<_> = self.fetchers().collect();
        self.sources.retain(|node, _| is_known(node));
        let all = whole.iter().map(|node| (node, true)).chain(fetching.iter().map(|node| (node, false)));
        for (node, has_all) in all.filter(|(node, _)| **node != self.own) {
            let source = self.sources.entry(*node).or_insert_with(|| Source {
                held: None,
                in_flight: 0,
                failures: 0,
                backoff_until: now,
                polled_at: None,
            });
            if has_all {
                source.held = None;
            } else if source.held.is_none() {
                source.held = Some(vec![false; self.pieces.len()]);
            }
        }
        let fetchers: Vec<_> = self.fetchers().collect();
        if fetchers != fetchers_before {
            self.peer_progress_at = now;
            for (piece, is_assigned) in (0_u32..).zip(&mut self.is_assigned) {
                let own_score = rendezvous_score(piece, self.own);
                *is_assigned = fetchers.iter().all(|other| rendezvous_score(piece, *other) < own_score);
            }
        }
    }

    /// Iterates over the peers that are fetching this version.
    fn fetchers(&self) -> impl Iterator<Item = NodeId> {
        self.sources.iter().filter(|(_, source)| source.held.is_some()).map(|(node, _)| *node)
    }

    /// Returns the fetching peers that are due to be polled for their pieces, and marks them as polled.
    pub fn to_be_asked(&mut self, now: Instant) -> Vec<NodeId> {
        let is_due = |source: &Source| {
            source.held.is_some()
                && source.backoff_until <= now
                && source.polled_at.is_none_or(|polled_at| polled_at + POLL_INTERVAL <= now)
        };
        let due = self.sources.iter_mut().filter(|(_, source)| is_due(source));
        due.map(|(node, source)| {
            source.polled_at = Some(now);
            *node
        })
        .collect()
    }

    /// Records which pieces a fetching peer has.
    pub fn holds(&mut self, node: NodeId, held: &HeldPieces) {
        let Some(pieces) = self.sources.get_mut(&node).and_then(|source| source.held.as_mut()) else {
            return;
        };
        for (first, count) in &held.ranges {
            let first = *first as usize;
            let last = first.saturating_add(*count as usize).min(pieces.len());
            pieces.iter_mut().take(last).skip(first).for_each(|piece| *piece = true);
        }
    }

    /// Returns the next request, and counts it as in flight.
    pub fn next(&mut self, now: Instant) -> Option<PieceRequest> {
        if self.sources.values().map(|source| source.in_flight).sum::<usize>() >= IN_FLIGHT_MAX {
            return None;
        }
        let is_available =
            |source: &Source| source.in_flight < IN_FLIGHT_PER_SOURCE_MAX && source.backoff_until <= now;
        let request = self.request_from_peer(is_available).or_else(|| {
            let awaits_peers = self.fetchers().next().is_some() && now < self.peer_progress_at + PEER_TIMEOUT;
            let (from, _) = self
                .sources
                .iter()
                .filter(|(_, source)| source.held.is_none() && is_available(source))
                .min_by_key(|(node, source)| {
                    (source.in_flight, source.failures, rendezvous_score(0, **node))
                })?;
            let assigned = self.missing().find(|piece| self.is_assigned[*piece as usize]);
            let piece = assigned.or_else(|| self.missing().next().filter(|_| !awaits_peers))?;
            Some(PieceRequest { from: *from, piece })
        })?;
        self.pieces[request.piece as usize] = PieceState::InFlight;
        if let Some(source) = self.sources.get_mut(&request.from) {
            source.in_flight += 1;
        }
        Some(request)
    }

    /// Requests a missing piece from a fetching peer that has it, preferring the peer with the fewest requests in
    /// flight.
    fn request_from_peer(&self, is_available: impl Fn(&Source) -> bool) -> Option<PieceRequest> {
        let peers = self.sources.iter().filter(|(_, source)| is_available(source));
        let mut peers: Vec<_> = peers
            .filter_map(|(node, source)| Some((source.in_flight, *node, source.held.as_ref()?)))
            .collect();
        peers.sort_by_key(|(in_flight, ..)| *in_flight);
        peers.into_iter().find_map(|(_, from, held)| {
            let piece = self.missing().find(|piece| held[*piece as usize])?;
            Some(PieceRequest { from, piece })
        })
    }

    /// Iterates over the pieces that are neither stored nor requested, from an offset that depends on this member's id.
    fn missing(&self) -> impl Iterator<Item = u32> {
        let count = self.pieces.len() as u64;
        let start = if count == 0 { 0 } else { rendezvous_score(0, self.own) % count };
        let order = (start..count).chain(0..start).filter_map(|at| u32::try_from(at).ok());
        order.filter(|piece| self.pieces[*piece as usize] == PieceState::Missing)
    }

    /// Records that a piece was received and written.
    pub fn arrived(&mut self, request: PieceRequest, now: Instant) {
        self.pieces[request.piece as usize] = PieceState::Stored;
        if let Some(source) = self.sources.get_mut(&request.from) {
            source.in_flight = source.in_flight.saturating_sub(1);
            source.failures = 0;
            if source.held.is_some() {
                self.peer_progress_at = now;
            }
        }
    }

    /// Records that a piece did not arrive or was corrupt, and backs off from its source exponentially.
    pub fn failed(&mut self, request: PieceRequest, now: Instant) {
        if self.pieces[request.piece as usize] == PieceState::InFlight {
            self.pieces[request.piece as usize] = PieceState::Missing;
        }
        if let Some(source) = self.sources.get_mut(&request.from) {
            source.in_flight = source.in_flight.saturating_sub(1);
            source.failures = source.failures.saturating_add(1);
            source.backoff_until = now + backoff::exponential(BACKOFF, source.failures, BACKOFF_MAX);
            if let Some(held) = &mut source.held {
                held[request.piece as usize] = false;
            }
        }
    }
}

/// Returns a member's rendezvous score for a piece. The highest score is assigned the piece. Members of different
/// releases fetch together, so this function must not change.
fn rendezvous_score(piece: u32, node: NodeId) -> u64 {
    let halves = node.as_bytes().as_chunks::<8>().0;
    halves
        .iter()
        .fold(mix_bits(u64::from(piece) + 1), |hash, half| mix_bits(hash ^ u64::from_le_bytes(*half)))
}

/// The finalizer of `SplitMix64`: every input bit affects every output bit.
pub(crate) const fn mix_bits(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use lineside_wire::testing::node_id;

    use super::*;

    const PIECES: usize = 200;

    /// Machines that fetch the same version together.
    struct Swarm {
        fetches: BTreeMap<NodeId, Fetch>,
        now: Instant,
        uploads: BTreeMap<NodeId, usize>,
    }

    impl Swarm {
        fn of(count: usize) -> Self {
            let now = Instant::now();
            let nodes = (0..count).map(|n| node_id(&format!("machine-{n}")));
            let fetches = nodes.map(|node| (node, Fetch::new(node, &[false; PIECES], now))).collect();
            Self { fetches, now, uploads: BTreeMap::new() }
        }

        fn held(&self, node: NodeId) -> HeldPieces {
            let here =
                |(piece, state): (u32, &PieceState)| (*state == PieceState::Stored).then_some((piece, 1));
            HeldPieces { ranges: (0..).zip(&self.fetches[&node].pieces).filter_map(here).collect() }
        }

        /// Advances time by 100 ms, in which each machine that is `alive` fetches a few pieces.
        fn step(&mut self, sources: &[NodeId], alive: &dyn Fn(NodeId) -> bool) {
            self.now += Duration::from_millis(100);
            let now = self.now;
            let nodes: Vec<_> = self.fetches.keys().copied().filter(|node| alive(*node)).collect();
            let (done, busy): (Vec<NodeId>, Vec<_>) =
                nodes.iter().partition(|node| self.fetches[node].is_complete());
            let whole = [sources, &done].concat();
            for node in &busy {
                let fetch = self.fetches.get_mut(node).unwrap();
                fetch.set_sources(&whole, &busy, now);
                for other in fetch.to_be_asked(now) {
                    let held = self.held(other);
                    self.fetches.get_mut(node).unwrap().holds(other, &held);
                }
                let fetch = self.fetches.get_mut(node).unwrap();
                let requests: Vec<_> = std::iter::from_fn(|| fetch.next(now)).collect();
                for request in requests {
                    if sources.contains(&request.from) || alive(request.from) {
                        *self.uploads.entry(request.from).or_default() += 1;
                        fetch.arrived(request, now);
                    } else {
                        fetch.failed(request, now);
                    }
                }
            }
        }

        fn is_done(&self) -> bool {
            self.fetches.values().all(Fetch::is_complete)
        }
    }

    #[test]
    fn source_uploads_little_more_than_one_copy_for_nine_machines() {
        let source = node_id("source");
        let mut swarm = Swarm::of(9);
        let steps = (1..2000).find(|_| {
            swarm.step(&[source], &|_| true);
            swarm.is_done()
        });
        assert!(steps.is_some(), "it never ends");
        assert!(swarm.uploads[&source] <= PIECES * 13 / 10, "{} of {PIECES}", swarm.uploads[&source]);
    }

    #[test]
    fn one_machine_fetches_from_all_sources_in_parallel() {
        let sources = [node_id("a"), node_id("b"), node_id("c")];
        let mut swarm = Swarm::of(1);
        while !swarm.is_done() {
            swarm.step(&sources, &|_| true);
        }
        assert!(sources.iter().all(|source| swarm.uploads[source] >= PIECES / 4), "{:?}", swarm.uploads);
        assert_eq!(swarm.uploads.values().sum::<usize>(), PIECES);
    }

    #[test]
    fn fetch_completes_after_a_source_and_a_peer_die() {
        let sources = [node_id("a"), node_id("b")];
        let dead = node_id("machine-1");
        let mut swarm = Swarm::of(3);
        (0..10).for_each(|_| swarm.step(&sources, &|_| true));
        let steps = (1..2000).find(|_| {
            swarm.step(&sources[1..], &|node| node != dead);
            swarm.fetches.iter().all(|(node, fetch)| *node == dead || fetch.is_complete())
        });
        assert!(steps.is_some(), "it never ends");
    }

    #[test]
    fn source_of_corrupt_pieces_is_backed_off() {
        let (good, bad) = (node_id("good"), node_id("bad"));
        let now = Instant::now();
        let mut fetch = Fetch::new(node_id("own"), &[false; 50], now);
        fetch.set_sources(&[good, bad], &[], now);
        let mut wrong = 0;
        for second in 0..200 {
            let now = now + Duration::from_secs(second);
            let requests: Vec<_> = std::iter::from_fn(|| fetch.next(now)).collect();
            for request in requests {
                if request.from == bad {
                    wrong += 1;
                    fetch.failed(request, now);
                } else {
                    fetch.arrived(request, now);
                }
            }
        }
        assert!(fetch.is_complete() && (1..10).contains(&wrong), "{wrong}");
    }
}
