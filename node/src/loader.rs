//! The thread that loads and unloads models. It works sequentially, so that changes to a model cannot race.
//!
//! Startup is sequential too: each version serves as soon as it is loaded, and concurrent validation runs would distort
//! each other's measurements.

mod commands;
mod listing;
mod memory;
mod open;
mod open_files;
mod pipelines;
mod rollout;
mod served;
mod validation;

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, Sender, after, at, bounded, never, select, tick};
use lineside_mesh::Responder;
use lineside_node_repository as repository;
use lineside_node_repository::{
    ClusterModels, Files, LoadError, Scan, Stamps, VERSIONS_MAX, VersionId, gguf, load_check::LoadCheck,
};
use lineside_node_runtime::backend::guarded;
use lineside_node_runtime::run_budget::RunBudget;
use lineside_wire::{ModelName, ModelParams, ModelState, ModelVersion, NodeId};
use tokio::{sync::oneshot, time::Instant};
use tracing::{debug, error, info, warn};

use crate::{
    cancellation::Canceller,
    elastic::Cores,
    loaded_models::LoadedModels,
    model::Model,
    opening::ModelOpener,
    pending_loads::PendingLoads,
    queue::Queue,
    reload::{Changes, KnownVersion, LoadTrigger, ModelControl, Planner, Step},
    rollout::Rollouts,
    statistics::now_ms,
    thread_guard::ThreadGuard,
    writers::Writers,
};

use listing::ON_DEMAND;
pub(crate) use served::ServedVersions;
pub use validation::Capabilities;

/// Maximum number of queued commands. Each can take as long as a model load.
pub(crate) const COMMANDS_MAX: usize = 16;

/// Maximum steps per model: every version is loaded or retired once, and a failed load is not retried.
const STEPS_MAX: usize = 2 * VERSIONS_MAX + 2;

/// The polling interval for rollouts without events.
const ROLLOUT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node that loads on demand looks for idle versions.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The length of a hash in the log.
const HASH_CHARS: usize = 12;

/// A command for the loader, with its reply channel.
pub(crate) enum Command {
    /// Load or reload a model from the repository.
    Load(ModelParams, Responder),
    /// Stop serving a model.
    Unload(ModelParams, Responder),
    /// Load a version that calls wait for.
    Demand(VersionId),
    /// Validate a version of another repository by loading it.
    Validate {
        repository: PathBuf,
        id: VersionId,
        is_rollback: bool,
        reply: oneshot::Sender<Result<Capabilities, LoadError>>,
    },
}

/// The node's components that the loader uses.
pub(crate) struct LoaderContext {
    pub(crate) node: NodeId,
    pub(crate) opener: ModelOpener,
    pub(crate) loaded_models: Arc<LoadedModels>,
    pub(crate) canceller: Arc<Canceller>,
    pub(crate) cores: Arc<Cores>,
    pub(crate) run_budget: Arc<RunBudget>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) queue_max: NonZeroUsize,
    pub(crate) commands: Receiver<Command>,
    pub(crate) control: ModelControl,
    /// `None` unless models load on demand.
    pub(crate) pending_loads: Option<Arc<PendingLoads>>,
    /// The memory limit for on-demand loading, in bytes.
    pub(crate) memory_max: Option<u64>,
    /// How long a version that was loaded on demand stays without a request, unless its settings say otherwise.
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) served: ServedVersions,
    /// What the cluster adds to the repository. `cluster_changes` signals an update.
    pub(crate) cluster: Arc<ArcSwap<ClusterModels>>,
    pub(crate) cluster_changes: Receiver<()>,
    /// The node's rollouts. `rollout_changes` signals a decision.
    pub(crate) rollouts: Arc<Rollouts>,
    pub(crate) rollout_changes: Receiver<()>,
    pub(crate) load_check: Option<LoadCheck>,
    /// Makes the node's shutdown wait for this thread and the workers.
    pub(crate) alive: ThreadGuard,
}

