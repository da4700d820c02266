//! Describes a model from the list at `/models`.

use std::sync::Arc;

use lineside_wire::{
    Datatype, EngineInfo, ModelInfo, ModelState, ModelVersion, TEXT_REVISION, Task, TensorSpec, TextModel,
};
use serde::Deserialize;
use tokio::time::Instant;

use crate::{Forwarding, Upstream, UpstreamError, exchange::HttpCall};

#[derive(Deserialize)]
struct List {
    /// Ollama without a model sends `null`.
    #[serde(deserialize_with = "Option::deserialize")]
    data: Option<Vec<Model>>,
}

#[derive(Deserialize)]
struct Model {
    id: String,
    owned_by: Option<String>,
    /// llama.cpp
    aliases: Option<Vec<String>>,
    meta: Option<Meta>,
    /// vLLM
    max_model_len: Option<u32>,
}

#[derive(Deserialize)]
struct Meta {
    n_ctx: Option<u32>,
}

/// The list does not say what a model does, so the description has both generations and embeddings.
pub(crate) async fn describe(
    upstream: &Arc<Upstream>,
    model: &str,
    deadline: Instant,
) -> Result<ModelInfo, UpstreamError> {
    let forwarding = Forwarding::control(model, deadline);
    let mut exchange = upstream.send(HttpCall::get("/v1/models"), forwarding).await?;
    let body = exchange.body(forwarding).await?;
    let context = context_of(&body, model)
        .map_err(|error| exchange.fail(format!("its list of models is malformed: {error}")))?;
    exchange.succeed(None);
    let text = TextModel {
        context: context.ok_or_else(|| upstream.missing(model))?,
        rows: upstream.config().concurrency_max,
        token_bytes: 0,
        chats: true,
        keeps_schemas: true,
        calls_tools: true,
        // Not known, so that Ollama's clients do not ask for reasoning by default.
        reasons: false,
        revision: TEXT_REVISION,
    };
    // The signature of a local language model.
    let spec =
        |name: &str| vec![TensorSpec { name: name.to_owned(), datatype: Datatype::Bytes, shape: vec![1] }];
    Ok(ModelInfo {
        name: model.parse().or_else(|_| "upstream".parse()).expect("the placeholder is a model name"),
        version: ModelVersion::ONLY,
        state: ModelState::Ready,
        reason: None,
        inputs: spec("text_input"),
        outputs: spec("text_output"),
        slots: text.rows,
        tasks: vec![Task::Embed],
        engine: Some(Box::new(EngineInfo { text: Some(text), ..EngineInfo::default() })),
    })
}

/// Returns the model's context length, 0 where the server does not report it, or `None` if it does not have the model.
pub(super) fn context_of(body: &[u8], name: &str) -> serde_json::Result<Option<u32>> {
    let models = serde_json::from_slice::<List>(body)?.data.unwrap_or_default();
    let is_meant = |model: &&Model| {
        model.id == name
            // Ollama lists a model with its default tag.
            || model.id.strip_suffix(":latest") == Some(name)
            || model.aliases.iter().flatten().any(|alias| alias == name)
            // llama.cpp with one model answers to any name.
            || (models.len() == 1 && model.owned_by.as_deref() == Some("llamacpp"))
    };
    let context = |model: &Model| model.meta.as_ref().and_then(|meta| meta.n_ctx).or(model.max_model_len);
    Ok(models.iter().find(is_meant).map(|model| context(model).unwrap_or(0)))
}
