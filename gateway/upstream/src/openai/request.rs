//! Encodes a generation as a request to `/chat/completions` or `/completions`. Pure.

use std::{borrow::Cow, collections::BTreeMap};

use lineside_wire::{GenerateParams, ModelVersion};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::value::{RawValue, to_raw_value};

use super::{
    JSON,
    completion::{Expected, Reasoning},
    images,
    tool_calls::{arguments_text, call_id},
};
use crate::{config::Protocol, error::FormatError, exchange::HttpCall};

/// `max_tokens` of a request without one, where the budget needs an upper bound. It is about two pages of text.
pub(super) const BUDGET_MAX_TOKENS: u32 = 1024;

/// Tokens that a chat template may add, such as its default system prompt. A message's JSON outweighs its marks.
const TEMPLATE_TOKENS: u64 = 1024;

/// Longest prompt document, as on a node. It is parsed on a network thread.
const PROMPT_BYTES_MAX: usize = 4 << 20;

/// What decides the encoding, beside the generation.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub protocol: Protocol,
    pub model: &'a str,
    pub limits_tokens: bool,
    /// Whether `max_tokens` is sent as `max_completion_tokens`.
    pub renames_max_tokens: bool,
    /// Whether the server rejects `chat_template_kwargs`, as OpenAI does, so that only the caller's own are sent.
    pub rejects_template_kwargs: bool,
}

/// The prompt document that nodes read.
#[derive(Deserialize, Serialize)]
struct Document<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    prompt: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    messages: Option<Vec<Message<'a>>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    tools: Option<Vec<&'a RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_choice: Option<Box<RawValue>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    response_format: Option<Format<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    chat_template_kwargs: Option<BTreeMap<String, Box<RawValue>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parallel_tool_calls: Option<bool>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    presence_penalty: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    frequency_penalty: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    repeat_last_n: Option<i64>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    logit_bias: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    continue_final_message: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    add_generation_prompt: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reasoning_effort: Option<String>,
    #[serde(skip_serializing)]
    reasoning_format: Option<String>,
    #[serde(skip_serializing)]
    may_drop: Option<Vec<String>>,
}

/// The fields of a message that a node reads.
#[derive(Deserialize, Serialize)]
struct Message<'a> {
    #[serde(borrow)]
    role: Cow<'a, str>,
    content: Option<Box<RawValue>>,
    /// Ollama's spelling of images, which becomes parts of the content.
    #[serde(skip_serializing)]
    images: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_calls: Option<Vec<Call>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_call_id: Option<String>,
    #[serde(skip_serializing)]
    tool_name: Option<String>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    reasoning_content: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing)]
    reasoning: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing)]
    thinking: Option<&'a RawValue>,
}

#[derive(Deserialize, Serialize)]
struct Call {
    id: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    function: Function,
}

#[derive(Deserialize, Serialize)]
struct Function {
    name: String,
    arguments: Option<Box<RawValue>>,
}

/// A tool, or a `tool_choice` that names one.
#[derive(Deserialize)]
struct NamedTool {
    function: Function,
}

#[derive(Deserialize, Serialize)]
struct Format<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    json_schema: Option<Schema<'a>>,
    /// As llama.cpp's clients write it.
    #[serde(borrow, skip_serializing)]
    schema: Option<&'a RawValue>,
    /// Of the type `choice`, which only Lineside has.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    choices: Option<&'a RawValue>,
}

#[derive(Default, Deserialize, Serialize)]
struct Schema<'a> {
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    strict: Option<bool>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    schema: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct Body<'a> {
    #[serde(flatten)]
    options: serde_json::Map<String, serde_json::Value>,
    #[serde(flatten)]
    document: &'a Document<'a>,
}

