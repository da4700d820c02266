//! Tracks the operator's files in this member's repository: which of them change the desired state, and which the
//! desired state keeps from serving.
//!
//! Pure. Files and removals are ordered without a clock: each file records the model's counter at its last change. A
//! removal with a higher counter came later, and applies to the file.

use std::collections::{BTreeMap, BTreeSet};

use lineside_wire::{ContentHash, ModelAction, ModelCopy, ModelName, ModelVersion, VersionState};
use serde::{Deserialize, Serialize};

use crate::{
    Author, DesiredState, Inventory, KnownModels,
    desired::{FIRST_COUNTER, VERSIONS_MAX},
    migrate,
    plan::{choose, is_removed},
};

/// A version in the model repository, whether or not it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepositoryFile {
    /// The model's name.
    pub name: ModelName,
    /// The version number.
    pub version: ModelVersion,
    /// The version's file or directory, for messages.
    pub path: String,
    /// Changes when the version's own files do.
    pub stamp: String,
    /// Changes when the settings or other files that all versions share do.
    pub shared_stamp: String,
}

/// The history of the repository's files, as far as decisions need it. It persists across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalFiles {
    models: BTreeMap<ModelName, Vec<TrackedFile>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TrackedFile {
    version: ModelVersion,
    stamp: String,
    /// The model's counter when the stamp was first seen.
    since: u64,
    /// The content when it last served.
    manifest: Option<ContentHash>,
    /// Set while a higher version from the cluster serves instead.
    shadowed: Option<Baseline>,
}

/// The state of a file when a version from the cluster superseded it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Baseline {
    /// The counter of that version's entry.
    counter: u64,
    /// The file's `stamp` and `shared_stamp`; `None` if the file came later.
    stamps: Option<(String, String)>,
}

impl LocalFiles {
    /// Records which files are new or changed. Call it before merging other members' states, so that a file change is
    /// never ordered after updates that this member had not yet seen.
    pub fn observe(&mut self, files: &[RepositoryFile], desired: &DesiredState) {
        for RepositoryFile { name, version, stamp, .. } in files {
            let since = desired.counter(name);
            let tracked = self.models.entry(name.clone()).or_default();
            match tracked.binary_search_by_key(version, |file| file.version) {
                Ok(at) if tracked[at].stamp == *stamp => {}
                Ok(at) => (tracked[at].stamp, tracked[at].since) = (stamp.clone(), since),
                Err(at) => {
                    let stamp = stamp.clone();
                    tracked.insert(
                        at,
                        TrackedFile { version: *version, stamp, since, manifest: None, shadowed: None },
                    );
                    tracked.drain(..tracked.len().saturating_sub(VERSIONS_MAX));
                }
            }
        }
        // A file that is gone is remembered while the model has a desired state: its disk may only be unmounted.
        let listed: BTreeSet<_> = files.iter().map(|file| &file.name).collect();
        self.models.retain(|name, _| listed.contains(name) || desired.counter(name) > 0);
    }

    /// Returns the state that keeps a version in the repository from serving, if there is one.
    #[must_use]
    pub fn withheld(
        &self,
        desired: &DesiredState,
        name: &ModelName,
        version: ModelVersion,
    ) -> Option<VersionState> {
        let entry = desired.entry(name, version)?;
        let file = self.get(name, version);
        let since = file.map_or(0, |file| file.since);
        match entry.state {
            VersionState::Active => {
                let is_desired =
                    entry.manifest.is_none() || entry.manifest == file.and_then(|file| file.manifest);
                (since < entry.cleared && !is_desired).then_some(VersionState::Removed)
            }
            state => (since < entry.revision.counter).then_some(state),
        }
    }

    /// Writes operators' repository changes into the desired state, and keeps the legacy removals in sync with it. Call
    /// it only after the other members' desired states have been merged.
    pub fn reconcile(
        &mut self,
        desired: &mut DesiredState,
        known: &mut KnownModels,
        inventory: &Inventory<'_>,
        now_ms: u64,
    ) {
        let author = Author { node: inventory.own, by: "", now_ms };
        for name in inventory.names() {
            let here = inventory.of(name).filter(|holding| holding.node == inventory.own);
            for holding in here.filter(|holding| holding.copy.by_hand) {
                self.claim(desired, holding.copy, author);
            }
            adopt(desired, known, inventory, name);
        }
        migrate::end_removals(desired, known, now_ms);
    }

