//! `POST /v1/embeddings`: texts or tokens in, vectors out.

use std::{borrow::Cow, slice::ChunksExact};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_gateway_core::{
    dispatch::InferenceError,
    errors::{Rejection, invalid},
    inference::{
        Field, IgnoredFields, Inference, TaskBody, TaskInput, TaskResponse, TaskRoute, check_fields,
        split_tag,
    },
    json::encoding,
    request_context::RequestContext,
    transport::{body::Reservation, response::HttpResponse},
    worker_pool,
};
use lineside_wire::{Datatype, Fault, FaultCode, Parameter, Parameters, Task};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, value::RawValue};

use super::input;
use crate::fields::{EMBED_FIELDS, RPC_FIELDS};

/// The largest `dimensions` that a client can request, which is more than any model has.
const DIMENSIONS_MAX: u32 = 1 << 20;

/// The longest prompt name, in bytes. It is sent in the call's header, and real names are a word or two.
const PROMPT_NAME_BYTES_MAX: usize = 256;

/// The tolerance for the norm of a unit vector. It allows for rounding to 16-bit floats.
const UNIT_TOLERANCE: f64 = 1e-2;

/// This API's fields, in addition to the options that all formats share.
const OWN_FIELDS: &[Field] = &[Field::honoured("input"), Field::honoured("encoding_format")];

/// The fields of a request other than its options.
#[derive(Deserialize)]
struct Fields<'a> {
    model: String,
    #[serde(borrow)]
    input: &'a RawValue,
    #[serde(default, borrow)]
    encoding_format: Option<Cow<'a, str>>,
}

/// A decoded request, over HTTP or JSON-RPC.
pub struct EmbeddingsRequest {
    pub model: String,
    /// The raw JSON of `input`.
    input: Bytes,
    encoding: Encoding,
    options: EmbedOptions,
}

/// The encoding of the vectors in the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// JSON numbers.
    Float,
    /// Little-endian bytes in base64, which is exact and a third of the length.
    Base64,
}

/// Handles `POST /v1/embeddings`.
pub fn embeddings<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let (body, reservation) = ctx.json().await?;
        let (request, reservation) = EmbeddingsRequest::decode(body, reservation).await?;
        Ok(request.run(ctx.inference()?, reservation).await?.into_json_response())
    })
}

impl EmbeddingsRequest {
    /// Decodes a request, in the worker pool if it is large. `reservation` is its memory reservation.
    ///
    /// # Errors
    /// The request is invalid.
    pub async fn decode(json: Bytes, reservation: Reservation) -> Result<(Self, Reservation), Fault> {
        worker_pool::run(json.len(), move || Ok((Self::parse(&json)?, reservation))).await
    }

    /// Decodes everything but the input. Pure.
    ///
    /// # Errors
    /// The request is invalid.
    pub fn parse(json: &Bytes) -> Result<Self, Fault> {
        let fields: Fields<'_> = serde_json::from_slice(json).map_err(|error| {
            encoding::or_encoding(json, invalid(format!("the body is not an embeddings request: {error}")))
        })?;
        Ok(Self {
            model: fields.model,
            input: json.slice_ref(fields.input.get().as_bytes()),
            encoding: encoding(fields.encoding_format.as_deref())?,
            options: EmbedOptions { truncates_by_default: false, ..EmbedOptions::read(OWN_FIELDS, json)? },
        })
    }

    /// The request's fields that have no effect.
    pub const fn ignored(&self) -> &IgnoredFields {
        &self.options.ignored
    }

    /// Runs the request, and encodes the response.
    ///
    /// # Errors
    /// The model or the input is invalid, or the call fails.
    pub async fn run(
        self,
        inference: Inference<'_>,
        reservation: Reservation,
    ) -> Result<TaskBody, InferenceError> {
        let Self { model, input, encoding, options } = self;
        let Vectors { response, items } = Vectors::of(inference, reservation, &model, input, options).await?;
        response.encode(0, move |response| encode_response(response, items, &model, encoding)).await
    }
}

/// The name of the model's prompt: `prompt_name` as in Sentence Transformers, or `input_type` as in Cohere's, Voyage's
/// and NVIDIA's APIs.
fn prompt(prompt_name: Option<String>, input_type: Option<&str>) -> Result<Option<String>, Fault> {
    let of_type = input_type.map(|input_type| match input_type {
        "search_query" => "query",
        "passage" | "search_document" => "document",
        // The node rejects a name for which the model has no prompt.
        other => other,
    });
    let name = match (prompt_name, of_type) {
        (Some(name), Some(of_type)) if name != of_type => {
            return Err(invalid("prompt_name and input_type name different prompts: give only one of them"));
        }
        (name, of_type) => name.or_else(|| of_type.map(str::to_owned)),
    };
    if name.as_ref().is_some_and(|name| name.len() > PROMPT_NAME_BYTES_MAX) {
        return Err(invalid(format!(
            "prompt_name or input_type has more than {PROMPT_NAME_BYTES_MAX} bytes: give the prompt's name, not its text"
        )));
    }
    Ok(name)
}

