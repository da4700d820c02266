//! The liveness of a member. It is a string on the wire, so that a list with a state from a later release still
//! decodes.

use std::{fmt, str::FromStr};

/// A member's liveness, as seen by the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The member is responding.
    Alive,
    /// The member recently missed a probe. It counts as alive until it has had time to refute the suspicion.
    Suspect,
    /// The member stopped responding without announcing its departure.
    Down,
    /// The member left gracefully.
    Left,
    /// The trust list revokes the member's id, regardless of its liveness in gossip.
    Revoked,
}

impl Standing {
    /// The name in member lists.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
            Self::Revoked => "revoked",
        }
    }

    /// The words that follow a member's name in a message, such as "is down" or "has left".
    #[must_use]
    pub const fn phrase(self) -> &'static str {
        match self {
            Self::Alive => "is alive",
            Self::Suspect => "is suspect",
            Self::Down => "is down",
            Self::Left => "has left",
            Self::Revoked => "was revoked",
        }
    }

    /// Like [`Self::phrase`], for the `state` of a member list, which may be one of a later release.
    #[must_use]
    pub fn phrase_of(state: &str) -> String {
        state.parse::<Self>().map_or_else(|_| format!("is {state}"), |standing| standing.phrase().to_owned())
    }

    /// Whether the member takes part in the cluster, and calls may go there.
    #[must_use]
    pub const fn is_present(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The error for a string that is not a valid [`Standing`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown member state {0:?}: expected alive, suspect, down, left or revoked")]
pub struct InvalidStanding(String);

impl FromStr for Standing {
    type Err = InvalidStanding;

    fn from_str(text: &str) -> Result<Self, InvalidStanding> {
        [Self::Alive, Self::Suspect, Self::Down, Self::Left, Self::Revoked]
            .into_iter()
            .find(|standing| standing.as_str() == text)
            .ok_or_else(|| InvalidStanding(text.chars().take(32).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_reads_as_a_phrase() {
        let phrases = ["down", "left", "revoked", "asleep"].map(Standing::phrase_of);
        assert_eq!(phrases, ["is down", "has left", "was revoked", "is asleep"]);
    }

    #[test]
    fn a_standing_has_one_spelling() {
        let all = [Standing::Alive, Standing::Suspect, Standing::Down, Standing::Left, Standing::Revoked];
        for standing in all {
            assert_eq!(standing.to_string().parse(), Ok(standing));
        }
        assert!("Alive".parse::<Standing>().is_err() && "".parse::<Standing>().is_err());
    }
}
