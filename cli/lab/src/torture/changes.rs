//! Schedules the pushes, removals and rollbacks of a model's versions, and the member that performs each. Pure: the
//! same seed gives the same changes.
//!
//! Version 1 is in every node's repository and is never removed. Some pushed versions are removed again: either the
//! newest, so that another must take over, or one that is not serving.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::schedule::NODES;

/// The duration of load before the first push, and after the last change.
const LEAD_IN: Duration = Duration::from_secs(2);
const LEAD_OUT: Duration = Duration::from_secs(5);

/// The range of the gap between two changes: time for four nodes on few cores to copy, validate and load a version.
const GAP_MS: [u64; 2] = [3_000, 8_000];

/// The maximum number of pushed versions that exist at once: the newest serves, and nodes keep the two before it.
const VERSIONS_MAX: usize = 3;

/// Makes a seed's changes independent of its faults.
const SALT: u64 = 0x6d6f_6465_6c73;

/// An operation on a model version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Push,
    Remove,
    /// The newest version is rolled back to this one.
    Rollback(u64),
}

/// A scheduled change of a model's versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// The time since the first request.
    pub(super) at: Duration,
    pub(super) version: u64,
    pub(super) action: Action,
    /// The member to which the command is sent first.
    pub(super) by: &'static str,
}

/// Generates the changes of a run.
pub(super) fn draw(seed: u64, length: Duration) -> Vec<Change> {
    let mut random = StdRng::seed_from_u64(seed ^ SALT);
    let mut changes = Vec::new();
    let mut present = Vec::new();
    let mut newest = 1;
    let mut at = LEAD_IN;
    while at + LEAD_OUT <= length {
        let is_push = present.is_empty() || (present.len() < VERSIONS_MAX && random.random_bool(0.6));
        let (version, action) = if is_push {
            newest += 1;
            present.push(newest);
            (newest, Action::Push)
        } else if random.random_bool(0.4) {
            let version = present.remove(present.len() - 1);
            (version, Action::Rollback(present.last().copied().unwrap_or(1)))
        } else {
            (present.remove(random.random_range(0..present.len())), Action::Remove)
        };
        let by = NODES[random.random_range(0..NODES.len())];
        changes.push(Change { at, version, action, by });
        at += Duration::from_millis(random.random_range(GAP_MS[0]..=GAP_MS[1]));
    }
    changes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const MINUTES: Duration = Duration::from_secs(300);

    #[test]
    fn the_seed_determines_the_changes() {
        assert_eq!(draw(7, MINUTES), draw(7, MINUTES));
        assert_ne!(draw(7, MINUTES), draw(8, MINUTES));
    }

    #[test]
    fn each_version_is_pushed_once_and_removed_only_afterwards() {
        for seed in 0..200 {
            let (mut present, mut newest) = (BTreeSet::new(), 1);
            let mut newest_removals = 0;
            for Change { at, version, action, .. } in draw(seed, MINUTES) {
                assert!(at + LEAD_OUT <= MINUTES);
                if action == Action::Push {
                    assert!(newest < version && present.insert(version));
                    newest = version;
                } else {
                    newest_removals += u32::from(present.last() == Some(&version));
                    assert!(present.remove(&version), "seed {seed}");
                }
                assert!(present.len() <= VERSIONS_MAX);
            }
            assert!(newest > 10 && newest_removals > 0, "seed {seed}");
        }
    }
}
