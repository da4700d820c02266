//! OpenAI's Batch API: a file holds many requests, each of which becomes a job.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use futures_util::future::join_all;
use http::StatusCode;
use lineside_gateway_core::{
    errors::{Rejection, invalid},
    json::encoding,
    request_context::RequestContext,
    transport::response::HttpResponse,
    worker_pool,
};
use lineside_jobs::{
    Document, Job, JobId, Kind, NewDocument, NewJob, Page, Position, Status, StoreError, UnixMs,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    files::{self, find_document, seconds},
    input::{self, Line},
};
use crate::{
    JobService,
    errors::{gone, rejection},
    file_id::{BATCH, ResultFile},
    job_input::batch_job,
    now,
    scope::Scope,
    state::Jobs,
};

/// The maximum number of requests in one batch, as in OpenAI's API.
const REQUESTS_MAX: usize = 50_000;

/// How many of a batch's jobs are stored or read at once. Another submission waits for at most one such page.
const PAGE_SIZE: u32 = 128;

/// The stored metadata of a batch.
#[derive(Serialize, Deserialize)]
struct BatchHead {
    endpoint: String,
    input_file_id: String,
    metadata: Value,
    /// The number of requests, including those whose responses have been deleted.
    total: u64,
}

/// The body of `POST /v1/batches`.
#[derive(Deserialize, JsonSchema)]
pub struct NewBatch {
    /// The file with the requests: one on each line, or one JSON array.
    input_file_id: String,
    /// The path of the requests. Each line also names its own.
    endpoint: String,
    #[serde(default)]
    metadata: Value,
}

/// `POST /v1/batches`.
pub(crate) async fn create(
    ctx: &mut RequestContext<'_>,
    service: &JobService,
) -> Result<HttpResponse, Rejection> {
    let jobs = service.local()?;
    let (body, _reservation) = ctx.json().await?;
    let new: NewBatch = serde_json::from_slice(&body).map_err(|error| {
        encoding::or_encoding(&body, invalid(format!("the body is not a batch: {error}")))
    })?;
    let lines = files::read(service, "input_file_id", &new.input_file_id).await?;
    let reservation = ctx.shared().bodies.reserve(input::memory_bytes(&lines))?;
    let number = rand::random();
    let scope = Scope::of(service.gateway.as_ref(), &service.caller).local_only(ctx.state.is_local_only);
    let new_jobs = worker_pool::run(lines.len(), move || parse_jobs(&scope, &lines, number)).await?;
    let NewBatch { input_file_id, endpoint, metadata } = new;
    let head = BatchHead { endpoint, input_file_id, metadata, total: new_jobs.len() as u64 };
    let document = NewDocument {
        kind: Kind::Batch,
        owner: ctx.caller.owner(),
        head: serde_json::to_string(&head).expect("texts and numbers"),
        body: Bytes::new(),
        // The batch is deleted with its last job.
        expires_at: UnixMs::MAX,
        number: Some(number),
    };
    let store = Arc::clone(jobs);
    // Use a separate task, so that a client that disconnects midway leaves a complete batch rather than half of one.
    let task = ctx.gateway.sockets.spawn(async move {
        let _reservation = reservation;
        store_batch(&store, new_jobs, document).await
    });
    let to_store_error = |_| StoreError::Broken("this gateway is shutting down".to_owned());
    let document = task.await.map_err(to_store_error).flatten().map_err(rejection)?;
    Ok(HttpResponse::json(StatusCode::OK, &batch(jobs, &document).await?))
}

/// Stores all jobs of a batch, or none. The batch's document is stored last: a restart cancels jobs that have none.
async fn store_batch(
    jobs: &Jobs,
    new_jobs: Vec<NewJob>,
    document: NewDocument,
) -> Result<Document, StoreError> {
    let mut accepted = Vec::new();
    let submitted = submit_all(jobs, new_jobs, &mut accepted).await;
    let result = match submitted {
        Ok(()) => jobs.store.keep(document, now()).await,
        Err(error) => Err(error),
    };
    if result.is_err() {
        // The caller gets the first error, not one from the rollback.
        drop(cancel_all(jobs, &accepted).await);
    }
    result
}

/// Stores jobs until one is rejected, and appends the ids of those that were stored to `accepted`.
async fn submit_all(jobs: &Jobs, new_jobs: Vec<NewJob>, accepted: &mut Vec<JobId>) -> Result<(), StoreError> {
    let mut new_jobs = new_jobs.into_iter().peekable();
    let mut outcome = Ok(());
    while outcome.is_ok() && new_jobs.peek().is_some() {
        let page = new_jobs.by_ref().take(PAGE_SIZE as usize).map(|job| jobs.store.submit(job, now()));
        for job in join_all(page).await {
            match job {
                Ok(job) => accepted.push(job.id),
                Err(error) => outcome = Err(error),
            }
        }
    }
    outcome
}

