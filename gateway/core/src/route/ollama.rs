//! What Ollama's clients ask for.

use super::{Endpoint, JSON, Operation};
use crate::auth::Permission;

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
            "Messages in, an answer out",
            "For language models. The answer comes as lines of JSON, token by token, unless `stream` is false. `options` \
             that are about the engine of Ollama are passed over.",
        )
        .takes(&[(JSON, "OllamaChatRequest")]),
    text(OllamaAction::Generate, "ollama_generate", "ollamaGenerate", &["/api/generate"])
        .says("A prompt in, an answer out", "As `/api/chat`. With `raw` the model reads the prompt as it is.")
        .takes(&[(JSON, "OllamaGenerateRequest")]),
    work(OllamaAction::Embed, "ollama_embed", "ollamaEmbed", &["/api/embed"])
        .says("Texts to vectors", "Each text counts as a call under the limits.")
        .takes(&[(JSON, "OllamaEmbedRequest")])
        .gives(&[(JSON, "OllamaEmbeddings")]),
    work(OllamaAction::EmbedOne, "ollama_embeddings", "ollamaEmbeddings", &["/api/embeddings"])
        .says("One text to a vector", "From before `/api/embed`.")
        .takes(&[(JSON, "OllamaEmbedOneRequest")])
        .gives(&[(JSON, "OllamaEmbedding")]),
    list(OllamaAction::Tags, "ollama_tags", "ollamaTags", &["/api/tags"])
        .says("Language models, and those of texts", "Each once, with the tag `latest`."),
    list(OllamaAction::Running, "ollama_ps", "ollamaRunning", &["/api/ps"])
        .says("The same", "A model that serves is loaded."),
    Operation::post(Endpoint::Ollama(OllamaAction::Show), "ollama_show", "Ollama", "ollamaShow", &["/api/show"])
        .says("One model", "")
        .needs(Permission::Models)
        .checks_itself()
        .takes(&[(JSON, "OllamaShowRequest")])
        .gives(&[(JSON, "OllamaModel")])
        .refuses(&[404]),
    Operation::get(Endpoint::Ollama(OllamaAction::Version), "ollama_version", "Ollama", "ollamaVersion", &[
        "/api/version",
    ])
    .says("The version of Ollama whose interface this is", "")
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
