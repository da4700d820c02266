//! The thread that loads and unloads models: one thing after another, so that no two changes of a model can meet.
//!
//! One after the other also at the start: each version serves as soon as it is loaded, and two trials at once would
//! measure each other.

mod listing;
mod memory;
mod open;
mod orders;
mod pipelines;
mod rollout;
mod validation;

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, Sender, after, at, bounded, never, select};
use lineside_mesh::Responder;
use lineside_node_repository as repository;
use lineside_node_repository::{
    ClusterModels, Files, Scan, Stamps, VERSIONS_MAX, VersionId, gguf, load_check::LoadCheck,
};
use lineside_node_runtime::backend::guarded;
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
    reload::{Changes, KnownVersion, LoadTrigger, ModelControl, Situation, Step},
    rollout::Rollouts,
    statistics::now_ms,
    thread_guard::ThreadGuard,
};

use listing::ON_DEMAND;
pub use orders::is_by_order;
pub use validation::Capabilities;

/// Orders that may wait; each can take as long as a model loads.
pub(crate) const ORDERS_MAX: usize = 16;

/// Most steps for one model: every version is loaded or retired once, and what failed is not tried again.
const STEPS_MAX: usize = 2 * VERSIONS_MAX + 2;

/// How often rollouts are looked at that nothing happens to.
const ROLLOUTS_EVERY: Duration = Duration::from_secs(1);

/// Digits of a hash that are told in the log.
const HASH_CHARS: usize = 12;

/// Something for the loader to do, and who waits for it.
pub(crate) enum Order {
    /// Load, or load anew, what the repository has of a model.
    Load(ModelParams, Responder),
    /// Stop serving a model.
    Unload(ModelParams, Responder),
    /// Load a version that calls wait for.
    Demand(VersionId),
    /// Load a version of another repository on trial.
    Validate {
        repository: PathBuf,
        id: VersionId,
        is_rollback: bool,
        reply: oneshot::Sender<Result<Capabilities, String>>,
    },
}

/// What the loader has of the node.
pub(crate) struct Parts {
    pub(crate) node: NodeId,
    pub(crate) opener: ModelOpener,
    pub(crate) loaded_models: Arc<LoadedModels>,
    pub(crate) watch: Arc<Canceller>,
    pub(crate) cores: Arc<Cores>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) queue_max: NonZeroUsize,
    pub(crate) orders: Receiver<Order>,
    pub(crate) control: ModelControl,
    /// Where calls wait for models; `None` where none is loaded on demand.
    pub(crate) pending_loads: Option<Arc<PendingLoads>>,
    /// Memory that models may take that are loaded on demand.
    pub(crate) memory_max: Option<u64>,
    /// What the cluster adds to the repository, and that it has changed.
    pub(crate) cluster: Arc<ArcSwap<ClusterModels>>,
    pub(crate) cluster_changes: Receiver<()>,
    /// New versions that prove themselves, and that one of them was decided on.
    pub(crate) rollouts: Arc<Rollouts>,
    pub(crate) rollout_changes: Receiver<()>,
    pub(crate) load_check: Option<LoadCheck>,
    /// Of the node, whose end waits for this thread and the workers.
    pub(crate) alive: ThreadGuard,
}

/// Owns every change of the loaded models.
pub(crate) struct Loader {
    parts: Parts,
    /// What is known of each version that is, or was, there.
    known: BTreeMap<ModelName, BTreeMap<ModelVersion, KnownVersion<Stamps>>>,
    /// What lay in the repository at the last look.
    seen: Scan,
    /// What the cluster added to it then.
    cluster: Arc<ClusterModels>,
    /// Why the repository could not be read at the last look.
    unreadable: Option<String>,
    /// When what is loaded was loaded, in milliseconds since 1970.
    loaded_ms: BTreeMap<VersionId, u64>,
    loads: AtomicU64,
    /// Versions that the load check has refused.
    refused: BTreeSet<VersionId>,
    /// What was listed before it was looked at, and when that was done last.
    announced: BTreeSet<ModelName>,
    announced_at: Option<Instant>,
    pipelines: pipelines::Pipelines,
    /// Tells of a version that has lost a session, which no pipeline may go on using.
    lost: (Sender<()>, Receiver<()>),
}

