//! Takes requests for later.

use std::{borrow::Cow, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode, header};
use lineside_brokers::AUTO_ROUTE;
use lineside_gateway_api::{fields::PREDICT_FIELDS, rerank};
use lineside_gateway_core::{
    auth::{Caller, Permission},
    bounded::Object,
    encoding,
    errors::{Rejection, invalid, unknown_model},
    gateway::Gateway,
    headers,
    inference::{Field, IgnoredFields, check_fields, split_tag},
    models, observe,
    request_context::RequestContext,
    response::HttpResponse,
    route::{Endpoint, Operation, Route, Target},
    routing::mark,
    shared::Shared,
    worker_pool,
};
use lineside_jobs::{Job, NewJob, Request, Status, StoreError, UnixMs, Webhook};
use lineside_wire::{Datatype, Fault, ModelInfo, TENSORS_MAX, Task};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};
use tokio::time::Instant;

use crate::{
    JobService, Jobs, Storing,
    auto_route::model_path,
    document::{self, Prediction},
    files, now,
    options::{self, APPLIED, JobHeaders, KEY_BYTES_MAX, Preference},
    service, webhook,
};

/// When to come again for a job that has just begun.
const LOOK_AGAIN: HeaderValue = HeaderValue::from_static("1");

/// When there may be room again in a store that is full: results expire all the time.
const FULL_RETRY: Duration = Duration::from_secs(60);

/// When the servers with the copies may work again: an election takes a few seconds.
const COPIES_RETRY: Duration = Duration::from_secs(5);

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
                && let Some(answer) = jobs.store.answer(job.id).await.map_err(refused)?
            {
                let mut answer = service::as_it_was(ctx.shared(), answer)?;
                answer.headers.extend([APPLIED, location(&job)]);
                return Ok(answer);
            }
            Ok(receipt(&job))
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

/// Who hands in jobs, and what the cluster has: all that decides whether a request can become one.
#[derive(Clone)]
pub(super) struct Scope {
    shared: Arc<Shared>,
    caller: Caller,
    models: Arc<[ModelInfo]>,
}

impl Scope {
    pub(super) fn of(gateway: &Gateway, caller: &Caller) -> Self {
        Self { shared: Arc::clone(&gateway.shared), caller: caller.clone(), models: gateway.models() }
    }

    /// The same, whose jobs stay in the cluster if `is_local_only`.
    pub(super) fn local_only(self, is_local_only: bool) -> Self {
        Self { caller: self.caller.local_only(is_local_only), ..self }
    }

    /// The name and version of the model that a request runs, if the caller may run it.
    fn model_of(
        &self,
        endpoint: Endpoint,
        target: Option<&Target<'_>>,
        query: Option<&str>,
        probe: &Probe<'_>,
    ) -> Result<(String, Option<String>), Rejection> {
        let name = match (target, endpoint) {
            (Some(target), _) => target.model.to_string(),
            (None, Endpoint::Rerank(_)) if probe.model.is_none() => match rerank::model_in_query(query) {
                Some(name) => name,
                None => models::only_reranker(&self.models, &self.caller)?.to_owned(),
            },
            (None, _) => probe.model()?.to_owned(),
        };
        let (name, version) =
            target.map_or_else(|| split_tag(&name), |target| (name.as_str(), target.version.as_deref()));
        self.model(name, version)?;
        Ok((name.to_owned(), version.map(ToOwned::to_owned)))
    }

    /// Stores with a request whether it may leave the cluster. Its key is checked again when it runs.
    fn with_egress(&self, mut request: Request) -> Request {
        request.headers.extend(self.caller.egress().stored());
        request
    }

    /// The model, if the caller may run it. One that does not serve now is waited for.
    fn model(&self, name: &str, version: Option<&str>) -> Result<&ModelInfo, Rejection> {
        self.shared.may(&self.caller, Permission::Infer, Some(name))?;
        Ok(models::find(&self.models, name, version).map_err(|_| unknown_model(name, version))?)
    }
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
    let job = jobs.store.submit(job, now()).await.map_err(refused)?;
    if wait.is_zero() {
        return Ok(job);
    }
    let until = Instant::now() + wait;
    let waited = jobs.wait(job.id, until, |job| job.status.is_final()).await.map_err(refused)?;
    Ok(waited.unwrap_or(job))
}

