//! One loaded version of a model: its signature, its waiting calls, and a thread per session.

use std::{
    io,
    sync::{Arc, OnceLock, Weak},
    thread,
    time::Duration,
};

use crossbeam_channel::TrySendError;
use lineside_node_generation::Generator;
use lineside_node_repository::{Signature, VersionId, settings::Settings};
use lineside_node_runtime::backend::{Options, STACK_BYTES, Session, providers::shares_cores};
use lineside_node_tasks::Tasks;
use lineside_wire::{EngineInfo, ExecutionInfo, NodeId, fingerprint};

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
    statistics::Counters,
    thread_guard::{ThreadGuard, ThreadsEnded},
    worker::{OnSessionLost, Post, ReopenSession, Worker},
};

/// A version that serves. When it is dropped, its workers finish what waits and end.
pub(crate) struct Model {
    pub(crate) id: VersionId,
    /// Tells two loads of one version apart.
    pub(crate) serial: u64,
    /// What callers send and get: without the state of sequences.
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
    /// Sessions, which are slots; of a language model, texts at once.
    pub(crate) sessions: usize,
    /// Writes the texts of a language model.
    pub(crate) generator: Option<Generator>,
    /// Its steps, where it is a pipeline.
    pub(crate) pipeline: Option<Arc<BoundPipeline>>,
    /// The cores that an inspection with it keeps from other work.
    pub(crate) line_cores: usize,
    cores: Arc<Cores>,
    fingerprint: OnceLock<String>,
    jobs: RequestSender,
    /// Gone with the last worker.
    scheduler: Weak<Scheduler>,
    ended: ThreadsEnded,
}

/// What the workers of a version need of the node.
pub(crate) struct WorkerContext {
    pub(crate) node: NodeId,
    /// Tells two loads of one version apart.
    pub(crate) serial: u64,
    pub(crate) counters: Arc<Counters>,
    /// Waiting calls of the whole node: no version can have more.
    pub(crate) queue_max: usize,
    pub(crate) watch: Arc<Canceller>,
    pub(crate) cores: Arc<Cores>,
    /// Held by every worker: the node's end waits for them.
    pub(crate) alive: ThreadGuard,
    /// Opens the model again after a panic.
    pub(crate) reopen: Arc<ReopenSession>,
    /// Told, with the reason, when a session is lost for good.
    pub(crate) lost: Arc<OnSessionLost>,
}

impl Model {
    /// Starts a thread for each session.
    ///
    /// # Errors
    /// The system gives no more threads; those that were started end again.
    pub(crate) fn start(id: VersionId, ready: ReadyVersion, context: &WorkerContext) -> io::Result<Self> {
        let count = ready.sessions.len();
        let queue = Arc::new(model_queue(&ready, context.queue_max));
        let visible = ready.sequences.as_ref().map(|sequences| sequences.visible(&ready.signature));
        let visible = visible.unwrap_or(ready.signature);
        let tasks = Arc::new(ready.tasks);
        let sequences = ready.sequences.map(Arc::new);
        let cache = ready.cache.map(Arc::new);
        // Room for all who can have a place: who waits, and who was given an idle session a moment ago.
        let (jobs, scheduler) = Scheduler::new(ready.rules, context.queue_max + count);
        let scheduler = Arc::new(scheduler);
        let (alive, ended) = ThreadsEnded::pair();
        if let Some(generator) = &ready.generator {
            generator.hold([alive.clone(), context.alive.clone()]);
        }
        let own_slots: Vec<_> =
            ready.sessions.iter().map(|session| Arc::new(Slot::new(session.stopper()))).collect();
        let slots = own_slots.iter().map(Arc::downgrade).collect();
        let compute = (ready.info.threads, shares_cores(&ready.info.provider, &ready.settings.execution));
        let execution = ExecutionInfo::of(&ready.info);
        let cores = Arc::clone(&context.cores);
        let instances =
            Arc::new(Instances::new(ready.sessions, ready.elasticity, compute, cores, &context.counters));
        for (number, slot) in own_slots.into_iter().enumerate() {
            let post = Post {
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
                watch: Arc::clone(&context.watch),
            };
            let worker = Worker {
                number,
                post,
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
        context.counters.takes(ready.info.memory_bytes);
        context.watch.add(WatchedVersion {
            node: context.node,
            name: id.name.clone(),
            counters: Arc::clone(&context.counters),
            queue: Arc::clone(&queue),
            scheduler: Arc::downgrade(&scheduler),
            slots,
            sequences: sequences.as_ref().map(Arc::downgrade),
        });
        Ok(Self {
            id,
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

    /// Identifies its files and settings as they were loaded, with those of a pipeline's steps, whatever their versions.
    pub(crate) fn fingerprint(&self) -> &str {
        self.fingerprint.get_or_init(|| {
            let identity = self.tasks.identity(&self.settings);
            let mut parts = vec![self.info.sha256.as_str(), identity.as_str()];
            for task in &self.info.tasks {
                // The identity lacks what other files say, such as the labels.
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

    /// Hands a call to the workers. Its place guarantees the room; it comes back when no worker is left.
    pub(crate) fn push(&self, job: WaitingRequest<QueuedRequest>) -> Result<(), Box<QueuedRequest>> {
        self.jobs.try_send(job).map_err(|error| match error {
            TrySendError::Full(waiting) | TrySendError::Disconnected(waiting) => Box::new(waiting.job),
        })
    }

    /// The same for a pipeline's step or an inspection, for which there is always room. May wait for the batcher's lock.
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

    /// Tells when the workers have ended, once this version is dropped.
    pub(crate) fn ended(&self) -> ThreadsEnded {
        self.ended.clone()
    }
}

/// The places of a version's sessions.
fn model_queue(ready: &ReadyVersion, queue_max: usize) -> ModelQueue {
    let own = ready.settings.queue.max.map(|max| usize::try_from(max).unwrap_or(usize::MAX));
    let queue = ModelQueue::new(ready.sessions.len(), own.unwrap_or(queue_max), ready.rules.clone());
    // Until the first call, what was measured at load is the best guess.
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
    /// How long a run of one row takes, where that was measured.
    pub(crate) run_time: Option<Duration>,
    /// How one session is opened again.
    pub(crate) options: Options,
    /// In the place of sessions, where it is a language model.
    pub(crate) generator: Option<Generator>,
    pub(crate) pipeline: Option<Arc<BoundPipeline>>,
    /// Opens a session again, where that is not the engine's job.
    pub(crate) reopen: Option<Arc<ReopenSession>>,
}
