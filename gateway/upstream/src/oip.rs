//! The Open Inference Protocol over HTTP, with Triton's extensions for binary tensors and classification where the
//! server lists them.

mod json_data;
mod request;
mod response;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use http::HeaderName;
use lineside_disk::FileWorker;
use lineside_wire::{InferParams, ModelInfo, ModelState, ModelVersion, PayloadBuilder, TensorSpec};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::time::Instant;

use crate::{
    Forwarding, Upstream, UpstreamError, UpstreamFailure, UpstreamReply,
    error::FormatError,
    exchange::{Exchange, HttpCall},
    extensions::Extensions,
};
use response::Layout;
pub use response::fuzz_response;

/// Bytes of JSON before the binary tensors.
const JSON_LENGTH: HeaderName = HeaderName::from_static("inference-header-content-length");

/// From this length on, JSON is decoded on a thread of its own: it takes about a millisecond.
const LARGE_JSON_BYTES_MIN: usize = 256 << 10;

/// How many times as long as its bytes a tensor usually is in JSON.
const JSON_TIMES: usize = 4;

/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub(crate) async fn infer(
    upstream: &Arc<Upstream>,
    params: &InferParams,
    payload: &PayloadBuilder,
    forwarding: Forwarding<'_>,
) -> Result<UpstreamReply, UpstreamError> {
    let call = encode(upstream, params, payload, forwarding).await?;
    let mut exchange = upstream.send(call, forwarding).await?;
    let (json, mut binary) = read_json(&mut exchange, forwarding).await?;
    let layout = if json.len() < LARGE_JSON_BYTES_MIN {
        Layout::parse(&json, &params.outputs)
    } else {
        let (worker, wanted) = (FileWorker::default(), params.outputs.clone());
        let parsed = worker.run(move || Ok(Layout::parse(&json, &wanted))).await;
        parsed.map_err(|error| FormatError::Response(error.to_string())).flatten()
    };
    let layout = layout.map_err(|problem| malformed(&mut exchange, problem))?;
    exchange.check_length(layout.length(), forwarding)?;
    exchange.reserve(layout.length(), forwarding)?;
    let mut decoder = layout.into_decoder();
    while let Some(chunk) = binary {
        decoder.push(&chunk).map_err(|problem| malformed(&mut exchange, problem))?;
        binary = exchange.bounded_chunk(forwarding).await?;
    }
    let reply = decoder.finish().map_err(|problem| malformed(&mut exchange, problem))?;
    Ok(UpstreamReply { took: exchange.succeed(None), ..reply })
}

pub(crate) async fn describe(
    upstream: &Arc<Upstream>,
    model: &str,
    deadline: Instant,
) -> Result<ModelInfo, UpstreamError> {
    #[derive(Deserialize)]
    struct Metadata {
        versions: Option<Vec<String>>,
        inputs: Vec<TensorSpec>,
        outputs: Vec<TensorSpec>,
    }

    let forwarding = Forwarding::control(model, deadline);
    let mut exchange = upstream.send(HttpCall::get(model_path(model, None)), forwarding).await?;
    let metadata = serde_json::from_slice(&exchange.body(forwarding).await?);
    let Metadata { versions, inputs, outputs } = metadata.map_err(|error| malformed(&mut exchange, error))?;
    exchange.succeed(None);
    // So that no request has to ask.
    extensions(upstream, deadline).await;
    let latest = versions.iter().flatten().filter_map(|version| version.parse().ok()).max();
    Ok(ModelInfo {
        name: model.parse().or_else(|_| "upstream".parse()).expect("the placeholder is a valid name"),
        version: latest.unwrap_or(ModelVersion::ONLY),
        state: ModelState::Ready,
        reason: None,
        inputs,
        outputs,
        slots: 0,
        tasks: Vec::new(),
        engine: None,
    })
}

pub(crate) fn model_path(model: &str, version: Option<ModelVersion>) -> String {
    let version = version.map(|version| format!("/versions/{version}")).unwrap_or_default();
    format!("/v2/models/{}{version}", utf8_percent_encode(model, RESERVED))
}

/// The parts of `pieces` that lie within `range` of their concatenation. Nothing is copied.
pub(crate) fn slice(pieces: &[Bytes], range: Range<usize>) -> impl Iterator<Item = Bytes> {
    let mut at = 0;
    pieces.iter().filter_map(move |piece| {
        let (start, end) = (range.start.saturating_sub(at), range.end.saturating_sub(at).min(piece.len()));
        at += piece.len();
        (start < end).then(|| piece.slice(start..end))
    })
}

