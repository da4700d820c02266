//! Decides from a pair's heartbeats whether this member is the active one. Pure.
//!
//! Two members that lose contact can both be active. That is safe for calls and Modbus servers, since each trigger
//! reaches only one of them, as long as both give the same verdicts. So a member is active only with the hash that the
//! pair last agreed on or with a newer revision, and it discards that agreement whenever it may have missed a change.
//! Where a PLC selects the active member, this module follows the selection, and tells the PLC whether a differing hash
//! is older or newer.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::time::Duration;

use lineside_station::PairInput;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    heartbeat::{CONFIRMED, Condition, HANDED_OVER, Heartbeat, Order, Switch},
    impairment::Impairment,
    isolation::Isolation,
    revision::Revision,
};

/// Interval of steps and polls.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

/// The heartbeat timeout, after which the peer counts as lost. A longer gap between two steps means that this member
/// was frozen.
pub(super) const TIMEOUT: Duration = Duration::from_millis(600);

/// How long a handover request or an administrator's confirmation may take to have effect before it expires.
pub(super) const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the active member may be unable to inspect, or no member may be active, as while new settings are applied.
const GRACE: Duration = Duration::from_secs(1);

/// The longest orderly restart or freeze after which a member that was active alone resumes.
pub(super) const ABSENCE_MAX: Duration = Duration::from_secs(60);

/// How long a standby relies on the peer's hash after receiving it in a heartbeat or reading it from the PLC.
const HASH_LEASE: Duration = Duration::from_secs(3);

/// How long a member runs a change alone before confirming it. By then the peer's lease has expired, or the peer has
/// detected its own isolation.
const SOLO_CONFIRM_DELAY: Duration = Duration::from_secs(4);

/// The maximum number of switches that the history keeps.
const SWITCHES_MAX: usize = 20;

/// This many unplanned switches within [`FLAPPING_WINDOW`] are reported as flapping. Two can be a failover test, with a
/// cable pulled on each side.
const FLAPPING_SWITCHES: usize = 3;
const FLAPPING_WINDOW: Duration = Duration::from_secs(600);

/// How the active member is chosen, which depends on the station's trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// A PLC selects one of its two clients.
    Plc,
    /// The heartbeats decide. The triggers are calls, or come from a PLC that connects to a Modbus server.
    Heartbeat,
}

/// The state of a pair that a member persists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Stored {
    pub(super) members: [String; 2],
    own: Revision,
    confirmed: Revision,
    is_isolated: bool,
    /// Set while this member is active alone. Valid only after a brief, orderly restart.
    pub(super) alone: Option<Alone>,
}

/// The state that a member resumes if it was active without its peer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Alone {
    hash: u32,
    term: u64,
    is_forced: bool,
    /// Whether the member was confirmed while its link was down, as after the loss of a peer on a direct cable.
    #[serde(default)]
    is_link_down: bool,
}

/// The failover state machine of one member of a pair.
pub(super) struct Takeover {
    mode: Mode,
    /// The names of this member and its peer, in that order.
    pub(super) names: [String; 2],
    pub(super) own: Heartbeat,
    /// The peer's last heartbeat, with the time at which its poll was sent.
    peer: Option<(Instant, Heartbeat)>,
    /// Since when the peer has been unable to inspect.
    peer_unable: Option<Instant>,
    /// Whether this member (`true`) or its peer (`false`) was active last. `None` while that is unknown.
    leads: Option<bool>,
    awake_since: Instant,
    stepped: Instant,
    /// When either member was last known to be active.
    served: Instant,
    hand_over_until: Option<Instant>,
    confirm_until: Option<Instant>,
    /// A takeover whose cause is expected in the peer's next heartbeat: its instant, and its Unix time in ms.
    unexplained: Option<(Instant, u64)>,
    /// The number of takeovers by this member.
    pub(super) takeovers: u64,
    /// The latest takeover, until it is written to the audit log.
    pub(super) last_takeover: Option<Switch>,
    /// The revision that this member ran last. `changed` is the time of its last change.
    last_run: Revision,
    changed: Instant,
    /// Until when the peer is assumed to still have the hash of its last heartbeat.
    lease: Option<Instant>,
    isolation: Isolation,
    /// Whether this member has lost its peer together with its own camera or link.
    pub(super) is_isolated: bool,
    impairment: Impairment,
    /// The cause of an automatic handover.
    hand_over_cause: Option<&'static str>,
}

