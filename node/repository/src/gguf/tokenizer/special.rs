//! The special tokens of a vocabulary. Files name few of them, so llama.cpp finds the others by their text.

use serde_json::{Value, json};

use super::Vocabulary;
use crate::gguf::GgufError;

/// Tokens that end a turn. They are control tokens, even where a file gives them the normal type.
const TURN_ENDS: [&str; 8] = [
    "<|eot_id|>",
    "<|eom_id|>",
    "<|im_end|>",
    "<|end|>",
    "<|endoftext|>",
    "<|end_of_text|>",
    "<end_of_turn>",
    "<EOT>",
];

/// Other tokens that end a generation.
const OTHER_ENDS: [&str; 7] =
    ["</s>", "<eos>", "_<EOT>", "[EOT]", "[EOS]", "<end_of_utterance>", "<｜end▁of▁sentence｜>"];

/// Tokens that end a fill-in-the-middle completion: their keys, and their texts where a file has no such key.
const FIM_ENDS: [(&str, &[&str]); 3] = [
    ("fim_pad", &["<|fim_pad|>", "<fim-pad>", "<fim_pad>", "<PAD>", "[PAD]"]),
    ("fim_rep", &["<|fim_repo|>", "<|repo_name|>", "<fim-repo>", "<REPO>", "<reponame>"]),
    ("fim_sep", &["<|file_sep|>"]),
];

/// The special tokens of Phi-3 that keep the whitespace after them.
const PHI3_UNSTRIPPED: [&str; 3] = ["<unk>", "<s>", "<|endoftext|>"];

/// Token types, by their numbers in the file.
const UNKNOWN: f64 = 2.0;
const CONTROL: f64 = 3.0;
const USER_DEFINED: f64 = 4.0;

impl Vocabulary<'_> {
    /// Returns the token that the file assigns to a role, such as `bos`.
    pub(super) fn special(&self, name: &str) -> Result<Option<usize>, GgufError> {
        let is_sentence_piece = self.metadata.word("tokenizer.ggml.model")? == Some("llama");
        let default = match name {
            "bos" if is_sentence_piece => Some(1),
            "eos" if is_sentence_piece => Some(2),
            _ => None,
        };
        let id = self.metadata.number(&format!("tokenizer.ggml.{name}_token_id"))?.or(default);
        // Some files write the largest integer to mean "none".
        Ok(id.and_then(|id| usize::try_from(id).ok()).filter(|id| *id < self.tokens.len()))
    }

    /// The tokens that end a turn, in ascending order.
    pub(super) fn turn_ends(&self) -> Result<Vec<usize>, GgufError> {
        let mut ends = self.ids_of(&TURN_ENDS);
        for name in ["eos", "eot", "eom"] {
            ends.extend(self.special(name)?);
        }
        ends.sort_unstable();
        ends.dedup();
        Ok(ends)
    }

    /// The other tokens that end a generation.
    pub(super) fn other_ends(&self) -> Result<Vec<usize>, GgufError> {
        let mut ends = self.ids_of(&OTHER_ENDS);
        for (name, texts) in FIM_ENDS {
            ends.extend(self.special(name)?.map_or_else(|| self.ids_of(texts), |id| vec![id]));
        }
        Ok(ends)
    }

    /// Returns the tokens that are matched in a text before it is split into words.
    pub(super) fn added_tokens(&self) -> Result<Vec<Value>, GgufError> {
        // No entry says that a token strips whitespace: llama.cpp goes by the model's name.
        let name = self.metadata.text("general.name")?.unwrap_or_default().to_lowercase();
        let strips = name.contains("phi-3") || name.contains("phi3");
        // In Llama files, `<unk>` stays plain text: nodes continue a generation only with an identical tokenizer.
        let parses_unknown = self.metadata.word("general.architecture")? != Some("llama");
        let added = self.tokens.iter().enumerate().filter_map(|(id, token)| {
            let kind = self.kinds.get(id).copied().unwrap_or_default();
            let is_special =
                kind == CONTROL || (kind == UNKNOWN && parses_unknown) || TURN_ENDS.contains(&token.as_str());
            let is_added = !token.is_empty() && (is_special || kind == USER_DEFINED);
            is_added.then(|| {
                json!({"id": id, "content": token, "single_word": false, "lstrip": false,
                    "rstrip": strips && !PHI3_UNSTRIPPED.contains(&token.as_str()),
                    "normalized": false, "special": is_special && kind != USER_DEFINED})
            })
        });
        Ok(added.collect())
    }

    /// Rejects entries about special tokens that are not applied.
    pub(super) fn check_special(&self) -> Result<(), GgufError> {
        if self.metadata.flag("tokenizer.ggml.add_eos_token")? == Some(true) {
            return Err(GgufError::Unsupported(
                "its entry tokenizer.ggml.add_eos_token is true, which ends every prompt as embedding models do: for a \
                 chat model, run `gguf-set-metadata FILE tokenizer.ggml.add_eos_token ''`"
                    .to_owned(),
            ));
        }
        if !self.metadata.numbers("tokenizer.ggml.suppress_tokens")?.is_empty() {
            return Err(GgufError::Unsupported(
                "its entry tokenizer.ggml.suppress_tokens is not supported".to_owned(),
            ));
        }
        Ok(())
    }

    fn ids_of(&self, texts: &[&str]) -> Vec<usize> {
        let found = self.tokens.iter().enumerate().filter(|(_, token)| texts.contains(&token.as_str()));
        found.map(|(id, _)| id).collect()
    }
}
