//! Texts that a language model writes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Fault, FaultCode, ModelName, ModelVersion};

/// Longest text that goes on at another node, in tokens: the longest context of the usual models.
pub const BEGUN_TOKENS_MAX: usize = 128 << 10;

/// The [`TextModel::revision`] of this release. Revision 1 added the options of the prompt's document that docs/PROTOCOL.md
/// lists with it; an older node ignores them.
pub const TEXT_REVISION: u8 = 1;

/// So many tokens of it travel in the params, which have 64 KiB for everything. Those of a longer text follow the prompt.
const TOKENS_IN_PARAMS: usize = 11_000;

/// The params of `generate_text`. The prompt follows as the payload, a JSON object: `{"prompt": "..."}`, or
/// `{"messages": [...], "tools": [...]}` as OpenAI's clients send them; `response_format` and `tool_choice` may stand beside
/// them. What is absent is as the model's files say.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GenerateParams {
    /// Which model.
    pub model: ModelName,
    /// Which version; `None` is the highest that is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// Most tokens of the text; `None` is as many as the node has room for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_tokens: Option<u32>,
    /// Texts that end the answer and are no part of it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stop: Vec<String>,
    /// 0 always takes the likeliest token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub temperature: Option<f32>,
    /// Only so many of the likeliest tokens are drawn from; 0 is all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub top_k: Option<u32>,
    /// Only the likeliest tokens that together have this probability are drawn from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub top_p: Option<f32>,
    /// Only tokens that are at least so likely, as a part of the likeliest one's probability, are drawn from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_p: Option<f32>,
    /// Above 1, tokens that were there before become less likely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repetition_penalty: Option<f32>,
    /// The same seed gives the same text again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// Tells the probability of each token, and so many of the likeliest ones beside it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logprobs: Option<u8>,
    /// Whether calls of tools are told apart from the text; else they are text.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tool_calls: bool,
    /// When the text was asked for, in seconds since 1970: some models are told the date. `None` is the node's own time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_at: Option<u64>,
    /// The beginning of the text, where another node has written one: this one goes on behind it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begun: Option<Box<TextBegun>>,
}

/// The beginning of a text whose node was lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextBegun {
    /// Its tokens, also those whose text was still held back. Empty where they follow the prompt.
    pub tokens: Vec<u32>,
    /// How many tokens follow the prompt, at the end of the payload: four bytes each, the lowest first.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub tokens_behind: u32,
    /// How much text its caller has, in bytes.
    pub text_bytes: u64,
    /// What wrote it, as its first item says: nothing else goes on with it.
    pub files: String,
}

impl GenerateParams {
    /// The params for a text by this model, with everything as its files say.
    #[must_use]
    pub const fn new(model: ModelName) -> Self {
        Self {
            model,
            version: None,
            max_tokens: None,
            stop: Vec::new(),
            temperature: None,
            top_k: None,
            top_p: None,
            min_p: None,
            repetition_penalty: None,
            seed: None,
            logprobs: None,
            tool_calls: false,
            asked_at: None,
            begun: None,
        }
    }

    /// These params and their payload, as they are sent.
    #[must_use]
    pub fn to_send(&self, prompt: &Bytes) -> (Self, Bytes) {
        let mut params = self.clone();
        let Some(begun) = params.begun.as_mut().filter(|begun| TOKENS_IN_PARAMS < begun.tokens.len()) else {
            return (params, prompt.clone());
        };
        let tokens = std::mem::take(&mut begun.tokens);
        begun.tokens_behind = u32::try_from(tokens.len()).unwrap_or(u32::MAX);
        let mut payload = Vec::with_capacity(prompt.len() + 4 * tokens.len());
        payload.extend_from_slice(prompt);
        payload.extend(tokens.into_iter().flat_map(u32::to_le_bytes));
        (params, payload.into())
    }

