//! The catalogue of this member's models, reconciled with those of its peers. Does blocking file I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::Arc,
};

use lineside_balancer::Roster;
use lineside_certs::{AuditEvent, AuditLog};
use lineside_distribution::{
    DesiredState, Differences, Inventory, KnownModels, KnownVersion, ListedMember, Machine, Manifest, Own,
    Plan, Store, StoredCopy, Wanted, plan,
};
use lineside_member_config::Config;
use lineside_node::{ClusterModels, ModelUsage, Replica, RepositoryVersion, VersionFiles, VersionId};
use lineside_wire::{
    COPIES_MAX, ContentHash, Diagnostic, MemberRow, ModelCopy, ModelInfo, ModelName, ModelVersion, NodeId,
    Severity, SharedModels, SharedPipeline, Standing, problem, time::since_epoch, versions::RolloutOutcome,
    wall_clock,
};
use tokio::time::Instant;

use super::{
    COPIES_DIRECTORY, PieceServer,
    desired::Records,
    loads::{ModelLoads, ServingVersion},
    pipelines::{LocalPipelines, outdated_pins},
    repository::{LateRollouts, idle, stamped},
    requests::Reply,
    server::{Request, VersionSource},
};
use crate::data_dir::state_directory;

/// Hashing budget per pass, so that small models are announced before a large one is read.
const HASH_BYTES_PER_PASS: u64 = 64 << 20;

pub(super) type VersionKey = (ModelName, ModelVersion);

/// The inputs of one reconciliation pass.
pub(crate) struct Situation {
    pub roster: Arc<Roster>,
    /// The files of the versions served locally.
    pub files: Vec<Arc<VersionFiles>>,
    pub models: Vec<ModelInfo>,
    /// Every version in the repository, or `None` before the node's first scan.
    pub versions: Option<Arc<Vec<RepositoryVersion>>>,
    /// Newly fetched replicas.
    pub(crate) arrived: Vec<StoredCopy>,
    /// The desired state, with what the other members have contributed.
    pub heard: Arc<DesiredState>,
    /// The withdrawn versions that still respond here.
    pub(crate) outgoing: Vec<VersionId>,
    /// How the local node's canaries ended.
    pub(crate) outcomes: Vec<RolloutOutcome>,
    /// Whether the desired states of all members have been fetched.
    pub is_synced: bool,
    /// Pending operator commands.
    pub requests: Vec<Request>,
    /// The pipelines that serve here.
    pub(crate) pipelines: Vec<SharedPipeline>,
    /// The versions that recipes of stations pin.
    pub(crate) station_pins: Vec<(ModelName, ModelVersion)>,
    pub server: Arc<PieceServer>,
    /// Whether a long time has passed since any member was missing.
    pub is_settled: bool,
    /// The cumulative usage of each model, and the node's number of sessions.
    pub(crate) usage: (Vec<ModelUsage>, u32),
    pub now: Instant,
}

/// The outputs of one reconciliation pass.
pub(crate) struct Decision {
    /// The state to announce to peers.
    pub shared: SharedModels,
    /// The replicas and withheld versions for the local node.
    pub cluster: ClusterModels,
    /// The versions that peers can fetch.
    pub(crate) sources: BTreeMap<ContentHash, VersionSource>,
    pub fetch: Vec<Wanted>,
    /// A problem that needs an operator.
    pub problem: Option<String>,
    pub diagnostics: Vec<Diagnostic>,
    /// The desired state, if it has changed.
    pub desired: Option<Arc<DesiredState>>,
    /// Responses to commands, to be sent once their effects are visible to peers.
    pub(super) replies: Vec<Reply>,
    /// Whether there is more to be hashed.
    pub(crate) is_unfinished: bool,
    /// Commands deferred until the desired state is synced and their model is hashed.
    pub waiting: Vec<Request>,
}

