//! What is prepended to a text: the prefix, and a prompt that the request or the settings name.

use std::{collections::BTreeMap, sync::Arc};

use lineside_node_repository::{clipped, settings::SettingError};

use super::Embed;
use crate::{
    error::TaskError,
    text::{files::NAME_CHARS_MAX, tokenizer::TextTokenizer},
};

/// The names that every model accepts, each with the prompts that stand for it, in the order of preference.
const ROLES: [(&str, &[&str]); 2] = [("query", &["query"]), ("document", &["document", "passage", "corpus"])];

/// Most prompt names in a message: some models have one for each task of a benchmark.
const NAMES_MAX: usize = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Prompt {
    /// With the prefix.
    pub(super) text: Arc<str>,
    /// How many of the first tokens pooling leaves out.
    pub(super) skipped_tokens: usize,
}

#[derive(Debug)]
pub(super) struct Prompts {
    named: BTreeMap<String, Prompt>,
    default: Prompt,
    /// The prefix alone.
    plain: Prompt,
}

impl Prompts {
    /// # Errors
    /// A prompt cannot be tokenized, or the default one is not there.
    pub(super) fn new(settings: &Embed, tokenizer: &TextTokenizer) -> Result<Self, SettingError> {
        let prefix = settings.prefix.as_deref().unwrap_or_default();
        let plain = Prompt { text: prefix.into(), skipped_tokens: 0 };
        let mut named = BTreeMap::new();
        for (name, prompt) in settings.prompts.iter().flatten() {
            let text = format!("{prefix}{prompt}");
            let is_skipped = settings.include_prompt == Some(false) && !prompt.is_empty();
            let skipped_tokens = if is_skipped { tokenizer.prompt_length(&text) } else { Ok(0) };
            let skipped_tokens =
                skipped_tokens.map_err(|reason| SettingError::new("embed.prompts", reason.to_string()))?;
            named.insert(name.clone(), Prompt { text: text.into(), skipped_tokens });
        }
        for (role, names) in ROLES {
            let prompt = names.iter().find_map(|name| named.get(*name)).unwrap_or(&plain).clone();
            named.insert(role.to_owned(), prompt);
        }
        let mut prompts = Self { named, default: plain.clone(), plain };
        if let Some(name) = settings.default_prompt.as_deref().filter(|name| !name.is_empty()) {
            let default = prompts.choose(Some(name), false);
            prompts.default =
                default.map_err(|reason| SettingError::new("embed.default_prompt", reason.to_string()))?;
        }
        Ok(prompts)
    }

    /// The prompt of a request.
    ///
    /// # Errors
    /// There is none of this name, or it would have to be prepended to token ids.
    pub(super) fn choose(&self, name: Option<&str>, has_token_ids: bool) -> Result<Prompt, TaskError> {
        let Some(name) = name else {
            return Ok(if has_token_ids { Prompt::default() } else { self.default.clone() });
        };
        match self.named.get(name) {
            Some(prompt) if has_token_ids && prompt.text != self.plain.text => Err(TaskError::Sent(format!(
                "the prompt {name:?} cannot be prepended to token ids: send the text itself"
            ))),
            Some(prompt) => Ok(prompt.clone()),
            None => {
                let names: Vec<_> = self.named.keys().take(NAMES_MAX).map(String::as_str).collect();
                Err(TaskError::Sent(format!(
                    "there is no prompt {:?}; the model has {}",
                    clipped(name, NAME_CHARS_MAX),
                    names.join(", ")
                )))
            }
        }
    }
}
