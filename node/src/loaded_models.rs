//! The versions that this node knows, and which of them serve.
//!
//! Readers take a snapshot without a lock; every change publishes a new one and notifies subscribers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::{ArcSwap, ArcSwapOption};
use lineside_node_repository::{
    ClusterModels, MODELS_MAX, RejectedEntry, RepositoryVersion, Signature, VersionFiles, VersionId, clipped,
};
use lineside_wire::{
    Fault, FaultCode, LoadCounts, ModelInfo, ModelName, ModelState, ModelStatistics, ModelVersion,
    SharedPipeline, StatisticsParams, UsedModel, Withheld,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::model::Model;

/// Longest reason in a list, in characters.
const REASON_CHARS_MAX: usize = 500;

/// The retry delay for a model that is loading.
const LOADING_RETRY_MS: u64 = 500;

/// Returns whether a version must not respond.
pub(crate) type IsWithdrawn = Box<dyn Fn(&VersionId) -> bool + Send>;

type Table = BTreeMap<ModelName, BTreeMap<ModelVersion, Entry>>;

/// For each model, the versions in the repository that its policy does not select, and a description of that policy.
pub(crate) type IdleVersions = BTreeMap<ModelName, (Vec<ModelVersion>, String)>;

/// Cheap to clone: every change makes a new table.
#[derive(Clone)]
struct Entry {
    info: Arc<ModelInfo>,
    /// `Some` while the version serves.
    model: Option<Arc<Model>>,
    /// Whether the version, or that of one of its steps, must not respond. Set on insertion.
    is_withdrawn: bool,
}

impl Entry {
    fn new(info: ModelInfo, model: Option<Arc<Model>>) -> Self {
        Self { info: Arc::new(info), model, is_withdrawn: false }
    }

    fn is_among(&self, is_withdrawn: &IsWithdrawn) -> bool {
        match &self.model {
            Some(model) => model.versions().any(is_withdrawn),
            None => is_withdrawn(&VersionId { name: self.info.name.clone(), version: self.info.version }),
        }
    }

    /// Returns the description, in which a withdrawn version takes no requests.
    fn listed(&self) -> ModelInfo {
        let mut info = ModelInfo::clone(&self.info);
        if self.is_withdrawn && info.takes_requests() {
            (info.state, info.reason, info.slots) =
                (ModelState::Unavailable, Some(Withheld::Withdrawn.reason().to_owned()), 0);
            info.engine.iter_mut().for_each(|engine| engine.on_demand = false);
        }
        info
    }
}

/// The listed model versions, with the loaded model of each that serves.
pub(crate) struct LoadedModels {
    table: ArcSwap<Table>,
    refused: ArcSwap<Vec<RejectedEntry>>,
    gone: ArcSwapOption<String>,
    idle_versions: ArcSwap<IdleVersions>,
    /// The default version of each model that has a rollout in progress.
    preferred: ArcSwap<BTreeMap<ModelName, ModelVersion>>,
    /// The versions that serve only because a step pins them. None of them is ever the default.
    pin_only: ArcSwap<BTreeMap<ModelName, Vec<ModelVersion>>>,
    version_files: ArcSwap<BTreeMap<ModelName, Vec<Arc<VersionFiles>>>>,
    /// `None` before the first scan.
    repository_versions: ArcSwapOption<Vec<RepositoryVersion>>,
    /// Locked while the table changes, so that no version is inserted by an outdated rule.
    is_withdrawn: Mutex<IsWithdrawn>,
    /// The cluster's models that the loader has last applied in full.
    applied: ArcSwap<ClusterModels>,
    counts: ArcSwap<LoadCounts>,
    changed: watch::Sender<u64>,
    scanned: AtomicBool,
    closed: AtomicBool,
}

impl LoadedModels {
    pub(crate) fn new() -> Self {
        Self {
            table: ArcSwap::default(),
            refused: ArcSwap::default(),
            gone: ArcSwapOption::default(),
            idle_versions: ArcSwap::default(),
            preferred: ArcSwap::default(),
            pin_only: ArcSwap::default(),
            version_files: ArcSwap::default(),
            repository_versions: ArcSwapOption::default(),
            is_withdrawn: Mutex::new(Box::new(|_| false)),
            applied: ArcSwap::default(),
            counts: ArcSwap::default(),
            changed: watch::Sender::new(0),
            scanned: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        }
    }

    /// Returns the model that serves a call. Without `version`, that is the default version.
    pub(crate) fn for_call(
        &self,
        name: &ModelName,
        version: Option<ModelVersion>,
    ) -> Result<Arc<Model>, Fault> {
        let table = self.table.load();
        let entry = self.entry(&table, name, version)?;
        entry
            .model
            .as_ref()
            .filter(|_| !entry.is_withdrawn)
            .cloned()
            .ok_or_else(|| unavailable(&entry.listed()))
    }

    /// Returns a loaded model, even if it is withdrawn. Without `version`, that is the default version.
    pub(crate) fn find(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<Arc<Model>, Fault> {
        let table = self.table.load();
        let entry = self.entry(&table, name, version)?;
        entry.model.clone().ok_or_else(|| unavailable(&entry.info))
    }

    fn entry<'a>(
        &self,
        table: &'a Table,
        name: &ModelName,
        version: Option<ModelVersion>,
    ) -> Result<&'a Entry, Fault> {
        let versions = table.get(name).ok_or_else(|| self.unknown(name, table))?;
        match version {
            Some(version) => {
                versions.get(&version).ok_or_else(|| self.unknown_version(name, version, versions))
            }
            None => self.default_entry(name, versions).ok_or_else(|| no_default(name)),
        }
    }

    /// Returns the entry for calls that name no version: a canary's baseline, else the highest that serves.
    fn default_entry<'a>(
        &self,
        name: &ModelName,
        versions: &'a BTreeMap<ModelVersion, Entry>,
    ) -> Option<&'a Entry> {
        let preferred = self.preferred.load().get(name).and_then(|version| versions.get(version));
        preferred.filter(|entry| entry.model.is_some() && !entry.is_withdrawn).or_else(|| {
            let pin_only = self.pin_only.load();
            let pin_only = pin_only.get(name).map_or(&[][..], Vec::as_slice);
            let entries = versions.values().filter(|entry| !pin_only.contains(&entry.info.version));
            entries.max_by_key(|entry| {
                (entry.info.takes_requests() && !entry.is_withdrawn, entry.info.precedence())
            })
        })
    }

    /// Sets which versions must not respond. That applies at once, however long the loader is busy.
    pub(crate) fn set_withdrawn(&self, is_withdrawn: IsWithdrawn) {
        let mut rule = self.is_withdrawn.lock();
        *rule = is_withdrawn;
        let is_outdated = |entry: &Entry| entry.is_withdrawn != entry.is_among(&rule);
        if self.table.load().values().flat_map(BTreeMap::values).any(is_outdated) {
            self.table.rcu(|table| {
                let mut table = Table::clone(table);
                let entries = table.values_mut().flat_map(BTreeMap::values_mut);
                entries.for_each(|entry| entry.is_withdrawn = entry.is_among(&rule));
                table
            });
            self.notify();
        }
    }

    /// Returns the versions that could respond now, by themselves or as a step.
    pub(crate) fn responding(&self) -> BTreeSet<VersionId> {
        let (table, mut ids) = (self.table.load(), BTreeSet::new());
        let entries = table.values().flat_map(BTreeMap::values);
        for Entry { info, model, .. } in
            entries.filter(|entry| entry.info.takes_requests() && !entry.is_withdrawn)
        {
            ids.insert(VersionId { name: info.name.clone(), version: info.version });
            ids.extend(model.iter().flat_map(|model| model.versions()).cloned());
        }
        ids
    }

    pub(crate) fn applied(&self) -> Arc<ClusterModels> {
        self.applied.load_full()
    }

    pub(crate) fn set_applied(&self, cluster: Arc<ClusterModels>) {
        self.applied.store(cluster);
        self.notify();
    }

    pub(crate) fn counts(&self) -> LoadCounts {
        **self.counts.load()
    }

    /// Changes the counts. Only the loader calls this.
    pub(crate) fn count(&self, change: impl FnOnce(&mut LoadCounts)) {
        let mut counts = self.counts();
        change(&mut counts);
        self.counts.store(Arc::new(counts));
    }

    /// The names of the listed models.
    pub(crate) fn names(&self) -> Vec<ModelName> {
        self.table.load().keys().cloned().collect()
    }

    /// The listed versions of a model.
    pub(crate) fn numbers(&self, name: &ModelName) -> Vec<ModelVersion> {
        self.table.load().get(name).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    pub(crate) fn pin_only(&self, name: &ModelName) -> Vec<ModelVersion> {
        self.pin_only.load().get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn set_pin_only(&self, name: &ModelName, versions: Vec<ModelVersion>) {
        let mut all = BTreeMap::clone(&self.pin_only.load());
        all.insert(name.clone(), versions);
        all.retain(|_, versions| !versions.is_empty());
        self.pin_only.store(Arc::new(all));
    }

    /// Sets a model's default version; `None` means the latest.
    pub(crate) fn prefer(&self, name: &ModelName, version: Option<ModelVersion>) {
        self.preferred.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            match version {
                Some(version) => drop(all.insert(name.clone(), version)),
                None => drop(all.remove(name)),
            }
            all
        });
    }

    pub(crate) fn serving(&self) -> Vec<Arc<Model>> {
        let table = self.table.load();
        table.values().flat_map(BTreeMap::values).filter_map(|entry| entry.model.clone()).collect()
    }

    /// The pipelines that serve, with the models of their steps as they were loaded.
    pub(crate) fn pipelines(&self) -> Vec<SharedPipeline> {
        let described = |model: &Arc<Model>| {
            let steps = model.pipeline.as_ref()?.definition.settings.step_models();
            let models = steps.into_iter().map(|(name, version)| UsedModel { name, version }).collect();
            Some(SharedPipeline { name: model.id.name.clone(), version: model.id.version, models })
        };
        self.serving().iter().filter_map(described).collect()
    }

    /// Describes one version, or the default version if `version` is `None`.
    pub(crate) fn get(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<ModelInfo, Fault> {
        self.entry(&self.table.load(), name, version).map(|entry| ModelInfo::clone(&entry.info))
    }

    /// Lists all versions by name and number. Includes rejected repository entries, so that they show in every listing.
    pub(crate) fn all(&self) -> Vec<ModelInfo> {
        let mut all = self.versions();
        for refused in self.refused.load().iter().filter(|_| !self.is_closed()) {
            let Some(name) = refused.listed_as() else { continue };
            let reason = refused.to_string();
            match all.iter_mut().rfind(|info| info.name == name) {
                Some(info) => {
                    let reason = info.reason.take().map_or(reason.clone(), |own| format!("{own}; {reason}"));
                    info.reason = Some(clipped(&reason, REASON_CHARS_MAX));
                }
                None => {
                    let at = all.partition_point(|info| info.name < name);
                    all.insert(at, no_model(name, &reason));
                }
            }
        }
        all
    }

    /// All versions, by name and number.
    pub(crate) fn versions(&self) -> Vec<ModelInfo> {
        let table = self.table.load();
        table.values().flat_map(BTreeMap::values).map(Entry::listed).collect()
    }

    /// Whether the list is full and this version is not on it.
    pub(crate) fn is_full_for(&self, id: &VersionId) -> bool {
        let table = self.table.load();
        let is_listed = table.get(&id.name).is_some_and(|versions| versions.contains_key(&id.version));
        !is_listed && table.values().map(BTreeMap::len).sum::<usize>() >= MODELS_MAX
    }

    /// Returns the statistics of the serving versions, optionally filtered by model and version.
    pub(crate) fn statistics(&self, of: &StatisticsParams) -> Result<Vec<ModelStatistics>, Fault> {
        let table = self.table.load();
        if let Some(name) = &of.model {
            let versions = table.get(name).ok_or_else(|| unknown(name, &table))?;
            if let Some(version) = of.version.filter(|version| !versions.contains_key(version)) {
                return Err(self.unknown_version(name, version, versions));
            }
        }
        let models = table.values().flat_map(BTreeMap::values).filter_map(|entry| entry.model.as_ref());
        let is_selected = |model: &&Arc<Model>| {
            of.model.as_ref().is_none_or(|name| *name == model.id.name)
                && of.version.is_none_or(|version| version == model.id.version)
        };
        Ok(models.filter(is_selected).map(|model| model.counters.read(&model.id)).collect())
    }

    /// Returns the repository entries that are not models.
    pub(crate) fn refused(&self) -> Vec<RejectedEntry> {
        Vec::clone(&self.refused.load())
    }

    /// Why the repository cannot be read now; `None` while it can.
    pub(crate) fn gone(&self) -> Option<String> {
        self.gone.load().as_deref().cloned()
    }

    pub(crate) fn set_gone(&self, reason: Option<String>) {
        self.gone.store(reason.map(Arc::new));
    }

    pub(crate) fn set_refused(&self, refused: Vec<RejectedEntry>) {
        self.refused.store(Arc::new(refused));
        self.notify();
    }

    /// Returns whether every model found at startup has loaded or failed.
    pub(crate) fn is_scanned(&self) -> bool {
        self.scanned.load(Ordering::Acquire)
    }

    pub(crate) fn set_scanned(&self) {
        self.scanned.store(true, Ordering::Release);
        self.notify();
    }

    /// Takes every version out of service permanently. Accepted calls still finish.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.table.store(Arc::default());
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// A counter that grows with every change.
    pub(crate) fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Puts `model` into service and removes the versions in `retire` atomically, so that one of them always serves.
    /// Retired versions finish their accepted calls.
    pub(crate) fn serve(&self, model: Arc<Model>, slots: u32, retire: &[ModelVersion]) {
        let Signature { inputs, outputs } = Signature::clone(&model.signature);
        let VersionId { name, version } = model.id.clone();
        let state = ModelState::Ready;
        let tasks = model.pipeline.as_ref().map_or_else(|| model.tasks.list(), |pipeline| pipeline.tasks());
        let engine = Some(Box::new(model.info.clone()));
        let info = ModelInfo { name, version, state, reason: None, inputs, outputs, slots, tasks, engine };
        let id = model.id.clone();
        self.put(&id, Entry::new(info, Some(model)), retire);
    }

    /// Takes versions off the list.
    pub(crate) fn forget(&self, name: &ModelName, versions: &[ModelVersion]) {
        let is_known = |table: &Table| {
            table.get(name).is_some_and(|known| versions.iter().any(|version| known.contains_key(version)))
        };
        if !is_known(&self.table.load()) {
            return;
        }
        self.table.rcu(|table| {
            let mut table = Table::clone(table);
            if let Some(known) = table.get_mut(name) {
                known.retain(|version, _| !versions.contains(version));
                if known.is_empty() {
                    table.remove(name);
                }
            }
            table
        });
        self.notify();
    }

    /// Sets or clears the note on a version that keeps serving.
    pub(crate) fn note(&self, id: &VersionId, note: Option<&str>) {
        let table = self.table.load();
        let Some(entry) = table.get(&id.name).and_then(|versions| versions.get(&id.version)) else { return };
        let reason = note.map(|note| clipped(note, REASON_CHARS_MAX));
        if entry.info.reason != reason {
            let info = ModelInfo { reason, ..ModelInfo::clone(&entry.info) };
            self.put(id, Entry::new(info, entry.model.clone()), &[]);
        }
    }

    pub(crate) fn set_idle_versions(&self, idle_versions: IdleVersions) {
        self.idle_versions.store(Arc::new(idle_versions));
    }

    /// Returns the files of the versions that serve or load on demand.
    pub(crate) fn version_files(&self) -> Vec<Arc<VersionFiles>> {
        self.version_files.load().values().flatten().cloned().collect()
    }

    pub(crate) fn repository_versions(&self) -> Option<Arc<Vec<RepositoryVersion>>> {
        self.repository_versions.load_full()
    }

    pub(crate) fn set_repository_versions(&self, versions: Vec<RepositoryVersion>) {
        if self.repository_versions.load().as_deref() != Some(&versions) {
            self.repository_versions.store(Some(Arc::new(versions)));
            self.notify();
        }
    }

    /// Sets the files of one model.
    pub(crate) fn set_version_files(&self, name: &ModelName, files: &[Arc<VersionFiles>]) {
        let before = self.version_files.load();
        if before.get(name).map_or(&[][..], Vec::as_slice) == files {
            return;
        }
        self.version_files.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            if files.is_empty() {
                all.remove(name);
            } else {
                all.insert(name.clone(), files.to_vec());
            }
            all
        });
        self.notify();
    }

    /// Stops advertising the files of one version.
    pub(crate) fn withdraw_files(&self, id: &VersionId) {
        let all = self.version_files.load();
        let files = all.get(&id.name).into_iter().flatten().filter(|files| files.version != id.version);
        self.set_version_files(&id.name, &files.cloned().collect::<Vec<_>>());
    }

    /// Returns the version that a call would load on demand, if any.
    pub(crate) fn on_demand(&self, name: &ModelName, version: Option<ModelVersion>) -> Option<VersionId> {
        self.version_if(name, version, |entry| entry.model.is_none() && is_on_demand(&entry.info))
    }

    /// Like [`Self::on_demand`], but also matches a serving version, whose load may have finished since [`Self::find`].
    pub(crate) fn on_demand_or_serving(
        &self,
        name: &ModelName,
        version: Option<ModelVersion>,
    ) -> Option<VersionId> {
        self.version_if(name, version, |entry| entry.model.is_some() || is_on_demand(&entry.info))
    }

    fn version_if(
        &self,
        name: &ModelName,
        version: Option<ModelVersion>,
        accepts: impl FnOnce(&Entry) -> bool,
    ) -> Option<VersionId> {
        let table = self.table.load();
        let entry = self.entry(&table, name, version).ok().filter(|entry| !entry.is_withdrawn)?;
        accepts(entry).then(|| VersionId { name: entry.info.name.clone(), version: entry.info.version })
    }

    /// Lists a version as not serving, and returns the model that served before, if any.
    pub(crate) fn set_inactive(
        &self,
        id: &VersionId,
        state: ModelState,
        reason: Option<&str>,
    ) -> Option<Arc<Model>> {
        self.set_inactive_with(id, state, reason, false)
    }

    /// Like [`Self::set_inactive`], but also sets whether the version loads on demand. Its known metadata stays listed.
    pub(crate) fn set_inactive_with(
        &self,
        id: &VersionId,
        state: ModelState,
        reason: Option<&str>,
        on_demand: bool,
    ) -> Option<Arc<Model>> {
        let before = self.table.load_full();
        let before = before.get(&id.name).and_then(|versions| versions.get(&id.version));
        let known = |entry: &Entry| {
            let ModelInfo { inputs, outputs, tasks, engine, .. } = &*entry.info;
            (inputs.clone(), outputs.clone(), tasks.clone(), engine.clone())
        };
        let (inputs, outputs, tasks, mut engine) = before.map(known).unwrap_or_default();
        if on_demand || engine.is_some() {
            engine.get_or_insert_default().on_demand = on_demand;
        }
        let info = ModelInfo {
            name: id.name.clone(),
            version: id.version,
            state,
            reason: reason.map(|reason| clipped(reason, REASON_CHARS_MAX)),
            inputs,
            outputs,
            slots: 0,
            tasks,
            engine,
        };
        if before.is_some_and(|entry| entry.model.is_none() && *entry.info == info) {
            return None;
        }
        self.put(id, Entry::new(info, None), &[])
    }

    /// Takes a version out of service after it has lost a session, unless it was reloaded meanwhile. A node with fewer
    /// slots than it advertises would be overloaded.
    pub(crate) fn lose(&self, id: &VersionId, serial: u64, reason: &str) {
        let serves = self.find(&id.name, Some(id.version));
        if serves.is_ok_and(|model| model.serial == serial) {
            self.set_inactive(id, ModelState::Unavailable, Some(reason));
        }
    }

    /// Inserts `entry`, removes the versions in `retire`, and returns the model that the entry replaces.
    fn put(&self, id: &VersionId, mut entry: Entry, retire: &[ModelVersion]) -> Option<Arc<Model>> {
        let rule = self.is_withdrawn.lock();
        entry.is_withdrawn = entry.is_among(&rule);
        let before = self.table.rcu(|table| {
            // Checked inside the update, so that nothing is added after a concurrent close.
            if self.is_closed() {
                return Table::new();
            }
            let mut table = Table::clone(table);
            let versions = table.entry(id.name.clone()).or_default();
            versions.retain(|version, _| !retire.contains(version));
            versions.insert(id.version, entry.clone());
            table
        });
        drop(rule);
        self.notify();
        before.get(&id.name).and_then(|versions| versions.get(&id.version)?.model.clone())
    }

    /// Notifies subscribers of a change.
    pub(crate) fn notify(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    fn unknown(&self, name: &ModelName, table: &Table) -> Fault {
        let refused = self.refused.load();
        if let Some(refused) = refused.iter().find(|refused| refused.listed_as().as_ref() == Some(name)) {
            return unavailable(&no_model(name.clone(), &refused.to_string()));
        }
        unknown(name, table)
    }

    fn unknown_version(
        &self,
        name: &ModelName,
        version: ModelVersion,
        versions: &BTreeMap<ModelVersion, Entry>,
    ) -> Fault {
        let numbers: Vec<String> = versions.keys().rev().take(16).map(ToString::to_string).collect();
        let has = numbers.join(", ");
        let text = match self.idle_versions.load().get(name) {
            Some((idle_versions, policy)) if idle_versions.contains(&version) => format!(
                "this node does not serve version {version} of {name}, which its repository holds: the model's \
                 `versions` setting selects {policy}, currently {has}"
            ),
            Some(_) | None => format!("this node has no version {version} of {name}: it has {has}"),
        };
        Fault::new(FaultCode::ModelNotFound, text)
    }
}

