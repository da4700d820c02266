//! Texts to tokens. With its submodule, the only place that names `tokenizers`.
//!
//! The library tokenizes and adds special tokens. Truncation is done here: the library's is fixed for all calls, does
//! not tell whether it happened, and keeps every pair of overflowing pieces.

mod overrides;

use lineside_node_repository::{LoadError, clipped};
use lineside_node_runtime::backend::guarded;
use tokenizers::{Encoding, Model as _, ModelWrapper, PostProcessor as _, Token, Tokenizer};
use unicode_normalization_alignments::char::is_combining_mark;

use super::{
    files::{TokenName, TokenizerConfig},
    settings::{Side, TextSettings},
};
use crate::error::TaskError;

/// Longest text, in bytes. It is truncated only after all of it has been tokenized, for which a byte takes up to some
/// hundred bytes.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// Longest error of the library that is passed on, in characters.
const ERROR_CHARS_MAX: usize = 200;

/// Why token ids are most often foreign, and the remedy.
const FOREIGN_IDS: &str = "so the ids are another tokenizer's: send the text itself (with LangChain's \
                           OpenAIEmbeddings, set check_embedding_ctx_length=False)";

/// What the model reads of one text or pair, special tokens included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sequence {
    pub(crate) ids: Vec<u32>,
    /// Which text of a pair each token belongs to. Empty means all 0.
    pub(crate) type_ids: Vec<u32>,
}

impl Sequence {
    pub(crate) const fn of(ids: Vec<u32>) -> Self {
        Self { ids, type_ids: Vec::new() }
    }
}

/// Where a token stands in its text, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: usize,
    pub(crate) end: usize,
    /// Whether it continues the word of the token before.
    pub(crate) is_subword: bool,
}

/// A tokenizer with a model's length. Many threads may use it at once.
pub(crate) struct TextTokenizer {
    tokenizer: Tokenizer,
    vocabulary: u32,
    tokens_max: usize,
    pub(crate) truncation_side: Side,
    /// The special tokens before and after a single text.
    pub(crate) leading: Vec<u32>,
    trailing: Vec<u32>,
    has_type_ids: bool,
    unknown_id: Option<u32>,
    pub(super) pad_id: Option<u32>,
}

impl TextTokenizer {
    /// From the text of `tokenizer.json`.
    ///
    /// # Errors
    /// The library rejects it, or no token of a text would be left.
    pub(super) fn new(
        file: &str,
        settings: &TextSettings<'_>,
        config: &TokenizerConfig,
    ) -> Result<Self, LoadError> {
        let tokens_max = settings.tokens_max();
        call(|| {
            let mut tokenizer = Tokenizer::from_bytes(file)?;
            let saved_pad_id = tokenizer.get_padding().map(|padding| padding.pad_id);
            tokenizer.with_padding(None).with_truncation(None)?;
            overrides::apply(&mut tokenizer, config, settings.lowercase == Some(true))?;
            let frame = tokenizer.post_process(encoding(&[0], 0), None, true)?;
            let text_at = frame.get_special_tokens_mask().iter().position(|special| *special == 0);
            let text_at = text_at.ok_or("its post-processor drops the text")?;
            let added = frame.len() - 1;
            if tokens_max <= added {
                let reason =
                    format!("a text has at most {tokens_max} tokens, of which {added} are special tokens");
                return Err(reason.into());
            }
            let id = |name: &Option<TokenName>| tokenizer.token_to_id(name.as_ref()?.as_str());
            let own_unknown_id = match tokenizer.get_model() {
                ModelWrapper::WordPiece(model) => model.token_to_id(&model.unk_token),
                _ => None,
            };
            let input_names = config.model_input_names.as_ref();
            Ok(Self {
                vocabulary: u32::try_from(tokenizer.get_vocab_size(true)).unwrap_or(u32::MAX),
                tokens_max,
                truncation_side: settings.truncation_side.unwrap_or(Side::Right),
                leading: frame.get_ids()[..text_at].to_vec(),
                trailing: frame.get_ids()[text_at + 1..].to_vec(),
                has_type_ids: input_names
                    .is_none_or(|names| names.iter().any(|name| name == "token_type_ids")),
                unknown_id: id(&config.unk_token).or(own_unknown_id),
                pad_id: id(&config.pad_token).or(saved_pad_id),
                tokenizer,
            })
        })
        .map_err(LoadError::settings)
    }

