//! Encodes completions and their stream chunks in OpenAI's format. Pure.

use std::{collections::BTreeMap, time::SystemTime};

use lineside_gateway_core::{inference::FinishedGeneration, transport::headers::new_request_id};
use lineside_wire::{FinishReason, GeneratedEnd, GeneratedItem, TokenLogprob, ToolCall, time::since_epoch};
use schemars::JsonSchema;
use serde::Serialize;

/// The form of a request, and of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Messages in, a message out.
    Chat,
    /// A chat with the deprecated `functions`, whose message has a `function_call` in place of tool calls.
    Functions,
    /// A prompt in, its continuation out.
    Text,
}

impl Form {
    fn finish_reason(self, end: Option<GeneratedEnd>) -> Option<&'static str> {
        end.map(|end| match (end.reason, self) {
            (FinishReason::ToolCalls, Self::Functions) => "function_call",
            (FinishReason::ToolCalls, _) => "tool_calls",
            (FinishReason::Length, _) => "length",
            (FinishReason::Stop, _) => "stop",
        })
    }

    /// Converts tool calls. In a stream, `first` is the index of the first of them.
    fn calls(self, calls: &[ToolCall], first: Option<usize>) -> Calls<'_> {
        if self == Self::Functions {
            return Calls { tool_calls: Vec::new(), function_call: calls.first().map(CalledFunction::from) };
        }
        let calls = calls.iter().enumerate().map(|(at, call)| ChatToolCall {
            index: first.map(|first| first + at),
            id: &call.id,
            kind: "function",
            function: call.into(),
        });
        Calls { tool_calls: calls.collect(), function_call: None }
    }
}

/// The state that all chunks of a response share.
pub(super) struct Head {
    form: Form,
    id: String,
    created: u64,
    /// The model's name, as the request gave it.
    model: String,
    /// The total of the generations that have finished.
    usage: TextUsage,
    /// The number of tool calls so far of each choice that has sent a chunk. Only a choice's first chunk has the role.
    call_counts: BTreeMap<usize, usize>,
}

/// The response of `/v1/chat/completions`.
#[derive(Serialize, JsonSchema)]
pub struct ChatCompletion<'a> {
    id: &'a str,
    #[schemars(extend("const" = "chat.completion"))]
    object: &'static str,
    /// Seconds since 1970.
    created: u64,
    /// As in the request.
    model: &'a str,
    choices: Vec<ChatChoice<'a>>,
    usage: TextUsage,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ChatChoice<'a> {
    /// The index of the choice.
    index: usize,
    message: ChatMessage<'a>,
    logprobs: Option<ChatLogprobs<'a>>,
    /// `stop` at the model's natural end or a stop sequence, `tool_calls` if it calls tools, otherwise `length`.
    #[schemars(with = "String")]
    finish_reason: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ChatMessage<'a> {
    #[schemars(extend("const" = "assistant"))]
    role: &'static str,
    /// Absent if the response has only tool calls.
    content: Option<&'a str>,
    /// Always null: a model that refuses does so in `content`.
    refusal: Option<&'a str>,
    /// What the model wrote before its response.
    #[serde(skip_serializing_if = "str::is_empty")]
    reasoning_content: &'a str,
    #[serde(flatten)]
    calls: Calls<'a>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Calls<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tool_calls: Vec<ChatToolCall<'a>>,
    /// The call, for a request with the deprecated `functions`.
    #[serde(skip_serializing_if = "Option::is_none")]
    function_call: Option<CalledFunction<'a>>,
}

/// A tool that the model wants to be called.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ChatToolCall<'a> {
    /// The index of the call in its message. Only in stream chunks.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<usize>,
    /// Names the call in the message with its result.
    id: &'a str,
    #[serde(rename = "type")]
    #[schemars(extend("const" = "function"))]
    kind: &'static str,
    function: CalledFunction<'a>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct CalledFunction<'a> {
    name: &'a str,
    /// A JSON object, as a text.
    arguments: &'a str,
}

impl<'a> From<&'a ToolCall> for CalledFunction<'a> {
    fn from(ToolCall { name, arguments, .. }: &'a ToolCall) -> Self {
        Self { name, arguments }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ChatLogprobs<'a> {
    content: Vec<ChatToken<'a>>,
    /// Always null.
    refusal: (),
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ChatToken<'a> {
    #[serde(flatten)]
    token: TopLogprob<'a>,
    /// The likeliest tokens in its place.
    top_logprobs: Vec<TopLogprob<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct TopLogprob<'a> {
    token: &'a str,
    /// Natural logarithm of its probability.
    logprob: f32,
    /// The token's UTF-8 bytes, which may be part of a character; `null` if the node does not report those.
    bytes: Option<&'a [u8]>,
}

