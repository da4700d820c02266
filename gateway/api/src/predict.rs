//! `POST /v2/models/{model}/predict`: an image, a text or a table in; labels, boxes, scores and a verdict out.
//!
//! ```sh
//! curl --data-binary @part.jpg 'http://localhost:8080/v2/models/surface/predict?verdict'   # OK or NOK
//! curl -F top_k=3 -F image=@part.jpg http://localhost:8080/v2/models/surface/predict       # the full prediction
//! curl --data-binary @shift.csv http://localhost:8080/v2/models/tool-wear/predict
//! ```
//!
//! The body is sent to the node unchanged. The node decodes it, and limits its pixels, texts or rows. The gateway only
//! counts texts, for rate limits.

pub mod form;
mod media;
mod params;
mod prediction;
mod preview;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use lineside_gateway_core::{
    dispatch::InferenceError,
    endpoints::Target,
    errors::{Rejection, excerpt, invalid},
    inference::{Inference, TaskRoute},
    request_context::RequestContext,
    telemetry::observe,
    transport::{body::detached, headers::part_number, query::query_pairs, response::HttpResponse},
};
use lineside_wire::{Parameter, Parameters, TaskSpec};

pub use params::PredictRequest;
pub use prediction::Inspected;
pub(crate) use prediction::document;
use prediction::{Output, PredictCall};

/// The maximum number of labels or boxes that a client can request, which is also the node's limit.
const TOP_K_MAX: i64 = 1000;

/// The header that carries each warning of a verdict-only response.
const WARNING: HeaderName = HeaderName::from_static("x-lineside-warning");

/// The maximum number of warning headers. A node has fewer warnings, but an upstream may send any number.
const WARNINGS_MAX: usize = 4;

/// The accepted names of the form part that holds the input.
const INPUT_PARTS: [&str; 4] = ["image", "file", "document", "text"];

/// Handles a request whose body is the model's input, or a multipart form that contains it.
pub fn answer<'a>(
    ctx: &'a mut RequestContext<'_>,
    target: &'a Target<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let query = ctx.head.uri.query().unwrap_or_default();
        let mut parameters = Parameters::new();
        let only_verdict = wants_verdict(&ctx.head.headers, query);
        for (name, value) in query_pairs(query) {
            // The router has validated the other parameters.
            if let Some(value) = parameter(&name, &value) {
                add(&mut parameters, &name, value?)?;
            }
        }
        let content_type = ctx.head.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let mut content_type = content_type.unwrap_or_default().to_owned();
        let keep_as = (ctx.shared().config().recent > 0)
            .then(|| (ctx.state.id.to_str().unwrap_or_default().to_owned(), ctx.head.uri.path().to_owned()));
        let length = ctx.streamable_length();
        let streamed = ctx.stream_body(preview::HEAD_BYTES, |inference, head| {
            let model =
                inference.task_model(&target.model, target.version.as_deref(), TaskRoute::Predict).ok()?;
            preview::decode(model, &content_type, head, length?, parameters.clone())
        });
        let (body, reservation, head_start) = streamed.await?;
        let (element, mut body) = (body.as_element(), body.into_bytes());

        let mut inference = ctx.inference()?;
        inference.set_head_start(head_start);
        let model = inference.task_model(&target.model, target.version.as_deref(), TaskRoute::Predict)?;
        if media::essence(&content_type) == "multipart/form-data" {
            let part = input_part(&body, &content_type, &mut parameters)?;
            // Client libraries give an image's part arbitrary content types, so only its bytes count.
            content_type =
                if model.spec.is_some_and(TaskSpec::takes_image) { String::new() } else { part.content_type };
            body = part.bytes;
        }
        let mut call = PredictCall::new(model, &content_type, detached(body), parameters)?;
        if let Some(element) = element {
            call.input.prefer_contiguous(element);
        }
        let warnings = Arc::new(OnceLock::new());
        let output = Output { only_verdict, keep_as, warnings: Arc::clone(&warnings) };
        let body = call.run(inference, reservation, output).await?;
        let mut response =
            body.into_response(if only_verdict { "text/plain; charset=utf-8" } else { "application/json" });
        let texts = warnings.get().and_then(serde_json::Value::as_array).into_iter().flatten();
        let values = texts.filter_map(|text| HeaderValue::from_bytes(text.as_str()?.as_bytes()).ok());
        response.headers.extend(values.take(WARNINGS_MAX).map(|value| (WARNING, value)));
        Ok(response)
    })
}

/// Runs a model on a station's image. `id` is the request id in the log.
///
/// # Errors
/// The model takes no images, or the call fails.
pub async fn of_image(
    inference: Inference<'_>,
    id: &str,
    (name, version): (&str, Option<&str>),
    image: Bytes,
    parameters: Parameters,
) -> Result<Inspected, InferenceError> {
    let model = inference.task_model(name, version, TaskRoute::Predict)?;
    if model.spec.is_some_and(|spec| !spec.takes_image()) {
        return Err(invalid(format!("the model {name} takes no images")).into());
    }
    let shared = inference.shared();
    let keep_as = (shared.config().recent > 0).then(|| (id.to_owned(), format!("/v2/models/{name}/predict")));
    // Reserve nothing: the camera bounds the image size, and uploads that exhaust the gateway's memory budget must not
    // stop a production line.
    let reservation = shared.bodies.reserve(0)?;
    let call = PredictCall::new(model, "", image, parameters);
    let call = call.map_err(|rejection| invalid(rejection.message()))?;
    call.inspect(inference, reservation, keep_as).await
}

