//! Which pushes are in force on this member, for readers that cannot wait for the disk.

use std::{collections::BTreeSet, sync::Arc};

use lineside_member_config::{Config, PushHeader, merge::touched_keys};

/// The entries that a push sets, such as `stations.belt`.
#[derive(Debug)]
pub struct PushedKeys {
    keys: BTreeSet<String>,
    replaces_all: bool,
}

impl PushedKeys {
    /// Parses the entries of a pushed file.
    pub fn of(text: &str) -> Self {
        Self { keys: touched_keys(text), replaces_all: PushHeader::of(text).replaces_all }
    }

    /// Whether the push sets this entry, or empties its section.
    pub fn sets(&self, key: &str) -> bool {
        let empties = key.split_once('.').is_some_and(|(section, _)| self.keys.contains(section));
        self.replaces_all || empties || self.keys.contains(key)
    }
}

/// A snapshot of the store, taken while no change is in progress.
pub(super) struct Applied {
    pub(super) config: Arc<Config>,
    /// The counter of each revision for this member, oldest first, and whether it is applied.
    pub(super) revisions: Vec<(u64, PushedKeys, bool)>,
}

impl Applied {
    /// The counter of the last push of these entries, or 0; `None` if one of them is not applied.
    pub(super) fn counter(&self, keys: &BTreeSet<String>) -> Option<u64> {
        let mut counter = 0;
        for key in keys {
            // A push that was rolled back here matters only until a later one sets the same entry.
            if let Some((own, _, is_applied)) = self.revisions.iter().rfind(|(_, push, _)| push.sets(key)) {
                counter = is_applied.then_some(counter.max(*own))?;
            }
        }
        Some(counter)
    }
}
