//! The verdict on a part, shared by gateways, stations, records and the quality monitor.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The parameter by which a gateway marks a response that its route found unsure.
pub const UNSURE_PARAMETER: &str = "lineside_unsure";

/// The outcome of a part's inspection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// A good part.
    Ok,
    /// A bad part.
    Nok,
    /// The part did not fail, but the result is truncated, is marked as unsure by its route, or has an unknown label.
    Unsure,
    /// The inspection failed.
    Error,
    /// The model gives no verdict.
    #[default]
    None,
}

/// The error for a string that is not a valid [`Verdict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a verdict is `ok`, `nok`, `unsure`, `error` or `none`")]
pub struct InvalidVerdict;

impl Verdict {
    /// Every verdict.
    pub const ALL: [Self; 5] = [Self::Ok, Self::Nok, Self::Unsure, Self::Error, Self::None];

    /// Returns the verdict's name in JSON, metrics, filters and the database.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Nok => "nok",
            Self::Unsure => "unsure",
            Self::Error => "error",
            Self::None => "none",
        }
    }

    /// The worse of two verdicts: an error, then NOK, unsure and OK.
    #[must_use]
    pub fn worst(self, other: Self) -> Self {
        let worst_first = [Self::Error, Self::Nok, Self::Unsure, Self::Ok];
        worst_first.into_iter().find(|verdict| [self, other].contains(verdict)).unwrap_or(Self::None)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Verdict {
    type Err = InvalidVerdict;

    fn from_str(text: &str) -> Result<Self, InvalidVerdict> {
        Self::ALL.into_iter().find(|verdict| verdict.name().eq_ignore_ascii_case(text)).ok_or(InvalidVerdict)
    }
}
