//! Runs a probe on a worker.

use lineside_node_runtime::{
    backend::{Panic, Session, guarded},
    measure,
};
use tokio::time::Instant;

use super::{
    WorkerResources,
    work::{Work, running},
};
use crate::{
    elastic::ElasticSession,
    reply::Reply,
    request::QueuedRequest,
    warm_up::{WarmUp, respond},
};

impl Work<'_> {
    /// Times a warm-up run under the same conditions as a request, and responds.
    ///
    /// # Errors
    /// Returns the message if the engine panicked. The probe has had a response.
    pub(super) fn run_probe(
        self,
        session: &mut dyn Session,
        mut job: QueuedRequest,
        warm_up: &WarmUp,
    ) -> Result<(), Panic> {
        let WorkerResources { slot, canceller, instances, queue, .. } = self.resources;
        slot.begin([running(&job)]);
        canceller.wake_by(job.deadline);
        let mut session = ElasticSession::new(session, instances, slot, queue, &job.memory, false);
        let paused_before = session.paused();
        let outcome = guarded(|| measure::time_warm_run(&mut session, &warm_up.settings));
        let is_stopped = slot.end();
        let paused = session.paused().saturating_sub(paused_before);
        drop(session);
        let took = match &outcome {
            Ok(Ok(took)) => Some(took.saturating_sub(paused)),
            // The run would have taken at least this long.
            Ok(Err(_)) if is_stopped => Some(self.taken.elapsed()),
            Ok(Err(_)) | Err(_) => None,
        };
        took.into_iter().for_each(|took| warm_up.record(took, Instant::now()));
        job.permit.finish();
        if let Reply::Peer(reply) = job.reply {
            respond(reply, took);
        }
        outcome.map(drop)
    }
}
