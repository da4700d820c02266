//! Decides which addresses to dial, and when.
//!
//! Does no I/O. A *remembered* member is one from the member file, and a *hint* is an address from mDNS. A *candidate*
//! is an address with an expected member, so conflicting claims about one address are tracked separately. Each is
//! dialled at once, and then retried:
//!
//! | Source | Without peers | With peers |
//! |---|---|---|
//! | Remembered member, seed | After 1, 2 and 5 s, then every 10 s | Every 60 s, while its member is not active |
//! | mDNS hint | Exponential backoff from 5 to 60 s | The same |
//!
//! The source with the fewest dials in flight goes next, so a flood of forged hints cannot starve the other sources.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use lineside_mdns::HINT_ADDRESSES_MAX;
use lineside_wire::{NodeId, backoff};
use rand::{RngExt, rngs::StdRng};
use tokio::time::Instant;

use crate::{
    MEMBERS_MAX,
    identity::{canonical, is_dialable},
};

/// Maximum concurrent dials.
pub(crate) const DIALS_MAX: usize = 4;

/// Maximum hinted members. Any host on the LAN can send hints.
pub(crate) const HINTS_MAX: usize = MEMBERS_MAX;
/// Minimum interval between dials of a hinted address. Failures double it up to [`HINT_INTERVAL_MAX`].
const HINT_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// Maximum interval between dials of a hinted address, before jitter.
const HINT_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Maximum addresses checked for a duplicate of this member. Real clones are few, and any member or host on the LAN can
/// report addresses.
pub(crate) const DUPLICATE_CHECKS_MAX: usize = 8;
/// How long an address is checked after our id was last reported or confirmed there.
const DUPLICATE_CHECK_TTL: Duration = Duration::from_secs(60);
/// Interval between dials of a confirmed duplicate, so that we rejoin soon after it is gone. They are cheap because
/// they reuse the connection.
const DUPLICATE_INTERVAL: Duration = HINT_INTERVAL_MIN;

/// Backoff for seeds and remembered members while this member has no peers.
const ALONE_INTERVALS: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(5), Duration::from_secs(10)];
/// Retry interval for seeds and remembered members once there are peers. These dials merge a split cluster, also after
/// gossip has forgotten the other side.
const SLOW_INTERVAL: Duration = Duration::from_secs(60);

/// How long a candidate is skipped after an unexpected peer responded.
const QUARANTINE: Duration = Duration::from_secs(60);

/// An address and the member expected there. A seed expects no particular member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Dial {
    pub(crate) address: SocketAddr,
    pub(crate) expect: Option<NodeId>,
}

/// What a dial found at the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DialResponse {
    Member(NodeId),
    /// Another machine that authenticated with our id.
    Duplicate,
    /// A peer that is not a member.
    NoMember,
    /// A peer that rejected our identity, or whose identity we rejected.
    Rejected,
    Unreachable,
}

/// The result of comparing a [`DialResponse`] with the expected member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DialOutcome {
    Reached,
    /// The address is our own, as in a list of seeds that all machines share.
    OwnAddress,
    /// Another machine has our id.
    Duplicate,
    WrongIdentity,
    NoMember,
    /// The address is unreachable. Holds the number of consecutive failures.
    Failed(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Remembered,
    Seed,
    Hint,
}

#[derive(Debug)]
struct Candidate {
    seed: bool,
    remembered: bool,
    hinted: bool,
    /// Until when this address is checked for a duplicate of this member.
    duplicate_until: Option<Instant>,
    added_at: Instant,
    /// When the last dial ended.
    last_dial: Option<Instant>,
    /// Dials since this member last lost all its peers.
    attempts: u32,
    /// Consecutive dials that did not reach the expected member.
    failures: u32,
    /// Factor for the next interval, so that machines that boot together do not dial in lockstep.
    jitter: f64,
    quarantined_until: Option<Instant>,
    /// The member that last responded at this address.
    reached: Option<NodeId>,
}

impl Candidate {
    fn new(added_at: Instant) -> Self {
        Self {
            seed: false,
            remembered: false,
            hinted: false,
            duplicate_until: None,
            added_at,
            last_dial: None,
            attempts: 0,
            failures: 0,
            jitter: 1.0,
            quarantined_until: None,
            reached: None,
        }
    }

    /// Returns the candidate's source with the highest priority, or `None` if it has none left.
    fn source(&self) -> Option<Source> {
        let sources = [
            (self.remembered, Source::Remembered),
            (self.seed, Source::Seed),
            (self.hinted || self.duplicate_until.is_some(), Source::Hint),
        ];
        sources.into_iter().find_map(|(is_set, source)| is_set.then_some(source))
    }

