//! Generation requests, their results and their validation.

use bytes::Bytes;
use lineside_node_runtime::backend::Capacity;
use lineside_wire::{CallPriority, Dropped, Fault, FaultCause, FaultCode, FinishReason, Sampling, ToolCall};
use serde_json::value::RawValue;

use crate::{constraint::ResponseFormat, sampling::SamplerParams, tools::ToolChoice};

/// The maximum number of stop sequences in a request, and of bytes in each. Every one is searched for at every token.
const STOPS_MAX: usize = 16;
const STOP_BYTES_MAX: usize = 256;

/// The maximum number of alternatives with log probabilities per token, as at OpenAI.
const LOGPROBS_MAX: usize = 20;

/// The longest prompt in bytes, both before and after the chat template. Processing it takes time before its tokens can
/// be counted.
pub(super) const PROMPT_BYTES_MAX: usize = 4 << 20;

/// The valid message roles.
const ROLES: [&str; 5] = ["system", "developer", "user", "assistant", "tool"];

/// A request to generate text.
#[derive(Clone, Debug, Default)]
pub struct GenerateRequest {
    /// The prompt.
    pub prompt: Prompt,
    /// The maximum number of tokens in the completion, which the context also limits. `None` allows up to half of the
    /// KV cache.
    pub max_tokens: Option<usize>,
    /// The stop sequences, which end the completion and are not included in it.
    pub stop: Vec<String>,
    /// The sampling options. Those that are `None` default to the model's files.
    pub sampling: Sampling,
    /// Requests each token's log probability, and this many of the likeliest alternatives.
    pub logprobs: Option<usize>,
    /// Identifies the caller. Among queued requests, the one whose caller has the fewest running requests is next.
    pub caller: u64,
    /// The client's priority, which the requested one can only lower.
    pub priority: CallPriority,
    /// The request's time in seconds since 1970, for templates that include the date. `None` means now.
    pub asked_at: Option<u64>,
    /// The required format of the response. A [`Prompt::Document`] carries its own.
    pub response_format: ResponseFormat,
    /// Whether the model calls tools. A [`Prompt::Document`] carries its own choice.
    pub tool_choice: ToolChoice,
    /// Whether tool calls are parsed out of the text. Otherwise they are returned as text.
    pub tells_tool_calls: bool,
    /// The part of the completion that another node has already generated, if any.
    pub begun: ResumePoint,
}

/// The start of a completion that this node resumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResumePoint {
    /// The tokens generated so far.
    pub tokens: Vec<u32>,
    /// The bytes of text that the caller has received. The last tokens' text may have been held back.
    pub text_bytes: usize,
    /// Whether the generating node separated the reasoning or continued a message. See [`GenerationStart`].
    pub is_revised: bool,
}

/// The properties of a generation that are known once its prompt has been processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GenerationStart {
    /// The parts that were dropped from the prompt.
    pub dropped: Dropped,
    /// Whether the generation separates the reasoning, or continues a final assistant message. Its tokens then parse
    /// differently.
    pub is_revised: bool,
}

/// Additional variables for a chat template, by name.
pub type TemplateOptions = serde_json::Map<String, serde_json::Value>;

/// The input of a generation.
#[derive(Clone, Debug)]
pub enum Prompt {
    /// A text to continue.
    Text(String),
    /// A conversation, which the model's chat template renders.
    Chat {
        /// The messages, oldest first.
        messages: Vec<ChatMessage>,
        /// The tools that the model may call, as a JSON list for the template.
        tools: Option<Box<RawValue>>,
        /// Additional template variables, such as `enable_thinking`.
        template_options: TemplateOptions,
    },
    /// A prompt that the caller has tokenized.
    Tokens(Vec<u32>),
    /// A JSON object as clients send it: with `prompt`, or with `messages` and optionally `tools`.
    Document(Bytes),
}

impl Default for Prompt {
    fn default() -> Self {
        Self::Text(String::new())
    }
}

