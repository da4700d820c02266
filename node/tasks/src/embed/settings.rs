//! The section `[embed]` of a settings file.

use lineside_node_repository::settings::effective::{Row, open, row, written};
use serde::{Deserialize, Serialize};

/// The section `[embed]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Embed {
    /// The tokenizer, in the form of Hugging Face's `tokenizers`.
    pub(crate) tokenizer: String,
    /// Longer texts are cut to this. Default: what the model's shape, `sentence_bert_config.json` or else the tokenizer says,
    /// else 512.
    pub(crate) max_tokens: Option<u32>,
    /// How the vectors of a text's tokens become one. An output of one vector per text is taken as it is. Default: what
    /// `1_Pooling/config.json` says, else the mean.
    pub(crate) pooling: Option<Pooling>,
    /// Whether vectors are brought to length 1.
    pub(crate) normalize: bool,
    /// The output of vectors. Default: the only one, else `sentence_embedding`, else `last_hidden_state`.
    pub(crate) output: Option<String>,
    /// Put before every text.
    pub(crate) prefix: String,
}

impl Default for Embed {
    fn default() -> Self {
        Self {
            tokenizer: "tokenizer.json".to_owned(),
            max_tokens: None,
            pooling: None,
            normalize: true,
            output: None,
            prefix: String::new(),
        }
    }
}

/// How the vectors of a text's tokens become one.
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
    /// The model gives one vector per text.
    None,
}

/// The keys with their defaults and meanings, for the sample file and `lineside models check`.
pub(super) fn rows(Embed { tokenizer, max_tokens, pooling, normalize, output, prefix }: &Embed) -> Vec<Row> {
    vec![
        row("tokenizer", tokenizer, "A Hugging Face tokenizer file of up to 64 MiB."),
        open(
            "max_tokens",
            written(max_tokens),
            "the model's own length, else 512",
            "256",
            "Truncation length, 1 to 32,768.",
        ),
        open(
            "pooling",
            written(pooling),
            "as 1_Pooling/config.json says, else \"mean\"",
            "\"cls\"",
            "`\"mean\"`, `\"cls\"`, `\"lasttoken\"`, `\"max\"`, or `\"none\"` for an already pooled output.",
        ),
        row("normalize", normalize, "Scale vectors to length 1."),
        open(
            "output",
            written(output),
            "the only one, else sentence_embedding, else last_hidden_state",
            "\"vectors\"",
            "The output with the vectors.",
        ),
        row("prefix", prefix, "Prepended to each string, but not to token ids."),
    ]
}
