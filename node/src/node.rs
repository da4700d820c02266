//! The handle of a node.

use std::{
    collections::BTreeSet,
    fs, io,
    num::NonZeroUsize,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use arc_swap::ArcSwap;
use crossbeam_channel::bounded;
use lineside_node_generation::{RunningGenerations, SchemaValidator};
use lineside_node_repository::{
    ClusterModels, LoadError, RejectedEntry, VersionFiles, VersionId, load_check::LoadCheck,
};
use lineside_node_runtime::{
    backend::{Backend, ExecutionOverride, LibraryError, OnnxRuntime, Overriding},
    run_budget::RunBudget,
    threads::{cores, physical_cores, yield_to_the_network},
    validation::ValidationConfig,
};
use lineside_wire::{
    Fault, FaultCode, LoadCounts, LoadReport, ModelInfo, ModelName, ModelVersion, NodeId, SharedPipeline,
    versions::RolloutOutcome,
};
use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

use crate::{
    cancellation::Canceller,
    elastic::Cores,
    isolation::{Isolation, IsolationConfig},
    loaded_models::{IsWithdrawn, LoadedModels},
    loader::{COMMANDS_MAX, Command, Loader, LoaderContext, ServedVersions},
    migrate::LegacyModels,
    opening::ModelOpener,
    pending_loads::PendingLoads,
    queue::Queue,
    reload::ModelControl,
    rollout::{RolloutWord, Rollouts},
    service::{NodeService, NodeState, NodeThreads},
    statistics::ModelUsage,
    thread_guard::ThreadsEnded,
};

/// How a node runs models.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The model repository: `<name>/<version>/model.onnx` and `<name>.onnx`.
    pub models: PathBuf,
    /// Sessions per model version, each on its own thread. This is a version's concurrency, and the node's weight. More
    /// sessions than cores only slow every call down.
    pub sessions: NonZeroUsize,
    /// Maximum number of queued calls on the node. Worst-case memory is this times the largest payload. A longer queue
    /// gives late responses where a rejection would have sent the call to an idle node.
    pub queue_max: NonZeroUsize,
    /// Whether the queue limit adapts to the measured queue delay, up to `queue_max`. Otherwise it is always
    /// `queue_max`.
    pub adaptive: bool,
    /// ONNX Runtime's library.
    pub library: PathBuf,
    /// How changes to the repository are picked up.
    pub control: ModelControl,
    /// Whether models are loaded by their first request, and may be evicted when unused.
    pub on_demand: bool,
    /// The memory limit for all loaded models, in bytes. Above it, the least recently used are evicted. Applies only
    /// with `on_demand`.
    pub memory_max: Option<u64>,
    /// How long a model stays loaded without a request, unless its settings say otherwise. Applies only with
    /// `on_demand`.
    pub idle_timeout: Option<Duration>,
    /// How models are validated in a child process before they are loaded; `None` skips that.
    pub trial: Option<ValidationConfig>,
    /// Validates potentially memory-hungry response schemas first; `None` compiles them directly in this process.
    pub schema_trial: Option<SchemaValidator>,
    /// How models suspected of a crash are isolated; `None` always runs all models in this process.
    pub isolation: Option<IsolationConfig>,
    /// The cache directory for validation results, optimised models and compiled engines; `None` disables it.
    pub cache: Option<PathBuf>,
    /// What the cluster adds to the repository at the start.
    pub cluster: ClusterModels,
    /// The file that persists rollbacks across restarts, with `served.json` beside it; `None` disables both.
    pub rollouts: Option<PathBuf>,
    /// The check that a version must pass to be loaded; `None` allows all.
    pub load_check: Option<LoadCheck>,
    /// The models that keep a scale that they do not state.
    pub legacy_models: Arc<LegacyModels>,
}

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The file is not a usable ONNX Runtime library.
    #[error(
        "{} is not a usable ONNX Runtime: {reason}; `lineside runtime install` installs a compatible one",
        path.display()
    )]
    Library {
        /// The file.
        path: PathBuf,
        /// The error from loading the library.
        reason: String,
    },
    /// The model repository cannot be read.
    #[error("the model repository {} cannot be read: {error}; create the directory or name another", path.display())]
    Repository {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// A thread cannot be spawned.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// A cloneable handle of a running node.
///
/// When the last handle and the [`NodeService`] are dropped, the node finishes its accepted calls and stops its
/// threads. The drop waits up to five seconds for that.
#[derive(Clone)]
pub struct Node {
    service: Arc<NodeService>,
    run_budget: Arc<RunBudget>,
}

fn load_library(config: &NodeConfig) -> Result<OnnxRuntime, NodeError> {
    OnnxRuntime::load_with_pool(&config.library, config.sessions.min(physical_cores())).map_err(
        |error: LibraryError| NodeError::Library { path: config.library.clone(), reason: error.to_string() },
    )
}

impl Node {
    /// Loads ONNX Runtime and begins to load the models; returns before they are loaded.
    ///
    /// # Errors
    /// The library is unusable, the repository is unreadable, or a thread cannot be spawned. A model that fails to load
    /// is not an error: it is listed with the reason.
    pub fn start(config: NodeConfig, id: NodeId) -> Result<Self, NodeError> {
        let engine = load_library(&config)?;
        Self::with_engine(config, id, Arc::new(engine))
    }

    /// Like [`Self::start`], with another provider or precision than the models' settings name.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_overriding(
        config: NodeConfig,
        id: NodeId,
        execution: ExecutionOverride,
    ) -> Result<Self, NodeError> {
        let engine = Overriding(load_library(&config)?, execution);
        Self::with_engine(config, id, Arc::new(engine))
    }

    /// Starts a node that runs its models on `engine`.
    pub(crate) fn with_engine(
        config: NodeConfig,
        id: NodeId,
        engine: Arc<dyn Backend>,
    ) -> Result<Self, NodeError> {
        let NodeConfig { models, sessions, queue_max, adaptive, library, .. } = config;
        let NodeConfig { control, on_demand, memory_max, trial, schema_trial, isolation, cache, .. } = config;
        let NodeConfig { cluster, rollouts, load_check, legacy_models, idle_timeout, .. } = config;
        if let Err(error) = fs::read_dir(&models) {
            return Err(NodeError::Repository { path: models, error });
        }
        let (commands, command_receiver) = bounded(COMMANDS_MAX);
        let (cluster_changed, cluster_changes) = bounded(1);
        let cluster = Arc::new(ArcSwap::from_pointee(cluster));
        let (rollout_changed, rollout_changes) = bounded(1);
        let served = ServedVersions::open(rollouts.as_ref().map(|file| file.with_file_name("served.json")));
        let rollouts = Rollouts::open(rollouts, rollout_changed);
        let (alive, ended) = ThreadsEnded::pair();
        let loaded_models = Arc::new(LoadedModels::new());
        let isolation = isolation.map(|config| {
            let listed = Arc::downgrade(&loaded_models);
            let changed =
                Box::new(move || listed.upgrade().iter().for_each(|loaded_models| loaded_models.notify()));
            Isolation::start(
                config,
                Arc::clone(&engine),
                (library.clone(), cache.clone()),
                changed,
                alive.clone(),
            )
        });
        let isolation = isolation.transpose().map_err(NodeError::Thread)?;
        let engine = isolation.clone().map_or(engine, |isolation| isolation as _);
        let canceller = Canceller::start(alive.clone()).map_err(NodeError::Thread)?;
        let pending_loads = on_demand.then(|| PendingLoads::open(queue_max.get(), alive.clone())).transpose();
        let pending_loads = pending_loads.map_err(NodeError::Thread)?;
        let texts = RunningGenerations::default();
        let cores = sessions.min(cores().max(engine.physical_cores()));
        let queue = Arc::new(Queue::new(sessions.get(), queue_max.get(), adaptive));
        let run_budget = RunBudget::new(None);
        let loader = Loader::new(LoaderContext {
            node: id,
            opener: ModelOpener {
                engine,
                repository: models,
                library,
                sessions,
                trial,
                schema_trial,
                cache,
                line: Arc::clone(texts.line()),
                legacy_models,
            },
            loaded_models: Arc::clone(&loaded_models),
            canceller: Arc::clone(&canceller),
            cores: Arc::new(Cores::new(cores, texts.clone())),
            run_budget: Arc::clone(&run_budget),
            queue: Arc::clone(&queue),
            queue_max,
            commands: command_receiver,
            control,
            pending_loads: pending_loads.clone(),
            memory_max,
            idle_timeout,
            served,
            cluster: Arc::clone(&cluster),
            cluster_changes,
            rollouts: Arc::clone(&rollouts),
            rollout_changes,
            load_check,
            alive,
        });
        thread::Builder::new()
            .name("lineside-loader".to_owned())
            .stack_size(lineside_node_runtime::backend::STACK_BYTES)
            .spawn(move || {
                yield_to_the_network();
                loader.run();
            })
            .map_err(NodeError::Thread)?;
        let draining = AtomicBool::new(false);
        let cleared = Mutex::default();
        let node_state = Arc::new_cyclic(|this| NodeState {
            this: this.clone(),
            node: id,
            loaded_models,
            queue,
            texts,
            commands,
            draining,
            cleared,
            canceller,
            pending_loads,
            isolation,
            cluster,
            cluster_changed,
            rollouts,
        });
        if let Some(pending_loads) = &node_state.pending_loads {
            pending_loads.attach(Arc::downgrade(&node_state));
        }
        Ok(Self { service: Arc::new(NodeService { node_state, _end: NodeThreads(ended) }), run_budget })
    }

    /// Sets the memory that all runs may take together, in bytes. By default it follows the machine's or its cgroup's.
    pub fn set_run_memory_max(&self, bytes: Option<u64>) {
        self.run_budget.set_limit(bytes);
    }

    /// Returns the service that handles calls from peers.
    #[must_use]
    pub fn service(&self) -> Arc<NodeService> {
        Arc::clone(&self.service)
    }

    /// Lists all known versions by name and number, with details shortened to fit a response.
    #[must_use]
    pub fn models(&self) -> Vec<ModelInfo> {
        self.service.node_state.models()
    }

    /// Applies the other nodes' current reports of isolated models, keyed by the hash of the model's files.
    pub fn isolated_elsewhere(&self, reports: &[(String, lineside_wire::Isolation)]) {
        if let Some(isolation) = &self.service.node_state.isolation {
            isolation.apply_reports(reports);
        }
    }

    /// Returns the cumulative usage of each serving version.
    #[must_use]
    pub fn usage(&self) -> Vec<ModelUsage> {
        let serving = self.service.node_state.loaded_models.serving();
        serving.iter().map(|model| model.usage()).collect()
    }

    /// Returns the canary versions of this node's rollouts in progress. [`Self::changed`] signals possible changes.
    #[must_use]
    pub fn rollouts(&self) -> Vec<(ModelName, ModelVersion)> {
        self.service.node_state.rollouts.all_running()
    }

    /// Keeps a canary from starting while it is tried on the known bad parts, or lets it start.
    pub fn hold_canary(&self, id: &VersionId, is_held: bool) {
        if let Some(running) = self.service.node_state.rollouts.running(&id.name).filter(|it| it.id == *id) {
            running.update(|rollout| rollout.set_held(is_held));
        }
    }

    /// Fails a running canary.
    pub fn fail_canary(&self, id: &VersionId, reason: String) {
        if let Some(running) = self.service.node_state.rollouts.running(&id.name).filter(|it| it.id == *id) {
            running.stopped(reason);
        }
    }

    /// Applies the other nodes' current rollout reports. For each model, `lacking` names the nodes that have yet to
    /// load its version in [`Self::rollouts`].
    pub fn rollouts_elsewhere(&self, reports: &[RolloutWord], lacking: &[(ModelName, Vec<String>)]) {
        self.service.node_state.rollouts.apply_reports(reports, lacking);
    }

    /// Returns how this node's canaries ended, also those that it no longer lists.
    #[must_use]
    pub fn rollout_outcomes(&self) -> Vec<RolloutOutcome> {
        self.service.node_state.rollouts.outcomes()
    }

    /// Applies the outcomes of canaries that the cluster has recorded.
    pub fn set_rollout_outcomes(&self, outcomes: Vec<RolloutOutcome>) {
        self.service.node_state.rollouts.apply_outcomes(outcomes);
    }

    /// Sets the models that the cluster adds to the repository. The loader treats them like local files.
    ///
    /// The pins from [`Self::set_station_pins`] are preserved.
    pub fn set_cluster_models(&self, cluster: &ClusterModels) {
        self.change_cluster(|now| ClusterModels {
            station_pins: now.station_pins.clone(),
            ..cluster.clone()
        });
    }

    /// Returns whether the loader has applied the last [`Self::set_cluster_models`]. [`Self::changed`] signals that.
    #[must_use]
    pub fn has_applied_cluster_models(&self) -> bool {
        let node_state = &self.service.node_state;
        *node_state.loaded_models.applied() == **node_state.cluster.load()
    }

    /// Keeps the versions that `is_withdrawn` accepts from responding, at once and whether or not they are loaded.
    pub fn set_withdrawn(&self, is_withdrawn: impl Fn(&VersionId) -> bool + Send + 'static) {
        let (node_state, is_withdrawn): (_, IsWithdrawn) = (&self.service.node_state, Box::new(is_withdrawn));
        node_state.rollouts.set_withdrawn(&is_withdrawn);
        node_state.loaded_models.set_withdrawn(is_withdrawn);
    }

    /// Returns the versions that could respond now, by themselves or as a step of a pipeline.
    #[must_use]
    pub fn responding(&self) -> BTreeSet<VersionId> {
        self.service.node_state.loaded_models.responding()
    }

    /// Returns how many versions were loaded and evicted.
    #[must_use]
    pub fn load_counts(&self) -> LoadCounts {
        self.service.node_state.loaded_models.counts()
    }

    /// Keeps the pinned versions loaded beside the newest, if this node has them.
    pub fn set_station_pins(&self, pins: &[VersionId]) {
        self.change_cluster(|now| ClusterModels { station_pins: pins.to_vec(), ..now.clone() });
    }

    /// Returns the versions that stations pin.
    #[must_use]
    pub fn station_pins(&self) -> Vec<VersionId> {
        self.service.node_state.cluster.load().station_pins.clone()
    }

    fn change_cluster(&self, change: impl Fn(&ClusterModels) -> ClusterModels) {
        let node_state = &self.service.node_state;
        let before = node_state.cluster.rcu(|now| Arc::new(change(now)));
        if *before != change(&before) {
            // If the channel is full, a notification is already pending.
            let _full = node_state.cluster_changed.try_send(());
        }
    }

    /// Returns the files of the versions that serve or load on demand. [`Self::changed`] signals changes.
    #[must_use]
    pub fn version_files(&self) -> Vec<Arc<VersionFiles>> {
        self.service.node_state.loaded_models.version_files()
    }

    /// Returns the serving pipelines as they were loaded. Their files may have changed since.
    #[must_use]
    pub fn pipelines(&self) -> Vec<SharedPipeline> {
        self.service.node_state.loaded_models.pipelines()
    }

    /// Every version in the repository at the last scan, serving or not; `None` before the first one.
    #[must_use]
    pub fn repository_versions(&self) -> Option<Arc<Vec<lineside_node_repository::RepositoryVersion>>> {
        self.service.node_state.loaded_models.repository_versions()
    }

    /// Validates a version of another `repository` by loading it. Returns its capabilities, or why it does not load.
    ///
    /// # Errors
    /// The node has too many loads waiting, or is shutting down.
    pub async fn validate(
        &self,
        repository: PathBuf,
        name: ModelName,
        version: ModelVersion,
        is_rollback: bool,
    ) -> Result<Result<crate::Capabilities, LoadError>, Fault> {
        let busy =
            || Fault::new(FaultCode::Busy, "this node cannot validate a model now").retry_after_ms(1_000);
        let (reply, outcome) = tokio::sync::oneshot::channel();
        let command = Command::Validate { repository, id: VersionId { name, version }, is_rollback, reply };
        self.service.node_state.commands.try_send(command).map_err(|_| busy())?;
        outcome.await.map_err(|_| busy())
    }

    /// Returns the rejected repository entries that are not listed under any name in [`Self::models`].
    #[must_use]
    pub fn refused(&self) -> Vec<RejectedEntry> {
        let mut refused = self.service.node_state.loaded_models.refused();
        refused.retain(|refused| refused.listed_as().is_none());
        refused
    }

    /// Why the model repository cannot be read now; `None` while it can.
    #[must_use]
    pub fn repository_gone(&self) -> Option<String> {
        self.service.node_state.loaded_models.gone()
    }

    /// Returns the node's current load.
    #[must_use]
    pub fn load(&self) -> LoadReport {
        self.service.node_state.load()
    }

    /// Counts the changes of the models and of [`Self::ready`].
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.service.node_state.loaded_models.changed()
    }

    /// Returns whether every model found at startup has loaded or failed.
    #[must_use]
    pub fn ready(&self) -> bool {
        self.service.node_state.loaded_models.is_scanned()
    }

    /// Starts rejecting new calls, and fails those that wait for a model to load. Accepted calls continue.
    pub fn drain(&self) {
        let node_state = &self.service.node_state;
        node_state.draining.store(true, Ordering::Release);
        if let Some(pending_loads) = &node_state.pending_loads {
            pending_loads.clear();
        }
    }

    /// Waits until every accepted call has finished. Returns `false` if that takes longer than `within`. Cancel-safe.
    pub async fn finished(&self, within: Duration) -> bool {
        let node_state = &self.service.node_state;
        let idle = async {
            node_state.queue.until_idle().await;
            node_state.texts.until_none().await;
        };
        timeout(within, idle).await.is_ok()
    }
}
