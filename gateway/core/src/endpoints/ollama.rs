//! Operations of Ollama's API.

use super::{Endpoint, JSON, Operation};
use crate::admission::auth::Permission;

/// An endpoint of Ollama's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OllamaAction {
    Chat,
    Generate,
    Embed,
    /// The predecessor of `Embed`, for one text.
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
        .describe(
            "Create a chat completion",
            "For language models. The response is streamed as JSON lines, token by token, unless `stream` is \
             false. `options` for Ollama's own runtime are ignored.",
        )
        .takes(&[(JSON, "OllamaChatRequest")]),
    text(OllamaAction::Generate, "ollama_generate", "ollamaGenerate", &["/api/generate"])
        .describe("Create a completion", "Like `/api/chat`. With `raw`, no chat template is applied.")
        .takes(&[(JSON, "OllamaGenerateRequest")]),
    work(OllamaAction::Embed, "ollama_embed", "ollamaEmbed", &["/api/embed"])
        .describe("Create embeddings", "Each text counts as one request for rate limits.")
        .takes(&[(JSON, "OllamaEmbedRequest")])
        .gives(&[(JSON, "OllamaEmbeddings")]),
    work(OllamaAction::EmbedOne, "ollama_embeddings", "ollamaEmbeddings", &["/api/embeddings"])
        .describe("Create one embedding", "The predecessor of `/api/embed`.")
        .takes(&[(JSON, "OllamaEmbedOneRequest")])
        .gives(&[(JSON, "OllamaEmbedding")]),
    list(OllamaAction::Tags, "ollama_tags", "ollamaTags", &["/api/tags"])
        .describe("List language and embedding models", "Each model is listed once, with the tag `latest`."),
    list(OllamaAction::Running, "ollama_ps", "ollamaRunning", &["/api/ps"])
        .describe("List loaded models", "With the context length of each."),
    Operation::post(
        Endpoint::Ollama(OllamaAction::Show),
        "ollama_show",
        "Ollama",
        "ollamaShow",
        &["/api/show"],
    )
    .describe("Get a model", "")
    .needs(Permission::Models)
    .checks_itself()
    .takes(&[(JSON, "OllamaShowRequest")])
    .gives(&[(JSON, "OllamaModel")])
    .errors(&[404]),
    Operation::get(
        Endpoint::Ollama(OllamaAction::Version),
        "ollama_version",
        "Ollama",
        "ollamaVersion",
        &["/api/version"],
    )
    .describe("Get the version of Ollama's API", "")
    .needs(Permission::Models)
    .gives(&[(JSON, "OllamaVersion")]),
];

type Paths = &'static [&'static str];

const fn work(action: OllamaAction, label: &'static str, id: &'static str, paths: Paths) -> Operation {
    Operation::post(Endpoint::Ollama(action), label, "Ollama", id, paths)
        .needs(Permission::Infer)
        .checks_itself()
        .works()
        .errors(&[404])
}

const fn text(action: OllamaAction, label: &'static str, id: &'static str, paths: Paths) -> Operation {
    work(action, label, id, paths).gives(&[(LINES, "OllamaAnswer"), (JSON, "OllamaAnswer")])
}

const fn list(action: OllamaAction, label: &'static str, id: &'static str, paths: Paths) -> Operation {
    Operation::get(Endpoint::Ollama(action), label, "Ollama", id, paths)
        .needs(Permission::Models)
        .gives(&[(JSON, "OllamaModels")])
}
