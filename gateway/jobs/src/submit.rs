//! Takes requests for later.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use http::{HeaderValue, StatusCode, header};
use lineside_gateway_core::{
    admission::{auth::Caller, egress::mark},
    endpoints::{Endpoint, Operation, Target},
    errors::{Rejection, invalid},
    inference::{IgnoredFields, check_fields},
    json::encoding,
    request_context::RequestContext,
    transport::{base_url::BaseUrl, headers, response::HttpResponse},
    worker_pool,
};
use lineside_jobs::{Job, NewJob, Request, Status, UnixMs, Webhook};
use tokio::time::Instant;

use crate::{
    JobService,
    document::{self, Prediction},
    errors::rejection,
    job_input::{CREATE_FIELDS, Create, part_in, uploaded},
    now,
    options::{self, APPLIED, JobHeaders, KEY_BYTES_MAX, Preference},
    scope::{Probe, Scope},
    service,
    state::{Jobs, Storing},
    webhook,
};

/// When to come again for a job that has just begun.
const LOOK_AGAIN: HeaderValue = HeaderValue::from_static("1");

/// A request that its client wants to be done later.
pub struct AsyncRequest {
    jobs: Arc<Jobs>,
    endpoint: Endpoint,
    wait: Duration,
}

/// Whether a request is to become a job. Where no jobs are taken, it is done at once: it was a preference.
pub fn later(
    ctx: &RequestContext<'_>,
    jobs: Option<&Arc<Jobs>>,
    operation: &Operation,
) -> Option<AsyncRequest> {
    let preference = Preference::of(&ctx.head.headers);
    let jobs = jobs.filter(|_| preference.is_async && operation.runs_model())?;
    Some(AsyncRequest {
        jobs: Arc::clone(jobs),
        endpoint: operation.endpoint,
        wait: preference.wait.unwrap_or_default(),
    })
}

impl AsyncRequest {
    /// Takes the request: `202` once it is on the disk, or its own answer if that is there in time.
    pub fn submit<'a>(
        self,
        ctx: &'a mut RequestContext<'_>,
        target: Option<&'a Target<'_>>,
    ) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
        Box::pin(async move {
            let Self { jobs, endpoint, wait } = self;
            let base = BaseUrl::of(&ctx.head.headers)?;
            let headers = JobHeaders::of(&ctx.head.headers)?;
            let webhook = webhook(&jobs, headers.webhook, headers.webhook_events.as_deref())?;
            let _storing = begin(ctx.caller, &jobs, headers.idempotency_key.as_deref())?;
            let (body, _room) = ctx.body().await?;
            let json_length = headers::json_length(&ctx.head.headers, body.len())?;
            let json = body.slice(..json_length.unwrap_or(body.len()));
            let probe = worker_pool::run(json.len(), move || Probe::of(&json).owned()).await;
            let scope = Scope::of(ctx.gateway, ctx.caller);
            let (model, version) = scope.model_of(endpoint, target, ctx.head.uri.query(), &probe)?;
            let path = ctx.head.uri.path_and_query().map_or("/", |path| path.as_str());
            let request = Request {
                method: ctx.head.method.to_string(),
                target: path.to_owned(),
                headers: options::kept(&ctx.head.headers),
                body: body.clone(),
            };
            let job = NewJob {
                owner: ctx.caller.owner(),
                model,
                version,
                request: scope.with_egress(request),
                priority: probe.priority().or(headers.priority).unwrap_or_default(),
                scheduled_at: headers.scheduled_at,
                cancel_at: headers.cancel_after.map(after),
                idempotency_key: headers.idempotency_key,
                webhook,
                part_of: None,
            };
            let job = store(&jobs, job, wait).await?;
            if job.status.is_final()
                && let Some(answer) = jobs.store.answer(job.id).await.map_err(rejection)?
            {
                let mut answer = service::as_it_was(ctx.shared(), answer)?;
                answer.headers.extend([APPLIED, location(&job)]);
                return Ok(base.in_location(answer));
            }
            Ok(base.in_response(receipt(&job), &ctx.shared().bodies)?)
        })
    }
}

/// The answer that a job was taken, or has not ended yet.
pub(super) fn receipt(job: &Job) -> HttpResponse {
    let document = Prediction::of(job, None).json();
    let answer = HttpResponse::text(StatusCode::ACCEPTED, "application/json", document.get().to_owned());
    HttpResponse { headers: vec![APPLIED, location(job), (header::RETRY_AFTER, LOOK_AGAIN)], ..answer }
}

fn location(job: &Job) -> (http::HeaderName, HeaderValue) {
    (header::LOCATION, HeaderValue::try_from(document::path(job)).expect("an id is ASCII"))
}

/// Keeps the name of a request from others until it is stored.
fn begin<'a>(caller: &Caller, jobs: &'a Jobs, key: Option<&str>) -> Result<Option<Storing<'a>>, Rejection> {
    let Some(key) = key else { return Ok(None) };
    jobs.begin(caller.owner(), key).map(Some).ok_or_else(|| {
        let text = "a request with this Idempotency-Key is being submitted right now: send it again to get \
                    the same job";
        Rejection::new(StatusCode::CONFLICT, "REQUEST_IN_PROGRESS", text).retry_in(Duration::from_secs(1))
    })
}

