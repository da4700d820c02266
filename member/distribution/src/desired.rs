//! The desired state of all models, and how two states merge.
//!
//! Pure. For each version the entry with the higher revision wins, and the histories are combined. Merging is
//! commutative, associative and idempotent, so members that have exchanged their states converge, in any order.

mod outcomes;
mod places;

use std::{collections::BTreeMap, ops::Bound};

use lineside_wire::{
    ContentHash, DesiredModel, DesiredParams, DesiredResult, DesiredVersion, HistoryEntry, ModelAction,
    ModelName, ModelVersion, NodeId, Revision, VersionState, versions::RolloutOutcome,
};
use serde::{Deserialize, Serialize};

use crate::manifest::hash_of;

/// The maximum number of models with a desired state. A repository lists the same number.
pub const DESIRED_MODELS_MAX: usize = 4096;

/// The maximum number of version entries per model; the highest versions are kept. Members exchange all of them at
/// every change.
pub(crate) const VERSIONS_MAX: usize = 64;

/// The maximum number of history entries per model; the latest are kept.
const HISTORY_MAX: usize = 32;

/// The maximum length of a caller's name, in characters.
const BY_CHARS_MAX: usize = 200;

/// Models per page of `models.desired`. At up to 83 KiB each, they fit in a 2 MiB response.
const PAGE_MODELS: usize = 24;

/// The counter of versions that were discovered before their model had a desired state. Every command has a higher
/// counter, so a machine that starts alone with an old repository never overrides a command.
pub(crate) const FIRST_COUNTER: u64 = 1;

/// The member and the caller behind a change.
#[derive(Clone, Copy, Debug)]
pub struct Author<'a> {
    /// The member that makes the change.
    pub node: NodeId,
    /// The caller; empty for a change in a repository.
    pub by: &'a str,
    /// The member's clock, in milliseconds since 1970.
    pub now_ms: u64,
}

/// The desired state of every model that this member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredState {
    models: BTreeMap<ModelName, DesiredModel>,
    /// Kept separate from `models`, so that merging the same entry cannot overwrite an outcome.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    outcomes: BTreeMap<ModelName, Vec<RolloutOutcome>>,
    /// The `place` of each content that has served, from a model's first one on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    places: BTreeMap<ModelName, BTreeMap<ContentHash, String>>,
}

impl DesiredState {
    /// Merges a whole state.
    pub fn merge_state(&mut self, other: &Self) {
        let changed = other.models().filter(|model| self.models.get(&model.name) != Some(model));
        Vec::from_iter(changed).into_iter().for_each(|model| self.merge(model));
        other.outcomes().for_each(|outcome| self.merge_outcome(outcome.clone()));
        other.places.keys().flat_map(|name| other.places_of(name)).for_each(|place| self.merge_place(place));
    }

    /// Merges another member's record of one model.
    pub fn merge(&mut self, other: &DesiredModel) {
        let empty = || DesiredModel { name: other.name.clone(), versions: Vec::new(), history: Vec::new() };
        let DesiredModel { versions, history, .. } =
            self.models.entry(other.name.clone()).or_insert_with(empty);
        versions.extend(&other.versions);
        versions.sort_unstable_by(|a, b| b.cmp(a));
        versions.dedup_by_key(|entry| entry.version);
        versions.truncate(VERSIONS_MAX);
        versions.reverse();
        let truncate_caller = |entry: &HistoryEntry| HistoryEntry {
            by: entry.by.chars().take(BY_CHARS_MAX).collect(),
            ..entry.clone()
        };
        history.extend(other.history.iter().map(truncate_caller));
        history.sort_unstable();
        // Several members may record the end of one canary, each by its own clock.
        history.dedup_by_key(|line| (line.revision, line.version, line.action, line.manifest));
        history.drain(..history.len().saturating_sub(HISTORY_MAX));
        // Every member drops the same model, so their states still converge.
        if self.models.len() > DESIRED_MODELS_MAX {
            self.models.pop_last();
        }
    }

    /// Hashes the whole state: members with the same hash have nothing to exchange.
    ///
    /// # Panics
    /// Never: the state can be encoded.
    #[must_use]
    pub fn digest(&self) -> ContentHash {
        hash_of(&serde_json::to_vec(self).expect("our own types are serializable"))
    }

    /// Returns one page of `models.desired`.
    #[must_use]
    pub fn page(&self, DesiredParams { model, after }: &DesiredParams) -> DesiredResult {
        let from = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.models.range::<ModelName, _>((from, Bound::Unbounded)).map(|(_, record)| record);
        let mut rest = rest.filter(|record| model.as_ref().is_none_or(|model| *model == record.name));
        let models: Vec<_> = rest.by_ref().take(PAGE_MODELS).cloned().collect();
        DesiredResult {
            outcomes: models
                .iter()
                .filter_map(|model| self.outcomes.get(&model.name))
                .flatten()
                .cloned()
                .collect(),
            places: models.iter().flat_map(|model| self.places_of(&model.name)).collect(),
            more: rest.next().is_some(),
            models,
            ..DesiredResult::default()
        }
    }

