//! Messages for text generation by language models.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Fault, FaultCode, ModelName, ModelVersion};

/// The maximum length of a completion that can resume on another node, in tokens: the longest context of common models.
pub const BEGUN_TOKENS_MAX: usize = 128 << 10;

/// The [`TextModel::revision`] of the prompt's document.
pub const TEXT_REVISION: u8 = 1;

/// The maximum number of a resumed completion's tokens in the params, which are limited to 64 KiB. The tokens of a
/// longer completion follow the prompt in the payload.
const TOKENS_IN_PARAMS: usize = 11_000;

/// The params of `generate_text`. Absent options take their defaults from the model's files.
///
/// The payload is the prompt as a JSON object: `{"prompt": "..."}`, or `{"messages": [...], "tools": [...]}` as
/// OpenAI's clients send them. It may also contain `response_format` and `tool_choice`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GenerateParams {
    /// The model to run.
    pub model: ModelName,
    /// The version to run; `None` selects the highest ready version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// The maximum number of tokens to generate; `None` allows as many as the node has capacity for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_tokens: Option<u32>,
    /// Stop sequences, which end the completion and are excluded from it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stop: Vec<String>,
    /// The sampling temperature; 0 always takes the most likely token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub temperature: Option<f32>,
    /// Samples from this many of the most likely tokens; 0 means all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub top_k: Option<u32>,
    /// Samples from the most likely tokens that together have this probability.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub top_p: Option<f32>,
    /// Samples from tokens with at least this fraction of the most likely token's probability.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_p: Option<f32>,
    /// Above 1, tokens that have already occurred become less likely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repetition_penalty: Option<f32>,
    /// The random seed. The same seed gives the same completion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// Returns the log probability of each token, along with this many of the most likely alternatives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logprobs: Option<u8>,
    /// Whether tool calls are parsed out of the completion, rather than returned as text.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tool_calls: bool,
    /// The time of the request, in seconds since 1970, since some models' prompts include the date. `None` uses the
    /// node's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_at: Option<u64>,
    /// A partial completion from another node, which this call resumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begun: Option<Box<TextBegun>>,
}

/// A partial completion whose node was lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextBegun {
    /// The generated tokens, including those whose text was still held back. Empty if they are in the payload.
    pub tokens: Vec<u32>,
    /// The number of tokens that follow the prompt at the end of the payload, each as a little-endian `u32`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub tokens_behind: u32,
    /// The length of the text that the caller has received, in bytes.
    pub text_bytes: u64,
    /// The hash of the model's files, from the first item. Only a model with the same files may resume the completion.
    pub files: String,
}

impl GenerateParams {
    /// Creates params with the model's defaults for every option.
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

    /// Returns the params and payload to send. The tokens of a long partial completion move to the payload.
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

    /// Reverses [`Self::to_send`]: returns the params with all tokens, and the prompt.
    ///
    /// # Errors
    /// The payload does not match the params, or has too many tokens.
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
    /// The next fragment of text. Empty while a character is incomplete, or a stop sequence may have begun.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// The next fragment of the model's reasoning, if the caller requested it separately. It precedes `text`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reasoning: String,
    /// The token's id; absent at the end, and in the empty items that keep a paused generation alive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u32>,
    /// The token's log probability, followed by the most likely alternatives, if requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logprobs: Vec<TokenLogprob>,
    /// The tool calls that this item completes, if the caller enabled tool call parsing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tool_calls: Vec<ToolCall>,
    /// The hexadecimal SHA-256 of the model's files, in the first item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// What the node left out of the prompt, as the caller allowed it to, in the first item.
    #[serde(default, skip_serializing_if = "Dropped::is_empty")]
    pub dropped: Dropped,
    /// How many of the completion's tokens were reasoning, in the last item.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub reasoning_tokens: u32,
    /// The finish reason and token counts, in the last item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<GeneratedEnd>,
    /// Whether a part was inspected during the generation, so that its speed is not representative, in the last item.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub yielded_to_line: bool,
}

/// What a node left out of a prompt instead of rejecting it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dropped {
    /// Whether the tools were dropped, because the model's chat template does not support them.
    pub tools: bool,
    /// The number of oldest messages that were dropped, because the conversation exceeds the context.
    pub messages: u32,
}

impl Dropped {
    /// Whether the whole prompt was used.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !self.tools && self.messages == 0
    }
}

/// A tool call generated by the model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToolCall {
    /// The id by which the message with the tool's result refers to this call.
    pub id: String,
    /// The tool's name.
    pub name: String,
    /// The arguments: a JSON object, exactly as the model generated it.
    pub arguments: String,
}

/// A token with its probability.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TokenLogprob {
    /// The token's id.
    pub token: u32,
    /// The token's text, decoded on its own.
    pub text: String,
    /// The token's bytes if they are not complete UTF-8 characters; otherwise empty.
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    pub bytes: Vec<u8>,
    /// The natural logarithm of the token's probability.
    pub logprob: f32,
}

/// The finish reason and token counts of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeneratedEnd {
    /// Why the generation ended.
    pub reason: FinishReason,
    /// The number of prompt tokens.
    pub prompt_tokens: u32,
    /// The number of prompt tokens that the node had cached from an earlier call.
    #[serde(default)]
    pub cached_tokens: u32,
    /// The number of generated tokens, including the one that ended the completion.
    pub completion_tokens: u32,
}

/// Why a generation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FinishReason {
    /// The model ended the completion, or generated a stop sequence.
    Stop,
    /// The completion reached `max_tokens` or the node's capacity.
    Length,
    /// The model ended the completion with tool calls. Only if the caller enabled tool call parsing.
    #[serde(rename = "tool_calls")]
    ToolCalls,
}

/// The capabilities of a language model.
#[expect(clippy::struct_excessive_bools, reason = "independent capabilities, each a field on the wire")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TextModel {
    /// The context length: the maximum number of tokens in a prompt and its completion together.
    pub context: u32,
    /// The number of generations that the node runs concurrently.
    pub rows: u32,
    /// The KV cache size per token, in bytes.
    pub token_bytes: u64,
    /// Whether the model supports chat messages, rather than only text completion.
    #[serde(default)]
    pub chats: bool,
    /// Whether `response_format` and `tool_choice` are enforced. Always `true`.
    #[serde(default)]
    pub keeps_schemas: bool,
    /// Whether the model generates tool calls in a format that the node can parse.
    #[serde(default)]
    pub calls_tools: bool,
    /// Whether the model generates reasoning before its response, in a format that the node can separate.
    #[serde(default)]
    pub reasons: bool,
    /// Which options of a prompt's document the node knows: [`TEXT_REVISION`].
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
