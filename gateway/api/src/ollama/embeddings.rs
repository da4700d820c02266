//! `POST /api/embed`, and its predecessor `/api/embeddings`: texts in, vectors out.

use std::borrow::Cow;

use lineside_gateway_core::{
    errors::{Rejection, invalid},
    inference::Field,
    request_context::RequestContext,
    transport::response::HttpResponse,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::read;
use crate::openai::{EmbedOptions, Vectors};

#[derive(Deserialize)]
struct Request<'a> {
    #[serde(borrow)]
    model: Cow<'a, str>,
    #[serde(borrow)]
    input: &'a RawValue,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "OllamaEmbedOneRequest")]
#[schemars(extend("examples" = [{"model": "embed", "prompt": "the left bearing is warm"}]))]
pub(super) struct OneRequest<'a> {
    /// The model's name; a tag after a colon is its version, or `latest`.
    #[serde(borrow)]
    model: Cow<'a, str>,
    /// The text.
    #[serde(borrow)]
    #[schemars(with = "String")]
    prompt: &'a RawValue,
}

/// The response of `/api/embed`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OllamaEmbeddings")]
pub struct Embeddings<'a> {
    /// As in the request.
    model: &'a str,
    embeddings: Vec<Vec<f32>>,
    /// In nanoseconds.
    total_duration: u64,
    load_duration: u64,
    /// Tokens of all texts.
    prompt_eval_count: u64,
}

/// The response of `/api/embeddings`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OllamaEmbedding")]
pub struct Embedding {
    embedding: Vec<f32>,
}

pub(super) async fn embed(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let started_at = Instant::now();
    let (body, reservation) = ctx.json().await?;
    let Request { model, input } = read(&body)?;
    let input = body.slice_ref(input.get().as_bytes());
    let options = EmbedOptions::read(&[Field::honoured("input")], &body)?;
    let vectors = Vectors::of(ctx.inference()?, reservation, &model, input, options).await?;
    let (embeddings, tokens) = vectors.numbers()?;
    let total_duration = u64::try_from(started_at.elapsed().as_nanos()).unwrap_or(u64::MAX);
    let response =
        Embeddings { model: &model, embeddings, total_duration, load_duration: 0, prompt_eval_count: tokens };
    vectors.respond(&response)
}

pub(super) async fn embed_one(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let (body, reservation) = ctx.json().await?;
    let OneRequest { model, prompt } = read(&body)?;
    if !prompt.get().starts_with('"') {
        return Err(invalid("prompt must be a string: /api/embed takes several").into());
    }
    let input = body.slice_ref(prompt.get().as_bytes());
    let options = EmbedOptions::read(&[Field::honoured("prompt")], &body)?;
    let vectors = Vectors::of(ctx.inference()?, reservation, &model, input, options).await?;
    let embedding = vectors.numbers()?.0.pop().unwrap_or_default();
    vectors.respond(&Embedding { embedding })
}