    /// The sequence of a text or a pair, and whether it was truncated.
    ///
    /// # Errors
    /// See [`Self::ids`].
    pub(crate) fn encode(&self, text: &str, pair: Option<&str>) -> Result<(Sequence, bool), TaskError> {
        let pair = pair.map(|pair| self.ids(pair)).transpose()?;
        self.sequence(&self.ids(text)?, pair.as_deref(), self.truncation_side)
    }

    /// All tokens of a text, without special tokens.
    ///
    /// # Errors
    /// It is too long, or the tokenizer has no token for a part of it.
    pub(crate) fn ids(&self, text: &str) -> Result<Vec<u32>, TaskError> {
        check_size(text)?;
        call(|| Ok(self.tokenizer.encode_fast(text, false)?.get_ids().to_vec()))
    }

    /// Like [`Self::ids`], with the span of each token.
    pub(crate) fn spans(&self, text: &str) -> Result<(Vec<u32>, Vec<Span>), TaskError> {
        check_size(text)?;
        let encoding = call(|| self.tokenizer.encode_char_offsets(text, false))?;
        let subword_prefix = match self.tokenizer.get_model() {
            ModelWrapper::WordPiece(model) => Some(&model.continuing_subword_prefix),
            ModelWrapper::BPE(model) => model.continuing_subword_prefix.as_ref(),
            _ => None,
        };
        let marks_subwords = subword_prefix.is_some_and(|prefix| !prefix.is_empty());
        let characters: Vec<char> = text.chars().collect();
        let span = |((id, token), &(start, end)): ((&u32, &String), &(usize, usize))| {
            let continues = match characters.get(start.saturating_sub(1)..=start) {
                Some(&[before, first]) if is_unspaced(before) || is_unspaced(first) => false,
                // As in transformers' pipeline: a mark such as "##" makes a token longer than its span.
                _ if marks_subwords => token.chars().count() != end.saturating_sub(start),
                Some(&[before, first]) => is_in_word(before) && is_in_word(first),
                _ => false,
            };
            Span { start, end, is_subword: continues && Some(*id) != self.unknown_id }
        };
        let spans =
            encoding.get_ids().iter().zip(encoding.get_tokens()).zip(encoding.get_offsets()).map(span);
        Ok((encoding.get_ids().to_vec(), spans.collect()))
    }

    /// Truncates the tokens of a text or a pair and adds the special tokens. Returns whether any were dropped.
    ///
    /// # Errors
    /// The special tokens of a pair leave no room.
    pub(crate) fn sequence(
        &self,
        first: &[u32],
        second: Option<&[u32]>,
        side: Side,
    ) -> Result<(Sequence, bool), TaskError> {
        let room = self.room(second.is_some());
        if room == 0 {
            return Err(TaskError::Sent(format!(
                "special tokens fill all {} tokens of a pair: raise max_tokens",
                self.tokens_max
            )));
        }
        let lengths = (first.len(), second.map_or(0, <[u32]>::len));
        let kept = longest_first(lengths, room);
        let first = encoding(truncated(first, kept.0, side), 0);
        let second = second.map(|second| encoding(truncated(second, kept.1, side), 1));
        let whole = call(|| self.tokenizer.post_process(first, second, true))?;
        let type_ids = if self.has_type_ids { whole.get_type_ids().to_vec() } else { Vec::new() };
        Ok((Sequence { ids: whole.get_ids().to_vec(), type_ids }, kept != lengths))
    }

    /// The sequence of token ids that a client made, and whether it was truncated.
    ///
    /// # Errors
    /// An id is not in the vocabulary or, with `check_special`, the special tokens are missing.
    pub(crate) fn given(&self, ids: &[u32], check_special: bool) -> Result<(Sequence, bool), TaskError> {
        if let Some(id) = ids.iter().find(|id| self.vocabulary <= **id) {
            return Err(TaskError::Sent(format!(
                "it holds the token {id}, of a vocabulary of {}, {FOREIGN_IDS}",
                self.vocabulary
            )));
        }
        if !check_special {
            let kept = truncated(ids, self.tokens_max, Side::Right);
            return Ok((Sequence::of(kept.to_vec()), kept.len() < ids.len()));
        }
        match ids.strip_circumfix(&self.leading[..], &self.trailing[..]) {
            Some(text) => self.sequence(text, None, self.truncation_side),
            None => Err(TaskError::Sent(format!(
                "it lacks this model's special tokens, {:?} before the text and {:?} after it, {FOREIGN_IDS}",
                self.leading, self.trailing
            ))),
        }
    }