    /// The other side: the params with all tokens, and the prompt.
    ///
    /// # Errors
    /// The payload has not what the params say, or too much of it.
    pub fn received(mut self, mut payload: Bytes) -> Result<(Self, Bytes), Fault> {
        let Some(begun) = self.begun.as_mut().filter(|begun| 0 < begun.tokens_behind) else {
            return Ok((self, payload));
        };
        let count = std::mem::take(&mut begun.tokens_behind) as usize;
        let prompt = payload.len().checked_sub(4 * count).filter(|_| count <= BEGUN_TOKENS_MAX);
        let Some(prompt) = prompt.filter(|_| begun.tokens.is_empty()) else {
            let text = format!(
                "params: {count} tokens do not follow the prompt, or are more than {BEGUN_TOKENS_MAX}"
            );
            return Err(Fault::new(FaultCode::InvalidParams, text));
        };
        let tokens = payload.split_off(prompt);
        begun.tokens = tokens.as_chunks::<4>().0.iter().map(|token| u32::from_le_bytes(*token)).collect();
        Ok((self, payload))
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// An item of the result of `generate_text`: a token, or the end.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GeneratedItem {
    /// What the text goes on with. Empty where a letter is not whole yet, or a stop text may have begun.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// What the model's reasoning goes on with, where the caller asked to have it separate. It comes before `text`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reasoning: String,
    /// The token's number; absent at the end, and in the empty items that keep a paused generation alive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u32>,
    /// The token with its probability, and then the likeliest ones in its place, where that was asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logprobs: Vec<TokenLogprob>,
    /// Calls of tools that are whole now, where the caller wants them told apart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tool_calls: Vec<ToolCall>,
    /// What writes the text, in the first item: the SHA-256 of the model's files, in hexadecimal digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// What the node left out of the prompt, as the caller allowed it to, in the first item.
    #[serde(default, skip_serializing_if = "Dropped::is_empty")]
    pub dropped: Dropped,
    /// How many of the completion's tokens were reasoning, in the last item.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub reasoning_tokens: u32,
    /// In the last item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<GeneratedEnd>,
}

/// What a node left out of a prompt instead of rejecting it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dropped {
    /// The tools, because the model's chat template has no place for them.
    pub tools: bool,
    /// This many of the oldest messages, because the conversation exceeds the context.
    pub messages: u32,
}

impl Dropped {
    /// Whether the whole prompt was used.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !self.tools && self.messages == 0
    }
}

/// A tool that the model wants to be called.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToolCall {
    /// Names the call in the message with its result.
    pub id: String,
    /// Which tool.
    pub name: String,
    /// What it is given: a JSON object, as the model wrote it.
    pub arguments: String,
}

/// A token with its probability.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TokenLogprob {
    /// Its number.
    pub token: u32,
    /// Its text by itself.
    pub text: String,
    /// Its bytes, where they are no whole letters; else empty.
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    pub bytes: Vec<u8>,
    /// Natural logarithm of its probability.
    pub logprob: f32,
}

/// How a text ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeneratedEnd {
    /// Why.
    pub reason: FinishReason,
    /// Tokens of the prompt.
    pub prompt_tokens: u32,
    /// Those of them that the node knew from an earlier call.
    #[serde(default)]
    pub cached_tokens: u32,
    /// Tokens of the text, the one that ended it included.
    pub completion_tokens: u32,
}

/// Why a text ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FinishReason {
    /// The model ended it, or a stop text came.
    Stop,
    /// It has as many tokens as were asked for, or as the node has room for.
    Length,
    /// The model ended it with calls of tools. Only where the caller wants them told apart.
    #[serde(rename = "tool_calls")]
    ToolCalls,
}

/// What a language model can do.
#[expect(clippy::struct_excessive_bools, reason = "independent capabilities, each a field on the wire")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TextModel {
    /// Most tokens of a prompt and its answer.
    pub context: u32,
    /// Texts that the node writes at once.
    pub rows: u32,
    /// Memory of one token, in bytes, while its text is kept.
    pub token_bytes: u64,
    /// Whether it answers messages; else it only goes on with texts.
    #[serde(default)]
    pub chats: bool,
    /// Whether it keeps answers to a `response_format` and a `tool_choice`; nodes of old releases pass over them.
    #[serde(default)]
    pub keeps_schemas: bool,
    /// Whether it calls tools, in a way that the node knows.
    #[serde(default)]
    pub calls_tools: bool,
    /// Whether it writes reasoning before its response, in a format that the node can separate.
    #[serde(default)]
    pub reasons: bool,
    /// Which options of a prompt's document the node knows: [`TEXT_REVISION`], or 0 for older releases.
    #[serde(default)]
    pub revision: u8,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(count: u32) -> (GenerateParams, GenerateParams, Bytes) {
        let begun = TextBegun { tokens: (0..count).collect(), text_bytes: 7, ..TextBegun::default() };
        let mut params = GenerateParams::new("talk".parse().unwrap());
        params.begun = Some(Box::new(begun));
        let (sent, payload) = params.to_send(&Bytes::from_static(b"{\"prompt\": \"a\"}"));
        (params, sent, payload)
    }

    #[test]
    fn a_text_that_goes_on_elsewhere_takes_all_its_tokens_along() {
        for count in [0, 1, 11_000, 11_001, 131_072] {
            let (params, sent, payload) = sent(count);
            let bytes = rmp_serde::to_vec_named(&sent).unwrap();
            assert!(bytes.len() < 60 << 10, "{count} tokens: {} bytes of params", bytes.len());
            let read: GenerateParams = rmp_serde::from_slice(&bytes).unwrap();
            assert_eq!(read.received(payload).unwrap(), (params, Bytes::from_static(b"{\"prompt\": \"a\"}")));
        }
    }

    #[test]
    fn tokens_that_are_not_there_or_too_many_are_refused() {
        let (_, short, payload) = sent(20_000);
        assert!(short.received(payload.slice(..70_000)).is_err());
        let (_, long, payload) = sent(131_073);
        assert!(long.received(payload).is_err());
    }
}