impl<'a> From<&'a TokenLogprob> for TopLogprob<'a> {
    fn from(TokenLogprob { text, bytes, logprob, .. }: &'a TokenLogprob) -> Self {
        let whole = (!text.contains('\u{fffd}')).then_some(text.as_bytes());
        Self { token: text, logprob: *logprob, bytes: if bytes.is_empty() { whole } else { Some(bytes) } }
    }
}

/// The response of `/v1/completions`.
#[derive(Serialize, JsonSchema)]
pub struct Completion<'a> {
    id: &'a str,
    #[schemars(extend("const" = "text_completion"))]
    object: &'static str,
    /// Seconds since 1970.
    created: u64,
    /// As in the request.
    model: &'a str,
    choices: Vec<TextChoice<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<TextUsage>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct TextChoice<'a> {
    /// The index of the choice.
    index: usize,
    text: &'a str,
    logprobs: Option<TextLogprobs<'a>>,
    /// `stop` at the model's natural end or a stop sequence, otherwise `length`.
    #[schemars(with = "String")]
    finish_reason: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct TextLogprobs<'a> {
    tokens: Vec<&'a str>,
    token_logprobs: Vec<f32>,
    /// The likeliest tokens in the place of each.
    top_logprobs: Vec<BTreeMap<&'a str, f32>>,
}

/// The token counts of a request.
#[derive(Clone, Copy, Default, Serialize, JsonSchema)]
#[schemars(inline)]
struct TextUsage {
    prompt_tokens: u32,
    completion_tokens: u32,
    total_tokens: u32,
    prompt_tokens_details: PromptDetails,
    completion_tokens_details: CompletionDetails,
}

#[derive(Clone, Copy, Default, Serialize, JsonSchema)]
#[schemars(inline)]
struct CompletionDetails {
    /// The completion's tokens that were reasoning.
    reasoning_tokens: u32,
}

#[derive(Clone, Copy, Default, Serialize, JsonSchema)]
#[schemars(inline)]
struct PromptDetails {
    /// The prompt tokens that the node had cached from an earlier request.
    cached_tokens: u32,
}

impl TextUsage {
    fn add(&mut self, end: Option<GeneratedEnd>, reasoning_tokens: u32) {
        let Some(end) = end else { return };
        // An upstream can report any number.
        self.prompt_tokens = self.prompt_tokens.saturating_add(end.prompt_tokens);
        self.completion_tokens = self.completion_tokens.saturating_add(end.completion_tokens);
        self.total_tokens = self.prompt_tokens.saturating_add(self.completion_tokens);
        let cached = &mut self.prompt_tokens_details.cached_tokens;
        *cached = cached.saturating_add(end.cached_tokens);
        let reasoning = &mut self.completion_tokens_details.reasoning_tokens;
        *reasoning = reasoning.saturating_add(reasoning_tokens);
    }
}

/// A chunk of a streamed response.
#[derive(Serialize)]
struct Chunk<'a, C> {
    id: &'a str,
    object: &'static str,
    created: u64,
    model: &'a str,
    choices: &'a [C],
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<TextUsage>,
}

#[derive(Serialize)]
struct ChatDelta<'a> {
    index: usize,
    delta: Delta<'a>,
    logprobs: Option<ChatLogprobs<'a>>,
    finish_reason: Option<&'static str>,
}

#[derive(Serialize)]
struct Delta<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<&'a str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    reasoning_content: &'a str,
    #[serde(flatten)]
    calls: Calls<'a>,
}

impl Head {
    pub(super) fn new(form: Form, model: &str, now: SystemTime) -> Self {
        let prefix = if form == Form::Text { "cmpl" } else { "chatcmpl" };
        let id = new_request_id();
        let now = since_epoch(now);
        Self {
            form,
            id: format!("{prefix}-{}", id.to_str().unwrap_or_default()),
            created: now.as_secs(),
            model: model.to_owned(),
            usage: TextUsage::default(),
            call_counts: BTreeMap::new(),
        }
    }

