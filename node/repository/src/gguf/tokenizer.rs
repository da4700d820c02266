//! Converts the tokenizer in a GGUF file to the format of the `tokenizers` library.
//!
//! A file holds a vocabulary, and names the algorithms that apply to it. A pre-tokenizer is supported once its tokens
//! have been compared with those of llama.cpp (`tests/real`). Others are rejected by name.

mod pre_tokenizers;
mod special;

use std::collections::{BTreeMap, HashMap};

use serde_json::{Value, json};

use super::{GgufError, header::Metadata};

/// The maximum number of BPE merges. Gemma's vocabulary of 262,000 tokens has about 600,000.
const MERGES_MAX: usize = 1 << 21;

/// SentencePiece's marker for a space.
const SPACE: char = '▁';

/// The tokenizer files of a converted folder.
#[derive(Debug)]
pub(super) struct TokenizerFiles {
    /// `tokenizer.json`
    pub(super) tokenizer: Value,
    /// `tokenizer_config.json`
    pub(super) config: Value,
    pub(super) end_tokens: Vec<usize>,
    /// `end_tokens.json`
    pub(super) other_end_tokens: Vec<usize>,
}

/// # Errors
/// The tokenizer is missing, unsupported or damaged.
pub(super) fn files(metadata: &Metadata, vocabulary: u64) -> Result<TokenizerFiles, GgufError> {
    let tokens = metadata.texts("tokenizer.ggml.tokens")?;
    if tokens.is_empty() || tokens.len() as u64 > vocabulary {
        return Err(GgufError::Damaged(format!(
            "it has {} tokens, but weights for {vocabulary}",
            tokens.len()
        )));
    }
    let kinds = metadata.numbers("tokenizer.ggml.token_type")?;
    let file = Vocabulary { metadata, tokens, kinds };
    let pipeline = match metadata.word("tokenizer.ggml.model")?.unwrap_or_default() {
        "gpt2" => file.byte_level_pipeline()?,
        "llama" => file.sentence_piece_pipeline()?,
        other => {
            return Err(GgufError::Unsupported(format!(
                "its tokenizer is of the kind {other:?}, which is not supported"
            )));
        }
    };
    file.check_special()?;
    let text = |name| Ok::<_, GgufError>(file.special(name)?.map(|id| tokens[id].as_str()));
    let leading_bos = file.leading_bos(&pipeline)?;
    // llama.cpp prepends the BOS token to a conversation, whether or not the template does.
    let with_bos = |template: &str| match leading_bos {
        Some(bos) if !template.contains("bos_token") && !template.contains(&tokens[bos]) => {
            format!("{{{{ bos_token }}}}{template}")
        }
        _ => template.to_owned(),
    };
    let default = metadata.text("tokenizer.chat_template")?.map(with_bos);
    let template = match metadata.text("tokenizer.chat_template.tool_use")?.map(with_bos) {
        Some(tool_use) => json!([
            {"name": "default", "template": default.as_ref().unwrap_or(&tool_use)},
            {"name": "tool_use", "template": tool_use},
        ]),
        None => json!(default),
    };
    let config = json!({
        "bos_token": text("bos")?,
        "eos_token": text("eos")?,
        "pad_token": text("padding")?,
        "unk_token": text("unknown")?,
        "chat_template": template,
    });
    Ok(TokenizerFiles {
        tokenizer: file.tokenizer(&pipeline)?,
        config,
        end_tokens: file.turn_ends()?,
        other_end_tokens: file.other_ends()?,
    })
}

/// The stages that encode text to tokens and decode it again.
struct Pipeline {
    normalizer: Value,
    pre_tokenizer: Value,
    decoder: Value,
    merges: Vec<(String, String)>,
    /// Whether a word that is in the vocabulary becomes that token, regardless of the merges.
    ignores_merges: bool,
    /// Whether characters outside the vocabulary are encoded as bytes.
    has_byte_fallback: bool,
    adds_bos: bool,
}

struct Vocabulary<'a> {
    metadata: &'a Metadata,
    tokens: &'a [String],
    kinds: &'a [f64],
}

