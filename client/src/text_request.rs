//! The builder for a text generation.

use std::time::Duration;

use lineside_balancer::TextCall;
use lineside_wire::{
    CallContext, FinishReason, GenerateParams, GeneratedEnd, ModelName, ModelVersion, Sampling, ToolCall,
};
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::{
    CallError, Client, TextStream,
    request::{TIMEOUT_DEFAULT, TIMEOUT_MAX, invalid_request},
};

/// The names that [`TextRequest::option`] accepts. A node would ignore any other.
const OPTIONS: [&str; 13] = [
    "add_generation_prompt",
    "chat_template_kwargs",
    "continue_final_message",
    "frequency_penalty",
    "logit_bias",
    "parallel_tool_calls",
    "presence_penalty",
    "reasoning_effort",
    "reasoning_format",
    "repeat_last_n",
    "response_format",
    "tool_choice",
    "tools",
];

/// A builder for a text generation, from [`Client::generate`].
///
/// ```no_run
/// # async fn run(client: lineside_client::Client) -> Result<(), lineside_client::CallError> {
/// let mut text = client.generate("smollm2").ask("Why do bearings wear?").max_tokens(100).stream().await?;
/// while let Some(item) = text.next().await? {
///     print!("{}", item.text);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "nothing is sent before `send` or `stream`"]
pub struct TextRequest {
    client: Client,
    /// The model, or the first invalid argument.
    model: Result<ModelName, String>,
    version: Option<ModelVersion>,
    messages: Vec<Value>,
    /// The call's JSON payload, without the messages.
    document: Map<String, Value>,
    max_tokens: Option<u32>,
    stop: Vec<String>,
    sampling: Sampling,
    token_timeout: Option<Duration>,
    context: CallContext,
}

/// A message of a conversation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChatMessage {
    /// `system`, `user` or `assistant`; some models support other roles.
    pub role: String,
    /// Its text.
    pub content: String,
}

impl ChatMessage {
    /// Creates a message.
    pub fn new(role: impl Into<String>, content: impl Into<String>) -> Self {
        Self { role: role.into(), content: content.into() }
    }
}

/// A whole generated text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    /// The generated text.
    pub text: String,
    /// The finish reason and the token counts.
    pub end: GeneratedEnd,
}

/// A whole response, with reasoning and tool calls separate from its text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Completion {
    /// The generated text.
    pub text: String,
    /// The model's reasoning, which precedes the text.
    pub reasoning: String,
    /// The tools that the model calls.
    pub tool_calls: Vec<ToolCall>,
    /// The finish reason and the token counts.
    pub end: GeneratedEnd,
}

impl TextRequest {
    pub(crate) fn new(client: Client, model: &str) -> Self {
        Self {
            client,
            model: model.parse().map_err(|error: lineside_wire::InvalidModelName| error.to_string()),
            version: None,
            messages: Vec::new(),
            document: Map::new(),
            max_tokens: None,
            stop: Vec::new(),
            sampling: Sampling::default(),
            token_timeout: None,
            context: CallContext::default(),
        }
    }

    /// Sets a raw prompt for the model to continue. For a chat model, use [`ask`](Self::ask).
    pub fn prompt(mut self, prompt: &str) -> Self {
        self.document.insert("prompt".to_owned(), prompt.into());
        self
    }

    /// Adds a user message to the conversation.
    pub fn ask(self, question: &str) -> Self {
        self.message(ChatMessage::new("user", question))
    }

    /// Adds a message to the conversation.
    pub fn message(self, message: ChatMessage) -> Self {
        let ChatMessage { role, content } = message;
        self.message_json(json!({"role": role, "content": content}))
    }

    /// Adds a message in OpenAI's format, such as a tool call or its result.
    pub fn message_json(mut self, message: Value) -> Self {
        self.messages.push(message);
        self
    }

    /// Constrains the response to this JSON Schema. A response that reaches `max_tokens` is incomplete JSON.
    pub fn json_schema(self, schema: &Value) -> Self {
        self.option("response_format", json!({"type": "json_schema", "json_schema": {"schema": schema}}))
    }

    /// Sets a field of OpenAI's chat completions that has no method here, such as `tools`, `tool_choice`,
    /// `reasoning_effort` or `logit_bias`. An unsupported name fails the request, with a list of the supported ones.
    pub fn option(mut self, name: &str, value: impl Into<Value>) -> Self {
        let value = value.into();
        self.model = self.model.and_then(|model| check_option(name, &value).map(|()| model));
        self.document.insert(name.to_owned(), value);
        self
    }

    /// Runs this version instead of the latest.
    pub const fn version(mut self, version: u64) -> Self {
        self.version = Some(ModelVersion(version));
        self
    }

    /// Limits the number of generated tokens. By default the node's KV cache and the context limit it.
    pub const fn max_tokens(mut self, max_tokens: u32) -> Self {
        self.max_tokens = Some(max_tokens);
        self
    }

    /// Adds a stop string, which ends the response and is not part of it. At most 16 are allowed.
    pub fn stop(mut self, text: &str) -> Self {
        self.stop.push(text.to_owned());
        self
    }

    /// Overrides the model's sampling temperature; 0 is greedy.
    pub const fn temperature(mut self, temperature: f32) -> Self {
        self.sampling.temperature = Some(temperature);
        self
    }

