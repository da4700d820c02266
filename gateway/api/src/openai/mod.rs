//! OpenAI's form of models, texts and embeddings, and of errors.
//!
//! Clients written for it find here what they need for language models, and to turn texts into vectors.

mod completions;
mod embeddings;
mod errors;
mod input;

use std::{
    collections::BTreeSet,
    sync::OnceLock,
    time::{SystemTime, UNIX_EPOCH},
};

use http::StatusCode;
use lineside_gateway_core::{
    auth::Permission, errors::Rejection, models, request_context::RequestContext, response::HttpResponse,
};
use schemars::JsonSchema;
use serde::Serialize;

pub use completions::{ChatCompletion, Completion, chat, complete};
pub(crate) use embeddings::{EmbedOptions, Vectors};
pub use embeddings::{Embeddings, EmbeddingsRequest, embeddings};
pub use errors::{Body as ErrorBody, error_body, is_ours};
pub use input::ITEMS_MAX;

/// What `/v1/models` answers.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OpenAiModels")]
pub struct Models<'a> {
    #[schemars(extend("const" = "list"))]
    object: &'static str,
    data: Vec<Model<'a>>,
}

/// A model, as OpenAI's clients read it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OpenAiModel")]
pub struct Model<'a> {
    /// The model's name.
    id: &'a str,
    #[schemars(extend("const" = "model"))]
    object: &'static str,
    /// Seconds since 1970; when this gateway began to tell of models.
    created: u64,
    #[schemars(extend("const" = "lineside"))]
    owned_by: &'static str,
}

impl<'a> Model<'a> {
    fn named(id: &'a str) -> Self {
        Self { id, object: "model", created: since(), owned_by: "lineside" }
    }
}

/// Since when this process has told of models, in seconds since 1970. Clients want a time that stays the same; when a
/// model was made, nobody here knows.
pub fn since() -> u64 {
    static SINCE: OnceLock<u64> = OnceLock::new();
    *SINCE.get_or_init(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

/// `GET /v1/models`: those that the caller may see, each once.
pub fn models(ctx: &RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let models = ctx.gateway.models();
    let names: BTreeSet<_> = models.iter().map(|model| model.name.as_str()).collect();
    let seen = names.into_iter().filter(|name| ctx.may(Permission::Models, Some(name)).is_ok());
    Ok(HttpResponse::json(StatusCode::OK, &Models { object: "list", data: seen.map(Model::named).collect() }))
}

/// `GET /v1/models/{model}`.
pub fn model(ctx: &RequestContext<'_>, name: &str) -> Result<HttpResponse, Rejection> {
    let models = ctx.gateway.models();
    let model = models::find(&models, name, None)?;
    Ok(HttpResponse::json(StatusCode::OK, &Model::named(model.name.as_str())))
}
