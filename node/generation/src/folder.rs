//! Loads the tokenizer and the chat template in a language model's folder.

use std::path::Path;

use lineside_node_repository::language_model::{
    CONFIG_BYTES_MAX, FolderError, ModelDescription, TEMPLATE, TOKENIZER, TOKENIZER_BYTES_MAX,
    TOKENIZER_CONFIG, TOOL_USE_TEMPLATE, describe, files_hash, optional, read_text,
};
use serde::Deserialize;

use crate::{
    template::{ChatTemplate, SpecialTokens},
    tokens::TextTokenizer,
};

/// A language model's folder, with everything loaded except the graph.
pub(crate) struct ModelFolder {
    pub(crate) model: ModelDescription,
    pub(crate) tokenizer: TextTokenizer,
    /// `None` for a model that only completes text.
    pub(crate) template: Option<ChatTemplate>,
    /// The hash of all its files except the graph and its weights.
    pub(crate) files: String,
}

impl ModelFolder {
    /// # Errors
    /// See [`FolderError`].
    pub(crate) fn read(folder: &Path) -> Result<Self, FolderError> {
        let mut model = describe(folder)?;
        if !model.graph.is_file() {
            return Err(FolderError::Missing(model.graph));
        }
        let path = folder.join(TOKENIZER);
        let tokenizer = TextTokenizer::new(read_text(&path, TOKENIZER_BYTES_MAX)?.as_bytes())
            .map_err(|reason| FolderError::Unreadable { path, reason: reason.to_string() })?;
        let config: TokenizerConfig = optional(&folder.join(TOKENIZER_CONFIG))?.unwrap_or_default();
        let special_tokens = config.special_tokens();
        // A chat model ends a response with a different token than its base model, from which its settings may come.
        let end = special_tokens.eos.as_deref().and_then(|special| tokenizer.token(special));
        model.end_tokens.extend(end.filter(|end| !model.end_tokens.contains(end)));
        let template = template(folder, config.chat_template.as_ref(), special_tokens)?;
        Ok(Self { model, tokenizer, template, files: files_hash(folder) })
    }
}

/// Loads the chat template. Template files take precedence over `tokenizer_config.json`, as in `transformers`.
fn template(
    folder: &Path,
    configured: Option<&Templates>,
    special_tokens: SpecialTokens,
) -> Result<Option<ChatTemplate>, FolderError> {
    let configured = configured.filter(|_| !folder.join(TEMPLATE).is_file());
    let source = |file: &str, configured: Option<&str>| {
        let path = folder.join(file);
        if path.is_file() {
            return read_text(&path, CONFIG_BYTES_MAX).map(|source| Some((path, source)));
        }
        Ok(configured.map(|source| (folder.join(TOKENIZER_CONFIG), source.to_owned())))
    };
    let tool_use = source(TOOL_USE_TEMPLATE, configured.and_then(|all| all.named("tool_use")))?;
    let default = source(TEMPLATE, configured.and_then(Templates::default_template))?;
    let Some((path, default)) = default.or_else(|| tool_use.clone()) else { return Ok(None) };
    let mut template = ChatTemplate::new(&default, special_tokens)
        .map_err(|reason| FolderError::Unreadable { path, reason: format!("its chat template: {reason}") })?;
    // An invalid `tool_use` template is not fatal, since the model can chat without it.
    if let Some((path, source)) = tool_use
        && let Err(reason) = template.set_tool_use(&source)
    {
        tracing::warn!(path = %path.display(), %reason, "the chat template tool_use is invalid and is not used");
    }
    Ok(Some(template))
}

/// The part of a `tokenizer_config.json` that matters here.
#[derive(Default, Deserialize)]
struct TokenizerConfig {
    bos_token: Option<Mark>,
    eos_token: Option<Mark>,
    pad_token: Option<Mark>,
    unk_token: Option<Mark>,
    chat_template: Option<Templates>,
}

impl TokenizerConfig {
    fn special_tokens(&self) -> SpecialTokens {
        let text = |special: &Option<Mark>| match special {
            Some(Mark::Text(text) | Mark::Token { content: text }) => Some(text.clone()),
            None => None,
        };
        let Self { bos_token, eos_token, pad_token, unk_token, .. } = self;
        SpecialTokens {
            bos: text(bos_token),
            eos: text(eos_token),
            pad: text(pad_token),
            unk: text(unk_token),
        }
    }
}

/// A special token in the tokenizer's configuration: its text, or an object that holds the text.
#[derive(Deserialize)]
#[serde(untagged)]
enum Mark {
    Text(String),
    Token { content: String },
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Templates {
    One(String),
    Several(Vec<NamedTemplate>),
}

#[derive(Deserialize)]
struct NamedTemplate {
    name: String,
    template: String,
}

impl Templates {
    /// Returns the template for requests without tools.
    fn default_template(&self) -> Option<&str> {
        match self {
            Self::One(template) => Some(template),
            Self::Several(all) => self.named("default").or(all.first().map(|first| first.template.as_str())),
        }
    }

    fn named(&self, name: &str) -> Option<&str> {
        let Self::Several(all) = self else { return None };
        all.iter().find(|one| one.name == name).map(|one| one.template.as_str())
    }
}

#[cfg(test)]
mod tests;
