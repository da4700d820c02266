//! One loaded version of a model: its signature, its waiting calls, and a thread per session.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    thread,
    time::Duration,
};

use crossbeam_channel::TrySendError;
use lineside_node_generation::Generator;
use lineside_node_repository::{Signature, VersionId, settings::Settings};
use lineside_node_runtime::backend::{Options, STACK_BYTES, Session, providers::shares_cores};
use lineside_node_runtime::{run_budget::RunBudget, snapshot::Snapshot};
use lineside_node_tasks::Tasks;
use lineside_wire::{CallPriority, EngineInfo, ExecutionInfo, NodeId, fingerprint};

use crate::{
    batcher::{BatchRules, WaitingRequest},
    cache::ResponseCache,
    cancellation::{Canceller, Slot, WatchedVersion},
    elastic::{Cores, Elasticity, Instances},
    pipeline::BoundPipeline,
    queue::ModelQueue,
    request::QueuedRequest,
    scheduler::{RequestSender, Scheduler},
    sequence::Sequences,
    statistics::{Counters, ModelUsage},
    thread_guard::{ThreadGuard, ThreadsEnded},
    warm_up::WarmUp,
    worker::{OnSessionLost, ReopenSession, Worker, WorkerResources},
};

/// A serving version. When it is dropped, its workers drain the queue and exit.
pub(crate) struct Model {
    pub(crate) id: VersionId,
    /// Distinguishes two loads of one version.
    pub(crate) serial: u64,
    /// The inputs and outputs that callers see, without sequence state.
    pub(crate) signature: Arc<Signature>,
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) queue: Arc<ModelQueue>,
    pub(crate) sequences: Option<Arc<Sequences>>,
    pub(crate) cache: Option<Arc<ResponseCache>>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) info: EngineInfo,
    /// `None` for a pipeline.
    pub(crate) execution: Option<ExecutionInfo>,
    /// The number of slots: sessions, or concurrent generations of a language model.
    pub(crate) sessions: usize,
    /// `Some` for a language model.
    pub(crate) generator: Option<Generator>,
    /// `Some` for a pipeline.
    pub(crate) pipeline: Option<Arc<BoundPipeline>>,
    /// `None` if the version cannot run on synthetic inputs.
    pub(crate) warm_up: Option<Arc<WarmUp>>,
    /// The number of cores that an inspection with this version reserves.
    pub(crate) line_cores: usize,
    cores: Arc<Cores>,
    slots: Vec<Weak<Slot>>,
    fingerprint: OnceLock<String>,
    jobs: RequestSender,
    /// Dropped with the last worker.
    scheduler: Weak<Scheduler>,
    ended: ThreadsEnded,
}

/// The node's resources that the workers of a version use.
pub(crate) struct WorkerContext {
    pub(crate) node: NodeId,
    /// Distinguishes two loads of one version.
    pub(crate) serial: u64,
    pub(crate) counters: Arc<Counters>,
    /// The node's queue limit, which no version can exceed.
    pub(crate) queue_max: usize,
    pub(crate) canceller: Arc<Canceller>,
    pub(crate) cores: Arc<Cores>,
    pub(crate) run_budget: Arc<RunBudget>,
    /// Held by every worker, so that the node's shutdown waits for them.
    pub(crate) alive: ThreadGuard,
    /// Opens the model again after a panic.
    pub(crate) reopen: Arc<ReopenSession>,
    /// Called with the reason when a session is permanently lost.
    pub(crate) lost: Arc<OnSessionLost>,
}

impl Model {
    pub(crate) fn usage(&self) -> ModelUsage {
        let busy = self.slots.iter().filter_map(Weak::upgrade).map(|slot| slot.busy());
        self.counters.usage(&self.id, busy.sum())
    }

