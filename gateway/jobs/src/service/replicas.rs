//! Serves the jobs of an offline member from the replication servers.

use std::{collections::BTreeMap, time::Duration};

use lineside_gateway_core::{errors::Rejection, transport::response::HttpResponse};
use lineside_jobs::{
    Elsewhere::{At, Here, Replica},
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

/// The poll interval for changes to a job that does not run locally.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Handles a request about a job whose member does not respond, through the member that took the job over, or from the
/// job's replica. Returns `offline_error` if neither exists.
pub(super) async fn handle(
    service: &JobService,
    request: &JobRequest,
    id: JobId,
    offline_error: Rejection,
) -> Result<HttpResponse, Rejection> {
    use JobRequest::{Cancel, Get, Output, Retry};
    let concerns_job = matches!(request, Get(..) | Output(_) | Cancel(_) | Retry(_));
    let replicator = service.jobs.as_ref().and_then(|jobs| jobs.replicator.get());
    let Some(replicator) = replicator.filter(|_| concerns_job) else { return Err(offline_error) };
    let started_at = Instant::now();
    loop {
        let (job, answer) = match replicator.elsewhere(id).await {
            Ok(Some(Here(id))) => return service.call_local(request, id).await,
            Ok(Some(At(member))) => return remote::forward(service, member, request).await,
            Ok(Some(Replica(job, answer))) => (job, answer),
            Ok(None) | Err(_) => return Err(offline_error),
        };
        let has_expired = job.expires_at.is_some_and(|at| at <= now());
        if has_expired || !service.caller.sees(job.owner) {
            return Err(gone());
        }
        match request {
            Output(_) => return service::output(service, &job, answer),
            Cancel(_) if !job.status.is_final() => cancel(replicator, &job).await?,
            // Only the job's own member has everything needed to run it again.
            Retry(_) => return Err(offline_error),
            Get(_, Some(watch))
                if started_at.elapsed() < watch.timeout && watch.revision == revision(&job) =>
            {
                sleep(POLL_INTERVAL).await;
            }
            _ => return service::document(service, &job, answer.as_ref()),
        }
    }
}

async fn cancel(replicator: &Replicator, job: &Job) -> Result<(), Rejection> {
    replicator.cancel(job).await.map_err(rejection)
}

/// Merges the two rows of a job that one member accepted and another took over. A row that has started wins. `found`
/// must be sorted.
pub(super) fn deduplicate(found: &mut Vec<(Position, Box<RawValue>)>) {
    found.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0;
        if is_same && is_waiting(&kept.1) {
            std::mem::swap(next, kept);
        }
        is_same
    });
}

fn is_waiting(job: &RawValue) -> bool {
    let fields: BTreeMap<&str, &RawValue> = serde_json::from_str(job.get()).unwrap_or_default();
    fields.get("status").is_some_and(|status| status.get() == "\"starting\"")
}

/// Returns the replication status as this gateway sees it. Only operators get it, because errors reveal host names.
pub(super) fn local_row(service: &JobService, jobs: &Jobs) -> Option<ReplicationRow> {
    let status = jobs.replication().filter(|_| service.caller.is_operator())?;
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
    fn a_job_on_two_members_is_listed_once_with_its_later_status() {
        let mut found = vec![
            row(3, "starting"),
            row(3, "succeeded"),
            row(2, "failed"),
            row(2, "starting"),
            row(1, "starting"),
        ];
        deduplicate(&mut found);
        let states = found.iter().map(|(position, job)| (position.created_at, is_waiting(job)));
        assert_eq!(states.collect::<Vec<_>>(), [(3, false), (2, false), (1, true)]);
    }
}
