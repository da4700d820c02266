//! Tokenization, and incremental detokenization.

use lineside_node_repository::{LoadError, clipped};
use lineside_node_runtime::backend::{Panic, guarded};
use serde_json::Value;
use tokenizers::Tokenizer;

/// The longest message from `tokenizers` that is passed on, in characters.
const MESSAGE_CHARS_MAX: usize = 200;

/// The chunk size in bytes for counting a long prompt's tokens. `tokenizers` needs 200 times as much memory as its
/// input.
const CHUNK_BYTES: usize = 32 << 10;

/// Tokens that a cut between two chunks may add to the count, by splitting a word or a special token.
const TOKENS_PER_CUT_MAX: usize = 64;

/// The replacement character, to which the bytes of an incomplete character decode.
const INCOMPLETE: char = '\u{fffd}';

/// A model's tokenizer. Many threads may use it at once.
pub(crate) struct TextTokenizer {
    tokenizer: Tokenizer,
    /// `None` if the tokenizer does not provide the bytes of its tokens.
    encoding: Option<ByteEncoding>,
}

/// Why a prompt was not tokenised.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EncodeError {
    /// A prefix of the prompt already has more tokens than allowed.
    TooLong,
    /// The caller disconnected or timed out.
    Cancelled,
    /// The library's error.
    Failed(String),
}

impl TextTokenizer {
    /// Parses the contents of a `tokenizer.json`.
    ///
    /// # Errors
    /// The library's error message.
    pub(crate) fn new(file: &[u8]) -> Result<Self, LoadError> {
        let open = || {
            let mut tokenizer = Tokenizer::from_bytes(file)?;
            // The file's truncation and padding settings are for training.
            tokenizer.with_truncation(None)?;
            tokenizer.with_padding(None);
            let encoding = ByteEncoding::of(&tokenizer);
            Ok(Self { tokenizer, encoding })
        };
        flatten_error(guarded(open)).map_err(LoadError::Files)
    }

    /// Tokenises a text. `add_special_tokens` adds the tokens that the model expects around it, which a chat template
    /// writes itself.
    ///
    /// # Errors
    /// The library's error message.
    pub(crate) fn encode(&self, text: &str, add_special_tokens: bool) -> Result<Vec<u32>, String> {
        flatten_error(guarded(|| {
            Ok(self.tokenizer.encode_fast(text, add_special_tokens)?.get_ids().to_vec())
        }))
    }