/// A node's response with the embeddings of `items` texts.
pub(crate) struct Vectors {
    response: TaskResponse,
    items: u32,
}

impl Vectors {
    /// Computes the embeddings of texts or tokens on a node. `input` is JSON, in any of OpenAI's forms.
    pub(crate) async fn of(
        inference: Inference<'_>,
        mut reservation: Reservation,
        name: &str,
        input: Bytes,
        options: EmbedOptions,
    ) -> Result<Self, InferenceError> {
        let inference = inference.ignoring(&options.ignored);
        let parameters = options.parameters()?;
        let (name, tag) = split_tag(name);
        let model = inference.task_model(name, options.version.as_deref().or(tag), TaskRoute::Embed)?;
        reservation.grow(input.len().saturating_mul(input::MEMORY_FACTOR))?;
        let (input, reservation) = worker_pool::run(input.len(), move || {
            (input::read(&String::from_utf8_lossy(&input)), reservation)
        })
        .await;
        let input::Input { name, items, bytes } = input?;
        let input = TaskInput::many(name, items, bytes.into(), parameters);
        let response = inference.run_task(model, input, reservation).await?;
        if let Some(normalize) = options.normalize {
            check_normalized(&response, items, normalize).map_err(|fault| response.failed(fault))?;
        }
        Ok(Self { response, items })
    }

    /// Returns the vectors as floats, and the total token count.
    pub(crate) fn numbers(&self) -> Result<(Vec<Vec<f32>>, u64), Rejection> {
        let read = rows(&self.response, self.items).and_then(|(rows, tokens)| {
            let vectors: Vec<Vec<f32>> = rows.map(|bytes| floats(bytes).collect()).collect();
            if vectors.iter().flatten().all(|value| value.is_finite()) {
                Ok((vectors, tokens))
            } else {
                Err(invalid("a vector holds NaN or infinity, which JSON does not have"))
            }
        });
        Ok(read.map_err(|fault| self.response.failed(fault))?)
    }

    /// Returns an HTTP response with `value` as its JSON body.
    pub(crate) fn respond(self, value: &impl Serialize) -> Result<HttpResponse, Rejection> {
        let json = serde_json::to_vec(value).expect("our own types are JSON");
        Ok(self.response.with_body(json)?.into_json_response())
    }
}

/// Returns the bytes of each vector, and the total token count.
fn rows(response: &TaskResponse, items: u32) -> Result<(ChunksExact<'_, u8>, u64), Fault> {
    let vectors = response.output(Task::EMBEDDING, Datatype::Fp32)?;
    let counts = response.output(Task::TOKEN_COUNT, Datatype::Uint32)?;
    let items = u64::from(items);
    let &[rows, width] = vectors.shape.dims() else {
        return Err(response.broken("its embedding is not a list of vectors"));
    };
    if rows != items || width == 0 || counts.shape.dims() != [items] {
        return Err(response.broken("it does not have one vector and one count for each text"));
    }
    // The size of one vector. The tensor's length has been validated against its shape.
    let bytes_each = vectors.bytes.len() / usize::try_from(rows).unwrap_or(usize::MAX);
    let tokens = counts.bytes.as_chunks().0.iter().map(|bytes| u64::from(u32::from_le_bytes(*bytes))).sum();
    Ok((vectors.bytes.chunks_exact(bytes_each), tokens))
}

/// Checks that the vectors are normalized, or not, as requested. The model decides that, and inspecting a vector is the
/// only check that also works for a route's targets.
fn check_normalized(response: &TaskResponse, items: u32, is_wanted: bool) -> Result<(), Fault> {
    let first = rows(response, items)?.0.next().unwrap_or_default();
    let length = floats(first).map(|value| f64::from(value).powi(2)).sum::<f64>().sqrt();
    if is_wanted == ((length - 1.0).abs() < UNIT_TOLERANCE) {
        return Ok(());
    }
    Err(invalid(format!(
        "normalize is {is_wanted}, which this model is not: set it in [embed] of its model.toml"
    )))
}

fn encoding(format: Option<&str>) -> Result<Encoding, Fault> {
    match format {
        None | Some("float") => Ok(Encoding::Float),
        Some("base64") => Ok(Encoding::Base64),
        Some(_) => Err(invalid("encoding_format must be float or base64")),
    }
}

/// The options of an embeddings request.
pub(crate) struct EmbedOptions {
    version: Option<String>,
    dimensions: Option<u32>,
    /// Whether a text that is too long for the model is truncated or rejected.
    truncate: Option<bool>,
    /// Applies if the model does not say either. Ollama truncates, and OpenAI rejects.
    truncates_by_default: bool,
    normalize: Option<bool>,
    /// The name of the model's prompt that is prepended to each text.
    prompt: Option<String>,
    ignored: IgnoredFields,
}