impl Loader {
    pub(crate) fn new(parts: Parts) -> Self {
        Self {
            parts,
            known: BTreeMap::new(),
            seen: Scan::default(),
            cluster: Arc::default(),
            unreadable: None,
            loaded_ms: BTreeMap::new(),
            loads: AtomicU64::new(0),
            refused: BTreeSet::new(),
            announced: BTreeSet::new(),
            announced_at: None,
            pipelines: pipelines::Pipelines::default(),
            lost: bounded(1),
        }
    }

    /// Loads what the repository holds, then carries out orders and follows its changes until the node is dropped.
    pub(crate) fn run(mut self) {
        // Before the first scan, so that nothing is missed in between.
        let mut changes = Changes::of(&self.parts.opener.repository, &self.parts.control, Instant::now());
        if let Err(panic) = guarded(|| self.load_all()) {
            error!(panic, "the first scan of the models ended early");
        }
        self.parts.loaded_models.set_scanned();
        let orders = self.parts.orders.clone();
        let mut cluster_changes = self.parts.cluster_changes.clone();
        let rollout_changes = self.parts.rollout_changes.clone();
        let lost = self.lost.1.clone();
        let check_repeats =
            self.parts.load_check.as_ref().map_or_else(never, |check| check.repeats().clone());
        loop {
            let notices = changes.notices().clone();
            let due = changes.due().map_or_else(never, |due| at(due.into_std()));
            let is_any_running = self.parts.rollouts.is_any_running();
            let rollouts_due = if is_any_running { after(ROLLOUTS_EVERY) } else { never() };
            // An order's responder tells its caller, should this panic.
            let done = select! {
                recv(orders) -> order => match order {
                    Ok(order) => guarded(|| self.carry_out(order)),
                    Err(_) => return,
                },
                recv(notices) -> notice => {
                    changes.noticed(notice.is_ok(), Instant::now());
                    guarded(|| self.announce(Instant::now()))
                }
                recv(cluster_changes) -> change => {
                    // The node is ending: `orders` says so, too.
                    if change.is_err() {
                        cluster_changes = never();
                    }
                    guarded(|| self.take_cluster())
                }
                // The sender is in the check, which is here.
                recv(check_repeats) -> _ => guarded(|| self.check_again()),
                // The sender is in the rollouts, which are here.
                recv(rollout_changes) -> _ => guarded(|| self.follow_rollouts()),
                recv(rollouts_due) -> _ => guarded(|| self.follow_rollouts()),
                recv(due) -> _ => guarded(|| self.look(&mut changes)),
                recv(lost) -> _ => Ok(()),
            };
            if let Err(panic) = done.and(guarded(|| self.follow_steps())) {
                error!(panic, "the loader panicked");
            }
        }
    }

    fn load_all(&mut self) {
        let mut scan = match self.scan() {
            Ok(scan) => scan,
            Err(reason) => return error!(reason, "no models"),
        };
        self.recall_rollouts(&mut scan);
        let asked = self.ask_for_the_first(&scan);
        let names = scan.names();
        let mut places = VERSIONS_MAX;
        for name in &names {
            for version in self.situation(&scan.of(name), &scan, name).to_load().into_iter().take(places) {
                let id = VersionId { name: name.clone(), version };
                self.parts.loaded_models.set_away(
                    &id,
                    ModelState::Loading,
                    None,
                    self.parts.pending_loads.is_some(),
                );
                places -= 1;
            }
            self.list(&scan, name);
        }
        self.list_idle_versions(&scan);
        for name in &names {
            // One that a pipeline has loaded as its step is not loaded twice.
            let is_open = self.known.get(name).is_some_and(|known| known.values().any(|known| known.asked));
            match asked.get(name).filter(|_| is_open) {
                Some(versions) => drop(self.load_asked(&mut scan, name, versions.clone())),
                None => drop(self.settle(&mut scan, name)),
            }
        }
        self.list_idle_versions(&scan);
        self.discard_unused();
        self.seen = scan;
        self.follow_steps();
    }