/// The models on this machine's disk.
pub struct Catalog {
    pub(super) own: NodeId,
    memory_bytes: u64,
    pub(super) labels: BTreeMap<String, String>,
    /// The user-managed model repository.
    repository: PathBuf,
    /// The directory with this member's audit log.
    log: PathBuf,
    pub store: Store,
    pub(super) stored: Vec<StoredCopy>,
    pub(super) known: KnownModels,
    pub(super) records: Records,
    /// `known` and `records` as last persisted.
    saved: (KnownModels, Records),
    /// The last published desired state, and its hash.
    published: Option<(Arc<DesiredState>, ContentHash)>,
    /// Every version in the repository, as last seen.
    pub(super) versions: Arc<Vec<RepositoryVersion>>,
    late_rollouts: LateRollouts,
    /// The manifests of the versions in the repository.
    manifests: BTreeMap<VersionKey, HashedVersion>,
    loads: ModelLoads,
    pipelines: LocalPipelines,
    old_versions: usize,
}

/// A version in the repository whose files were hashed.
struct HashedVersion {
    /// The files as the node reported them.
    source: Arc<VersionFiles>,
    /// All files of the version, by manifest path.
    files: Arc<BTreeMap<String, PathBuf>>,
    /// `None` if a file cannot be read.
    manifest: Option<Arc<Manifest>>,
}

impl Catalog {
    /// Loads the state of the previous run. `memory_bytes` is the memory limit for models, or 0 for no limit.
    ///
    /// # Errors
    /// The replica directory cannot be used.
    pub fn open(config: &Config, own: NodeId, memory_bytes: u64) -> io::Result<Self> {
        let (store, stored) = Store::open(&config.data_dir().join(COPIES_DIRECTORY))?;
        let known = KnownModels::load(store.directory());
        let mut records = Records::load(store.directory())?;
        let saved = (known.clone(), records.clone());
        // The node reports an unreadable repository.
        let versions = lineside_node::repository_versions(&config.models_dir()).unwrap_or_default();
        records.files.observe(&stamped(&versions), &records.desired);
        Ok(Self {
            own,
            records,
            saved,
            published: None,
            versions: Arc::new(versions),
            late_rollouts: LateRollouts::default(),
            memory_bytes,
            labels: config.member.labels_by_name(),
            repository: std::fs::canonicalize(config.models_dir()).unwrap_or_else(|_| config.models_dir()),
            log: state_directory(config),
            store,
            stored: stored.into_iter().map(with_own_placement).collect(),
            known,
            manifests: BTreeMap::new(),
            loads: ModelLoads::default(),
            pipelines: LocalPipelines::default(),
            old_versions: usize::try_from(config.node.old_versions).unwrap_or(usize::MAX),
        })
    }

    /// The repository on this machine that has a version.
    pub(super) fn repository_with(&self, name: &ModelName, version: ModelVersion) -> Option<PathBuf> {
        let replica =
            self.stored.iter().find(|stored| stored.copy.name == *name && stored.copy.version == version);
        let is_own = self.versions.iter().any(|found| found.name == *name && found.version == version);
        replica.map(|stored| &stored.repository).or(is_own.then_some(&self.repository)).cloned()
    }

    /// Returns the node's initial models, before any peer is known.
    pub fn at_start(&self) -> ClusterModels {
        let copies: Vec<_> = self.stored.iter().map(|stored| self.placed(stored.copy.clone())).collect();
        self.cluster_models(&plan(self.own(&copies, &[], &BTreeMap::new(), false), &[]), &BTreeSet::new())
    }

    /// The desired state as it was stored.
    pub fn desired(&self) -> DesiredState {
        self.records.desired.clone()
    }

