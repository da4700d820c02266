//! What can be asked of jobs.

use std::{sync::Arc, time::Duration};

use http::{HeaderName, HeaderValue, StatusCode};
use lineside_jobs::{Job, JobId, Kind, Page, Position, Status};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use super::{
    Jobs, answers, batches, brokers, copied,
    document::{Prediction, Predictions, revision, status},
    events, feed, files, now,
    remote::{self, Lists},
    submit::{self, refused},
};
use crate::{
    answer::Answer, errors::Refusal, request_context::RequestContext, route::Target, shared::Shared,
};

/// What is done with a job, or with all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Create,
    List,
    Get,
    Output,
    Cancel,
    Retry,
    Events,
    AllEvents,
    Secret,
    CreateFile,
    ListFiles,
    GetFile,
    FileContent,
    DeleteFile,
    CreateBatch,
    ListBatches,
    GetBatch,
    CancelBatch,
}

impl Action {
    /// Whether its path names a job, a file or a batch, which another member may keep.
    const fn has_id(self) -> bool {
        !matches!(
            self,
            Self::Create
                | Self::List
                | Self::AllEvents
                | Self::Secret
                | Self::CreateFile
                | Self::ListFiles
                | Self::CreateBatch
                | Self::ListBatches
        )
    }
}

/// Jobs in a list, where nobody wants fewer: as many as Replicate gives.
const LISTED: u32 = 100;

/// Answers a request about jobs.
pub(crate) async fn answer(
    ctx: &mut RequestContext<'_, '_>,
    action: Action,
    target: Option<&Target<'_>>,
) -> Result<Answer, Refusal> {
    let jobs = ctx.shared().jobs().cloned();
    let own = jobs.as_ref().map(|jobs| jobs.member);
    match action {
        Action::List => return list(ctx, jobs.as_deref()).await,
        Action::ListFiles => return files::list(ctx, jobs.as_deref(), Kind::File).await,
        Action::ListBatches => return files::list(ctx, jobs.as_deref(), Kind::Batch).await,
        Action::AllEvents if !remote::is_passed_on(ctx) => return feed::answer(ctx),
        _ => {}
    }
    if action.has_id() {
        let id = id_in(ctx.head.uri.path())?;
        if action == Action::Events {
            return events::answer(ctx).await;
        }
        if action == Action::FileContent && answers::is_whole(ctx) {
            return answers::whole(ctx).await;
        }
        if Some(id.member) != own && !remote::is_passed_on(ctx) {
            return match remote::pass_on(ctx, id.member).await {
                Err(off) => copied::answer(ctx, jobs.as_deref(), action, id, off).await,
                answered => answered,
            };
        }
    }
    let jobs = jobs.ok_or_else(|| {
        let text = "this gateway takes no jobs (jobs.enabled): ask another one";
        Refusal::new(StatusCode::NOT_IMPLEMENTED, "JOBS_OFF", text)
    })?;
    match action {
        Action::Create => submit::create(ctx, &jobs, target).await,
        Action::Secret => {
            let secret = Secret { key: jobs.secret.of(ctx.caller.owner()) };
            Ok(Answer::json(StatusCode::OK, &secret))
        }
        Action::AllEvents => feed::of_here(ctx, &jobs).await,
        Action::CreateFile => files::create(ctx, &jobs).await,
        Action::GetFile => files::get(ctx, &jobs, id_in(ctx.head.uri.path())?).await,
        Action::FileContent => files::content(ctx, &jobs, id_in(ctx.head.uri.path())?).await,
        Action::DeleteFile => files::delete(ctx, &jobs, id_in(ctx.head.uri.path())?).await,
        Action::CreateBatch => batches::create(ctx, &jobs).await,
        Action::GetBatch | Action::CancelBatch => {
            let cancels = action == Action::CancelBatch;
            batches::get(ctx, &jobs, id_in(ctx.head.uri.path())?, cancels).await
        }
        _ => {
            let job = find(ctx, &jobs, id_in(ctx.head.uri.path())?).await?;
            one(ctx, &jobs, action, job).await
        }
    }
}

/// What the caller's webhooks are checked with, in Replicate's form.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "WebhookSecret")]
pub(crate) struct Secret {
    key: String,
}

