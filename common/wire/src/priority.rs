//! The priority of a client, and that of one of its calls.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// A client's priority. The highest sorts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Priority {
    /// Before all other clients.
    High,
    /// The default.
    #[default]
    Normal,
    /// After all other clients.
    Low,
}

/// What orders a call among others: its client's priority, and then the one that it asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallPriority {
    /// The priority of the client.
    pub client: Priority,
    /// 1 is the highest, and 0 is none.
    pub requested: u8,
}

impl Priority {
    /// All priorities, the highest first. `priority as usize` is the index.
    pub const ALL: [Self; 3] = [Self::High, Self::Normal, Self::Low];

    /// Each lower priority goes first once in this many turns, so that none starves.
    pub const TURNS: u32 = 16;

    /// Returns the priority that goes before the higher ones at this turn, if any.
    #[must_use]
    pub const fn leading(turn: u32) -> Option<Self> {
        match Self::TURNS - turn % Self::TURNS {
            1 => Some(Self::Low),
            2 => Some(Self::Normal),
            _ => None,
        }
    }

    /// Returns the sort key of this priority at a turn.
    #[must_use]
    pub fn at_turn(self, turn: u32) -> (bool, Self) {
        (Self::leading(turn).is_some_and(|leading| self < leading), self)
    }

    /// Whether this is the default.
    #[must_use]
    pub fn is_normal(&self) -> bool {
        *self == Self::Normal
    }

    const fn name(self) -> &'static str {
        match self {
            Self::High => "high",
            Self::Normal => "normal",
            Self::Low => "low",
        }
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Priority {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let named = Self::ALL.into_iter().find(|priority| text.eq_ignore_ascii_case(priority.name()));
        named.ok_or("expected high, normal or low")
    }
}

impl CallPriority {
    /// Returns the client's priority, or the requested one if that is lower, where 1 to 3 stand for [`Priority::ALL`].
    #[must_use]
    pub fn lowered(self) -> Priority {
        let requested = Priority::ALL.get(usize::from(self.requested.saturating_sub(1)));
        self.client.max(requested.copied().unwrap_or(Priority::Low))
    }
}

impl From<u8> for CallPriority {
    fn from(requested: u8) -> Self {
        Self { client: Priority::Normal, requested }
    }
}
