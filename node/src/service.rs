//! Handles the calls of peers: quick ones inline, loads on the loader's thread, and inference on a session's thread.

mod admission;
mod generation;
mod inference;
mod lookup;
mod probe;
pub(crate) mod rollout;
mod tokenize;

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use crossbeam_channel::{Sender, TrySendError};
use lineside_mesh::{Incoming, Responder, Served, Service};
use lineside_node_generation::{Generator, RunningGenerations};
use lineside_node_repository::{ClusterModels, VersionId};
use lineside_wire::{
    ANSWER_LIST_BYTES_MAX, Fault, FaultCode, Health, LoadReport, ModelInfo, ModelName, ModelParams,
    ModelVersion, ModelsResult, NodeId, PayloadBuilder, RunReport, StatisticsParams, StatisticsResult,
    decode_part, method, shorten_models, timing,
};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

pub(crate) use self::inference::ModelCall;
use crate::{
    cancellation::Canceller,
    isolation::Isolation,
    loaded_models::LoadedModels,
    loader::Command,
    model::Model,
    pending_loads::PendingLoads,
    queue::Queue,
    reply::Reply,
    rollout::Rollouts,
    statistics::{self},
    thread_guard::ThreadsEnded,
};

/// How long shutdown waits for a run that cannot be stopped.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The retry delay when the loader's command queue is full.
const COMMAND_RETRY_MS: u64 = 1000;

/// The node's side of the protocol.
pub struct NodeService {
    pub(crate) node_state: Arc<NodeState>,
    /// Declared after the state, so that it is dropped after it.
    pub(crate) _end: NodeThreads,
}

/// The node's state that calls share.
pub(crate) struct NodeState {
    /// Used to retry a call on the stable version after the canary has failed it.
    pub(crate) this: Weak<Self>,
    pub(crate) node: NodeId,
    pub(crate) loaded_models: Arc<LoadedModels>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) texts: RunningGenerations,
    pub(crate) commands: Sender<Command>,
    pub(crate) draining: AtomicBool,
    /// The time of the last sweep for abandoned calls. Locked only by calls that fail admission.
    pub(crate) cleared: Mutex<Option<Instant>>,
    pub(crate) canceller: Arc<Canceller>,
    /// `None` unless models load on demand.
    pub(crate) pending_loads: Option<Arc<PendingLoads>>,
    /// `None` if isolation is disabled.
    pub(crate) isolation: Option<Arc<Isolation>>,
    /// What the cluster adds to the repository. `cluster_changed` notifies the loader of an update.
    pub(crate) cluster: Arc<ArcSwap<ClusterModels>>,
    pub(crate) cluster_changed: Sender<()>,
    pub(crate) rollouts: Arc<Rollouts>,
}

impl Drop for NodeState {
    /// Signals the threads to exit. Must not block, since the loader may drop the last reference when it dispatches
    /// parked calls.
    fn drop(&mut self) {
        let serving = self.loaded_models.serving();
        serving.iter().filter_map(|model| model.generator.as_ref()).for_each(Generator::close);
        self.loaded_models.close();
        if let Some(pending_loads) = &self.pending_loads {
            pending_loads.close();
        }
    }
}

/// Waits for the node's threads when dropped.
pub(crate) struct NodeThreads(pub(crate) ThreadsEnded);

impl Drop for NodeThreads {
    /// Waits for the loader and the workers: ONNX Runtime must not be running when the process tears it down.
    fn drop(&mut self) {
        if !self.0.within(SHUTDOWN_TIMEOUT) {
            warn!("a model is still running while the node shuts down");
        }
    }
}

