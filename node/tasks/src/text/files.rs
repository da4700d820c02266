//! The files that transformers and Sentence Transformers write beside a model of texts.

use std::collections::BTreeMap;

use lineside_node_repository::{
    clipped,
    settings::{Folder, SettingError},
};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::settings::{Keys, Side};
use crate::model_config::{CONFIG_FILE, ModelConfig, read_json};

pub(crate) const TOKENIZER_CONFIG_FILE: &str = "tokenizer_config.json";
pub(crate) const MODULES_FILE: &str = "modules.json";
pub(crate) const LIBRARY_FILE: &str = "config_sentence_transformers.json";

/// Where the pooling is described, unless [`MODULES_FILE`] names another directory.
pub(crate) const POOLING_FILE: &str = "1_Pooling/config.json";

/// The settings of the Transformer module: the usual name, and those of early releases.
pub(super) const TRANSFORMER_FILES: [&str; 7] = [
    "sentence_bert_config.json",
    "sentence_roberta_config.json",
    "sentence_distilbert_config.json",
    "sentence_camembert_config.json",
    "sentence_albert_config.json",
    "sentence_xlm-roberta_config.json",
    "sentence_xlnet_config.json",
];

/// Model types whose positions begin after the padding token's id, which leaves that many fewer for the text.
const OFFSET_POSITIONS: [&str; 11] = [
    "camembert",
    "data2vec-text",
    "ibert",
    "longformer",
    "luke",
    "mpnet",
    "roberta",
    "roberta-prelayernorm",
    "xlm-roberta",
    "xlm-roberta-xl",
    "xmod",
];

/// Longest name from a file that a message repeats, in characters.
pub(crate) const NAME_CHARS_MAX: usize = 64;

/// What the files say. A missing file says nothing.
#[derive(Debug, Default)]
pub(crate) struct TextFiles {
    pub(crate) config: ModelConfig,
    pub(crate) modules: Option<Vec<Module>>,
    pub(crate) library: LibraryConfig,
    pub(super) tokenizer: TokenizerConfig,
    pub(super) transformer: TransformerConfig,
    pub(super) transformer_file: &'static str,
}

/// A step in [`MODULES_FILE`].
#[derive(Debug, Deserialize)]
pub(crate) struct Module {
    #[serde(default)]
    pub(crate) path: String,
    #[serde(rename = "type")]
    class: String,
}

/// [`LIBRARY_FILE`].
#[derive(Debug, Default, Deserialize)]
pub(crate) struct LibraryConfig {
    /// The library's class for the model.
    pub(crate) model_type: Option<String>,
    prompts: Option<BTreeMap<String, Option<String>>>,
    pub(crate) default_prompt_name: Option<String>,
    pub(crate) truncate_dim: Option<u32>,
    pub(crate) activation_fn: Option<String>,
}

