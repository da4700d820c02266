//! The Open Inference Protocol over HTTP, with Triton's extensions for binary tensors and classification.

mod json_data;
mod response;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use http::HeaderName;
use lineside_disk::FileWorker;
use lineside_wire::{
    InferParams, ModelInfo, ModelState, ModelVersion, PayloadBuilder, TensorSpec, aligned_len,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    Forwarding, Upstream, UpstreamError, UpstreamReply,
    exchange::{Exchange, HttpCall},
};
use response::Layout;
pub use response::fuzz_response;

/// Bytes of JSON before the binary tensors.
const JSON_LENGTH: HeaderName = HeaderName::from_static("inference-header-content-length");

/// From this length on, JSON is decoded on a thread of its own: it takes about a millisecond.
const LARGE_JSON_BYTES_MIN: usize = 256 << 10;

/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub(crate) async fn infer(
    upstream: &Arc<Upstream>,
    params: &InferParams,
    payload: &PayloadBuilder,
    forwarding: Forwarding<'_>,
) -> Result<UpstreamReply, UpstreamError> {
    let call = request(params, payload, forwarding.model);
    let call = call.ok_or_else(|| upstream.unsupported("the payload is shorter than its tensors"))?;
    let mut exchange = upstream.send(call, forwarding).await?;
    let (json, mut binary) = read_json(&mut exchange, forwarding).await?;
    let layout = if json.len() < LARGE_JSON_BYTES_MIN {
        Layout::parse(&json, &params.outputs)
    } else {
        let (worker, wanted) = (FileWorker::default(), params.outputs.clone());
        worker.run(move || Layout::parse(&json, &wanted)).await.map_err(|error| error.to_string())
    };
    let layout = layout.map_err(|problem| malformed(&mut exchange, &problem))?;
    exchange.check_length(layout.length(), forwarding)?;
    exchange.reserve(layout.length(), forwarding)?;
    let mut decoder = layout.into_decoder();
    while let Some(chunk) = binary {
        decoder.push(&chunk).map_err(|problem| malformed(&mut exchange, &problem))?;
        binary = exchange.bounded_chunk(forwarding).await?;
    }
    let reply = decoder.finish().map_err(|problem| malformed(&mut exchange, &problem))?;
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
    let Metadata { versions, inputs, outputs } =
        metadata.map_err(|error| malformed(&mut exchange, &error.to_string()))?;
    exchange.succeed(None);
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

pub(crate) fn malformed(exchange: &mut Exchange, problem: &str) -> UpstreamError {
    exchange.fail(format_args!("its response is malformed: {problem}"))
}

/// `None` if the payload is shorter than its tensors.
fn request(params: &InferParams, payload: &PayloadBuilder, model: &str) -> Option<HttpCall> {
    let json = Bytes::from(request_json(params).to_string());
    let json_length = json.len();
    let (pieces, mut body, mut end) = (payload.clone().into_chunks(), vec![json], 0);
    for input in &params.inputs {
        // A payload has padding between its tensors, and a body has none.
        let start = aligned_len(end)?;
        end = start.checked_add(input.byte_length.try_into().ok()?).filter(|end| *end <= payload.length())?;
        body.extend(slice(&pieces, start..end));
    }
    let mut call =
        HttpCall::post(model_path(model, params.version) + "/infer", "application/octet-stream", body);
    call.headers.insert(JSON_LENGTH, json_length.into());
    Some(call)
}

fn request_json(params: &InferParams) -> Value {
    let inputs = params.inputs.iter().map(|input| {
        let parameters = json!({ "binary_data_size": input.byte_length });
        json!({ "name": input.name, "datatype": input.datatype, "shape": input.shape, "parameters": parameters })
    });
    let outputs = params.outputs.iter().map(|name| match params.classification.get(name) {
        Some(count) => {
            json!({ "name": name, "parameters": { "binary_data": true, "classification": count } })
        }
        None => json!({ "name": name, "parameters": { "binary_data": true } }),
    });
    let mut request = json!({ "inputs": Value::from_iter(inputs), "parameters": params.parameters });
    request["parameters"]["binary_data_output"] = true.into();
    if !params.outputs.is_empty() {
        request["outputs"] = outputs.collect();
    }
    request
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
