//! OpenAI's form of models, texts and embeddings, and of errors.
//!
//! Clients written for it find here what they need for language models, and to turn texts into vectors.

mod embeddings;
mod errors;
mod input;
mod texts;

use std::{
    collections::BTreeSet,
    sync::OnceLock,
    time::{SystemTime, UNIX_EPOCH},
};

use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{answer::Answer, auth::Permission, errors::Refusal, models, request_context::RequestContext};

pub(crate) use embeddings::{EmbedOptions, Embeddings, Vectors, embeddings};
pub(crate) use errors::{Body as ErrorBody, error_body, is_ours};
pub(crate) use input::ITEMS_MAX;
pub(crate) use texts::{ChatCompletion, Completion, chat, complete};

/// What `/v1/models` answers.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OpenAiModels")]
pub(crate) struct Models<'a> {
    #[schemars(extend("const" = "list"))]
    object: &'static str,
    data: Vec<Model<'a>>,
}

/// A model, as OpenAI's clients read it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OpenAiModel")]
pub(crate) struct Model<'a> {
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
pub(crate) fn since() -> u64 {
    static SINCE: OnceLock<u64> = OnceLock::new();
    *SINCE.get_or_init(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

/// `GET /v1/models`: those that the caller may see, each once.
pub(crate) fn models(ctx: &RequestContext<'_>) -> Result<Answer, Refusal> {
    let models = ctx.cluster().models();
    let names: BTreeSet<_> = models.iter().map(|model| model.name.as_str()).collect();
    let seen = names.into_iter().filter(|name| ctx.may(Permission::Models, Some(name)).is_ok());
    Ok(Answer::json(StatusCode::OK, &Models { object: "list", data: seen.map(Model::named).collect() }))
}

/// `GET /v1/models/{model}`.
pub(crate) fn model(ctx: &RequestContext<'_>, name: &str) -> Result<Answer, Refusal> {
    let models = ctx.cluster().models();
    let model = models::find(&models, name, None)?;
    Ok(Answer::json(StatusCode::OK, &Model::named(model.name.as_str())))
}