    /// Throws away what the cache has of models that are gone.
    fn discard_unused(&self) {
        if let Some(cache) = &self.parts.opener.cache {
            gguf::discard_unused(cache);
        }
    }

    /// With explicit control, what is loaded at the start is what is named, or everything.
    fn ask_for_the_first(&mut self, scan: &Scan) -> BTreeMap<ModelName, BTreeSet<ModelVersion>> {
        let mut asked = BTreeMap::new();
        let ModelControl::Explicit { load } = self.parts.control.clone() else { return asked };
        let names = match load {
            Some(names) => names,
            None if self.parts.pending_loads.is_some() => return asked,
            None => scan.names().into_iter().collect(),
        };
        for name in names {
            let chosen = self.chosen(scan, &name);
            if chosen.is_empty() {
                warn!(model = %name, "node.load names a model that the repository does not hold");
            }
            for version in &chosen {
                self.known_of(&name, *version).asked = true;
            }
            asked.insert(name, chosen);
        }
        asked
    }

    /// Looks at the repository: at the names in it, and at the files of what serves, is to serve or did not load.
    fn scan(&mut self) -> Result<Scan, String> {
        let repository = &self.parts.opener.repository;
        let known_names = self.known.keys().cloned().collect();
        let mut scan = repository::read(repository, &known_names, lineside_node_tasks::schema())
            .map_err(|error| format!("{} cannot be read: {error}", repository.display()))?;
        self.parts.loaded_models.set_repository_versions(scan.repository_versions());
        self.cluster = self.parts.cluster.load_full();
        scan.add_cluster(&self.cluster);
        for known in self.known.values_mut().flat_map(BTreeMap::values_mut) {
            known.crowded_out = false;
        }
        self.find_pins(&scan);
        for name in scan.names() {
            let known = self.known.get(&name).into_iter().flat_map(BTreeMap::keys);
            scan.look_at(&name, known.copied());
            scan.look_at(&name, self.chosen(&scan, &name));
        }
        if self.parts.loaded_models.refused() != scan.refused {
            for refused in &scan.refused {
                warn!(path = %refused.path.display(), reason = refused.reason, "not loaded");
            }
            self.parts.loaded_models.set_refused(scan.refused.clone());
        }
        Ok(scan)
    }

    /// Looks whether the repository has changed, and does what follows from it.
    fn look(&mut self, changes: &mut Changes) {
        let mut scan = match self.scan() {
            Ok(scan) => scan,
            Err(reason) => return self.is_gone(reason, changes),
        };
        if scan.is_empty && self.seen.place.device != scan.place.device {
            return self.is_gone("another, empty file system is mounted there".to_owned(), changes);
        }
        let was_gone = self.unreadable.take().is_some();
        if was_gone {
            info!("the model repository is available again");
            self.parts.loaded_models.set_gone(None);
        }
        if self.seen.place != scan.place || was_gone {
            // At the start it may not have been there.
            self.recall_rollouts(&mut scan);
            self.seen = scan;
            return changes.replaced(Instant::now());
        }
        if changes.looked(!scan.is_as(&self.seen), Instant::now()) {
            let known = self.known.keys().cloned();
            let mut names: BTreeSet<_> = scan.names().into_iter().chain(known).collect();
            names.retain(|name| changes.may_load(scan.of(name).values()));
            for name in &names {
                self.settle(&mut scan, name);
            }
            self.list_idle_versions(&scan);
            self.withdraw(&scan);
            self.discard_unused();
        }
        self.seen = scan;
    }

    /// Does what follows from what the cluster adds to the repository now. Files that a person is about to put there wait for
    /// their own look.
    fn take_cluster(&mut self) {
        let before = Arc::clone(&self.cluster);
        // The next look tells what is wrong with the repository.
        let Ok(mut scan) = self.scan() else { return };
        // Another directory is at the path, or nothing is mounted there any more: the next look says what follows.
        if self.seen.place != scan.place {
            return;
        }
        for name in &self.cluster.differing(&before) {
            self.settle(&mut scan, name);
        }
        self.list_idle_versions(&scan);
        self.seen = scan;
    }

