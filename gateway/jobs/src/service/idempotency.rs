//! Makes one idempotency key one job, across the gateways that reach each other.
//!
//! A gateway locks the key, then asks the others, and stores the job only if none has it or has locked it too. So of two
//! concurrent submissions, at least one sees the other. If both do, the gateway with the lower id goes on.

use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use lineside_gateway_core::errors::Rejection;
use lineside_jobs::{Answer, Job, JobId, NewJob, Owner, StoreError};
use lineside_wire::Standing;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::remote;
use crate::{
    JobService,
    errors::rejection,
    request::{JobFilter, JobRequest, Watch},
    state::Jobs,
};

/// How long the other gateways have to respond, or to release the key.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
const ASK_INTERVAL: Duration = Duration::from_millis(20);

/// The part of a job's document that shows its progress.
#[derive(Deserialize)]
struct Progress {
    status: String,
    revision: String,
}

#[derive(Deserialize)]
struct List {
    results: Vec<Box<RawValue>>,
}

pub(crate) fn in_progress() -> Rejection {
    let text =
        "a request with this Idempotency-Key is being submitted right now: send it again to get the same job";
    Rejection::new(StatusCode::CONFLICT, "REQUEST_IN_PROGRESS", text).retry_in(Duration::from_secs(1))
}

/// Looks a key up in this gateway's store. A `fingerprint` shows that another gateway is about to store that request.
pub(super) async fn find_here(
    jobs: &Jobs,
    owner: Owner,
    key: String,
    fingerprint: Option<[u8; 32]>,
) -> Result<Option<Job>, Rejection> {
    // A key is released after its job is stored.
    let is_locked = fingerprint.is_some() && jobs.is_locked(owner, &key);
    match jobs.store.find(owner, key, fingerprint).await.map_err(rejection)? {
        None if is_locked => Err(in_progress()),
        found => Ok(found),
    }
}

/// Returns the job that another gateway has stored under the new job's key, which the caller has locked.
pub(crate) async fn find_elsewhere(
    service: &JobService,
    jobs: &Jobs,
    job: &NewJob,
) -> Result<Option<JobId>, Rejection> {
    let Some(key) = &job.idempotency_key else { return Ok(None) };
    let mut gateways = remote::other_gateways(service);
    gateways.retain(|row| row.state.parse().is_ok_and(Standing::is_present));
    if gateways.is_empty()
        || jobs.store.find(job.owner, key.clone(), None).await.map_err(rejection)?.is_some()
    {
        return Ok(None);
    }
    let (request, deadline) = (job.request.clone(), Instant::now() + ASK_TIMEOUT);
    let fingerprint =
        lineside_gateway_core::worker_pool::run(request.body.len(), move || request.fingerprint()).await;
    let ask = async |node, fingerprint| {
        let request =
            remote::to_wire(&service.caller, &JobRequest::List(JobFilter::of_key(key, fingerprint)));
        let (head, body) = service.cluster().pass_on(node, request, deadline).await.ok()?;
        let first =
            serde_json::from_slice(&body).ok().and_then(|List { results }| results.into_iter().next());
        Some((head.status, first.and_then(|job| remote::id(&job)?.parse::<JobId>().ok())))
    };
    let find_at = async |node| loop {
        match ask(node, Some(fingerprint)).await {
            Some((409, _)) if jobs.member < node && Instant::now() + 2 * ASK_INTERVAL < deadline => {
                sleep(ASK_INTERVAL).await;
            }
            Some((409, _)) => return Err(in_progress()),
            Some((422, _)) => {
                let other = ask(node, None).await.and_then(|(_, id)| id);
                return Err(other.map_or_else(in_progress, |id| rejection(StoreError::KeyReused(id))));
            }
            response => return Ok(response.and_then(|(_, id)| id)),
        }
    };
    let found = join_all(gateways.iter().map(|row| find_at(row.node))).await;
    found.into_iter().filter_map(Result::transpose).min_by_key(Result::is_err).transpose()
}

/// Waits up to `wait` for the end of another gateway's job, and returns its document.
pub(crate) async fn wait_for(service: &JobService, id: JobId, wait: Duration) -> Answer {
    let (deadline, mut watch) = (Instant::now() + wait, None);
    loop {
        let document = service.fetch(JobRequest::Get(id, watch)).await;
        let timeout = deadline.saturating_duration_since(Instant::now());
        match serde_json::from_slice(&document.body) {
            Ok(Progress { status, revision })
                if !timeout.is_zero() && matches!(&*status, "starting" | "processing") =>
            {
                watch = Some(Watch { revision, timeout });
            }
            _ => return document,
        }
    }
}
