//! Which versions of a model are pushed, removed and rolled back, when, and by way of which member. Pure: the same seed gives the same
//! changes.
//!
//! Version 1 lies in every node's repository and stays. Of those that come beside it, some go again: the newest one, so that
//! another has to serve in its place, or one that serves nowhere.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::schedule::NODES;

/// Load before the first version is pushed, and behind the last change.
const FIRST: Duration = Duration::from_secs(2);
const LAST: Duration = Duration::from_secs(5);

/// Between two changes: time for four nodes on few cores to copy, try and load a version.
const GAP_MS: [u64; 2] = [3_000, 8_000];

/// Most pushed versions that are there at once: the newest serves, and nodes keep two of those before it.
const THERE_MAX: usize = 3;

/// Tells the changes of a seed from its faults.
const SALT: u64 = 0x6d6f_6465_6c73;

/// What happens to a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Push,
    Remove,
    /// The newest version is rolled back to this one.
    Rollback(u64),
}

/// One change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// From the first request on.
    pub(super) at: Duration,
    pub(super) version: u64,
    pub(super) action: Action,
    /// The first member that is asked to do it.
    pub(super) by: &'static str,
}

/// Draws the changes of a run.
pub(super) fn draw(seed: u64, length: Duration) -> Vec<Change> {
    let mut random = StdRng::seed_from_u64(seed ^ SALT);
    let mut changes = Vec::new();
    let mut there = Vec::new();
    let mut newest = 1;
    let mut at = FIRST;
    while at + LAST <= length {
        let is_push = there.is_empty() || (there.len() < THERE_MAX && random.random_bool(0.6));
        let (version, action) = if is_push {
            newest += 1;
            there.push(newest);
            (newest, Action::Push)
        } else if random.random_bool(0.4) {
            let version = there.remove(there.len() - 1);
            (version, Action::Rollback(there.last().copied().unwrap_or(1)))
        } else {
            (there.remove(random.random_range(0..there.len())), Action::Remove)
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
    fn one_seed_gives_the_same_changes_and_another_seed_others() {
        assert_eq!(draw(7, MINUTES), draw(7, MINUTES));
        assert_ne!(draw(7, MINUTES), draw(8, MINUTES));
    }

    #[test]
    fn each_version_comes_once_and_goes_only_after_that() {
        for seed in 0..200 {
            let (mut there, mut newest) = (BTreeSet::new(), 1);
            let mut newest_went = 0;
            for Change { at, version, action, .. } in draw(seed, MINUTES) {
                assert!(at + LAST <= MINUTES);
                if action == Action::Push {
                    assert!(newest < version && there.insert(version));
                    newest = version;
                } else {
                    newest_went += u32::from(there.last() == Some(&version));
                    assert!(there.remove(&version), "seed {seed}");
                }
                assert!(there.len() <= THERE_MAX);
            }
            assert!(newest > 10 && newest_went > 0, "seed {seed}");
        }
    }
}