/// [`TOKENIZER_CONFIG_FILE`], whose keys transformers applies over those of `tokenizer.json`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct TokenizerConfig {
    pub(super) tokenizer_class: Option<String>,
    model_max_length: Option<f64>,
    pub(super) truncation_side: Option<Side>,
    pub(super) padding_side: Option<Side>,
    pub(super) model_input_names: Option<Vec<String>>,
    pub(super) added_tokens_decoder: Option<BTreeMap<u32, AddedTokenConfig>>,
    pub(super) do_lower_case: Option<bool>,
    pub(super) strip_accents: Option<bool>,
    pub(super) tokenize_chinese_chars: Option<bool>,
    pub(super) add_prefix_space: Option<bool>,
    pub(super) split_special_tokens: Option<bool>,
    pub(super) add_bos_token: Option<bool>,
    pub(super) add_eos_token: Option<bool>,
    pub(super) bos_token: Option<TokenName>,
    pub(super) eos_token: Option<TokenName>,
    pub(super) pad_token: Option<TokenName>,
    pub(super) unk_token: Option<TokenName>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AddedTokenConfig {
    pub(super) content: String,
    pub(super) single_word: bool,
    pub(super) lstrip: bool,
    pub(super) rstrip: bool,
    pub(super) normalized: Option<bool>,
    pub(super) special: bool,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum TokenName {
    Plain(String),
    Added { content: String },
}

/// One of [`TRANSFORMER_FILES`].
#[derive(Debug, Default, Deserialize)]
pub(super) struct TransformerConfig {
    max_seq_length: Option<f64>,
    pub(super) do_lower_case: Option<bool>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl TextFiles {
    /// # Errors
    /// A file cannot be read, or asks for preprocessing that is not supported.
    pub(crate) fn read(folder: &Folder, keys: &Keys) -> Result<Self, SettingError> {
        let key = keys.section;
        let transformer_file = TRANSFORMER_FILES.into_iter().find(|file| exists(folder, file));
        let transformer_file = transformer_file.unwrap_or(TRANSFORMER_FILES[0]);
        let files = Self {
            config: ModelConfig::read(folder, key)?.unwrap_or_default(),
            modules: read_json(folder, MODULES_FILE, key)?,
            library: read_json(folder, LIBRARY_FILE, key)?.unwrap_or_default(),
            tokenizer: read_json(folder, TOKENIZER_CONFIG_FILE, keys.tokenizer)?.unwrap_or_default(),
            transformer: read_json(folder, transformer_file, keys.max_tokens)?.unwrap_or_default(),
            transformer_file,
        };
        if let Some(name) = files.transformer.unsupported() {
            let reason = format!("{transformer_file}: {name} is not supported: send tensors to /infer");
            return Err(SettingError::new(key, reason));
        }
        // Early releases kept the Transformer's files in a directory, where they would go unread.
        if let Some(Module { path, .. }) = files.modules.iter().flatten().next()
            && !path.is_empty()
            && !exists(folder, transformer_file)
            && TRANSFORMER_FILES.iter().any(|file| exists(folder, &format!("{path}/{file}")))
        {
            let path = clipped(path, NAME_CHARS_MAX);
            let reason =
                format!("{MODULES_FILE}: a first module in {path} is not supported: move its files up");
            return Err(SettingError::new(key, reason));
        }
        Ok(files)
    }

    /// The most tokens of a text as Sentence Transformers finds them, and the file that says so.
    pub(super) fn tokens_max(&self) -> Option<(u32, &'static str)> {
        let offset = self.first_position();
        let positions = ["max_position_embeddings", "n_positions"].iter().find_map(|key| self.number(key));
        let positions = positions.filter(|count| *count > offset).map(|count| (count - offset, CONFIG_FILE));
        let (stated, limit) = match length(self.transformer.max_seq_length) {
            // Models with rotary positions may read more than their configuration says. Those with an offset cannot.
            Some(max) => (Some((max, self.transformer_file)), positions.filter(|_| offset > 0)),
            None => {
                (length(self.tokenizer.model_max_length).map(|max| (max, TOKENIZER_CONFIG_FILE)), positions)
            }
        };
        stated.into_iter().chain(limit).min_by_key(|(max, _)| *max)
    }

    /// The position id of a text's first token.
    pub(super) fn first_position(&self) -> u32 {
        let has_offset =
            self.config.model_type.as_deref().is_some_and(|name| OFFSET_POSITIONS.contains(&name));
        if has_offset { self.pad_id().unwrap_or(1).saturating_add(1) } else { 0 }
    }

    pub(super) fn pad_id(&self) -> Option<u32> {
        self.number("pad_token_id")
    }

    /// A whole number of `config.json`.
    pub(crate) fn number(&self, key: &str) -> Option<u32> {
        u32::try_from(self.config.rest.get(key)?.as_u64()?).ok()
    }
}

impl Module {
    /// The name of its class. The library's own have paths that change between releases; others keep theirs.
    pub(crate) fn name(&self) -> &str {
        let own = self.class.strip_prefix("sentence_transformers.");
        own.and_then(|path| path.rsplit('.').next()).unwrap_or(&self.class)
    }
}

impl LibraryConfig {
    /// The prompts by name; `null` is an empty one.
    pub(crate) fn prompts(&self) -> Option<BTreeMap<String, String>> {
        let prompts = self.prompts.as_ref().filter(|prompts| !prompts.is_empty())?;
        Some(prompts.iter().map(|(name, text)| (name.clone(), text.clone().unwrap_or_default())).collect())
    }
}

impl TokenName {
    pub(super) fn as_str(&self) -> &str {
        let (Self::Plain(content) | Self::Added { content }) = self;
        content
    }
}

impl TransformerConfig {
    /// The first key that changes the model's inputs in a way that is not implemented.
    fn unsupported(&self) -> Option<&'static str> {
        let has_entries = |key: &&str| {
            let entries = self.rest.get(*key).and_then(Value::as_object);
            entries.is_some_and(|entries| entries.keys().any(|name| name != "trust_remote_code"))
        };
        let is_chat = self.rest.get("modality_config").is_some_and(|config| config.get("message").is_some());
        let arguments =
            ["processing_kwargs", "processor_kwargs", "tokenizer_args"].into_iter().find(has_entries);
        arguments.or(is_chat.then_some("a chat template (message in modality_config)"))
    }
}

/// A length that a file states. For "no limit", transformers writes a number of thirty digits.
pub(super) fn length(number: Option<f64>) -> Option<u32> {
    number.filter(|number| (1.0..=f64::from(u32::MAX)).contains(number)).map(|number| number as u32)
}

/// Whether a file is there, usable or not.
pub(crate) fn exists(folder: &Folder, file: &str) -> bool {
    !matches!(folder.find_bytes(file, 0), Ok(None))
}