impl Takeover {
    pub(super) fn new(mode: Mode, names: [String; 2], stored: Stored, now: Instant) -> Self {
        let mut own = Heartbeat { confirmed: stored.confirmed, ..Heartbeat::default() };
        let isolation = Isolation::new(stored.alone.as_ref().is_some_and(|alone| alone.is_link_down), now);
        if let Some(Alone { hash, term, is_forced, .. }) = stored.alone {
            (own.agreed, own.term, own.is_confirmed) = (Some(hash), term, is_forced);
        }
        Self {
            mode,
            names,
            own,
            peer: None,
            peer_unable: None,
            leads: None,
            awake_since: now,
            stepped: now,
            served: now,
            hand_over_until: None,
            confirm_until: None,
            unexplained: None,
            takeovers: 0,
            last_takeover: None,
            last_run: stored.own,
            changed: now,
            lease: None,
            isolation,
            is_isolated: stored.is_isolated,
            impairment: Impairment::default(),
            hand_over_cause: None,
        }
    }

    pub(super) fn stored(&self) -> Stored {
        let Heartbeat { agreed, term, is_confirmed, is_active, .. } = self.own;
        let is_alone = self.mode == Mode::Heartbeat && is_active && self.peer().is_none();
        let is_link_down = self.own.condition.connectivity.is_link_down;
        Stored {
            members: self.names.clone(),
            own: self.last_run.clone(),
            confirmed: self.own.confirmed.clone(),
            is_isolated: self.is_isolated,
            alone: agreed.filter(|_| is_alone).map(|hash| Alone {
                hash,
                term,
                is_forced: is_confirmed,
                is_link_down,
            }),
        }
    }

    /// Returns the input for the station. `problem` is the reason why its models cannot inspect, if any.
    pub(super) fn input(&self, problem: Option<String>) -> PairInput {
        let (own, is_selected_by_plc) = (&self.own, self.mode == Mode::Plc);
        PairInput {
            hash: own.condition.hash.unwrap_or(0),
            problem: self.veto().or(problem),
            // Unless a PLC selects, the peer takes over first, and this member finishes its open part, except if it
            // became inactive because of a change.
            hand_over: own.is_handing_over || !is_selected_by_plc && own.is_current,
            is_confirmed: self.is_confirming() || is_selected_by_plc && self.supersedes_peer(),
            may_be_active: own.is_active,
        }
    }

    /// Returns why this member must judge no part, even if a PLC selects it.
    pub(super) fn veto(&self) -> Option<String> {
        self.own.outdated().filter(|_| self.mode == Mode::Plc)
    }

    /// Whether the PLC may select this member in place of the peer, although their hashes differ.
    fn supersedes_peer(&self) -> bool {
        let (Some((_, peer)), own) = (&self.peer, &self.own.condition) else { return false };
        self.lease.is_some_and(|until| self.stepped < until)
            && peer.condition.hash.is_some_and(|hash| Some(hash) != own.hash)
            && own.revision.is_at_least(&peer.condition.revision)
            && own.revision.is_at_least(&self.own.confirmed)
    }

    /// Whether the peer's hash has to be read from the PLC. An ordinary takeover has finished by then, so the read does
    /// not delay it.
    pub(super) fn needs_peer_hash(&self) -> bool {
        self.lease.is_some_and(|until| self.stepped < until)
            && self.peer.as_ref().is_some_and(|(sent_at, _)| *sent_at + 2 * TIMEOUT < self.stepped)
    }

    /// Records the hash that the peer's PLC block held at `read`. A different hash or a gap in the reads ends the
    /// lease, since the peer's revision is then unknown.
    pub(super) fn see_peer_hash(&mut self, hash: u32, read: Instant) {
        let Some((_, peer)) = self.peer.as_ref().filter(|(sent_at, _)| *sent_at < read) else { return };
        let holds = self.lease.is_some_and(|until| read < until) && peer.condition.hash == Some(hash);
        self.lease = holds.then_some(read + HASH_LEASE);
    }

    /// Whether this member's revision is confirmed: no part can pass any more under a revision that it replaced.
    pub(super) fn confirms_revision(&self) -> bool {
        let Heartbeat { condition: own, is_active, is_confirmed, is_current, .. } = &self.own;
        let Some(peer) = self.peer() else {
            let is_only_one = self.mode == Mode::Plc || *is_confirmed;
            return *is_active
                && *is_current
                && is_only_one
                && self.changed + SOLO_CONFIRM_DELAY <= self.stepped;
        };
        let has_heard = peer.confirmed.includes(&own.revision);
        let stands_by = !peer.is_active && !peer.condition.is_inspecting;
        peer.condition.revision.includes(&own.revision) || *is_active && stands_by && has_heard
    }

