//! Handles the calls of peers: quick ones inline, loads on the loader's thread, and inference on a session's thread.

mod generation;
mod probe;
pub(crate) mod rollout;
mod tokenize;

use std::{
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use crossbeam_channel::{Sender, TrySendError};
use lineside_mesh::{Incoming, Responder, Served, Service};
use lineside_node_generation::{Generator, RunningGenerations};
use lineside_node_repository::{ClusterModels, VersionId};
use lineside_node_tasks::Request;
use lineside_wire::{
    ANSWER_LIST_BYTES_MAX, CallContext, Fault, FaultCode, Health, InferParams, InferResult, LoadReport,
    ModelInfo, ModelName, ModelParams, ModelVersion, ModelsResult, NodeId, Parameter, PayloadBuilder,
    RunReport, StatisticsParams, StatisticsResult, Tensor, client_share::ClientParams, decode_part,
    join_tensors, line::LineParams, method, shorten_models, split_pieces, timing,
};
use tokio::time::Instant;
use tracing::warn;

use crate::{
    batcher::{RequestMeta, WaitingRequest},
    cache::CacheKey,
    cancellation::Canceller,
    isolation::Isolation,
    loaded_models::LoadedModels,
    loader::Command,
    model::Model,
    pending_loads::PendingLoads,
    queue::{AdmissionRequest, Caller, Permit, Queue, Rejection, ShedFilter},
    reply::Reply,
    request::{CALL_TIME_MAX, PipelineParams, QueuedRequest, rows, shape},
    rollout::Rollouts,
    sequence::Step,
    statistics::{self, now_ms},
    thread_guard::ThreadsEnded,
};

/// How long shutdown waits for a run that cannot be stopped.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between sweeps for abandoned calls, so that a full node does not scan its queue on every rejection.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(10);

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

/// An inference with a resolved model, from a peer or from this process.
pub(crate) struct ModelCall {
    pub(crate) caller: Caller,
    pub(crate) context: CallContext,
    pub(crate) payload: PayloadBuilder,
    pub(crate) deadline: Option<Instant>,
    pub(crate) arrived: Instant,
    pub(crate) reply: Reply,
}

impl From<Incoming> for ModelCall {
    fn from(Incoming { peer, context, payload: sent, deadline, arrived, reply, .. }: Incoming) -> Self {
        let mut payload = PayloadBuilder::new();
        payload.push(sent);
        Self { caller: peer.node.into(), context, payload, deadline, arrived, reply: reply.into() }
    }
}

/// A call that is validated against its model, but not yet admitted.
struct CheckedCall {
    request: Request,
    step: Option<Step>,
    cache_key: Option<CacheKey>,
    pipeline: Option<Box<PipelineParams>>,
    deadline: Instant,
}

/// The properties of a call that admission and ordering depend on.
#[derive(Clone, Copy)]
struct CallTerms {
    caller: Caller,
    arrived: Instant,
    deadline: Instant,
    queued_until: Option<Instant>,
    priority: u8,
    is_line: bool,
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

    /// Serves an inference. `load_time` is how long it has waited for its model to be loaded.
    pub(crate) fn infer(&self, mut call: Incoming, load_time: Duration) {
        // Any client can set the line priority marker, even through a gateway of an earlier release.
        if call.context.is_line() && !(call.peer.role.is_member() && LineParams::is_in(&call.params)) {
            call.context.affinity = None;
        }
        // A client that calls a node directly is the same owner as at a gateway.
        if call.context.session.is_some() && !call.peer.role.is_member() {
            call.context.session_owner = call.peer.node.as_bytes().to_vec();
        }
        let (params, client) = match self.check_accepting().and_then(|()| decode_part(&call.params)) {
            Ok(params) => ClientParams::into_parts(params),
            Err(fault) => return self.reject(call.reply, &fault),
        };
        // A program could otherwise claim a share for each of its calls.
        let client = if call.peer.role.is_member() { client } else { 0 };
        match self.find(&params) {
            Ok(model) => {
                let mut call = ModelCall::from(call);
                call.caller = call.caller.on_behalf_of(client);
                call.reply = call.reply.after_load(load_time);
                self.infer_by_rollout(&model, params, call);
            }
            Err(fault) => self.park_or_reject(call, &params, &fault),
        }
    }

    /// Handles a call whose on-demand load failed: dispatches it to a fallback version, or rejects it.
    pub(crate) fn infer_with_fallback(&self, call: Incoming, failed: &VersionId, fault: &Fault) {
        let named = |params: InferParams| params.version.is_some();
        let other = || match self.loaded_models.for_call(&failed.name, None) {
            Ok(_) => true,
            // Loading the same version again would fail again.
            Err(_) => self
                .loaded_models
                .on_demand_or_serving(&failed.name, None)
                .is_some_and(|other| other != *failed),
        };
        if call.context.is_load_optional || decode_part(&call.params).map_or(true, named) || !other() {
            self.reject(call.reply, fault);
        } else {
            self.infer(call, Duration::ZERO);
        }
    }

    /// Returns the model for a tensor inference.
    pub(crate) fn find(&self, params: &InferParams) -> Result<Arc<Model>, Fault> {
        let model = self.loaded_models.for_call(&params.model, params.version)?;
        if model.generator.is_some() {
            let text = format!(
                "{} is a language model and takes no tensors: send it a prompt (docs/guides/language-models.md)",
                params.model
            );
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
        Ok(model)
    }

    /// Parks or rejects a call whose model is not serving.
    fn park_or_reject(&self, call: Incoming, params: &InferParams, fault: &Fault) {
        let on_demand = || self.loaded_models.on_demand_or_serving(&params.model, params.version);
        // A model that serves and rejects the call would reject it again.
        let pending_loads = self.pending_loads.as_ref().filter(|_| fault.code != FaultCode::InvalidParams);
        // Between one version's failure and the load of the one before, neither is listed as loadable. The call then
        // waits with those that began the load, or repeats the lookup if that has just ended.
        let under_way = || pending_loads.filter(|_| params.version.is_none())?.awaited_version(&params.model);
        let version = || on_demand().or_else(under_way).or_else(on_demand);
        match pending_loads.and_then(|pending_loads| Some((pending_loads, version()?))) {
            Some((pending_loads, id)) => pending_loads.park(call, &id, &self.commands),
            None => self.reject(call.reply, fault),
        }
    }

    /// Has `serve` handle a call once its model is loaded, if that loads on demand and is not. Otherwise rejects it.
    fn serve_after_load(
        self: &Arc<Self>,
        call: Incoming,
        (name, version): (&ModelName, Option<ModelVersion>),
        fault: &Fault,
        serve: fn(&Arc<Self>, Incoming) -> Served,
    ) -> Served {
        let id = self.loaded_models.on_demand_or_serving(name, version);
        let Some((pending_loads, id)) = self.pending_loads.as_ref().zip(id) else {
            self.reject(call.reply, fault);
            return Served::Done;
        };
        let (loaded, node_state) = (pending_loads.request(&call, &id, &self.commands), Arc::downgrade(self));
        Served::Later(Box::pin(async move {
            let loaded = loaded.await.unwrap_or_else(|_| Err(draining()));
            let served = match loaded.and_then(|()| node_state.upgrade().ok_or_else(draining)) {
                Ok(node_state) => serve(&node_state, call),
                Err(fault) => return call.reply.fail(&fault, None),
            };
            if let Served::Later(rest) = served {
                rest.await;
            }
        }))
    }

    /// Validates a call and responds from the cache, or admits it and queues it for the model's sessions.
    pub(crate) fn infer_with(&self, model: &Model, mut params: InferParams, call: ModelCall) {
        let ModelCall { caller, context, payload, deadline, arrived, reply } = call;
        let deadline = deadline.unwrap_or_else(|| arrived + CALL_TIME_MAX);
        // Removed first, to keep the queue timeout out of the response cache's key.
        let queued_until =
            queued_until(model, params.parameters.remove(InferParams::QUEUE_TIMEOUT).as_ref(), arrived);
        let checked = match fit(model, params, &context, payload, deadline) {
            Ok(CallCheck::Cached(outputs)) => {
                return self.respond_from_cache(model, &outputs, arrived, reply);
            }
            Ok(CallCheck::New(checked)) => checked,
            Err(fault) => return self.reject(reply, &fault),
        };
        let is_line = context.is_line();
        let terms =
            CallTerms { caller, arrived, deadline, queued_until, priority: context.priority, is_line };
        let permit = match self.admit(model, terms) {
            Ok(permit) => permit,
            Err(fault) => {
                model.counters.rejected();
                return self.reject(reply, &fault);
            }
        };
        let meta = meta(model, &checked, terms);
        let CheckedCall { request, step, cache_key, pipeline, deadline } = checked;
        let late = Instant::from_std(meta.deadline);
        let job = QueuedRequest {
            request,
            step,
            cache_key,
            pipeline,
            warm_up: None,
            arrived,
            deadline,
            reply,
            permit,
        };
        let waiting = WaitingRequest { job, meta };
        let pushed = if is_line { model.push_step(waiting) } else { model.push(waiting) };
        match pushed {
            Ok(()) => self.canceller.wake_by(late),
            Err(job) => {
                let text = format!("{} lost its sessions; see the node's log", model.id.name);
                self.reject(job.reply, &Fault::new(FaultCode::ModelUnavailable, text));
            }
        }
    }

    fn admit(&self, model: &Model, terms: CallTerms) -> Result<Permit, Fault> {
        let now = Instant::now();
        let CallTerms { caller, deadline, queued_until, priority, is_line, .. } = terms;
        let remaining = deadline.saturating_duration_since(now);
        if remaining.is_zero() {
            let text = "the request timed out before the node could accept it; nothing was run";
            return Err(Fault::new(FaultCode::DeadlineExceeded, text));
        }
        let queue_timeout = queued_until.map(|late| late.saturating_duration_since(now));
        let admission = AdmissionRequest { remaining, queue_timeout, priority, caller, ahead: None };
        if is_line {
            let permit = self.queue.admit_line(&model.queue, admission, now);
            return permit.map_err(|rejection| busy(&model.id.name, rejection, admission));
        }
        let admit = || self.queue.admit(&model.queue, admission, now);
        let permit = admit().or_else(|rejection| match self.clear_abandoned(now) {
            0 => Err(rejection),
            _ => admit(),
        });
        let permit = permit.or_else(|rejection| self.admit_by_shedding(model, rejection, admission, now));
        permit.map_err(|rejection| busy(&model.id.name, rejection, admission))
    }

    /// Admits a rejected call in the place of a queued one over which it takes precedence, if there is one.
    fn admit_by_shedding(
        &self,
        model: &Model,
        rejection: Rejection,
        mut admission: AdmissionRequest,
        now: Instant,
    ) -> Result<Permit, Rejection> {
        if let Rejection::TooLate { .. } = rejection {
            model.queue.heavier_share(admission).ok_or(rejection)?;
            // The estimate has counted a flood's calls with later deadlines, and the one that would be shed.
            let time = admission.queue_timeout.unwrap_or(admission.remaining).min(admission.remaining);
            admission.ahead = Some(model.count_ahead(admission.priority, now + time).saturating_sub(1));
            model.queue.check_in_time(admission)?;
        }
        if !ShedFilter::all(&model.queue, admission, rejection)
            .any(|filter| self.canceller.shed(&filter, now))
        {
            return Err(rejection);
        }
        self.queue.admit_in_place(&model.queue, admission, now)
    }

    /// Removes abandoned calls, so that they do not block admission until the canceller reaches them.
    fn clear_abandoned(&self, now: Instant) -> usize {
        let mut cleared = self.cleared.lock().unwrap_or_else(PoisonError::into_inner);
        if cleared.is_some_and(|last| now < last + SWEEP_INTERVAL_MIN) {
            return 0;
        }
        *cleared = Some(now);
        self.canceller.sweep(now)
    }

    fn respond_from_cache(&self, model: &Model, outputs: &[Tensor], arrived: Instant, reply: Reply) {
        let (outputs, parameters) = crate::reply::response_parts(outputs, model.execution.as_ref());
        let (outputs, payload) = join_tensors(outputs);
        let result =
            InferResult { model: model.id.name.clone(), version: model.id.version, outputs, parameters };
        model.counters.succeeded_at_once(arrived.elapsed(), now_ms());
        reply.answer(result, self.report(), payload);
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

/// The result of validating a call.
enum CallCheck {
    /// A cache hit.
    Cached(Vec<Tensor>),
    New(CheckedCall),
}

/// Looks a call up in the response cache, and otherwise validates it against its model.
fn fit(
    model: &Model,
    mut params: InferParams,
    context: &CallContext,
    payload: PayloadBuilder,
    deadline: Instant,
) -> Result<CallCheck, Fault> {
    let mut given = split_pieces(std::mem::take(&mut params.inputs), payload)?;
    let step = model
        .sequences
        .as_ref()
        .map(|sequences| sequences.step(context, &params, &mut given, Instant::now()));
    let step = step.transpose()?;
    let mut miss = None;
    // The responses of a sequence depend on its state, so they are not cached.
    if let Some(cache) = model.cache.as_ref().filter(|_| step.is_none()) {
        let begun = Instant::now();
        if let Some(key) = cache.key(&params, &given) {
            if let Some(outputs) = cache.get(&key) {
                model.counters.looked_up(true, begun.elapsed());
                return Ok(CallCheck::Cached(outputs));
            }
            miss = Some((key, begun.elapsed()));
        }
    }
    let (request, pipeline) = match &model.pipeline {
        None => (model.tasks.fit(&model.id.name, &model.signature, &params, given)?, None),
        Some(pipeline) => {
            let request = pipeline.fit(&model.tasks, &mut params, given)?;
            (request, Some(Box::new(PipelineParams { params, is_retry: context.attempt > 0 })))
        }
    };
    // An invalid call was never accepted, so it does not count as a cache miss.
    if let Some((_, took)) = miss {
        model.counters.looked_up(false, took);
    }
    let cache_key = miss.map(|(key, _)| key);
    Ok(CallCheck::New(CheckedCall { request, step, cache_key, pipeline, deadline }))
}

/// Returns when a call's queue timeout expires, if its model or its caller sets one.
fn queued_until(model: &Model, requested: Option<&Parameter>, arrived: Instant) -> Option<Instant> {
    let requested = match requested {
        Some(Parameter::Integer(micros)) => u64::try_from(*micros).ok().map(Duration::from_micros),
        _ => None,
    };
    let longest = model.settings.queue.timeout.map(|longest| longest.0).into_iter().chain(requested).min()?;
    // A timeout that overflows the clock counts as none.
    arrived.checked_add(longest)
}

/// Returns a call's scheduling metadata.
fn meta(model: &Model, checked: &CheckedCall, terms: CallTerms) -> RequestMeta {
    let CallTerms { arrived, queued_until, priority, is_line, .. } = terms;
    let batching = model.info.batching.as_ref().filter(|_| checked.step.is_none());
    let late = queued_until.map_or(checked.deadline, |late| late.min(checked.deadline));
    RequestMeta {
        rows: rows(&checked.request),
        shape: batching.and_then(|batching| shape(&checked.request, batching.max_size)),
        priority,
        is_line,
        arrived: arrived.into_std(),
        deadline: late.into_std(),
        sequence: checked.step.as_ref().and_then(|step| step.id.clone()),
    }
}

fn busy(name: &ModelName, rejection: Rejection, admission: AdmissionRequest) -> Fault {
    let wait = rejection.wait().as_millis();
    let text = match (rejection, admission.queue_timeout) {
        (Rejection::Full { .. }, _) => {
            format!("this node's queue is full; the wait would be about {wait} ms")
        }
        (Rejection::ModelFull { .. }, _) => {
            format!("the queue of {name} on this node is full; the wait would be about {wait} ms")
        }
        (Rejection::TooLate { wait }, Some(queue_timeout)) if queue_timeout < wait => format!(
            "the wait on this node would be about {} ms, longer than the queue timeout of {name}",
            wait.as_millis()
        ),
        (Rejection::TooLate { .. }, _) => format!(
            "the wait on this node would be about {wait} ms, too long for the {} ms that are left",
            admission.remaining.as_millis()
        ),
    };
    let again = rejection.retry_after().as_millis();
    Fault::new(FaultCode::Busy, text).retry_after_ms(u64::try_from(again).unwrap_or(u64::MAX).max(1))
}
