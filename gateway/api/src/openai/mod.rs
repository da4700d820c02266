//! OpenAI's API: models, text generation, embeddings, and its error format.

mod completions;
mod embeddings;
mod errors;
mod input;
mod responses;

use std::{collections::BTreeSet, sync::OnceLock};

use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission, cluster::models, errors::Rejection, inference::split_tag,
    request_context::RequestContext, transport::response::HttpResponse,
};
use lineside_wire::{ModelInfo, time::unix_seconds, wall_clock};
use schemars::JsonSchema;
use serde::Serialize;

pub use completions::{
    CHAT_FIELDS, COMPLETION_FIELDS, ChatCompletion, Completion, CompletionRequest, chat, complete,
};
pub(crate) use embeddings::{EmbedOptions, Vectors};
pub use embeddings::{Embeddings, EmbeddingsRequest, embeddings};
pub use errors::{Body as ErrorBody, error_body, is_ours};
pub use input::ITEMS_MAX;
pub use responses::{RESPONSES_FIELDS, ResponsesRequest, respond};

/// The response of `/v1/models`.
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
    /// When this gateway first listed models, in seconds since 1970.
    created: u64,
    #[schemars(extend("const" = "lineside"))]
    owned_by: &'static str,
    #[serde(flatten)]
    context: Option<Context>,
}

/// A language model's context length in tokens, under each name that clients read.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Context {
    /// The context length in tokens, as vLLM calls it.
    max_model_len: u32,
    /// The same, as `OpenRouter` calls it.
    context_length: u32,
    meta: Meta,
}

/// The context length, as llama.cpp gives it.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Meta {
    n_ctx: u32,
    n_ctx_train: u32,
}

impl<'a> Model<'a> {
    fn of(model: &'a ModelInfo) -> Self {
        let context = context_length(model).map(|tokens| Context {
            max_model_len: tokens,
            context_length: tokens,
            meta: Meta { n_ctx: tokens, n_ctx_train: tokens },
        });
        Self { id: model.name.as_str(), object: "model", created: since(), owned_by: "lineside", context }
    }
}

/// Returns a language model's context length in tokens, which most upstreams do not report.
pub(crate) fn context_length(model: &ModelInfo) -> Option<u32> {
    Some(model.engine.as_ref()?.text?.context).filter(|tokens| *tokens > 0)
}

/// Returns when this process first listed models, in seconds since 1970. Clients expect a stable `created` time, and a
/// model's real creation time is unknown.
pub fn since() -> u64 {
    static SINCE: OnceLock<u64> = OnceLock::new();
    *SINCE.get_or_init(|| unix_seconds(wall_clock()))
}

/// `GET /v1/models`: lists the models that the caller may see, each once.
pub fn models(ctx: &RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let models = ctx.gateway.models();
    let names: BTreeSet<_> = models.iter().map(|model| model.name.as_str()).collect();
    let visible = names.into_iter().filter(|name| ctx.may(Permission::Models, Some(name)).is_ok());
    let data = visible.filter_map(|name| models::find(&models, name, None).ok()).map(Model::of).collect();
    Ok(HttpResponse::json(StatusCode::OK, &Models { object: "list", data }))
}

/// `GET /v1/models/{model}`.
pub fn model(ctx: &RequestContext<'_>, name: &str) -> Result<HttpResponse, Rejection> {
    let (name, version) = split_tag(name);
    ctx.may(Permission::Models, Some(name))?;
    let models = ctx.gateway.models();
    Ok(HttpResponse::json(StatusCode::OK, &Model::of(models::find(&models, name, version)?)))
}