impl Vocabulary<'_> {
    /// Byte-level BPE: splits a text into words, and merges their bytes in the order of the file's merge list.
    fn byte_level_pipeline(&self) -> Result<Pipeline, GgufError> {
        let name = self.metadata.word("tokenizer.ggml.pre")?.unwrap_or("default");
        let pre_tokenizer = pre_tokenizers::pre_tokenizer(name)?;
        let merges = self.metadata.texts("tokenizer.ggml.merges")?.iter().map(|merge| {
            let parts = merge.split_once(' ').ok_or_else(|| damaged("one of its merges"))?;
            Ok((parts.0.to_owned(), parts.1.to_owned()))
        });
        let is_like_llama = name.starts_with("llama") || name == "tekken";
        Ok(Pipeline {
            normalizer: Value::Null,
            pre_tokenizer,
            decoder: pre_tokenizers::byte_level(true),
            merges: merges.collect::<Result<_, GgufError>>()?,
            ignores_merges: is_like_llama,
            has_byte_fallback: false,
            adds_bos: is_like_llama,
        })
    }

    /// SentencePiece BPE: merges the characters of the whole text, the token with the highest score first.
    fn sentence_piece_pipeline(&self) -> Result<Pipeline, GgufError> {
        let scores = self.metadata.numbers("tokenizer.ggml.scores")?;
        if scores.len() != self.tokens.len() {
            return Err(damaged(&format!("its {} scores for {} tokens", scores.len(), self.tokens.len())));
        }
        let ids: HashMap<&str, usize> = self.tokens.iter().map(String::as_str).zip(0..).collect();
        let mut merges = Vec::new();
        for (token, score) in self.tokens.iter().zip(scores) {
            for (at, _) in token.char_indices().skip(1).take(PIECE_CHARS_MAX) {
                let (left, right) = token.split_at(at);
                if let (Some(left_id), Some(right_id)) = (ids.get(left), ids.get(right)) {
                    merges.push((*score, (*left_id, *right_id), (left, right)));
                }
            }
            if MERGES_MAX < merges.len() {
                return Err(damaged(&format!("a vocabulary with more than {MERGES_MAX} merges")));
            }
        }
        merges.sort_by(|(score, ids, _), (other, others, _)| other.total_cmp(score).then(ids.cmp(others)));
        let has_prefix = self.metadata.flag("tokenizer.ggml.add_space_prefix")?.unwrap_or(true);
        let mut normalizers = Vec::new();
        let mut decoders = vec![
            json!({"type": "Replace", "pattern": {"String": SPACE}, "content": " "}),
            json!({"type": "ByteFallback"}),
            json!({"type": "Fuse"}),
        ];
        if has_prefix {
            normalizers.push(json!({"type": "Prepend", "prepend": SPACE}));
            decoders.push(json!({"type": "Strip", "content": " ", "start": 1, "stop": 0}));
        }
        normalizers.push(json!({"type": "Replace", "pattern": {"String": " "}, "content": SPACE}));
        Ok(Pipeline {
            normalizer: json!({"type": "Sequence", "normalizers": normalizers}),
            pre_tokenizer: Value::Null,
            decoder: json!({"type": "Sequence", "decoders": decoders}),
            merges: merges
                .into_iter()
                .map(|(_, _, (left, right))| (left.to_owned(), right.to_owned()))
                .collect(),
            ignores_merges: false,
            has_byte_fallback: true,
            adds_bos: true,
        })
    }

    fn tokenizer(&self, pipeline: &Pipeline) -> Result<Value, GgufError> {
        let post_processor = self.leading_bos(pipeline)?.map(|id| {
            let token = &self.tokens[id];
            let bos = json!({"SpecialToken": {"id": token, "type_id": 0}});
            let text = |name: &str| json!({"Sequence": {"id": name, "type_id": 0}});
            let known: BTreeMap<_, _> =
                [(token, json!({"id": token, "ids": [id], "tokens": [token]}))].into_iter().collect();
            json!({"type": "TemplateProcessing", "single": [bos, text("A")], "pair": [bos, text("A"), text("B")],
                "special_tokens": known})
        });
        let vocabulary: BTreeMap<&str, usize> = self.tokens.iter().map(String::as_str).zip(0..).collect();
        Ok(json!({
            "version": "1.0",
            "truncation": null,
            "padding": null,
            "added_tokens": self.added_tokens()?,
            "normalizer": pipeline.normalizer,
            "pre_tokenizer": pipeline.pre_tokenizer,
            "post_processor": post_processor,
            "decoder": pipeline.decoder,
            "model": {
                "type": "BPE",
                "dropout": null,
                "unk_token": null,
                "continuing_subword_prefix": null,
                "end_of_word_suffix": null,
                "fuse_unk": false,
                "byte_fallback": pipeline.has_byte_fallback,
                "ignore_merges": pipeline.ignores_merges,
                "vocab": vocabulary,
                "merges": pipeline.merges,
            },
        }))
    }

    /// Returns the BOS token, if the model prepends it to every text.
    fn leading_bos(&self, pipeline: &Pipeline) -> Result<Option<usize>, GgufError> {
        let begins = self.metadata.flag("tokenizer.ggml.add_bos_token")?.unwrap_or(pipeline.adds_bos);
        Ok(self.special("bos")?.filter(|_| begins))
    }
}

/// The longest token that can result from a merge, in characters. Longer ones are special tokens.
const PIECE_CHARS_MAX: usize = 64;

fn damaged(what: &str) -> GgufError {
    GgufError::Damaged(format!("{what} cannot be used"))
}
