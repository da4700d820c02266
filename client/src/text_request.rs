//! A text as a program asks for it.

use std::time::Duration;

use lineside_wire::{
    CallContext, Fault, FaultCode, FinishReason, GenerateParams, GeneratedEnd, ModelName, ModelVersion,
    Sampling,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{CallError, Client, TextCall, TextStream};

/// How long a token is waited for when the program does not say: what a gateway allows, too.
const PATIENCE_DEFAULT: Duration = Duration::from_secs(10);

/// Longest patience: a program that says "for ever" means no longer than this, and no sum of times overflows.
const PATIENCE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// One text that is being asked for; [`TextRequest::send`] waits for all of it, [`TextRequest::stream`] gives it token by
/// token.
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
    model: Result<ModelName, String>,
    prompt: Option<String>,
    messages: Vec<ChatMessage>,
    response_format: Option<Value>,
    /// The model's name is put in when it is sent.
    options: Options,
    patience: Option<Duration>,
    context: CallContext,
}

#[derive(Clone, Default)]
struct Options {
    version: Option<ModelVersion>,
    max_tokens: Option<u32>,
    stop: Vec<String>,
    sampling: Sampling,
}

/// A message of a conversation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChatMessage {
    /// `system`, `user` or `assistant`; some models know further ones.
    pub role: String,
    /// Its text.
    pub content: String,
}

impl ChatMessage {
    /// A message by this role.
    pub fn new(role: impl Into<String>, content: impl Into<String>) -> Self {
        Self { role: role.into(), content: content.into() }
    }
}

/// A whole text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    /// What was written.
    pub text: String,
    /// Why it ended, and what it took.
    pub end: GeneratedEnd,
}

/// The prompt as it travels.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    prompt: Option<&'a str>,
    #[serde(skip_serializing_if = "<[ChatMessage]>::is_empty")]
    messages: &'a [ChatMessage],
    #[serde(skip_serializing_if = "Option::is_none")]
    response_format: Option<&'a Value>,
}

impl TextRequest {
    pub(crate) fn new(client: Client, model: &str) -> Self {
        Self {
            client,
            model: model.parse().map_err(|error: lineside_wire::InvalidModelName| error.to_string()),
            prompt: None,
            messages: Vec::new(),
            response_format: None,
            options: Options::default(),
            patience: None,
            context: CallContext::default(),
        }
    }

    /// The text that the model is to go on with. For models that answer, [`ask`](Self::ask) is better.
    pub fn prompt(mut self, prompt: &str) -> Self {
        self.prompt = Some(prompt.to_owned());
        self
    }

    /// Adds a question of the user to the conversation.
    pub fn ask(self, question: &str) -> Self {
        self.message(ChatMessage::new("user", question))
    }

    /// Adds a message to the conversation.
    pub fn message(mut self, message: ChatMessage) -> Self {
        self.messages.push(message);
        self
    }

    /// The answer is JSON that meets this JSON Schema, whatever the model thinks. One that ends at `max_tokens` is a part of it.
    pub fn json_schema(mut self, schema: &Value) -> Self {
        self.response_format = Some(json!({"type": "json_schema", "json_schema": {"schema": schema}}));
        self
    }

    /// Wants this version; without it the latest that serves.
    pub const fn version(mut self, version: u64) -> Self {
        self.options.version = Some(ModelVersion(version));
        self
    }

    /// Most tokens of the answer; as many as the node has room for when it is not said.
    pub const fn max_tokens(mut self, max_tokens: u32) -> Self {
        self.options.max_tokens = Some(max_tokens);
        self
    }

    /// Ends the answer where this text would come. At most 16.
    pub fn stop(mut self, text: &str) -> Self {
        self.options.stop.push(text.to_owned());
        self
    }

    /// 0 always takes the likeliest token, more makes texts more varied; the model's own when it is not said.
    pub const fn temperature(mut self, temperature: f32) -> Self {
        self.options.sampling.temperature = Some(temperature);
        self
    }

    /// Draws from the likeliest tokens only, which together have this probability.
    pub const fn top_p(mut self, top_p: f32) -> Self {
        self.options.sampling.top_p = Some(top_p);
        self
    }

    /// The same seed gives the same text again.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.options.sampling.seed = Some(seed);
        self
    }

    /// How long the first token is waited for, and then each next one; 10 seconds when it is not said.
    pub const fn patience(mut self, patience: Duration) -> Self {
        self.patience = Some(patience);
        self
    }

    /// As [`InferRequest::affinity`](crate::InferRequest::affinity).
    pub fn affinity(mut self, key: &str) -> Self {
        self.context.affinity = Some(key.to_owned());
        self
    }

    /// 1 is the highest priority, 255 the lowest; 128 when it is not said.
    pub const fn priority(mut self, priority: u8) -> Self {
        self.context.priority = priority;
        self
    }

    /// Begins the text, and gives it token by token. Dropping it ends the text.
    ///
    /// # Errors
    /// No member gave a token in time, or the request is wrong.
    pub async fn stream(self) -> Result<TextStream, CallError> {
        let node = self.client.node();
        let wrong = |text| {
            let fault = Fault::new(FaultCode::InvalidParams, text);
            CallError::Refused { node, fault, attempts: 0 }
        };
        let model = self.model.map_err(wrong)?;
        let response_format = self.response_format.as_ref();
        let document = Document { prompt: self.prompt.as_deref(), messages: &self.messages, response_format };
        let prompt = serde_json::to_vec(&document).map_err(|error| wrong(error.to_string()))?;
        let Options { version, max_tokens, stop, sampling } = self.options;
        let params = GenerateParams { version, max_tokens, stop, ..GenerateParams::new(model) }
            .with_sampling(sampling);
        let call = TextCall {
            params,
            prompt: prompt.into(),
            patience: self.patience.unwrap_or(PATIENCE_DEFAULT).min(PATIENCE_MAX),
            waits_for_reading: self.patience.is_none(),
            context: self.context,
            known_at: None,
            has_schema: response_format.is_some(),
        };
        self.client.pool().generate(call).await
    }

    /// Waits for the whole text.
    ///
    /// # Errors
    /// As those of [`stream`](Self::stream), or the text broke off.
    pub async fn send(self) -> Result<Text, CallError> {
        let mut items = self.stream().await?;
        let mut text = String::new();
        while let Some(item) = items.next().await? {
            text += &item.text;
            if let Some(end) = item.end {
                return Ok(Text { text, end });
            }
        }
        let reason = "the generation ended without a finish reason".to_owned();
        Err(CallError::Lost { node: items.node, attempts: items.attempts, reason })
    }
}

impl Text {
    /// Whether the model has come to its own end, and not to a limit.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.end.reason == FinishReason::Stop
    }
}