async fn cancel_all(jobs: &Jobs, ids: &[JobId]) -> Result<(), StoreError> {
    for page in ids.chunks(PAGE_SIZE as usize) {
        let canceled = join_all(page.iter().map(|id| jobs.store.cancel(*id, now()))).await;
        canceled.into_iter().collect::<Result<Vec<_>, _>>()?;
    }
    Ok(())
}

/// Converts the requests of a file into jobs.
fn parse_jobs(scope: &Scope, file: &[u8], batch: u64) -> Result<Vec<NewJob>, Rejection> {
    let mut names = BTreeSet::new();
    let mut new_jobs = Vec::new();
    input::read(file, |Line { custom_id, url, body, is_local_only }| {
        if new_jobs.len() == REQUESTS_MAX {
            return Err(format!("a batch has at most {REQUESTS_MAX} requests"));
        }
        if !names.insert(custom_id.clone()) {
            return Err(format!("custom_id {custom_id:?} appears twice"));
        }
        let job = batch_job(&scope.clone().local_only(is_local_only), &url, body)
            .map_err(|rejection| rejection.message().to_owned())?;
        new_jobs.push(NewJob { part_of: Some((batch, custom_id)), ..job });
        Ok(())
    })
    .map_err(Rejection::bad_request)?;
    Ok(new_jobs)
}

/// Returns a batch in OpenAI's format.
pub(super) async fn batch(jobs: &Jobs, document: &Document) -> Result<Value, Rejection> {
    let counts = jobs.store.counts(document.id.number).await.map_err(rejection)?;
    let count = |statuses: &[Status]| -> u64 {
        counts.iter().filter(|(status, _)| statuses.contains(status)).map(|(_, count)| count).sum()
    };
    let succeeded = count(&[Status::Succeeded]);
    let failed = count(&[Status::Failed]);
    let canceled = count(&[Status::Canceled]);
    let unfinished = count(&[Status::Delayed, Status::Waiting, Status::Running]);
    let status = match (unfinished, canceled) {
        (0, 0) => "completed",
        (0, _) => "cancelled",
        (_, 0) => "in_progress",
        _ => "cancelling",
    };
    let head: BatchHead = serde_json::from_str(&document.head).map_err(|_| gone())?;
    let file_id = |count: u64, result_file: ResultFile| {
        (unfinished == 0 && count > 0).then(|| result_file.file(document.id))
    };
    let created_at = seconds(document.created_at);
    let times = jobs.store.batch_times(document.id.number).await.map_err(rejection)?;
    let ended_at = |end: &str| (status == end).then(|| times.last_ended_at.map_or(created_at, seconds));
    // Derived from the total, because successful jobs are deleted before failed ones.
    let completed = head.total.saturating_sub(failed + canceled + unfinished);
    Ok(json!({
        "id": format!("{BATCH}{}", document.id), "object": "batch", "endpoint": head.endpoint, "errors": null,
        "input_file_id": head.input_file_id, "completion_window": "24h", "status": status,
        "output_file_id": file_id(succeeded, ResultFile::Output), "error_file_id": file_id(failed + canceled, ResultFile::Errors),
        "created_at": created_at, "created_at_ms": document.created_at, "in_progress_at": created_at,
        "finalizing_at": ended_at("completed"), "completed_at": ended_at("completed"),
        "cancelling_at": times.first_canceled_at.filter(|_| canceled > 0).map(seconds),
        "cancelled_at": ended_at("cancelled"), "failed_at": null, "expires_at": null, "expired_at": null,
        "request_counts": {"total": head.total, "completed": completed, "failed": failed},
        "metadata": head.metadata,
    }))
}

/// `GET /v1/batches/{id}` and `POST …/cancel`.
pub(crate) async fn get(service: &JobService, id: JobId, cancels: bool) -> Result<HttpResponse, Rejection> {
    let jobs = service.local()?;
    let document = find_document(service, Kind::Batch, id).await?;
    if cancels {
        let unfinished = unfinished_jobs(jobs, id).await.map_err(rejection)?;
        cancel_all(jobs, &unfinished).await.map_err(rejection)?;
    }
    Ok(HttpResponse::json(StatusCode::OK, &batch(jobs, &document).await?))
}

/// Returns the batch's unfinished jobs.
async fn unfinished_jobs(jobs: &Jobs, id: JobId) -> Result<Vec<JobId>, StoreError> {
    const UNFINISHED: &[Status] = &[Status::Delayed, Status::Waiting, Status::Running];
    let mut unfinished = Vec::new();
    let mut behind = None;
    loop {
        let page = Page { batch: Some(id.number), behind, only: UNFINISHED, count: PAGE_SIZE, owner: None };
        let more: Vec<Job> = jobs.store.list(page).await?;
        behind = more.last().map(Position::of);
        unfinished.extend(more.iter().map(|job| job.id));
        if more.len() < PAGE_SIZE as usize {
            return Ok(unfinished);
        }
    }
}
