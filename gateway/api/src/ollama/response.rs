//! Encodes a response for Ollama's clients, as one line of JSON for each part. Pure.

use std::time::Duration;

use lineside_wire::{FinishReason, GeneratedEnd, GeneratedItem, TokenLogprob, ToolCall};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;

/// One part of a response. The last part also has the token counts and timings.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OllamaAnswer")]
pub struct Part<'a> {
    /// As in the request.
    model: &'a str,
    created_at: String,
    /// Only for `/api/chat`.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<Message<'a>>,
    /// Only for `/api/generate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    response: Option<&'a str>,
    /// The model's reasoning. Only for `/api/generate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    thinking: Option<&'a str>,
    /// The log probabilities of each token, if `logprobs` was set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    logprobs: Vec<Logprobs<'a>>,
    /// In the last part of a response of `/api/generate`. Send it with the next prompt to continue the conversation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) context: Option<Vec<u32>>,
    /// Whether it is the last part.
    done: bool,
    #[serde(flatten)]
    end: Option<End>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Message<'a> {
    #[schemars(extend("const" = "assistant"))]
    role: &'static str,
    content: &'a str,
    /// The model's reasoning.
    #[serde(skip_serializing_if = "Option::is_none")]
    thinking: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tool_calls: Vec<CalledTool<'a>>,
}

/// A tool that the model wants to be called.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct CalledTool<'a> {
    function: CalledFunction<'a>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct CalledFunction<'a> {
    name: &'a str,
    /// An object.
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    arguments: &'a RawValue,
}

impl<'a> CalledTool<'a> {
    /// Returns `None` if the arguments are not JSON, which nodes never send.
    fn new(ToolCall { name, arguments, .. }: &'a ToolCall) -> Option<Self> {
        let arguments = serde_json::from_str(arguments).ok()?;
        Some(Self { function: CalledFunction { name, arguments } })
    }
}

/// A generated token, and the most likely ones in its place.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Logprobs<'a> {
    #[serde(flatten)]
    chosen: Logprob<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    top_logprobs: Vec<Logprob<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Logprob<'a> {
    token: &'a str,
    logprob: f32,
    bytes: &'a [u8],
}

impl<'a> Logprobs<'a> {
    fn of(item: &'a GeneratedItem) -> Option<Self> {
        let mut tokens = item.logprobs.iter().map(|TokenLogprob { text, bytes, logprob, .. }| Logprob {
            token: text,
            // JSON has no infinity.
            logprob: logprob.max(f32::MIN),
            bytes: if bytes.is_empty() { text.as_bytes() } else { bytes },
        });
        Some(Self { chosen: tokens.next()?, top_logprobs: tokens.collect() })
    }
}

/// The generated content of one part.
#[derive(Clone, Copy, Default)]
pub(super) struct Content<'a> {
    pub(super) text: &'a str,
    pub(super) thinking: &'a str,
    pub(super) tool_calls: &'a [ToolCall],
    /// The tokens, for their log probabilities.
    pub(super) tokens: &'a [GeneratedItem],
}

impl<'a> Content<'a> {
    /// Returns `None` for an item that has nothing for the client.
    pub(super) fn of(item: &'a GeneratedItem) -> Option<Self> {
        let GeneratedItem { text, reasoning, tool_calls, logprobs, .. } = item;
        let is_empty =
            text.is_empty() && reasoning.is_empty() && tool_calls.is_empty() && logprobs.is_empty();
        (!is_empty).then_some(Self {
            text,
            thinking: reasoning,
            tool_calls,
            tokens: std::slice::from_ref(item),
        })
    }
}

/// The token counts and timings of a generation. Times are in nanoseconds.
#[derive(Clone, Copy, Default, Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct End {
    /// stop, length, or load if the request had no prompt.
    done_reason: &'static str,
    total_duration: u64,
    load_duration: u64,
    /// Tokens of the prompt.
    prompt_eval_count: u32,
    /// The time to the first token.
    prompt_eval_duration: u64,
    /// Tokens of the response.
    eval_count: u32,
    eval_duration: u64,
}