/// Returns the HTTP call and what to expect of its response, or what the protocol cannot carry.
pub(super) fn encode(
    params: &GenerateParams,
    prompt: &[u8],
    target: Target<'_>,
) -> Result<(HttpCall, Expected), FormatError> {
    if prompt.len() > PROMPT_BYTES_MAX {
        return Err(FormatError::Request(format!(
            "the prompt has {} bytes: at most {PROMPT_BYTES_MAX} are allowed",
            prompt.len()
        )));
    }
    let mut document: Document<'_> = serde_json::from_slice(prompt)
        .map_err(|error| FormatError::Request(format!("the prompt cannot be read: {error}")))?;
    let is_chat = document.messages.is_some();
    document.messages.iter_mut().for_each(|messages| complete_tool_messages(messages));
    for message in document.messages.iter_mut().flatten() {
        if let Some(images) = message.images.take().filter(|images| !images.is_empty()) {
            message.content = Some(
                images::content_with(message.content.as_deref(), &images)
                    .map_err(|error| FormatError::Request(error.to_owned()))?,
            );
        }
    }
    let expected = Expected {
        has_effort: document.reasoning_effort.is_some(),
        max_tokens: params.max_tokens.or(target.limits_tokens.then_some(BUDGET_MAX_TOKENS)),
        logprobs: params.logprobs,
        requires_tool_call: document
            .choose_tools(target.protocol)
            .map_err(|error| FormatError::Request(error.to_owned()))?,
        has_tools: document.tools.is_some(),
        is_single_call: document.parallel_tool_calls == Some(false),
        may_drop_tools: document.may_drop.iter().flatten().any(|what| what == "tools"),
        reasoning: match (document.complete_format(), document.reasoning_format.as_deref()) {
            (_, Some("separate")) => Reasoning::Separate,
            (true, _) => Reasoning::Omitted,
            (false, _) => Reasoning::InText,
        },
        has_empty_tokens: target.protocol == Protocol::Lineside,
    };
    check(params, &document, target).map_err(|error| FormatError::Request(error.to_owned()))?;
    document.translate_reasoning(target);
    // Alone it changes nothing, and OpenAI rejects it.
    document.repeat_last_n.take_if(|_| params.repetition_penalty.is_none());
    // A server without template options begins a new message anyway.
    document.add_generation_prompt.take_if(|adds| *adds && target.rejects_template_kwargs);
    if document.continue_final_message == Some(true) {
        // vLLM rejects it beside the default, which is true.
        document.add_generation_prompt.get_or_insert(false);
    }
    let options = options(params, expected.max_tokens, is_chat, target);
    let body = serde_json::to_vec(&Body { options, document: &document }).expect("it was JSON");
    // A token has at least one byte. Templates indent the JSON of tools, so that counts twice.
    let tool_bytes: usize = document.tools.iter().flatten().map(|tool| tool.get().len()).sum();
    let template = if is_chat { TEMPLATE_TOKENS } else { 0 };
    let tokens_max =
        (body.len() + tool_bytes) as u64 + template + u64::from(expected.max_tokens.unwrap_or(0));
    let path = if is_chat { "/v1/chat/completions" } else { "/v1/completions" };
    Ok((HttpCall { tokens_max, ..HttpCall::post(path, JSON, vec![body.into()]) }, expected))
}