    fn own<'a>(
        &'a self,
        copies: &'a [ModelCopy],
        pipelines: &'a [SharedPipeline],
        idle: &'a BTreeMap<ModelName, Vec<ModelVersion>>,
        is_settled: bool,
    ) -> Own<'a> {
        let Self { own, known, labels, memory_bytes, old_versions, .. } = self;
        Own {
            node: *own,
            copies,
            pipelines,
            station_pins: &[],
            idle,
            known,
            desired: &self.records.desired,
            labels,
            memory_bytes: *memory_bytes,
            is_settled,
            old_versions: *old_versions,
        }
    }

    /// Runs one reconciliation pass, including its changes on disk.
    pub(crate) fn decide(&mut self, mut situation: Situation) -> Decision {
        self.ingest(&mut situation);
        let Situation { roster, files, models, requests, server, is_settled, usage, now, .. } = situation;
        let in_repository = stamped(&self.versions);
        self.records.files.observe(&in_repository, &self.records.desired);
        self.records.desired.merge_state(&situation.heard);
        let members: Vec<_> = roster.rows().iter().filter_map(listed).collect();
        // Wait for the desired state: without it, a stored removal that stands for a rollback would delete files.
        if situation.is_synced {
            self.known.merge(members.iter().flat_map(|member| &member.shared.removals), now_ms());
        }
        let is_unfinished = self.hash(&files);
        let serving = self.serving(&files);
        self.loads.update(usage, &serving, &members, (self.own, is_settled, now));
        let mut copies = self.copies(&files, &models, &members);
        let idle = idle(&in_repository, &copies);
        if situation.is_synced {
            let inventory = Inventory::new(self.own, &copies, &idle, &members);
            self.records.files.reconcile(&mut self.records.desired, &mut self.known, &inventory, now_ms());
            self.record_outcomes(situation.outcomes, &copies, &roster);
            self.record_places(&serving, &models);
        }
        let is_hashed = |name: &ModelName| {
            let mut own = files.iter().filter(|files| !files.is_copy && files.name == *name);
            own.all(|files| self.manifests.contains_key(&key(files)))
        };
        let (requests, waiting): (Vec<_>, Vec<_>) =
            requests.into_iter().partition(|request| situation.is_synced && is_hashed(request.name()));
        let mut replies = Vec::new();
        for request in requests {
            replies.push(self.execute(request, (&copies, &idle), &members, &roster, &server));
            copies = self.copies(&files, &models, &members);
            // The next request must see what this one has changed.
            let inventory = Inventory::new(self.own, &copies, &idle, &members);
            self.records.files.reconcile(&mut self.records.desired, &mut self.known, &inventory, now_ms());
        }
        if situation.is_synced {
            self.records.desired.withdraw_failed();
        }
        let serving = files.iter().filter(|files| !files.is_copy).map(|files| key(files)).collect();
        self.known.look_for_deleted(&serving, &self.records.desired);
        let pipelines = self.announced_pipelines(&copies, situation.pipelines);
        let own = self.own(&copies, &pipelines, &idle, is_settled);
        let mut plan = plan(Own { station_pins: &situation.station_pins, ..own }, &members);
        // Persist before anything is deleted or confirmed.
        let unsaved = self.save().err().map(|error| {
            replies.iter_mut().for_each(|reply| reply.fail_unsaved(&error));
            let message = format!("the desired state of models cannot be written to its disk: {error}");
            Diagnostic {
                severity: Severity::Problem,
                about: problem::COPIES.to_owned(),
                model: None,
                message,
            }
        });
        self.clean_up(&mut plan, &server, is_settled);
        let name_of = |node: NodeId| {
            roster
                .rows()
                .iter()
                .find(|row| row.node == node)
                .map_or_else(|| node.short(), |row| row.name.clone())
        };
        let differences = Differences {
            desired: &self.records.desired,
            known: &self.known,
            inventory: &Inventory::new(self.own, &copies, &idle, &members),
            files: &in_repository,
            conflicts: &plan.conflicts,
            name_of: &name_of,
        };
        let (problem, mut diagnostics) =
            (differences.conflict(), differences.diagnostics(&mut self.records.files));
        // All members reach the same result, so only one reports it.
        if situation.is_synced && members.iter().all(|member| !member.is_present || self.own <= member.node) {
            diagnostics.extend(differences.without_replica());
        }
        let late = self.late_rollouts.waiting(&roster, self.own, &copies, &models);
        copies.retain(|copy| !plan.discard.contains(copy));
        let desired = self.publish();
        let shared = self.shared(copies, idle, pipelines);
        let others = machines(&members, self.own);
        let outdated_pins = outdated_pins(&shared, &others, &roster, &self.records.desired);
        let mut cluster = ClusterModels { outdated_pins, ..self.cluster_models(&plan, &late) };
        self.withdraw(&mut cluster, &models, &situation.outgoing, (&shared, &others));
        Decision {
            shared,
            cluster,
            sources: self.sources(),
            problem,
            diagnostics: [diagnostics, plan.diagnostics].into_iter().flatten().chain(unsaved).collect(),
            desired,
            replies,
            fetch: plan.fetch,
            is_unfinished,
            waiting,
        }
    }

    fn announced_pipelines(&self, copies: &[ModelCopy], loaded: Vec<SharedPipeline>) -> Vec<SharedPipeline> {
        let Records { desired, files } = &self.records;
        let is_withheld = |name: &ModelName, version| files.withheld(desired, name, version).is_some();
        self.pipelines.announced(loaded, copies, &self.versions, is_withheld, desired)
    }

    /// Records new replicas and the repository listing, and drops abandoned pushes.
    fn ingest(&mut self, Situation { arrived, versions, server, .. }: &mut Situation) {
        for arrived in arrived.drain(..) {
            self.stored.retain(|stored| stored.repository != arrived.repository);
            self.stored.push(with_own_placement(arrived));
        }
        if let Some(versions) = versions.take() {
            self.versions = versions;
        }
        let abandoned: Vec<_> =
            server.offered().iter().filter(|offered| offered.is_abandoned()).cloned().collect();
        for offered in abandoned {
            server.end_offer(&offered.partial);
            offered.partial.abandon();
        }
    }

    /// Deletes the replicas and partial downloads that the plan does not need.
    fn clean_up(&mut self, plan: &mut Plan, server: &PieceServer, is_settled: bool) {
        let Records { desired, files } = &self.records;
        // Do not fetch a version that exists locally: it may be loading, or waiting for an explicit load.
        plan.fetch.retain(|Wanted { copy, .. }| {
            files.withheld(desired, &copy.name, copy.version).is_some()
                || !self.known.has_file(&self.repository, copy)
        });
        for copy in &plan.discard {
            self.discard(copy);
        }
        if is_settled {
            let offered: Vec<_> =
                server.offered().iter().map(|offered| offered.partial.copy.clone()).collect();
            let fetched = plan.fetch.iter().map(|wanted| &wanted.copy);
            self.store.clear_up(&fetched.chain(&offered).collect::<Vec<_>>());
        }
    }

    /// Persists any changed state.
    fn save(&mut self) -> io::Result<()> {
        if self.records != self.saved.1 {
            self.records.save(self.store.directory())?;
            self.saved.1 = self.records.clone();
        }
        if self.known != self.saved.0 {
            self.known.save(self.store.directory())?;
            self.saved.0 = self.known.clone();
        }
        Ok(())
    }

    /// Returns the desired state if it has changed since it was last published.
    fn publish(&mut self) -> Option<Arc<DesiredState>> {
        let desired = &self.records.desired;
        if self.published.as_ref().is_some_and(|(published, _)| **published == *desired) {
            return None;
        }
        Some(Arc::clone(&self.published.insert((Arc::new(desired.clone()), desired.digest())).0))
    }

    fn shared(
        &self,
        mut copies: Vec<ModelCopy>,
        idle: BTreeMap<ModelName, Vec<ModelVersion>>,
        pipelines: Vec<SharedPipeline>,
    ) -> SharedModels {
        copies.truncate(COPIES_MAX);
        SharedModels {
            copies,
            removals: self.known.removals.clone(),
            labels: self.labels.clone(),
            memory_bytes: self.memory_bytes,
            desired: self.published.as_ref().map(|(_, digest)| *digest),
            idle,
            pipelines,
        }
    }

    /// Hashes new repository versions, smallest first. Returns whether any remain for the next pass.
    fn hash(&mut self, files: &[Arc<VersionFiles>]) -> bool {
        let by_hand = || files.iter().filter(|files| !files.is_copy);
        self.manifests.retain(|_, known| by_hand().any(|files| *files == known.source));
        let is_new = |files: &&Arc<VersionFiles>| !self.manifests.contains_key(&key(files));
        let mut new: Vec<_> = by_hand().filter(is_new).cloned().collect();
        new.sort_by_key(|files| files.bytes());
        let mut left = HASH_BYTES_PER_PASS;
        for (done, files) in new.iter().enumerate() {
            let all = Arc::new(files.with_weights());
            let manifest = Manifest::of_files(&all).inspect_err(|error| {
                tracing::warn!(model = %files.name, version = %files.version, %error, "a model is not shared");
            });
            // A version that failed to hash, or changed meanwhile, is retried when the node has loaded the change.
            let manifest = manifest.ok().filter(|_| files.are_current()).map(Arc::new);
            self.manifests
                .insert(key(files), HashedVersion { source: Arc::clone(files), files: all, manifest });
            left = left.saturating_sub(files.bytes());
            if left == 0 {
                return done + 1 < new.len();
            }
        }
        false
    }

    /// Returns the locally served versions with their manifest hashes.
    fn serving<'a>(&self, files: &'a [Arc<VersionFiles>]) -> Vec<ServingVersion<'a>> {
        let serving = files.iter().filter_map(|files| {
            let by_hand = self.manifests.get(&key(files)).filter(|_| !files.is_copy);
            let manifest = match by_hand {
                Some(hashed) => hashed.manifest.as_ref()?.hash(),
                None => self.stored.iter().find(|stored| belongs_to(files, stored))?.copy.manifest,
            };
            Some(ServingVersion { files, manifest })
        });
        serving.collect()
    }

    /// Describes the local versions for announcement to peers.
    fn copies(
        &mut self,
        files: &[Arc<VersionFiles>],
        models: &[ModelInfo],
        members: &[ListedMember<'_>],
    ) -> Vec<ModelCopy> {
        let memory = |name: &ModelName, version| {
            let model = models.iter().find(|model| model.name == *name && model.version == version);
            model.and_then(|model| model.engine.as_ref()).map_or(0, |engine| engine.memory_bytes)
        };
        self.pipelines.follow(&self.stored);
        let mut copies = Vec::new();
        for ((name, version), HashedVersion { source: files, manifest, .. }) in &self.manifests {
            // Track the model file itself, in any format, because its settings may remain after a user deletes it.
            let own = files.files.range("version/".to_owned()..).next().map(|(_, file)| file);
            let has_graph = manifest.as_ref().is_some_and(|manifest| manifest.document().has_graph());
            let usual: &[&str] = if has_graph {
                &["version/model.onnx"]
            } else {
                &["version/model.wasm", "version/model.toml"]
            };
            let file = usual.iter().find_map(|path| files.files.get(*path)).or(own);
            let (Some(file), Some(manifest)) = (file, manifest) else { continue };
            let others = members.iter().filter(|member| member.node != self.own);
            let others = others.flat_map(|member| &member.shared.copies);
            let found = (name, *version, manifest.hash(), file.as_path());
            let KnownVersion { origin, since_ms, changed_ms, .. } =
                self.known.found(found, others, self.own, now_ms()).clone();
            let (wanted, why_more) = self.loads.copies(name, files.copies);
            let mut entry = ModelCopy {
                name: name.clone(),
                version: *version,
                manifest: manifest.hash(),
                bytes: manifest.bytes(),
                memory_bytes: memory(name, *version),
                origin,
                since_ms,
                changed_ms,
                copies: wanted,
                place: files.place.clone(),
                by_hand: true,
                partial: false,
                serves: true,
                why_more,
            };
            entry = self.placed(entry);
            copies.push(entry);
        }
        for stored @ StoredCopy { copy, .. } in &self.stored {
            let serving = files.iter().find(|files| belongs_to(files, stored));
            let memory_bytes = memory(&copy.name, copy.version).max(copy.memory_bytes);
            let mut entry =
                self.placed(ModelCopy { memory_bytes, serves: serving.is_some(), ..copy.clone() });
            if let Some(files) = serving {
                (entry.copies, entry.why_more) = self.loads.copies(&copy.name, files.copies);
            }
            copies.push(entry);
        }
        copies
    }

    pub(super) fn audit_change(&self, model: &ModelName, by: &str, how: &str) {
        AuditLog::new(self.log.clone()).note_blocking(AuditEvent::ModelChanged, model.as_str(), by, how);
    }

    /// Records a push in the audit log. `by` is the caller, which may be acting `on_behalf_of` a user.
    pub(super) fn audit_push(
        &self,
        model: (&ModelName, ModelVersion, ContentHash),
        on_behalf_of: Option<&str>,
        by: &str,
    ) {
        let author = on_behalf_of.map_or_else(|| by.to_owned(), |user| format!("{user}, by way of {by}"));
        if let Err(error) = lineside_certs::note_model(&self.log, model, &author, wall_clock()) {
            tracing::error!(%error, "the audit log cannot be written");
        }
    }

    fn discard(&mut self, copy: &ModelCopy) {
        tracing::info!(model = %copy.name, version = %copy.version, "deleted a replica that is no longer needed");
        let id = |copy: &ModelCopy| (copy.name.clone(), copy.version, copy.manifest);
        self.stored.retain(|stored| id(&stored.copy) != id(copy));
        if let Err(error) = self.store.discard(copy) {
            tracing::warn!(model = %copy.name, version = %copy.version, %error, "a replica cannot be deleted");
        }
    }

    /// Returns what the node should serve. The versions in `late` wait for the baseline of their rollout.
    fn cluster_models(&self, plan: &Plan, late: &BTreeSet<VersionKey>) -> ClusterModels {
        fn id(copy: &ModelCopy) -> (&ModelName, ModelVersion, ContentHash) {
            (&copy.name, copy.version, copy.manifest)
        }
        let serve: BTreeSet<_> = plan.serve.iter().map(id).collect();
        let copies =
            self.stored.iter().filter(|stored| serve.contains(&id(&stored.copy))).map(|stored| Replica {
                name: stored.copy.name.clone(),
                version: stored.copy.version,
                repository: stored.repository.clone(),
            });
        let copies = copies.filter(|copy| !late.contains(&(copy.name.clone(), copy.version)));
        ClusterModels { copies: copies.collect(), withheld: self.withheld(late), ..ClusterModels::default() }
    }

    fn sources(&self) -> BTreeMap<ContentHash, VersionSource> {
        let by_hand = self.manifests.values().filter_map(|HashedVersion { files, manifest, .. }| {
            Some(VersionSource { manifest: Arc::clone(manifest.as_ref()?), files: Arc::clone(files) })
        });
        let stored = self.stored.iter().map(|stored| {
            let files = stored.manifest.document().files.iter();
            let files = files.map(|file| (file.path.clone(), stored.file(&file.path))).collect();
            VersionSource { manifest: Arc::clone(&stored.manifest), files: Arc::new(files) }
        });
        stored.chain(by_hand).map(|source| (source.manifest.hash(), source)).collect()
    }
}

