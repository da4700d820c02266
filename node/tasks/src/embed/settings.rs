//! The section `[embed]` of a settings file.

use std::collections::BTreeMap;

use lineside_node_repository::settings::{
    SettingError,
    effective::{Row, open, row, written},
};
use serde::{Deserialize, Serialize};

use crate::text::settings::{Keys, Side, TOKENIZER_FILE, TextSettings, keys};

pub(super) const KEYS: Keys = keys!("embed");

/// The section `[embed]`. [`Embed::rows`] explains each key.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Embed {
    pub(crate) tokenizer: String,
    pub(crate) max_tokens: Option<u32>,
    pub(crate) truncation_side: Option<Side>,
    pub(crate) lowercase: Option<bool>,
    pub(crate) output: Option<String>,
    pub(crate) pooling: Option<PoolingModes>,
    pub(crate) steps: Option<Vec<String>>,
    pub(crate) normalize: Option<bool>,
    pub(crate) truncate_dim: Option<u32>,
    pub(crate) prefix: Option<String>,
    pub(crate) prompts: Option<BTreeMap<String, String>>,
    pub(crate) default_prompt: Option<String>,
    pub(crate) include_prompt: Option<bool>,
    pub(crate) check_token_ids: bool,
    pub(crate) truncate: Option<bool>,
}

impl Default for Embed {
    fn default() -> Self {
        Self {
            tokenizer: TOKENIZER_FILE.to_owned(),
            max_tokens: None,
            truncation_side: None,
            lowercase: None,
            output: None,
            pooling: None,
            steps: None,
            normalize: None,
            truncate_dim: None,
            prefix: None,
            prompts: None,
            default_prompt: None,
            include_prompt: None,
            check_token_ids: true,
            truncate: None,
        }
    }
}

/// How the vectors of a text's tokens become one. The names are those of Sentence Transformers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Pooling {
    /// Their mean.
    Mean,
    /// The first one.
    Cls,
    /// The largest of each element.
    Max,
    /// The last one.
    LastToken,
    /// Their mean, weighted by position.
    WeightedMean,
    /// Their sum, divided by the square root of their number.
    #[serde(rename = "mean_sqrt_len_tokens")]
    MeanSqrtLenTokens,
    /// The model gives one vector per text.
    None,
}

/// One mode, or a list of modes whose vectors are concatenated.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(crate) struct PoolingModes(pub(crate) Vec<Pooling>);

impl TryFrom<toml::Value> for PoolingModes {
    type Error = String;

    fn try_from(value: toml::Value) -> Result<Self, String> {
        let modes = if value.is_array() { value.try_into() } else { value.try_into().map(|mode| vec![mode]) };
        let modes: Vec<Pooling> = modes.map_err(|error| error.message().to_owned())?;
        let is_repeated = |(at, mode): (usize, &Pooling)| modes[..at].contains(mode);
        match modes[..] {
            [_] => Ok(Self(modes)),
            [_, ..] if !modes.contains(&Pooling::None) && !modes.iter().enumerate().any(is_repeated) => {
                Ok(Self(modes))
            }
            _ => Err("a list needs different pooling modes, and not \"none\"".to_owned()),
        }
    }
}

impl Embed {
    pub(super) fn text(&self) -> TextSettings<'_> {
        let Self { max_tokens, truncation_side, lowercase, .. } = *self;
        TextSettings { keys: &KEYS, tokenizer: &self.tokenizer, max_tokens, truncation_side, lowercase }
    }

    /// The pooling modes, if they fit an output of this rank. A rank of 0 is unknown.
    pub(super) fn pooling_for(&self, rank: usize) -> Result<Vec<Pooling>, SettingError> {
        let modes = self.pooling.as_ref().map_or(&[Pooling::Mean][..], |modes| &modes.0);
        let wrong = |reason: &str| Err(SettingError::new("embed.pooling", reason));
        match (modes == [Pooling::None], rank) {
            (true, 3) => wrong("the output has a vector for each token: choose a pooling mode"),
            (false, 2) => wrong("the output has one vector for each text already: leave it out"),
            _ => Ok(modes.to_vec()),
        }
    }

    /// The keys with their defaults and meanings, for the sample file and `lineside models check`.
    pub(super) fn rows(&self) -> Vec<Row> {
        let pooling = self.pooling.as_ref().and_then(|modes| match &modes.0[..] {
            [only] => written(only),
            several => written(several),
        });
        let vector = [
            open(
                "output",
                written(&self.output),
                "the only one, else sentence_embedding, last_hidden_state or token_embeddings",
                "\"vectors\"",
                "The output with the vectors.",
            ),
            open(
                "pooling",
                pooling,
                "as 1_Pooling/config.json says, else \"mean\"",
                "\"cls\"",
                "`\"mean\"`, `\"cls\"`, `\"lasttoken\"`, `\"max\"`, `\"weightedmean\"`, `\"mean_sqrt_len_tokens\"`, a \
                 list to concatenate, or `\"none\"` for a pooled output.",
            ),
            open(
                "steps",
                written(&self.steps),
                "as modules.json says, else none",
                "[\"2_Dense\"]",
                "What follows pooling: directories of Dense layers, and `\"normalize\"` between them.",
            ),
            open(
                "normalize",
                written(self.normalize),
                "as modules.json says, else true",
                "true",
                "Scale vectors to length 1.",
            ),
            open(
                "truncate_dim",
                written(self.truncate_dim),
                "as config_sentence_transformers.json says, else all",
                "256",
                "Leading dimensions to keep, unless the request has `dimensions`.",
            ),
        ];
        self.text().rows(vector.into_iter().chain(self.input_rows()))
    }

    fn input_rows(&self) -> [Row; 6] {
        [
            open(
                "prefix",
                written(&self.prefix),
                "none",
                "\"query: \"",
                "Prepended to each string, but not to token ids. Replaces the prompts of the model's files.",
            ),
            open(
                "prompts",
                written(&self.prompts),
                "as config_sentence_transformers.json says",
                "{ query = \"query: \", document = \"passage: \" }",
                "Texts to prepend, which a request chooses by name.",
            ),
            open(
                "default_prompt",
                written(&self.default_prompt),
                "as config_sentence_transformers.json says",
                "\"document\"",
                "The prompt of a request that names none; `\"\"` for no prompt.",
            ),
            open(
                "include_prompt",
                written(self.include_prompt),
                "as 1_Pooling/config.json says, else true",
                "false",
                "Whether pooling includes the prompt's tokens.",
            ),
            row(
                "check_token_ids",
                self.check_token_ids,
                "Reject token ids that lack the model's special tokens.",
            ),
            open(
                "truncate",
                written(self.truncate),
                "false at /v1/embeddings, else true",
                "true",
                "Whether a text above `max_tokens` is truncated or rejected, unless the request says.",
            ),
        ]
    }
}
