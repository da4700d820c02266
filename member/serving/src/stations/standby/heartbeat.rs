//! What the members of a pair tell each other. A member of an earlier release may lack the fields that have a default.

use serde::{Deserialize, Serialize};

use super::{isolation::Connectivity, revision::Revision};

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
    #[serde(default)]
    pub(super) counts_since_ms: Option<u64>,
    pub(super) time_ms: u64,
    #[serde(default)]
    pub(super) revision: Revision,
    /// How many parts in a row have ended in an error that another machine might not have.
    #[serde(default)]
    pub(super) errors_in_a_row: u64,
    #[serde(default)]
    pub(super) cannot_record: bool,
    /// Why it cannot write to its data directory.
    #[serde(default)]
    pub(super) write_error: Option<String>,
    /// Whether a handover has to wait, because the virtual IP would not follow at once.
    #[serde(skip)]
    pub(super) awaits_address: bool,
    #[serde(skip)]
    pub(super) connectivity: Connectivity,
}

/// What a member tells the other.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Heartbeat {
    pub(super) condition: Condition,
    pub(super) is_active: bool,
    /// Rises with each takeover. Of two active members, the one with the higher term stays.
    pub(super) term: u64,
    /// The hash that the pair last agreed on; `None` if this member may have missed a change since.
    pub(super) agreed: Option<u32>,
    /// The newest revision that an active member is known to have run.
    #[serde(default)]
    pub(super) confirmed: Revision,
    /// Why it has handed over unasked, until it gets another chance.
    #[serde(default)]
    pub(super) impairment: Option<String>,
    /// How many Modbus servers its machine could serve at the virtual IP.
    #[serde(default)]
    pub(super) address_rank: Option<usize>,
    /// Whether it is known to have missed no change.
    pub(super) is_current: bool,
    pub(super) is_handing_over: bool,
    pub(super) is_leaving: bool,
    /// Whether an administrator has confirmed that the other member is disconnected.
    pub(super) is_confirmed: bool,
    /// Why it gives way, or last did.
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

/// What an operator asks of one member.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Order {
    HandOver,
    Confirm,
}

impl Heartbeat {
    /// Why this member could not take over from the `active` one. A camera or a PLC is quoted after the first colon.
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
            // It would lose records and changes, but is still better than no active member.
            None => active.and(write_error.as_ref()).map(|why| {
                format!("it cannot write to its data directory: {why}; free space there, or repair its disk")
            }),
        }
    }

    /// Why it could not be relied on if the `active` member failed now. A planned switch may try it anyway.
    pub(super) fn failover_obstacle(&self, active: &Condition) -> Option<String> {
        let is_unconfirmed = active.hash.is_some() && !self.is_current;
        self.obstacle(Some(active))
            .or_else(|| {
                is_unconfirmed.then(|| "it has not yet confirmed the active member's settings".to_owned())
            })
            .or_else(|| self.impairment.as_ref().map(|why| format!("it has just handed over: {why}")))
    }

    /// Whether an active member has run a newer revision. This one then gives no OK, whoever asks.
    pub(super) fn is_outdated(&self) -> bool {
        self.condition.revision.is_older_than(&self.confirmed)
    }

    /// What an outdated member lacks.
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