    /// Iterates over all records, ordered by name.
    pub fn models(&self) -> impl Iterator<Item = &DesiredModel> {
        self.models.values()
    }

    /// Returns a model's entries in ascending version order.
    #[must_use]
    pub fn versions(&self, name: &ModelName) -> &[DesiredVersion] {
        self.models.get(name).map_or(&[], |model| &model.versions)
    }

    /// Returns the effective entry of a version: its own, or a later entry of a higher version whose `down_to` covers
    /// it.
    #[must_use]
    pub fn entry(&self, name: &ModelName, version: ModelVersion) -> Option<DesiredVersion> {
        let versions = self.versions(name);
        let own = versions.iter().find(|entry| entry.version == version);
        let covering = versions.iter().filter(|entry| {
            version < entry.version
                && entry.down_to.is_some_and(|lowest| lowest <= version)
                && own.is_none_or(|own| own.revision < entry.revision)
        });
        // A rollback does not undo a removal.
        let state = covering.clone().chain(own).map(|entry| entry.state).max()?;
        let covered = covering.max_by_key(|entry| entry.revision).map(|entry| DesiredVersion {
            version,
            state,
            manifest: own.and_then(|own| own.manifest),
            source: own.map_or(entry.source, |own| own.source),
            down_to: None,
            ..*entry
        });
        covered.or(own.copied())
    }

    /// Returns the state of a version. A version without an entry is active.
    #[must_use]
    pub fn state(&self, name: &ModelName, version: ModelVersion) -> VersionState {
        self.entry(name, version).map_or(VersionState::Active, |entry| entry.state)
    }

    /// Returns a model's highest revision counter, or 0 if the model is unknown.
    #[must_use]
    pub fn counter(&self, name: &ModelName) -> u64 {
        self.versions(name).iter().map(|entry| entry.revision.counter).max().unwrap_or_default()
    }

    /// Whether an entry for this version would be kept.
    #[must_use]
    pub fn has_room(&self, name: &ModelName, version: ModelVersion) -> bool {
        match self.models.get(name) {
            Some(model) => model.versions.len() < VERSIONS_MAX || model.versions[0].version <= version,
            None => self.models.len() < DESIRED_MODELS_MAX,
        }
    }

    /// Begins a change with a higher revision than any known one of the model.
    pub fn change<'a>(
        &'a mut self,
        name: &'a ModelName,
        action: ModelAction,
        author: Author<'a>,
    ) -> Change<'a> {
        self.change_at(self.next_counter(name), name, action, author)
    }

    fn next_counter(&self, name: &ModelName) -> u64 {
        // The end of a canary has a line in the history, but no entry.
        let last = self.models.get(name).and_then(|model| model.history.last());
        self.counter(name)
            .max(last.map_or(0, |line| line.revision.counter))
            .max(FIRST_COUNTER)
            .saturating_add(1)
    }

    pub(crate) fn change_at<'a>(
        &'a mut self,
        counter: u64,
        name: &'a ModelName,
        action: ModelAction,
        author: Author<'a>,
    ) -> Change<'a> {
        Change { revision: Revision { counter, node: author.node }, desired: self, name, action, author }
    }
}

/// One change to one model: every entry that it writes has the same revision.
pub struct Change<'a> {
    desired: &'a mut DesiredState,
    name: &'a ModelName,
    revision: Revision,
    action: ModelAction,
    author: Author<'a>,
}