impl NodeService {
    /// Returns a fingerprint of the versions that may serve a call: `version`, or the default and its canary. It is
    /// equal on nodes with the same files and settings.
    ///
    /// # Errors
    /// No version is loaded.
    pub fn fingerprint(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<String, Fault> {
        Ok(self.candidates(name, version)?.iter().map(|model| model.fingerprint()).collect())
    }

    /// Returns the versions that the fingerprint stands for: the model's own, its canary's and those of their steps.
    #[must_use]
    pub fn versions_in_use(&self, name: &ModelName, version: Option<ModelVersion>) -> Vec<VersionId> {
        let models = self.candidates(name, version).unwrap_or_default();
        models.iter().flat_map(|model| model.versions()).cloned().collect()
    }

    /// The versions that may get a call.
    fn candidates(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<Vec<Arc<Model>>, Fault> {
        let (models, rollout) = (&self.node_state.loaded_models, self.node_state.rollouts.running(name));
        let stable = models.for_call(name, version)?;
        // A call that names its version never goes to the canary.
        let canary = rollout
            .filter(|_| version.is_none())
            .and_then(|rollout| models.for_call(name, Some(rollout.id.version)).ok());
        let canary = canary.filter(|canary| canary.id != stable.id);
        Ok([stable].into_iter().chain(canary).collect())
    }

    /// Discards the state of all sequences.
    ///
    /// Call this after the node was unreachable: callers consider their sequences lost, and may have restarted them
    /// elsewhere under the same ids.
    pub fn forget_sequences(&self) {
        for model in self.node_state.loaded_models.serving() {
            model.sequences.iter().for_each(|sequences| sequences.forget());
        }
    }
}

impl Service for NodeService {
    fn serve(&self, call: Incoming) -> Served {
        let node_state = &self.node_state;
        match call.method.as_str() {
            method::INFER => node_state.infer(call, Duration::ZERO),
            method::GENERATE_TEXT => return node_state.generate(call),
            method::TOKENIZE => return node_state.tokenize(call),
            timing::MODELS_PROBE => node_state.probe(call),
            method::MODELS_LIST => {
                let list = ModelsResult { models: node_state.models() };
                call.reply.answer(&list, None, PayloadBuilder::new());
            }
            method::MODELS_GET => {
                let found = decode_part::<ModelParams>(&call.params)
                    .and_then(|ModelParams { model, version }| node_state.loaded_models.get(&model, version));
                match found.map(|info| node_state.described(info)) {
                    Ok(info) => call.reply.answer(&info, None, PayloadBuilder::new()),
                    Err(fault) => call.reply.fail(&fault, None),
                }
            }
            method::MODELS_STATISTICS => {
                let found = decode_part::<StatisticsParams>(&call.params)
                    .and_then(|params| node_state.loaded_models.statistics(&params));
                match found.map(statistics::fitting) {
                    Ok(models) => {
                        call.reply.answer(&StatisticsResult { models }, None, PayloadBuilder::new());
                    }
                    Err(fault) => call.reply.fail(&fault, None),
                }
            }
            method::MODELS_LOAD => node_state.command(&call.params, call.reply, Command::Load),
            method::MODELS_UNLOAD => node_state.command(&call.params, call.reply, Command::Unload),
            method::MODELS_ROLLOUT => {
                let done = decode_part(&call.params).and_then(|params| self.rollout(&params));
                match done {
                    Ok(result) => call.reply.answer(&result, None, PayloadBuilder::new()),
                    Err(fault) => call.reply.fail(&fault, None),
                }
            }
            method::HEALTH => call.reply.answer(&node_state.health(), None, PayloadBuilder::new()),
            other => {
                let other: String = other.chars().take(64).collect();
                let fault = Fault::new(FaultCode::MethodNotFound, format!("a node has no method {other:?}"));
                call.reply.fail(&fault, None);
            }
        }
        Served::Done
    }

    fn abandoned(&self) {
        self.node_state.canceller.wake();
        if let Some(pending_loads) = &self.node_state.pending_loads {
            pending_loads.wake();
        }
    }
}

impl NodeState {
    /// Lists all known versions, with details shortened to fit a response.
    pub(crate) fn models(&self) -> Vec<ModelInfo> {
        let mut all = self.loaded_models.all().into_iter().map(|info| self.described(info)).collect();
        shorten_models(&mut all, ANSWER_LIST_BYTES_MAX);
        all
    }

    fn described(&self, mut info: ModelInfo) -> ModelInfo {
        self.rollouts.describe(&mut info);
        self.isolation.iter().for_each(|isolation| isolation.describe(&mut info));
        info
    }

    /// Rejects a call. The response carries the load, so that the caller can avoid a full node.
    pub(crate) fn reject(&self, reply: impl Into<Reply>, fault: &Fault) {
        reply.into().fail(fault, Some(&self.report()));
    }

    /// The report of a call for which nothing was run, or that failed.
    pub(crate) fn report(&self) -> RunReport {
        RunReport {
            node: self.node,
            load: self.load(),
            queue_us: 0,
            model_load_us: 0,
            run_us: 0,
            attempts: 1,
            batch: 1,
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    pub(crate) fn check_accepting(&self) -> Result<(), Fault> {
        if self.is_draining() { Err(draining()) } else { Ok(()) }
    }

    fn command(&self, params: &[u8], reply: Responder, command: fn(ModelParams, Responder) -> Command) {
        let params = match self.check_accepting().and_then(|()| decode_part(params)) {
            Ok(params) => params,
            Err(fault) => return reply.fail(&fault, None),
        };
        if let Err(refused) = self.commands.try_send(command(params, reply)) {
            let fault = match refused {
                TrySendError::Full(_) => {
                    Fault::new(FaultCode::Busy, "too many models wait to be loaded or unloaded")
                        .retry_after_ms(COMMAND_RETRY_MS)
                }
                TrySendError::Disconnected(_) => {
                    Fault::new(FaultCode::Internal, "the model loader has stopped; see the node's log")
                }
            };
            let (Command::Load(_, reply) | Command::Unload(_, reply)) = refused.into_inner() else { return };
            reply.fail(&fault, None);
        }
    }

    fn health(&self) -> Health {
        let reason = match (self.check_accepting(), self.loaded_models.is_scanned()) {
            (Err(fault), _) => Some(fault.message),
            (Ok(()), false) => Some("the models are being loaded".to_owned()),
            (Ok(()), true) => None,
        };
        Health { live: true, ready: reason.is_none(), reason }
    }

    pub(crate) fn load(&self) -> LoadReport {
        let load = self.queue.load();
        let texts = self.texts.count();
        LoadReport {
            running: load.running.saturating_add(texts),
            // Each generation adds a slot to the queue's limit.
            limit: if load.limit == 0 { 0 } else { load.limit.saturating_add(texts) },
            ..load
        }
    }
}

/// Returns the fault with which a draining node rejects calls.
pub(crate) fn draining() -> Fault {
    Fault::new(FaultCode::Draining, "this node is shutting down and accepts no new requests")
}