    fn is_gone(&mut self, reason: String, changes: &mut Changes) {
        changes.missed(Instant::now());
        // Told once.
        if self.unreadable.as_ref() != Some(&reason) {
            warn!(reason, "the model repository is unavailable: loaded models keep serving");
            self.parts.loaded_models.set_gone(Some(reason.clone()));
            self.unreadable = Some(reason);
        }
    }

    /// Takes one step after another until a model is as it should be; gives what did not load, and why.
    fn settle(&mut self, scan: &mut Scan, name: &ModelName) -> Vec<(ModelVersion, String)> {
        let mut failures = Vec::new();
        for _ in 0..STEPS_MAX {
            if self.parts.loaded_models.is_closed() {
                return failures;
            }
            self.mark_pin_only(scan, name);
            let step = self.situation(&scan.of(name), scan, name).next();
            match step {
                None => break,
                Some(Step::Retire(versions)) => {
                    self.parts.loaded_models.forget(name, &versions);
                    self.retired(name, &versions);
                }
                Some(Step::Load { version, retire }) => {
                    let id = VersionId { name: name.clone(), version };
                    // One that stands in for another is looked at for the first time.
                    scan.look_at(name, [version]);
                    if let Err(reason) = self.load(scan, &id, &retire) {
                        failures.push((version, reason));
                    }
                }
            }
            // At once: the next load may take minutes, in which pipelines would run what was just replaced.
            self.rebind_pipelines();
        }
        self.list(scan, name);
        self.list_files(scan, name);
        failures
    }

    /// Loads versions that somebody asked for, and where one does not load, the one that stands in for it. Gives what did
    /// not load, and why.
    fn load_asked(
        &mut self,
        scan: &mut Scan,
        name: &ModelName,
        mut next: BTreeSet<ModelVersion>,
    ) -> Vec<(ModelVersion, String)> {
        let mut tried = BTreeSet::new();
        let mut failures = Vec::new();
        while !next.is_empty() {
            for version in &next {
                self.known_of(name, *version).asked = true;
            }
            tried.append(&mut next);
            let before = failures.len();
            failures.extend(self.settle(scan, name));
            if before < failures.len() {
                next = self.chosen(scan, name);
                next.retain(|version| {
                    !tried.contains(version) && self.parts.loaded_models.find(name, Some(*version)).is_err()
                });
            }
        }
        failures
    }