    /// Makes a file that serves here the desired content of its version, if the operator added or replaced it.
    fn claim(&mut self, desired: &mut DesiredState, copy: &ModelCopy, author: Author<'_>) {
        let ModelCopy { name, version, manifest, .. } = copy;
        let Some(file) = self.get_mut(name, *version) else { return };
        file.manifest = Some(*manifest);
        let Some(entry) = desired.entry(name, *version) else { return };
        if entry.manifest == Some(*manifest) {
            // The file was touched or copied again. The same content stays out of service until it is restored.
            if entry.state != VersionState::Active {
                file.since = 0;
            }
            return;
        }
        if self.withheld(desired, name, *version).is_some() || !desired.has_room(name, *version) {
            return;
        }
        let action = match entry.state {
            VersionState::Active if entry.manifest.is_none() => return,
            VersionState::Active if entry.source == author.node => ModelAction::Replace,
            // Another machine's file came first. This one serves here only, which is reported.
            VersionState::Active => return,
            VersionState::RolledBack | VersionState::Removed => ModelAction::Add,
        };
        desired.change(name, action, author).put(*version, *manifest);
    }

    /// Returns each model's highest file if it changed after a higher version from the cluster superseded it, together
    /// with that version. The operator expects such a change to serve, but it does not.
    pub(crate) fn ignored<'a>(
        &mut self,
        files: &'a [RepositoryFile],
        desired: &DesiredState,
        inventory: &Inventory<'_>,
    ) -> Vec<(&'a RepositoryFile, ModelVersion)> {
        let mut highest: BTreeMap<&ModelName, &RepositoryFile> = BTreeMap::new();
        for file in files.iter().filter(|file| self.withheld(desired, &file.name, file.version).is_none()) {
            let known = highest.entry(&file.name).or_insert(file);
            if known.version < file.version {
                *known = file;
            }
        }
        let mut ignored = Vec::new();
        for (name, file) in highest {
            let here = inventory.serving(name).filter(|holding| holding.node == inventory.own);
            // While nothing serves, as at a start, the baseline stays.
            let Some(serving) = here.map(|holding| holding.copy.version).min() else { continue };
            let Some(tracked) = self.get_mut(name, file.version) else { continue };
            let Some(entry) = desired.entry(name, serving).filter(|_| file.version < serving) else {
                tracked.shadowed = None;
                continue;
            };
            let counter = entry.revision.counter;
            let stamps = Some((file.stamp.clone(), file.shared_stamp.clone()));
            if tracked.shadowed.as_ref().is_none_or(|baseline| baseline.counter != counter) {
                let stamps = stamps.clone().filter(|_| tracked.since < counter);
                tracked.shadowed = Some(Baseline { counter, stamps });
            }
            if tracked.shadowed.as_ref().is_some_and(|baseline| baseline.stamps != stamps) {
                ignored.push((file, serving));
            }
        }
        ignored
    }

    /// Returns the content that a version in the repository had when it last served.
    #[must_use]
    pub fn manifest(&self, name: &ModelName, version: ModelVersion) -> Option<ContentHash> {
        self.get(name, version)?.manifest
    }

    fn get(&self, name: &ModelName, version: ModelVersion) -> Option<&TrackedFile> {
        self.models.get(name)?.iter().find(|file| file.version == version)
    }

    fn get_mut(&mut self, name: &ModelName, version: ModelVersion) -> Option<&mut TrackedFile> {
        self.models.get_mut(name)?.iter_mut().find(|file| file.version == version)
    }
}

/// Records the versions of a model that serve somewhere and have no content in the desired state.
fn adopt(desired: &mut DesiredState, known: &KnownModels, inventory: &Inventory<'_>, name: &ModelName) {
    let is_unrecorded = |copy: &ModelCopy| {
        let entry = desired.entry(name, copy.version);
        entry.is_none_or(|entry| entry.state == VersionState::Active && entry.manifest.is_none())
            && desired.has_room(name, copy.version)
            && !is_removed(desired, known, copy)
    };
    let mut contents: BTreeMap<ModelVersion, Vec<&ModelCopy>> = BTreeMap::new();
    for holding in inventory.serving(name).filter(|holding| is_unrecorded(holding.copy)) {
        contents.entry(holding.copy.version).or_default().push(holding.copy);
    }
    let counter = desired.counter(name).saturating_add(1).max(FIRST_COUNTER);
    for copy in contents.values().filter_map(|contents| choose(contents)) {
        // Leave the recording to the origin if it can do it, so that the history has only one line for it.
        let is_left_to_origin = inventory.serving(name).any(|holding| {
            holding.node == copy.origin
                && holding.node != inventory.own
                && holding.copy.version == copy.version
        });
        if !is_left_to_origin {
            let author = Author { node: copy.origin, by: "", now_ms: copy.changed_ms };
            desired.change_at(counter, name, ModelAction::Add, author).put(copy.version, copy.manifest);
        }
    }
}