fn check(params: &GenerateParams, document: &Document<'_>, target: Target<'_>) -> Result<(), &'static str> {
    let is_openai = target.protocol == Protocol::OpenAi;
    // A list of texts would start several completions on one reservation.
    let is_single = |prompt: &RawValue| {
        prompt.get().starts_with('"') || serde_json::from_str::<Vec<u32>>(prompt.get()).is_ok()
    };
    let floats = [params.temperature, params.top_p, params.min_p, params.repetition_penalty];
    let mut messages = document.messages.iter().flatten();
    Err(if target.protocol == Protocol::Oip {
        "the protocol oip has no generations: use the protocol openai or lineside"
    } else if params.version.is_some_and(|version| !is_openai || version != ModelVersion::ONLY) {
        "a generation at an upstream cannot name a version: leave it out"
    } else if params.max_tokens == Some(0) {
        "max_tokens is 0: set it to at least 1, or leave it out"
    } else if floats.iter().flatten().any(|number| !number.is_finite()) {
        "temperature, top_p, min_p and repetition_penalty must be finite"
    } else if params.begun.is_some() {
        "an upstream cannot resume a generation that a node has begun"
    } else if document.prompt.is_some() == document.messages.is_some() {
        "give a prompt or messages, and not both"
    } else if document.prompt.is_some_and(|prompt| !is_single(prompt)) {
        "prompt must be a string or a list of tokens"
    } else if document.tools.is_some() && !params.tool_calls {
        "an upstream cannot write tool calls as text: set tool_calls, or leave out tools"
    } else if is_openai && document.prompt.is_some() && document.response_format.is_some() {
        "OpenAI's protocol has response_format only for messages, not for a prompt"
    } else if is_openai && document.response_format.as_ref().is_some_and(|format| format.kind == "choice") {
        "OpenAI's protocol has no choice among texts: use a schema with enum"
    } else if document.logit_bias.is_some() && target.model != params.model.as_str() {
        // Another model's vocabulary has other words under the same ids, and nothing would show it.
        "logit_bias names token ids, so it is sent only to a target whose model has the name in the request"
    } else if target.limits_tokens && !messages.all(Message::is_text) {
        "tokens_per_day cannot be kept for a message with parts other than text"
    } else {
        return Ok(());
    })
}

/// The fields beside the prompt. Only what the caller set is sent: OpenAI rejects the extensions of other servers.
fn options(
    params: &GenerateParams,
    max_tokens: Option<u32>,
    is_chat: bool,
    target: Target<'_>,
) -> serde_json::Map<String, serde_json::Value> {
    use serde_json::{Value, json};

    // No `..`, so that a new field stops the compiler here. `asked_at` only keeps the date of a resumed generation.
    let GenerateParams {
        model: _,
        version: _,
        max_tokens: _,
        tool_calls: _,
        asked_at: _,
        begun: _,
        stop,
        temperature,
        top_k,
        top_p,
        min_p,
        repetition_penalty,
        seed,
        logprobs,
    } = params;
    // By way of its text, 0.7 does not become 0.699999988079071.
    let float = |number: &Option<f32>| {
        number.and_then(|number| number.to_string().parse::<f64>().ok()).map(Value::from)
    };
    let max_tokens_name = if target.renames_max_tokens { "max_completion_tokens" } else { "max_tokens" };
    let fields = [
        ("model", Some(json!(target.model))),
        ("stream", Some(json!(true))),
        ("stream_options", Some(json!({"include_usage": true}))),
        // Without the field, a completion of a prompt ends after 16 tokens.
        (max_tokens_name, max_tokens.map(Value::from).or((!is_chat).then_some(Value::Null))),
        ("stop", (!stop.is_empty()).then(|| json!(stop))),
        ("temperature", float(temperature)),
        ("top_k", top_k.map(Value::from)),
        ("top_p", float(top_p)),
        ("min_p", float(min_p)),
        // vLLM's name, and llama.cpp's. Each ignores the other, but to Lineside the second implies a window.
        ("repetition_penalty", float(repetition_penalty)),
        ("repeat_penalty", float(repetition_penalty).filter(|_| target.protocol != Protocol::Lineside)),
        ("seed", seed.map(|seed| json!(seed.cast_signed()))),
        // For a prompt, llama.cpp takes 0 as none at all. The decoder drops the extra alternative.
        ("logprobs", logprobs.map(|top| if is_chat { json!(true) } else { json!(top.max(1)) })),
        ("top_logprobs", logprobs.filter(|_| is_chat).map(Value::from)),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

impl Document<'_> {
    /// Leaves only the tools that may be called, and returns whether one must be.
    ///
    /// Ollama ignores `tool_choice`, and llama.cpp one that names a tool.
    fn choose_tools(&mut self, protocol: Protocol) -> Result<bool, &'static str> {
        let name = |json: &RawValue| {
            serde_json::from_str::<NamedTool>(json.get()).ok().map(|tool| tool.function.name)
        };
        let choice = self.tool_choice.as_deref().map_or("\"auto\"", RawValue::get);
        let is_required = !matches!(choice, "\"auto\"" | "\"none\"");
        if choice == "\"none\"" {
            self.tools = None;
        }
        if let Some(chosen) =
            self.tool_choice.as_deref().and_then(name).filter(|_| protocol == Protocol::OpenAi)
        {
            self.tools.iter_mut().for_each(|tools| tools.retain(|tool| name(tool).as_ref() == Some(&chosen)));
            self.tool_choice = Some(to_raw_value("required").expect("a text is JSON"));
        }
        // OpenAI rejects an empty list, and options about tools without any.
        if self.tools.as_ref().is_none_or(Vec::is_empty) {
            if is_required {
                return Err("tool_choice asks for a tool that is not among the request's tools");
            }
            (self.tools, self.tool_choice, self.parallel_tool_calls) = (None, None, None);
        }
        Ok(is_required)
    }

    /// Writes the effort, and earlier reasoning, under the names that servers read.
    fn translate_reasoning(&mut self, target: Target<'_>) {
        for message in self.messages.iter_mut().flatten() {
            let names = [message.reasoning_content, message.reasoning, message.thinking];
            let is_text = |text: &&RawValue| text.get().starts_with('"') && text.get() != "\"\"";
            message.reasoning_content = names.into_iter().flatten().find(is_text);
        }
        let Some(effort) = self.reasoning_effort.take() else { return };
        // OpenAI and Ollama read `reasoning_effort`; llama.cpp and vLLM pass only these variables to a template.
        if !target.rejects_template_kwargs {
            let kwargs = self.chat_template_kwargs.get_or_insert_default();
            let mut set = |name: &str, value: serde_json::Value| {
                kwargs
                    .entry(name.to_owned())
                    .or_insert_with(|| to_raw_value(&value).expect("a value is JSON"));
            };
            set("enable_thinking", (effort != "none").into());
            if !matches!(effort.as_str(), "none" | "default") {
                set("reasoning_effort", effort.as_str().into());
            }
        }
        self.reasoning_effort = (effort != "default").then_some(effort);
    }

    /// Writes `response_format` in OpenAI's form, whose schemas need a name, and returns whether there is one.
    fn complete_format(&mut self) -> bool {
        self.response_format.take_if(|format| format.kind == "text");
        let Some(format) = &mut self.response_format else { return false };
        if let Some(schema) = format.schema {
            format.json_schema.get_or_insert_default().schema.get_or_insert(schema);
        }
        if let Some(schema) = &mut format.json_schema {
            schema.name.get_or_insert_with(|| "response".to_owned());
            format.kind = "json_schema".into();
        }
        true
    }
}