    /// Returns the delay between the last dial and the next, or `None` if there is no retry.
    fn interval(&self, alone: bool) -> Option<Duration> {
        let step = usize::try_from(self.attempts.saturating_sub(1)).unwrap_or(usize::MAX);
        let seed_interval = match (self.seed || self.remembered, alone) {
            (false, _) => None,
            (true, true) => Some(ALONE_INTERVALS[step.min(ALONE_INTERVALS.len() - 1)]),
            (true, false) => Some(SLOW_INTERVAL),
        };
        let hint_interval = (self.hinted || self.duplicate_until.is_some()).then(|| {
            if self.duplicate_until.is_some() && self.failures == 0 {
                DUPLICATE_INTERVAL
            } else {
                backoff::exponential(HINT_INTERVAL_MIN, self.failures.saturating_sub(1), HINT_INTERVAL_MAX)
            }
        });
        let interval = seed_interval.into_iter().chain(hint_interval).min()?;
        // Jitter must not take a hint below its minimum interval.
        let shortest = if seed_interval.is_none() { HINT_INTERVAL_MIN } else { Duration::ZERO };
        Some(interval.mul_f64(self.jitter).max(shortest))
    }

    fn due(&self, alone: bool) -> Option<Instant> {
        let due = match self.last_dial {
            None => self.added_at,
            Some(last_dial) => last_dial + self.interval(alone)?,
        };
        Some(self.quarantined_until.map_or(due, |until| due.max(until)))
    }
}

/// The candidates and the dials in flight.
#[derive(Debug)]
pub(crate) struct DialSchedule {
    own: NodeId,
    own_address: SocketAddr,
    alone: bool,
    candidates: BTreeMap<Dial, Candidate>,
    in_flight: BTreeSet<Dial>,
    /// When each address was last dialled, kept to enforce [`HINT_INTERVAL_MIN`].
    recent_dials: BTreeMap<SocketAddr, Instant>,
    rng: StdRng,
}

impl DialSchedule {
    pub(crate) fn new(own: NodeId, own_address: SocketAddr, rng: StdRng) -> Self {
        Self {
            own,
            own_address: canonical(own_address),
            alone: true,
            candidates: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            recent_dials: BTreeMap::new(),
            rng,
        }
    }

    /// Adds seed addresses. The configuration bounds their number.
    pub(crate) fn add_seeds(&mut self, seeds: &[SocketAddr], now: Instant) {
        for seed in seeds.iter().copied().filter(|seed| is_dialable(*seed)) {
            self.candidate(canonical(seed), None, now).seed = true;
        }
    }

    /// Replaces the remembered members.
    pub(crate) fn set_remembered(
        &mut self,
        members: impl IntoIterator<Item = (NodeId, SocketAddr)>,
        now: Instant,
    ) {
        self.candidates.values_mut().for_each(|candidate| candidate.remembered = false);
        let own = self.own;
        for (node, address) in members.into_iter().filter(|(node, _)| *node != own).take(MEMBERS_MAX) {
            self.candidate(address, Some(node), now).remembered = true;
        }
        self.prune();
    }

    /// Schedules dials to addresses at which our own id was reported. New addresses beyond [`DUPLICATE_CHECKS_MAX`] are
    /// ignored until earlier ones expire.
    pub(crate) fn check_duplicates(&mut self, addresses: &[SocketAddr], now: Instant) {
        self.expire_duplicate_checks(now);
        let own = self.own;
        for address in addresses.iter().map(|address| canonical(*address)) {
            let known = self.candidates.contains_key(&Dial { address, expect: Some(own) });
            let full =
                self.candidates.values().filter(|candidate| candidate.duplicate_until.is_some()).count()
                    >= DUPLICATE_CHECKS_MAX;
            if is_dialable(address) && address != self.own_address && (known || !full) {
                self.candidate(address, Some(own), now).duplicate_until = Some(now + DUPLICATE_CHECK_TTL);
            }
        }
    }

    fn expire_duplicate_checks(&mut self, now: Instant) {
        let mut any_expired = false;
        for candidate in self.candidates.values_mut() {
            any_expired |= candidate.duplicate_until.take_if(|until| *until <= now).is_some();
        }
        if any_expired {
            self.prune();
        }
    }