    /// Samples from the most likely tokens that together have this probability.
    pub const fn top_p(mut self, top_p: f32) -> Self {
        self.sampling.top_p = Some(top_p);
        self
    }

    /// Samples from this many of the most likely tokens; 0 is all.
    pub const fn top_k(mut self, top_k: u32) -> Self {
        self.sampling.top_k = Some(top_k);
        self
    }

    /// Samples from tokens with at least this share of the most likely one's probability.
    pub const fn min_p(mut self, min_p: f32) -> Self {
        self.sampling.min_p = Some(min_p);
        self
    }

    /// Makes tokens that have occurred less likely, if `penalty` is above 1.
    pub const fn repetition_penalty(mut self, penalty: f32) -> Self {
        self.sampling.repetition_penalty = Some(penalty);
        self
    }

    /// Sets the seed for sampling, which makes the response reproducible.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.sampling.seed = Some(seed);
        self
    }

    /// Sets the timeout for each token. The default is 10 seconds, plus an allowance for prefill before the first.
    pub const fn patience(mut self, patience: Duration) -> Self {
        self.token_timeout = Some(patience);
        self
    }

    /// See [`InferRequest::affinity`](crate::InferRequest::affinity).
    pub fn affinity(mut self, key: &str) -> Self {
        self.context.affinity = Some(key.to_owned());
        self
    }

    /// As [`InferRequest::via_gateway`](crate::InferRequest::via_gateway).
    #[doc(hidden)]
    pub fn via_gateway(mut self) -> Self {
        self.context.mark = Some(lineside_wire::CallMark::ViaGateway);
        self
    }

    /// Sets the priority: 1 is the highest, 255 the lowest, and 128 the default.
    pub const fn priority(mut self, priority: u8) -> Self {
        self.context.priority = priority;
        self
    }

    /// Starts the generation and streams its tokens. Dropping the stream cancels it.
    ///
    /// Tool calls are separate from the text. So is reasoning, if the option `reasoning_format` is `separate`.
    ///
    /// # Errors
    /// No member produced a token in time, or the request is invalid.
    pub async fn stream(self) -> Result<TextStream, CallError> {
        let parse_tool_calls = self.document.contains_key("tools");
        self.start(parse_tool_calls).await
    }

    /// Waits for the whole text, with any reasoning and tool calls in it as the model wrote them.
    ///
    /// # Errors
    /// As for [`stream`](Self::stream), or the generation was interrupted.
    pub async fn send(mut self) -> Result<Text, CallError> {
        // `Text` has no field for separate reasoning.
        self.document.remove("reasoning_format");
        let Completion { text, end, .. } = collect(self.start(false).await?).await?;
        Ok(Text { text, end })
    }

    /// Waits for the whole response, and separates reasoning and tool calls from its text.
    ///
    /// # Errors
    /// As for [`send`](Self::send).
    pub async fn complete(mut self) -> Result<Completion, CallError> {
        self.document.entry("reasoning_format").or_insert_with(|| "separate".into());
        collect(self.stream().await?).await
    }

    async fn start(self, parse_tool_calls: bool) -> Result<TextStream, CallError> {
        let Self { client, version, messages, mut document, max_tokens, stop, .. } = self;
        let model = self.model.map_err(|message| invalid_request(&client, message))?;
        let params = GenerateParams {
            version,
            max_tokens,
            stop,
            tool_calls: parse_tool_calls,
            ..GenerateParams::new(model)
        };
        if !messages.is_empty() {
            document.insert("messages".to_owned(), messages.into());
        }
        let call = TextCall {
            params: params.with_sampling(self.sampling),
            prompt: Value::Object(document).to_string().into(),
            patience: self.token_timeout.unwrap_or(TIMEOUT_DEFAULT).min(TIMEOUT_MAX),
            waits_for_reading: self.token_timeout.is_none(),
            context: self.context,
            known_at: None,
        };
        client.pool().generate(call).await.map_err(|error| client.with_path_advice(error))
    }
}

fn check_option(name: &str, value: &Value) -> Result<(), String> {
    if !OPTIONS.contains(&name) {
        return Err(format!("unsupported option {name:?}: use its method, or one of {}", OPTIONS.join(", ")));
    }
    // The other values of the HTTP API are implemented there, and a node would ignore them.
    if name == "reasoning_format" && !matches!(value.as_str(), Some("separate" | "none")) {
        return Err(format!("unsupported reasoning_format {value}: use separate or none"));
    }
    Ok(())
}

async fn collect(mut tokens: TextStream) -> Result<Completion, CallError> {
    let (mut text, mut reasoning, mut tool_calls) = (String::new(), String::new(), Vec::new());
    while let Some(item) = tokens.next().await? {
        text += &item.text;
        reasoning += &item.reasoning;
        tool_calls.extend(item.tool_calls);
        if let Some(end) = item.end {
            return Ok(Completion { text, reasoning, tool_calls, end });
        }
    }
    let reason = "the generation ended without a finish reason".to_owned();
    Err(CallError::Lost { node: tokens.node, attempts: tokens.attempts, reason })
}

impl Text {
    /// Returns whether the model or a stop string ended the text, and not a token limit.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.end.reason == FinishReason::Stop
    }
}
