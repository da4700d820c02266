//! The messages between the members of a pair.

use serde::{Deserialize, Serialize};

use super::{isolation::Connectivity, revision::Revision};

/// A member's observations of its own state.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Condition {
    /// Whether the station's settings name this member as `member`, not as `standby`.
    pub(super) is_primary: bool,
    /// Whether the member's station accepts triggers, or still has an open part.
    pub(super) is_inspecting: bool,
    /// Whether a PLC is sending requests to the member's Modbus server.
    pub(super) has_plc: bool,
    pub(super) hash: Option<u32>,
    /// Why the member cannot inspect.
    pub(super) problem: Option<String>,
    /// Why the PLC last deselected the member.
    pub(super) deselection: Option<String>,
    /// Triggers, OK, NOK, errors and missed triggers.
    pub(super) counts: [u64; 5],
    pub(super) counts_since_ms: Option<u64>,
    pub(super) time_ms: u64,
    pub(super) revision: Revision,
    /// The number of consecutive parts that ended in an error that another machine might not have.
    pub(super) errors_in_a_row: u64,
    pub(super) cannot_record: bool,
    /// Why the member cannot write to its data directory.
    pub(super) write_error: Option<String>,
    /// Whether a handover has to wait, because the virtual IP would not follow at once.
    #[serde(skip)]
    pub(super) awaits_address: bool,
    #[serde(skip)]
    pub(super) connectivity: Connectivity,
}

/// The state that a member reports to its peer.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Heartbeat {
    pub(super) condition: Condition,
    pub(super) is_active: bool,
    /// Increases with each takeover. Of two active members, the one with the higher term stays active.
    pub(super) term: u64,
    /// The hash that the pair last agreed on; `None` if this member may have missed a change since.
    pub(super) agreed: Option<u32>,
    /// The newest revision that an active member is known to have run.
    pub(super) confirmed: Revision,
    /// Why the member handed over automatically, until its cooldown ends.
    pub(super) impairment: Option<String>,
    /// How many Modbus servers the member's machine could serve at the virtual IP.
    pub(super) address_rank: usize,
    /// Whether the member is known to have missed no change.
    pub(super) is_current: bool,
    pub(super) is_handing_over: bool,
    pub(super) is_leaving: bool,
    /// Whether an administrator has confirmed that the other member is disconnected.
    pub(super) is_confirmed: bool,
    /// Why the member is giving up the active role, or last did.
    pub(super) cause: Option<String>,
    pub(super) switches: Vec<Switch>,
}

/// A change of the active member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(super) struct Switch {
    pub(super) time_ms: u64,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) cause: String,
}

/// The causes of a planned switch. Members exchange and store a cause as text, so these are part of the protocol.
pub(super) const HANDED_OVER: &str = "handed over";
pub(super) const CONFIRMED: &str = "an administrator confirmed it";

impl Switch {
    /// Whether an operator or an orderly stop has caused it.
    pub(super) fn is_planned(&self) -> bool {
        self.cause.ends_with(HANDED_OVER) || self.cause == CONFIRMED
    }
}

/// An operator's command to one member.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Order {
    HandOver,
    Confirm,
}

impl Heartbeat {
    /// Returns why this member could not take over from the `active` one. Text from a camera or a PLC appears only
    /// after the first colon.
    pub(super) fn obstacle(&self, active: Option<&Condition>) -> Option<String> {
        let Condition { hash, revision, problem, write_error, .. } = &self.condition;
        let differs = active.is_some_and(|active| {
            let is_as_good =
                revision.is_at_least(&active.revision) && !revision.lacks_more_than(&active.revision);
            active.hash.is_some() && active.hash != *hash && !is_as_good
        });
        match problem {
            _ if self.is_leaving => Some("it is shutting down".to_owned()),
            _ if self.is_outdated() => self.outdated(),
            Some(problem) => Some(format!("it cannot inspect: {problem}")),
            None if differs => {
                Some("its models or settings differ from those of the active member".to_owned())
            }
            // Such a member would lose records and changes, but is still better than no active member.
            None => active.and(write_error.as_ref()).map(|why| {
                format!("it cannot write to its data directory: {why}; free space there, or repair its disk")
            }),
        }
    }

    /// Returns why this member could not be relied on if the `active` member failed now. A planned switch may still try
    /// it.
    pub(super) fn failover_obstacle(&self, active: &Condition) -> Option<String> {
        let is_unconfirmed = active.hash.is_some() && !self.is_current;
        self.obstacle(Some(active))
            .or_else(|| {
                is_unconfirmed.then(|| "it has not yet confirmed the active member's settings".to_owned())
            })
            .or_else(|| self.impairment.as_ref().map(|why| format!("it has just handed over: {why}")))
    }

    /// Whether an active member has run a newer revision. This member then gives no OK verdict, whatever triggers it.
    pub(super) fn is_outdated(&self) -> bool {
        self.condition.revision.is_older_than(&self.confirmed)
    }

    /// Returns a message that names the missed change, if this member is outdated.
    pub(super) fn outdated(&self) -> Option<String> {
        let lacking = self.is_outdated().then(|| self.confirmed.difference(&self.condition.revision))?;
        Some(format!("it is outdated: it has missed the change to {lacking}"))
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_current && self.condition.problem.is_none() && !self.is_handing_over
    }

    pub(super) fn outranks(&self, other: &Self) -> bool {
        let rank = |beat: &Self| (beat.term, beat.condition.is_primary);
        rank(self) > rank(other)
    }
}