    /// Whether a handover is requested, but still waits for the virtual IP.
    pub(super) fn is_about_to_hand_over(&self) -> bool {
        self.own.is_active && !self.own.is_handing_over && self.wants_to_hand_over()
    }

    fn wants_to_hand_over(&self) -> bool {
        self.hand_over_until.is_some() || self.own.is_leaving
    }

    pub(super) fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns the peer's last heartbeat, unless it has timed out.
    pub(super) fn peer(&self) -> Option<&Heartbeat> {
        self.peer.as_ref().filter(|(sent_at, _)| self.stepped < *sent_at + TIMEOUT).map(|(_, beat)| beat)
    }

    /// Returns the sum of `own` and the counts in the peer's last heartbeat, if there was one.
    pub(super) fn counts(&self, own: [u64; 5]) -> [u64; 5] {
        let other = self.peer.as_ref().map(|(_, beat)| beat.condition.counts).unwrap_or_default();
        std::array::from_fn(|at| own[at].saturating_add(other[at]))
    }

    /// Returns the earlier of the times at which the two members started counting.
    pub(super) fn counts_since_ms(&self) -> Option<u64> {
        let other = self.peer.as_ref().and_then(|(_, beat)| beat.condition.counts_since_ms);
        self.own.condition.counts_since_ms.into_iter().chain(other).min()
    }

    /// Whether either member is active, or was within the last [`GRACE`].
    pub(super) fn is_served(&self) -> bool {
        self.stepped < self.served + GRACE
    }

    /// Whether a lost link prevents this member from being active alone.
    pub(super) fn lacks_link(&self) -> bool {
        self.isolation.is_paused(self.stepped)
    }

    /// Whether this member was confirmed, and will resume automatically after its camera is back.
    pub(super) fn awaits_camera(&self) -> bool {
        self.isolation.awaits_camera()
    }

    /// Whether the pair has recently had repeated unplanned switches.
    pub(super) fn is_flapping(&self) -> bool {
        let counts = |switch: &&Switch| {
            let age = Duration::from_millis(self.own.condition.time_ms.abs_diff(switch.time_ms));
            age < FLAPPING_WINDOW && !switch.is_planned()
        };
        self.own.switches.iter().filter(counts).count() >= FLAPPING_SWITCHES
    }

    /// Whether an administrator's confirmation is pending.
    pub(super) fn is_confirming(&self) -> bool {
        self.confirm_until.is_some()
    }

    /// Accepts an operator's order, which takes effect in the next step.
    pub(super) fn order(&mut self, order: Order, now: Instant) {
        match order {
            Order::HandOver => self.hand_over_until = Some(now + ORDER_TIMEOUT),
            Order::Confirm if self.own.is_outdated() => {}
            Order::Confirm => {
                self.is_isolated = false;
                self.isolation.waive();
                (self.hand_over_until, self.confirm_until) = (None, Some(now + ORDER_TIMEOUT));
                self.own.is_confirmed = self.peer().is_none();
                // The peer may have taken over unnoticed, and must yield when it is back.
                self.raise_term(2);
            }
        }
    }

    /// Handles the response to a poll that was sent at `sent_at`.
    pub(super) fn record_response(&mut self, beat: Heartbeat, sent_at: Instant, now: Instant) {
        self.detect_freeze(now);
        // The response may be stale: it may have waited in a buffer while this member was frozen.
        if sent_at < self.awake_since {
            return;
        }
        if beat.is_active && (!self.own.is_active || beat.outranks(&self.own)) {
            self.leads = Some(false);
        }
        self.learn_confirmed(&beat);
        let (own, other) = (self.own.condition.hash, beat.condition.hash);
        let is_newest = other.is_some() && self.own.condition.revision.is_at_least(&beat.condition.revision);
        self.own.agreed = match self.leads {
            Some(true) => own.or(self.own.agreed),
            _ if beat.is_active => other.or(beat.agreed),
            _ if own.is_some() && (own == other || is_newest) => own,
            // After changes on both sides of a partition, the peer's agreed hash says nothing about this member's
            // revision.
            _ if !beat.confirmed.0.is_empty() && self.own.confirmed.compare(&beat.confirmed).is_none() => {
                self.own.agreed
            }
            _ => self.own.agreed.or(beat.agreed),
        };
        (self.own.is_confirmed, self.is_isolated, self.lease) = (false, false, Some(sent_at + HASH_LEASE));
        self.isolation.record_response(sent_at);
        self.peer_unable = beat.condition.problem.as_ref().map(|_| self.peer_unable.unwrap_or(now));
        self.keep_switches(beat.switches.clone());
        self.peer = Some((sent_at, beat));
    }

