//! Which models lie here, what is known of them, and what follows from what the others have. Blocks: it reads files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use lineside_client::{Roster, Standing};
use lineside_copies::{
    KnownModels, KnownVersion, ListedMember, Manifest, Own, Plan, Store, StoredCopy, Wanted, plan,
};
use lineside_node::{ClusterModels, CopiedVersion, ModelUsage, VersionFiles, WithheldVersion};
use lineside_wire::{
    COPIES_MAX, ContentHash, MemberRow, ModelCopy, ModelInfo, ModelName, ModelVersion, NodeId, SharedModels,
};
use tokio::time::Instant;

use super::{
    COPIES_DIRECTORY, PieceServer,
    loads::{ModelLoads, ServingVersion},
    requests::Reply,
    server::{Request, VersionSource},
};
use crate::{config::Config, lifecycle::data_dir::state_directory};

/// Bytes that are hashed at a time: the others hear of small models before a large one is read.
const HASHED_AT_ONCE: u64 = 64 << 20;

type VersionKey = (ModelName, ModelVersion);

/// What is told of a file whose content was removed.
const REMOVED: &str = "was removed from the cluster, and this file was put here by a person";

/// Whether this is why a version does not serve: an order, and no trouble.
#[must_use]
pub fn is_by_removal(reason: &str) -> bool {
    reason.contains(REMOVED)
}

/// What is known now.
pub(crate) struct Situation {
    pub(crate) roster: Arc<Roster>,
    /// What serves here.
    pub(crate) files: Vec<Arc<VersionFiles>>,
    pub(crate) models: Vec<ModelInfo>,
    /// A copy that has just come.
    pub(crate) arrived: Option<StoredCopy>,
    /// What people want.
    pub(crate) requests: Vec<Request>,
    pub(crate) server: Arc<PieceServer>,
    /// Whether no member has been missing for long.
    pub(crate) is_settled: bool,
    /// What the models took until now, and of how many sessions.
    pub(crate) usage: (Vec<ModelUsage>, u32),
    pub(crate) now: Instant,
}

/// What follows from it.
pub(crate) struct Decision {
    /// What the others are told.
    pub(crate) shared: SharedModels,
    /// What the node is told.
    pub(crate) cluster: ClusterModels,
    /// What can be given away.
    pub(crate) sources: BTreeMap<ContentHash, VersionSource>,
    pub(crate) fetch: Vec<Wanted>,
    /// What a person has to look after.
    pub(crate) problem: Option<String>,
    /// Whether there is more to be hashed.
    pub(crate) is_unfinished: bool,
    /// What people want of models that are not hashed yet.
    pub(crate) waiting: Vec<Request>,
}

/// The models on this machine's disk.
pub(crate) struct Catalog {
    pub(super) own: NodeId,
    memory_bytes: u64,
    labels: BTreeMap<String, String>,
    /// Where people put models.
    repository: PathBuf,
    /// The directory with this member's audit log.
    log: PathBuf,
    pub(crate) store: Store,
    pub(super) stored: Vec<StoredCopy>,
    pub(super) known: KnownModels,
    /// Of what people put into the repository.
    manifests: BTreeMap<VersionKey, Hashed>,
    loads: ModelLoads,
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
    pub(crate) fn open(config: &Config, own: NodeId, memory_bytes: u64) -> io::Result<Self> {
        let (store, stored) = Store::open(&config.data_dir().join(COPIES_DIRECTORY))?;
        let known = KnownModels::load(store.directory());
        Ok(Self {
            own,
            memory_bytes,
            labels: config.member.labels_by_name(),
            repository: std::fs::canonicalize(config.models_dir()).unwrap_or_else(|_| config.models_dir()),
            log: state_directory(config),
            store,
            stored,
            known,
            manifests: BTreeMap::new(),
            loads: ModelLoads::default(),
            old_versions: usize::try_from(config.node.old_versions).unwrap_or(usize::MAX),
        })
    }

    /// What the node begins with, before anything is heard of the others.
    pub(crate) fn at_start(&self) -> ClusterModels {
        let copies: Vec<_> = self.stored.iter().map(|stored| stored.copy.clone()).collect();
        self.cluster_models(&plan(self.own(&copies, false), &[]))
    }

