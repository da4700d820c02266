//! Which piece to ask of whom: of all that have the version at once, and of those that are fetching it themselves.
//!
//! Members that fetch the same version share the work: each piece belongs to one of them, by rendezvous hashing, who gets it
//! from a member that has the whole version; the others get it from there. So a version costs the member that brought it
//! little more than one upload, however many want it. Who waits in vain for the others goes on by itself.
//!
//! Pure state: the same events in the same order always give the same requests.

use std::{collections::BTreeMap, time::Duration};

use lineside_util::backoff;
use lineside_wire::{HeldPieces, NodeId};
use tokio::time::Instant;

/// Requests on their way to one member, and to all: enough that no link waits for a round trip, and few enough that their
/// answers fit the memory of a small machine.
const ASKED_OF_ONE_MAX: usize = 2;
const ASKED_MAX: usize = 6;

/// How long a member that fetches too is waited for before its pieces are asked of one that has all.
const PATIENCE: Duration = Duration::from_secs(1);

/// How long a member is left alone that failed, for each time in a row.
const REST: Duration = Duration::from_millis(500);
const REST_MAX: Duration = Duration::from_secs(30);

/// How often a member that fetches too is asked which pieces it has.
const HELD_EVERY: Duration = Duration::from_millis(200);

/// A piece to be asked of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PieceRequest {
    /// Whom.
    pub from: NodeId,
    /// Which.
    pub piece: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PieceState {
    Missing,
    Asked,
    Here,
}

/// Who has some of it.
#[derive(Debug)]
struct Source {
    /// The pieces that it has; `None` are all.
    held: Option<Vec<bool>>,
    asked: usize,
    failures: u32,
    rests_until: Instant,
    held_asked: Option<Instant>,
}

/// The copying of one version.
#[derive(Debug)]
pub struct Fetch {
    own: NodeId,
    pieces: Vec<PieceState>,
    /// Whether this member is the one of those that fetch who gets the piece from one that has all.
    is_ours: Vec<bool>,
    sources: BTreeMap<NodeId, Source>,
    /// When others last gave a piece, or the sources changed.
    others_at: Instant,
}

impl Fetch {
    /// A version of which these pieces are here.
    #[must_use]
    pub fn new(own: NodeId, here: &[bool], now: Instant) -> Self {
        let state = |here: &bool| if *here { PieceState::Here } else { PieceState::Missing };
        Self {
            own,
            pieces: here.iter().map(state).collect(),
            is_ours: vec![true; here.len()],
            sources: BTreeMap::new(),
            others_at: now,
        }
    }

    /// Whether every piece is here.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.pieces.iter().all(|piece| *piece == PieceState::Here)
    }

    /// How many pieces are here.
    #[must_use]
    pub fn here(&self) -> usize {
        self.pieces.iter().filter(|piece| **piece == PieceState::Here).count()
    }

    /// Says who has the version now: those that have all of it, and those that are fetching it.
    pub fn set_sources(&mut self, whole: &[NodeId], fetching: &[NodeId], now: Instant) {
        let is_known = |node: &NodeId| whole.contains(node) || fetching.contains(node);
        let fetchers_before: Vec<_> = self.fetchers().collect();
        self.sources.retain(|node, _| is_known(node));
        let all = whole.iter().map(|node| (node, true)).chain(fetching.iter().map(|node| (node, false)));
        for (node, has_all) in all.filter(|(node, _)| **node != self.own) {
            let source = self.sources.entry(*node).or_insert_with(|| Source {
                held: None,
                asked: 0,
                failures: 0,
                rests_until: now,
                held_asked: None,
            });
            if has_all {
                source.held = None;
            } else if source.held.is_none() {
                source.held = Some(vec![false; self.pieces.len()]);
            }
        }
        let fetchers: Vec<_> = self.fetchers().collect();
        if fetchers != fetchers_before {
            self.others_at = now;
            for (piece, is_ours) in (0_u32..).zip(&mut self.is_ours) {
                let place = place(piece, self.own);
                *is_ours = fetchers.iter().all(|other| self::place(piece, *other) < place);
            }
        }
    }

    /// The others that fetch this version.
    fn fetchers(&self) -> impl Iterator<Item = NodeId> {
        self.sources.iter().filter(|(_, source)| source.held.is_some()).map(|(node, _)| *node)
    }

    /// The members to be asked now which pieces they have.
    pub fn to_be_asked(&mut self, now: Instant) -> Vec<NodeId> {
        let is_due = |source: &Source| {
            source.held.is_some()
                && source.rests_until <= now
                && source.held_asked.is_none_or(|asked| asked + HELD_EVERY <= now)
        };
        let due = self.sources.iter_mut().filter(|(_, source)| is_due(source));
        due.map(|(node, source)| {
            source.held_asked = Some(now);
            *node
        })
        .collect()
    }

    /// Takes in which pieces a member has that is fetching too.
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

    /// The next piece to be asked for, which counts as asked from now on.
    pub fn next(&mut self, now: Instant) -> Option<PieceRequest> {
        if self.sources.values().map(|source| source.asked).sum::<usize>() >= ASKED_MAX {
            return None;
        }
        let may = |source: &Source| source.asked < ASKED_OF_ONE_MAX && source.rests_until <= now;
        let request = self.of_fetchers(may).or_else(|| {
            let waits = self.fetchers().next().is_some() && now < self.others_at + PATIENCE;
            let (from, _) = self
                .sources
                .iter()
                .filter(|(_, source)| source.held.is_none() && may(source))
                .min_by_key(|(node, source)| (source.asked, source.failures, self::place(0, **node)))?;
            let ours = self.missing().find(|piece| self.is_ours[*piece as usize]);
            let piece = ours.or_else(|| self.missing().next().filter(|_| !waits))?;
            Some(PieceRequest { from: *from, piece })
        })?;
        self.pieces[request.piece as usize] = PieceState::Asked;
        if let Some(source) = self.sources.get_mut(&request.from) {
            source.asked += 1;
        }
        Some(request)
    }

    /// A missing piece that another fetching member has, of the one that was asked for the fewest.
    fn of_fetchers(&self, may: impl Fn(&Source) -> bool) -> Option<PieceRequest> {
        let helpers = self.sources.iter().filter(|(_, source)| may(source));
        let mut helpers: Vec<_> =
            helpers.filter_map(|(node, source)| Some((source.asked, *node, source.held.as_ref()?))).collect();
        helpers.sort_by_key(|(asked, ..)| *asked);
        helpers.into_iter().find_map(|(_, from, held)| {
            let piece = self.missing().find(|piece| held[*piece as usize])?;
            Some(PieceRequest { from, piece })
        })
    }

    /// The pieces that are neither here nor asked for, beginning at a place that is this member's own.
    fn missing(&self) -> impl Iterator<Item = u32> {
        let count = self.pieces.len() as u64;
        let start = if count == 0 { 0 } else { place(0, self.own) % count };
        let order = (start..count).chain(0..start).filter_map(|at| u32::try_from(at).ok());
        order.filter(|piece| self.pieces[*piece as usize] == PieceState::Missing)
    }

    /// A piece came and is written.
    pub fn arrived(&mut self, request: PieceRequest, now: Instant) {
        self.pieces[request.piece as usize] = PieceState::Here;
        if let Some(source) = self.sources.get_mut(&request.from) {
            source.asked = source.asked.saturating_sub(1);
            source.failures = 0;
            if source.held.is_some() {
                self.others_at = now;
            }
        }
    }

    /// A piece did not come, or was wrong: its sender is left alone for a while, each time for longer.
    pub fn failed(&mut self, request: PieceRequest, now: Instant) {
        if self.pieces[request.piece as usize] == PieceState::Asked {
            self.pieces[request.piece as usize] = PieceState::Missing;
        }
        if let Some(source) = self.sources.get_mut(&request.from) {
            source.asked = source.asked.saturating_sub(1);
            source.failures = source.failures.saturating_add(1);
            source.rests_until = now + backoff::exponential(REST, source.failures, REST_MAX);
            if let Some(held) = &mut source.held {
                held[request.piece as usize] = false;
            }
        }
    }
}

