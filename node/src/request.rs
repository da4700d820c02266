//! A request in a model's queue, with its metadata for the batcher.

use std::{sync::Arc, time::Duration};

use lineside_node_runtime::run_budget::Claim;
use lineside_node_tasks::Request;
use lineside_wire::InferParams;
use tokio::time::Instant;

use crate::{cache::CacheKey, queue::Permit, reply::Reply, sequence::Step, tensor_batch, warm_up::WarmUp};

/// An admitted request that waits for a session. If it is dropped without a response, its caller gets an error.
pub(crate) struct QueuedRequest {
    pub(crate) request: Request,
    /// The request's step in its sequence, for a stateful model.
    pub(crate) step: Option<Step>,
    /// The key to cache the response under.
    pub(crate) cache_key: Option<CacheKey>,
    /// `Some` for a request to a pipeline.
    pub(crate) pipeline: Option<Box<PipelineParams>>,
    /// `Some` for a probe, which has no inputs of its own.
    pub(crate) warm_up: Option<Arc<WarmUp>>,
    pub(crate) arrived: Instant,
    pub(crate) deadline: Instant,
    pub(crate) memory: Claim,
    pub(crate) reply: Reply,
    /// Declared last, so that it is released after the response: an idle node has responded to every call.
    pub(crate) permit: Permit,
}

/// The parameters of a pipeline request, other than its tensors.
pub(crate) struct PipelineParams {
    pub(crate) params: InferParams,
    /// Whether an earlier attempt failed. Retries are not routed to canaries.
    pub(crate) is_retry: bool,
}

/// The timeout of a call without a deadline, so that nothing waits for ever.
pub(crate) const CALL_TIME_MAX: Duration = Duration::from_secs(60);

pub(crate) const fn rows(request: &Request) -> u64 {
    match request {
        Request::Tensors { rows, .. } => *rows,
        Request::Task(_) => 1,
    }
}

/// Returns the shape that the requests of a batch must share, or `None` for a task request.
pub(crate) fn shape(request: &Request, rows_max: u32) -> Option<Arc<[u64]>> {
    let Request::Tensors { fitting, .. } = request else { return None };
    tensor_batch::row_shape(&fitting.inputs, u64::from(rows_max))
}