pub(super) async fn one(
    ctx: &RequestContext<'_, '_>,
    jobs: &Jobs,
    action: Action,
    job: Job,
) -> Result<Answer, Refusal> {
    // Others may run it since this member was off: whoever does stops it. One that is gone, too, learns of it later.
    if action == Action::Cancel
        && let Some(keeper) = jobs.keeper.get()
        && let Some(holder) = keeper.holder(&job).await
        && let Ok(answer) = remote::pass_on(ctx, holder).await
    {
        return Ok(answer);
    }
    let changed = match action {
        Action::Output => {
            let answer = jobs.store.answer(job.id).await.map_err(refused)?;
            return output(ctx, &job, answer);
        }
        Action::Cancel => jobs.store.cancel(job.id, now()).await,
        Action::Retry => jobs.store.retry(job.id, now()).await,
        _ => Ok(watched(ctx, jobs, job).await?),
    };
    let job = changed.map_err(refused)?.ok_or_else(gone)?;
    let answer = match job.status {
        Status::Succeeded => jobs.store.answer(job.id).await.map_err(refused)?,
        _ => None,
    };
    document(ctx, &job, answer.as_ref())
}

/// The document of a job as an answer.
pub(super) fn document(
    ctx: &RequestContext<'_, '_>,
    job: &Job,
    answer: Option<&lineside_jobs::Answer>,
) -> Result<Answer, Refusal> {
    let document = Prediction::of(job, answer).json().get().to_owned();
    let room = ctx.shared().bodies.reserve(document.len())?;
    let answer = Answer::text(StatusCode::OK, "application/json", document).holding(room);
    Ok(Answer { compress: true, ..answer })
}

/// The job as it is; with `?after=REVISION` as it is after that, if it changes in `wait_ms`.
async fn watched(ctx: &RequestContext<'_, '_>, jobs: &Jobs, job: Job) -> Result<Option<Job>, Refusal> {
    let query = ctx.head.uri.query().unwrap_or_default();
    let Some(after) = parameter(query, "after") else { return Ok(Some(job)) };
    let wait = parameter(query, "wait_ms")
        .and_then(|ms| ms.parse().ok())
        .map_or(Duration::ZERO, Duration::from_millis);
    let until = Instant::now() + wait.min(super::options::WAIT_MAX);
    jobs.wait(job.id, until, |job| revision(job) != after).await.map_err(refused)
}

/// The answer to the request that the job stands for, as it would have been at once.
pub(super) fn output(
    ctx: &RequestContext<'_, '_>,
    job: &Job,
    answer: Option<lineside_jobs::Answer>,
) -> Result<Answer, Refusal> {
    if !job.status.is_final() {
        return Ok(submit::receipt(job));
    }
    if let Some(answer) = answer {
        return as_it_was(ctx.shared(), answer);
    }
    let reason = job.attempts.last().map_or("its owner cancelled it", |last| last.reason.as_str());
    let text = format!("this job has no answer, it is {}: {reason}", status(job.status));
    Err(Refusal::new(StatusCode::CONFLICT, "JOB_HAS_NO_ANSWER", text))
}

/// A stored answer on its way to a client.
pub(super) fn as_it_was(shared: &Arc<Shared>, answer: lineside_jobs::Answer) -> Result<Answer, Refusal> {
    let lineside_jobs::Answer { status, headers, body } = answer;
    let room = shared.bodies.reserve(body.len())?;
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = headers.into_iter().filter_map(|(name, value)| {
        Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?))
    });
    let headers = headers.collect();
    Ok(Answer { headers, compress: true, ..Answer::text(status, "", body).holding(room) })
}

/// The id in a path such as `/v1/predictions/ID/cancel`.
fn id_in(path: &str) -> Result<JobId, Refusal> {
    let text = path.split('/').nth(3).unwrap_or_default();
    files::plain(text).parse().map_err(|error: lineside_jobs::InvalidJobId| {
        Refusal::new(StatusCode::NOT_FOUND, "JOB_NOT_FOUND", error.to_string())
    })
}

