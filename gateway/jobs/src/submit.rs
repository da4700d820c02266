//! Accepts requests as jobs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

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
use lineside_jobs::{Job, JobId, NewJob, Request, Status, UnixMs, Webhook};
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::{
    JobService,
    document::JobDocument,
    errors::rejection,
    job_input::{CREATE_FIELDS, Create, part_in, uploaded_image},
    now,
    options::{self, JobHeaders, KEY_BYTES_MAX, PREFERENCE_APPLIED, Preference},
    request::JobRequest,
    scope::{Probe, Scope},
    service::{self, idempotency},
    state::{Jobs, KeyGuard},
    webhook,
};

/// The `Retry-After` of a job that has just been accepted, in seconds.
const POLL_AFTER: HeaderValue = HeaderValue::from_static("1");

/// A request whose client prefers an asynchronous response.
pub struct AsyncRequest {
    jobs: Arc<Jobs>,
    endpoint: Endpoint,
    wait: Duration,
}

/// Returns whether a request becomes a job. If the gateway accepts no jobs, the request runs synchronously, because
/// `Prefer` is only a preference.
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
    /// Stores the request as a job. Responds with 202 once it is on disk, or with its result if that is ready within
    /// the requested wait.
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
            let key_guard = lock_key(ctx.caller, &jobs, headers.idempotency_key.as_deref())?;
            let (body, _reservation) = ctx.body().await?;
            let json_length = headers::json_length(&ctx.head.headers, body.len())?;
            let json = body.slice(..json_length.unwrap_or(body.len()));
            let probe = worker_pool::run(json.len(), move || Probe::of(&json).into_owned()).await;
            let scope = Scope::of(ctx.gateway, ctx.caller);
            let (model, version) = scope.model_of(endpoint, target, ctx.head.uri.query(), &probe)?;
            let path = ctx.head.uri.path_and_query().map_or("/", |path| path.as_str());
            let request = Request {
                method: ctx.head.method.to_string(),
                target: path.to_owned(),
                headers: options::stored_headers(&ctx.head.headers),
                body: body.clone(),
            };
            let job = NewJob {
                owner: ctx.caller.owner(),
                model,
                version,
                request: scope.with_caller(request),
                priority: probe.priority().or(headers.priority).unwrap_or_default(),
                scheduled_at: headers.scheduled_at,
                cancel_at: headers.cancel_after.map(after),
                idempotency_key: headers.idempotency_key,
                webhook,
                part_of: None,
            };
            let service = JobService::new(ctx.gateway, Some(&jobs), ctx.caller);
            if let Some(id) = idempotency::find_elsewhere(&service, &jobs, &job).await? {
                drop(key_guard);
                idempotency::wait_for(&service, id, wait).await;
                let mut response = service.call(JobRequest::Output(id)).await?;
                if response.status == StatusCode::ACCEPTED {
                    return Ok(base.in_response(response, &ctx.shared().bodies)?);
                }
                response.headers.extend([PREFERENCE_APPLIED, location(id)]);
                return Ok(base.in_location(response));
            }
            let mut job = store(&jobs, job, wait).await?;
            if job.status.is_final()
                && let Some(answer) = jobs.deliver(&mut job).await.map_err(rejection)?
            {
                let mut response = service::stored_response(ctx.shared(), answer)?;
                response.headers.extend([PREFERENCE_APPLIED, location(job.name())]);
                return Ok(base.in_location(response));
            }
            Ok(base.in_response(accepted_response(&job), &ctx.shared().bodies)?)
        })
    }
}

/// Returns the 202 response for a job that was accepted, or has not finished yet.
pub(super) fn accepted_response(job: &Job) -> HttpResponse {
    let document = JobDocument::of(job, None).json();
    let response = HttpResponse::text(StatusCode::ACCEPTED, "application/json", document.get().to_owned());
    HttpResponse {
        headers: vec![PREFERENCE_APPLIED, location(job.name()), (header::RETRY_AFTER, POLL_AFTER)],
        ..response
    }
}

fn location(id: JobId) -> (http::HeaderName, HeaderValue) {
    (header::LOCATION, HeaderValue::try_from(format!("/v1/predictions/{id}")).expect("an id is ASCII"))
}

/// Locks a request's idempotency key, if it has one, until the request is stored.
fn lock_key<'a>(
    caller: &Caller,
    jobs: &'a Jobs,
    key: Option<&str>,
) -> Result<Option<KeyGuard<'a>>, Rejection> {
    let Some(key) = key else { return Ok(None) };
    jobs.lock_key(caller.owner(), key).map(Some).ok_or_else(idempotency::in_progress)
}

