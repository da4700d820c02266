//! Ollama's API, for the front ends and programs that people have for it.
//!
//! Models are those of the cluster. What changes models there (pull, create, delete) is not served: `lineside models` does it.

mod embeddings;
mod generation;
mod models;
mod response;

use std::borrow::Cow;

use lineside_gateway_core::{
    auth::Permission, errors::Rejection, request_context::RequestContext, response::HttpResponse,
    route::OllamaAction,
};

pub use embeddings::{Embedding, Embeddings};
pub use models::{Models, Show, Version};
pub use response::Part;

pub async fn answer(ctx: &mut RequestContext<'_>, action: OllamaAction) -> Result<HttpResponse, Rejection> {
    // Before the body is looked at, which says for which model.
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
        OllamaAction::Chat => generation::chat(ctx).await,
        OllamaAction::Generate => generation::generate(ctx).await,
        OllamaAction::Embed => embeddings::embed(ctx).await,
        OllamaAction::EmbedOne => embeddings::embed_one(ctx).await,
        OllamaAction::Tags | OllamaAction::Running => Ok(models::list(ctx)),
        OllamaAction::Show => models::show(ctx).await,
        OllamaAction::Version => Ok(models::version()),
    }
}

/// The model and the version that a name means there: `smollm2`, `smollm2:latest` and `smollm2:2`.
fn named(name: &str) -> (&str, Option<&str>) {
    match name.rsplit_once(':') {
        Some((model, "latest")) => (model, None),
        Some((model, version)) if version.parse::<u64>().is_ok() => (model, Some(version)),
        _ => (name, None),
    }
}

/// Reads a request.
///
/// # Errors
/// It is none.
fn read<'a, T: serde::Deserialize<'a>>(body: &'a [u8]) -> Result<T, lineside_wire::Fault> {
    serde_json::from_slice(body).map_err(|error| {
        lineside_gateway_core::encoding::or_encoding(
            body,
            lineside_gateway_core::errors::invalid(format!("invalid request body: {error}")),
        )
    })
}

/// A text that a request need not have.
type Text<'a> = Option<Cow<'a, str>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_a_version_or_says_nothing() {
        assert_eq!(named("smollm2"), ("smollm2", None));
        assert_eq!(named("smollm2:latest"), ("smollm2", None));
        assert_eq!(named("smollm2:2"), ("smollm2", Some("2")));
        // No model has such a name: the error shows it as it was sent.
        assert_eq!(named("smollm2:135m"), ("smollm2:135m", None));
    }
}
