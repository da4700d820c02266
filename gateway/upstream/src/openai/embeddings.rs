//! The task `embed` as a request to `/embeddings`.

use std::{borrow::Cow, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use lineside_wire::{
    AlignedBuffer, Datatype, InferParams, ModelVersion, Parameter, Parameters, PayloadBuilder, Task, Tensor,
    bytes_elements, join_tensors, split_pieces,
};
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};

use super::{JSON, completion::Usage, errors::ResponseError};
use crate::{
    Forwarding, Upstream, UpstreamError, UpstreamFailure, UpstreamReply, config::Protocol,
    error::FormatError, exchange::HttpCall,
};

/// Most texts of one request, as at OpenAI and on a node.
const TEXTS_MAX: u64 = 2048;

/// Tokens that a server may add to each text: special tokens, and the model's default prompt.
const ADDED_TOKENS: u64 = 64;

const OUTPUTS: [&str; 2] = [Task::EMBEDDING, Task::TOKEN_COUNT];

/// What the response must have.
#[derive(Clone, Copy)]
pub(super) struct Expected {
    pub texts: usize,
    pub dimensions: Option<u64>,
}

#[derive(Deserialize)]
struct Response<'a> {
    #[serde(borrow)]
    data: Option<Vec<Embedding<'a>>>,
    usage: Option<Usage>,
}

#[derive(Deserialize)]
struct Embedding<'a> {
    index: Option<usize>,
    #[serde(borrow)]
    embedding: &'a RawValue,
}

/// Runs [`Task::Embed`]. Any other request is unsupported.
pub(crate) async fn embed(
    upstream: &Arc<Upstream>,
    params: &InferParams,
    payload: &PayloadBuilder,
    forwarding: Forwarding<'_>,
) -> Result<UpstreamReply, UpstreamError> {
    let protocol = upstream.config().protocol;
    let (call, expected) = encode(params, payload, protocol, forwarding.model)
        .map_err(|problem| upstream.unsupported(problem))?;
    let mut exchange = upstream.send(call, forwarding).await?;
    let body = exchange.body(forwarding).await?;
    let (tensors, tokens) = decode(&body, expected).map_err(|error| error.end(&mut exchange, None))?;
    drop(body);

    let named = params.outputs.iter().filter_map(|name| tensors.iter().find(|tensor| tensor.name == *name));
    let wanted = if params.outputs.is_empty() { tensors.to_vec() } else { named.cloned().collect() };
    let (outputs, pieces) = join_tensors(&wanted);
    exchange.reserve(pieces.length(), forwarding)?;
    let took = exchange.succeed(tokens);
    let mut buffer = AlignedBuffer::with_length(pieces.length());
    for piece in pieces.into_chunks() {
        buffer.fill(&piece);
    }
    Ok(UpstreamReply {
        version: params.version,
        outputs,
        parameters: Parameters::new(),
        payload: buffer.freeze(),
        took,
    })
}

fn encode(
    params: &InferParams,
    payload: &PayloadBuilder,
    protocol: Protocol,
    model: &str,
) -> Result<(HttpCall, Expected), FormatError> {
    if params.task != Some(Task::Embed) {
        return Err(FormatError::Request(
            "OpenAI's protocol has only generations and embeddings, no tensors and no predictions".to_owned(),
        ));
    }
    if !params.classification.is_empty() {
        return Err(FormatError::Request("embeddings have no classification".to_owned()));
    }
    let is_wanted = |name: &&&str| params.outputs.iter().any(|output| output == **name);
    if OUTPUTS.iter().filter(is_wanted).count() != params.outputs.len() {
        return Err(FormatError::Request(format!(
            "the outputs of embeddings are {}, each at most once",
            OUTPUTS.join(" and ")
        )));
    }
    // Base64 has a third of the bytes. Servers that do not know it send numbers.
    let mut fields = json!({"model": model, "encoding_format": "base64"});
    match params.version {
        Some(version) if protocol == Protocol::Lineside => fields["version"] = version.to_string().into(),
        None | Some(ModelVersion::ONLY) => {}
        Some(_) => {
            return Err(FormatError::Request(
                "OpenAI's protocol has no versions: leave the version out".to_owned(),
            ));
        }
    }
    // Unlike the task, `/v1/embeddings` does not truncate by default.
    if protocol == Protocol::Lineside && !params.parameters.contains_key(Task::TRUNCATE_DEFAULT) {
        fields["truncate"] = true.into();
    }
    for (name, value) in &params.parameters {
        match (name.as_str(), value) {
            ("dimensions", Parameter::Integer(count @ 1..)) => fields["dimensions"] = json!(count),
            ("prompt", Parameter::Text(prompt)) if protocol == Protocol::Lineside => {
                fields["prompt_name"] = json!(prompt);
            }
            ("truncate", Parameter::Bool(truncate)) if protocol == Protocol::Lineside => {
                fields["truncate"] = json!(truncate);
            }
            // Another server truncates a long text or rejects it, and cannot be told which.
            ("truncate", Parameter::Bool(true)) | (Task::TRUNCATE_DEFAULT, _) => {}
            _ => {
                return Err(FormatError::Request(format!(
                    "OpenAI's protocol cannot carry the parameter {name} with this value: leave it out"
                )));
            }
        }
    }
    let inputs = split_pieces(params.inputs.clone(), payload.clone())
        .map_err(|fault| FormatError::Request(fault.message))?;
    let (input, texts) = input_json(&inputs)?;
    let expected = Expected { texts, dimensions: fields.get("dimensions").and_then(Value::as_u64) };
    // A token has at least one byte.
    let tokens_max = input.len() as u64 + ADDED_TOKENS * texts as u64;
    let mut head = fields.to_string();
    head.replace_range(head.len() - 1.., ",\"input\":");
    let body = vec![head.into(), input.into(), "}".into()];
    Ok((HttpCall { tokens_max, ..HttpCall::post("/v1/embeddings", JSON, body) }, expected))
}