/// Builds a job's webhook, after checking that the settings allow its host.
fn webhook(
    jobs: &Jobs,
    url: Option<String>,
    events: Option<&[String]>,
) -> Result<Option<Webhook>, Rejection> {
    /// The events that Replicate's clients name. Lineside's models write no logs, and their output arrives all at once.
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

/// Stores a job, and waits up to `wait` for it to finish.
async fn store(jobs: &Jobs, job: NewJob, wait: Duration) -> Result<Job, Rejection> {
    let job = jobs.store.submit(job, now()).await.map_err(rejection)?;
    if wait.is_zero() {
        return Ok(job);
    }
    let deadline = Instant::now() + wait;
    let waited = jobs.wait(job.id, deadline, |job| job.status.is_final()).await.map_err(rejection)?;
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
    let (body, _reservation) = ctx.json().await?;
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
    let body_key = create.idempotency_key.clone();
    if body_key.as_ref().is_some_and(|key| key.is_empty() || KEY_BYTES_MAX < key.len()) {
        let text = format!("idempotency_key must be a string of 1 to {KEY_BYTES_MAX} bytes");
        return Err(Rejection::bad_request(text));
    }
    let key = body_key.or(headers.idempotency_key);
    let key_guard = lock_key(caller, jobs, key.as_deref())?;
    let uploaded = uploaded_image(service, &create).await?;
    let _image_reservation =
        uploaded.as_ref().map(|image| service.shared().bodies.reserve(image.len())).transpose()?;
    let scope = Scope::of(&service.gateway, caller).local_only(mark::in_body(json));
    let mut spec = create.to_spec(&scope, target, uploaded)?;
    let mut ignored = check_fields(&[CREATE_FIELDS], json)?;
    ignored.extend(&spec.ignored);
    if let Some(part) = spec.part.or(part_in(json)?).or(headers.part) {
        spec.request.headers.push((headers::PART.to_string(), part));
    }
    let cancel_after = create.cancel_after.as_deref().map(|time| options::duration("cancel_after", time));
    let scheduled_at = create.scheduled_at.as_deref().map(|at| options::timestamp("scheduled_at", at));
    let events = create.webhook_events_filter.or(headers.webhook_events);
    let job = NewJob {
        owner: caller.owner(),
        model: spec.model,
        version: spec.version,
        request: scope.with_caller(spec.request),
        priority: create.priority.or(spec.priority).or(headers.priority).unwrap_or_default(),
        scheduled_at: scheduled_at.transpose()?.or(headers.scheduled_at),
        cancel_at: cancel_after.transpose()?.or(headers.cancel_after).map(after),
        idempotency_key: key,
        webhook: webhook(jobs, create.webhook.or(headers.webhook), events.as_deref())?,
        part_of: None,
    };
    if let Some(id) = idempotency::find_elsewhere(service, jobs, &job).await? {
        drop(key_guard);
        return repeated(service, id, wait).await;
    }
    let mut job = store(jobs, job, wait).await?;
    let answer = match job.status {
        Status::Succeeded => jobs.deliver(&mut job).await.map_err(rejection)?,
        _ => None,
    };
    if job.status == Status::Running {
        // Replicate's client treats any status but `starting` in this response as final.
        job.status = Status::Waiting;
    }
    let document = JobDocument::of(&job, answer.as_ref()).json();
    let response = HttpResponse::text(StatusCode::CREATED, "application/json", document.get().to_owned());
    let ignored = ignored.header().map(|names| (IgnoredFields::HEADER, names));
    Ok(HttpResponse {
        headers: [location(job.name())].into_iter().chain(ignored).collect(),
        compress: true,
        ..response
    })
}

/// Responds to the repeated submission of a job that another gateway stores.
async fn repeated(service: &JobService, id: JobId, wait: Duration) -> Result<HttpResponse, Rejection> {
    let mut document = idempotency::wait_for(service, id, wait).await;
    if let Ok(mut fields) = serde_json::from_slice::<BTreeMap<&str, &RawValue>>(&document.body)
        && let Some(status) = fields.get_mut("status").filter(|status| status.get() == r#""processing""#)
    {
        *status = serde_json::from_str(r#""starting""#).expect("a string");
        document.body = serde_json::to_vec(&fields).expect("it was JSON").into();
    }
    let mut response = service::stored_response(service.shared(), document)?;
    if response.status == StatusCode::OK {
        response.status = StatusCode::CREATED;
        response.headers.push(location(id));
    }
    Ok(response)
}
