//! `POST /tokenize` and `/detokenize`, for the clients of llama.cpp and vLLM. A node that has the model does the work.

use std::borrow::Cow;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::StatusCode;
use lineside_gateway_core::{
    errors::{Rejection, invalid},
    inference::{FIELDS_MAX, GenerationRequest, LanguageModel},
    json::{bounded::Object, encoding, lenient::repair_surrogates},
    request_context::RequestContext,
    transport::response::HttpResponse,
};
use lineside_wire::Fault;
use serde::{Deserialize, de::IgnoredAny};

use crate::openai::CompletionRequest;

/// The fields that a node reads in addition to a chat's. In a chat, it rejects the last three.
const TOKENIZE_FIELDS: [&str; 8] = [
    "with_pieces",
    "add_special",
    "add_special_tokens",
    "parse_special",
    "return_token_strs",
    "content",
    "prompt",
    "tokens",
];

#[derive(Deserialize)]
struct Request<'a> {
    #[serde(default, borrow)]
    model: Option<Cow<'a, str>>,
    messages: Option<IgnoredAny>,
}

/// Turns a text or a conversation into tokens, or tokens into a text.
pub fn answer<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let (body, _reservation) = ctx.json().await?;
        let body = repair_surrogates(body);
        let to_fault =
            |error| encoding::or_encoding(&body, invalid(format!("invalid request body: {error}")));
        let Request { model, messages } = serde_json::from_slice(&body).map_err(to_fault)?;
        let inference = ctx.inference()?;
        let model = inference.language_model(model.as_deref(), None).await?;
        let request = if messages.is_some() { chat(&model, &body)? } else { body.clone() };
        let (json, reservation) = inference.tokenize(&model, request).await?;
        Ok(HttpResponse::text(StatusCode::OK, "application/json", json).holding(reservation))
    })
}

/// Returns the document that `/v1/chat/completions` sends for this body, so that both count the same prompt.
fn chat(model: &LanguageModel, body: &[u8]) -> Result<Bytes, Fault> {
    let to_fault = |error| invalid(format!("invalid request body: {error}"));
    let chat = CompletionRequest::chat(body)?;
    let prompt = chat.prompts().pop().expect("a chat is one prompt");
    let document = GenerationRequest::new(model, &chat.options, &prompt)?.into_document();
    let Object::<FIELDS_MAX>(mut members) = serde_json::from_slice(&document).map_err(to_fault)?;
    let Object::<FIELDS_MAX>(given) = serde_json::from_slice(body).map_err(to_fault)?;
    members.extend(given.into_iter().filter(|(name, _)| TOKENIZE_FIELDS.contains(&name.as_str())));
    Ok(serde_json::to_vec(&members).expect("it was JSON").into())
}