/// Who is told of a job, if the settings list its host.
fn webhook(
    jobs: &Jobs,
    url: Option<String>,
    events: Option<&[String]>,
) -> Result<Option<Webhook>, Rejection> {
    /// Those that Replicate's clients name. Models here write no logs, and their output comes at once.
    const EVENTS: [&str; 4] = ["start", "output", "logs", "completed"];
    let Some(url) = url else { return Ok(None) };
    webhook::check(&url, jobs)?;
    if let Some(unknown) = events.into_iter().flatten().find(|event| !EVENTS.contains(&event.as_str())) {
        let text = format!(
            "webhook_events_filter: {unknown:?} is not an event: use start, output, logs or completed"
        );
        return Err(Rejection::bad_request(text));
    }
    let wants = |event: &str| events.is_none_or(|events| events.iter().any(|one| one == event));
    let (at_start, at_end) = (wants("start"), wants("completed") || wants("output"));
    Ok(Some(Webhook { url, at_start, at_end, output_only: !wants("completed"), ..Webhook::default() }))
}

/// Stores a job, and waits for its end as long as its client wants to.
async fn store(jobs: &Jobs, job: NewJob, wait: Duration) -> Result<Job, Rejection> {
    let job = jobs.store.submit(job, now()).await.map_err(rejection)?;
    if wait.is_zero() {
        return Ok(job);
    }
    let until = Instant::now() + wait;
    let waited = jobs.wait(job.id, until, |job| job.status.is_final()).await.map_err(rejection)?;
    Ok(waited.unwrap_or(job))
}

fn after(time: Duration) -> UnixMs {
    now().saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

/// `POST /v1/predictions` and `POST /v1/models/{owner}/{model}/predictions`.
pub(super) async fn create(
    ctx: &mut RequestContext<'_>,
    service: &JobService,
    target: Option<&Target<'_>>,
) -> Result<HttpResponse, Rejection> {
    service.local()?;
    let wait = Preference::of(&ctx.head.headers).wait.unwrap_or_default();
    let headers = JobHeaders::of(&ctx.head.headers)?;
    let (body, _room) = ctx.json().await?;
    submit(service, &body, headers, wait, target).await
}

/// Stores the job that a [`Create`] document describes, and waits up to `wait` for its end.
pub(super) async fn submit(
    service: &JobService,
    json: &[u8],
    headers: JobHeaders,
    wait: Duration,
    target: Option<&Target<'_>>,
) -> Result<HttpResponse, Rejection> {
    let (jobs, caller) = (service.local()?, &service.caller);
    let create: Create = serde_json::from_slice(json)
        .map_err(|error| encoding::or_encoding(json, invalid(format!("the body is not a job: {error}"))))?;
    let own = create.idempotency_key.clone();
    if own.as_ref().is_some_and(|key| key.is_empty() || KEY_BYTES_MAX < key.len()) {
        let text = format!("idempotency_key must be a string of 1 to {KEY_BYTES_MAX} bytes");
        return Err(Rejection::bad_request(text));
    }
    let key = own.or(headers.idempotency_key);
    let _storing = begin(caller, jobs, key.as_deref())?;
    let uploaded = uploaded(service, &create).await?;
    let _picture = uploaded.as_ref().map(|image| service.shared().bodies.reserve(image.len())).transpose()?;
    let scope = Scope::of(&service.gateway, caller).local_only(mark::in_body(json));
    let mut wanted = create.wanted(&scope, target, uploaded)?;
    let mut ignored = check_fields(&[CREATE_FIELDS], json)?;
    ignored.extend(&wanted.ignored);
    if let Some(part) = wanted.part.or(part_in(json)?).or(headers.part) {
        wanted.request.headers.push((headers::PART.to_string(), part));
    }
    let cancel_after = create.cancel_after.as_deref().map(|time| options::duration("cancel_after", time));
    let scheduled_at = create.scheduled_at.as_deref().map(|at| options::moment("scheduled_at", at));
    let events = create.webhook_events_filter.or(headers.webhook_events);
    let job = NewJob {
        owner: caller.owner(),
        model: wanted.model,
        version: wanted.version,
        request: scope.with_egress(wanted.request),
        priority: create.priority.or(wanted.priority).or(headers.priority).unwrap_or_default(),
        scheduled_at: scheduled_at.transpose()?.or(headers.scheduled_at),
        cancel_at: cancel_after.transpose()?.or(headers.cancel_after).map(after),
        idempotency_key: key,
        webhook: webhook(jobs, create.webhook.or(headers.webhook), events.as_deref())?,
        part_of: None,
    };
    let mut job = store(jobs, job, wait).await?;
    let answer = match job.status {
        Status::Succeeded => jobs.store.answer(job.id).await.map_err(rejection)?,
        _ => None,
    };
    if job.status == Status::Running {
        // Replicate's client takes anything else here for the end.
        job.status = Status::Waiting;
    }
    let document = Prediction::of(&job, answer.as_ref()).json();
    let answer = HttpResponse::text(StatusCode::CREATED, "application/json", document.get().to_owned());
    let ignored = ignored.header().map(|names| (IgnoredFields::HEADER, names));
    Ok(HttpResponse {
        headers: [location(&job)].into_iter().chain(ignored).collect(),
        compress: true,
        ..answer
    })
}