/// Owns every change of the loaded models.
pub(crate) struct Loader {
    context: LoaderContext,
    /// The state of each version that is or was in the repository.
    known: BTreeMap<ModelName, BTreeMap<ModelVersion, KnownVersion<Stamps>>>,
    /// The last scan of the repository.
    last_scan: Scan,
    /// What the cluster added to the last scan.
    cluster: Arc<ClusterModels>,
    /// Why the last scan failed.
    unreadable: Option<String>,
    /// The load time of each loaded version, in milliseconds since 1970.
    loaded_ms: BTreeMap<VersionId, u64>,
    loads: AtomicU64,
    /// Versions that the load check has rejected.
    refused: BTreeSet<VersionId>,
    /// The models that are listed ahead of their first scan, last updated at `announced_at`.
    announced: BTreeSet<ModelName>,
    announced_at: Option<Instant>,
    pipelines: pipelines::Pipelines,
    writers: Arc<Writers>,
    /// The versions of the last scan that had no file open for writing.
    complete: BTreeMap<VersionId, Stamps>,
    /// Whether another node has the model of the current load, which then evicts no model in use.
    is_load_optional: bool,
    /// Signals that a version has lost a session, so that pipelines stop using it.
    lost: (Sender<()>, Receiver<()>),
}

impl Loader {
    pub(crate) fn new(context: LoaderContext) -> Self {
        Self {
            context,
            known: BTreeMap::new(),
            last_scan: Scan::default(),
            cluster: Arc::default(),
            unreadable: None,
            loaded_ms: BTreeMap::new(),
            loads: AtomicU64::new(0),
            refused: BTreeSet::new(),
            announced: BTreeSet::new(),
            announced_at: None,
            pipelines: pipelines::Pipelines::default(),
            writers: Arc::default(),
            complete: BTreeMap::new(),
            is_load_optional: false,
            lost: bounded(1),
        }
    }

    /// Loads the repository, then executes commands and follows changes until the node is dropped.
    pub(crate) fn run(mut self) {
        // Before the first scan, so that nothing is missed in between.
        let writers = Arc::clone(&self.writers);
        let mut changes =
            Changes::of(&self.context.opener.repository, &self.context.control, writers, Instant::now());
        if let Err(panic) = guarded(|| self.load_all()) {
            error!(%panic, "the first scan of the models ended early");
        }
        self.context.loaded_models.set_scanned();
        let commands = self.context.commands.clone();
        let mut cluster_changes = self.context.cluster_changes.clone();
        let rollout_changes = self.context.rollout_changes.clone();
        let lost = self.lost.1.clone();
        let check_repeats =
            self.context.load_check.as_ref().map_or_else(never, |check| check.repeats().clone());
        let idle_checks =
            self.context.pending_loads.as_ref().map_or_else(never, |_| tick(IDLE_CHECK_INTERVAL));
        loop {
            self.context.served.save(|name| self.last_scan.models.contains_key(name));
            let events = changes.events().clone();
            let due = changes.due().map_or_else(never, |due| at(due.into_std()));
            let is_any_running = self.context.rollouts.is_any_running();
            let rollouts_due = if is_any_running { after(ROLLOUT_POLL_INTERVAL) } else { never() };
            // If this panics, dropping the command's responder notifies its caller.
            let done = select! {
                recv(commands) -> command => match command {
                    Ok(command) => guarded(|| self.execute(command)),
                    Err(_) => return,
                },
                recv(events) -> event => {
                    changes.record_event(event.is_ok(), Instant::now());
                    guarded(|| self.announce(Instant::now()))
                }
                recv(cluster_changes) -> change => {
                    // The node is shutting down, and `commands` disconnects too.
                    if change.is_err() {
                        cluster_changes = never();
                    }
                    guarded(|| self.apply_cluster())
                }
                // Never disconnects: the loader holds the load check, which owns the sender.
                recv(check_repeats) -> _ => guarded(|| self.check_again()),
                // Never disconnects: the loader holds the rollouts, which own the sender.
                recv(rollout_changes) -> _ => guarded(|| self.follow_rollouts()),
                recv(rollouts_due) -> _ => guarded(|| self.follow_rollouts()),
                recv(due) -> _ => guarded(|| self.rescan(&mut changes)),
                recv(idle_checks) -> _ => guarded(|| self.unload_idle()),
                recv(lost) -> _ => Ok(()),
            };
            if let Err(panic) = done.and(guarded(|| self.follow_steps())) {
                error!(%panic, "the loader panicked");
            }
        }
    }

