//! Answers the calls of peers: what is quick at once, loading on the loader's thread, inference on a session's.

mod generation;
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
    RunReport, StatisticsParams, StatisticsResult, Tensor, decode_part, join_tensors, line::LineParams,
    method, shorten_models, split_pieces,
};
use tokio::time::Instant;
use tracing::warn;

use crate::{
    batcher::{RequestMeta, WaitingRequest},
    cache::CacheKey,
    cancellation::Canceller,
    isolation::Isolation,
    loaded_models::LoadedModels,
    loader::Order,
    model::Model,
    pending_loads::PendingLoads,
    queue::{AdmissionRequest, Caller, Permit, Queue, Rejection},
    reply::Reply,
    request::{CALL_TIME_MAX, PipelineParams, QueuedRequest, rows, shape},
    rollout::Rollouts,
    sequence::Step,
    statistics::{self, now_ms},
    thread_guard::ThreadsEnded,
};

/// How long the end of a node waits for a run that cannot be stopped.
const END_WAIT_MAX: Duration = Duration::from_secs(5);

/// Shortest time between two searches for waiting calls that nobody wants any more: a node whose calls are all wanted
/// does not look at each of them for every call that it refuses.
const CLEAR_PAUSE: Duration = Duration::from_millis(10);

/// When to come again with an order for which the loader has no room.
const ORDER_RETRY_MS: u64 = 1000;

/// The node's side of the protocol.
pub struct NodeService {
    pub(crate) node_state: Arc<NodeState>,
    /// Behind the state, and so dropped after it.
    pub(crate) _end: NodeThreads,
}

/// What a call needs of the node.
pub(crate) struct NodeState {
    /// For a call that a new version has failed, and that goes to the old one.
    pub(crate) this: Weak<Self>,
    pub(crate) node: NodeId,
    pub(crate) loaded_models: Arc<LoadedModels>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) texts: RunningGenerations,
    pub(crate) orders: Sender<Order>,
    pub(crate) draining: AtomicBool,
    /// When the waiting calls were last searched. Touched only by calls that find no place.
    pub(crate) cleared: Mutex<Option<Instant>>,
    pub(crate) watch: Arc<Canceller>,
    /// Where calls wait for their model; `None` where none is loaded on demand.
    pub(crate) pending_loads: Option<Arc<PendingLoads>>,
    /// What knows which models run in a process of their own.
    pub(crate) isolation: Option<Arc<Isolation>>,
    /// What the cluster adds to the repository, and where the loader is told that it has changed.
    pub(crate) cluster: Arc<ArcSwap<ClusterModels>>,
    pub(crate) cluster_changed: Sender<()>,
    /// New versions that prove themselves.
    pub(crate) rollouts: Arc<Rollouts>,
}

impl Drop for NodeState {
    /// Lets the threads end. The loader may be who does this, when it hands calls on: nothing is waited for.
    fn drop(&mut self) {
        let serving = self.loaded_models.serving();
        serving.iter().filter_map(|model| model.generator.as_ref()).for_each(Generator::close);
        self.loaded_models.close();
        if let Some(pending_loads) = &self.pending_loads {
            pending_loads.close();
        }
    }
}

/// The end of the node's threads.
pub(crate) struct NodeThreads(pub(crate) ThreadsEnded);

impl Drop for NodeThreads {
    /// Waits for the loader and the workers: ONNX Runtime must not be at work when the process takes it down.
    fn drop(&mut self) {
        if !self.0.within(END_WAIT_MAX) {
            warn!("a model is still running while the node shuts down");
        }
    }
}

/// An inference whose model is known, wherever it comes from.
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

/// A call that fits its model, before it has a place.
struct CheckedCall {
    request: Request,
    step: Option<Step>,
    cache_key: Option<CacheKey>,
    pipeline: Option<Box<PipelineParams>>,
    deadline: Instant,
}