/// Returns the JSON of `input`, and the number of its texts.
fn input_json(inputs: &[Tensor]) -> Result<(Vec<u8>, usize), FormatError> {
    let form = || {
        format!(
            "embeddings take one input, {} or {}, of BYTES with 1 to {TEXTS_MAX} elements",
            Task::TEXT,
            Task::TOKENS
        )
    };
    let [input] = inputs else { return Err(FormatError::Request(form())) };
    let (Datatype::Bytes, &[count @ 1..=TEXTS_MAX]) = (input.datatype, input.shape.dims()) else {
        return Err(FormatError::Request(form()));
    };
    let elements =
        bytes_elements(&input.bytes, count).map_err(|error| FormatError::Request(error.to_string()))?;
    let json = if input.name == Task::TEXT {
        let texts: Result<Vec<_>, _> = elements.iter().map(|text| str::from_utf8(text)).collect();
        serde_json::to_vec(&texts.map_err(|_| FormatError::Request("a text is not UTF-8".to_owned()))?)
    } else if input.name == Task::TOKENS {
        let tokens = |bytes: &&[u8]| match bytes.as_chunks::<4>() {
            (tokens, []) => Ok(tokens.iter().copied().map(u32::from_le_bytes).collect()),
            _ => Err("tokens are not four bytes each"),
        };
        serde_json::to_vec(
            &elements
                .iter()
                .map(tokens)
                .collect::<Result<Vec<Vec<u32>>, _>>()
                .map_err(|error| FormatError::Request(error.to_owned()))?,
        )
    } else {
        return Err(FormatError::Request(form()));
    };
    Ok((json.expect("texts and numbers are JSON"), elements.len()))
}

/// Returns both outputs of the task, and the tokens that the server reported.
pub(super) fn decode(body: &[u8], expected: Expected) -> Result<([Tensor; 2], Option<u64>), ResponseError> {
    let malformed =
        |problem: String| ResponseError::failed(format!("its embeddings are malformed: {problem}"));
    let Response { data, usage } =
        serde_json::from_slice(body).map_err(|error| malformed(error.to_string()))?;
    let mut data = data.ok_or_else(|| ResponseError::reported(body))?;
    data.sort_by_key(|row| row.index);
    let is_in_place =
        |(position, row): (usize, &Embedding<'_>)| row.index.is_none_or(|index| index == position);
    if data.len() != expected.texts || !data.iter().enumerate().all(is_in_place) {
        return Err(malformed(format!("there is not one vector for each of the {} texts", expected.texts)));
    }
    let (mut vectors, mut width) = (Vec::new(), expected.dimensions);
    for row in &data {
        let bytes = vector(row.embedding)
            .ok_or_else(|| malformed("a vector is not a list of finite numbers".to_owned()))?;
        let length = (bytes.len() / size_of::<f32>()) as u64;
        let wanted = *width.get_or_insert(length);
        if length != wanted {
            // A server that ignores `dimensions` works, so that does not count against its circuit breaker.
            let failure = if expected.dimensions.is_some() {
                UpstreamFailure::Rejected
            } else {
                UpstreamFailure::Failed
            };
            return Err(ResponseError {
                failure,
                problem: format!("it sent a vector with {length} dimensions, not {wanted}"),
            });
        }
        vectors.extend(bytes);
    }
    // The protocol has only the sum of the texts' tokens, so each text gets an equal share.
    let (tokens, texts) = (usage.and_then(Usage::total), expected.texts as u64);
    let share = |position| u32::try_from((tokens.unwrap_or(0) + position) / texts).unwrap_or(u32::MAX);
    let counts: Vec<u8> = (0..texts).flat_map(|position| share(position).to_le_bytes()).collect();
    let tensor = |name: &str, datatype, shape: Vec<u64>, bytes: Vec<u8>| {
        Tensor::new(name, datatype, shape, bytes.into()).map_err(|error| malformed(error.to_string()))
    };
    let embedding = tensor(Task::EMBEDDING, Datatype::Fp32, vec![texts, width.unwrap_or(0)], vectors)?;
    Ok(([embedding, tensor(Task::TOKEN_COUNT, Datatype::Uint32, vec![texts], counts)?], tokens))
}

/// Returns a vector's bytes, from numbers or base64.
fn vector(json: &RawValue) -> Option<Vec<u8>> {
    #[derive(Deserialize)]
    struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

    let bytes = if json.get().starts_with('"') {
        BASE64.decode(&*serde_json::from_str::<Text<'_>>(json.get()).ok()?.0).ok()?
    } else {
        serde_json::from_str::<Vec<f32>>(json.get()).ok()?.into_iter().flat_map(f32::to_le_bytes).collect()
    };
    let (values @ [_, ..], []) = bytes.as_chunks::<4>() else { return None };
    let is_finite = values.iter().all(|value| f32::from_le_bytes(*value).is_finite());
    is_finite.then_some(bytes)
}
