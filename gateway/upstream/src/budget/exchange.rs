//! Decides what to ask of which gateway, and when a holder may take its share. Pure.
//!
//! A holder makes its claim visible first, and then asks every gateway whether it claims or has an overlapping share.
//! Of two that do so at once, at least one sees the other. A confirmed claim is taken each midnight without asking.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use lineside_wire::NodeId;

use super::{
    BorrowParams, BorrowResult, Usage,
    ledger::{Day, Ledger, Now, Revision},
    limits::Holders,
};

/// How often a gateway that has enough calls the others, to learn what they can spare and who holds a share.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The same for one that lacks budget or a share, and for a peer that did not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a response can justify rejections. It limits the calls that a flood of rejected requests causes.
const RESPONSE_TTL: Duration = Duration::from_millis(100);

/// How long a gateway does not borrow ahead after an urgent call: the caller would miss budget that is in transit.
const URGENT_PAUSE: Duration = Duration::from_secs(1);

/// A member of the cluster that is not revoked. This gateway is one.
#[derive(Clone, Debug)]
pub struct Member {
    pub node: NodeId,
    pub name: String,
    /// Also true while that is unknown.
    pub is_gateway: bool,
    /// Whether it can be called.
    pub is_present: bool,
}

/// A call to make, and to hand back with its result.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) to: NodeId,
    pub(super) params: BorrowParams,
    generation: u64,
    sent: Instant,
}

/// Why a holder cannot take its share yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The member list or a first response is awaited.
    Starting,
    /// This gateway's file was damaged today.
    Lost,
    /// That gateway's settings give it an overlapping share.
    Rival(NodeId),
    /// That gateway has, or may have, an overlapping share of today.
    Taken(NodeId),
    Unreachable(NodeId),
}

pub(super) struct Exchange {
    pub(super) ledger: Ledger,
    pub(super) members: Arc<[Member]>,
    /// Whether `members` is past the initial sync.
    pub(super) is_complete: bool,
    /// The last request that was rejected, and when. Cleared by an admission.
    pub(super) rejected: Option<(Usage, Instant)>,
    peers: BTreeMap<NodeId, Peer>,
    /// The ledger's generation to which `peers` belongs.
    generation: u64,
    /// The sum of the requests that wait, and when the last one arrived.
    demand: Usage,
    demand_since: Option<Instant>,
    paused_until: Option<Instant>,
}

#[derive(Default)]
struct Peer {
    /// What the call in flight asks for.
    pending: Option<Usage>,
    /// When the last finished call was sent, and whether it was urgent.
    called: Option<(Instant, bool)>,
    /// `None` if that call failed.
    response: Option<BorrowResult>,
}

impl Exchange {
    pub(super) fn new(ledger: Ledger) -> Self {
        Self {
            generation: ledger.generation(),
            ledger,
            members: Arc::default(),
            is_complete: false,
            rejected: None,
            peers: BTreeMap::new(),
            demand: Usage::ZERO,
            demand_since: None,
            paused_until: None,
        }
    }

    /// Brings the state up to `now` and to the ledger's settings. Precedes every other method.
    pub(super) fn advance(&mut self, now: Now) {
        self.ledger.advance(now);
        if self.generation != self.ledger.generation() {
            self.generation = self.ledger.generation();
            self.peers.clear();
            self.rejected = None;
        }
    }

    pub(super) fn set_members(&mut self, members: Arc<[Member]>, is_complete: bool) {
        self.peers.retain(|node, _| members.iter().any(|member| member.node == *node && member.is_present));
        (self.members, self.is_complete) = (members, is_complete);
    }

    pub(super) fn reserve(&mut self, amount: Usage) -> Option<(Day, Option<Revision>)> {
        self.ledger.reserve(amount).inspect(|_| self.rejected = None)
    }

    pub(super) fn add_demand(&mut self, amount: Usage, since: Instant) {
        self.demand = self.demand + amount;
        self.demand_since = self.demand_since.max(Some(since));
    }

    pub(super) fn remove_demand(&mut self, amount: Usage) {
        self.demand = self.demand - amount;
    }

