//! Runs a request with many texts, documents or rows in chunks, on all nodes that have its model.
//!
//! ```text
//! request ─► split ─► first chunk ─► further chunks, one for each session ─► join ─► reply
//!                     fixes the version, and shows how fast the model is
//! ```
//!
//! Each chunk is a separate call, with its own load balancing and failover. None queues behind another chunk of its
//! request, so a small request gets the next free session. Rate limits, metrics, records and routes see only the whole
//! request.

mod join;
mod split;
#[cfg(test)]
mod tests;

use std::{
    ops::RangeInclusive,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_balancer::{InferCall, Transit};
use lineside_wire::{
    EngineInfo, Executed, Fault, FaultCode, Limits, ModelInfo, ModelState, ModelVersion, RolloutState,
    Standing, Task, TaskInfo,
};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{
    dispatch::{Dispatcher, InferenceError, Inferred, infer_on_cluster, infer_watched},
    errors::has_run,
    flight::Flight,
    transport::body::Reservation,
    worker_pool,
};
use join::{join, renumbered};
use split::{Chunk, Kind, Splitter};

/// Requests of up to this many bytes are never split.
const SMALL_BYTES_MAX: usize = 2 << 10;

/// Maximum number of chunks of one request in flight.
const IN_FLIGHT_MAX: usize = 64;

/// How often a request starts in chunks: once more if its version is replaced or rolled back meanwhile.
const STARTS_MAX: usize = 2;

/// Backoff before a rejected chunk is retried. A longer one would leave a node idle that has capacity again.
const RETRY_PAUSES: RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_secs(1);

/// A node's limit on the response to a table.
const TABLE_BYTES_MAX: usize = 32 << 20;

/// Whether a call may be worth splitting. This check is the only cost to other calls.
#[inline]
pub(crate) fn is_large(call: &InferCall) -> bool {
    call.payload.length() > SMALL_BYTES_MAX
        // A call of a sequence runs at most once.
        && call.context.session.is_none()
        && call.params.inputs.first().is_some_and(|input| match call.params.task {
            Some(Task::Predict) => input.name == Task::DOCUMENT,
            Some(Task::Embed) | None => input.shape.first().is_some_and(|rows| *rows > 1),
        })
}

/// Whether a call of raw tensors may run in chunks, judged without its payload's bytes.
pub(crate) fn may_split(dispatcher: &Dispatcher, call: &InferCall) -> bool {
    let allows = |model: &ModelInfo| may_serve(model, call) && Kind::of(model, None).is_some();
    is_large(call) && split::has_many_rows(call) && dispatcher.cluster.models().iter().any(allows)
}

/// The timeouts of one large request, and whether it has made progress.
pub(crate) struct LargeRequest<'a> {
    transit: &'a Transit,
    /// The deadline until a chunk has finished, so that a stuck model fails as early as for any request.
    deadline: Instant,
    /// The timeout of each later chunk.
    timeout: Duration,
    /// The deadline of the whole request. It equals `deadline` if a timeout was set explicitly.
    latest: Instant,
    is_job: bool,
    has_progress: AtomicBool,
}

impl<'a> LargeRequest<'a> {
    pub(crate) const fn new(
        deadline: Instant,
        timeout: Duration,
        latest: Instant,
        is_job: bool,
        transit: &'a Transit,
    ) -> Self {
        Self { transit, deadline, timeout, latest, is_job, has_progress: AtomicBool::new(false) }
    }

    /// Returns the deadline of a chunk, or of a route's target, that is called now.
    pub(crate) fn deadline(&self) -> Instant {
        if self.is_extended() { (Instant::now() + self.timeout).min(self.latest) } else { self.deadline }
    }

    fn is_extended(&self) -> bool {
        self.deadline < self.latest && self.has_progress.load(Relaxed)
    }

    /// Like [`infer_watched`], but splits the call into chunks if the call and its model allow it.
    pub(crate) async fn infer(
        &self,
        dispatcher: &Dispatcher,
        call: &InferCall,
        slow: Option<(Instant, &AtomicBool)>,
    ) -> Result<Inferred, InferenceError> {
        let Some((splitter, _reservation)) = plan(dispatcher, call).await? else {
            return infer_watched(dispatcher, call, self.transit, slow).await;
        };
        let mut running = pin!(self.run_on_one_version(dispatcher, call, splitter));
        if let Some((at, is_slow)) = slow {
            if let Ok(outcome) = timeout_at(at, running.as_mut()).await {
                return outcome;
            }
            // A request whose deadline moves is in no hurry, so its data need not leave the cluster.
            is_slow.store(!self.is_extended(), Relaxed);
        }
        running.await
    }