    /// How many tokens of a text or a pair fit beside the special tokens.
    pub(crate) fn room(&self, is_pair: bool) -> usize {
        let added =
            self.tokenizer.get_post_processor().map_or(0, |processor| processor.added_tokens(is_pair));
        self.tokens_max.saturating_sub(added)
    }

    /// How many of a sequence's first tokens belong to this prompt.
    pub(crate) fn prompt_length(&self, prompt: &str) -> Result<usize, TaskError> {
        // Sentence Transformers tokenizes the prompt alone, and takes off one special token at its end.
        let (sequence, _) = self.encode(prompt, None)?;
        Ok(sequence.ids.len() - usize::from(!self.trailing.is_empty()))
    }

    /// The size of the vocabulary without the tokens that were added later, which a model may lack.
    pub(super) fn base_vocabulary(&self) -> u32 {
        u32::try_from(self.tokenizer.get_vocab_size(false)).unwrap_or(u32::MAX)
    }

    /// The error for a client that forbids truncation.
    pub(crate) fn too_long(&self) -> String {
        format!(
            "it has more than the {} tokens that the model reads: split it, or set truncate to true",
            self.tokens_max
        )
    }
}

impl std::fmt::Debug for TextTokenizer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TextTokenizer").field("vocabulary", &self.vocabulary).finish_non_exhaustive()
    }
}

/// At most `count` elements; the others are dropped at `side`.
pub(crate) fn truncated<T>(all: &[T], count: usize, side: Side) -> &[T] {
    match side {
        Side::Right => &all[..count.min(all.len())],
        Side::Left => &all[all.len().saturating_sub(count)..],
    }
}

/// The lengths of two texts after the longer has lost tokens first. Of an odd `room`, the longer gets the extra token,
/// or the second if they are equal.
fn longest_first((first, second): (usize, usize), room: usize) -> (usize, usize) {
    if first + second <= room {
        return (first, second);
    }
    let shorter = first.min(second).min(room / 2);
    if first > second { (room - shorter, shorter) } else { (shorter, room - shorter) }
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || is_combining_mark(character)
}

/// Whether a character is of a script without spaces, where any token may begin a word: Thai, Lao, Tibetan, Burmese,
/// Khmer, Chinese or Japanese.
fn is_unspaced(character: char) -> bool {
    matches!(
        u32::from(character),
        0xe00..=0x109f | 0x1780..=0x17ff | 0x2e80..=0x9fff | 0xf900..=0xfaff | 0xff66..=0xff9f | 0x2_0000..=0x3_ffff
    )
}

fn encoding(ids: &[u32], type_id: u32) -> Encoding {
    Encoding::from_tokens(ids.iter().map(|id| Token::new(*id, String::new(), (0, 0))).collect(), type_id)
}

fn check_size(text: &str) -> Result<(), TaskError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(TaskError::Sent(format!(
            "it has {} bytes: at most {TEXT_BYTES_MAX} are allowed",
            text.len()
        )));
    }
    Ok(())
}