    /// Whether a request that arrived at `since` and does not fit has reason to wait.
    pub(super) fn may_get(&self, amount: Usage, since: Instant) -> bool {
        let is_unknown =
            |member: &Member| self.peers.get(&member.node).is_none_or(|peer| peer.is_stale(since));
        let may_be_lent = || {
            self.lacking(amount).is_zero() || self.gateways().filter(|other| other.is_present).any(is_unknown)
        };
        self.ledger.host().is_some()
            && amount.fits(self.ledger.headroom())
            && (self.obstacle() == Some(Obstacle::Starting) || !self.is_complete || may_be_lent())
    }

    /// The part of `amount` that neither this gateway has, nor the others by their last responses.
    pub(super) fn lacking(&self, amount: Usage) -> Usage {
        let shortfall = self.ledger.shortfall(amount) - self.spare_elsewhere();
        // A debt in tokens does not hold up a request that uses none.
        shortfall.min(amount).zip(amount - self.ledger.headroom(), u64::max)
    }

    /// Whether there is something to borrow or a claim to confirm.
    pub(super) fn is_in_need(&self) -> bool {
        self.ledger.limits().is_any()
            && (self.ledger.open_claim().is_some() && !self.ledger.has_share()
                || !self.ledger.shortfall(self.demand).is_zero()
                || !self.refill(self.ledger.balance()).is_zero())
    }