/// How the prompt of a conversation ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Ending {
    /// With the start of a new assistant message.
    #[default]
    GenerationPrompt,
    /// Inside the last message, which the model continues.
    ContinueFinalMessage,
    /// After the last message.
    Bare,
}

/// A message of a conversation.
#[derive(Clone, Debug, Default)]
pub struct ChatMessage {
    /// `system`, `developer`, `user`, `assistant` or `tool`.
    pub role: String,
    /// The message's text.
    pub content: String,
    /// The model's reasoning before that text, for the template.
    pub reasoning: Option<String>,
    /// The name of the author or the tool.
    pub name: Option<String>,
    /// The model's tool calls, as a JSON list for the template.
    pub tool_calls: Option<Box<RawValue>>,
    /// The ID of the call whose result this message is.
    pub tool_call_id: Option<String>,
}

impl ChatMessage {
    /// Creates a plain text message.
    pub fn new(role: impl Into<String>, content: impl Into<String>) -> Self {
        Self { role: role.into(), content: content.into(), ..Self::default() }
    }
}

/// One token of a completion.
#[derive(Clone, Debug, PartialEq)]
pub struct GeneratedToken {
    /// The token ID.
    pub token: u32,
    /// The text that this token releases. It is empty while a character is incomplete, or a stop sequence may have
    /// begun.
    pub text: String,
    /// The reasoning that this token releases, if reasoning is separated. It precedes `text`.
    pub reasoning: String,
    /// The log probabilities, if they were requested.
    pub logprobs: Option<Logprobs>,
    /// The tool calls that this token completes.
    pub tool_calls: Vec<ToolCall>,
    /// Whether the response has begun without any reasoning to separate. Every release parses that in the same way.
    pub has_skipped_reasoning: bool,
}

/// The log probabilities of a token and of its alternatives.
#[derive(Clone, Debug, PartialEq)]
pub struct Logprobs {
    /// The sampled token.
    pub chosen: LikelyToken,
    /// The likeliest tokens at this position, in descending order.
    pub likeliest: Vec<LikelyToken>,
}

/// A token with its probability.
#[derive(Clone, Debug, PartialEq)]
pub struct LikelyToken {
    /// The token ID.
    pub token: u32,
    /// The token's text when decoded alone.
    pub text: String,
    /// The token's bytes if they are not whole characters, and otherwise empty.
    pub bytes: Vec<u8>,
    /// Natural logarithm of its probability.
    pub logprob: f32,
}

/// The final result of a generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GenerationResult {
    /// Text that was held back.
    pub text: String,
    /// Reasoning that was held back.
    pub reasoning: String,
    /// The number of reasoning tokens, including the markers.
    pub reasoning_tokens: usize,
    /// The tool calls that the end of the output completes.
    pub tool_calls: Vec<ToolCall>,
    /// Why the generation ended.
    pub reason: FinishReason,
    /// The token counts.
    pub usage: Usage,
}

/// The token counts of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The tokens in the prompt.
    pub prompt_tokens: usize,
    /// The prompt tokens that were reused from an earlier request's KV cache.
    pub cached_tokens: usize,
    /// The tokens in the completion, including the one that ended it.
    pub completion_tokens: usize,
}

/// Merges a request's sampling options with the model's `defaults`, and validates the result.
pub(crate) fn sampling(options: Sampling, defaults: Sampling) -> Result<SamplerParams, Fault> {
    let neutral = SamplerParams::default();
    let sampling = SamplerParams {
        temperature: options.temperature.or(defaults.temperature).unwrap_or(neutral.temperature),
        top_k: options.top_k.or(defaults.top_k).unwrap_or(neutral.top_k),
        top_p: options.top_p.or(defaults.top_p).unwrap_or(neutral.top_p),
        min_p: options.min_p.or(defaults.min_p).unwrap_or(neutral.min_p),
        repetition_penalty: options
            .repetition_penalty
            .or(defaults.repetition_penalty)
            .unwrap_or(neutral.repetition_penalty),
    };
    let out_of_range =
        |name: &str, value: f32, range: &str| invalid(format!("{name} is {value}: it must be {range}"));
    let SamplerParams { temperature, top_p, min_p, repetition_penalty, .. } = sampling;
    if !(0.0..=100.0).contains(&temperature) {
        return Err(out_of_range("temperature", temperature, "from 0 to 100"));
    }
    if !(0.0..=1.0).contains(&top_p) {
        return Err(out_of_range("top_p", top_p, "from 0 to 1"));
    }
    if !(0.0..=1.0).contains(&min_p) {
        return Err(out_of_range("min_p", min_p, "from 0 to 1"));
    }
    if !(0.01..=100.0).contains(&repetition_penalty) {
        return Err(out_of_range("repetition_penalty", repetition_penalty, "from 0.01 to 100"));
    }
    Ok(sampling)
}