    fn own<'a>(&'a self, copies: &'a [ModelCopy], is_settled: bool) -> Own<'a> {
        let Self { own, known, labels, memory_bytes, old_versions, .. } = self;
        Own {
            node: *own,
            copies,
            known,
            labels,
            memory_bytes: *memory_bytes,
            is_settled,
            old_versions: *old_versions,
        }
    }

    /// Takes in what is known now, does what has to be done on the disk, and says what follows.
    pub(crate) fn decide(&mut self, situation: Situation) -> Decision {
        let Situation { roster, files, models, arrived, requests, server, is_settled, usage, now } =
            situation;
        if let Some(arrived) = arrived {
            self.stored.retain(|stored| stored.repository != arrived.repository);
            self.stored.push(arrived);
        }
        let given_up: Vec<_> =
            server.offered().values().filter(|offered| offered.is_given_up()).cloned().collect();
        for offered in given_up {
            server.offered().remove(&offered.partial.copy.manifest);
            offered.partial.abandon();
        }
        let remembered = self.known.clone();
        let members: Vec<_> = roster.rows().iter().filter_map(listed).collect();
        let removals = members.iter().flat_map(|member| &member.shared.removals);
        self.known.merge(removals, now_ms());
        let is_unfinished = self.hash(&files);
        let is_hashed = |name: &ModelName| {
            let mut own = files.iter().filter(|files| !files.is_copy && files.name == *name);
            own.all(|files| self.manifests.contains_key(&key(files)))
        };
        let (requests, waiting): (Vec<_>, Vec<_>) =
            requests.into_iter().partition(|request| is_hashed(request.name()));
        let serving = self.serving(&files);
        self.loads.look(usage, &serving, &members, (self.own, is_settled, now));
        let mut copies = self.copies(&files, &models, &members);
        let mut replies = Vec::new();
        if !requests.is_empty() {
            for request in requests {
                replies.push(self.carry_out(request, &copies, &members, &roster, &server));
            }
            copies = self.copies(&files, &models, &members);
        }
        let serving = files.iter().filter(|files| !files.is_copy);
        self.known.look_for_deleted(
            &serving.map(|files| (files.name.clone(), files.version)).collect::<BTreeSet<_>>(),
        );
        let mut plan = plan(self.own(&copies, is_settled), &members);
        // A file that is here may still be loaded, or wait for an order to be.
        plan.fetch.retain(|wanted| !self.known.has_file(&self.repository, &wanted.copy));
        for copy in &plan.discard {
            self.discard(copy);
        }
        if is_settled {
            let offered: Vec<_> =
                server.offered().values().map(|offered| offered.partial.copy.clone()).collect();
            let fetched = plan.fetch.iter().map(|wanted| &wanted.copy);
            self.store.clear_up(&fetched.chain(&offered).collect::<Vec<_>>());
        }
        if self.known != remembered
            && let Err(error) = self.known.save(self.store.directory())
        {
            tracing::warn!(%error, "what is known of models cannot be kept for the next start");
        }
        replies.into_iter().for_each(Reply::send);
        let mut shared = SharedModels {
            copies: copies.into_iter().filter(|copy| !plan.discard.contains(copy)).collect(),
            removals: self.known.removals.clone(),
            labels: self.labels.clone(),
            memory_bytes: self.memory_bytes,
            desired: None,
        };
        shared.copies.truncate(COPIES_MAX);
        Decision {
            shared,
            cluster: self.cluster_models(&plan),
            sources: self.sources(),
            problem: problem(&plan, &roster),
            fetch: plan.fetch,
            is_unfinished,
            waiting,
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
                None => self.stored.iter().find(|stored| is_of(files, &stored.repository))?.copy.manifest,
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
        let mut copies = Vec::new();
        for ((name, version), Hashed { of: files, manifest, .. }) in &self.manifests {
            // The model's own file, whatever its form: its settings may stay when somebody deletes it.
            let own = files.files.range("version/".to_owned()..).next().map(|(_, file)| file);
            let file = files.files.get("version/model.onnx").or(own);
            let (Some(file), Some(manifest)) = (file, manifest) else { continue };
            let others = members.iter().filter(|member| member.node != self.own);
            let others = others.flat_map(|member| &member.shared.copies);
            let found = (name, *version, manifest.hash(), file.as_path());
            let KnownVersion { origin, since_ms, changed_ms, .. } =
                self.known.found(found, others, self.own, now_ms()).clone();
            let (wanted, why_more) = self.loads.copies(name, files.copies);
            copies.push(ModelCopy {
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
            });
        }
        for StoredCopy { copy, repository, .. } in &self.stored {
            let serving = files.iter().find(|files| is_of(files, repository));
            let memory_bytes = memory(&copy.name, copy.version).max(copy.memory_bytes);
            let mut told = ModelCopy { memory_bytes, serves: serving.is_some(), ..copy.clone() };
            // Its own settings say how many machines shall have it, and which.
            if let Some(files) = serving {
                (told.copies, told.why_more) = self.loads.copies(&copy.name, files.copies);
                told.place.clone_from(&files.place);
            }
            copies.push(told);
        }
        copies
    }

    /// Writes down who brought a version into the cluster. `by` is who called, `of` for whom, where that is another one.
    pub(super) fn note_model(
        &self,
        model: (&ModelName, ModelVersion, ContentHash),
        of: Option<&str>,
        by: &str,
    ) {
        let who = of.map_or_else(|| by.to_owned(), |of| format!("{of}, by way of {by}"));
        if let Err(error) = lineside_certs::note_model(&self.log, model, &who, SystemTime::now()) {
            tracing::error!(%error, "the audit log cannot be written");
        }
    }

    fn discard(&mut self, copy: &ModelCopy) {
        tracing::info!(model = %copy.name, version = %copy.version, "its copy is no longer needed: deleted");
        let id = |copy: &ModelCopy| (copy.name.clone(), copy.version, copy.manifest);
        self.stored.retain(|stored| id(&stored.copy) != id(copy));
        if let Err(error) = self.store.discard(copy) {
            tracing::warn!(model = %copy.name, version = %copy.version, %error, "a copy cannot be deleted");
        }
    }

    fn cluster_models(&self, plan: &Plan) -> ClusterModels {
        let copied = |copy: &ModelCopy| {
            let is_it = |stored: &&StoredCopy| {
                stored.copy.manifest == copy.manifest
                    && stored.copy.name == copy.name
                    && stored.copy.version == copy.version
            };
            let stored = self.stored.iter().find(is_it)?;
            Some(CopiedVersion {
                name: copy.name.clone(),
                version: copy.version,
                repository: stored.repository.clone(),
            })
        };
        let removed = self.known.versions.iter().filter(|known| {
            !known.deleted
                && !known.has_changed()
                && self.known.removal(&known.name, known.version, known.manifest).is_some()
        });
        let withheld = removed.map(|KnownVersion { name, version, .. }| WithheldVersion {
            name: name.clone(),
            version: *version,
            reason: format!(
                "{name} version {version} {REMOVED}: delete it, or \
                 bring it back with `lineside models restore {name} --version {version}`"
            ),
        });
        ClusterModels { copies: plan.serve.iter().filter_map(copied).collect(), withheld: withheld.collect() }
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

/// Whether files that serve are those of the copy in this repository.
fn is_of(files: &VersionFiles, repository: &Path) -> bool {
    files.is_copy && files.files.values().any(|file| file.starts_with(repository))
}

fn key(files: &VersionFiles) -> VersionKey {
    (files.name.clone(), files.version)
}

fn listed(row: &MemberRow) -> Option<ListedMember<'_>> {
    let member = row.member.as_ref()?;
    let is_present = row.state.parse().is_ok_and(Standing::is_present) && !member.draining;
    Some(ListedMember { node: row.node, is_present, shared: member.shared.as_deref()? })
}

/// What has to be told to a person, of the first version that it is about.
fn problem(plan: &Plan, roster: &Roster) -> Option<String> {
    let conflict = plan.conflicts.first()?;
    let ModelCopy { name, version, .. } = &conflict.here;
    let origin = roster.rows().iter().find(|row| row.node == conflict.elsewhere.origin);
    let origin = origin.map_or_else(|| conflict.elsewhere.origin.short(), |row| row.name.clone());
    Some(format!(
        "{name} version {version} is another file here than the one that came from {origin}, which the other members have: \
         give this one a version number of its own, or delete it here"
    ))
}

pub(super) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