fn after(time: Duration) -> UnixMs {
    now().saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

/// Why a store did not do it, for its caller.
pub(super) fn refused(error: StoreError) -> Rejection {
    let unavailable =
        |name, text| Rejection::new(StatusCode::SERVICE_UNAVAILABLE, name, text).retry_in(FULL_RETRY);
    match error {
        StoreError::Full(why) => {
            let text = format!(
                "the job store is full: {why}; the same request without Prefer: respond-async is served"
            );
            unavailable("STORE_FULL", text)
        }
        reused @ StoreError::KeyReused(_) => {
            Rejection::new(StatusCode::UNPROCESSABLE_ENTITY, "IDEMPOTENCY_KEY_REUSED", reused.to_string())
        }
        StoreError::Unavailable(why) => {
            let text = format!(
                "the job cannot be replicated: {why}; the same request without Prefer: respond-async is \
                 served"
            );
            Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "COPIES_UNAVAILABLE", text).retry_in(COPIES_RETRY)
        }
        broken @ (StoreError::Stale { .. } | StoreError::Broken(_)) => {
            tracing::error!(error = %broken, "the job store is failing");
            unavailable("STORE_BROKEN", broken.to_string())
        }
    }
}

/// What a body says of its job, whichever route it is for. What is no JSON says nothing.
#[derive(Default, Deserialize)]
struct Probe<'a> {
    #[serde(default, borrow)]
    model: Option<Cow<'a, str>>,
    #[serde(default)]
    parameters: Option<ProbeParameters>,
}

#[derive(Deserialize)]
struct ProbeParameters {
    #[serde(default)]
    priority: Value,
}

impl<'a> Probe<'a> {
    fn of(body: &'a [u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_default()
    }

    fn owned(self) -> Probe<'static> {
        let model = self.model.map(|model| Cow::Owned(model.into_owned()));
        Probe { model, parameters: self.parameters }
    }

    fn model(&self) -> Result<&str, Rejection> {
        self.model.as_deref().ok_or_else(|| {
            Rejection::bad_request(
                "the body is not a JSON object that names a `model`: without one, no job can be made of it",
            )
        })
    }

    /// As the Open Inference Protocol has it in the parameters of a request, 1 the highest.
    fn priority(&self) -> Option<u8> {
        self.parameters.as_ref()?.priority.as_u64()?.try_into().ok()
    }
}

/// A job that is asked for by itself: by Replicate's clients, and for what no other route has a place for.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "NewJob", extend("examples" = [{"model": "add", "input": {"a": [1.0, 2.0], "b": [3.0, 4.0]}}]))]
pub struct Create {
    /// The model, as NAME, OWNER/NAME or NAME:VERSION. Whatever the owner is, it is passed over.
    #[serde(default)]
    model: Option<String>,
    /// The same.
    #[serde(default)]
    version: Option<String>,
    /// The inputs by their names, as generate takes them; or what the model's task takes: `image` (a data URI), `text`,
    /// `texts`, `query` and `documents`, or `rows`.
    #[serde(default)]
    #[schemars(with = "Option<serde_json::Map<String, Value>>")]
    input: Option<Box<RawValue>>,
    /// In place of `input`: the path that the request is for, such as /v2/models/add/infer.
    #[serde(default)]
    url: Option<String>,
    /// With `url`: the JSON that is sent there.
    #[serde(default)]
    #[schemars(with = "Option<serde_json::Map<String, Value>>")]
    body: Option<Box<RawValue>>,
    /// Who is told of it, by a POST.
    #[serde(default)]
    webhook: Option<String>,
    /// Of what: `start`, `output`, `logs`, `completed`; without, all.
    #[serde(default)]
    webhook_events_filter: Option<Vec<String>>,
    /// It does not run before, for example 2026-12-24T06:00:00Z.
    #[serde(default)]
    scheduled_at: Option<String>,
    /// It is cancelled after this time, if it has not ended, for example 6m.
    #[serde(default)]
    cancel_after: Option<String>,
    /// 1 is the highest.
    #[serde(default)]
    priority: Option<u8>,
    /// The part number for the inspection record.
    #[serde(default)]
    #[expect(dead_code, reason = "for the schema: it is read as it is in `input`")]
    part: Option<Value>,
    /// As the header Idempotency-Key.
    #[serde(default)]
    idempotency_key: Option<String>,
}

/// The members of a [`Create`].
const CREATE_FIELDS: &[Field] = &[
    Field::honoured("model"),
    Field::honoured("version"),
    Field::honoured("input"),
    Field::honoured("url"),
    Field::honoured("body"),
    Field::honoured("webhook"),
    Field::honoured("webhook_events_filter"),
    Field::honoured("scheduled_at"),
    Field::honoured("cancel_after"),
    Field::honoured("priority"),
    Field::honoured("part"),
    Field::honoured("idempotency_key"),
    Field::honoured("wait_s"),
    Field::ignored("stream", "a job has one result"),
    Field::rejected("top_k", &[], "put it into input"),
    Field::rejected("threshold", &[], "put it into input"),
    Field::rejected("heatmap", &["false"], "put it into input"),
];