    /// Tokenises a prompt as [`Self::encode`] does, unless it clearly has more than `tokens_max` tokens. The result can
    /// still have more: the exact limit is the caller's to check.
    ///
    /// # Errors
    /// See [`EncodeError`].
    pub(crate) fn encode_bounded(
        &self,
        text: &str,
        add_special_tokens: bool,
        tokens_max: usize,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<u32>, EncodeError> {
        let encode = |text, add_special_tokens| {
            if is_cancelled() {
                return Err(EncodeError::Cancelled);
            }
            self.encode(text, add_special_tokens).map_err(EncodeError::Failed)
        };
        let mut rest = text;
        let mut tokens_min = 0;
        while rest.len() > CHUNK_BYTES {
            let (chunk, after) = rest.split_at(rest.floor_char_boundary(CHUNK_BYTES));
            tokens_min += encode(chunk, false)?.len().saturating_sub(TOKENS_PER_CUT_MAX);
            if tokens_min > tokens_max {
                return Err(EncodeError::TooLong);
            }
            rest = after;
        }
        // The tokens of the chunks differ from those of the whole text at the cuts, so they are only counted.
        encode(text, add_special_tokens)
    }

    /// Returns the ID of the token with this text.
    pub(crate) fn token(&self, text: &str) -> Option<u32> {
        self.tokenizer.token_to_id(text)
    }

    /// Returns the vocabulary's size.
    pub(crate) fn vocabulary(&self) -> usize {
        self.tokenizer.get_vocab_size(true)
    }

    /// Returns the bytes of every token, indexed by ID. Special tokens begin with a byte that is invalid in UTF-8.
    ///
    /// # Errors
    /// The tokenizer is neither byte-level nor has a byte fallback.
    pub(crate) fn token_bytes(&self) -> Result<Vec<Vec<u8>>, String> {
        let encoding =
            self.encoding.as_ref().ok_or("its tokenizer does not provide the bytes of its tokens")?;
        let added = self.tokenizer.get_added_tokens_decoder();
        let bytes = |token| match (added.get(&token), self.tokenizer.id_to_token(token)) {
            (Some(added_token), _) if added_token.special => {
                [&b"\xff"[..], added_token.content.as_bytes()].concat()
            }
            (Some(word), _) => word.content.clone().into_bytes(),
            (None, Some(token)) => encoding.bytes(&token),
            (None, None) => Vec::new(),
        };
        Ok((0..u32::try_from(self.vocabulary()).unwrap_or(u32::MAX)).map(bytes).collect())
    }

    /// Returns a single token's text, including any leading space.
    pub(crate) fn piece(&self, token: u32) -> String {
        let Some(encoding @ ByteEncoding::ByteFallback { .. }) = &self.encoding else {
            return self.decode(&[token]);
        };
        let word = self.tokenizer.id_to_token(token).unwrap_or_default();
        if self.tokenizer.get_added_vocabulary().is_special_token(&word) {
            return String::new();
        }
        String::from_utf8_lossy_owned(encoding.bytes(&word))
    }

    /// Returns a token's bytes if they are not whole characters, which its [`piece`](Self::piece) cannot show.
    /// Otherwise the result is empty.
    pub(crate) fn partial_character(&self, token: u32) -> Vec<u8> {
        let word = self.tokenizer.id_to_token(token).unwrap_or_default();
        let bytes = self.encoding.as_ref().map(|encoding| encoding.bytes(&word)).unwrap_or_default();
        let is_part = str::from_utf8(&bytes).is_err() && self.piece(token).contains(INCOMPLETE);
        if is_part { bytes } else { Vec::new() }
    }

    /// Like [`Self::piece`], but a special token has its name.
    pub(crate) fn visible_piece(&self, token: u32) -> String {
        Some(self.piece(token))
            .filter(|piece| !piece.is_empty())
            .unwrap_or_else(|| self.decode_visible(&[token]))
    }

    /// Decodes tokens, including the names of special tokens.
    pub(crate) fn decode_visible(&self, tokens: &[u32]) -> String {
        flatten_error(guarded(|| self.tokenizer.decode(tokens, false))).unwrap_or_default()
    }

    /// Decodes tokens, and skips special tokens.
    pub(crate) fn decode(&self, tokens: &[u32]) -> String {
        flatten_error(guarded(|| self.tokenizer.decode(tokens, true))).unwrap_or_default()
    }
}

/// How a tokenizer encodes bytes in its tokens' names.
enum ByteEncoding {
    /// One character for each byte.
    ByteLevel,
    /// Literal text, except for spaces. Other bytes are written like `<0x0A>`.
    ByteFallback { space: String },
}

impl ByteEncoding {
    fn of(tokenizer: &Tokenizer) -> Option<Self> {
        let decoder = serde_json::to_value(tokenizer.get_decoder()?).ok()?;
        let one = std::slice::from_ref(&decoder);
        let steps = decoder["decoders"].as_array().map_or(one, Vec::as_slice);
        let is = |step: &Value, kind: &str| step["type"] == kind;
        if steps.iter().any(|step| is(step, "ByteLevel")) {
            return Some(Self::ByteLevel);
        }
        if !steps.iter().any(|step| is(step, "ByteFallback")) {
            return None;
        }
        let space = steps.iter().find(|step| is(step, "Replace") && step["content"] == " ");
        let space = space.and_then(|step| step["pattern"]["String"].as_str()).unwrap_or("\u{2581}");
        Some(Self::ByteFallback { space: space.to_owned() })
    }

    fn bytes(&self, token: &str) -> Vec<u8> {
        match self {
            Self::ByteLevel => token.chars().filter_map(byte_of).collect(),
            Self::ByteFallback { space } => {
                let byte = token.strip_circumfix("<0x", '>');
                match byte.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
                    Some(byte) => vec![byte],
                    None => token.replace(space, " ").into_bytes(),
                }
            }
        }
    }
}

/// Returns the byte that byte-level tokenizers encode as this character. Printable bytes encode as themselves, and the
/// others in order from 256 on.
fn byte_of(character: char) -> Option<u8> {
    const fn is_printable(byte: u8) -> bool {
        matches!(byte, 33..=126 | 161..=172 | 174..=255)
    }
    match u32::from(character) {
        number @ 0..=255 => u8::try_from(number).ok().filter(|byte| is_printable(*byte)),
        number => (0..=255).filter(|byte| !is_printable(*byte)).nth(number as usize - 256),
    }
}

fn flatten_error<T>(outcome: Result<tokenizers::Result<T>, Panic>) -> Result<T, String> {
    let message = match outcome {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(error)) => error.to_string(),
        Err(Panic(message)) => message,
    };
    Err(clipped(&message, MESSAGE_CHARS_MAX))
}

/// Decodes tokens incrementally. A character may span several tokens, and a token's text may depend on the previous
/// token.
#[derive(Clone, Debug, Default)]
pub(crate) struct Detokenizer {
    /// The tokens of the last emitted piece of text, followed by the pending ones.
    tokens: Vec<u32>,
    /// How many of the tokens belong to the last emitted piece.
    emitted: usize,
}

