//! The catalogue of this member's models, compared with those of the others. Blocks: it reads files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::Arc,
    time::UNIX_EPOCH,
};

use lineside_balancer::Roster;
use lineside_certs::{AuditEvent, AuditLog};
use lineside_distribution::{
    DesiredState, Differences, Inventory, KnownModels, KnownVersion, ListedMember, Machine, Manifest, Own,
    Plan, Store, StoredCopy, Wanted, plan, release_warnings,
};
use lineside_member_config::Config;
use lineside_node::{ClusterModels, ModelUsage, REMOVED, Replica, RepositoryVersion, VersionFiles};
use lineside_wire::{
    COPIES_MAX, ContentHash, DesiredModel, Diagnostic, MemberRow, ModelCopy, ModelInfo, ModelName,
    ModelVersion, NodeId, Severity, SharedModels, SharedPipeline, Standing, problem, wall_clock,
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

/// Bytes that are hashed at a time: the others hear of small models before a large one is read.
const HASHED_AT_ONCE: u64 = 64 << 20;

pub(super) type VersionKey = (ModelName, ModelVersion);

/// Whether this is why a version does not serve: an order, and no trouble.
#[must_use]
pub fn is_by_removal(reason: &str) -> bool {
    reason.contains(REMOVED)
}

/// What is known now.
pub(crate) struct Situation {
    pub roster: Arc<Roster>,
    /// What serves here.
    pub files: Vec<Arc<VersionFiles>>,
    pub models: Vec<ModelInfo>,
    /// Every version in the repository; `None` before the node has looked.
    pub versions: Option<Arc<Vec<RepositoryVersion>>>,
    /// Copies that have just come.
    pub(crate) arrived: Vec<StoredCopy>,
    /// Another member's desired state.
    pub heard: Vec<DesiredModel>,
    /// Whether the desired states of all members have been heard.
    pub is_synced: bool,
    /// What people want.
    pub requests: Vec<Request>,
    /// The pipelines that serve here.
    pub(crate) pipelines: Vec<SharedPipeline>,
    /// The versions that recipes of stations pin.
    pub(crate) station_pins: Vec<(ModelName, ModelVersion)>,
    pub server: Arc<PieceServer>,
    /// Whether no member has been missing for long.
    pub is_settled: bool,
    /// What the models took until now, and of how many sessions.
    pub(crate) usage: (Vec<ModelUsage>, u32),
    pub now: Instant,
}

/// What follows from it.
pub(crate) struct Decision {
    /// What the others are told.
    pub shared: SharedModels,
    /// What the node is told.
    pub cluster: ClusterModels,
    /// What can be given away.
    pub(crate) sources: BTreeMap<ContentHash, VersionSource>,
    pub fetch: Vec<Wanted>,
    /// What a person has to look after.
    pub problem: Option<String>,
    pub diagnostics: Vec<Diagnostic>,
    /// The desired state, where it has changed.
    pub desired: Option<Arc<DesiredState>>,
    /// Responses to commands. They are sent once the others can hear of what they say.
    pub(super) replies: Vec<Reply>,
    /// Whether there is more to be hashed.
    pub(crate) is_unfinished: bool,
    /// What people want of models that are not hashed yet.
    pub waiting: Vec<Request>,
}

/// The models on this machine's disk.
pub struct Catalog {
    pub(super) own: NodeId,
    memory_bytes: u64,
    labels: BTreeMap<String, String>,
    /// Where people put models.
    repository: PathBuf,
    /// The directory with this member's audit log.
    log: PathBuf,
    pub store: Store,
    pub(super) stored: Vec<StoredCopy>,
    pub(super) known: KnownModels,
    pub(super) records: Records,
    /// Both as they are on the disk.
    saved: (KnownModels, Records),
    /// The desired state that the others were told of, and its hash.
    published: Option<(Arc<DesiredState>, ContentHash)>,
    /// Every version in the repository, as last seen.
    versions: Arc<Vec<RepositoryVersion>>,
    late_rollouts: LateRollouts,
    /// Of what people put into the repository.
    manifests: BTreeMap<VersionKey, Hashed>,
    loads: ModelLoads,
    pipelines: LocalPipelines,
    old_versions: usize,
}

/// A version in the repository whose files were hashed.
struct Hashed {
    /// As the node told of it.
    of: Arc<VersionFiles>,
    /// All of its files, by their paths for every member.
    files: Arc<BTreeMap<String, PathBuf>>,
    /// `None` where one of them cannot be read.
    manifest: Option<Arc<Manifest>>,
}

impl Catalog {
    /// Reads what is there from the last run. `memory_bytes` is what models may take; 0 does not limit them.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub fn open(config: &Config, own: NodeId, memory_bytes: u64) -> io::Result<Self> {
        let (store, stored) = Store::open(&config.data_dir().join(COPIES_DIRECTORY))?;
        let known = KnownModels::load(store.directory());
        let mut records = Records::load(store.directory())?;
        let saved = (known.clone(), records.clone());
        // A repository that cannot be read is the node's to report.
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
            stored,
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

    /// What the node begins with, before anything is heard of the others.
    pub fn at_start(&self) -> ClusterModels {
        let copies: Vec<_> = self.stored.iter().map(|stored| stored.copy.clone()).collect();
        self.cluster_models(&plan(self.own(&copies, &[], &BTreeMap::new(), false), &[]), &BTreeSet::new())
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

    /// Takes in what is known now, does what has to be done on the disk, and says what follows.
    pub(crate) fn decide(&mut self, mut situation: Situation) -> Decision {
        self.take_in(&mut situation);
        let Situation { roster, files, models, requests, server, is_settled, usage, now, .. } = situation;
        let in_repository = stamped(&self.versions);
        self.records.files.observe(&in_repository, &self.records.desired);
        situation.heard.iter().for_each(|model| self.records.desired.merge(model));
        let members: Vec<_> = roster.rows().iter().filter_map(listed).collect();
        // Not before the desired state: earlier releases pass a rollback on as a removal, which would delete files.
        if situation.is_synced {
            self.known.merge(members.iter().flat_map(|member| &member.shared.removals), now_ms());
        }
        let is_unfinished = self.hash(&files);
        let serving = self.serving(&files);
        self.loads.look(usage, &serving, &members, (self.own, is_settled, now));
        let mut copies = self.copies(&files, &models, &members);
        let idle = idle(&in_repository, &copies);
        if situation.is_synced {
            let inventory = Inventory::new(self.own, &copies, &idle, &members);
            self.records.files.reconcile(&mut self.records.desired, &mut self.known, &inventory, now_ms());
        }
        let is_hashed = |name: &ModelName| {
            let mut own = files.iter().filter(|files| !files.is_copy && files.name == *name);
            own.all(|files| self.manifests.contains_key(&key(files)))
        };
        let (requests, waiting): (Vec<_>, Vec<_>) =
            requests.into_iter().partition(|request| situation.is_synced && is_hashed(request.name()));
        let mut replies = Vec::new();
        for request in requests {
            replies.push(self.carry_out(request, (&copies, &idle), &members, &roster, &server));
            copies = self.copies(&files, &models, &members);
            // At once, for the members of earlier releases.
            let inventory = Inventory::new(self.own, &copies, &idle, &members);
            self.records.files.reconcile(&mut self.records.desired, &mut self.known, &inventory, now_ms());
        }
        let serving = files.iter().filter(|files| !files.is_copy).map(|files| key(files)).collect();
        self.known.look_for_deleted(&serving, &self.records.desired);
        let pipelines = self.announced_pipelines(&copies, situation.pipelines);
        let own = self.own(&copies, &pipelines, &idle, is_settled);
        let mut plan = plan(Own { station_pins: &situation.station_pins, ..own }, &members);
        // Before anything is deleted or confirmed.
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
        // All members find the same, so one reports it.
        if situation.is_synced && members.iter().all(|member| !member.is_present || self.own <= member.node) {
            diagnostics.extend(differences.without_replica());
        }
        let late = self.late_rollouts.waiting(&roster, self.own, &copies, &models);
        copies.retain(|copy| !plan.discard.contains(copy));
        let desired = self.publish();
        let shared = self.shared(copies, idle, pipelines);
        let warnings = release_warnings(
            Machine { node: self.own, shared: &shared },
            &machines(&members, self.own),
            &name_of,
        );
        let outdated_pins =
            outdated_pins(&shared, &machines(&members, self.own), &roster, &self.records.desired);
        Decision {
            shared,
            cluster: ClusterModels { outdated_pins, ..self.cluster_models(&plan, &late) },
            sources: self.sources(),
            problem,
            diagnostics: [diagnostics, plan.diagnostics, warnings]
                .into_iter()
                .flatten()
                .chain(unsaved)
                .collect(),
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

    /// Takes over the copies that have arrived and the listing of the repository, and drops pushes that were abandoned.
    fn take_in(&mut self, Situation { arrived, versions, server, .. }: &mut Situation) {
        for arrived in arrived.drain(..) {
            self.stored.retain(|stored| stored.repository != arrived.repository);
            self.stored.push(arrived);
        }
        if let Some(versions) = versions.take() {
            self.versions = versions;
        }
        let given_up: Vec<_> =
            server.offered().values().filter(|offered| offered.is_given_up()).cloned().collect();
        for offered in given_up {
            server.offered().remove(&offered.partial.copy.manifest);
            offered.partial.abandon();
        }
    }

    /// Deletes what the plan has no use for.
    fn clean_up(&mut self, plan: &mut Plan, server: &PieceServer, is_settled: bool) {
        let Records { desired, files } = &self.records;
        // A file that is here may still be loaded, or wait for an order to be.
        plan.fetch.retain(|Wanted { copy, .. }| {
            files.withheld(desired, &copy.name, copy.version).is_some()
                || !self.known.has_file(&self.repository, copy)
        });
        for copy in &plan.discard {
            self.discard(copy);
        }
        if is_settled {
            let offered: Vec<_> =
                server.offered().values().map(|offered| offered.partial.copy.clone()).collect();
            let fetched = plan.fetch.iter().map(|wanted| &wanted.copy);
            self.store.clear_up(&fetched.chain(&offered).collect::<Vec<_>>());
        }
    }

    /// Writes what has changed for the next start.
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

    /// The desired state, if it differs from the one that the others were told of.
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

    /// Hashes what is new in the repository, the smallest first; gives whether some is left for the next time.
    fn hash(&mut self, files: &[Arc<VersionFiles>]) -> bool {
        let by_hand = || files.iter().filter(|files| !files.is_copy);
        self.manifests.retain(|_, known| by_hand().any(|files| *files == known.of));
        let is_new = |files: &&Arc<VersionFiles>| !self.manifests.contains_key(&key(files));
        let mut new: Vec<_> = by_hand().filter(is_new).cloned().collect();
        new.sort_by_key(|files| files.bytes());
        let mut left = HASHED_AT_ONCE;
        for (done, files) in new.iter().enumerate() {
            let all = Arc::new(files.with_weights());
            let manifest = Manifest::of_files(&all).inspect_err(|error| {
                tracing::warn!(model = %files.name, version = %files.version, %error, "a model is not shared");
            });
            // One that failed is tried again when its files change.
            let manifest = manifest.ok().map(Arc::new);
            self.manifests.insert(key(files), Hashed { of: Arc::clone(files), files: all, manifest });
            left = left.saturating_sub(files.bytes());
            if left == 0 {
                return done + 1 < new.len();
            }
        }
        false
    }

    /// The versions that serve here, by their contents.
    fn serving<'a>(&self, files: &'a [Arc<VersionFiles>]) -> Vec<ServingVersion<'a>> {
        let serving = files.iter().filter_map(|files| {
            let by_hand = self.manifests.get(&key(files)).filter(|_| !files.is_copy);
            let manifest = match by_hand {
                Some(hashed) => hashed.manifest.as_ref()?.hash(),
                None => self.stored.iter().find(|stored| is_of(files, stored))?.copy.manifest,
            };
            Some(ServingVersion { files, manifest })
        });
        serving.collect()
    }

    /// What is here, as the others are told of it.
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
        for ((name, version), Hashed { of: files, manifest, .. }) in &self.manifests {
            // The model's own file, whatever its form: its settings may stay when somebody deletes it.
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
            let mut told = ModelCopy {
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
            self.pipelines.describe(&mut told, manifest.document());
            copies.push(told);
        }
        for stored @ StoredCopy { copy, .. } in &self.stored {
            let serving = files.iter().find(|files| is_of(files, stored));
            let memory_bytes = memory(&copy.name, copy.version).max(copy.memory_bytes);
            let mut told = ModelCopy { memory_bytes, serves: serving.is_some(), ..copy.clone() };
            // Its own settings say how many machines shall have it, and which.
            if let Some(files) = serving {
                (told.copies, told.why_more) = self.loads.copies(&copy.name, files.copies);
                told.place.clone_from(&files.place);
            }
            self.pipelines.describe(&mut told, stored.manifest.document());
            copies.push(told);
        }
        copies
    }

    pub(super) fn note_change(&self, model: &ModelName, by: &str, how: &str) {
        AuditLog::new(self.log.clone()).note_blocking(AuditEvent::ModelChanged, model.as_str(), by, how);
    }

    /// Writes down who brought a version into the cluster. `by` is who called, `of` for whom, where that is another one.
    pub(super) fn note_model(
        &self,
        model: (&ModelName, ModelVersion, ContentHash),
        of: Option<&str>,
        by: &str,
    ) {
        let who = of.map_or_else(|| by.to_owned(), |of| format!("{of}, by way of {by}"));
        if let Err(error) = lineside_certs::note_model(&self.log, model, &who, wall_clock()) {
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

    /// What the node is to serve. The versions in `late` wait for the one that their rollout compares them with.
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
        ClusterModels {
            copies: copies.collect(),
            withheld: self.withheld(&self.versions, late),
            ..ClusterModels::default()
        }
    }

    fn sources(&self) -> BTreeMap<ContentHash, VersionSource> {
        let by_hand = self.manifests.values().filter_map(|Hashed { files, manifest, .. }| {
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

/// Whether files that serve are those of this copy.
fn is_of(files: &VersionFiles, stored: &StoredCopy) -> bool {
    // Names first: paths take far longer to compare, and this runs for every pair.
    files.is_copy
        && files.name == stored.copy.name
        && files.files.values().any(|file| file.starts_with(&stored.repository))
}

fn key(files: &VersionFiles) -> VersionKey {
    (files.name.clone(), files.version)
}

/// The other members that take part.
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
    let since = wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