    fn learn_confirmed(&mut self, beat: &Heartbeat) {
        let Heartbeat { condition: own, confirmed, .. } = &mut self.own;
        if own.hash.is_some() && own.hash == beat.condition.hash {
            // Equal hashes: neither member runs anything newer, whichever confirmed revisions they remember.
            confirmed.advance(&own.revision);
            confirmed.inherit(&beat.confirmed);
            return;
        }
        let follows = beat.is_active && self.leads == Some(false) && !beat.confirmed.is_older_than(confirmed);
        if follows || confirmed.0.is_empty() || beat.confirmed.is_at_least(confirmed) {
            confirmed.advance(&beat.confirmed);
        }
    }

    /// Re-evaluates whether this member is active. Must be called every [`INTERVAL`].
    pub(super) fn step(&mut self, condition: Condition, now: Instant) {
        self.detect_freeze(now);
        // An administrator's confirmation applies only to the hash at that moment.
        let is_changed = condition.hash != self.own.condition.hash;
        self.confirm_until.take_if(|until| *until <= now || is_changed);
        self.hand_over_until.take_if(|until| *until <= now);
        self.observe(condition, now);
        let peer = self.peer.as_ref().filter(|(sent_at, _)| now < *sent_at + TIMEOUT);
        let cause = peer.and_then(|(_, peer)| self.impairment.step(&self.own, peer, now));
        if !self.wants_to_hand_over() {
            (self.hand_over_cause, self.hand_over_until) = (cause, cause.map(|_| now + ORDER_TIMEOUT));
        }
        self.own.impairment = self.impairment.cause().map(str::to_owned);
        self.own.is_handing_over =
            self.wants_to_hand_over() && (self.own.is_handing_over || !self.own.condition.awaits_address);
        if self.own.is_confirmed || self.is_confirming() {
            self.own.agreed = self.own.condition.hash.or(self.own.agreed);
        }
        self.own.is_current = self.is_current();
        let is_active = match self.mode {
            Mode::Plc => self.own.condition.is_inspecting,
            Mode::Heartbeat => self.own.is_current && self.is_due(now),
        };
        if self.own.is_active {
            self.own.cause = self.cause();
        }
        if is_active && !self.own.is_active {
            self.take_over(now);
        }
        self.own.is_active = is_active;
        if is_active && self.own.is_current && self.own.condition.hash.is_some() {
            self.own.agreed = self.own.condition.hash;
            self.own.confirmed.advance(&self.own.condition.revision);
        }
        if is_active || self.peer().is_some_and(|peer| peer.is_active) {
            self.served = now;
        }
        // Keep handing over until the virtual IP has moved, or the PLC's requests would reactivate this Modbus server.
        let has_moved = self.peer().is_some_and(|peer| peer.condition.has_plc);
        if is_active {
            self.confirm_until = None;
        } else if !self.own.condition.is_inspecting && (has_moved || !self.own.condition.has_plc) {
            self.hand_over_until = None;
        }
        self.explain();
    }

    /// Records a new condition, and discards the agreement if this member may have missed a change.
    fn observe(&mut self, mut condition: Condition, now: Instant) {
        condition.revision.inherit(&self.last_run);
        self.last_run.advance(&condition.revision);
        if condition.revision != self.own.condition.revision {
            self.changed = now;
        }
        let is_alone = self.mode == Mode::Heartbeat && self.peer().is_none();
        let is_disconnected = self.isolation.step(&condition, is_alone, self.own.is_confirmed, now);
        if is_disconnected && self.own.agreed.is_some() {
            self.is_isolated = true;
            self.forget_agreement();
        }
        self.own.condition = condition;
    }

    fn is_current(&self) -> bool {
        let Heartbeat { condition: Condition { hash, revision, .. }, agreed, confirmed, .. } = &self.own;
        // The leader's new hash is agreed with the next heartbeat.
        let may_change = self.leads == Some(true) && self.peer().is_some();
        let is_agreed = hash == agreed || may_change || agreed.is_some() && revision.is_at_least(confirmed);
        !self.own.is_outdated() && (self.mode == Mode::Plc || hash.is_some() && is_agreed)
    }