/// Writes earlier tool calls and their results in OpenAI's form. Ollama's clients send no ids, and arguments as objects.
fn complete_tool_messages(messages: &mut [Message<'_>]) {
    let mut unanswered = Vec::new().into_iter();
    for message in messages {
        message.name = message.name.take().or(message.tool_name.take());
        message.tool_calls.take_if(|calls| calls.is_empty());
        if message.role == "tool" {
            // Results come in the order of the calls.
            message.tool_call_id = message.tool_call_id.take().or(unanswered.next());
        }
        let Some(calls) = &mut message.tool_calls else { continue };
        let ids = calls.iter_mut().enumerate().map(|(position, call)| {
            let arguments =
                call.function.arguments.as_deref().map_or_else(|| "{}".to_owned(), arguments_text);
            call.function.arguments = Some(to_raw_value(&arguments).expect("a text is JSON"));
            call.kind.get_or_insert_with(|| "function".to_owned());
            call.id.get_or_insert_with(|| call_id(position)).clone()
        });
        unanswered = ids.collect::<Vec<_>>().into_iter();
    }
}

impl Message<'_> {
    /// Whether its bytes bound its tokens, which those of an image's URL do not.
    fn is_text(&self) -> bool {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct TextPart {
            #[serde(rename = "type")]
            _kind: Option<IgnoredAny>,
            #[serde(rename = "text")]
            _text: IgnoredAny,
        }
        let content = self.content.as_deref().map_or("\"\"", RawValue::get);
        content.starts_with('"') || serde_json::from_str::<Vec<TextPart>>(content).is_ok()
    }
}