/// Calls the library, which panics on some files.
fn call<T>(work: impl FnOnce() -> tokenizers::Result<T>) -> Result<T, TaskError> {
    let result = guarded(work).unwrap_or_else(|panic| Err(panic.into()));
    result.map_err(|error| TaskError::Sent(clipped(&error.to_string(), ERROR_CHARS_MAX)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use tokenizers::{TruncationDirection, TruncationParams};

    use super::*;
    use crate::text::{
        settings::{Keys, keys},
        testing::bert,
    };

    fn tokenizer(max_tokens: u32, config: Value) -> TextTokenizer {
        const KEYS: Keys = keys!("embed");
        let max_tokens = Some(max_tokens);
        let settings =
            TextSettings { keys: &KEYS, tokenizer: "", max_tokens, truncation_side: None, lowercase: None };
        TextTokenizer::new(&bert().to_string(), &settings, &serde_json::from_value(config).unwrap()).unwrap()
    }

    #[test]
    fn the_configuration_overrides_the_tokenizer_file() {
        let ids = |config, text| tokenizer(16, config).encode(text, None).unwrap().0.ids;
        assert_eq!(ids(json!({}), "Pump"), [2, 1, 3]);
        assert_eq!(ids(json!({"do_lower_case": true}), "Pump"), [2, 4, 3]);
        let generic = json!({"do_lower_case": true, "tokenizer_class": "PreTrainedTokenizerFast"});
        assert_eq!(ids(generic, "Pump"), [2, 1, 3]);
        assert_eq!(ids(json!({"strip_accents": true}), "p\u{fc}mp"), [2, 4, 3]);
        assert_eq!(ids(json!({"added_tokens_decoder": {"9": {"content": "<x>"}}}), "<x>pump"), [2, 9, 4, 3]);
        let llama = json!({"tokenizer_class": "LlamaTokenizer", "add_bos_token": false, "add_eos_token": true,
            "eos_token": {"content": "[SEP]"}});
        assert_eq!(ids(llama, "pump"), [4, 3]);
        assert_eq!(tokenizer(16, json!({"pad_token": "[SEP]"})).pad_id, Some(3));
    }

    #[test]
    fn foreign_ids_are_rejected_with_the_setting_of_the_client() {
        let tokenizer = tokenizer(4, json!({}));
        let (own, is_truncated) = tokenizer.given(&[2, 4, 5, 4, 3], true).unwrap();
        assert_eq!((own.ids, is_truncated), (vec![2, 4, 5, 3], true));
        for foreign in [&[4, 5][..], &[2, 4], &[2, 99, 3], &[]] {
            assert!(
                tokenizer
                    .given(foreign, true)
                    .unwrap_err()
                    .to_string()
                    .contains("check_embedding_ctx_length=False")
            );
        }
        assert_eq!(tokenizer.given(&[4, 5], false).unwrap().0.ids, [4, 5]);
    }

    #[test]
    fn a_word_ends_at_any_space_or_punctuation_and_with_each_token_of_an_unspaced_script() {
        let pieces = ["<unk>", "▁", "▁of", "Ac", "me", "(", ")", "\u{301}", "昨日", "名古", "屋", "ที่"];
        let metaspace =
            json!({"type": "Metaspace", "replacement": "▁", "prepend_scheme": "always", "split": true});
        let file = json!({
            "pre_tokenizer": {"type": "Sequence", "pretokenizers": [{"type": "WhitespaceSplit"}, metaspace]},
            "model": {"type": "Unigram", "unk_id": 0, "vocab": pieces.map(|piece| (piece, -1.0))},
        });
        let unmarked =
            TextTokenizer { tokenizer: file.to_string().parse().unwrap(), ..tokenizer(16, json!({})) };
        for (text, expected) in [
            ("of Acme", &[0, 3][..]),
            ("of\nAcme\tAcme\u{301}", &[0, 3, 8]),
            ("(Acme)", &[0, 1, 5]),
            ("昨日名古屋Acmeที่", &[0, 2, 4, 5, 9]),
        ] {
            let spans = unmarked.spans(text).unwrap().1;
            let mut starts: Vec<_> =
                spans.iter().filter(|span| !span.is_subword).map(|span| span.start).collect();
            starts.dedup();
            assert_eq!(starts, expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn pairs_are_truncated_as_the_library_does_it(first in 0_usize..12, second in 0_usize..12, max in 4_u32..24, left: bool) {
            let ours = tokenizer(max, json!({}));
            let ids = |count: usize, from: u32| (from..).take(count).collect::<Vec<_>>();
            let (first, second) = (ids(first, 100), ids(second, 200));
            let (side, direction) =
                if left { (Side::Left, TruncationDirection::Left) } else { (Side::Right, TruncationDirection::Right) };
            let mut library = ours.tokenizer.clone();
            library.with_truncation(Some(TruncationParams { max_length: max as usize, direction, ..Default::default() })).unwrap();
            let expected = library.post_process(encoding(&first, 0), Some(encoding(&second, 1)), true).unwrap();
            let (sequence, is_truncated) = ours.sequence(&first, Some(&second), side).unwrap();
            prop_assert_eq!((&sequence.ids[..], &sequence.type_ids[..]), (expected.get_ids(), expected.get_type_ids()));
            prop_assert_eq!(is_truncated, first.len() + second.len() + 3 > max as usize);
        }
    }
}