    /// Takes the share if nothing is in the way, and returns the calls that are due.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<Call> {
        if self.ledger.open_claim().is_some() && self.obstacle().is_none() {
            let peers = &self.peers;
            self.ledger.confirm(|node| peers.get(node).is_some_and(|peer| peer.response.is_some()));
        }
        if !self.ledger.limits().is_any() {
            return Vec::new();
        }
        let mut nodes: Vec<_> = self.gateways().filter(|one| one.is_present).map(|one| one.node).collect();
        nodes.sort_by_key(|node| Reverse(self.response(*node).map(|response| response.spare.parts())));
        nodes.into_iter().filter_map(|node| self.call(node, now)).collect()
    }

    /// Ends a call; `None` if it failed.
    pub(super) fn finish(&mut self, call: &Call, result: Option<BorrowResult>) {
        // The next response has the same total, and is about the present claim.
        if call.generation != self.generation {
            return;
        }
        let response = result.filter(|result| self.ledger.receive(call.to, result));
        self.peers
            .insert(call.to, Peer { pending: None, called: Some((call.sent, call.params.urgent)), response });
    }

    /// Serves another gateway's call. The response must wait for the revision.
    pub(super) fn lend(&mut self, params: &BorrowParams, now: Instant) -> (BorrowResult, Revision) {
        if params.urgent {
            self.paused_until = Some(now + URGENT_PAUSE);
        }
        let (result, revision) = self.ledger.lend(params, self.demand);
        (BorrowResult { borrowing: !self.pending().is_zero(), ..result }, revision)
    }

    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let claim = self.ledger.open_claim()?;
        if self.ledger.is_lost() {
            return Some(Obstacle::Lost);
        }
        if !self.has_called_all() {
            return Some(Obstacle::Starting);
        }
        // The list of all gateways is common knowledge, so one that does not respond is taken to have the same.
        let trusts_absent = matches!(self.ledger.terms().holders, Holders::All(_));
        if let Some(rival) =
            claim.rivals.iter().find(|rival| !trusts_absent || self.response(**rival).is_some())
        {
            return Some(Obstacle::Rival(*rival));
        }
        let has_taken = |response: &BorrowResult| {
            response.lost || response.shares.iter().any(|share| share.overlaps(&claim.share))
        };
        if let Some((node, _)) = self.responses().find(|(_, response)| has_taken(response)) {
            return Some(Obstacle::Taken(node));
        }
        // After a midnight the absent ones are taken to have the same settings, or a dead holder could not be replaced.
        self.unreachable()
            .filter(|_| !trusts_absent && claim.since == self.ledger.day())
            .map(Obstacle::Unreachable)
    }

    /// Whether every gateway that is present has responded, or failed to.
    pub(super) fn has_called_all(&self) -> bool {
        let was_called =
            |other: &Member| self.peers.get(&other.node).is_some_and(|peer| peer.called.is_some());
        self.is_complete && self.gateways().filter(|other| other.is_present).all(was_called)
    }

    /// A gateway that has not responded and may have budget to lend. Once all holders are accounted for, one that is
    /// only remembered has been replaced.
    pub(super) fn unreachable_lender(&self) -> Option<NodeId> {
        let claims = self.responses().filter(|(_, response)| response.claim.is_some()).count();
        let holders = self.ledger.terms().holders.names().len().max(1);
        let lacks_holder = claims + usize::from(self.ledger.claim().is_some()) < holders;
        self.unreachable().filter(|node| lacks_holder || self.gateways().any(|other| other.node == *node))
    }

    /// A listed gateway, or else a remembered holder, that has not responded.
    fn unreachable(&self) -> Option<NodeId> {
        let own = self.ledger.host()?.node;
        let reported = self.responses().flat_map(|(_, response)| &response.holders);
        let holders = self.ledger.holders().iter().chain(reported).copied();
        let mut nodes = self.gateways().map(|other| other.node).chain(holders);
        nodes.find(|node| *node != own && self.response(*node).is_none())
    }

    pub(super) fn responses(&self) -> impl Iterator<Item = (NodeId, &BorrowResult)> {
        self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.response.as_ref()?)))
    }

    pub(super) fn spare_elsewhere(&self) -> Usage {
        self.responses().map(|(_, response)| response.spare).sum()
    }

    fn call(&mut self, to: NodeId, now: Instant) -> Option<Call> {
        let (lender, spare) = self.response(to).map(|last| (last.lender, last.spare)).unwrap_or_default();
        let pending = self.pending();
        let needed = (self.ledger.shortfall(self.demand) - pending).min(spare);
        let balance = self.ledger.balance() + pending - self.demand;
        // At most half of the difference, or two gateways would pass the rest of a budget back and forth.
        let ahead = self.refill(balance).min((spare - needed - balance).map(|more| more / 2));
        let more = if self.paused_until.is_some_and(|until| now < until) { needed } else { needed + ahead };
        let waiting = self.demand_since.filter(|_| !self.demand.is_zero());
        let is_in_need = self.is_in_need();
        let peer = self.peers.entry(to).or_default();
        if peer.pending.is_some() || (more.is_zero() && !peer.is_due(waiting, is_in_need, now)) {
            return None;
        }
        peer.pending = Some(more);
        let params = self.ledger.request(lender, more, waiting.is_some());
        Some(Call { to, params, generation: self.generation, sent: now })
    }

    /// What to borrow ahead of need. A gateway keeps up to half of an even part, to last through a partition, and
    /// refills when half of that is used.
    fn refill(&self, balance: Usage) -> Usage {
        let parts = 2 * (self.gateways().count() as u64 + 1);
        let target = Usage::limits(self.ledger.limits(), 0).map(|limit| limit / parts);
        target.zip(balance, |target, balance| if balance < target.div_ceil(2) { target - balance } else { 0 })
    }

    fn gateways(&self) -> impl Iterator<Item = &Member> {
        let own = self.ledger.host().map(|host| host.node);
        self.members.iter().filter(move |member| member.is_gateway && Some(member.node) != own)
    }

    fn response(&self, node: NodeId) -> Option<&BorrowResult> {
        self.peers.get(&node)?.response.as_ref()
    }

    fn pending(&self) -> Usage {
        self.peers.values().filter_map(|peer| peer.pending).sum()
    }
}

impl Peer {
    /// Whether it may have more to spare at `since` than is known. One that did not respond is not waited for.
    fn is_stale(&self, since: Instant) -> bool {
        let Some((sent, was_urgent)) = self.called else { return true };
        self.response
            .as_ref()
            .is_some_and(|last| last.borrowing || !was_urgent || sent + RESPONSE_TTL < since)
    }

    fn is_due(&self, waiting: Option<Instant>, is_in_need: bool, now: Instant) -> bool {
        let Some((sent, _)) = self.called else { return true };
        let is_awaited = waiting.is_some_and(|since| self.is_stale(since));
        let interval = match &self.response {
            Some(last) if is_awaited && last.borrowing => RESPONSE_TTL,
            Some(_) if is_awaited => Duration::ZERO,
            Some(_) if !is_in_need => POLL_INTERVAL,
            Some(_) | None => RETRY_INTERVAL,
        };
        sent + interval <= now
    }
}
