//! Jobs whose member is off, as the servers with their copies have them.

use std::{collections::BTreeMap, time::Duration};

use lineside_gateway_core::{errors::Rejection, transport::response::HttpResponse};
use lineside_jobs::{
    Elsewhere::{At, Copied, Here},
    Job, JobId, Position, ReplicationSecret, ReplicationStatus, Replicator,
};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::remote;
use crate::{
    JobService,
    document::revision,
    errors::{gone, rejection},
    now,
    request::JobRequest,
    service,
    state::Jobs,
    status_rows::{ReplicaRow, ReplicationRow},
};

/// How often it is looked whether a job has changed that nobody here runs.
const LOOK: Duration = Duration::from_secs(1);

/// Answers for a job whose member does not: whoever has taken it over, or what the servers know of it. `off` is the response
/// where nobody knows more.
pub(super) async fn answer(
    service: &JobService,
    request: &JobRequest,
    id: JobId,
    off: Rejection,
) -> Result<HttpResponse, Rejection> {
    use JobRequest::{Cancel, Get, Output, Retry};
    let is_of_job = matches!(request, Get(..) | Output(_) | Cancel(_) | Retry(_));
    let replicator = service.jobs.as_ref().and_then(|jobs| jobs.replicator.get());
    let Some(replicator) = replicator.filter(|_| is_of_job) else { return Err(off) };
    let begun = Instant::now();
    loop {
        let (job, answer) = match replicator.elsewhere(id).await {
            Ok(Some(Here(id))) => return service.call_local(request, id).await,
            Ok(Some(At(member))) => return remote::pass_on(service, member, request).await,
            Ok(Some(Copied(job, answer))) => (job, answer),
            Ok(None) | Err(_) => return Err(off),
        };
        let has_expired = job.expires_at.is_some_and(|at| at <= now());
        if has_expired || !service.caller.sees(job.owner) {
            return Err(gone());
        }
        match request {
            Output(_) => return service::output(service, &job, answer),
            Cancel(_) if !job.status.is_final() => cancel(replicator, &job).await?,
            // Its member has all that it takes to run it again.
            Retry(_) => return Err(off),
            Get(_, Some(watch)) if begun.elapsed() < watch.timeout && watch.revision == revision(&job) => {
                sleep(LOOK).await;
            }
            _ => return service::document(service, &job, answer.as_ref()),
        }
    }
}

async fn cancel(replicator: &Replicator, job: &Job) -> Result<(), Rejection> {
    replicator.cancel(job).await.map_err(rejection)
}

/// Makes one of the rows that two members have of one job: the one that took it, and the one that has taken it over.
pub(super) fn unite(found: &mut Vec<(Position, Box<RawValue>)>) {
    found.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0;
        if is_same && waits_still(&kept.1) {
            std::mem::swap(next, kept);
        }
        is_same
    });
}

fn waits_still(job: &RawValue) -> bool {
    let fields: BTreeMap<&str, &RawValue> = serde_json::from_str(job.get()).unwrap_or_default();
    fields.get("status").is_some_and(|status| status.get() == "\"starting\"")
}

/// How this gateway finds them. Whoever does not look after the cluster is told nothing: errors name hosts.
pub(super) fn of_here(service: &JobService, jobs: &Jobs) -> Option<ReplicationRow> {
    let status = jobs.engine().filter(|_| service.caller.is_operator())?;
    let ReplicationStatus { servers, is_managed, copies, is_up, replicas, problem } = status;
    let gateway = service.own_name();
    let replicas = replicas.into_iter().map(ReplicaRow::from).collect();
    let secret = jobs.config.load().engine_secret.clone();
    Some(ReplicationRow {
        gateway,
        servers,
        managed: is_managed,
        fingerprint: secret.as_ref().filter(|_| is_managed).map(ReplicationSecret::fingerprint),
        connected: is_up,
        copies,
        replicas,
        error: problem,
    })
}

#[cfg(test)]
mod tests {
    use lineside_jobs::UnixMs;

    use super::*;

    fn row(created_at: UnixMs, status: &str) -> (Position, Box<RawValue>) {
        let job = RawValue::from_string(format!(r#"{{"id":"07-1","status":"{status}"}}"#)).expect("JSON");
        (Position { created_at, number: 1 }, job)
    }

    #[test]
    fn a_job_that_two_members_have_is_listed_once_as_far_as_it_is() {
        let mut found = vec![
            row(3, "starting"),
            row(3, "succeeded"),
            row(2, "failed"),
            row(2, "starting"),
            row(1, "starting"),
        ];
        unite(&mut found);
        let states = found.iter().map(|(position, job)| (position.created_at, waits_still(job)));
        assert_eq!(states.collect::<Vec<_>>(), [(3, false), (2, false), (1, true)]);
    }
}