/// What a call that fits its model says for its place.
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
    /// Identifies the versions that serve where none is named: the usual one and its canary. It is equal on nodes with
    /// the same files and settings.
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
        let steps =
            models.iter().flat_map(|model| &model.pipeline).flat_map(|pipeline| &pipeline.stable.steps);
        steps.map(|step| &step.model).chain(&models).map(|model| model.id.clone()).collect()
    }

    /// The versions that may get a call.
    fn candidates(&self, name: &ModelName, version: Option<ModelVersion>) -> Result<Vec<Arc<Model>>, Fault> {
        let (models, rollout) = (&self.node_state.loaded_models, self.node_state.rollouts.running(name));
        let usual = models.find(name, version)?;
        // A call that names its version is never the canary's.
        let canary = rollout
            .filter(|_| version.is_none())
            .and_then(|rollout| models.find(name, Some(rollout.id.version)).ok());
        let canary = canary.filter(|canary| canary.id != usual.id);
        Ok([usual].into_iter().chain(canary).collect())
    }

    /// Forgets the states of all sequences. For a node that was kept from them for a while: their callers were told that
    /// they are lost, and may have begun again elsewhere under the same names.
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
            method::INFER => node_state.infer(call),
            method::GENERATE_TEXT => return node_state.generate(call),
            method::TOKENIZE => return node_state.tokenize(call),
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
            method::MODELS_LOAD => node_state.order(&call.params, call.reply, Order::Load),
            method::MODELS_UNLOAD => node_state.order(&call.params, call.reply, Order::Unload),
            method::MODELS_ROLLOUT => {
                let done =
                    decode_part(&call.params).and_then(|params| node_state.rollouts.carry_out(&params));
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
        self.node_state.watch.look();
        if let Some(pending_loads) = &self.node_state.pending_loads {
            pending_loads.look();
        }
    }
}

impl NodeState {
    /// Every version that is known, with as much of each as fits an answer.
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

    pub(crate) fn infer(&self, mut call: Incoming) {
        // Any client can send the mark, also through a gateway of an earlier release.
        if call.context.is_line() && !(call.peer.role.is_member() && LineParams::is_in(&call.params)) {
            call.context.affinity = None;
        }
        let params = match self.takes_work().and_then(|()| decode_part(&call.params)) {
            Ok(params) => params,
            Err(fault) => return self.refuse(call.reply, &fault),
        };
        match self.find(&params) {
            Ok(model) => self.infer_by_rollout(&model, params, call.into()),
            Err(fault) => self.absent(call, &params, &fault),
        }
    }

    /// A call for whose sake a version was to be loaded, which failed. It goes on where another one serves in its place.
    pub(crate) fn infer_instead(&self, call: Incoming, failed: &VersionId, fault: &Fault) {
        let named = |params: InferParams| params.version.is_some();
        let other = || match self.loaded_models.find(&failed.name, None) {
            Ok(_) => true,
            // The same once more would fail once more.
            Err(_) => self
                .loaded_models
                .on_demand_or_serving(&failed.name, None)
                .is_some_and(|other| other != *failed),
        };
        if decode_part(&call.params).map_or(true, named) || !other() {
            self.refuse(call.reply, fault);
        } else {
            self.infer(call);
        }
    }

