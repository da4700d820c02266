//! Reads a request as a chat with its options. Pure.

use lineside_gateway_core::{
    errors::{excerpt, invalid},
    inference::{GenerationOptions, MESSAGES_FIELDS, Prompt, check_fields},
    json::{bounded::Named, lenient},
    turns::Turn,
};
use lineside_wire::Fault;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};

use super::{
    fields::{REASONING_FIELDS, RESPONSES_FIELDS, TEXT_FIELDS},
    history::{History, Lookup},
    input,
    json::{array, object, raw, string},
    tools::{self, ChatTools},
};

/// The maximum number of bytes in the fields that a response echoes, equal to the prompt limit. They are held until the
/// response ends.
const ECHO_BYTES_MAX: usize = 4 << 20;

/// A request to `/v1/responses`, translated into a chat.
pub struct ResponsesRequest {
    pub(super) options: GenerationOptions,
    pub(super) messages: Box<RawValue>,
    pub(super) tools: Option<Box<RawValue>>,
    /// The request's items and the earlier ones, without `instructions`, which apply to one response only.
    pub(super) conversation: Turn,
    pub(super) echo: Echo,
    is_stream: bool,
}

/// The fields of a request that its response echoes.
#[derive(Serialize)]
pub(super) struct Echo {
    instructions: Option<String>,
    max_output_tokens: Option<u64>,
    metadata: Box<RawValue>,
    parallel_tool_calls: bool,
    previous_response_id: Option<String>,
    reasoning: Value,
    pub(super) store: bool,
    temperature: Option<f32>,
    text: Box<RawValue>,
    tool_choice: Box<RawValue>,
    tools: Box<RawValue>,
    top_logprobs: u8,
    top_p: Option<f32>,
    truncation: Truncation,
}

/// The fields that [`GenerationOptions`] does not read, or not in this API's form.
#[derive(Deserialize)]
struct Fields<'a> {
    #[serde(borrow)]
    include: Option<&'a RawValue>,
    #[serde(borrow)]
    input: Option<&'a RawValue>,
    instructions: Option<String>,
    #[serde(default, deserialize_with = "lenient::whole")]
    max_output_tokens: Option<u64>,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
    previous_response_id: Option<String>,
    #[serde(borrow)]
    reasoning: Option<&'a RawValue>,
    store: Option<bool>,
    stream: Option<bool>,
    #[serde(borrow)]
    text: Option<&'a RawValue>,
    #[serde(borrow)]
    tool_choice: Option<&'a RawValue>,
    #[serde(borrow)]
    tools: Option<&'a RawValue>,
    truncation: Option<Truncation>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum Truncation {
    Auto,
    #[default]
    Disabled,
}

#[derive(Deserialize)]
struct Text<'a> {
    #[serde(borrow)]
    format: Option<&'a RawValue>,
}

/// `text.format`. It serializes as the `json_schema` of a chat's `response_format`.
#[derive(Deserialize, Serialize)]
struct Format<'a> {
    #[serde(rename = "type", skip_serializing)]
    kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
    #[serde(borrow)]
    schema: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    strict: Option<bool>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "json_schema")]
struct SchemaFormat<'a> {
    json_schema: Format<'a>,
}

/// Returns the model that a body names.
pub(super) fn model(body: &[u8]) -> Result<Option<String>, Fault> {
    #[derive(Deserialize)]
    struct Head {
        model: Option<String>,
    }
    let Named(Head { model }) = serde_json::from_slice(body).map_err(|error| malformed(&error))?;
    Ok(model)
}

impl ResponsesRequest {
    /// Parses a body as if no conversation were stored.
    ///
    /// # Errors
    /// The body is malformed, or uses an unsupported feature.
    pub fn parse(body: &[u8]) -> Result<Self, Fault> {
        Self::read(body, &|_| None)
    }

    pub(super) fn read(body: &[u8], lookup: Lookup<'_>) -> Result<Self, Fault> {
        let mut options = GenerationOptions::read(&[RESPONSES_FIELDS, MESSAGES_FIELDS], body, true)?;
        let fields: Fields<'_> = serde_json::from_slice(body).map_err(|error| malformed(&error))?;
        // Statically typed clients send an empty string for no id.
        let previous = fields.previous_response_id.as_deref().filter(|id| !id.is_empty());
        let History { conversation, earlier, .. } = History::resolve(previous, fields.input, lookup)?;
        let messages = input::messages(fields.instructions.as_deref(), &conversation.items, earlier)?;
        let ChatTools { tools, choice } = tools::translate(fields.tools, fields.tool_choice)?;
        options.tool_choice = choice;
        fields.apply(&mut options)?;
        let is_stream = fields.stream == Some(true);
        let echo = fields.into_echo(&options)?;
        Ok(Self { options, messages, tools, conversation, echo, is_stream })
    }