    async fn run_on_one_version(
        &self,
        dispatcher: &Dispatcher,
        call: &InferCall,
        mut splitter: Splitter,
    ) -> Result<Inferred, InferenceError> {
        for _ in 0..STARTS_MAX {
            let mut version = None;
            let error = match self.run(dispatcher, call, splitter.clone(), &mut version).await {
                Ok(Some(inferred)) => return Ok(inferred),
                Ok(None) => break,
                Err(error) => error,
            };
            let Some(version) = version.filter(|_| call.params.version.is_none()) else {
                return Err(self.explained(error));
            };
            match (error.fault.code, stable_version(dispatcher, call, version)) {
                // The version is gone, and the nodes choose another.
                (FaultCode::ModelNotFound | FaultCode::ModelUnavailable, _) => {}
                // A node does the same with a whole request that fails on a canary.
                (
                    FaultCode::InferenceFailed | FaultCode::Internal | FaultCode::InvalidParams,
                    Some(stable),
                ) => {
                    splitter.pin(stable);
                }
                _ => return Err(self.explained(error)),
            }
        }
        tracing::debug!(model = %call.params.model, "the chunks of a request do not fit together: it runs whole");
        let whole = InferCall { deadline: self.deadline(), ..call.clone() };
        infer_on_cluster(dispatcher, &whole, self.transit).await.map_err(|error| self.explained(error))
    }

    /// Runs all chunks, and records their version. Returns `None` if the request must run whole.
    async fn run(
        &self,
        dispatcher: &Dispatcher,
        call: &InferCall,
        mut splitter: Splitter,
        version: &mut Option<ModelVersion>,
    ) -> Result<Option<Inferred>, InferenceError> {
        let (begun, kind, ranking) = (Instant::now(), splitter.kind, splitter.ranking);
        let bytes_max =
            if kind == Kind::Table { TABLE_BYTES_MAX } else { Limits::default().payload_bytes_max as usize };
        let (mut running, mut sessions) = (FuturesUnordered::new(), 1_usize);
        let (mut replies, mut bytes, mut room) = (Vec::new(), 0_usize, dispatcher.bodies.reserve(0)?);
        loop {
            while running.len() < sessions
                && let Some(chunk) = splitter.next_chunk(sessions, self.deadline())
            {
                running.push(self.send(dispatcher, chunk));
            }
            let Some(outcome) = running.next().await else { break };
            let (chunk, mut inferred) = outcome?;
            let Some(rows) = splitter.finished(&chunk, &mut inferred.reply) else {
                return Ok(Some(inferred));
            };
            self.has_progress.store(true, Relaxed);
            dispatcher.timeouts.responded(&call.params.model);
            if version.is_none() {
                *version = Some(inferred.reply.result.version);
                splitter.pin(inferred.reply.result.version);
                let known = dispatcher.cluster.sessions(call.params.model.as_str());
                // A job leaves a session to live requests.
                let usable = if self.is_job { known.spare() } else { known.all };
                sessions = usable.clamp(1, IN_FLIGHT_MAX);
            }
            bytes += inferred.reply.payload.len();
            if bytes > bytes_max {
                let text = format!("the response would exceed {bytes_max} bytes: send fewer rows at a time");
                return Err(after_run(Fault::new(FaultCode::LimitExceeded, text)));
            }
            room.join(inferred.room);
            replies.push((rows, inferred.reply));
        }
        // The joined outputs, and their aligned copy.
        room.grow(2 * bytes)
            .map_err(|fault| InferenceError { is_out_of_memory: true, ..after_run(fault) })?;
        let fail = version.and_then(|version| fail_word(dispatcher, call, version));
        let (joined, mut room) =
            worker_pool::run(bytes, move || (join(kind, ranking, fail.as_deref(), replies), room)).await;
        room.shrink(2 * bytes);
        let Some(mut reply) = joined else { return Ok(None) };
        let elapsed_us = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        reply.report.run_us = elapsed_us.saturating_sub(reply.report.queue_us);
        Ok(Some(Inferred { flight: Flight::from(&reply.report), reply, room, summary: None }))
    }

    /// Runs one chunk. All but the first are retried where that saves the work of the others.
    async fn send(&self, dispatcher: &Dispatcher, chunk: Chunk) -> Result<(Chunk, Inferred), InferenceError> {
        let now = Instant::now();
        // Half of the time is left for the run, or for a route's target.
        let until = now + chunk.call.deadline.saturating_duration_since(now).min(self.timeout) / 2;
        let mut was_lost = false;
        loop {
            let outcome = infer_on_cluster(dispatcher, &chunk.call, self.transit).await;
            let mut error = match outcome {
                Ok(inferred) => return Ok((chunk, inferred)),
                Err(error) => error,
            };
            let may_retry = match error.fault.code {
                FaultCode::Busy | FaultCode::Draining | FaultCode::Unreachable => !error.is_out_of_memory,
                // A node that dies with many chunks uses up the pool's retry budget. A chunk that was lost twice may be
                // what kills them.
                FaultCode::Lost => {
                    !std::mem::replace(&mut was_lost, true) && matches!(error.call, Some((_, 1)))
                }
                _ => false,
            };
            let pause = Duration::from_millis(error.fault.retry_after_ms.unwrap_or(0));
            let retry_at = Instant::now() + pause.clamp(*RETRY_PAUSES.start(), *RETRY_PAUSES.end());
            if chunk.rows.start > 0 && may_retry && retry_at < until {
                sleep_until(retry_at).await;
                continue;
            }
            // A table's messages name rows of the whole table.
            let params = &chunk.call.params;
            if params.task.is_some()
                && !lineside_wire::chunks::TableChunk::is_continued(&params.parameters)
                && let Some(message) = renumbered(&error.fault.message, chunk.rows.start)
            {
                error.fault.message = message;
            }
            return Err(error);
        }
    }