/// A member's place in the order of a piece: the largest gets it first. Members of different releases fetch together, so it
/// stays as it is.
fn place(piece: u32, node: NodeId) -> u64 {
    let halves = node.as_bytes().as_chunks::<8>().0;
    halves.iter().fold(mixed(u64::from(piece) + 1), |hash, half| mixed(hash ^ u64::from_le_bytes(*half)))
}

/// Spreads every bit of a number over all: the last step of `SplitMix64`.
pub(crate) const fn mixed(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use lineside_wire::testing::node_id;

    use super::*;

    const PIECES: usize = 200;

    /// Machines that fetch one version from `source`, a piece each at a time.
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
                |(piece, state): (u32, &PieceState)| (*state == PieceState::Here).then_some((piece, 1));
            HeldPieces { ranges: (0..).zip(&self.fetches[&node].pieces).filter_map(here).collect() }
        }

        /// A tenth of a second, in which each of `alive` gets a few pieces.
        fn turn(&mut self, sources: &[NodeId], alive: &dyn Fn(NodeId) -> bool) {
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
    fn a_version_for_nine_machines_costs_the_first_little_more_than_one_upload() {
        let source = node_id("source");
        let mut swarm = Swarm::of(9);
        let turns = (1..2000).find(|_| {
            swarm.turn(&[source], &|_| true);
            swarm.is_done()
        });
        assert!(turns.is_some(), "it never ends");
        assert!(swarm.uploads[&source] <= PIECES * 13 / 10, "{} of {PIECES}", swarm.uploads[&source]);
    }

    #[test]
    fn one_machine_asks_all_that_have_it_at_once() {
        let sources = [node_id("a"), node_id("b"), node_id("c")];
        let mut swarm = Swarm::of(1);
        while !swarm.is_done() {
            swarm.turn(&sources, &|_| true);
        }
        assert!(sources.iter().all(|source| swarm.uploads[source] >= PIECES / 4), "{:?}", swarm.uploads);
        assert_eq!(swarm.uploads.values().sum::<usize>(), PIECES);
    }

    #[test]
    fn a_source_and_a_helper_that_die_cost_nothing_but_time() {
        let sources = [node_id("a"), node_id("b")];
        let dead = node_id("machine-1");
        let mut swarm = Swarm::of(3);
        (0..10).for_each(|_| swarm.turn(&sources, &|_| true));
        let turns = (1..2000).find(|_| {
            swarm.turn(&sources[1..], &|node| node != dead);
            swarm.fetches.iter().all(|(node, fetch)| *node == dead || fetch.is_complete())
        });
        assert!(turns.is_some(), "it never ends");
    }

    #[test]
    fn a_source_that_sends_wrong_bytes_is_asked_less_and_less() {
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
