//! Applies the desired state to this member's repository, and handles rollouts that it joins late.

use std::collections::{BTreeMap, BTreeSet};

use lineside_balancer::Roster;
use lineside_distribution::{KnownVersion, RepositoryFile};
use lineside_node::{RepositoryVersion, WithheldVersion};
use lineside_wire::{
    COPIES_MAX, ModelCopy, ModelInfo, ModelName, ModelVersion, NodeId, RolloutState, Standing, VersionState,
    Withheld,
};

use super::{Catalog, catalog::VersionKey};

/// How many of a model's highest versions are watched. Lower ones count as older than every removal.
const WATCHED_MAX: usize = 64;

/// How many of a model's highest idle versions are announced.
const IDLE_MAX: usize = 16;

/// The highest versions of each model, with the stamps of their files. Reads the disk.
pub(super) fn stamped(versions: &[RepositoryVersion]) -> Vec<RepositoryFile> {
    let models = versions.chunk_by(|a, b| a.name == b.name);
    let stamped = models.flat_map(|versions| {
        let shared_stamp = versions.last().map(RepositoryVersion::shared_stamp).unwrap_or_default();
        versions[versions.len().saturating_sub(WATCHED_MAX)..].iter().map(move |version| RepositoryFile {
            name: version.name.clone(),
            version: version.version,
            path: version.path().display().to_string(),
            stamp: version.stamp(),
            shared_stamp: shared_stamp.clone(),
        })
    });
    stamped.collect()
}

/// The versions of the repository that are not among the `copies` that serve from it.
pub(super) fn idle(files: &[RepositoryFile], copies: &[ModelCopy]) -> BTreeMap<ModelName, Vec<ModelVersion>> {
    let serving: BTreeSet<_> =
        copies.iter().filter(|copy| copy.by_hand).map(|copy| (&copy.name, copy.version)).collect();
    let mut idle: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let files = files.iter().rev().filter(|file| !serving.contains(&(&file.name, file.version)));
    let mut left = COPIES_MAX;
    for file in files {
        if left > 0 && idle.get(&file.name).is_none_or(|versions| versions.len() < IDLE_MAX) {
            idle.entry(file.name.clone()).or_default().insert(0, file.version);
            left -= 1;
        }
    }
    idle
}

/// Rollouts that are running on other members, but not locally. The new version waits until the baseline is served
/// here, and then runs as a canary beside it. Alone, it would get all of this node's requests.
#[derive(Default)]
pub(super) struct LateRollouts {
    /// The rollouts whose baseline has been served here. Local settings without a rollout may replace it immediately.
    joined: BTreeSet<VersionKey>,
}

impl LateRollouts {
    /// The versions that must wait. `models` are this node's.
    pub(super) fn waiting(
        &mut self,
        roster: &Roster,
        own: NodeId,
        copies: &[ModelCopy],
        models: &[ModelInfo],
    ) -> BTreeSet<VersionKey> {
        let rollout = |model: &ModelInfo| model.engine.as_ref()?.rollout.clone();
        let others = roster
            .rows()
            .iter()
            .filter(|row| row.node != own && row.state.parse().is_ok_and(Standing::is_present));
        let others = others.filter_map(|row| row.member.as_ref()).filter(|member| member.shared.is_some());
        let running = others.flat_map(|member| &member.models).filter_map(|model| {
            let info = rollout(model).filter(|info| info.state == RolloutState::Running)?;
            Some(((model.name.clone(), model.version), info.from))
        });
        let mut running: BTreeMap<_, _> = running.collect();
        self.joined.retain(|key| running.contains_key(key));
        running.retain(|key @ (name, version), from| {
            let is_known = |model: &ModelInfo| {
                model.name == *name && model.version == *version && rollout(model).is_some()
            };
            let is_baseline = |copy: &ModelCopy| copy.name == *name && copy.version == *from && copy.serves;
            if models.iter().any(is_known) || copies.iter().any(is_baseline) {
                self.joined.insert(key.clone());
            }
            !self.joined.contains(key)
        });
        running.into_keys().collect()
    }
}

impl Catalog {
    /// The versions of the repository that must not serve.
    pub(super) fn withheld(&self, waiting: &BTreeSet<VersionKey>) -> Vec<WithheldVersion> {
        let (desired, files) = (&self.records.desired, &self.records.files);
        let is_legacy = |known: &&KnownVersion| {
            !known.deleted
                && self.known.removal(&known.name, known.version, known.manifest).is_some()
                && !known.has_changed()
        };
        let legacy: BTreeSet<_> =
            self.known.versions.iter().filter(is_legacy).map(|known| (&known.name, known.version)).collect();
        let (mut explained, removed) = (BTreeSet::new(), Withheld::Removed.reason());
        let withheld =
            self.versions.iter().rev().filter_map(|RepositoryVersion { name, version, .. }| {
                let state = files.withheld(desired, name, *version);
                let is_removed =
                    state.map_or(legacy.contains(&(name, *version)), |state| state == VersionState::Removed);
                // Once for each model: its versions share one line in the list of models.
                let reason = (is_removed && explained.insert(name)).then(|| {
                format!(
                        "{name} version {version} {removed}: delete it, or bring it back with `lineside models \
                         restore {name} --version {version}`"
                    )
            });
                let is_withheld = is_removed
                    || state.is_some()
                    || self.is_misplaced(name, *version)
                    || waiting.contains(&(name.clone(), *version));
                is_withheld.then(|| WithheldVersion { name: name.clone(), version: *version, reason })
            });
        withheld.collect()
    }
}