    /// Turns the failure of a chunk into that of its request.
    fn explained(&self, mut error: InferenceError) -> InferenceError {
        if self.has_progress.load(Relaxed) && error.fault.executed == Executed::No {
            error.fault.executed = Executed::Maybe;
        }
        if self.is_extended() && self.latest <= Instant::now() {
            error.fault.message.push_str(
                "; its chunks were still finishing at the limit of 10 minutes, or of gateway.deadline_max where \
                 that is set: send fewer rows at a time, or a job (Prefer: respond-async)",
            );
        }
        error
    }
}

/// Returns the splitter for a call, and the memory reserved for its copies; `None` if the call runs whole.
async fn plan(dispatcher: &Dispatcher, call: &InferCall) -> Result<Option<(Splitter, Reservation)>, Fault> {
    let models = dispatcher.cluster.models();
    let serving = models.iter().filter(|model| may_serve(model, call)).max_by_key(|model| model.precedence());
    let Some((model, kind)) = serving.and_then(|model| Some((model, Kind::of(model, call.params.task)?)))
    else {
        return Ok(None);
    };
    let tensor_bytes = model.engine.as_deref().and_then(lineside_wire::chunks::tensor_bytes).unwrap_or(0);
    let tensor_bytes = usize::try_from(tensor_bytes).unwrap_or(usize::MAX);
    // Texts take three copies: parsed, kept for a restart, and re-encoded. Other inputs are forwarded unchanged.
    let parsed_bytes = if matches!(kind, Kind::Classify | Kind::Rerank) { call.payload.length() } else { 0 };
    let (room, whole) = (dispatcher.bodies.reserve(3 * parsed_bytes)?, call.clone());
    let split = move || Splitter::new(whole, kind, tensor_bytes).map(|splitter| (splitter, room));
    let planned = worker_pool::run(parsed_bytes, split).await;
    Ok(planned.filter(|_| replicas_agree(dispatcher, call, kind, &models)))
}

fn may_serve(model: &ModelInfo, call: &InferCall) -> bool {
    model.name == call.params.model
        && model.state == ModelState::Ready
        && call.params.version.is_none_or(|version| version == model.version)
}

/// Whether each node that may get a chunk allows it, and has the same file and settings for its version as the
/// others.
fn replicas_agree(dispatcher: &Dispatcher, call: &InferCall, kind: Kind, models: &[ModelInfo]) -> bool {
    let rows = dispatcher.cluster.members().members;
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let replicas = present.filter_map(|row| row.member.as_ref()).flat_map(|member| &member.models);
    replicas.filter(|replica| may_serve(replica, call)).all(|replica| {
        let engines = replica.engine.as_deref().zip(engine(models, call, replica.version));
        Kind::of(replica, call.params.task) == Some(kind)
            && engines.is_some_and(|(own, listed)| is_same_model(own, listed))
    })
}

fn is_same_model(one: &EngineInfo, other: &EngineInfo) -> bool {
    // A long list of models leaves out the settings.
    let is_same = |(a, b): (&TaskInfo, &TaskInfo)| {
        a.output == b.output && (a.settings == b.settings || a.settings.is_empty() || b.settings.is_empty())
    };
    one.sha256 == other.sha256 && one.tasks.iter().zip(&other.tasks).all(is_same)
}

fn engine<'a>(models: &'a [ModelInfo], call: &InferCall, version: ModelVersion) -> Option<&'a EngineInfo> {
    models.iter().find(|model| model.name == call.params.model && model.version == version)?.engine.as_deref()
}

/// Returns the baseline version if `version` is a canary or was rolled back.
fn stable_version(dispatcher: &Dispatcher, call: &InferCall, version: ModelVersion) -> Option<ModelVersion> {
    let models = dispatcher.cluster.models();
    let rollout = engine(&models, call, version)?.rollout.as_ref()?;
    (rollout.state != RolloutState::Proved).then_some(rollout.from)
}

/// Returns the model's verdict for a table that does not pass.
fn fail_word(dispatcher: &Dispatcher, call: &InferCall, version: ModelVersion) -> Option<String> {
    let models = dispatcher.cluster.models();
    let task = engine(&models, call, version)?.tasks.iter().find(|task| task.section == TaskInfo::TABLE)?;
    task.output.as_ref()?.verdicts.get(1).cloned()
}

fn after_run(fault: Fault) -> InferenceError {
    InferenceError { is_known: true, ..has_run(fault).into() }
}