    fn forget_agreement(&mut self) {
        (self.own.agreed, self.own.is_confirmed, self.confirm_until) = (None, false, None);
        self.leads.take_if(|leads| *leads);
    }

    /// Detects that this member was frozen, and discards the agreement if it may have missed a change meanwhile.
    fn detect_freeze(&mut self, now: Instant) {
        if self.stepped + TIMEOUT < now {
            self.awake_since = now;
            // A member that was active alone has no peer to ask, and any change would have needed its confirmation.
            let is_resuming = self.peer.is_none() && self.leads.is_none();
            let was_alone = is_resuming || self.leads == Some(true) && self.peer().is_none();
            if !was_alone || self.stepped + ABSENCE_MAX < now {
                self.forget_agreement();
            }
        }
        self.stepped = now;
    }

    /// Whether this member should be active, provided that it is current.
    fn is_due(&self, now: Instant) -> bool {
        let own = &self.own;
        match self.peer() {
            _ if self.is_confirming() => true,
            None if self.lacks_link() || self.awaits_camera() => false,
            // After a restart, give the peer one heartbeat timeout to respond.
            None if self.leads.is_none() && now < self.awake_since + TIMEOUT => false,
            None => own.is_active || !own.is_handing_over,
            Some(peer) if own.is_active => !(peer.is_active && peer.outranks(own)),
            Some(peer) if peer.is_active => {
                let has_failed = self.peer_unable.is_some_and(|since| since + GRACE <= now);
                let has_the_plc = own.condition.has_plc && !peer.condition.has_plc;
                own.is_ready() && (peer.is_handing_over || has_failed || has_the_plc)
            }
            Some(peer) => {
                // With the same hash, the peer is current as soon as it has received this member's heartbeat.
                let is_candidate = peer.condition.hash == own.condition.hash && !peer.is_handing_over;
                !own.is_handing_over && (!is_candidate || own.outranks(peer))
            }
        }
    }

    fn take_over(&mut self, now: Instant) {
        self.raise_term(1);
        let time_ms = self.own.condition.time_ms;
        match self.leads.replace(true) {
            Some(true) => {}
            _ if self.is_confirming() => self.record(time_ms, CONFIRMED.to_owned()),
            Some(false) => self.unexplained = Some((now, time_ms)),
            // The first activation after a start is not a switch.
            None => {}
        }
    }

    fn raise_term(&mut self, by: u64) {
        let other = self.peer.as_ref().map_or(0, |(_, beat)| beat.term);
        self.own.term = self.own.term.max(other).saturating_add(by);
    }

    fn cause(&self) -> Option<String> {
        let ([name, _], Condition { problem, deselection, is_inspecting, .. }) =
            (&self.names, &self.own.condition);
        match (problem, deselection) {
            _ if self.own.is_handing_over => Some(match self.hand_over_cause {
                Some(why) => format!("{name} handed over, since {why}"),
                None => format!("{name} {HANDED_OVER}"),
            }),
            (Some(problem), _) => Some(format!("{name} could not inspect: {problem}")),
            (None, Some(why)) if !is_inspecting => Some(format!("{name} was deselected: {why}")),
            (None, _) => None,
        }
    }

    /// Records a takeover once the peer has reported its cause, or is lost. The cause can arrive late, since a PLC
    /// switches faster than a heartbeat.
    fn explain(&mut self) {
        let (Some((since, time_ms)), Some((sent_at, beat))) = (self.unexplained, &self.peer) else { return };
        let other = &self.names[1];
        let otherwise = match self.peer() {
            None => format!("{other} did not respond"),
            Some(_) if *sent_at <= since => return,
            Some(_) if self.mode == Mode::Plc || self.own.condition.has_plc => "the PLC chose it".to_owned(),
            Some(_) => format!("{other} was frozen or restarted"),
        };
        let cause = beat.cause.clone().unwrap_or(otherwise);
        self.unexplained = None;
        self.record(time_ms, cause);
    }

    fn record(&mut self, time_ms: u64, cause: String) {
        let [to, from] = self.names.clone();
        self.takeovers += 1;
        let switch = self.last_takeover.insert(Switch { time_ms, from, to, cause }).clone();
        self.keep_switches(vec![switch]);
    }

    fn keep_switches(&mut self, more: Vec<Switch>) {
        let all = &mut self.own.switches;
        all.extend(more);
        all.sort();
        all.dedup();
        all.drain(..all.len().saturating_sub(SWITCHES_MAX));
    }
}
