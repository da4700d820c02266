//! Maintains the model list's entries for versions that are not loaded.

use std::{sync::Arc, time::Duration};

use lineside_node_repository as repository;
use lineside_node_repository::{
    Scan, Stamps, VERSIONS_MAX, VersionId, foreign::is_gguf, gguf, policy::words,
};
use lineside_wire::{ModelName, ModelState, ModelVersion, Withheld};
use tokio::time::Instant;
use tracing::warn;

use super::{Loader, open_files};
use crate::{loaded_models::IdleVersions, reload::KnownVersion};

pub(super) const ON_DEMAND: &str = "loads at the first request";

/// The reason listed for a model whose files may still be being copied.
const JUST_ADDED: &str = "its files were just added: it is loaded once they stop changing";

/// Minimum interval between scans for new names: copying a large file causes a constant stream of events.
const ANNOUNCE_PAUSE: Duration = Duration::from_millis(100);

/// Summarises a GGUF language model before it is loaded. Returns `None` for other formats.
pub(super) fn outlook(scan: &Scan, id: &VersionId) -> Option<String> {
    let model = scan.files(id).ok()?.model;
    let facts = is_gguf(&model).then(|| gguf::look(&model).ok())??;
    Some(format!("the model is {facts}"))
}

/// Returns the reason listed for a version that exceeds the node's version limit.
fn over_limit() -> String {
    format!(
        "not loaded: this node has reached its limit of {VERSIONS_MAX} versions; remove some, or serve this model on \
         another node"
    )
}

impl Loader {
    /// Lists newly added models as loading, so that their callers get a retry delay rather than "not found".
    pub(super) fn announce(&mut self, now: Instant) {
        if self.announced_at.is_some_and(|last| now < last + ANNOUNCE_PAUSE) {
            return;
        }
        self.announced_at = Some(now);
        // The following rescan reports the error.
        let Ok(names) = repository::names(&self.context.opener.repository) else { return };
        for name in names {
            if !self.last_scan.models.contains_key(&name) && self.announced.insert(name.clone()) {
                let id = VersionId { name, version: ModelVersion::ONLY };
                self.context.loaded_models.set_inactive(&id, ModelState::Loading, Some(JUST_ADDED));
            }
        }
    }

    /// Removes the announced entries of models that turned out to have other versions, or none.
    pub(super) fn withdraw(&mut self, scan: &Scan) {
        for name in std::mem::take(&mut self.announced) {
            if !scan.of(&name).contains_key(&ModelVersion::ONLY) {
                self.context.loaded_models.forget(&name, &[ModelVersion::ONLY]);
            }
        }
    }

    /// Marks a version and its model's other pending loads as over the version limit, and returns the reason. No
    /// serving version is evicted for them.
    pub(super) fn mark_over_limit(&mut self, scan: &Scan, id: &VersionId) -> String {
        let reason = over_limit();
        let listed_reason =
            self.context.loaded_models.get(&id.name, Some(id.version)).ok().and_then(|info| info.reason);
        // Log once rather than at every scan.
        if listed_reason.as_ref() != Some(&reason) {
            warn!(model = %id.name, version = %id.version, reason, "not loaded");
        }
        let to_load = self.planner(&scan.of(&id.name), scan, &id.name).to_load();
        for version in to_load.into_iter().chain([id.version]) {
            let known = self.known_of(&id.name, version);
            if known.loaded.is_none() {
                (known.requested, known.over_limit) = (false, true);
            }
        }
        reason
    }

    /// Takes versions out of service and off the list.
    pub(super) fn list_as_retired(&mut self, name: &ModelName, versions: &[ModelVersion]) {
        let mut unlisted = Vec::new();
        for &version in versions {
            // A failed canary keeps its entry throughout: a list without it would tell commands that it never ran.
            if self.known_of(name, version).rolled_back.is_some() {
                let id = VersionId { name: name.clone(), version };
                let reason = self.context.rollouts.reason(&id);
                self.context.loaded_models.set_inactive(&id, ModelState::Unavailable, reason.as_deref());
            } else {
                unlisted.push(version);
            }
        }
        self.context.loaded_models.forget(name, &unlisted);
    }