/// Returns the form part that holds the input, and adds the other parts to `parameters`.
fn input_part(
    body: &Bytes,
    content_type: &str,
    parameters: &mut Parameters,
) -> Result<form::Part, Rejection> {
    let mut parts =
        form::boundary(content_type).and_then(|boundary| form::parts(body, &boundary)).map_err(|error| {
            Rejection::bad_request(format!("the body is not a form (multipart/form-data): {error}"))
        })?;
    let is_input = |part: &form::Part| INPUT_PARTS.contains(&part.name.as_str());
    let at =
        parts.iter().position(is_input).or_else(|| parts.iter().position(|part| part.file_name.is_some()));
    let at = at.ok_or_else(|| {
        Rejection::bad_request("the form has no part with a file: name it `image` or `file`")
    })?;
    let input = parts.remove(at);
    for part in parts {
        if part.file_name.is_some() || is_input(&part) {
            return Err(Rejection::bad_request("the form has two files: send one with each request"));
        }
        let value = std::str::from_utf8(&part.bytes).unwrap_or_default();
        let parameter = parameter(&part.name, value).ok_or_else(|| {
            Rejection::bad_request(format!(
                "the form has a part {:?}: beside the file there may be top_k, threshold, heatmap and part",
                excerpt(&part.name)
            ))
        })?;
        add(parameters, &part.name, parameter?)?;
    }
    Ok(input)
}

/// Parses a parameter for the model or its record. Returns `None` for any other name.
fn parameter(name: &str, value: &str) -> Option<Result<Parameter, Rejection>> {
    let value = value.trim();
    match name {
        "top_k" => {
            let count = value.parse::<i64>().ok().filter(|count| (1..=TOP_K_MAX).contains(count));
            let reject =
                || Rejection::bad_request(format!("top_k must be a whole number from 1 to {TOP_K_MAX}"));
            Some(count.map(Parameter::Integer).ok_or_else(reject))
        }
        "threshold" => {
            let score = value.parse::<f64>().ok().filter(|score| score.is_finite());
            let reject = || Rejection::bad_request("threshold must be a number, for example 0.5");
            Some(score.map(Parameter::Number).ok_or_else(reject))
        }
        "heatmap" => Some(match value {
            "" | "1" | "true" => Ok(Parameter::Bool(true)),
            "0" | "false" => Ok(Parameter::Bool(false)),
            _ => Err(Rejection::bad_request("heatmap must be true or false")),
        }),
        "part" => Some(part_number(value).map(Parameter::Text).map_err(Rejection::from)),
        _ => None,
    }
}

fn add(parameters: &mut Parameters, name: &str, value: Parameter) -> Result<(), Rejection> {
    let key = if name == "part" { observe::PART_PARAMETER } else { name };
    match parameters.insert(key.to_owned(), value) {
        None => Ok(()),
        Some(_) => Err(Rejection::bad_request(format!("{name} is given twice"))),
    }
}

/// Returns whether only the verdict is requested: by `?verdict`, or by an `Accept` with plain text and without JSON.
fn wants_verdict(headers: &HeaderMap, query: &str) -> bool {
    let pair = query_pairs(query).find(|(name, _)| name == "verdict");
    if let Some((_, value)) = pair {
        return !matches!(&*value, "0" | "false");
    }
    let accepts = |media: &str| {
        headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok()).any(|value| {
            value
                .split(',')
                .any(|range| range.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case(media))
        })
    };
    let text = accepts("text/plain") || accepts("text/*");
    text && !accepts("application/json")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: header::HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, value.parse().expect("a legal value"))])
    }

    #[test]
    fn verdict_only_is_requested_by_query_or_accept_header() {
        let wants = |accept: &str, query: &str| wants_verdict(&headers(header::ACCEPT, accept), query);
        assert!(wants("text/plain", "") && wants("text/html, Text/Plain;q=0.5", "") && wants("text/*", ""));
        assert!(wants("*/*", "verdict") && wants("application/json", "top_k=1&verdict=1"));
        assert!(!wants("*/*", "") && !wants("application/json, text/plain", ""));
        assert!(!wants("text/plain", "verdict=0") && !wants("*/*", "verdicts"));
    }

    #[test]
    fn invalid_parameter_is_rejected_at_the_gateway() {
        let parse = |name, value| parameter(name, value).and_then(Result::ok);
        assert_eq!(parse("top_k", "3"), Some(Parameter::Integer(3)));
        assert_eq!(parse("threshold", " 0.5 "), Some(Parameter::Number(0.5)));
        assert_eq!(parse("heatmap", ""), Some(Parameter::Bool(true)));
        assert!(parameter("explain", "").is_none());
        for (name, value) in [
            ("top_k", "0"),
            ("top_k", "-1"),
            ("top_k", "1.5"),
            ("top_k", ""),
            ("threshold", "NaN"),
            ("heatmap", "red"),
        ] {
            assert!(parameter(name, value).is_some_and(|value| value.is_err()), "{name}={value}");
        }
    }
}
