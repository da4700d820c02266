//! Turns the body of `POST /v1/jobs` into the request that the job runs.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::Method;
use lineside_brokers::AUTO_ROUTE;
use lineside_gateway_api::fields::PREDICT_FIELDS;
use lineside_gateway_core::{
    cluster::models,
    endpoints::{Route, Target},
    errors::{Rejection, invalid},
    inference::{Field, IgnoredFields, check_fields},
    json::bounded::Object,
    transport::headers::part_number,
};
use lineside_jobs::{NewJob, Request};
use lineside_wire::{Datatype, Fault, ModelInfo, TENSORS_MAX, Task};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use crate::{
    JobService,
    batch::files,
    scope::{Probe, Scope},
    stored_request::{model_path, post},
};

/// An explicit request for a job, as Replicate's clients send it. It also has options that other routes lack.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "NewJob", extend("examples" = [{"model": "add", "input": {"a": [1.0, 2.0], "b": [3.0, 4.0]}}]))]
pub struct Create {
    /// The model, as NAME, OWNER/NAME or NAME:VERSION. The owner is ignored.
    #[serde(default)]
    model: Option<String>,
    /// An alias of `model`.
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
    /// The URL that is notified by a POST.
    #[serde(default)]
    pub(crate) webhook: Option<String>,
    /// The events to notify of: `start`, `output`, `logs`, `completed`. The default is all.
    #[serde(default)]
    pub(crate) webhook_events_filter: Option<Vec<String>>,
    /// The earliest start, for example 2026-12-24T06:00:00Z.
    #[serde(default)]
    pub(crate) scheduled_at: Option<String>,
    /// Cancels the job if it has not finished after this time, for example 6m.
    #[serde(default)]
    pub(crate) cancel_after: Option<String>,
    /// 1 is the highest.
    #[serde(default)]
    pub(crate) priority: Option<u8>,
    /// The part number for the inspection record.
    #[serde(default)]
    #[expect(dead_code, reason = "for the schema: it is read as it is in `input`")]
    part: Option<Value>,
    /// The same as the header Idempotency-Key.
    #[serde(default)]
    pub(crate) idempotency_key: Option<String>,
}

/// The fields of a [`Create`].
pub(crate) const CREATE_FIELDS: &[Field] = &[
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

/// The request that a job runs, and its model.
pub(crate) struct JobSpec {
    pub(crate) model: String,
    pub(crate) version: Option<String>,
    pub(crate) request: Request,
    pub(crate) priority: Option<u8>,
    /// The part number in its `input`.
    pub(crate) part: Option<String>,
    /// The fields of its `input` that have no effect.
    pub(crate) ignored: IgnoredFields,
}

impl Create {
    /// Builds the job's request, from `url` and `body` or from `input`.
    pub(crate) fn to_spec(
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
        let path_model = target.map(|target| target.model.to_string());
        let full_name = path_model.or_else(|| self.version.clone()).or_else(|| self.model.clone());
        let full_name = full_name
            .ok_or_else(|| Rejection::bad_request("`model` is missing: NAME, OWNER/NAME or NAME:VERSION"))?;
        let full_name = full_name.rsplit('/').next().unwrap_or_default();
        let (name, version) = match full_name.split_once(':') {
            Some((name, version)) => (name, Some(version)),
            None => (full_name, None),
        };
        let path = model_path(name, version);
        let mut ignored = IgnoredFields::default();
        let model = scope.model(name, version)?;
        // An input tensor may itself be named `part`.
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

/// Builds the request for `url`, which must be an inference route.
pub(crate) fn by_path(scope: &Scope, url: &str, body: Option<&RawValue>) -> Result<JobSpec, Rejection> {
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

/// Returns the field `image` of `input`.
fn image_field(input: &RawValue) -> Option<Cow<'_, str>> {
    #[derive(Deserialize)]
    struct Input<'a> {
        #[serde(default, borrow)]
        image: Option<Cow<'a, str>>,
    }
    serde_json::from_str::<Input<'_>>(input.get()).ok()?.image
}

/// Converts the other fields of an image's `input` into the query of `/predict`. Also returns the ignored fields.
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

/// Rejects at submission an input that would certainly fail when the job runs.
fn check_json_inputs(model: &ModelInfo, input: &RawValue) -> Result<(), Rejection> {
    let mut half_precision =
        model.inputs.iter().filter(|spec| matches!(spec.datatype, Datatype::Fp16 | Datatype::Bf16));
    let is_given = |name: &str| {
        serde_json::from_str::<Object<'_, TENSORS_MAX>>(input.get())
            .is_ok_and(|fields| fields.0.contains_key(name))
    };
    let Some(spec) = half_precision.find(|spec| is_given(&spec.name)) else { return Ok(()) };
    Err(Rejection::bad_request(format!(
        "input.{} is {}, which JSON cannot represent: send binary tensor data to /v2/models/{}/infer with the header \
         Prefer: respond-async",
        spec.name, spec.datatype, model.name
    )))
}

/// Returns the part number in a JSON object's field `part`.
pub(crate) fn part_in(object: &[u8]) -> Result<Option<String>, Fault> {
    #[derive(Deserialize)]
    struct Fields {
        part: Option<Value>,
    }
    match serde_json::from_slice(object).ok().and_then(|fields: Fields| fields.part) {
        None => Ok(None),
        Some(Value::String(text)) => part_number(&text).map(Some),
        Some(Value::Number(number)) => Ok(Some(number.to_string())),
        Some(_) => Err(invalid("part must be a string or a number")),
    }
}

/// Reads the uploaded file that `input.image` refers to, if any. Replicate's client uploads files before it creates a
/// job.
pub(crate) async fn uploaded_image(
    service: &JobService,
    create: &Create,
) -> Result<Option<Bytes>, Rejection> {
    let reference = create.input.as_deref().and_then(image_field);
    let id = reference.as_deref().and_then(|image| service.base.strip(image).strip_prefix("/v1/files/"));
    match id {
        Some(id) => files::read(service, "input.image", id).await.map(Some),
        None => Ok(None),
    }
}

/// Returns the media type and bytes of the input image, for a model that takes images. The image is a data URI, or
/// `uploaded`.
pub(crate) fn image(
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
    let Some(image) = image_field(input) else { return Ok(None) };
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

/// Builds the job for one request of a batch.
pub(crate) fn batch_job(scope: &Scope, url: &str, body: &RawValue) -> Result<NewJob, Rejection> {
    let JobSpec { model, version, request, priority, .. } = by_path(scope, url, Some(body))?;
    let (request, priority) = (scope.with_caller(request), priority.unwrap_or_default());
    Ok(NewJob { owner: scope.caller.owner(), model, version, request, priority, ..NewJob::default() })
}
