//! The keys that `[embed]`, `[rerank]` and `[classify]` have in common.

use lineside_node_repository::settings::{
    Folder, SettingError,
    effective::{Row, open, row, written},
};
use serde::{Deserialize, Serialize};

use super::{
    TOKENS_MAX,
    files::{self, TOKENIZER_CONFIG_FILE, TextFiles},
    inputs::Inputs,
};
use crate::{ModelContext, model_config::CONFIG_FILE, origins::Origins};

pub(crate) const TOKENIZER_FILE: &str = "tokenizer.json";

/// Vocabularies of tokenizers that exist as Python code alone.
pub(super) const VOCABULARY_FILES: [&str; 5] =
    ["vocab.txt", "vocab.json", "spiece.model", "sentencepiece.bpe.model", "spm.model"];

/// Largest tokenizer file, in bytes: three times that of a vocabulary for a hundred languages.
const TOKENIZER_BYTES_MAX: u64 = 64 << 20;

/// The length where no file states one: that of BERT and most of its descendants.
const TOKENS_DEFAULT: u32 = 512;

/// An end of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Side {
    #[serde(alias = "Left")]
    Left,
    #[serde(alias = "Right")]
    Right,
}

/// The full names of the common keys in one section.
#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) section: &'static str,
    pub(crate) tokenizer: &'static str,
    pub(crate) max_tokens: &'static str,
    pub(crate) truncation_side: &'static str,
    pub(crate) lowercase: &'static str,
    pub(crate) output: &'static str,
}

/// The [`Keys`] of a section.
macro_rules! keys {
    ($section:literal) => {
        $crate::text::settings::Keys {
            section: $section,
            tokenizer: concat!($section, ".tokenizer"),
            max_tokens: concat!($section, ".max_tokens"),
            truncation_side: concat!($section, ".truncation_side"),
            lowercase: concat!($section, ".lowercase"),
            output: concat!($section, ".output"),
        }
    };
}
pub(crate) use keys;

/// The common keys of a section. The sections repeat them as fields, since serde cannot both flatten a struct and
/// reject unknown keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TextSettings<'a> {
    pub(crate) keys: &'static Keys,
    pub(crate) tokenizer: &'a str,
    pub(crate) max_tokens: Option<u32>,
    pub(crate) truncation_side: Option<Side>,
    pub(crate) lowercase: Option<bool>,
}

/// `max_tokens`, `truncation_side` and `lowercase`.
type CompletedKeys = (Option<u32>, Option<Side>, Option<bool>);

/// What `tokenizer.json` keeps of the last call before it was saved.
#[derive(Deserialize)]
struct Saved {
    truncation: Option<SavedTruncation>,
}

#[derive(Clone, Copy, Deserialize)]
struct SavedTruncation {
    max_length: Option<f64>,
    direction: Option<Side>,
}

impl TextSettings<'_> {
    /// The keys, from the model's files where they are not set.
    ///
    /// # Errors
    /// The model takes no texts, a file cannot be used, or the length does not fit the model.
    pub(crate) fn completed(
        mut self,
        model: ModelContext<'_>,
        files: &TextFiles,
        origins: &mut Origins,
    ) -> Result<CompletedKeys, SettingError> {
        let keys = self.keys;
        let fixed = Inputs::new(model.signature, keys.section)?.length.map(|length| length as u32);
        let saved: Saved = serde_json::from_str(&self.tokenizer_file(model.folder)?)
            .map_err(|error| SettingError::new(keys.tokenizer, format!("{}: {error}", self.tokenizer)))?;
        let saved = saved.truncation;
        let limit = fixed.unwrap_or(TOKENS_MAX);
        match self.max_tokens {
            Some(max) if (1..=limit).contains(&max) => {}
            Some(max) => {
                let hint = if fixed.is_some() { ", which the model takes" } else { "" };
                return Err(SettingError::new(keys.max_tokens, format!("{max} is not 1 to {limit}{hint}")));
            }
            None => {
                let of_graph = fixed.map(|length| (length, "the input's shape"));
                let leftover = || Some((files::length(saved?.max_length)?, self.tokenizer));
                let (max, origin) = match files.tokens_max().or(of_graph).or_else(leftover) {
                    Some((max, _)) if max > limit => of_graph.unwrap_or((limit, "the limit of max_tokens")),
                    found => found.unwrap_or((TOKENS_DEFAULT, "default")),
                };
                origins.fill(keys.max_tokens, &mut self.max_tokens, Some(max), origin);
            }
        }
        let side = &mut self.truncation_side;
        origins.fill(keys.truncation_side, side, files.tokenizer.truncation_side, TOKENIZER_CONFIG_FILE);
        origins.fill(keys.truncation_side, side, saved.and_then(|saved| saved.direction), self.tokenizer);
        origins.fill(
            keys.lowercase,
            &mut self.lowercase,
            files.transformer.do_lower_case,
            files.transformer_file,
        );
        Ok((self.max_tokens, side.or(Some(Side::Right)), self.lowercase.or(Some(false))))
    }

    pub(super) fn tokens_max(&self) -> usize {
        self.max_tokens.unwrap_or(TOKENS_DEFAULT) as usize
    }

    /// The text of the tokenizer's file.
    pub(super) fn tokenizer_file(&self, folder: &Folder) -> Result<String, SettingError> {
        folder.read(self.tokenizer, TOKENIZER_BYTES_MAX).map_err(|reason| {
            let vocabulary = VOCABULARY_FILES.iter().find(|file| files::exists(folder, file));
            let hint = vocabulary.filter(|_| !files::exists(folder, self.tokenizer)).map(|file| {
                format!(
                    "; {file} alone is not supported: write {TOKENIZER_FILE} there with python -c \"import \
                     transformers as t; t.AutoTokenizer.from_pretrained('.').save_pretrained('.')\""
                )
            });
            SettingError::new(self.keys.tokenizer, format!("{reason}{}", hint.unwrap_or_default()))
        })
    }

    /// The files that every task of texts reads.
    pub(crate) fn files(&self) -> Vec<String> {
        let common = [
            self.tokenizer,
            CONFIG_FILE,
            TOKENIZER_CONFIG_FILE,
            files::TRANSFORMER_FILES[0],
            files::MODULES_FILE,
            files::LIBRARY_FILE,
        ];
        common.map(str::to_owned).into()
    }

    /// The keys with their defaults and meanings, followed by `own`.
    pub(crate) fn rows(&self, own: impl IntoIterator<Item = Row>) -> Vec<Row> {
        let common = [
            row("tokenizer", self.tokenizer, "A Hugging Face tokenizer file of up to 64 MiB."),
            open(
                "max_tokens",
                written(self.max_tokens),
                "the model's own length, else 512",
                "256",
                "Truncation length, 1 to 32,768.",
            ),
            open(
                "truncation_side",
                written(self.truncation_side),
                "the tokenizer's, else \"right\"",
                "\"left\"",
                "The end at which a longer text loses tokens.",
            ),
            open(
                "lowercase",
                written(self.lowercase),
                "do_lower_case of sentence_bert_config.json, else false",
                "true",
                "Convert texts to lower case, in addition to what the tokenizer does.",
            ),
        ];
        common.into_iter().chain(own).collect()
    }
}
