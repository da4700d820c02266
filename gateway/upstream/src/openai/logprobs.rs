//! The two forms of `logprobs` in a response. Pure.

use std::collections::BTreeMap;

use lineside_wire::TokenLogprob;
use serde::Deserialize;

/// In place of a token's number, which only llama.cpp reports.
const UNKNOWN_TOKEN: u32 = u32::MAX;

/// In place of `null`, which is how some servers write minus infinity. OpenAI writes this number.
const IMPOSSIBLE: f32 = -9999.0;

#[derive(Deserialize)]
pub(super) struct Logprobs {
    /// The form of chat completions, and of llama.cpp's completions.
    content: Option<Vec<Token>>,
    /// The form of completions: three lists of one length.
    tokens: Option<Vec<String>>,
    token_logprobs: Option<Vec<Option<f32>>>,
    top_logprobs: Option<Vec<Option<Alternatives>>>,
}

/// The likeliest tokens at one position, by their texts.
type Alternatives = BTreeMap<String, Option<f32>>;

#[derive(Deserialize)]
struct Token {
    id: Option<u32>,
    token: String,
    bytes: Option<Vec<u8>>,
    logprob: Option<f32>,
    top_logprobs: Option<Vec<Token>>,
}

impl Logprobs {
    /// Returns each token, followed by at most `alternatives` of the most likely ones in its place.
    pub(super) fn per_token(self, alternatives: u8) -> Vec<Vec<TokenLogprob>> {
        let plain = |(token, logprob)| Token { id: None, token, bytes: None, logprob, top_logprobs: None };
        let tokens = self.content.unwrap_or_else(|| {
            let mut tops = self.top_logprobs.into_iter().flatten();
            let chosen = self.tokens.into_iter().flatten().zip(self.token_logprobs.into_iter().flatten());
            let with_top = |chosen| {
                let top_logprobs = tops.next().flatten().map(|top| top.into_iter().map(plain).collect());
                Token { top_logprobs, ..plain(chosen) }
            };
            chosen.map(with_top).collect()
        });
        let row = |mut chosen: Token| {
            let mut top: Vec<_> =
                chosen.top_logprobs.take().into_iter().flatten().map(Token::into_wire).collect();
            top.sort_by(|a, b| b.logprob.total_cmp(&a.logprob));
            top.truncate(alternatives.into());
            [chosen.into_wire()].into_iter().chain(top).collect()
        };
        tokens.into_iter().map(row).collect()
    }
}

impl Token {
    fn into_wire(self) -> TokenLogprob {
        TokenLogprob {
            token: self.id.unwrap_or(UNKNOWN_TOKEN),
            bytes: self.bytes.filter(|bytes| bytes != self.token.as_bytes()).unwrap_or_default(),
            text: self.token,
            logprob: self.logprob.filter(|logprob| logprob.is_finite()).unwrap_or(IMPOSSIBLE),
        }
    }
}
