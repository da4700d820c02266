//! Decides from a pair's heartbeats whether this member is the active one. Pure.
//!
//! Two members that lose each other are both active. That is safe for calls and Modbus servers, since each trigger
//! reaches only one, as long as they judge alike. So a member keeps the hash that the pair last agreed on, is active with
//! no other, and forgets it whenever it may have missed a change. Where a PLC selects, this only follows.

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Interval of steps and polls.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

/// Silence after which the other member counts as lost. A longer pause between two steps is a freeze of this one.
pub(super) const TIMEOUT: Duration = Duration::from_millis(600);

/// How long a request to hand over, or a confirmation, waits to take effect.
pub(super) const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the active member may be unable to inspect, or none may be active, as while new settings are applied.
const GRACE: Duration = Duration::from_secs(1);

const SWITCHES_MAX: usize = 20;

/// What triggers the station.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// A PLC that selects one of its two clients.
    Plc,
    /// Calls, or a PLC that connects to a Modbus server.
    Heartbeat,
}

/// What a member observes of itself.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Condition {
    /// Whether it is `member`, and not `standby`.
    pub(super) is_primary: bool,
    /// Whether its station takes triggers, or still has an open part.
    pub(super) is_inspecting: bool,
    /// Whether a PLC talks to its Modbus server.
    pub(super) has_plc: bool,
    pub(super) hash: Option<u32>,
    /// Why it cannot inspect.
    pub(super) problem: Option<String>,
    /// Why its PLC last deselected it.
    pub(super) deselection: Option<String>,
    /// Triggers, OK, NOK, errors and missed triggers.
    pub(super) counts: [u64; 5],
    pub(super) time_ms: u64,
}

/// What a member tells the other.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Heartbeat {
    pub(super) condition: Condition,
    pub(super) is_active: bool,
    /// Rises with each takeover. Of two active members, the one with the higher term stays.
    pub(super) term: u64,
    /// The hash that the pair last agreed on.
    agreed: Option<u32>,
    /// Whether it is known to have missed no change.
    pub(super) is_current: bool,
    pub(super) is_handing_over: bool,
    pub(super) is_leaving: bool,
    /// Whether an administrator has confirmed that the other member is disconnected.
    pub(super) is_confirmed: bool,
    /// Why it gives way, or last did.
    cause: Option<String>,
    pub(super) switches: Vec<Switch>,
}

/// A change of the active member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(super) struct Switch {
    time_ms: u64,
    from: String,
    to: String,
    cause: String,
}

/// What an operator asks of one member.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Order {
    HandOver,
    Confirm,
}

/// One member's side of a pair.
pub(super) struct Takeover {
    mode: Mode,
    /// This member and the other.
    pub(super) names: [String; 2],
    pub(super) own: Heartbeat,
    /// The other's last heartbeat, with the time at which it was requested.
    peer: Option<(Instant, Heartbeat)>,
    /// Since when the other has been unable to inspect.
    peer_unable: Option<Instant>,
    /// Whether it was active last, or the other was. `None` while that is not known.
    leads: Option<bool>,
    awake_since: Instant,
    stepped: Instant,
    /// When either member was last known to be active.
    served: Instant,
    hand_over_until: Option<Instant>,
    confirm_until: Option<Instant>,
    /// A takeover whose cause the other's next heartbeat has, with its time since 1970.
    unexplained: Option<(Instant, u64)>,
    /// The takeovers by this member.
    pub(super) takeovers: u64,
}

impl Heartbeat {
    /// Why this member could not take over from one with this hash. A camera or a PLC is quoted after the first colon.
    pub(super) fn obstacle(&self, active: Option<u32>) -> Option<String> {
        let differs = active.is_some() && active != self.condition.hash;
        match &self.condition.problem {
            _ if self.is_leaving => Some("it is shutting down".to_owned()),
            Some(problem) => Some(format!("it cannot inspect: {problem}")),
            None if differs => {
                Some("its models or settings differ from those of the active member".to_owned())
            }
            None => None,
        }
    }

    /// Why it would not take over if the `active` member failed now. A planned switch can wait for the next heartbeat.
    pub(super) fn failover_obstacle(&self, active: Option<u32>) -> Option<String> {
        let is_unconfirmed = active.is_some() && !self.is_current;
        self.obstacle(active).or_else(|| {
            is_unconfirmed.then(|| "it has not yet confirmed the active member's settings".to_owned())
        })
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_current && self.condition.problem.is_none() && !self.is_handing_over
    }

    fn outranks(&self, other: &Self) -> bool {
        let rank = |beat: &Self| (beat.term, beat.condition.is_primary);
        rank(self) > rank(other)
    }
}

impl Takeover {
    pub(super) fn new(mode: Mode, names: [String; 2], now: Instant) -> Self {
        Self {
            mode,
            names,
            own: Heartbeat::default(),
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
        }
    }

    pub(super) fn mode(&self) -> Mode {
        self.mode
    }

    /// The other's heartbeat, while the two are in contact.
    pub(super) fn peer(&self) -> Option<&Heartbeat> {
        self.peer.as_ref().filter(|(asked, _)| self.stepped < *asked + TIMEOUT).map(|(_, beat)| beat)
    }

    /// The counts of both members, as far as they were heard.
    pub(super) fn counts(&self, own: [u64; 5]) -> [u64; 5] {
        let other = self.peer.as_ref().map(|(_, beat)| beat.condition.counts).unwrap_or_default();
        std::array::from_fn(|at| own[at].saturating_add(other[at]))
    }