    /// Encodes a response that is not streamed.
    pub(super) fn whole(mut self, texts: &[FinishedGeneration]) -> Vec<u8> {
        for text in texts {
            self.usage.add(text.end, text.reasoning_tokens);
        }
        let Self { id, created, model, usage, .. } = &self;
        let reason = |text: &FinishedGeneration| self.form.finish_reason(text.end);
        match self.form {
            Form::Chat | Form::Functions => {
                let choices = texts.iter().enumerate().map(|(index, text)| ChatChoice {
                    index,
                    message: ChatMessage {
                        role: "assistant",
                        content: Some(text.text.as_str())
                            .filter(|content| text.tool_calls.is_empty() || !content.is_empty()),
                        refusal: None,
                        reasoning_content: &text.reasoning,
                        calls: self.form.calls(&text.tool_calls, None),
                    },
                    logprobs: chat_logprobs(&text.tokens),
                    finish_reason: reason(text),
                });
                let choices = choices.collect();
                let object = "chat.completion";
                json(&ChatCompletion { id, object, created: *created, model, choices, usage: *usage })
            }
            Form::Text => {
                let choices = texts.iter().enumerate().map(|(index, text)| TextChoice {
                    index,
                    text: &text.text,
                    logprobs: text_logprobs(&text.tokens),
                    finish_reason: reason(text),
                });
                let choices = choices.collect();
                let object = "text_completion";
                json(&Completion { id, object, created: *created, model, choices, usage: Some(*usage) })
            }
        }
    }

    /// Encodes one item of the choice `index` as a chunk.
    pub(super) fn chunk(&mut self, index: usize, item: &GeneratedItem) -> Vec<u8> {
        let is_first = !self.call_counts.contains_key(&index);
        let call_count = self.call_counts.entry(index).or_default();
        let first_call = *call_count;
        *call_count += item.tool_calls.len();
        self.usage.add(item.end, item.reasoning_tokens);
        let finish_reason = self.form.finish_reason(item.end);
        let items = std::slice::from_ref(item);
        match self.form {
            Form::Chat | Form::Functions => {
                let role = is_first.then_some("assistant");
                let content = Some(item.text.as_str()).filter(|text| is_first || !text.is_empty());
                let calls = self.form.calls(&item.tool_calls, Some(first_call));
                let delta = Delta { role, content, reasoning_content: &item.reasoning, calls };
                let logprobs = chat_logprobs(items);
                self.json(&[ChatDelta { index, delta, logprobs, finish_reason }], None)
            }
            Form::Text => {
                let logprobs = text_logprobs(items);
                self.json(&[TextChoice { index, text: &item.text, logprobs, finish_reason }], None)
            }
        }
    }

    /// Encodes the last chunk, with the total usage, for a request with `include_usage`.
    pub(super) fn usage_chunk(&self) -> Vec<u8> {
        self.json::<ChatDelta<'_>>(&[], Some(self.usage))
    }

    fn json<C: Serialize>(&self, choices: &[C], usage: Option<TextUsage>) -> Vec<u8> {
        let Self { id, created, model, .. } = self;
        let object = if self.form == Form::Text { "text_completion" } else { "chat.completion.chunk" };
        json(&Chunk { id, object, created: *created, model, choices, usage })
    }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("texts and numbers are JSON")
}

fn chat_logprobs(tokens: &[GeneratedItem]) -> Option<ChatLogprobs<'_>> {
    let entries = tokens.iter().filter_map(|item| {
        let (chosen, likeliest) = item.logprobs.split_first()?;
        Some(ChatToken { token: chosen.into(), top_logprobs: likeliest.iter().map(Into::into).collect() })
    });
    let content: Vec<_> = entries.collect();
    (!content.is_empty()).then_some(ChatLogprobs { content, refusal: () })
}