/// Validates the parts of a request that do not depend on the model.
///
/// # Errors
/// The request is invalid. The message is for the caller.
pub(crate) fn check(request: &GenerateRequest) -> Result<(), Fault> {
    if request.max_tokens == Some(0) {
        return Err(invalid("max_tokens is 0: set it to at least 1, or leave it out"));
    }
    if request.stop.len() > STOPS_MAX {
        return Err(invalid(format!(
            "there are {} stop sequences: at most {STOPS_MAX} are allowed",
            request.stop.len()
        )));
    }
    if let Some(stop) = request.stop.iter().find(|stop| stop.is_empty() || stop.len() > STOP_BYTES_MAX) {
        return Err(invalid(format!(
            "a stop sequence has {} bytes: it must have 1 to {STOP_BYTES_MAX}",
            stop.len()
        )));
    }
    if let Some(count) = request.logprobs.filter(|count| *count > LOGPROBS_MAX) {
        return Err(invalid(format!(
            "logprobs asks for {count} alternatives per token: at most {LOGPROBS_MAX} are allowed"
        )));
    }
    check_prompt(&request.prompt)
}

/// # Errors
/// The prompt is invalid. The message is for the caller.
pub(crate) fn check_prompt(prompt: &Prompt) -> Result<(), Fault> {
    let bytes = match prompt {
        Prompt::Text(text) => text.len(),
        Prompt::Tokens(tokens) => tokens.len(),
        Prompt::Document(document) => document.len(),
        Prompt::Chat { messages, tools, .. } => {
            if messages.is_empty() {
                return Err(invalid("there are no messages to answer"));
            }
            if let Some(message) = messages.iter().find(|message| !ROLES.contains(&message.role.as_str())) {
                let role: String = message.role.chars().take(64).collect();
                return Err(invalid(format!(
                    "{role:?} is not a message role: it must be one of {}",
                    ROLES.join(", ")
                )));
            }
            let tools = tools.as_ref().map_or(0, |tools| tools.get().len());
            messages.iter().map(|message| message.content.len()).fold(tools, usize::saturating_add)
        }
    };
    if bytes > PROMPT_BYTES_MAX {
        return Err(context_overflow(
            None,
            format!("the prompt has {bytes} bytes: at most {PROMPT_BYTES_MAX} are allowed"),
        ));
    }
    Ok(())
}

/// Returns the completion's token limit: at most `max_tokens`, and at most what remains of the context.
///
/// # Errors
/// The prompt is empty, or fills the context.
pub(crate) fn completion_tokens_max(
    prompt: usize,
    max_tokens: Option<usize>,
    cache: Capacity,
) -> Result<usize, Fault> {
    let context = cache.context;
    if prompt == 0 {
        return Err(invalid("the prompt is empty"));
    }
    let remaining = context.saturating_sub(prompt);
    if remaining == 0 {
        return Err(context_overflow(
            Some(context),
            format!("the prompt has {prompt} tokens, and the model's context ends at {context}: shorten it"),
        ));
    }
    // Most callers set no limit, and a model that repeats itself would otherwise take the whole KV cache.
    let half = cache.layout(cache.tokens / 2).slot_tokens;
    let default = half.saturating_sub(prompt).max(cache.usual().slot_tokens.div_ceil(2));
    Ok(max_tokens.unwrap_or(default).min(remaining))
}