    /// Updates a model's list entries from the known state, where no load has done so.
    pub(super) fn list(&mut self, scan: &Scan, name: &ModelName) {
        let present = scan.of(name);
        let planner = self.planner(&present, scan, name);
        let chosen = planner.chosen();
        let to_load = planner.to_load();
        let loaded_models = Arc::clone(&self.context.loaded_models);
        let serving = chosen.first().copied();
        let mut unlisted = Vec::new();
        for (version, stamps) in &present {
            let id = VersionId { name: name.clone(), version: *version };
            let known =
                self.known.get(name).and_then(|known| known.get(version)).cloned().unwrap_or_default();
            match known {
                _ if to_load.contains(version) => {}
                KnownVersion { open_file: Some(file), loaded: None, .. } => {
                    loaded_models.set_inactive(&id, ModelState::Loading, Some(&open_files::reason(&file)));
                }
                KnownVersion { loaded: Some(loaded), .. } => {
                    if loaded == *stamps && loaded_models.find(name, Some(*version)).is_ok() {
                        loaded_models.note(&id, None);
                    }
                }
                KnownVersion { failed: Some(then), .. } | KnownVersion { unloaded: Some(then), .. }
                    if then == *stamps => {}
                // Once a newer version has taken over, a failed rollout is history and no longer a problem.
                KnownVersion { rolled_back: Some(then), .. }
                    if then == *stamps
                        && !chosen.contains(version)
                        && serving.is_none_or(|serving| serving < *version) =>
                {
                    let reason = self.context.rollouts.reason(&id);
                    loaded_models.set_inactive(&id, ModelState::Unavailable, reason.as_deref());
                }
                _ if !chosen.contains(version) || self.context.loaded_models.is_full_for(&id) => {
                    unlisted.push(*version);
                }
                KnownVersion { over_limit: true, .. } => {
                    loaded_models.set_inactive(&id, ModelState::Unavailable, Some(&over_limit()));
                }
                _ if self.context.pending_loads.is_some() => {
                    let reason = match outlook(scan, &id) {
                        Some(outlook) => format!("{ON_DEMAND}; {outlook}"),
                        None => ON_DEMAND.to_owned(),
                    };
                    loaded_models.set_inactive_with(&id, ModelState::Unavailable, Some(&reason), true);
                }
                _ => drop(loaded_models.set_inactive(
                    &id,
                    ModelState::Unavailable,
                    Some(Withheld::NotRequested.reason()),
                )),
            }
        }
        let known = self.known.entry(name.clone()).or_default();
        known.retain(|version, known| {
            known.loaded.is_some() || (present.contains_key(version) && !known.is_empty())
        });
        let is_gone = |version: &ModelVersion| !present.contains_key(version) && !known.contains_key(version);
        unlisted.extend(loaded_models.numbers(name).into_iter().filter(is_gone));
        if known.is_empty() {
            self.known.remove(name);
        }
        loaded_models.forget(name, &unlisted);
    }

    /// Publishes the files that other nodes may copy: those of the versions that serve or load on demand.
    pub(super) fn list_files(&self, scan: &Scan, name: &ModelName) {
        let present = scan.of(name);
        let chosen = self.planner(&present, scan, name).chosen();
        let serves = |(version, stamps): &(&ModelVersion, &Stamps)| {
            let known = self.known.get(name).and_then(|known| known.get(version));
            match known {
                Some(KnownVersion { loaded: Some(loaded), .. }) => loaded == *stamps,
                Some(KnownVersion { failed: None, unloaded: None, open_file: None, .. }) | None => {
                    self.context.pending_loads.is_some() && chosen.contains(version)
                }
                Some(_) => false,
            }
        };
        let files = present.iter().filter(serves).filter_map(|(version, _)| {
            scan.version_files(&VersionId { name: name.clone(), version: *version }).map(Arc::new)
        });
        self.context.loaded_models.set_version_files(name, &files.collect::<Vec<_>>());
    }

    /// Publishes the versions that the policy does not select, for the error message of calls that name one.
    pub(super) fn list_idle_versions(&self, scan: &Scan) {
        let mut idle_versions = IdleVersions::new();
        for name in scan.models.keys() {
            let Some(policy) = scan.policy(name) else { continue };
            let chosen = self.chosen(scan, name);
            let others: Vec<_> =
                scan.of(name).into_keys().filter(|version| !chosen.contains(version)).collect();
            if !others.is_empty() {
                idle_versions.insert(name.clone(), (others, words(policy)));
            }
        }
        self.context.loaded_models.set_idle_versions(idle_versions);
    }
}
