//! The thread that owns a session: takes calls up, runs them, answers them.
//!
//! One call runs with its inputs as they were received. Several run together ([`Work::together`]); when that fails, each
//! runs alone, so that an error meets only its cause. A run is stopped on the way when nobody waits for it any more.

mod coordinator;
mod joint_run;
mod work;

use std::sync::Arc;

use lineside_node_repository::VersionId;
use lineside_node_runtime::{
    backend::{OpenError, Session, guarded},
    threads::yield_to_the_network,
};
use lineside_node_tasks::Tasks;
use lineside_wire::{Fault, FaultCode, NodeId};
use tokio::time::Instant;
use tracing::{error, warn};

use self::{joint_run::JointRun, work::Work};
use crate::{
    batcher::WaitingRequest,
    cache::ResponseCache,
    cancellation::{Canceller, Slot},
    elastic::{Instances, LockedSession},
    queue::{ModelQueue, Permit},
    request::QueuedRequest,
    scheduler::Scheduler,
    sequence::Sequences,
    statistics::Counters,
    thread_guard::ThreadGuard,
};

/// The thread that owns one session, and runs requests on it.
pub(crate) struct Worker {
    /// Which of the version's sessions is its own.
    pub(crate) number: usize,
    pub(crate) post: Post,
    pub(crate) reopen: Arc<ReopenSession>,
    pub(crate) lost: Arc<OnSessionLost>,
    /// Of the version, whose unload waits for its workers, and of the node. Last, so that the session is freed before.
    pub(crate) _alive: (ThreadGuard, ThreadGuard),
}

/// What a worker serves with.
pub(crate) struct Post {
    pub(crate) id: VersionId,
    pub(crate) node: NodeId,
    pub(crate) execution: Option<lineside_wire::ExecutionInfo>,
    /// Where a run can be stopped.
    pub(crate) slot: Arc<Slot>,
    pub(crate) instances: Arc<Instances>,
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) sequences: Option<Arc<Sequences>>,
    pub(crate) cache: Option<Arc<ResponseCache>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) queue: Arc<ModelQueue>,
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) watch: Arc<Canceller>,
}

impl Worker {
    /// Serves until the version is dropped and nobody waits, or the session is lost for good.
    pub(crate) fn run(self) {
        yield_to_the_network();

        while let Some(batch) = self.post.scheduler.next() {
            // A request of a sequence runs alone.
            let sequence = batch.first().and_then(|first| first.meta.sequence.clone());
            let (mut own, is_broken) = match self.post.instances.of_worker(self.number).claim() {
                Ok(own) => (own, false),
                Err(broken) => (broken, true),
            };
            // Whatever fails here: the scheduler must hear of the sequence's end, and the session must not be lost unsaid.
            let served = guarded(|| self.serve(&mut own, is_broken, batch))
                .unwrap_or_else(|panic| self.renew(&mut own, &panic));
            if let Some(sequence) = sequence {
                self.post.scheduler.advance_sequence(&sequence);
            }
            own.count_memory();
            if let Err(reason) = served {
                let VersionId { name, version } = &self.post.id;
                warn!(model = %name, %version, reason, "a session is lost");
                return (self.lost)(&format!(
                    "a session panicked and could not be opened again: {reason}; load the model again"
                ));
            }
        }
    }

    /// Runs and answers what was taken up together.
    ///
    /// # Errors
    /// The session is lost, with the reason. Everybody has been answered.
    fn serve(
        &self,
        own: &mut LockedSession,
        is_broken: bool,
        batch: Vec<WaitingRequest<QueuedRequest>>,
    ) -> Result<(), String> {
        let taken = Instant::now();
        let work = Work { post: &self.post, taken };
        let mut jobs = work.wanted(batch);
        if is_broken && let Err(reason) = self.renew(own, "while another worker was using the session") {
            self.reject(jobs, taken);
            return Err(reason);
        }
        if jobs.len() > 1 {
            match work.together(own.session.as_mut(), jobs) {
                JointRun::Answered => return Ok(()),
                JointRun::Panicked(panic) => return self.renew(own, &panic),
                JointRun::Apart(apart) => jobs = apart,
            }
        }
        let mut jobs = jobs.into_iter();
        while let Some(mut job) = jobs.next() {
            let work = Work { post: &self.post, taken };
            Permit::start_batch([&mut job.permit], taken);
            let Err(panic) = work.alone(own.session.as_mut(), job) else { continue };
            if let Err(reason) = self.renew(own, &panic) {
                self.reject(jobs, taken);
                return Err(reason);
            }
        }
        Ok(())
    }

    /// Answers the calls that a lost session was to run.
    fn reject(&self, jobs: impl IntoIterator<Item = QueuedRequest>, taken: Instant) {
        let text = format!("{} lost its session; see the node's log", self.post.id.name);
        let fault = Fault::new(FaultCode::ModelUnavailable, text);
        let work = Work { post: &self.post, taken };
        jobs.into_iter().for_each(|job| work.turn_away(job, &fault));
    }

    /// Replaces a session that panicked: what it left behind is not to be trusted.
    fn renew(&self, own: &mut LockedSession, panic: &str) -> Result<(), String> {
        let VersionId { name, version } = &self.post.id;
        error!(model = %name, %version, panic, "the backend panicked");
        let opened = guarded(|| (self.reopen)())?;
        let old = std::mem::replace(&mut own.session, opened.map_err(|error| error.to_string())?);
        self.post.slot.renew(own.session.stopper());
        guarded(|| drop(old))
    }
}

pub(crate) type ReopenSession = dyn Fn() -> Result<Box<dyn Session>, OpenError> + Send + Sync;

pub(crate) type OnSessionLost = dyn Fn(&str) + Send + Sync;
