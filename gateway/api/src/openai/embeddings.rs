//! `POST /v1/embeddings`: texts or tokens in, vectors out.

use std::{borrow::Cow, slice::ChunksExact};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use lineside_gateway_core::{
    body::Reservation,
    encoding,
    errors::{Rejection, invalid},
    inference::{TaskInput, TaskResponse},
    request_context::RequestContext,
    response::HttpResponse,
};
use lineside_wire::{Datatype, Fault, FaultCode, Parameter, Parameters, Task};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;

use super::input;

/// Longest vector that a client can ask for: more than any model gives.
const DIMENSIONS_MAX: u32 = 1 << 20;

/// What is read of a request; the rest is passed over.
#[derive(Deserialize)]
struct Request<'a> {
    #[serde(borrow)]
    model: Cow<'a, str>,
    #[serde(borrow)]
    input: &'a RawValue,
    #[serde(default, borrow)]
    encoding_format: Option<Cow<'a, str>>,
    #[serde(default)]
    dimensions: Option<u32>,
}

/// How vectors are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// Numbers.
    Float,
    /// Their bytes, little-endian, in base64: a third of the length, and exact.
    Base64,
}

/// Answers a request for vectors.
pub async fn embeddings(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let (body, room) = ctx.json().await?;
    let request: Request<'_> = serde_json::from_slice(&body).map_err(|error| {
        encoding::or_encoding(&body, invalid(format!("the body is not an embeddings request: {error}")))
    })?;
    let encoding = encoding(request.encoding_format.as_deref())?;
    let name = request.model.as_ref();
    let options = EmbedOptions { dimensions: request.dimensions, truncate: None };
    let vectors = Vectors::of(ctx, room, (name, None), request.input, options).await?;
    match written(&vectors, name, encoding) {
        Ok(json) => vectors.written(json),
        Err(fault) => Err(vectors.done.refused(fault)),
    }
}

/// Vectors of texts, as a node has sent them.
pub(crate) struct Vectors {
    done: TaskResponse,
    items: u32,
}

impl Vectors {
    /// Has a node turn texts or tokens, in any of OpenAI's forms, into vectors.
    pub(crate) async fn of(
        ctx: &mut RequestContext<'_>,
        mut room: Reservation,
        (name, version): (&str, Option<&str>),
        input: &RawValue,
        options: EmbedOptions,
    ) -> Result<Self, Rejection> {
        let parameters = options.parameters()?;
        let inference = ctx.inference()?;
        let model = inference.task_model(name, version, Task::Embed)?;
        room.grow(input.get().len().saturating_mul(input::GROWTH))?;
        let input = input::read(input.get())?;
        let items = input.items;
        let input = TaskInput {
            name: input.name,
            elements: items,
            pieces: vec![Bytes::from(input.bytes)],
            parameters,
        };
        Ok(Self { done: inference.run_task(model, input, room).await?, items })
    }

    /// The bytes of each, and the tokens of all texts together.
    fn rows(&self) -> Result<(ChunksExact<'_, u8>, u64), Fault> {
        let done = &self.done;
        let vectors = done.output(Task::EMBEDDING, Datatype::Fp32)?;
        let counts = done.output(Task::TOKEN_COUNT, Datatype::Uint32)?;
        let items = u64::from(self.items);
        let &[rows, width] = vectors.shape.dims() else {
            return Err(done.broken("its embedding is not a list of vectors"));
        };
        if rows != items || width == 0 || counts.shape.dims() != [items] {
            return Err(done.broken("it does not have one vector and one count for each text"));
        }
        // As many bytes as a vector has, which the tensor was checked to hold.
        let bytes_each = vectors.bytes.len() / usize::try_from(rows).unwrap_or(usize::MAX);
        let tokens =
            counts.bytes.as_chunks().0.iter().map(|bytes| u64::from(u32::from_le_bytes(*bytes))).sum();
        Ok((vectors.bytes.chunks_exact(bytes_each), tokens))
    }

    /// All as numbers, and the tokens of all texts together.
    pub(crate) fn numbers(&self) -> Result<(Vec<Vec<f32>>, u64), Rejection> {
        let read = self.rows().and_then(|(rows, tokens)| {
            let vectors: Vec<Vec<f32>> = rows.map(|bytes| floats(bytes).collect()).collect();
            if vectors.iter().flatten().all(|value| value.is_finite()) {
                Ok((vectors, tokens))
            } else {
                Err(invalid("a vector holds NaN or infinity, which JSON does not have"))
            }
        });
        read.map_err(|fault| self.done.refused(fault))
    }

    /// The answer with this document.
    pub(crate) fn answer(self, value: &impl Serialize) -> Result<HttpResponse, Rejection> {
        self.written(serde_json::to_vec(value).expect("our own types are JSON"))
    }

    fn written(self, json: Vec<u8>) -> Result<HttpResponse, Rejection> {
        Ok(HttpResponse { compress: true, ..self.done.answer("application/json", json)? })
    }
}

fn encoding(format: Option<&str>) -> Result<Encoding, Fault> {
    match format {
        None | Some("float") => Ok(Encoding::Float),
        Some("base64") => Ok(Encoding::Base64),
        Some(_) => Err(invalid("encoding_format must be float or base64")),
    }
}

/// What a request says beside its texts.
#[derive(Clone, Copy, Default)]
pub(crate) struct EmbedOptions {
    pub dimensions: Option<u32>,
    /// Whether a text that is too long for the model is cut, or refused.
    pub truncate: Option<bool>,
}

impl EmbedOptions {
    fn parameters(self) -> Result<Parameters, Fault> {
        let mut parameters = Parameters::new();
        if let Some(dimensions) = self.dimensions {
            if !(1..=DIMENSIONS_MAX).contains(&dimensions) {
                return Err(invalid(format!("dimensions must be a whole number from 1 to {DIMENSIONS_MAX}")));
            }
            parameters.insert("dimensions".to_owned(), Parameter::Integer(dimensions.into()));
        }
        if let Some(truncate) = self.truncate {
            parameters.insert("truncate".to_owned(), Parameter::Bool(truncate));
        }
        Ok(parameters)
    }
}

/// What `/v1/embeddings` answers.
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
    /// The same.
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

fn written(vectors: &Vectors, model: &str, encoding: Encoding) -> Result<Vec<u8>, Fault> {
    let (rows, tokens) = vectors.rows()?;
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