/// The job, if the caller may see it.
pub(super) async fn find(ctx: &RequestContext<'_, '_>, jobs: &Jobs, id: JobId) -> Result<Job, Refusal> {
    let id = match jobs.keeper.get() {
        // This member may have taken over a job of another one.
        Some(keeper) if id.member != jobs.member => {
            keeper.here(id).await.map_err(refused)?.ok_or_else(gone)?
        }
        _ => id,
    };
    let job = jobs.store.get(id).await.map_err(refused)?;
    job.filter(|job| ctx.caller.sees(job.owner)).ok_or_else(gone)
}

/// One text for what is deleted and for what is somebody else's: whoever guesses learns nothing.
pub(super) fn gone() -> Refusal {
    let text = "there is no such job any more: its time was over (expires_at), or it is not one of yours";
    Refusal::new(StatusCode::GONE, "JOB_GONE", text)
}

pub(super) fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Where a list goes on.
pub(super) fn cursor(query: &str) -> Result<Option<Position>, Refusal> {
    let Some(cursor) = parameter(query, "cursor") else { return Ok(None) };
    let position = cursor.split_once('.').and_then(|(created_at, number)| {
        Some(Position { created_at: created_at.parse().ok()?, number: number.parse().ok()? })
    });
    let none = || Refusal::bad_request("cursor is none: take it from `next` of the list before");
    position.map(Some).ok_or_else(none)
}

/// Which jobs a query asks for.
fn page(ctx: &RequestContext<'_, '_>) -> Result<Page, Refusal> {
    let query = ctx.head.uri.query().unwrap_or_default();
    let limit =
        parameter(query, "limit").map(|limit| limit.parse().ok().filter(|limit| (1..=1000).contains(limit)));
    let limit = limit.unwrap_or(Some(LISTED));
    let count = limit.ok_or_else(|| Refusal::bad_request("limit must be a whole number from 1 to 1000"))?;
    let behind = cursor(query)?;
    let only: &'static [Status] = match parameter(query, "status") {
        None => &[],
        Some("starting") => &[Status::Delayed, Status::Waiting],
        Some("processing") => &[Status::Running],
        Some("succeeded") => &[Status::Succeeded],
        Some("failed") => &[Status::Failed],
        Some("canceled") => &[Status::Canceled],
        Some(_) => {
            return Err(Refusal::bad_request(
                "status must be starting, processing, succeeded, failed or canceled",
            ));
        }
    };
    let owner = (!ctx.caller.is_operator()).then(|| ctx.caller.owner());
    Ok(Page { owner, behind, only, count, batch: None })
}

/// `GET /v1/predictions`: those of all gateways that answer.
async fn list(ctx: &RequestContext<'_, '_>, jobs: Option<&Jobs>) -> Result<Answer, Refusal> {
    let page = page(ctx)?;
    let target = ctx.head.uri.path_and_query().map_or("/", |target| target.as_str());
    let Lists { mut found, missing, mut brokers, mut engines } =
        remote::lists(ctx, jobs.map(|jobs| jobs.member), target).await;
    if let Some(jobs) = jobs {
        brokers.extend(brokers::of_here(ctx, jobs));
        engines.extend(copied::of_here(ctx, jobs));
        let own = jobs.store.list(page).await.map_err(refused)?;
        found.extend(own.iter().map(|job| (Position::of(job), Prediction::of(job, None).json())));
    }
    found.sort_by_key(|(position, _)| std::cmp::Reverse(*position));
    copied::unite(&mut found);
    let next = found.get(page.count as usize - 1).map(|(last, _)| next_page(ctx, *last));
    found.truncate(page.count as usize);
    let results = found.into_iter().map(|(_, job)| job).collect();
    let list = Predictions { previous: None, next, results, missing, engines, brokers };
    Ok(Answer { compress: true, ..Answer::json(StatusCode::OK, &list) })
}

/// The same list behind this job.
fn next_page(ctx: &RequestContext<'_, '_>, last: Position) -> String {
    let mut next = format!("/v1/predictions?cursor={last}");
    let query = ctx.head.uri.query().unwrap_or_default();
    for pair in query.split('&').filter(|pair| pair.starts_with("limit=") || pair.starts_with("status=")) {
        next.push('&');
        next.push_str(pair);
    }
    next
}