pub(crate) fn invalid(text: impl Into<String>) -> Fault {
    Fault::new(FaultCode::InvalidParams, text)
}

/// The fault for a prompt that is too long. `context` is the limit, if that is one in tokens.
pub(crate) fn context_overflow(context: Option<usize>, text: String) -> Fault {
    let tokens = context.and_then(|tokens| u32::try_from(tokens).ok()?.try_into().ok());
    Fault::caused_by(FaultCause::ContextOverflow(tokens), text)
}

pub(crate) fn unreadable(error: &str) -> Fault {
    invalid(format!("the prompt cannot be read: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(request: &GenerateRequest) -> String {
        let fault = check(request).unwrap_err();
        assert_eq!(fault.code, FaultCode::InvalidParams);
        fault.message
    }

    #[test]
    fn an_invalid_request_is_rejected_with_a_reason() {
        let plain = || GenerateRequest { prompt: Prompt::Text("x".to_owned()), ..GenerateRequest::default() };
        assert!(check(&plain()).is_ok());
        assert!(rejection(&GenerateRequest { max_tokens: Some(0), ..plain() }).contains("max_tokens is 0"));
        let long = GenerateRequest { stop: vec!["x".repeat(10_000)], ..plain() };
        assert!(rejection(&long).contains("10000 bytes"));
        assert!(rejection(&GenerateRequest { stop: vec![String::new()], ..plain() }).contains("0 bytes"));
        assert!(rejection(&GenerateRequest { logprobs: Some(21), ..plain() }).contains("at most 20"));
        let chat = |messages| GenerateRequest {
            prompt: Prompt::Chat { messages, tools: None, template_options: TemplateOptions::new() },
            ..plain()
        };
        assert!(
            rejection(&chat(vec![ChatMessage::new("robot", "x")]))
                .contains("\"robot\" is not a message role")
        );
        assert!(rejection(&chat(Vec::new())).contains("no messages"));
    }

    #[test]
    fn a_completion_without_a_limit_leaves_room_in_the_cache() {
        let cache = Capacity::new(8, 32_000, 16_000);
        let tokens =
            [100, 1500, 9000, 15_900].map(|prompt| completion_tokens_max(prompt, None, cache).unwrap());
        assert_eq!(tokens, [7900, 6500, 1000, 100]);
        assert_eq!(completion_tokens_max(100, Some(15_900), cache), Ok(15_900));
    }

    #[test]
    fn max_tokens_is_clamped_to_the_context() {
        let cache = Capacity::new(8, 100, 800);
        let limits = [Some(5), Some(90), Some(91), Some(usize::MAX), None];
        assert_eq!(limits.map(|max| completion_tokens_max(10, max, cache).unwrap()), [5, 90, 90, 90, 90]);
        assert!(completion_tokens_max(100, Some(1), cache).unwrap_err().message.contains("shorten it"));
        assert!(completion_tokens_max(0, Some(1), cache).is_err());
    }

    #[test]
    fn sampling_options_default_to_the_model_s() {
        let defaults = Sampling {
            temperature: Some(0.6),
            top_k: Some(50),
            top_p: Some(0.9),
            repetition_penalty: Some(1.1),
            ..Sampling::default()
        };
        let models =
            SamplerParams { temperature: 0.6, top_k: 50, top_p: 0.9, min_p: 0.0, repetition_penalty: 1.1 };
        assert_eq!(sampling(Sampling::default(), defaults), Ok(models));
        let options = Sampling { temperature: Some(0.0), ..Sampling::default() };
        assert_eq!(sampling(options, defaults), Ok(SamplerParams { temperature: 0.0, ..models }));
        for wrong in [-1.0, f32::NAN, f32::INFINITY] {
            let options = Sampling { temperature: Some(wrong), ..Sampling::default() };
            assert!(sampling(options, defaults).is_err(), "{wrong}");
        }
    }
}
