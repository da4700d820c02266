//! Whether one member of a station with a standby is the active one, and what it offers to the PLC.
//!
//! No member decides that. A PLC selects one of its two clients, and a server or a call's station is given permission.

use std::time::{Duration, Instant};

/// How long a PLC may act on a ready that has been taken back, and how long it may take to read a result.
const PLC_LAG: Duration = Duration::from_millis(300);

/// How long a selection lasts unless it is read again. The PLC has chosen the other member by then, which needs the camera.
pub(crate) const SELECTION_LASTS: Duration = Duration::from_secs(1);

/// What a member knows of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// Whether its camera and its models work.
    pub fitness: Fitness,
    /// The hash of its models and settings; 0 while that is unknown.
    pub hash: u32,
    /// Whether it asks the other member to take over.
    pub hand_over: bool,
    /// Whether an administrator has confirmed its models and settings.
    pub is_confirmed: bool,
    /// Whether it may be active. `None` where the PLC selects.
    pub permission: Option<bool>,
}

/// Whether a member's camera and models work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fitness {
    /// One of them does not.
    #[default]
    Unable,
    /// It is taking over the camera, for which the next part waits.
    Starting,
    /// Both do.
    Able,
}

/// What a member offers to the PLC. PLC programs depend on the numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u16)]
pub enum Offer {
    /// It cannot inspect.
    #[default]
    Unable = 0,
    /// It can.
    Able = 1,
    /// It can, but asks to hand over.
    HandOver = 2,
    /// It can, and is to be trusted whatever its hash.
    Confirmed = 3,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Role {
    pub(crate) condition: Condition,
    pub(crate) is_active: bool,
    /// When it last read whether it is selected.
    pub(crate) selected_at: Option<Instant>,
    /// When the active member lost its permission.
    leaving_since: Option<Instant>,
}

impl Role {
    pub(crate) fn new(condition: Condition) -> Self {
        Self { condition, is_active: false, selected_at: None, leaving_since: None }
    }

    pub(crate) fn offer(&self) -> Offer {
        match self.condition {
            Condition { fitness: Fitness::Unable, .. } | Condition { hash: 0, .. } => Offer::Unable,
            Condition { hand_over: true, .. } => Offer::HandOver,
            Condition { is_confirmed: true, .. } => Offer::Confirmed,
            _ => Offer::Able,
        }
    }

    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.selected_at.is_some_and(|read| read + SELECTION_LASTS <= now)
    }

    pub(crate) fn takes_parts(&self) -> bool {
        self.is_active && self.leaving_since.is_none() && self.condition.fitness != Fitness::Starting
    }

    /// Whether the permission makes it active now, if that decides. `trigger` is the PLC's, if it has one.
    pub(crate) fn follow_permission(
        &mut self,
        is_running: bool,
        trigger: Option<bool>,
        deadline: Duration,
        now: Instant,
    ) -> Option<bool> {
        let is_permitted = self.condition.permission?;
        if is_permitted || !self.is_active || !self.condition.hand_over {
            self.leaving_since = None;
            return Some(is_permitted);
        }
        let waited = now.saturating_duration_since(*self.leaving_since.get_or_insert(now));
        // A PLC holds its trigger until it has the result.
        let is_open = is_running || trigger.is_some_and(|is_high| is_high || waited < PLC_LAG);
        Some(is_open && waited < deadline + 2 * PLC_LAG)
    }
}