    /// Starts a thread for each session.
    ///
    /// # Errors
    /// A thread cannot be spawned. The threads already started exit.
    pub(crate) fn start(id: VersionId, ready: ReadyVersion, context: &WorkerContext) -> io::Result<Self> {
        let count = ready.sessions.len();
        let queue = Arc::new(model_queue(&ready, context.queue_max));
        let visible = ready.sequences.as_ref().map(|sequences| sequences.visible(&ready.signature));
        let visible = visible.unwrap_or(ready.signature);
        let tasks = Arc::new(ready.tasks);
        let sequences = ready.sequences.map(Arc::new);
        let cache = ready.cache.map(Arc::new);
        // Capacity for every permit: the queued calls, and those that have just reserved an idle session.
        let (jobs, scheduler) = Scheduler::new(ready.rules, context.queue_max + count);
        let scheduler = Arc::new(scheduler);
        let (alive, ended) = ThreadsEnded::pair();
        if let Some(generator) = &ready.generator {
            generator.hold([alive.clone(), context.alive.clone()]);
        }
        let own_slots: Vec<_> =
            ready.sessions.iter().map(|session| Arc::new(Slot::new(session.stopper()))).collect();
        let slots = Vec::from_iter(own_slots.iter().map(Arc::downgrade));
        let compute = (ready.info.threads, shares_cores(&ready.info.provider, &ready.settings.execution));
        let execution = ExecutionInfo::of(&ready.info);
        let cores = Arc::clone(&context.cores);
        let instances = Arc::new(Instances::new(
            ready.sessions,
            ready.elasticity,
            compute,
            cores,
            Arc::clone(&context.run_budget),
        ));
        for (number, slot) in own_slots.into_iter().enumerate() {
            let resources = WorkerResources {
                id: id.clone(),
                node: context.node,
                execution: execution.clone(),
                slot,
                instances: Arc::clone(&instances),
                tasks: Arc::clone(&tasks),
                sequences: sequences.clone(),
                cache: cache.clone(),
                counters: Arc::clone(&context.counters),
                queue: Arc::clone(&queue),
                scheduler: Arc::clone(&scheduler),
                canceller: Arc::clone(&context.canceller),
            };
            let worker = Worker {
                number,
                resources,
                reopen: Arc::clone(&context.reopen),
                lost: Arc::clone(&context.lost),
                _alive: (alive.clone(), context.alive.clone()),
            };
            let pipeline = ready.pipeline.clone();
            thread::Builder::new()
                .name(format!("lineside-{}-{number}", id.name))
                .stack_size(STACK_BYTES)
                .spawn(move || match pipeline {
                    Some(pipeline) => worker.coordinate(pipeline),
                    None => worker.run(),
                })?;
        }
        context.counters.set_memory(ready.info.memory_bytes);
        context.canceller.add(WatchedVersion {
            node: context.node,
            name: id.name.clone(),
            counters: Arc::clone(&context.counters),
            queue: Arc::clone(&queue),
            scheduler: Arc::downgrade(&scheduler),
            slots: slots.clone(),
            sequences: sequences.as_ref().map(Arc::downgrade),
        });
        let warm_up =
            ready.warm_up_time.map(|took| Arc::new(WarmUp::new(ready.settings.warmup.clone(), took)));
        Ok(Self {
            id,
            slots,
            warm_up,
            serial: context.serial,
            signature: Arc::new(visible),
            tasks,
            counters: Arc::clone(&context.counters),
            queue,
            sequences,
            cache,
            settings: Arc::new(ready.settings),
            info: ready.info,
            execution,
            sessions: ready.generator.as_ref().map_or(count, |generator| generator.info().slots),
            generator: ready.generator,
            pipeline: ready.pipeline,
            line_cores: instances.line_cores(),
            cores: Arc::clone(&context.cores),
            fingerprint: OnceLock::new(),
            jobs,
            scheduler: Arc::downgrade(&scheduler),
            ended,
        })
    }

    /// Identifies the files and settings as loaded, including those of a pipeline's steps, but not the version numbers.
    pub(crate) fn fingerprint(&self) -> &str {
        self.fingerprint.get_or_init(|| {
            let identity = self.tasks.identity(&self.settings);
            let mut parts = vec![self.info.sha256.as_str(), identity.as_str()];
            for task in &self.info.tasks {
                // The identity omits settings from other files, such as the labels.
                let read = task
                    .settings
                    .iter()
                    .filter(|it| !["default", "model.toml"].contains(&it.origin.as_str()));
                parts.extend(read.map(|it| it.value.as_str()));
                parts.extend(task.output.iter().map(|output| output.labels_hash.as_str()));
            }
            let steps = self.pipeline.iter().flat_map(|pipeline| &pipeline.stable.steps);
            parts.extend(steps.map(|step| step.model.fingerprint()));
            fingerprint(parts)
        })
    }

