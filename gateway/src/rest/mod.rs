//! The Open Inference Protocol over REST but for what runs a model: what is there, how it does, and changes of it.

pub(crate) mod config;
mod logging;
mod push;
mod repository;
mod shared_memory;
mod statistics;

use std::collections::BTreeSet;

use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    answer::Answer,
    auth::Permission,
    errors::Refusal,
    models,
    oip::{ModelMetadata, ModelReady, ServerMetadata},
    request_context::RequestContext,
    route::Target,
};

pub(crate) use config::ModelConfig;
pub(crate) use logging::{LogChange, LogSettings, logging};
pub(crate) use push::repository_push;
pub(crate) use repository::{
    Done, IndexRequest, IndexRow, Outcome, index, outcome, repository_change, repository_index,
};
pub(crate) use shared_memory::shared_memory;
pub(crate) use statistics::{MemoryUsage, Responses, Statistics, statistics};

/// `GET /v2`.
pub(crate) fn server() -> Answer {
    Answer::json(StatusCode::OK, &ServerMetadata::default())
}

/// The names of all models.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Models<'a> {
    #[schemars(with = "Vec<String>")]
    models: BTreeSet<&'a str>,
}

/// `GET /v2/models`: the names of those that the caller may see, in the form of KServe's own server.
pub(crate) fn models(ctx: &RequestContext<'_>) -> Answer {
    let models = ctx.cluster().models();
    let names = models.iter().map(|model| model.name.as_str());
    let models = names.filter(|name| ctx.may(Permission::Models, Some(name)).is_ok()).collect();
    Answer::json(StatusCode::OK, &Models { models })
}

/// `GET /v2/models/{model}`.
pub(crate) async fn model(ctx: &RequestContext<'_>, target: &Target<'_>) -> Result<Answer, Refusal> {
    let models = ctx.described(target).await;
    let model = models::find(&models, &target.model, target.version.as_deref())?;
    Ok(Answer::json(StatusCode::OK, &ModelMetadata::of(model, &models)?))
}

/// `GET /v2/models/{model}/ready`.
pub(crate) fn model_ready(ctx: &RequestContext<'_>, target: &Target<'_>) -> Result<Answer, Refusal> {
    let models = ctx.cluster().models();
    let model = models::find(&models, &target.model, target.version.as_deref())?;
    Ok(Answer::json(StatusCode::OK, &ModelReady::of(model)?))
}

/// `GET /v2/models/{model}/config`.
pub(crate) async fn model_config(ctx: &RequestContext<'_>, target: &Target<'_>) -> Result<Answer, Refusal> {
    let models = ctx.described(target).await;
    let model = models::find(&models, &target.model, target.version.as_deref())?;
    Ok(Answer::json(StatusCode::OK, &ModelConfig::of(model)))
}
