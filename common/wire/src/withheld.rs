//! Why a version does not serve although nothing has failed. Pure.
//!
//! Members exchange this as the text of [`ModelInfo::reason`], so the texts here are part of the protocol.

use crate::ModelInfo;

/// Why an operator or a setting keeps a version out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Withheld {
    /// The node loads models only on request.
    NotRequested,
    /// An operator has unloaded it.
    Unloaded,
    /// The cluster's desired state excludes it.
    Withdrawn,
    /// An operator has aborted its rollout.
    Aborted,
    /// A newer version has ended its rollout.
    Superseded,
    /// It was removed from the cluster, and a person's file of it is left.
    Removed,
}

impl Withheld {
    const ALL: [Self; 6] =
        [Self::NotRequested, Self::Unloaded, Self::Withdrawn, Self::Aborted, Self::Superseded, Self::Removed];

    /// Returns the reason to list. That of [`Self::Removed`] stands between the version's name and a remedy.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::NotRequested => "not loaded: this node loads models on request only (node.control)",
            Self::Unloaded => "unloaded on request; load it again to serve it",
            Self::Withdrawn => "withdrawn by the cluster: `lineside models history` lists the versions",
            Self::Aborted => "taken back on request: `lineside rollout promote` has it take over",
            Self::Superseded => "a newer version came before its rollout had ended",
            Self::Removed => "was removed from the cluster, and this file was put here by a person",
        }
    }

    /// Reads a listed reason. `None` means a failure.
    #[must_use]
    pub fn parse(reason: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|withheld| match withheld {
            // Several reasons are joined by semicolons, and another one may be a failure.
            Self::Removed => reason.contains(withheld.reason()) && !reason.contains("; "),
            _ => reason == withheld.reason(),
        })
    }
}

impl ModelInfo {
    /// Returns why this version is out of service on purpose; `None` if it serves or has failed.
    #[must_use]
    pub fn withheld(&self) -> Option<Withheld> {
        Withheld::parse(self.reason.as_deref()?)
    }

    /// Whether a removed version's file is among this version's reasons.
    #[must_use]
    pub fn has_removed_file(&self) -> bool {
        self.reason.as_ref().is_some_and(|reason| reason.contains(Withheld::Removed.reason()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_reads_back_unless_a_failure_is_joined_to_it() {
        for withheld in Withheld::ALL {
            assert_eq!(Withheld::parse(withheld.reason()), Some(withheld));
            assert_eq!(Withheld::parse(&format!("it is no ONNX model; {}", withheld.reason())), None);
        }
    }
}