/// The request that a job stands for, and the model that it runs.
struct JobSpec {
    model: String,
    version: Option<String>,
    request: Request,
    priority: Option<u8>,
    /// The part number in its `input`.
    part: Option<String>,
    /// The fields of its `input` that have no effect.
    ignored: IgnoredFields,
}

impl Create {
    /// The request, by its path or by the inputs of a model.
    fn wanted(
        &self,
        scope: &Scope,
        target: Option<&Target<'_>>,
        uploaded: Option<Bytes>,
    ) -> Result<JobSpec, Rejection> {
        match (&self.url, &self.input) {
            (Some(url), None) => by_path(scope, url, self.body.as_deref()),
            (None, Some(input)) => self.by_input(scope, target, input, uploaded),
            _ => Err(Rejection::bad_request("there must be either `input`, or `url` with a `body`")),
        }
    }

    fn by_input(
        &self,
        scope: &Scope,
        target: Option<&Target<'_>>,
        input: &RawValue,
        uploaded: Option<Bytes>,
    ) -> Result<JobSpec, Rejection> {
        let of_path = target.map(|target| target.model.to_string());
        let named = of_path.or_else(|| self.version.clone()).or_else(|| self.model.clone());
        let named = named
            .ok_or_else(|| Rejection::bad_request("`model` is missing: NAME, OWNER/NAME or NAME:VERSION"))?;
        let named = named.rsplit('/').next().unwrap_or_default();
        let (name, version) = match named.split_once(':') {
            Some((name, version)) => (name, Some(version)),
            None => (named, None),
        };
        let path = model_path(name, version);
        let mut ignored = IgnoredFields::default();
        let model = scope.model(name, version)?;
        // An input tensor may have that name.
        let is_tensor = model.inputs.iter().any(|input| input.name == "part");
        let part = if is_tensor { None } else { part_in(input.get().as_bytes())? };
        let request = match image(model, input, uploaded)? {
            Some((media, image)) => {
                let query;
                (query, ignored) = image_query(input)?;
                post(format!("{path}/predict{query}"), &media, image)
            }
            None => {
                check_json_inputs(model, input)?;
                let mut request =
                    post(format!("{path}/generate"), "application/json", input.get().to_owned().into());
                request.headers.push((AUTO_ROUTE.0.to_owned(), AUTO_ROUTE.1.to_owned()));
                request
            }
        };
        let version = version.map(ToOwned::to_owned);
        Ok(JobSpec { model: name.to_owned(), version, request, priority: None, part, ignored })
    }
}

pub(super) fn post(target: String, media: &str, body: Bytes) -> Request {
    let headers = vec![(header::CONTENT_TYPE.to_string(), media.to_owned())];
    Request { method: Method::POST.to_string(), target, headers, body }
}

/// One request of a batch.
pub(super) fn part(scope: &Scope, url: &str, body: &RawValue) -> Result<NewJob, Rejection> {
    let JobSpec { model, version, request, priority, .. } = by_path(scope, url, Some(body))?;
    let (request, priority) = (scope.with_egress(request), priority.unwrap_or_default());
    Ok(NewJob { owner: scope.caller.owner(), model, version, request, priority, ..NewJob::default() })
}

/// A request for one of the routes that run models.
fn by_path(scope: &Scope, url: &str, body: Option<&RawValue>) -> Result<JobSpec, Rejection> {
    let uri: http::Uri = url
        .parse()
        .map_err(|_| Rejection::bad_request("`url` must be a path, such as /v2/models/add/infer"))?;
    let route = Route::find(&Method::POST, uri.path()).ok().filter(|route| route.operation.runs_model());
    let route = route.ok_or_else(|| {
        Rejection::bad_request(
            "`url` is not a path that runs a model: POST /v2/models/add/infer is one, without host",
        )
    })?;
    let body =
        body.ok_or_else(|| Rejection::bad_request("`body` is missing: the JSON that is sent to `url`"))?;
    let probe = Probe::of(body.get().as_bytes());
    let (model, version) =
        scope.model_of(route.operation.endpoint, route.target.as_ref(), uri.query(), &probe)?;
    let target = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let request = post(target, "application/json", Bytes::from(body.get().to_owned()));
    Ok(JobSpec {
        model,
        version,
        request,
        priority: probe.priority(),
        part: None,
        ignored: IgnoredFields::default(),
    })
}

