//! Operations of Ollama's API.

use super::{Endpoint, JSON, Operation};
use crate::admission::auth::Permission;

/// An endpoint of Ollama's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OllamaAction {
    Chat,
    Generate,
    Embed,
    /// The same by its first name, for one text.
    EmbedOne,
    Tags,
    /// Models that are loaded.
    Running,
    Show,
    Version,
}

const LINES: &str = "application/x-ndjson";

pub(super) const OPERATIONS: &[Operation] = &[
    text(OllamaAction::Chat, "ollama_chat", "ollamaChat", &["/api/chat"])
        .says(
            "Create a chat completion",
            "For language models. The response is streamed as JSON lines, token by token, unless `stream` is \
             false. `options` for Ollama's own runtime are ignored.",
        )
        .takes(&[(JSON, "OllamaChatRequest")]),
    text(OllamaAction::Generate, "ollama_generate", "ollamaGenerate", &["/api/generate"])
        .says("Create a completion", "Like `/api/chat`. With `raw`, no chat template is applied.")
        .takes(&[(JSON, "OllamaGenerateRequest")]),
    work(OllamaAction::Embed, "ollama_embed", "ollamaEmbed", &["/api/embed"])
        .says("Create embeddings", "Each text counts as one request for rate limits.")
        .takes(&[(JSON, "OllamaEmbedRequest")])
        .gives(&[(JSON, "OllamaEmbeddings")]),
    work(OllamaAction::EmbedOne, "ollama_embeddings", "ollamaEmbeddings", &["/api/embeddings"])
        .says("Create one embedding", "The predecessor of `/api/embed`.")
        .takes(&[(JSON, "OllamaEmbedOneRequest")])
        .gives(&[(JSON, "OllamaEmbedding")]),
    list(OllamaAction::Tags, "ollama_tags", "ollamaTags", &["/api/tags"])
        .says("List language and embedding models", "Each model is listed once, with the tag `latest`."),
    list(OllamaAction::Running, "ollama_ps", "ollamaRunning", &["/api/ps"])
        .says("List loaded models", "With the context length of each."),
    Operation::post(
        Endpoint::Ollama(OllamaAction::Show),
        "ollama_show",
        "Ollama",
        "ollamaShow",
        &["/api/show"],
    )
    .says("Get a model", "")
    .needs(Permission::Models)
    .checks_itself()
    .takes(&[(JSON, "OllamaShowRequest")])
    .gives(&[(JSON, "OllamaModel")])
    .refuses(&[404]),
    Operation::get(
        Endpoint::Ollama(OllamaAction::Version),
        "ollama_version",
        "Ollama",
        "ollamaVersion",
        &["/api/version"],
    )
    .says("Get the version of Ollama's API", "")
    .needs(Permission::Models)
    .gives(&[(JSON, "OllamaVersion")]),
];

type Paths = &'static [&'static str];

const fn work(action: OllamaAction, label: &'static str, id: &'static str, paths: Paths) -> Operation {
    Operation::post(Endpoint::Ollama(action), label, "Ollama", id, paths)
        .needs(Permission::Infer)
        .checks_itself()
        .works()
        .refuses(&[404])
}

const fn text(action: OllamaAction, label: &'static str, id: &'static str, paths: Paths) -> Operation {
    work(action, label, id, paths).gives(&[(LINES, "OllamaAnswer"), (JSON, "OllamaAnswer")])
}

const fn list(action: OllamaAction, label: &'static str, id: &'static str, paths: Paths) -> Operation {
    Operation::get(Endpoint::Ollama(action), label, "Ollama", id, paths)
        .needs(Permission::Models)
        .gives(&[(JSON, "OllamaModels")])
}