    fn load_all(&mut self) {
        let mut scan = match self.scan() {
            Ok(scan) => scan,
            Err(reason) => return error!(%reason, "no models"),
        };
        self.restore_rollouts(&mut scan);
        self.context.loaded_models.set_applied(Arc::clone(&self.cluster));
        let requested = self.request_initial_loads(&scan);
        let names = scan.names();
        let mut places = VERSIONS_MAX;
        for name in &names {
            for version in self.planner(&scan.of(name), &scan, name).to_load().into_iter().take(places) {
                let id = VersionId { name: name.clone(), version };
                self.context.loaded_models.set_inactive_with(
                    &id,
                    ModelState::Loading,
                    None,
                    self.context.pending_loads.is_some(),
                );
                places -= 1;
            }
            self.list(&scan, name);
        }
        self.list_idle_versions(&scan);
        for name in &names {
            // A member that was off hears of rollbacks while it starts, and must not load all the rest first.
            if self.context.cluster_changes.try_recv().is_ok() {
                self.last_scan = scan;
                self.apply_cluster();
                scan = self.last_scan.clone();
            }
            // A model that a pipeline has loaded as its step is not loaded twice.
            let is_open =
                self.known.get(name).is_some_and(|known| known.values().any(|known| known.requested));
            match requested.get(name).filter(|_| is_open) {
                Some(versions) => drop(self.load_requested(&mut scan, name, versions.clone())),
                None => drop(self.reconcile(&mut scan, name)),
            }
        }
        self.list_idle_versions(&scan);
        self.discard_unused();
        self.last_scan = scan;
        self.follow_steps();
    }

    /// Deletes the cached files of removed models.
    fn discard_unused(&self) {
        if let Some(cache) = &self.context.opener.cache {
            gguf::discard_unused(cache);
        }
    }

    /// Under explicit control, requests the initial loads: the configured models, or all.
    fn request_initial_loads(&mut self, scan: &Scan) -> BTreeMap<ModelName, BTreeSet<ModelVersion>> {
        let mut requested = BTreeMap::new();
        let ModelControl::Explicit { load } = self.context.control.clone() else { return requested };
        let names = match load {
            Some(names) => names,
            None if self.context.pending_loads.is_some() => return requested,
            None => scan.names().into_iter().collect(),
        };
        for name in names {
            let chosen = self.chosen(scan, &name);
            if chosen.is_empty() {
                warn!(model = %name, "node.load names a model that the repository does not hold");
            }
            for version in &chosen {
                self.known_of(&name, *version).requested = true;
            }
            requested.insert(name, chosen);
        }
        requested
    }

    /// Scans the repository: all names, and the files of the versions that serve, should serve or failed to load.
    fn scan(&mut self) -> Result<Scan, LoadError> {
        let repository = &self.context.opener.repository;
        let known_names = self.known.keys().cloned().collect();
        let mut scan = repository::read(repository, &known_names, lineside_node_tasks::schema())
            .map_err(|error| LoadError::Files(format!("{} cannot be read: {error}", repository.display())))?;
        self.context.loaded_models.set_repository_versions(scan.repository_versions());
        self.cluster = self.context.cluster.load_full();
        scan.add_cluster(&self.cluster);
        for known in self.known.values_mut().flat_map(BTreeMap::values_mut) {
            (known.over_limit, known.open_file) = (false, None);
        }
        self.find_pins(&scan);
        for name in scan.names() {
            let known = self.known.get(&name).into_iter().flat_map(BTreeMap::keys);
            scan.look_at(&name, known.copied());
        }
        self.find_open_files(&mut scan);
        if self.context.loaded_models.refused() != scan.refused {
            for refused in &scan.refused {
                warn!(path = %refused.path.display(), reason = refused.reason, "not loaded");
            }
            self.context.loaded_models.set_refused(scan.refused.clone());
        }
        Ok(scan)
    }