pub(crate) fn malformed(exchange: &mut Exchange, problem: impl std::fmt::Display) -> UpstreamError {
    exchange.fail(format_args!("its response is malformed: {problem}"))
}

/// Encodes a request in the best form that the server reads.
async fn encode(
    upstream: &Arc<Upstream>,
    params: &InferParams,
    payload: &PayloadBuilder,
    forwarding: Forwarding<'_>,
) -> Result<HttpCall, UpstreamError> {
    const BINARY: &str = "binary_tensor_data";

    let tensors = request::inputs(params, payload);
    let tensors = tensors.ok_or_else(|| upstream.unsupported("the payload is shorter than its tensors"))?;
    let extensions = extensions(upstream, forwarding.deadline).await;
    if extensions.has(BINARY) {
        return Ok(request::binary(params, tensors, forwarding.model));
    }
    if !params.classification.is_empty() && !extensions.has("classification") {
        return Err(upstream.unsupported("it lacks the extension `classification`"));
    }
    let call = if payload.length() < LARGE_JSON_BYTES_MIN / JSON_TIMES {
        request::json(params, &tensors, forwarding.model)
    } else {
        // A failure here would claim that the request has run.
        let no_memory = |_| upstream.unsupported("the gateway has no memory to write it as JSON");
        (forwarding.reserve)(payload.length().saturating_mul(JSON_TIMES)).map_err(no_memory)?;
        let (params, tensors, model) = (params.clone(), tensors.clone(), forwarding.model.to_owned());
        let encoded = FileWorker::default().run(move || Ok(request::json(&params, &tensors, &model))).await;
        encoded.map_err(|error| FormatError::Request(error.to_string())).flatten()
    };
    match call {
        Ok(call) => Ok(call),
        Err(problem) if extensions.lacks(BINARY) => {
            Err(upstream.unsupported(format_args!("{problem}, and it lacks the extension `{BINARY}`")))
        }
        // A server that lists nothing may still read it.
        Err(_) => Ok(request::binary(params, tensors, forwarding.model)),
    }
}

/// Returns what the server lists, and asks it if that is not known. Probes renew it.
async fn extensions(upstream: &Arc<Upstream>, deadline: Instant) -> Arc<Extensions> {
    if let Some(known) = upstream.extensions().clone() {
        return known;
    }
    // The request that waits for this needs most of its time.
    let now = Instant::now();
    let forwarding = Forwarding::control("", now + deadline.saturating_duration_since(now) / 4);
    let metadata = async {
        let mut exchange = upstream.send(HttpCall::get("/v2"), forwarding).await?;
        let body = exchange.body(forwarding).await?;
        exchange.succeed(None);
        Ok::<_, UpstreamError>(body)
    };
    match metadata.await {
        Ok(metadata) => upstream.learn_extensions(&metadata),
        // A proxy may pass on only the paths of models. Binary tensors are what Triton's clients send.
        Err(error) if matches!(error.failure, UpstreamFailure::Missing | UpstreamFailure::Rejected) => {
            *upstream.extensions() = Some(Arc::new(Extensions::binary()));
        }
        Err(_) => {}
    }
    upstream.extensions().clone().unwrap_or_else(|| Arc::new(Extensions::binary()))
}

/// Reads a response's JSON. Also returns the bytes that came behind it, unless the body has ended.
async fn read_json(
    exchange: &mut Exchange,
    forwarding: Forwarding<'_>,
) -> Result<(Bytes, Option<Bytes>), UpstreamError> {
    let length =
        exchange.headers().get(JSON_LENGTH).map(|length| length.to_str().ok()?.parse::<usize>().ok());
    let length = match length {
        None => return Ok((exchange.body(forwarding).await?, None)),
        Some(None) => return Err(malformed(exchange, "Inference-Header-Content-Length is not a number")),
        Some(Some(length)) => length,
    };
    let mut json = Vec::new();
    while let Some(mut chunk) = exchange.bounded_chunk(forwarding).await? {
        let part = chunk.split_to(chunk.len().min(length - json.len()));
        exchange.reserve(part.len(), forwarding)?;
        json.extend_from_slice(&part);
        if json.len() == length {
            return Ok((json.into(), Some(chunk)));
        }
    }
    Err(malformed(exchange, "the body is shorter than Inference-Header-Content-Length"))
}