/// Gives a replica the `copies` and `place` of its own settings. Reads the disk.
pub(super) fn with_own_placement(mut stored: StoredCopy) -> StoredCopy {
    let StoredCopy { copy, repository, .. } = &mut stored;
    if let Some(placement) = lineside_node::version_placement(repository, copy.name.clone(), copy.version) {
        (copy.copies, copy.place) = placement;
    }
    stored
}

/// Whether the served `files` belong to this replica.
fn belongs_to(files: &VersionFiles, stored: &StoredCopy) -> bool {
    // Names first: paths take far longer to compare, and this runs for every pair.
    files.is_copy
        && files.name == stored.copy.name
        && files.files.values().any(|file| file.starts_with(&stored.repository))
}

fn key(files: &VersionFiles) -> VersionKey {
    (files.name.clone(), files.version)
}

/// Returns the other present members.
fn machines<'a>(members: &[ListedMember<'a>], own: NodeId) -> Vec<Machine<'a>> {
    let present = members.iter().filter(|member| member.is_present && member.node != own);
    present.map(|member| Machine { node: member.node, shared: member.shared }).collect()
}

fn listed(row: &MemberRow) -> Option<ListedMember<'_>> {
    let member = row.member.as_ref()?;
    let is_present = row.state.parse().is_ok_and(Standing::is_present) && !member.draining;
    Some(ListedMember { node: row.node, is_present, shared: member.shared.as_deref()? })
}

pub(super) fn now_ms() -> u64 {
    let since = since_epoch(wall_clock());
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
