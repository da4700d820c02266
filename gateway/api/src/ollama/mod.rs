//! Ollama's API, for existing front ends and programs.
//!
//! The API serves the cluster's models. The routes that change models (pull, create, delete) are not implemented,
//! because `lineside models` does that.

mod context;
mod embeddings;
mod fields;
mod generation;
mod models;
mod request;
mod response;
mod schema;

use std::borrow::Cow;

use futures_util::future::BoxFuture;
use lineside_gateway_core::{
    admission::auth::Permission, endpoints::OllamaAction, errors::Rejection, request_context::RequestContext,
    transport::response::HttpResponse,
};

pub use embeddings::{Embedding, Embeddings};
pub use fields::{CHAT_FIELDS, GENERATE_FIELDS, MESSAGE_FIELDS, OPTION_FIELDS};
pub use models::{Models, Show, Version};
use response::Form;
pub use response::Part;

/// Adds to the OpenAPI document the schemas of the requests that a single type fully describes.
pub fn add_request_schemas(generator: &mut schemars::SchemaGenerator) {
    generator.subschema_for::<embeddings::OneRequest<'_>>();
    generator.subschema_for::<models::ShowRequest<'_>>();
}

pub fn answer<'a>(
    ctx: &'a mut RequestContext<'_>,
    action: OllamaAction,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        // Check the permission before reading the body. The model, which the body names, is checked later.
        let permission = match action {
            OllamaAction::Chat | OllamaAction::Generate | OllamaAction::Embed | OllamaAction::EmbedOne => {
                Some(Permission::Infer)
            }
            OllamaAction::Show => Some(Permission::Models),
            OllamaAction::Tags | OllamaAction::Running | OllamaAction::Version => None,
        };
        if let Some(permission) = permission {
            ctx.may(permission, None)?;
        }
        match action {
            OllamaAction::Chat => generation::handle(ctx, Form::Messages).await,
            OllamaAction::Generate => generation::handle(ctx, Form::Prompt).await,
            OllamaAction::Embed => embeddings::embed(ctx).await,
            OllamaAction::EmbedOne => embeddings::embed_one(ctx).await,
            OllamaAction::Tags => Ok(models::list(ctx, false)),
            OllamaAction::Running => Ok(models::list(ctx, true)),
            OllamaAction::Show => models::show(ctx).await,
            OllamaAction::Version => Ok(models::version()),
        }
    })
}

/// Decodes a body of `POST /api/generate` and discards it, for the fuzz target.
pub fn fuzz(body: &[u8]) {
    let model = lineside_wire::TextModel::default();
    drop(request::Request::read(body, Form::Prompt).and_then(|request| request.options(&model, false)));
}

/// Parses a request body.
///
/// # Errors
/// The body is not valid JSON for a `T`.
fn read<'a, T: serde::Deserialize<'a>>(body: &'a [u8]) -> Result<T, lineside_wire::Fault> {
    serde_json::from_slice(body).map_err(|error| {
        lineside_gateway_core::json::encoding::or_encoding(
            body,
            lineside_gateway_core::errors::invalid(format!("invalid request body: {error}")),
        )
    })
}

/// An optional string field.
type Text<'a> = Option<Cow<'a, str>>;
