//! The version policy: which versions of a model serve.
//!
//! By default only the highest serves: a version 4 that is added beside version 3 is meant to replace it, and every
//! serving version holds its sessions' memory. `latest` skips versions that fail to load, so a broken newest version
//! never leaves a model unserved, either while the node runs or after a restart.

use std::collections::BTreeSet;

use lineside_wire::{ModelVersion, VersionPolicy};

use crate::settings::{Versions, VersionsWord};

/// The maximum number of versions of an explicit list that are reported. Each node's model list repeats the policy for
/// every version.
const REPORTED_MAX: usize = 64;

/// The maximum number of older versions that are tried when newer ones fail to load. Thousands may be stored, and each
/// attempt costs a full load.
const FALLBACKS_MAX: usize = 64;

/// Returns how many of the highest versions may serve under a policy, including fallbacks.
pub fn candidates(policy: &Versions) -> usize {
    match policy {
        Versions::Word(VersionsWord::Latest) => 1 + FALLBACKS_MAX,
        Versions::Latest { latest } => {
            usize::try_from(*latest).unwrap_or(usize::MAX).saturating_add(FALLBACKS_MAX)
        }
        Versions::Word(VersionsWord::All) | Versions::Only(_) => usize::MAX,
    }
}

/// Returns those of the available versions that serve.
pub fn chosen(available: &BTreeSet<ModelVersion>, policy: &Versions) -> BTreeSet<ModelVersion> {
    let highest = |count: u32| {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        available.iter().rev().take(count).copied().collect()
    };
    match policy {
        Versions::Word(VersionsWord::All) => available.clone(),
        Versions::Word(VersionsWord::Latest) => highest(1),
        Versions::Latest { latest } => highest(*latest),
        Versions::Only(numbers) => {
            available.iter().filter(|version| numbers.contains(&version.0)).copied().collect()
        }
    }
}

/// Whether the policy falls back to the next lower version when one fails to load.
pub const fn falls_back(policy: &Versions) -> bool {
    matches!(policy, Versions::Latest { .. } | Versions::Word(VersionsWord::Latest))
}

/// Returns the versions that a policy lists explicitly, and that must therefore exist.
pub(crate) fn named(policy: &Versions) -> Vec<ModelVersion> {
    match policy {
        Versions::Only(numbers) => numbers.iter().copied().map(ModelVersion).collect(),
        Versions::Word(_) | Versions::Latest { .. } => Vec::new(),
    }
}

/// Converts the policy to its wire type, truncating a long list of versions.
pub fn told(policy: &Versions) -> VersionPolicy {
    match policy {
        Versions::Word(VersionsWord::All) => VersionPolicy::All,
        Versions::Word(VersionsWord::Latest) => VersionPolicy::Latest(1),
        Versions::Latest { latest } => VersionPolicy::Latest(*latest),
        Versions::Only(numbers) => {
            let versions = numbers.iter().take(REPORTED_MAX).copied().map(ModelVersion);
            VersionPolicy::Specific(versions.collect())
        }
    }
}

/// Describes the policy for a user, as in "the latest version".
pub fn words(policy: &Versions) -> String {
    told(policy).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen_of(available: &[u64], policy: &Versions) -> Vec<u64> {
        let available = available.iter().copied().map(ModelVersion).collect();
        chosen(&available, policy).into_iter().map(|version| version.0).collect()
    }

    #[test]
    fn policy_chooses_among_the_available_versions() {
        let available = [1, 2, 10];
        assert_eq!(chosen_of(&available, &Versions::Word(VersionsWord::All)), available);
        assert_eq!(
            chosen_of(&available, &Versions::Word(VersionsWord::Latest)),
            [10],
            "by number, not by letters"
        );
        assert_eq!(chosen_of(&available, &Versions::Latest { latest: 2 }), [2, 10]);
        assert_eq!(chosen_of(&available, &Versions::Latest { latest: 9 }), available);
        assert_eq!(chosen_of(&available, &Versions::Only(vec![10, 1, 7])), [1, 10]);
        assert!(chosen_of(&[], &Versions::default()).is_empty());
    }

    #[test]
    fn latest_version_serves_by_default() {
        assert_eq!(chosen_of(&[1, 2], &Versions::default()), [2]);
        assert_eq!(words(&Versions::default()), "the latest version");
        assert_eq!(words(&Versions::Only(vec![1, 3])), "only the versions 1, 3");
    }
}