fn no_default(name: &ModelName) -> Fault {
    let text = format!(
        "this node has {name} only in an older version that a pipeline pins: name that version, or load a newer one"
    );
    Fault::new(FaultCode::ModelUnavailable, text)
}

fn is_on_demand(info: &ModelInfo) -> bool {
    info.engine.as_ref().is_some_and(|engine| engine.on_demand)
}

fn unknown(name: &ModelName, table: &Table) -> Fault {
    let names: Vec<&str> = table.keys().map(ModelName::as_str).take(16).collect();
    let text = if names.is_empty() {
        format!("this node has no model {name}: its repository is empty")
    } else {
        format!("this node has no model {name}: it has {}", names.join(", "))
    };
    Fault::new(FaultCode::ModelNotFound, text)
}

/// Describes a rejected repository entry as an unavailable model.
fn no_model(name: ModelName, reason: &str) -> ModelInfo {
    ModelInfo {
        name,
        version: ModelVersion::ONLY,
        state: ModelState::Unavailable,
        reason: Some(clipped(reason, REASON_CHARS_MAX)),
        inputs: Vec::new(),
        outputs: Vec::new(),
        slots: 0,
        tasks: Vec::new(),
        engine: None,
    }
}

fn unavailable(info: &ModelInfo) -> Fault {
    let ModelInfo { name, version, state, reason, .. } = info;
    let reason = reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let text = format!("{name} version {version} is {} on this node{reason}", state.as_str());
    let fault = Fault::new(FaultCode::ModelUnavailable, text);
    match state {
        ModelState::Loading => fault.retry_after_ms(LOADING_RETRY_MS),
        ModelState::Ready | ModelState::Unloading | ModelState::Unavailable => fault,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str, version: u64) -> VersionId {
        VersionId { name: name.parse().unwrap(), version: ModelVersion(version) }
    }

    #[test]
    fn what_does_not_serve_says_why() {
        let loaded_models = LoadedModels::new();
        let weld = id("weld", 3);
        assert!(loaded_models.find(&weld.name, None).err().unwrap().message.contains("repository is empty"));
        loaded_models.set_inactive(&weld, ModelState::Loading, None);
        let loading = loaded_models.find(&weld.name, None).err().unwrap();
        assert_eq!((loading.code, loading.retry_after_ms), (FaultCode::ModelUnavailable, Some(500)));
        loaded_models.set_inactive(&weld, ModelState::Unavailable, Some("not an ONNX model"));
        let broken = loaded_models.find(&weld.name, Some(weld.version)).err().unwrap();
        assert!(broken.message.contains("weld version 3 is UNAVAILABLE on this node: not an ONNX model"));
        let other = loaded_models.find(&weld.name, Some(ModelVersion(4))).err().unwrap();
        assert_eq!(other.code, FaultCode::ModelNotFound);
        assert!(other.message.contains("it has 3"), "{other}");
    }

    #[test]
    fn a_version_that_rests_is_told_from_one_that_is_not_there() {
        let loaded_models = LoadedModels::new();
        loaded_models.set_inactive(&id("weld", 3), ModelState::Loading, None);
        let idle_versions = (vec![ModelVersion(1)], "the latest version".to_owned());
        loaded_models.set_idle_versions(BTreeMap::from([("weld".parse().unwrap(), idle_versions)]));
        let message = |version| {
            loaded_models.find(&id("weld", 1).name, Some(ModelVersion(version))).err().unwrap().message
        };
        assert!(
            message(1).contains("selects the latest version") && message(1).contains("currently 3"),
            "{}",
            message(1)
        );
        assert!(message(2).contains("has no version 2"), "{}", message(2));
        loaded_models.forget(&id("weld", 3).name, &[ModelVersion(3)]);
        assert!(loaded_models.all().is_empty());
    }

    #[test]
    fn a_version_that_comes_with_a_call_is_found_before_a_broken_one() {
        let loaded_models = LoadedModels::new();
        let weld = id("weld", 1);
        loaded_models.set_inactive(&id("weld", 2), ModelState::Unavailable, Some("broken"));
        assert_eq!(loaded_models.on_demand(&weld.name, None), None);
        loaded_models.set_inactive_with(
            &weld,
            ModelState::Unavailable,
            Some("loads at the first request"),
            true,
        );
        let changes = *loaded_models.changed().borrow();
        loaded_models.set_inactive_with(
            &weld,
            ModelState::Unavailable,
            Some("loads at the first request"),
            true,
        );
        assert_eq!(*loaded_models.changed().borrow(), changes, "no news");
        assert_eq!(loaded_models.on_demand(&weld.name, None), Some(weld.clone()));
        assert_eq!(loaded_models.on_demand(&weld.name, Some(ModelVersion(2))), None);
        assert!(loaded_models.all()[0].engine.as_ref().unwrap().on_demand);
        loaded_models.set_inactive(&weld, ModelState::Unavailable, Some("unloaded"));
        assert_eq!(loaded_models.on_demand(&weld.name, None), None);
    }

    #[test]
    fn every_change_is_told() {
        let loaded_models = LoadedModels::new();
        let changed = loaded_models.changed();
        loaded_models.set_inactive(&id("weld", 1), ModelState::Loading, None);
        loaded_models.set_inactive(&id("weld", 1), ModelState::Unavailable, Some("x"));
        loaded_models.set_scanned();
        assert_eq!(*changed.borrow(), 3);
    }
}