/// What is said of an image among the inputs.
fn said_image(input: &RawValue) -> Option<Cow<'_, str>> {
    #[derive(Deserialize)]
    struct Input<'a> {
        #[serde(default, borrow)]
        image: Option<Cow<'a, str>>,
    }
    serde_json::from_str::<Input<'_>>(input.get()).ok()?.image
}

/// The fields that stand beside an image among the inputs, as the query of `/predict`, with those that have no effect.
fn image_query(input: &RawValue) -> Result<(String, IgnoredFields), Rejection> {
    #[derive(Deserialize)]
    struct Input {
        top_k: Option<u32>,
        threshold: Option<f64>,
        heatmap: Option<bool>,
    }
    const OWN_FIELDS: &[Field] =
        &[Field::honoured("image"), Field::rejected("version", &[], "write the model as NAME:VERSION")];

    let ignored = check_fields(&[OWN_FIELDS, PREDICT_FIELDS], input.get().as_bytes())?;
    let Input { top_k, threshold, heatmap } = serde_json::from_str(input.get()).map_err(|error| {
        Rejection::bad_request(format!("input.top_k, input.threshold or input.heatmap is invalid: {error}"))
    })?;
    let pairs = [
        top_k.map(|count| format!("top_k={count}")),
        threshold.map(|score| format!("threshold={score}")),
        heatmap.map(|is_wanted| format!("heatmap={is_wanted}")),
    ];
    let query = pairs.into_iter().flatten().collect::<Vec<_>>().join("&");
    Ok((if query.is_empty() { query } else { format!("?{query}") }, ignored))
}

/// Rejects at once an input that could only fail when its job runs.
fn check_json_inputs(model: &ModelInfo, input: &RawValue) -> Result<(), Rejection> {
    let mut halves =
        model.inputs.iter().filter(|spec| matches!(spec.datatype, Datatype::Fp16 | Datatype::Bf16));
    let is_given = |name: &str| {
        serde_json::from_str::<Object<'_, TENSORS_MAX>>(input.get())
            .is_ok_and(|fields| fields.0.contains_key(name))
    };
    let Some(spec) = halves.find(|spec| is_given(&spec.name)) else { return Ok(()) };
    Err(Rejection::bad_request(format!(
        "input.{} is {}, which JSON cannot represent: send binary tensor data to /v2/models/{}/infer with the header \
         Prefer: respond-async",
        spec.name, spec.datatype, model.name
    )))
}

/// The part number among the members of a JSON object.
fn part_in(object: &[u8]) -> Result<Option<String>, Fault> {
    #[derive(Deserialize)]
    struct Given {
        part: Option<Value>,
    }
    match serde_json::from_slice(object).ok().and_then(|given: Given| given.part) {
        None => Ok(None),
        Some(Value::String(text)) => observe::part_number(&text).map(Some),
        Some(Value::Number(number)) => Ok(Some(number.to_string())),
        Some(_) => Err(invalid("part must be a string or a number")),
    }
}

/// The image that a request names as a file: Replicate's client hands in files before.
async fn uploaded(service: &JobService, create: &Create) -> Result<Option<Bytes>, Rejection> {
    let said = create.input.as_deref().and_then(said_image);
    let id = said.as_deref().and_then(|image| image.strip_prefix("/v1/files/"));
    match id {
        Some(id) => files::read(service, "input.image", id).await.map(Some),
        None => Ok(None),
    }
}

/// The image among the inputs, for a model that takes images: a data URI, or what was `uploaded`.
fn image(
    model: &ModelInfo,
    input: &RawValue,
    uploaded: Option<Bytes>,
) -> Result<Option<(String, Bytes)>, Rejection> {
    let is_undescribed = models::has_unknown_tasks(model) && model.inputs.is_empty();
    if !model.tasks.contains(&Task::Predict) && !is_undescribed {
        return Ok(None);
    }
    if let Some(image) = uploaded {
        return Ok(Some(("application/octet-stream".to_owned(), image)));
    }
    let Some(image) = said_image(input) else { return Ok(None) };
    let read = || {
        let (media, data) = image.strip_prefix("data:")?.split_once(";base64,")?;
        Some((media.to_owned(), BASE64.decode(data).ok()?.into()))
    };
    read().map(Some).ok_or_else(|| {
        Rejection::bad_request(
            "input.image must be a data URI, such as data:image/png;base64,…, or a file that was uploaded to \
             /v1/files",
        )
    })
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
        Status::Succeeded => jobs.store.answer(job.id).await.map_err(refused)?,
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