impl Change<'_> {
    /// Makes `manifest` the content of a version, with the author's member as its source.
    pub fn put(&mut self, version: ModelVersion, manifest: ContentHash) {
        let before = self.desired.entry(self.name, version);
        let cleared = before.map_or(0, |before| match before.state {
            VersionState::RolledBack | VersionState::Removed => before.revision.counter,
            VersionState::Active if before.manifest == Some(manifest) => before.cleared,
            // The replaced content serves on each machine until the new one has arrived.
            VersionState::Active => 0,
        });
        // Pushing the current content again does not change its source.
        let same = before.filter(|before| before.manifest == Some(manifest));
        let source = same.map_or(self.author.node, |before| before.source);
        let entry = self.next(version, VersionState::Active);
        self.write(DesiredVersion { manifest: Some(manifest), source, cleared, ..entry }, true);
    }

    /// Sets the state of a version. `content` and its source are recorded if the version has none yet.
    pub fn set(
        &mut self,
        version: ModelVersion,
        state: VersionState,
        content: Option<(ContentHash, NodeId)>,
        down_to: Option<ModelVersion>,
    ) {
        let mut entry = DesiredVersion { down_to, ..self.next(version, state) };
        if let (None, Some((manifest, source))) = (entry.manifest, content) {
            (entry.manifest, entry.source) = (Some(manifest), source);
        }
        // The history names a rollback once, by its target.
        self.write(entry, state != VersionState::RolledBack);
    }

    fn next(&self, version: ModelVersion, state: VersionState) -> DesiredVersion {
        let before = self.desired.entry(self.name, version);
        DesiredVersion {
            version,
            revision: self.revision,
            state,
            manifest: before.and_then(|before| before.manifest),
            source: before.map_or(self.author.node, |before| before.source),
            cleared: before.map_or(0, |before| before.cleared),
            down_to: None,
            at_ms: self.author.now_ms.max(before.map_or(0, |before| before.at_ms.saturating_add(1))),
        }
    }

    fn write(&mut self, entry: DesiredVersion, is_listed: bool) {
        let line = HistoryEntry {
            revision: self.revision,
            version: entry.version,
            action: self.action,
            manifest: entry.manifest,
            by: self.author.by.to_owned(),
            at_ms: self.author.now_ms,
        };
        let history = is_listed.then_some(line).into_iter().collect();
        self.desired.merge(&DesiredModel { name: self.name.clone(), versions: vec![entry], history });
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::testing::node_id;
    use proptest::prelude::*;

    use super::*;

    fn weld() -> ModelName {
        "weld".parse().unwrap()
    }

    fn author(node: &str, now_ms: u64) -> Author<'static> {
        Author { node: node_id(node), by: "admin", now_ms }
    }

    fn merged(states: &[&DesiredState]) -> DesiredState {
        let mut all = DesiredState::default();
        states.iter().flat_map(|state| state.models()).for_each(|model| all.merge(model));
        all
    }

    #[test]
    fn later_change_wins_although_its_clock_is_behind() {
        let (name, one) = (weld(), ModelVersion(1));
        let mut press = DesiredState::default();
        press.change(&name, ModelAction::Push, author("press", 9_000)).put(one, hash_of(b"a"));
        let mut paint = press.clone();
        paint.change(&name, ModelAction::Remove, author("paint", 5)).set(
            one,
            VersionState::Removed,
            None,
            None,
        );
        assert_eq!(merged(&[&paint, &press]).state(&name, one), VersionState::Removed);
    }

    #[test]
    fn removal_of_all_covers_unseen_lower_versions_until_one_is_added_again() {
        let name = weld();
        let mut desired = DesiredState::default();
        let mut removal = desired.change(&name, ModelAction::Remove, author("press", 1));
        removal.set(ModelVersion(3), VersionState::Removed, None, Some(ModelVersion(0)));
        let states =
            |desired: &DesiredState| [1, 2, 4].map(|version| desired.state(&name, ModelVersion(version)));
        assert_eq!(states(&desired), [VersionState::Removed, VersionState::Removed, VersionState::Active]);
        desired.change(&name, ModelAction::Add, author("press", 2)).put(ModelVersion(1), hash_of(b"new"));
        assert_eq!(states(&desired), [VersionState::Active, VersionState::Removed, VersionState::Active]);
    }

    #[test]
    fn pages_return_every_model_once() {
        let mut desired = DesiredState::default();
        for number in 0..70 {
            let name = format!("model-{number}").parse().unwrap();
            desired.change(&name, ModelAction::Push, author("press", 1)).put(ModelVersion(1), hash_of(b"a"));
        }
        let (mut copy, mut params, mut pages) = (DesiredState::default(), DesiredParams::default(), 1);
        loop {
            let page = desired.page(&params);
            page.models.iter().for_each(|model| copy.merge(model));
            if !page.more {
                break;
            }
            (params.after, pages) = (page.models.last().map(|model| model.name.clone()), pages + 1);
        }
        assert_eq!((copy.digest(), pages), (desired.digest(), 3));
    }

    proptest! {
        #[test]
        fn merge_order_does_not_matter_also_beyond_the_limits(
            changes in prop::collection::vec((0..3_usize, 0..100_u64, any::<bool>()), 0..300),
        ) {
            let name = weld();
            let mut states = [(); 3].map(|()| DesiredState::default());
            for (at, version, is_push) in changes {
                let mut change = states[at].change(&name, ModelAction::Push, author(["a", "b", "c"][at], 1));
                if is_push {
                    change.put(ModelVersion(version), hash_of(&[u8::try_from(at).unwrap()]));
                } else {
                    change.set(ModelVersion(version), VersionState::Removed, None, None);
                }
            }
            let [a, b, c] = &states;
            let all = merged(&[a, b, c]);
            prop_assert_eq!(&merged(&[&merged(&[c, b]), a, b]), &all);
            prop_assert!(all.versions(&name).len() <= VERSIONS_MAX);
        }
    }
}
