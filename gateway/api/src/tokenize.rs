//! `POST /tokenize` and `/detokenize`, for the clients of llama.cpp and vLLM. A node with the model reads the body.

use std::borrow::Cow;

use http::StatusCode;
use lineside_gateway_core::{
    encoding,
    errors::{Rejection, invalid},
    lenient::repair_surrogates,
    request_context::RequestContext,
    response::HttpResponse,
};
use serde::Deserialize;

#[derive(Deserialize)]
struct Request<'a> {
    #[serde(default, borrow)]
    model: Option<Cow<'a, str>>,
}

/// Turns a text or a conversation into tokens, or tokens into a text.
pub async fn answer(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let (body, _room) = ctx.json().await?;
    let body = repair_surrogates(body);
    let wrong = |error| encoding::or_encoding(&body, invalid(format!("invalid request body: {error}")));
    let Request { model } = serde_json::from_slice(&body).map_err(wrong)?;
    let inference = ctx.inference()?;
    let model = inference.language_model(model.as_deref(), None)?;
    let (json, room) = inference.tokenize(&model, body.clone()).await?;
    Ok(HttpResponse::text(StatusCode::OK, "application/json", json).holding(room))
}
