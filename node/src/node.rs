//! The handle of a node.

use std::{
    borrow::Borrow,
    fs, io,
    num::NonZeroUsize,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use arc_swap::ArcSwap;
use crossbeam_channel::bounded;
use lineside_node_generation::{RunningGenerations, SchemaValidator};
use lineside_node_repository::{
    ClusterModels, RejectedEntry, VersionFiles, VersionId, load_check::LoadCheck,
};
use lineside_node_runtime::{
    backend::{Backend, ExecutionOverride, LibraryError, OnnxRuntime, Overriding},
    threads::{cores, physical_cores, yield_to_the_network},
    validation::ValidationConfig,
};
use lineside_wire::{
    Fault, FaultCode, LoadReport, ModelInfo, ModelName, ModelVersion, NodeId, SharedPipeline,
};
use tokio::{sync::watch, time::timeout};

use crate::{
    cancellation::Canceller,
    elastic::Cores,
    isolation::{Isolation, IsolationConfig},
    loaded_models::LoadedModels,
    loader::{Loader, ORDERS_MAX, Order, Parts},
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The model repository: `<name>/<version>/model.onnx` and `<name>.onnx`.
    pub models: PathBuf,
    /// Sessions of each model version, each on a thread of its own: calls of it that run at once, and the node's
    /// weight. More than the machine has cores makes every call slower and none faster.
    pub sessions: NonZeroUsize,
    /// Calls that may wait on the whole node. Worst-case memory is this times the largest payload; a larger queue
    /// makes late answers where a refusal would have sent the call to an idle node.
    pub queue_max: NonZeroUsize,
    /// Whether the node lets fewer wait where waiting takes too long: as many as its measured waits allow, and never more
    /// than `queue_max`. Off, there are always `queue_max` places.
    pub adaptive: bool,
    /// ONNX Runtime's library.
    pub library: PathBuf,
    /// How the repository is looked after.
    pub control: ModelControl,
    /// Whether a request loads a model that is not loaded yet, and models nobody asks for may go again.
    pub on_demand: bool,
    /// Memory that loaded models may take together, in bytes; beyond, those that were not asked for the longest go. Only
    /// with `on_demand`.
    pub memory_max: Option<u64>,
    /// How models are tried before they are loaded; `None` loads them untried.
    pub trial: Option<ValidationConfig>,
    /// Who prepares the schemas of answers first that may take much memory; `None` has them prepared here at once.
    pub schema_trial: Option<SchemaValidator>,
    /// How models are isolated that may have ended the process; `None` runs all of them in it, whatever they do.
    pub isolation: Option<IsolationConfig>,
    /// Where findings, optimised models and compiled engines are kept; `None` keeps none.
    pub cache: Option<PathBuf>,
    /// What the cluster adds to the repository at the start.
    pub cluster: ClusterModels,
    /// The file that tells the next start which versions went back; `None` keeps none.
    pub rollouts: Option<PathBuf>,
    /// Who is asked whether a version may be loaded; `None` loads all.
    pub load_check: Option<LoadCheck>,
}

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The file is no ONNX Runtime that can be used.
    #[error(
        "{} is not a usable ONNX Runtime: {reason}; `lineside runtime install` installs a compatible one",
        path.display()
    )]
    Library {
        /// The file.
        path: PathBuf,
        /// What the loader said.
        reason: String,
    },
    /// The model repository cannot be read.
    #[error("the model repository {} cannot be read: {error}; create the directory or name another", path.display())]
    Repository {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// The system gives no more threads.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// A running node; clones are handles of the same one.
///
/// When the last handle and its [`NodeService`] are dropped, it finishes the calls it has and ends its threads; the
/// drop waits for that, at most five seconds.
#[derive(Clone)]
pub struct Node {
    service: Arc<NodeService>,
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
    /// No usable library, no readable repository, no threads. A model that does not load is no error: it is listed
    /// with its reason.
    pub fn start(config: NodeConfig, id: NodeId) -> Result<Self, NodeError> {
        let engine = load_library(&config)?;
        Self::with_engine(config, id, Arc::new(engine))
    }

    /// Like [`Self::start`], with another provider or precision than the models' settings name.
    ///
    /// # Errors
    /// The same.
    pub fn start_overriding(
        config: NodeConfig,
        id: NodeId,
        execution: ExecutionOverride,
    ) -> Result<Self, NodeError> {
        let engine = Overriding(load_library(&config)?, execution);
        Self::with_engine(config, id, Arc::new(engine))
    }

    /// A node whose models are run by this engine.
    pub(crate) fn with_engine(
        config: NodeConfig,
        id: NodeId,
        engine: Arc<dyn Backend>,
    ) -> Result<Self, NodeError> {
        let NodeConfig { models, sessions, queue_max, adaptive, library, .. } = config;
        let NodeConfig { control, on_demand, memory_max, trial, schema_trial, isolation, cache, .. } = config;
        let NodeConfig { cluster, rollouts, load_check, .. } = config;
        if let Err(error) = fs::read_dir(&models) {
            return Err(NodeError::Repository { path: models, error });
        }
        let (orders, to_do) = bounded(ORDERS_MAX);
        let (cluster_changed, cluster_changes) = bounded(1);
        let cluster = Arc::new(ArcSwap::from_pointee(cluster));
        let (rollout_changed, rollout_changes) = bounded(1);
        let rollouts = Rollouts::open(rollouts, rollout_changed);
        let (alive, ended) = ThreadsEnded::pair();
        let loaded_models = Arc::new(LoadedModels::new());
        let isolation = isolation.map(|config| {
            let listed = Arc::downgrade(&loaded_models);
            let changed =
                Box::new(move || listed.upgrade().iter().for_each(|loaded_models| loaded_models.tell()));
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
        let watch = Canceller::start(alive.clone()).map_err(NodeError::Thread)?;
        let pending_loads = on_demand.then(|| PendingLoads::open(queue_max.get(), alive.clone())).transpose();
        let pending_loads = pending_loads.map_err(NodeError::Thread)?;
        let texts = RunningGenerations::default();
        let cores = sessions.min(cores().max(engine.physical_cores()));
        let queue = Arc::new(Queue::new(sessions.get(), queue_max.get(), adaptive));
        let loader = Loader::new(Parts {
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
            },
            loaded_models: Arc::clone(&loaded_models),
            watch: Arc::clone(&watch),
            cores: Arc::new(Cores::new(cores, texts.clone())),
            queue: Arc::clone(&queue),
            queue_max,
            orders: to_do,
            control,
            pending_loads: pending_loads.clone(),
            memory_max,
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
            orders,
            draining,
            cleared,
            watch,
            pending_loads,
            isolation,
            cluster,
            cluster_changed,
            rollouts,
        });
        if let Some(pending_loads) = &node_state.pending_loads {
            pending_loads.serves(Arc::downgrade(&node_state));
        }
        Ok(Self { service: Arc::new(NodeService { node_state, _end: NodeThreads(ended) }) })
    }

    /// The service that answers calls from peers.
    #[must_use]
    pub fn service(&self) -> Arc<NodeService> {
        Arc::clone(&self.service)
    }

    /// Every version that is known, by name and number, with as much of each as fits an answer.
    #[must_use]
    pub fn models(&self) -> Vec<ModelInfo> {
        self.service.node_state.models()
    }

    /// Takes what the other nodes of the cluster say now of models that they isolate, by the hashes of the models' files.
    pub fn isolated_elsewhere(&self, words: &[(String, lineside_wire::Isolation)]) {
        if let Some(isolation) = &self.service.node_state.isolation {
            isolation.hear(words);
        }
    }

    /// What the versions that serve took until now.
    #[must_use]
    pub fn usage(&self) -> Vec<ModelUsage> {
        let serving = self.service.node_state.loaded_models.serving();
        serving.iter().map(|model| model.counters.usage(&model.id)).collect()
    }

    /// The versions that prove themselves here now. [`Self::changed`] tells when there may be others.
    #[must_use]
    pub fn rollouts(&self) -> Vec<(ModelName, ModelVersion)> {
        self.service.node_state.rollouts.all_running()
    }

    /// Takes what the other nodes of the cluster say now of new versions, and the names of those that have yet to load one of
    /// [`Self::rollouts`], by its model.
    pub fn rollouts_elsewhere(&self, words: &[RolloutWord], lacking: &[(ModelName, Vec<String>)]) {
        self.service.node_state.rollouts.hear(words, lacking);
    }

    /// Takes what the cluster adds to the repository from now on. The loader acts on it as on files that were put there.
    ///
    /// The pins of stations stay as [`Self::set_station_pins`] has left them.
    pub fn set_cluster_models(&self, cluster: impl Borrow<ClusterModels>) {
        let cluster: &ClusterModels = cluster.borrow();
        self.change_cluster(|now| ClusterModels {
            station_pins: now.station_pins.clone(),
            ..cluster.clone()
        });
    }

    /// Keeps these versions loaded beside the newest, as far as they are here.
    pub fn set_station_pins(&self, pins: &[VersionId]) {
        self.change_cluster(|now| ClusterModels { station_pins: pins.to_vec(), ..now.clone() });
    }

    /// Those versions.
    #[must_use]
    pub fn station_pins(&self) -> Vec<VersionId> {
        self.service.node_state.cluster.load().station_pins.clone()
    }

    fn change_cluster(&self, change: impl Fn(&ClusterModels) -> ClusterModels) {
        let node_state = &self.service.node_state;
        let before = node_state.cluster.rcu(|now| Arc::new(change(now)));
        if *before != change(&before) {
            // Full: the loader is about to look.
            let _full = node_state.cluster_changed.try_send(());
        }
    }

    /// The versions that serve, or would at a request, with their files. [`Self::changed`] tells of changes.
    #[must_use]
    pub fn version_files(&self) -> Vec<Arc<VersionFiles>> {
        self.service.node_state.loaded_models.version_files()
    }

    /// The pipelines that serve, as they were loaded: their files may say something else by now.
    #[must_use]
    pub fn pipelines(&self) -> Vec<SharedPipeline> {
        self.service.node_state.loaded_models.pipelines()
    }

    /// Every version in the repository at the last scan, serving or not; `None` before the first one.
    #[must_use]
    pub fn repository_versions(&self) -> Option<Arc<Vec<lineside_node_repository::RepositoryVersion>>> {
        self.service.node_state.loaded_models.repository_versions()
    }

    /// Loads a version of another `repository` on trial, and returns what it can do or why it does not load.
    ///
    /// # Errors
    /// The node has too many loads waiting, or is shutting down.
    pub async fn validate(
        &self,
        repository: PathBuf,
        name: ModelName,
        version: ModelVersion,
        is_rollback: bool,
    ) -> Result<Result<crate::Capabilities, String>, Fault> {
        let busy =
            || Fault::new(FaultCode::Busy, "this node cannot validate a model now").retry_after_ms(1_000);
        let (reply, outcome) = tokio::sync::oneshot::channel();
        let order = Order::Validate { repository, id: VersionId { name, version }, is_rollback, reply };
        self.service.node_state.orders.try_send(order).map_err(|_| busy())?;
        outcome.await.map_err(|_| busy())
    }

    /// What is to be said of the repository and belongs to no name among [`Self::models`].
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

    /// How much there is to do.
    #[must_use]
    pub fn load(&self) -> LoadReport {
        self.service.node_state.load()
    }

    /// Counts the changes of the models and of [`Self::ready`].
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.service.node_state.loaded_models.changed()
    }

    /// Whether every model that was found at the start is loaded or has its reason.
    #[must_use]
    pub fn ready(&self) -> bool {
        self.service.node_state.loaded_models.is_scanned()
    }

    /// Refuses new work from now on, also for calls that wait for their model to be loaded. What was accepted goes on.
    pub fn drain(&self) {
        let node_state = &self.service.node_state;
        node_state.draining.store(true, Ordering::Release);
        if let Some(pending_loads) = &node_state.pending_loads {
            pending_loads.clear();
        }
    }

    /// Waits until every accepted call is answered; false when that takes longer than `within`. Cancel-safe.
    pub async fn finished(&self, within: Duration) -> bool {
        let node_state = &self.service.node_state;
        let idle = async {
            node_state.queue.until_idle().await;
            node_state.texts.until_none().await;
        };
        timeout(within, idle).await.is_ok()
    }
}
