//! The thread that owns a session: dequeues calls, runs them and responds.
//!
//! A single call runs on its inputs as received. Several run as a batch ([`Work::run_batch`]). If that fails, each runs
//! alone, so that an error affects only the call that caused it. A run is aborted once all its calls are cancelled or
//! expired.

mod coordinator;
mod joint_run;
mod probe;
mod work;

use std::sync::Arc;

use lineside_node_repository::{LoadError, VersionId};
use lineside_node_runtime::backend::{OpenError, Session, guarded};
use lineside_node_tasks::Tasks;
use lineside_wire::{CallPriority, Fault, FaultCode, NodeId};
use tokio::time::Instant;
use tracing::{error, warn};

use self::{joint_run::BatchOutcome, work::Work};
use crate::{
    batcher::{RequestMeta, WaitingRequest},
    cache::ResponseCache,
    cancellation::{Canceller, Slot},
    elastic::Instances,
    queue::{ModelQueue, Permit},
    request::QueuedRequest,
    scheduler::Scheduler,
    sequence::Sequences,
    statistics::Counters,
    thread_guard::ThreadGuard,
};

/// The thread that owns one session, and runs requests on it.
pub(crate) struct Worker {
    /// The index of the worker's session.
    pub(crate) number: usize,
    pub(crate) resources: WorkerResources,
    pub(crate) reopen: Arc<ReopenSession>,
    pub(crate) lost: Arc<OnSessionLost>,
    /// The guards that the version's unload and the node's shutdown wait for. Declared last, so that the session is
    /// freed first.
    pub(crate) _alive: (ThreadGuard, ThreadGuard),
}

/// The resources that a worker uses to serve requests.
pub(crate) struct WorkerResources {
    pub(crate) id: VersionId,
    pub(crate) node: NodeId,
    pub(crate) execution: Option<lineside_wire::ExecutionInfo>,
    /// Lets the canceller abort the worker's run.
    pub(crate) slot: Arc<Slot>,
    pub(crate) instances: Arc<Instances>,
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) sequences: Option<Arc<Sequences>>,
    pub(crate) cache: Option<Arc<ResponseCache>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) queue: Arc<ModelQueue>,
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) canceller: Arc<Canceller>,
}

impl WorkerResources {
    /// Parks a call whose run was contended. It runs again from the start once its claim is granted.
    fn await_memory(&self, job: QueuedRequest, priority: CallPriority) {
        let now = Instant::now();
        // The other half of the time is for the run, here or on another node.
        let until = now + job.deadline.saturating_duration_since(now) / 2;
        let meta = RequestMeta {
            rows: 1,
            shape: None,
            priority,
            is_line: job.permit.is_line(),
            arrived: job.arrived.into_std(),
            deadline: until.into_std(),
            sequence: job.step.as_ref().and_then(|step| step.id.clone()),
        };
        self.scheduler.park(WaitingRequest { job, meta }, |job| job.memory.try_grant());
        self.canceller.wake_by(until);
    }
}

impl Worker {
    /// Serves until the version is dropped and its queue is drained, or the session is permanently lost.
    pub(crate) fn run(self) {
        self.resources.instances.contention().serve(move || self.serve_next());
    }

    /// Waits for a batch and serves it. Returns whether more may follow.
    fn serve_next(&self) -> bool {
        let Some(batch) = self.resources.scheduler.next() else { return false };
        // A request of a sequence runs alone.
        let sequence = batch.first().and_then(|first| first.meta.sequence.clone());
        let priority = batch.first().map(|first| first.meta.priority).unwrap_or_default();
        let (mut own, is_broken) = match self.resources.instances.of_worker(self.number).claim() {
            Ok(own) => (own, false),
            Err(broken) => (broken, true),
        };
        // Even after a panic, the sequence must advance and a lost session must be reported.
        let mut parked = Vec::new();
        let served = guarded(|| self.serve(&mut own, is_broken, batch, &mut parked))
            .unwrap_or_else(|panic| self.renew(&mut own, &panic.0));
        if let Some(sequence) = sequence.filter(|_| parked.is_empty()) {
            self.resources.scheduler.advance_sequence(&sequence);
        }
        parked.into_iter().for_each(|job| self.resources.await_memory(job, priority));
        let Err(reason) = served else { return true };
        let VersionId { name, version } = &self.resources.id;
        warn!(model = %name, %version, %reason, "a session is lost");
        (self.lost)(&format!(
            "a session panicked and could not be opened again: {reason}; load the model again"
        ));
        false
    }

    /// Runs a batch and responds to its calls, except those that must wait for memory and go into `parked`.
    ///
    /// # Errors
    /// Returns the reason if the session is lost. Every call has had a response.
    fn serve(
        &self,
        own: &mut Box<dyn Session>,
        is_broken: bool,
        batch: Vec<WaitingRequest<QueuedRequest>>,
        parked: &mut Vec<QueuedRequest>,
    ) -> Result<(), LoadError> {
        let taken = Instant::now();
        let work = Work { resources: &self.resources, taken };
        let mut jobs = work.wanted(batch);
        if is_broken && let Err(reason) = self.renew(own, "while another worker was using the session") {
            self.reject(jobs, taken);
            return Err(reason);
        }
        if jobs.len() > 1 {
            match work.run_batch(own.as_mut(), jobs) {
                BatchOutcome::Completed => return Ok(()),
                BatchOutcome::Panicked(panic) => return self.renew(own, &panic),
                BatchOutcome::RunSingly(apart) => jobs = apart,
            }
        }
        let mut jobs = jobs.into_iter();
        while let Some(mut job) = jobs.next() {
            Permit::start_batch([&mut job.permit], taken);
            let ran = match job.warm_up.take() {
                Some(warm_up) => work.run_probe(own.as_mut(), job, &warm_up),
                None => work.run_single(own.as_mut(), job).map(|contended| parked.extend(contended)),
            };
            let Err(panic) = ran else { continue };
            if let Err(reason) = self.renew(own, &panic.0) {
                self.reject(jobs, taken);
                return Err(reason);
            }
        }
        Ok(())
    }

    /// Fails the calls that a lost session would have run.
    fn reject(&self, jobs: impl IntoIterator<Item = QueuedRequest>, taken: Instant) {
        let text = format!("{} lost its session; see the node's log", self.resources.id.name);
        let fault = Fault::new(FaultCode::ModelUnavailable, text);
        let work = Work { resources: &self.resources, taken };
        jobs.into_iter().for_each(|job| work.reject(job, &fault));
    }

    /// Replaces a session that panicked, since its state cannot be trusted.
    fn renew(&self, own: &mut Box<dyn Session>, panic: &str) -> Result<(), LoadError> {
        let VersionId { name, version } = &self.resources.id;
        error!(model = %name, %version, panic, "the backend panicked");
        let opened = guarded(|| (self.reopen)())?;
        let old = std::mem::replace(own, opened.map_err(LoadError::runtime)?);
        self.resources.slot.renew(own.stopper());
        Ok(guarded(|| drop(old))?)
    }
}

pub(crate) type ReopenSession = dyn Fn() -> Result<Box<dyn Session>, OpenError> + Send + Sync;

pub(crate) type OnSessionLost = dyn Fn(&str) + Send + Sync;