impl EmbedOptions {
    /// Reads the options, under the names of any supported server. `own` lists the other fields of the request's
    /// format.
    pub(crate) fn read(own: &[Field], json: &[u8]) -> Result<Self, Fault> {
        /// The options as the request spells them.
        #[derive(Deserialize)]
        struct Given {
            version: Option<String>,
            dimensions: Option<u32>,
            output_dimension: Option<u32>,
            output_dimensionality: Option<u32>,
            truncate: Option<Value>,
            truncation: Option<Value>,
            normalize: Option<bool>,
            normalized: Option<bool>,
            prompt_name: Option<String>,
            input_type: Option<String>,
        }

        let ignored = check_fields(&[own, EMBED_FIELDS, RPC_FIELDS], json)?;
        let given: Given = serde_json::from_slice(json)
            .map_err(|error| invalid(format!("the body is not an embeddings request: {error}")))?;
        let truncate = given.truncate.or(given.truncation).map(|truncate| match truncate {
            Value::Bool(truncates) => Ok(truncates),
            // The values in Cohere's and NVIDIA's APIs.
            word if word == "END" || word == "NONE" => Ok(word == "END"),
            _ => Err(invalid("truncate must be true, false, END or NONE")),
        });
        Ok(Self {
            version: given.version,
            dimensions: given.dimensions.or(given.output_dimension).or(given.output_dimensionality),
            truncate: truncate.transpose()?,
            truncates_by_default: true,
            normalize: given.normalize.or(given.normalized),
            prompt: prompt(given.prompt_name, given.input_type.as_deref())?,
            ignored,
        })
    }

    fn parameters(&self) -> Result<Parameters, Fault> {
        let mut parameters = Parameters::new();
        if let Some(dimensions) = self.dimensions {
            if !(1..=DIMENSIONS_MAX).contains(&dimensions) {
                return Err(invalid(format!("dimensions must be a whole number from 1 to {DIMENSIONS_MAX}")));
            }
            parameters.insert("dimensions".to_owned(), Parameter::Integer(dimensions.into()));
        }
        if let Some(truncate) = self.truncate {
            parameters.insert("truncate".to_owned(), Parameter::Bool(truncate));
        } else if !self.truncates_by_default {
            parameters.insert(Task::TRUNCATE_DEFAULT.to_owned(), Parameter::Bool(false));
        }
        if let Some(prompt) = self.prompt.clone() {
            parameters.insert("prompt".to_owned(), Parameter::Text(prompt));
        }
        Ok(parameters)
    }
}

/// The response of `/v1/embeddings`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "EmbeddingsResponse")]
pub struct Embeddings<'a> {
    #[schemars(extend("const" = "list"))]
    object: &'static str,
    data: Vec<Embedding<'a>>,
    /// As in the request.
    model: &'a str,
    usage: Usage,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Embedding<'a> {
    #[schemars(extend("const" = "embedding"))]
    object: &'static str,
    /// Which item of the input.
    index: usize,
    /// The vector: numbers, or with `encoding_format` base64 its bytes.
    #[schemars(with = "VectorForms")]
    embedding: Vector<'a>,
}

#[derive(JsonSchema)]
#[schemars(untagged, inline)]
#[expect(dead_code, reason = "the forms of a vector, for its schema")]
enum VectorForms {
    Float(Vec<f32>),
    Base64(#[schemars(extend("contentEncoding" = "base64"))] String),
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Usage {
    /// Tokens of all items.
    prompt_tokens: u64,
    /// The same as `prompt_tokens`.
    total_tokens: u64,
}

/// One vector's bytes.
struct Vector<'a>(&'a [u8], Encoding);

impl Serialize for Vector<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.1 {
            Encoding::Float => serializer.collect_seq(floats(self.0)),
            Encoding::Base64 => serializer.serialize_str(&BASE64.encode(self.0)),
        }
    }
}

fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}

fn encode_response(
    response: &TaskResponse,
    items: u32,
    model: &str,
    encoding: Encoding,
) -> Result<Vec<u8>, Fault> {
    let (rows, tokens) = rows(response, items)?;
    if encoding == Encoding::Float && rows.clone().flat_map(floats).any(|value| !value.is_finite()) {
        let text = "a vector holds NaN or infinity, which JSON does not have: ask for encoding_format base64";
        return Err(invalid(text));
    }
    let bytes = rows.clone().map(<[u8]>::len).sum::<usize>();
    let embeddings = rows.enumerate().map(|(index, bytes)| Embedding {
        object: "embedding",
        index,
        embedding: Vector(bytes, encoding),
    });
    let body = Embeddings {
        object: "list",
        data: embeddings.collect(),
        model,
        usage: Usage { prompt_tokens: tokens, total_tokens: tokens },
    };
    let mut json = Vec::with_capacity(256 + 3 * bytes);
    serde_json::to_writer(&mut json, &body).map_err(|error| {
        Fault::new(FaultCode::Internal, format!("the response cannot be encoded as JSON: {error}"))
    })?;
    Ok(json)
}