    /// Replaces the mDNS addresses of `node`. Returns `false` if there are too many hints.
    pub(crate) fn set_hint(&mut self, node: NodeId, addresses: &[SocketAddr], now: Instant) -> bool {
        if node == self.own {
            self.check_duplicates(addresses, now);
            return true;
        }
        let known = self.is_hinted(node);
        if !known && self.hinted_nodes().len() >= HINTS_MAX && !self.evict_failed_hint() {
            return false;
        }
        self.clear_hint(node);
        for address in addresses.iter().copied().filter(|a| is_dialable(*a)).take(HINT_ADDRESSES_MAX) {
            self.candidate(address, Some(node), now).hinted = true;
        }
        self.prune();
        true
    }

    /// Removes the mDNS addresses of `node`.
    pub(crate) fn remove_hint(&mut self, node: NodeId) {
        self.clear_hint(node);
        self.prune();
    }

    /// Updates this member's address, which is never dialled.
    pub(crate) fn set_own_address(&mut self, address: SocketAddr) {
        let address = canonical(address);
        if self.own_address != address {
            self.own_address = address;
            // Another member may now have our former address.
            let former = self.candidates.values_mut().filter(|candidate| candidate.reached == Some(self.own));
            former.for_each(|candidate| candidate.reached = None);
        }
    }

    /// Records whether this member has no peers. If it has just lost the last one, resets the backoff and returns
    /// `true`.
    pub(crate) fn set_alone(&mut self, alone: bool) -> bool {
        let became_alone = alone && !self.alone;
        if became_alone {
            self.candidates.values_mut().for_each(|candidate| candidate.attempts = 0);
        }
        self.alone = alone;
        became_alone
    }

    /// Returns the next dial that is due. It is in flight until [`Self::finish_dial`].
    pub(crate) fn next_dial(&mut self, is_active: impl Fn(NodeId) -> bool, now: Instant) -> Option<Dial> {
        self.expire_duplicate_checks(now);
        if self.in_flight.len() >= DIALS_MAX {
            return None;
        }
        let due = self.eligible(is_active).filter(|(_, _, due)| *due <= now);
        let source_of = |dial: &Dial| self.candidates.get(dial).and_then(Candidate::source);
        let dials_in_flight =
            |source| self.in_flight.iter().filter(|dial| source_of(dial) == Some(source)).count();
        let (dial, ..) = due.min_by_key(|(dial, candidate, due)| {
            let source = candidate.source().unwrap_or(Source::Hint);
            (dials_in_flight(source), source, candidate.attempts, *due, *dial)
        })?;
        self.in_flight.insert(dial);
        self.recent_dials.retain(|_, at| now < *at + HINT_INTERVAL_MIN);
        self.recent_dials.insert(dial.address, now);
        Some(dial)
    }

    /// Returns when [`Self::next_dial`] is due, or `None` if only another event can make it due.
    pub(crate) fn next_wake(&self, is_active: impl Fn(NodeId) -> bool) -> Option<Instant> {
        if self.in_flight.len() >= DIALS_MAX {
            return None;
        }
        self.eligible(is_active).map(|(_, _, due)| due).min()
    }

    /// Records and classifies the result of a dial.
    pub(crate) fn finish_dial(&mut self, dial: Dial, response: DialResponse, now: Instant) -> DialOutcome {
        self.in_flight.remove(&dial);
        self.recent_dials.insert(dial.address, now);
        let jitter = self.rng.random_range(0.8..1.2);
        let own = self.own;
        let Some(candidate) = self.candidates.get_mut(&dial) else { return classify(dial, response, own, 1) };
        candidate.last_dial = Some(now);
        candidate.jitter = jitter;
        candidate.attempts = candidate.attempts.saturating_add(1);
        candidate.failures = candidate.failures.saturating_add(1);
        let outcome = classify(dial, response, own, candidate.failures);
        let is_remembered = candidate.remembered;
        match (outcome, response) {
            (DialOutcome::Reached, DialResponse::Member(node)) => {
                (candidate.failures, candidate.reached) = (0, Some(node));
                self.defer_other_addresses(node, now);
            }
            (DialOutcome::OwnAddress, _) => candidate.reached = Some(own),
            (DialOutcome::Duplicate, _) => candidate.failures = 0,
            (DialOutcome::WrongIdentity | DialOutcome::NoMember, _) => {
                candidate.quarantined_until = Some(now + QUARANTINE);
            }
            (DialOutcome::Reached | DialOutcome::Failed(_), _) => {}
        }
        // Members may have exchanged addresses, as after DHCP forgot its leases. Any of them leads to the cluster.
        if is_remembered && outcome == DialOutcome::WrongIdentity {
            self.candidate(dial.address, None, now).remembered = true;
        }
        self.prune();
        outcome
    }