    /// Rescans the repository, and applies any changes.
    fn rescan(&mut self, changes: &mut Changes) {
        let mut scan = match self.scan() {
            Ok(scan) => scan,
            Err(reason) => return self.report_unavailable(reason.to_string(), changes),
        };
        if scan.is_empty && self.last_scan.place.device != scan.place.device {
            return self
                .report_unavailable("another, empty file system is mounted there".to_owned(), changes);
        }
        let was_gone = self.unreadable.take().is_some();
        if was_gone {
            info!("the model repository is available again");
            self.context.loaded_models.set_gone(None);
        }
        if self.last_scan.place != scan.place || was_gone {
            // The repository may have been missing at startup.
            self.restore_rollouts(&mut scan);
            self.last_scan = scan;
            return changes.replaced(Instant::now());
        }
        if changes.record_scan(!scan.is_as(&self.last_scan), Instant::now()) {
            let known = self.context.loaded_models.names().into_iter().chain(self.known.keys().cloned());
            let mut names: BTreeSet<_> = scan.names().into_iter().chain(known).collect();
            names.retain(|name| changes.may_load(scan.of(name).values()));
            for name in &names {
                self.reconcile(&mut scan, name);
            }
            self.list_idle_versions(&scan);
            self.withdraw(&scan);
            self.discard_unused();
        }
        self.last_scan = scan;
    }

    /// Applies a change of the cluster's models. Local files that are still being copied wait for their own rescan.
    fn apply_cluster(&mut self) {
        let before = self.context.loaded_models.applied();
        // The next rescan reports the error.
        let Ok(mut scan) = self.scan() else { return };
        // The directory was replaced or unmounted. The next rescan handles that.
        if self.last_scan.place != scan.place {
            return;
        }
        let cluster = Arc::clone(&self.cluster);
        for name in &cluster.differing(&before) {
            self.reconcile(&mut scan, name);
        }
        self.list_idle_versions(&scan);
        self.last_scan = scan;
        // The change may have taken away one side of a rollout.
        self.follow_rollouts();
        self.context.loaded_models.set_applied(cluster);
    }

    fn report_unavailable(&mut self, reason: String, changes: &mut Changes) {
        changes.record_failed_scan(Instant::now());
        // Log only once.
        if self.unreadable.as_ref() != Some(&reason) {
            warn!(reason, "the model repository is unavailable: loaded models keep serving");
            self.context.loaded_models.set_gone(Some(reason.clone()));
            self.unreadable = Some(reason);
        }
    }

    /// Executes plan steps until a model reaches its desired state. Returns the failed loads with their reasons.
    fn reconcile(&mut self, scan: &mut Scan, name: &ModelName) -> Vec<(ModelVersion, String)> {
        let mut failures = Vec::new();
        self.request_kept(scan, name);
        let awaited = self.request_baseline(scan, name);
        for _ in 0..STEPS_MAX {
            if self.context.loaded_models.is_closed() {
                return failures;
            }
            self.mark_pin_only(scan, name);
            let step = self.planner(&scan.of(name), scan, name).next();
            match step {
                None => break,
                Some(Step::Retire(versions)) => {
                    self.list_as_retired(name, &versions);
                    self.retired(name, &versions);
                }
                Some(Step::Load { version, retire }) => {
                    let id = VersionId { name: name.clone(), version };
                    // The files of a fallback version have not been scanned yet.
                    scan.look_at(name, [version]);
                    if let Err(reason) = self.load(scan, &id, &retire) {
                        failures.push((version, reason.to_string()));
                    }
                }
            }
            // At once: the next load may take minutes, in which pipelines would run what was just replaced.
            self.rebind_pipelines();
        }
        self.list(scan, name);
        self.list_files(scan, name);
        self.record_served(name, awaited);
        failures
    }