impl Detokenizer {
    /// Creates a detokenizer for text that continues after `token`. Some tokenizers omit the space at the start of a
    /// text.
    pub(crate) fn after(token: u32, tokenizer: &TextTokenizer) -> Self {
        match tokenizer.decode(&[token]) {
            before if before.ends_with(INCOMPLETE) => Self::default(),
            _ => Self { tokens: vec![token], emitted: 1 },
        }
    }

    /// Adds a token, and returns the text that is now complete.
    pub(crate) fn push(&mut self, token: u32, tokenizer: &TextTokenizer) -> String {
        self.tokens.push(token);
        let text = self.pending_text(tokenizer);
        if text.is_empty() || text.ends_with(INCOMPLETE) {
            return String::new();
        }
        self.tokens.drain(..self.emitted);
        self.emitted = self.tokens.len();
        text
    }

    /// Returns the remaining text at the end: bytes that never formed a character.
    pub(crate) fn finish(&mut self, tokenizer: &TextTokenizer) -> String {
        let text = self.pending_text(tokenizer);
        *self = Self::default();
        text
    }

    fn pending_text(&self, tokenizer: &TextTokenizer) -> String {
        let before = tokenizer.decode(&self.tokens[..self.emitted]);
        let mut all = tokenizer.decode(&self.tokens);
        match all.get(before.len()..) {
            Some(_) => all.split_off(before.len()),
            None => String::new(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::test_tokenizer::bytes_file;

    /// Returns a tokenizer whose tokens are the bytes, with the special token `<end>` as token 256.
    pub(crate) fn bytes() -> TextTokenizer {
        TextTokenizer::new(&bytes_file()).unwrap()
    }

    #[test]
    fn text_is_emitted_when_its_characters_are_complete() {
        let tokenizer = bytes();
        let tokens = tokenizer.encode("aé机<end>b", false).unwrap();
        assert_eq!((tokens.len(), tokens[6]), (8, 256));
        let mut detokenizer = Detokenizer::default();
        let pieces: Vec<String> = tokens.iter().map(|token| detokenizer.push(*token, &tokenizer)).collect();
        assert_eq!(pieces, ["a", "", "é", "", "", "机", "", "b"]);
        assert_eq!(detokenizer.finish(&tokenizer), "");
    }

    #[test]
    fn a_partial_character_at_the_end_becomes_a_replacement_character() {
        let tokenizer = bytes();
        let mut detokenizer = Detokenizer::default();
        assert_eq!(detokenizer.push("é".as_bytes()[0].into(), &tokenizer), "");
        assert_eq!(detokenizer.finish(&tokenizer), "\u{fffd}");
        assert_eq!(
            [0xc3, 0x61, 256].map(|token| tokenizer.partial_character(token)),
            [vec![0xc3], vec![], vec![]]
        );
    }

    #[test]
    fn the_bytes_of_tokens_are_those_of_their_texts() {
        let bytes = bytes().token_bytes().unwrap();
        let expected = (0..=255).map(|byte| vec![byte]).chain([b"\xff<end>".to_vec()]);
        assert_eq!(bytes, expected.collect::<Vec<_>>());
        let sentences = ByteEncoding::ByteFallback { space: "\u{2581}".to_owned() };
        assert_eq!(
            ["\u{2581}weld", "<0x0A>", "<0x"].map(|token| sentences.bytes(token)),
            [&b" weld"[..], b"\n", b"<0x"]
        );
    }

    #[test]
    fn an_overlong_prompt_is_rejected_after_its_first_chunk() {
        let chunks = Cell::new(0);
        let count = || chunks.replace(chunks.get() + 1) == usize::MAX;
        let outcome = bytes().encode_bounded(&"机".repeat(1 << 20), false, 8192, &count);
        assert_eq!((outcome, chunks.get()), (Err(EncodeError::TooLong), 1));
    }

    #[test]
    fn a_long_prompt_that_just_fits_has_the_tokens_of_the_whole_text() {
        // Chunks end inside the special token.
        let text = "<end>".repeat(CHUNK_BYTES) + "<end>";
        let tokens = bytes().encode_bounded(&text, false, CHUNK_BYTES + 1, &|| false);
        assert_eq!(tokens, Ok(vec![256; CHUNK_BYTES + 1]));
        assert_eq!(bytes().encode_bounded(&text, false, usize::MAX, &|| true), Err(EncodeError::Cancelled));
    }

    #[test]
    fn an_invalid_tokenizer_file_is_rejected() {
        assert!(TextTokenizer::new(b"{}").is_err());
    }
}