    pub(super) fn prompt(&self) -> Prompt<'_> {
        Prompt::Chat { messages: &self.messages, tools: self.tools.as_deref() }
    }

    /// Frees the prompt. Returns the echoed fields, whether the response is streamed, and the conversation.
    pub(super) fn into_parts(self) -> (Echo, bool, Turn) {
        (self.echo, self.is_stream, self.conversation)
    }
}

impl Fields<'_> {
    fn apply(&self, options: &mut GenerationOptions) -> Result<(), Fault> {
        match self.max_output_tokens {
            Some(0) => return Err(invalid("max_output_tokens is 0: set it to at least 1, or leave it out")),
            Some(tokens) => options.max_completion_tokens = Some(i64::try_from(tokens).unwrap_or(i64::MAX)),
            None => {}
        }
        if let Some(reasoning) = self.reasoning {
            check_fields(&[REASONING_FIELDS], reasoning.get().as_bytes())?;
        }
        if let Some(text) = self.text {
            let Text { format } = object(text, "text")?;
            check_fields(&[TEXT_FIELDS], text.get().as_bytes())?;
            if let Some(format) = format {
                options.response_format = Some(response_format(format)?);
            }
        }
        // The other values of `include` concern hosted tools, images and encrypted reasoning, which no response has.
        let include =
            self.include.map_or(Ok(Vec::new()), |json| array(json, "include", "an array of strings"))?;
        let has_logprobs =
            include.into_iter().filter_map(string).any(|name| name == "message.output_text.logprobs");
        let top = options.top_logprobs.take().unwrap_or(0);
        options.logprobs = (has_logprobs || top > 0).then_some(top);
        // In this API earlier output is complete, and never a prefill.
        if options.continue_final_message != Some(true) {
            options.add_generation_prompt.get_or_insert(true);
        }
        options.may_drop_tools = true;
        options.may_drop_messages = self.truncation == Some(Truncation::Auto);
        Ok(())
    }

    fn into_echo(self, options: &GenerationOptions) -> Result<Echo, Fault> {
        if self.metadata.is_some_and(|metadata| !metadata.get().starts_with('{')) {
            return Err(invalid("metadata must be an object of strings"));
        }
        let repeated = [self.metadata, self.text, self.tool_choice, self.tools];
        let bytes: usize = repeated.into_iter().flatten().map(|json| json.get().len()).sum();
        if bytes > ECHO_BYTES_MAX {
            return Err(invalid(format!(
                "metadata, text, tool_choice and tools have {bytes} bytes together: send at most {ECHO_BYTES_MAX}"
            )));
        }
        let or = |json: Option<&RawValue>, default| json.map_or_else(|| raw(&default), RawValue::to_owned);
        // Other servers' reasoning switches map to the level `default`, which OpenAI does not have.
        let effort = options.reasoning_effort.as_deref().filter(|effort| *effort != "default");
        Ok(Echo {
            instructions: self.instructions,
            max_output_tokens: self.max_output_tokens,
            metadata: or(self.metadata, json!({})),
            parallel_tool_calls: options.parallel_tool_calls != Some(false),
            previous_response_id: self.previous_response_id,
            reasoning: json!({"effort": effort, "summary": null}),
            store: self.store != Some(false),
            temperature: options.sampling.temperature,
            text: or(self.text, json!({"format": {"type": "text"}})),
            tool_choice: or(self.tool_choice, json!("auto")),
            tools: or(self.tools, json!([])),
            top_logprobs: options.logprobs.unwrap_or(0),
            top_p: options.sampling.top_p,
            truncation: self.truncation.unwrap_or_default(),
        })
    }
}

/// Translates `text.format` into a chat's `response_format`.
fn response_format(json: &RawValue) -> Result<Box<RawValue>, Fault> {
    let format: Format<'_> = object(json, "text.format")?;
    match (format.kind.as_str(), format.schema) {
        ("text" | "json_object", _) => Ok(json.to_owned()),
        ("json_schema", Some(_)) => Ok(raw(&SchemaFormat { json_schema: format })),
        ("json_schema", None) => {
            Err(invalid("text.format.schema is missing: in this API it belongs next to type"))
        }
        (kind, _) => Err(invalid(format!(
            "text.format has the type {:?}: it must be text, json_object or json_schema",
            excerpt(kind)
        ))),
    }
}

fn malformed(error: &serde_json::Error) -> Fault {
    invalid(format!("invalid request body: {error}"))
}