    /// Queues a call for the workers. Its permit guarantees capacity, so this fails only if no worker is left.
    pub(crate) fn push(&self, job: WaitingRequest<QueuedRequest>) -> Result<(), Box<QueuedRequest>> {
        self.jobs.try_send(job).map_err(|error| match error {
            TrySendError::Full(waiting) | TrySendError::Disconnected(waiting) => Box::new(waiting.job),
        })
    }

    /// Queues a pipeline step or an inspection, regardless of capacity. May block on the batcher's lock.
    pub(crate) fn push_step(&self, job: WaitingRequest<QueuedRequest>) -> Result<(), Box<QueuedRequest>> {
        let Some(scheduler) = self.scheduler.upgrade() else { return Err(Box::new(job.job)) };
        let is_line = job.meta.is_line;
        scheduler.push(job);
        if is_line {
            // Paused requests may hold every session.
            self.cores.line().wake();
        }
        Ok(())
    }

    /// Counts the queued calls that would run before a new one with this priority and deadline.
    pub(crate) fn count_ahead(&self, priority: CallPriority, deadline: tokio::time::Instant) -> usize {
        self.scheduler.upgrade().map_or(0, |scheduler| scheduler.count_ahead(priority, deadline))
    }

    /// Whether it has calls, or its settings keep it loaded.
    pub(crate) fn is_needed(&self) -> bool {
        let generates = self.generator.as_ref().is_some_and(|generator| !generator.is_idle());
        generates || !self.queue.is_idle() || self.settings.keep_loaded == Some(true)
    }

    /// Returns its own version, and those of a pipeline's steps.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &VersionId> {
        let steps = self.pipeline.iter().flat_map(|pipeline| &pipeline.stable.steps);
        steps.map(|step| &step.model.id).chain([&self.id])
    }

    /// Returns a handle to wait for the workers to exit after this version is dropped.
    pub(crate) fn ended(&self) -> ThreadsEnded {
        self.ended.clone()
    }
}

fn model_queue(ready: &ReadyVersion, queue_max: usize) -> ModelQueue {
    let own = ready.settings.queue.max.map(|max| usize::try_from(max).unwrap_or(usize::MAX));
    let queue =
        ModelQueue::new(ready.sessions.len(), own.unwrap_or(queue_max).min(queue_max), ready.rules.clone());
    // Until the first call, the run time measured at load is the best estimate.
    ready.run_time.into_iter().for_each(|took| queue.record_run(took));
    queue
}

/// A version that is ready to serve.
pub(crate) struct ReadyVersion {
    pub(crate) sessions: Vec<Box<dyn Session>>,
    pub(crate) elasticity: Elasticity,
    pub(crate) signature: Signature,
    pub(crate) settings: Settings,
    pub(crate) tasks: Tasks,
    pub(crate) sequences: Option<Sequences>,
    pub(crate) cache: Option<ResponseCache>,
    pub(crate) rules: BatchRules,
    pub(crate) info: EngineInfo,
    /// The run time for one row, if measured.
    pub(crate) run_time: Option<Duration>,
    /// The run time for the warm-up input on the idle node, if measured.
    pub(crate) warm_up_time: Option<Duration>,
    /// The options for reopening a session.
    pub(crate) options: Options,
    /// The snapshot that the sessions were opened from, and the graph in it.
    pub(crate) snapshot: Option<(Snapshot, PathBuf)>,
    /// Replaces the sessions for a language model.
    pub(crate) generator: Option<Generator>,
    pub(crate) pipeline: Option<Arc<BoundPipeline>>,
    /// Reopens a session that the engine does not provide.
    pub(crate) reopen: Option<Arc<ReopenSession>>,
}