    /// Returns whether the dial goes to a configured seed.
    pub(crate) fn is_seed(&self, dial: Dial) -> bool {
        self.candidates.get(&dial).is_some_and(|candidate| candidate.seed)
    }

    /// Postpones further dials of a member that was just reached, which gives it time to become active.
    fn defer_other_addresses(&mut self, node: NodeId, now: Instant) {
        for (_, candidate) in self.candidates.iter_mut().filter(|(dial, _)| dial.expect == Some(node)) {
            candidate.last_dial = Some(now);
            candidate.attempts = candidate.attempts.max(1);
        }
    }

    /// Returns the candidates that still need a dial, each with its due time.
    fn eligible(
        &self,
        is_active: impl Fn(NodeId) -> bool,
    ) -> impl Iterator<Item = (Dial, &Candidate, Instant)> {
        // Our own id is always active, which must not suppress the checks for a duplicate.
        let own = self.own;
        let is_active_peer =
            move |node: Option<NodeId>| node.is_some_and(|node| node != own && is_active(node));
        self.candidates.iter().filter_map(move |(dial, candidate)| {
            let is_own = dial.address == self.own_address || candidate.reached == Some(self.own);
            let is_in_flight = self.in_flight.iter().any(|other| {
                other.address == dial.address || dial.expect.is_some() && other.expect == dial.expect
            });
            if is_own || is_in_flight || is_active_peer(dial.expect) || is_active_peer(candidate.reached) {
                return None;
            }
            let mut due = candidate.due(self.alone)?;
            if candidate.source() == Some(Source::Hint) {
                // Limit the rate per address, however many hints list it.
                due = self.recent_dials.get(&dial.address).map_or(due, |at| due.max(*at + HINT_INTERVAL_MIN));
            }
            Some((*dial, candidate, due))
        })
    }

    fn candidate(&mut self, address: SocketAddr, expect: Option<NodeId>, now: Instant) -> &mut Candidate {
        self.candidates.entry(Dial { address, expect }).or_insert_with(|| Candidate::new(now))
    }

    fn is_hinted(&self, node: NodeId) -> bool {
        self.candidates.iter().any(|(dial, candidate)| candidate.hinted && dial.expect == Some(node))
    }

    fn hinted_nodes(&self) -> BTreeSet<NodeId> {
        let hinted = self.candidates.iter().filter(|(_, candidate)| candidate.hinted);
        hinted.filter_map(|(dial, _)| dial.expect).collect()
    }

    fn clear_hint(&mut self, node: NodeId) {
        let of_node = self.candidates.iter_mut().filter(|(dial, _)| dial.expect == Some(node));
        of_node.for_each(|(_, candidate)| candidate.hinted = false);
    }

    /// Evicts the unreached hint with the most failures. Returns whether there was one.
    fn evict_failed_hint(&mut self) -> bool {
        let failed = self.candidates.iter().filter(|(_, candidate)| {
            candidate.hinted && candidate.reached.is_none() && candidate.failures > 0
        });
        let worst = failed.max_by_key(|(_, candidate)| candidate.failures).and_then(|(dial, _)| dial.expect);
        worst.map(|node| self.clear_hint(node)).is_some()
    }

    /// Removes candidates without a source. Adding a hint again does not bypass its minimum interval, because
    /// `recent_dials` outlives the candidate.
    fn prune(&mut self) {
        let in_flight = &self.in_flight;
        self.candidates.retain(|dial, candidate| candidate.source().is_some() || in_flight.contains(dial));
    }
}

fn classify(dial: Dial, response: DialResponse, own: NodeId, failures: u32) -> DialOutcome {
    match response {
        DialResponse::Member(node) if node == own => DialOutcome::OwnAddress,
        DialResponse::Duplicate => DialOutcome::Duplicate,
        DialResponse::Member(node) if dial.expect.is_some_and(|expected| expected != node) => {
            DialOutcome::WrongIdentity
        }
        DialResponse::Member(_) => DialOutcome::Reached,
        DialResponse::NoMember => DialOutcome::NoMember,
        DialResponse::Rejected => DialOutcome::WrongIdentity,
        DialResponse::Unreachable => DialOutcome::Failed(failures),
    }
}

#[cfg(test)]
mod tests;