fn text_logprobs(tokens: &[GeneratedItem]) -> Option<TextLogprobs<'_>> {
    let entries: Vec<_> = tokens.iter().filter_map(|item| item.logprobs.split_first()).collect();
    (!entries.is_empty()).then(|| TextLogprobs {
        tokens: entries.iter().map(|(chosen, _)| chosen.text.as_str()).collect(),
        token_logprobs: entries.iter().map(|(chosen, _)| chosen.logprob).collect(),
        top_logprobs: entries
            .iter()
            .map(|(_, likeliest)| {
                likeliest.iter().map(|token| (token.text.as_str(), token.logprob)).collect()
            })
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn token(text: &str) -> GeneratedItem {
        let logprob = TokenLogprob { token: 1, text: text.to_owned(), bytes: Vec::new(), logprob: -0.5 };
        GeneratedItem {
            text: text.to_owned(),
            token: Some(1),
            logprobs: vec![logprob.clone(), logprob],
            ..Default::default()
        }
    }

    fn end() -> GeneratedEnd {
        GeneratedEnd {
            reason: FinishReason::Length,
            prompt_tokens: 5,
            cached_tokens: 2,
            completion_tokens: 2,
        }
    }

    fn read(json: &[u8]) -> Value {
        serde_json::from_slice(json).unwrap()
    }

    #[test]
    fn response_has_the_fields_that_clients_read() {
        let text = FinishedGeneration {
            text: "a b".to_owned(),
            tokens: vec![token("a"), token(" b")],
            end: Some(end()),
            ..FinishedGeneration::default()
        };
        let chat = read(&Head::new(Form::Chat, "talk", SystemTime::UNIX_EPOCH).whole(&[text]));
        let choice = &chat["choices"][0];
        assert_eq!(choice["message"], json!({"role": "assistant", "content": "a b", "refusal": null}));
        assert_eq!(
            (&choice["finish_reason"], &chat["object"]),
            (&json!("length"), &json!("chat.completion"))
        );
        assert_eq!(choice["logprobs"]["content"][1]["bytes"], json!([32, 98]));
        assert_eq!(choice["logprobs"]["content"][0]["top_logprobs"][0]["token"], "a");
        assert_eq!(chat["usage"]["total_tokens"], 7);
        assert_eq!(chat["usage"]["prompt_tokens_details"]["cached_tokens"], 2);
    }

    #[test]
    fn partial_character_has_its_bytes() {
        let half = |bytes: &[u8]| TokenLogprob {
            token: 1,
            text: "\u{fffd}".to_owned(),
            bytes: bytes.to_vec(),
            logprob: -0.5,
        };
        assert_eq!(TopLogprob::from(&half(&[0xe6, 0x9c])).bytes, Some(&[0xe6, 0x9c][..]));
        assert_eq!(TopLogprob::from(&half(&[])).bytes, None);
    }

    fn call(name: &str) -> ToolCall {
        ToolCall { id: "abc234567".to_owned(), name: name.to_owned(), arguments: r#"{"a": 1}"#.to_owned() }
    }

    #[test]
    fn tool_calls_are_separate_from_content_and_indexed_in_a_stream() {
        let text = FinishedGeneration { tool_calls: vec![call("look")], ..FinishedGeneration::default() };
        let message = &read(&Head::new(Form::Chat, "talk", SystemTime::UNIX_EPOCH).whole(&[text]))["choices"]
            [0]["message"];
        let function = json!({"name": "look", "arguments": "{\"a\": 1}"});
        let expected = json!({"role": "assistant", "content": null, "refusal": null,
            "tool_calls": [{"id": "abc234567", "type": "function", "function": function}]});
        assert_eq!(*message, expected);

        let mut head = Head::new(Form::Chat, "talk", SystemTime::UNIX_EPOCH);
        let item = |calls: &[&str]| GeneratedItem {
            tool_calls: calls.iter().copied().map(call).collect(),
            ..GeneratedItem::default()
        };
        let mut numbers = |calls: &[&str]| {
            let delta = &read(&head.chunk(0, &item(calls)))["choices"][0]["delta"];
            let calls = delta["tool_calls"].as_array().cloned().unwrap_or_default();
            calls.iter().map(|call| call["index"].as_u64().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(
            [numbers(&["look", "weld"]), numbers(&[]), numbers(&["look"])],
            [vec![0, 1], vec![], vec![2]]
        );
    }

    #[test]
    fn stream_starts_with_the_role_and_ends_with_the_finish_reason() {
        let mut head = Head::new(Form::Chat, "talk", SystemTime::UNIX_EPOCH);
        let first = read(&head.chunk(0, &token("a")));
        assert_eq!(first["choices"][0]["delta"], json!({"role": "assistant", "content": "a"}));
        assert_eq!(first["object"], "chat.completion.chunk");
        let second = read(&head.chunk(0, &token("b")));
        assert_eq!(second["choices"][0]["delta"], json!({"content": "b"}));
        let last = read(&head.chunk(0, &GeneratedItem { end: Some(end()), ..GeneratedItem::default() }));
        assert_eq!(last["choices"][0]["delta"], json!({}));
        assert_eq!(last["choices"][0]["finish_reason"], "length");
        assert_eq!(read(&head.usage_chunk())["usage"]["completion_tokens"], 2);
        let mut head = Head::new(Form::Text, "talk", SystemTime::UNIX_EPOCH);
        assert_eq!(read(&head.chunk(1, &token("a")))["choices"][0]["text"], "a");
    }
}