    /// Loads the requested versions, and a fallback for each that fails. Returns the failed loads with their reasons.
    fn load_requested(
        &mut self,
        scan: &mut Scan,
        name: &ModelName,
        mut next: BTreeSet<ModelVersion>,
    ) -> Vec<(ModelVersion, String)> {
        let mut tried = BTreeSet::new();
        let mut failures = Vec::new();
        while !next.is_empty() {
            for version in &next {
                self.known_of(name, *version).requested = true;
            }
            tried.append(&mut next);
            let before = failures.len();
            failures.extend(self.reconcile(scan, name));
            if before < failures.len() {
                next = self.chosen(scan, name);
                next.retain(|version| {
                    !tried.contains(version) && self.context.loaded_models.find(name, Some(*version)).is_err()
                });
            }
        }
        failures
    }

    fn planner<'a>(
        &'a self,
        present: &'a BTreeMap<ModelVersion, Stamps>,
        scan: &'a Scan,
        name: &ModelName,
    ) -> Planner<'a, Stamps> {
        static NOTHING: BTreeMap<ModelVersion, KnownVersion<Stamps>> = BTreeMap::new();
        let trigger = match (&self.context.control, &self.context.pending_loads) {
            (ModelControl::Explicit { .. }, _) => LoadTrigger::Requested,
            (ModelControl::Watch { .. } | ModelControl::Poll { .. }, Some(_)) => LoadTrigger::Used,
            (ModelControl::Watch { .. } | ModelControl::Poll { .. }, None) => LoadTrigger::Present,
        };
        let known = self.known.get(name).unwrap_or(&NOTHING);
        let (step_pins, unbound) = (self.pipelines.pins(name), self.pipelines.unbound(name));
        let withdrawn =
            self.cluster.withdrawn.iter().filter(|id| id.name == *name).map(|id| id.version).collect();
        Planner { present, policy: scan.policy(name), known, step_pins, unbound, withdrawn, trigger }
    }

    fn chosen(&self, scan: &Scan, name: &ModelName) -> BTreeSet<ModelVersion> {
        self.planner(&scan.of(name), scan, name).chosen()
    }

    fn known_of(&mut self, name: &ModelName, version: ModelVersion) -> &mut KnownVersion<Stamps> {
        self.known.entry(name.clone()).or_default().entry(version).or_default()
    }

    /// Loads one version. Once ready, it replaces its previous load and the versions in `retire`.
    fn load(&mut self, scan: &mut Scan, id: &VersionId, retire: &[ModelVersion]) -> Result<(), LoadError> {
        let loaded_models = Arc::clone(&self.context.loaded_models);
        let stamps = scan.stamps(id).cloned().unwrap_or_default();
        let is_at_limit = self.loaded() >= VERSIONS_MAX;
        let known = self.known_of(&id.name, id.version);
        let replaces = known.loaded.is_some() || !retire.is_empty();
        if is_at_limit && !replaces {
            return Err(LoadError::Files(self.mark_over_limit(scan, id)));
        }
        known.requested = false;
        let serves = loaded_models.find(&id.name, Some(id.version)).is_ok();
        if !serves {
            let outlook = listing::outlook(scan, id);
            let on_demand = self.context.pending_loads.is_some();
            loaded_models.set_inactive_with(id, ModelState::Loading, outlook.as_deref(), on_demand);
        }
        let begun = Instant::now();
        // Checked first, so that nothing is evicted for a rejected version.
        let checked = self.context.load_check.as_ref().map(|check| check.of(scan, id)).transpose();
        let is_refused = checked.is_err();
        let steps = pipelines::steps_of(scan, id);
        // Before the steps load, so that a pipeline that names this one recognises it as a pipeline.
        self.set_unbound(id, &steps);
        let room = checked.and_then(|checked| {
            self.make_room(id, stamps.bytes()).and_then(|()| self.load_steps(scan, &steps)).map(|()| checked)
        });
        let is_full = room.is_err() && !is_refused;
        let files = room.and_then(|checked| Ok(Files { checked, ..scan.files(id)? }));
        let opened = files.and_then(|files| guarded(|| self.open(id, &files))?);
        // A writer may have begun since the scan. Its close causes a rescan, which loads the complete files.
        let is_changed = !(scan.is_replica(id) || stamps.are_current());
        let open_file = is_changed.then(|| self.open_file(&stamps, &self.open_files())).flatten();
        let opened = open_file.map_or(opened, |file| Err(LoadError::Files(open_files::reason(&file))));
        self.set_unbound(id, if opened.is_ok() || is_refused { &[] } else { &steps });
        let model = match opened {
            Ok(model) => model,
            Err(reason) => {
                warn!(model = %id.name, version = %id.version, %reason, "not loaded");
                // Lack of memory is transient, whereas files that fail to load must change before a retry.
                let is_transient = is_full && !replaces && self.context.pending_loads.is_some();
                if is_refused {
                    // Without a snapshot, sessions reopen the same path, so the previous load must stop serving too.
                    self.known_of(&id.name, id.version).loaded = None;
                    self.loaded_ms.remove(id);
                    self.refused.insert(id.clone());
                }
                self.failed(
                    id,
                    (!is_transient).then_some(stamps),
                    serves && !is_refused,
                    &reason.to_string(),
                );
                return Err(reason);
            }
        };
        let retire = &self.begin_rollout(scan, id, &model, &stamps, retire)?;
        log_loaded(&model, begun, retire);
        let slots = u32::try_from(model.sessions).unwrap_or(u32::MAX);
        loaded_models.serve(Arc::new(model), slots, retire);
        let known = self.known_of(&id.name, id.version);
        *known = KnownVersion {
            loaded: Some(stamps),
            pinned: known.pinned,
            kept: known.kept,
            ..KnownVersion::default()
        };
        self.loaded_ms.insert(id.clone(), now_ms());
        self.retired(&id.name, retire);
        self.context.loaded_models.count(|counts| counts.loads += 1);
        self.enforce_memory_limit(id)
    }

    /// How many versions are loaded.
    fn loaded(&self) -> usize {
        self.known.values().flat_map(BTreeMap::values).filter(|known| known.loaded.is_some()).count()
    }

    fn failed(&mut self, id: &VersionId, stamps: Option<Stamps>, serves: bool, reason: &str) {
        let is_transient = stamps.is_none();
        self.known_of(&id.name, id.version).failed = stamps;
        let loaded_models = &self.context.loaded_models;
        match (serves, is_transient) {
            (true, _) => {
                let note = format!(
                    "its changed files were not loaded: {reason}; what was loaded before keeps serving"
                );
                loaded_models.note(id, Some(&note));
            }
            // `list` updates the entry.
            (false, true) => {}
            (false, false) => drop(loaded_models.set_inactive(id, ModelState::Unavailable, Some(reason))),
        }
    }

    /// Records that versions no longer serve.
    fn retired(&mut self, name: &ModelName, versions: &[ModelVersion]) {
        for version in versions {
            let known = self.known_of(name, *version);
            (known.loaded, known.pinned) = (None, false);
            self.loaded_ms.remove(&VersionId { name: name.clone(), version: *version });
            info!(model = %name, %version, "retired");
        }
    }

    /// Unloads a version, and lists it as loadable on demand.
    fn return_to_on_demand(&mut self, id: &VersionId) -> Option<Arc<Model>> {
        self.known_of(&id.name, id.version).loaded = None;
        self.loaded_ms.remove(id);
        self.context.loaded_models.set_inactive_with(id, ModelState::Unavailable, Some(ON_DEMAND), true)
    }
}

fn log_loaded(model: &Model, begun: Instant, retire: &[ModelVersion]) {
    let VersionId { name, version } = &model.id;
    let engine = &model.info;
    let hash: String = engine.sha256.chars().take(HASH_CHARS).collect();
    let took_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    for warning in &engine.warnings {
        warn!(model = %name, %version, warning, "a model was loaded with a warning");
    }
    info!(
        model = %name, %version, slots = model.sessions, provider = engine.provider, finding = engine.finding,
        memory_bytes = engine.memory_bytes, sha256 = hash, took_ms, "loaded"
    );
    debug!(model = %name, %version, ?retire, "retiring previous versions");
}