/// The last line of a stream that fails after it has begun.
#[derive(Serialize)]
pub(super) struct Failure<'a> {
    pub(super) error: &'a str,
}

/// The kind of request: messages (`/api/chat`) or a prompt (`/api/generate`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Messages,
    Prompt,
}

impl End {
    /// Returns the end of a request that only asks to load the model, which is a no-op here.
    pub(super) fn loaded() -> Self {
        Self { done_reason: "load", ..Self::default() }
    }

    pub(super) fn of(end: GeneratedEnd, time_to_first_token: Duration, total: Duration) -> Self {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        Self {
            done_reason: match end.reason {
                FinishReason::Stop | FinishReason::ToolCalls => "stop",
                FinishReason::Length => "length",
            },
            total_duration: nanos(total),
            load_duration: 0,
            prompt_eval_count: end.prompt_tokens,
            prompt_eval_duration: nanos(time_to_first_token),
            eval_count: end.completion_tokens,
            eval_duration: nanos(total.saturating_sub(time_to_first_token)),
        }
    }
}

impl<'a> Part<'a> {
    pub(super) fn new(
        form: Form,
        model: &'a str,
        at: u64,
        Content { text, thinking, tool_calls, tokens }: Content<'a>,
        end: Option<End>,
    ) -> Self {
        let thinking = (!thinking.is_empty()).then_some(thinking);
        let message = (form == Form::Messages).then(|| Message {
            role: "assistant",
            content: text,
            thinking,
            tool_calls: tool_calls.iter().filter_map(CalledTool::new).collect(),
        });
        let response = (form == Form::Prompt).then_some(text);
        Self {
            model,
            created_at: lineside_wire::time::text(at),
            message,
            response,
            thinking: thinking.filter(|_| form == Form::Prompt),
            logprobs: tokens.iter().filter_map(Logprobs::of).collect(),
            context: None,
            done: end.is_some(),
            end,
        }
    }

    pub(super) fn json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts and numbers are JSON")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn parts_have_the_fields_that_clients_read() {
        let read = |part: &Part<'_>| serde_json::from_slice::<Value>(&part.json()).unwrap();
        let part = Part::new(Form::Messages, "talk", 0, Content { text: "weld", ..Content::default() }, None);
        let expected = json!({"model": "talk", "created_at": "1970-01-01T00:00:00.000Z", "done": false,
            "message": {"role": "assistant", "content": "weld"}});
        assert_eq!(read(&part), expected);
        let call =
            ToolCall { id: String::new(), name: "look".to_owned(), arguments: r#"{"at": "lid"}"#.to_owned() };
        let part = Part::new(
            Form::Messages,
            "talk",
            0,
            Content { tool_calls: std::slice::from_ref(&call), ..Content::default() },
            None,
        );
        let expected = json!([{"function": {"name": "look", "arguments": {"at": "lid"}}}]);
        assert_eq!(read(&part)["message"]["tool_calls"], expected);
        let end = GeneratedEnd {
            reason: FinishReason::Length,
            prompt_tokens: 5,
            cached_tokens: 2,
            completion_tokens: 7,
        };
        let end = End::of(end, Duration::from_nanos(300), Duration::from_nanos(1000));
        let last = read(&Part::new(Form::Prompt, "talk", 0, Content::default(), Some(end)));
        assert_eq!((&last["response"], &last["done"]), (&json!(""), &json!(true)));
        let fields =
            ["done_reason", "prompt_eval_count", "eval_count", "prompt_eval_duration", "eval_duration"];
        assert_eq!(
            fields.map(|name| last[name].clone()),
            [json!("length"), 5.into(), 7.into(), 300.into(), 700.into()]
        );
    }
}