    fn situation<'a>(
        &'a self,
        there: &'a BTreeMap<ModelVersion, Stamps>,
        scan: &'a Scan,
        name: &ModelName,
    ) -> Situation<'a, Stamps> {
        static NOTHING: BTreeMap<ModelVersion, KnownVersion<Stamps>> = BTreeMap::new();
        let eager = match (&self.parts.control, &self.parts.pending_loads) {
            (ModelControl::Explicit { .. }, _) => LoadTrigger::Asked,
            (ModelControl::Watch { .. } | ModelControl::Poll { .. }, Some(_)) => LoadTrigger::Used,
            (ModelControl::Watch { .. } | ModelControl::Poll { .. }, None) => LoadTrigger::There,
        };
        let known = self.known.get(name).unwrap_or(&NOTHING);
        let (step_pins, unbound) = (self.pipelines.pins(name), self.pipelines.unbound(name));
        Situation { there, policy: scan.policy(name), known, step_pins, unbound, eager }
    }

    fn chosen(&self, scan: &Scan, name: &ModelName) -> BTreeSet<ModelVersion> {
        self.situation(&scan.of(name), scan, name).chosen()
    }

    fn known_of(&mut self, name: &ModelName, version: ModelVersion) -> &mut KnownVersion<Stamps> {
        self.known.entry(name.clone()).or_default().entry(version).or_default()
    }

    /// Loads one version. Once it is ready it takes the place of its older load and of the versions that retire.
    fn load(&mut self, scan: &mut Scan, id: &VersionId, retire: &[ModelVersion]) -> Result<(), String> {
        let loaded_models = Arc::clone(&self.parts.loaded_models);
        let stamps = scan.stamps(id).cloned().unwrap_or_default();
        let is_crowded = self.loaded() >= VERSIONS_MAX;
        let known = self.known_of(&id.name, id.version);
        let replaces = known.loaded.is_some() || !retire.is_empty();
        if is_crowded && !replaces {
            return Err(self.crowd_out(scan, id));
        }
        known.asked = false;
        let serves = loaded_models.find(&id.name, Some(id.version)).is_ok();
        if !serves {
            let outlook = listing::outlook(scan, id);
            let on_demand = self.parts.pending_loads.is_some();
            loaded_models.set_away(id, ModelState::Loading, outlook.as_deref(), on_demand);
        }
        let begun = Instant::now();
        // Before room is made: what may not be loaded needs none.
        let checked = self.parts.load_check.as_ref().map(|check| check.of(scan, id)).transpose();
        let is_refused = checked.is_err();
        let steps = pipelines::steps_of(scan, id);
        // Before its steps are loaded, so that a pipeline is known as one to those that name it.
        self.set_unbound(id, &steps);
        let room = checked.and_then(|checked| {
            self.make_room(id, stamps.bytes()).and_then(|()| self.load_steps(scan, &steps)).map(|()| checked)
        });
        let is_full = room.is_err() && !is_refused;
        let files = room.and_then(|checked| Ok(Files { checked, ..scan.files(id)? }));
        let opened = files.and_then(|files| guarded(|| self.open(id, &files))?);
        self.set_unbound(id, if opened.is_ok() || is_refused { &[] } else { &steps });
        let model = match opened {
            Ok(model) => model,
            Err(reason) => {
                warn!(model = %id.name, version = %id.version, reason, "not loaded");
                // Room may be there the next time; files that do not load have to change first.
                let comes_again = is_full && !replaces && self.parts.pending_loads.is_some();
                if is_refused {
                    // Sessions are opened anew from the same path: what was loaded of the files before ends, too.
                    self.known_of(&id.name, id.version).loaded = None;
                    self.loaded_ms.remove(id);
                    self.refused.insert(id.clone());
                }
                self.failed(id, (!comes_again).then_some(stamps), serves && !is_refused, &reason);
                return Err(reason);
            }
        };
        let retire = &self.begin_rollout(scan, id, &model, &stamps, retire);
        tell_loaded(&model, begun, retire);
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
        self.keep_within(id);
        Ok(())
    }

    /// How many versions are loaded.
    fn loaded(&self) -> usize {
        self.known.values().flat_map(BTreeMap::values).filter(|known| known.loaded.is_some()).count()
    }

    fn failed(&mut self, id: &VersionId, stamps: Option<Stamps>, serves: bool, reason: &str) {
        let comes_again = stamps.is_none();
        self.known_of(&id.name, id.version).failed = stamps;
        let loaded_models = &self.parts.loaded_models;
        match (serves, comes_again) {
            (true, _) => {
                let note = format!(
                    "its changed files were not loaded: {reason}; what was loaded before keeps serving"
                );
                loaded_models.note(id, Some(&note));
            }
            // The list says the rest.
            (false, true) => {}
            (false, false) => drop(loaded_models.set_aside(id, ModelState::Unavailable, Some(reason))),
        }
    }

    /// Notes that versions serve no longer.
    fn retired(&mut self, name: &ModelName, versions: &[ModelVersion]) {
        for version in versions {
            let known = self.known_of(name, *version);
            (known.loaded, known.pinned) = (None, false);
            self.loaded_ms.remove(&VersionId { name: name.clone(), version: *version });
            info!(model = %name, %version, "retired");
        }
    }

    /// A loaded version goes back to those that wait for a call.
    fn unload_until_asked(&mut self, id: &VersionId) -> Option<Arc<Model>> {
        self.known_of(&id.name, id.version).loaded = None;
        self.loaded_ms.remove(id);
        self.parts.loaded_models.set_away(id, ModelState::Unavailable, Some(ON_DEMAND), true)
    }
}

fn tell_loaded(model: &Model, begun: Instant, retire: &[ModelVersion]) {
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
