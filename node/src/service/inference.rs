//! Validates an inference against its model, and responds from the cache or queues it.

use std::time::Duration;

use lineside_mesh::Incoming;
use lineside_node_runtime::run_budget::Claim;
use lineside_node_tasks::Request;
use lineside_wire::{
    CallContext, Fault, FaultCode, InferParams, InferResult, Parameter, PayloadBuilder, Tensor, join_tensors,
    split_pieces,
};
use tokio::time::Instant;

use crate::{
    batcher::{RequestMeta, WaitingRequest},
    cache::CacheKey,
    model::Model,
    queue::Caller,
    reply::Reply,
    request::{CALL_TIME_MAX, PipelineParams, QueuedRequest, rows, shape},
    sequence::Step,
    statistics::now_ms,
};

use super::{NodeState, admission::CallTerms};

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

impl NodeState {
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
            CallTerms { caller, arrived, deadline, queued_until, priority: context.priorities(), is_line };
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
            memory: Claim::default(),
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

    fn respond_from_cache(&self, model: &Model, outputs: &[Tensor], arrived: Instant, reply: Reply) {
        let (outputs, parameters) = crate::reply::response_parts(outputs, model.execution.as_ref());
        let (outputs, payload) = join_tensors(outputs);
        let result =
            InferResult { model: model.id.name.clone(), version: model.id.version, outputs, parameters };
        model.counters.succeeded_at_once(arrived.elapsed(), now_ms());
        reply.answer(result, self.report(), payload);
    }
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