    /// Whether either member is active, or was a moment ago.
    pub(super) fn is_served(&self) -> bool {
        self.stepped < self.served + GRACE
    }

    /// Whether a confirmation waits to take effect.
    pub(super) fn is_confirming(&self) -> bool {
        self.confirm_until.is_some()
    }

    /// Takes an operator's order, for the next step.
    pub(super) fn order(&mut self, order: Order, now: Instant) {
        match order {
            Order::HandOver => self.hand_over_until = Some(now + ORDER_TIMEOUT),
            Order::Confirm => {
                (self.hand_over_until, self.confirm_until) = (None, Some(now + ORDER_TIMEOUT));
                self.own.is_confirmed = self.peer().is_none();
                // The other may have taken over unheard, and must give way when it is back.
                self.raise_term(2);
            }
        }
    }

    /// Takes the response to a poll that was sent at `asked`.
    pub(super) fn hear(&mut self, beat: Heartbeat, asked: Instant, now: Instant) {
        self.wake(now);
        // It may have waited in a buffer while this member was frozen.
        if asked < self.awake_since {
            return;
        }
        if beat.is_active && (!self.own.is_active || beat.outranks(&self.own)) {
            self.leads = Some(false);
        }
        let (own, other) = (self.own.condition.hash, beat.condition.hash);
        self.own.agreed = match self.leads {
            Some(true) => own.or(self.own.agreed),
            _ if beat.is_active => other.or(beat.agreed),
            _ if own.is_some() && own == other => own,
            _ => self.own.agreed.or(beat.agreed),
        };
        self.own.is_confirmed = false;
        self.peer_unable = beat.condition.problem.as_ref().map(|_| self.peer_unable.unwrap_or(now));
        self.keep_switches(beat.switches.clone());
        self.peer = Some((asked, beat));
    }

    /// Decides anew. To be called every [`INTERVAL`].
    pub(super) fn step(&mut self, condition: Condition, now: Instant) {
        self.wake(now);
        // What an administrator confirmed is the hash of that moment.
        let is_changed = condition.hash != self.own.condition.hash;
        self.confirm_until.take_if(|until| *until <= now || is_changed);
        self.hand_over_until.take_if(|until| *until <= now);
        self.own.condition = condition;
        self.own.is_handing_over = self.hand_over_until.is_some() || self.own.is_leaving;
        let hash = self.own.condition.hash;
        if self.own.is_confirmed || self.is_confirming() {
            self.own.agreed = hash.or(self.own.agreed);
        }
        // The leader's new hash is agreed with the next heartbeat.
        let may_change = self.leads == Some(true) && self.peer().is_some();
        self.own.is_current =
            self.mode == Mode::Plc || hash.is_some() && (hash == self.own.agreed || may_change);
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
        if is_active || self.peer().is_some_and(|peer| peer.is_active) {
            self.served = now;
        }
        // Until the virtual IP has moved, the PLC would bring a Modbus server back.
        let has_moved = self.peer().is_some_and(|peer| peer.condition.has_plc);
        if is_active {
            self.confirm_until = None;
        } else if !self.own.condition.is_inspecting && (has_moved || !self.own.condition.has_plc) {
            self.hand_over_until = None;
        }
        self.explain();
    }

    /// Notices a freeze of this member.
    fn wake(&mut self, now: Instant) {
        if self.stepped + TIMEOUT < now {
            self.awake_since = now;
            // One that led alone has nobody to ask, and any change has needed its confirmation.
            if self.leads != Some(true) || self.peer().is_some() {
                self.own.agreed = None;
                self.leads.take_if(|leads| *leads);
            }
        }
        self.stepped = now;
    }

    /// Whether it is this member's turn, if it is current.
    fn is_due(&self, now: Instant) -> bool {
        let own = &self.own;
        match self.peer() {
            _ if self.is_confirming() => true,
            None => own.is_active || !own.is_handing_over,
            Some(peer) if own.is_active => !(peer.is_active && peer.outranks(own)),
            Some(peer) if peer.is_active => {
                let has_failed = self.peer_unable.is_some_and(|since| since + GRACE <= now);
                let has_the_plc = own.condition.has_plc && !peer.condition.has_plc;
                own.is_ready() && (peer.is_handing_over || has_failed || has_the_plc)
            }
            Some(peer) => {
                // With the same hash, the other is current as soon as it has heard this one.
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
            _ if self.is_confirming() => self.record(time_ms, "an administrator confirmed it".to_owned()),
            Some(false) => self.unexplained = Some((now, time_ms)),
            // Its first start is no switch.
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
            _ if self.own.is_handing_over => Some(format!("{name} handed over")),
            (Some(problem), _) => Some(format!("{name} could not inspect: {problem}")),
            (None, Some(why)) if !is_inspecting => Some(format!("{name} was deselected: {why}")),
            (None, _) => None,
        }
    }

    /// Records a takeover once the other member has given its cause, or is lost. A PLC is faster than a heartbeat.
    fn explain(&mut self) {
        let (Some((since, time_ms)), Some((asked, beat))) = (self.unexplained, &self.peer) else { return };
        let other = &self.names[1];
        let otherwise = match self.peer() {
            None => format!("{other} did not respond"),
            Some(_) if *asked <= since => return,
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
        self.keep_switches(vec![Switch { time_ms, from, to, cause }]);
    }

    fn keep_switches(&mut self, more: Vec<Switch>) {
        let all = &mut self.own.switches;
        all.extend(more);
        all.sort();
        all.dedup();
        all.drain(..all.len().saturating_sub(SWITCHES_MAX));
    }
}