    /// The model for a call with tensors.
    pub(crate) fn find(&self, params: &InferParams) -> Result<Arc<Model>, Fault> {
        let model = self.loaded_models.find(&params.model, params.version)?;
        if model.generator.is_some() {
            let text = format!(
                "{} is a language model and takes no tensors: send it a prompt (docs/guides/language-models.md)",
                params.model
            );
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
        Ok(model)
    }

    /// A call of a model that does not serve now.
    fn absent(&self, call: Incoming, params: &InferParams, fault: &Fault) {
        let on_demand = || self.loaded_models.on_demand_or_serving(&params.model, params.version);
        // A model that serves and rejects the call would reject it again.
        let pending_loads = self.pending_loads.as_ref().filter(|_| fault.code != FaultCode::InvalidParams);
        // Between one version's failure and the load of the one before, neither is listed as loadable. The call then
        // waits with those that began the load, or looks again if that has just ended.
        let under_way = || pending_loads.filter(|_| params.version.is_none())?.awaited_version(&params.model);
        let version = || on_demand().or_else(under_way).or_else(on_demand);
        match pending_loads.and_then(|pending_loads| Some((pending_loads, version()?))) {
            Some((pending_loads, id)) => pending_loads.take_in(call, &id, &self.orders),
            None => self.refuse(call.reply, fault),
        }
    }

    /// Answers a call at once where that is possible, else gives it a place and hands it to the model's sessions.
    pub(crate) fn infer_with(&self, model: &Model, mut params: InferParams, call: ModelCall) {
        let ModelCall { caller, context, payload, deadline, arrived, reply } = call;
        let deadline = deadline.unwrap_or_else(|| arrived + CALL_TIME_MAX);
        // Taken out first: it must not be part of the key of the response cache.
        let queued_until =
            queued_until(model, params.parameters.remove(InferParams::QUEUE_TIMEOUT).as_ref(), arrived);
        let checked = match fit(model, params, &context, payload, deadline) {
            Ok(CallCheck::Known(outputs)) => return self.answer_again(model, &outputs, arrived, reply),
            Ok(CallCheck::New(checked)) => checked,
            Err(fault) => return self.refuse(reply, &fault),
        };
        let is_line = context.is_line();
        let terms =
            CallTerms { caller, arrived, deadline, queued_until, priority: context.priority, is_line };
        let permit = match self.admit(model, terms) {
            Ok(permit) => permit,
            Err(fault) => {
                model.counters.rejected();
                return self.refuse(reply, &fault);
            }
        };
        let meta = meta(model, &checked, terms);
        let CheckedCall { request, step, cache_key, pipeline, deadline } = checked;
        let late = Instant::from_std(meta.deadline);
        let job = QueuedRequest { request, step, cache_key, pipeline, arrived, deadline, reply, permit };
        let waiting = WaitingRequest { job, meta };
        let pushed = if is_line { model.push_step(waiting) } else { model.push(waiting) };
        match pushed {
            Ok(()) => self.watch.by(late),
            Err(job) => {
                let text = format!("{} lost its sessions; see the node's log", model.id.name);
                self.refuse(job.reply, &Fault::new(FaultCode::ModelUnavailable, text));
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
        let admission = AdmissionRequest { remaining, queue_timeout, priority, caller };
        if is_line {
            let permit = self.queue.admit_line(&model.queue, admission, now);
            return permit.map_err(|rejection| busy(&model.id.name, rejection, admission));
        }
        let admit = || self.queue.admit(&model.queue, admission, now);
        let permit = admit().or_else(|rejection| match self.clear_abandoned(now) {
            0 => Err(rejection),
            _ => admit(),
        });
        let permit = permit.or_else(|rejection| {
            if self.make_way(model, rejection, admission, now) { admit() } else { Err(rejection) }
        });
        permit.map_err(|rejection| busy(&model.id.name, rejection, admission))
    }

    /// Makes room for a call that has a better right to a place than one that waits: that one is sent away.
    fn make_way(
        &self,
        model: &Model,
        rejection: Rejection,
        admission: AdmissionRequest,
        now: Instant,
    ) -> bool {
        let full = match rejection {
            Rejection::Full { .. } => true,
            Rejection::ModelFull { .. } => false,
            // Those before it are before it by right.
            Rejection::TooLate { .. } => return false,
        };
        self.queue.shed_filters(&model.queue, admission, full).any(|filter| self.watch.shed(&filter, now))
    }

    /// Makes room: callers that went away must not keep others out until the watch comes to their calls.
    fn clear_abandoned(&self, now: Instant) -> usize {
        let mut cleared = self.cleared.lock().unwrap_or_else(PoisonError::into_inner);
        if cleared.is_some_and(|last| now < last + CLEAR_PAUSE) {
            return 0;
        }
        *cleared = Some(now);
        self.watch.sweep(now)
    }

    /// Gives the answer that the cache has.
    fn answer_again(&self, model: &Model, outputs: &[Tensor], arrived: Instant, reply: Reply) {
        let (outputs, parameters) = crate::reply::response_parts(outputs, model.execution.as_ref());
        let (outputs, payload) = join_tensors(outputs);
        let result =
            InferResult { model: model.id.name.clone(), version: model.id.version, outputs, parameters };
        model.counters.succeeded_at_once(arrived.elapsed(), now_ms());
        reply.answer(result, self.report(), payload);
    }

    /// A refusal carries the load too, so that the caller need not ask a full node again.
    pub(crate) fn refuse(&self, reply: impl Into<Reply>, fault: &Fault) {
        reply.into().fail(fault, Some(&self.report()));
    }

    /// The report of a call for which nothing was run, or that failed.
    pub(crate) fn report(&self) -> RunReport {
        RunReport { node: self.node, load: self.load(), queue_us: 0, run_us: 0, attempts: 1, batch: 1 }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    pub(crate) fn takes_work(&self) -> Result<(), Fault> {
        if self.is_draining() { Err(draining()) } else { Ok(()) }
    }

    fn order(&self, params: &[u8], reply: Responder, order: fn(ModelParams, Responder) -> Order) {
        let params = match self.takes_work().and_then(|()| decode_part(params)) {
            Ok(params) => params,
            Err(fault) => return reply.fail(&fault, None),
        };
        if let Err(refused) = self.orders.try_send(order(params, reply)) {
            let fault = match refused {
                TrySendError::Full(_) => {
                    Fault::new(FaultCode::Busy, "too many models wait to be loaded or unloaded")
                        .retry_after_ms(ORDER_RETRY_MS)
                }
                TrySendError::Disconnected(_) => {
                    Fault::new(FaultCode::Internal, "the model loader has stopped; see the node's log")
                }
            };
            let (Order::Load(_, reply) | Order::Unload(_, reply)) = refused.into_inner() else { return };
            reply.fail(&fault, None);
        }
    }

    fn health(&self) -> Health {
        let reason = match (self.takes_work(), self.loaded_models.is_scanned()) {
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
            // Each text has a place of its own beside those of the queue.
            limit: if load.limit == 0 { 0 } else { load.limit.saturating_add(texts) },
            ..load
        }
    }
}

/// Why a node that is leaving takes no call.
pub(crate) fn draining() -> Fault {
    Fault::new(FaultCode::Draining, "this node is shutting down and accepts no new requests")
}

/// What became of a look at a call.
enum CallCheck {
    /// The cache has its answer.
    Known(Vec<Tensor>),
    New(CheckedCall),
}

/// Looks whether a call fits its model, and whether its answer is known.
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
    // What belongs to a sequence has another answer each time.
    if let Some(cache) = model.cache.as_ref().filter(|_| step.is_none()) {
        let begun = Instant::now();
        if let Some(key) = cache.key(&params, &given) {
            if let Some(outputs) = cache.get(&key) {
                model.counters.looked_up(true, begun.elapsed());
                return Ok(CallCheck::Known(outputs));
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
    // What does not fit was never accepted, and so not looked for.
    if let Some((_, took)) = miss {
        model.counters.looked_up(false, took);
    }
    let cache_key = miss.map(|(key, _)| key);
    Ok(CallCheck::New(CheckedCall { request, step, cache_key, pipeline, deadline }))
}

/// Until when a call may wait, where its model or its caller says so.
fn queued_until(model: &Model, asked: Option<&Parameter>, arrived: Instant) -> Option<Instant> {
    let asked = match asked {
        Some(Parameter::Integer(micros)) => u64::try_from(*micros).ok().map(Duration::from_micros),
        _ => None,
    };
    let longest = model.settings.queue.timeout.map(|longest| longest.0).into_iter().chain(asked).min()?;
    // One that is too long for the clock is none.
    arrived.checked_add(longest)
}

/// What of a call matters for its place among those that wait.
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
