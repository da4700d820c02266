//! Renders a conversation with the model's chat template. This is the only module that uses `minijinja`.
//!
//! Templates are written for Python's Jinja2 as `transformers` configures it, so `minijinja` is configured to match.
//! `corpus.json` has Jinja2's prompts, which the tests compare with. Some templates on which Jinja2 fails work here,
//! such as a loop over `none`.

mod dates;
mod json;
mod methods;
mod output;
mod python;

use std::{borrow::Cow, io};

use lineside_node_repository::{LoadError, clipped};
use lineside_node_runtime::backend::guarded;
use minijinja::{
    Environment, Error, ErrorKind, UndefinedBehavior, Value, syntax::SyntaxConfig, value::Serde,
};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    reasoning::ReasoningSyntax,
    request::{ChatMessage, Ending, PROMPT_BYTES_MAX, TemplateOptions},
    tools::{ToolSupport, ToolSyntax, for_template, id_for_template},
};
use output::BoundedOutput;

/// The longest error message that is passed on, in characters.
const MESSAGE_CHARS_MAX: usize = 500;

/// Work that one rendering may do: a unit is one instruction, or 64 bytes that are read or allocated. Enough for tens of
/// thousands of messages, and for a thousand where a template compares each with all others; under a second of CPU.
const FUEL_MAX: u64 = 8_000_000;

const NAME: &str = "chat_template";

/// Appended to the message that is to be continued, to find its end in the prompt. The same text as in `transformers`,
/// whose last space shows whether the template trims.
const CONTINUE_TAG: &str = "CONTINUE_FINAL_MESSAGE_TAG ";

/// A model's chat template.
#[derive(Debug)]
pub(crate) struct ChatTemplate {
    default: Variant,
    /// The template named `tool_use`, for requests with tools.
    tool_use: Option<Variant>,
    special_tokens: SpecialTokens,
}

/// One compiled template, and what its source shows.
#[derive(Debug)]
struct Variant {
    environment: Environment<'static>,
    /// Whether the template knows the role `developer`.
    has_developer: bool,
    /// Whether the template rejects a message that has calls, content and `thinking`, as gpt-oss's does.
    rejects_thinking_with_content: bool,
    tools: ToolSupport,
    reasoning_syntax: Option<ReasoningSyntax>,
}

/// A conversation to be rendered.
pub(crate) struct Chat<'a> {
    pub(crate) messages: &'a [ChatMessage],
    /// A JSON list.
    pub(crate) tools: Option<&'a RawValue>,
    pub(crate) options: &'a TemplateOptions,
    pub(crate) ending: Ending,
    /// Seconds since 1970, for templates that include the date.
    pub(crate) now: u64,
}

/// The texts of the model's special tokens, for those that it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct SpecialTokens {
    #[serde(rename = "bos_token", skip_serializing_if = "Option::is_none")]
    pub(crate) bos: Option<String>,
    #[serde(rename = "eos_token", skip_serializing_if = "Option::is_none")]
    pub(crate) eos: Option<String>,
    #[serde(rename = "pad_token", skip_serializing_if = "Option::is_none")]
    pub(crate) pad: Option<String>,
    #[serde(rename = "unk_token", skip_serializing_if = "Option::is_none")]
    pub(crate) unk: Option<String>,
}

/// Why a conversation cannot be rendered. The message is for the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TemplateError {
    /// The template rejected the conversation, with its own message.
    #[error("the model's chat template rejects these messages: {0}")]
    Refused(String),
    /// The template failed.
    #[error("the model's chat template fails on these messages: {0}")]
    Failed(String),
    /// The prompt, or a string on the way to it, exceeds [`PROMPT_BYTES_MAX`].
    #[error(
        "the model's chat template expands these messages and tools to more than {PROMPT_BYTES_MAX} bytes: shorten them"
    )]
    TooLong,
    /// The template used up [`FUEL_MAX`].
    #[error(
        "the model's chat template takes too many steps for these messages and tools: send fewer or shorter ones"
    )]
    TooManySteps,
    /// The template drops or rewrites the last message.
    #[error(
        "the last message cannot be continued, because the model's chat template does not write it as it is: \
         change it, or leave out continue_final_message"
    )]
    NotContinuable,
    /// The caller disconnected or timed out.
    #[error("the request was cancelled while its chat template ran")]
    Cancelled,
}

impl ChatTemplate {
    /// # Errors
    /// The template is not valid Jinja. The message gives the location and the reason.
    pub(crate) fn new(source: &str, special_tokens: SpecialTokens) -> Result<Self, LoadError> {
        let mut template = Self { default: Variant::new(source)?, tool_use: None, special_tokens };
        let (options, ending) = (&TemplateOptions::new(), Ending::GenerationPrompt);
        template.default.tools = ToolSupport::probe(source, |messages, tools| {
            template.render(&Chat { messages, tools, options, ending, now: 0 }, &|| false).ok()
        });
        Ok(template)
    }

    /// Adds the template for requests with tools.
    ///
    /// # Errors
    /// Same as [`Self::new`].
    pub(crate) fn set_tool_use(&mut self, source: &str) -> Result<(), LoadError> {
        self.tool_use = Some(Self::new(source, self.special_tokens.clone())?.default);
        Ok(())
    }

    /// Returns whether the template shows tools to the model at all.
    pub(crate) fn takes_tools(&self) -> bool {
        self.for_tools().tools.takes_tools
    }

    /// Returns the model's tool call format, or `None` if it has none or an unsupported one.
    pub(crate) fn tool_syntax(&self) -> Option<ToolSyntax> {
        self.for_tools().tools.syntax
    }

    /// Returns the markers of the model's reasoning, or `None` if its templates mention none.
    pub(crate) fn reasoning_syntax(&self) -> Option<ReasoningSyntax> {
        self.default.reasoning_syntax.or(self.for_tools().reasoning_syntax)
    }

    /// Renders the prompt, which ends where the response begins. `is_cancelled` is checked at every write. A template
    /// that writes nothing stops when its fuel runs out.
    ///
    /// # Errors
    /// See [`TemplateError`].
    pub(crate) fn render(
        &self,
        chat: &Chat<'_>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<String, TemplateError> {
        let failed = |text: &str| TemplateError::Failed(clipped(text, MESSAGE_CHARS_MAX));
        let tools =
            chat.tools.map(parse_json).transpose().map_err(|text| failed(&text))?.filter(Value::is_true);
        let variant = if tools.is_some() { self.for_tools() } else { &self.default };
        let messages = chat.messages.iter().map(|message| variant.message(message));
        let mut messages = messages.collect::<Result<Vec<_>, _>>().map_err(|text| failed(&text))?;
        let is_continued = matches!(chat.ending, Ending::ContinueFinalMessage);
        if is_continued {
            messages.last_mut().ok_or(TemplateError::NotContinuable)?.content.to_mut().push_str(CONTINUE_TAG);
        }
        let now = chat.now;
        let context = Value::from(Serde(&Context {
            special_tokens: &self.special_tokens,
            documents: None,
            options: chat.options,
            messages,
            tools,
            add_generation_prompt: matches!(chat.ending, Ending::GenerationPrompt),
            strftime_now: Value::from_function(move |format: String| dates::strftime(&format, now)),
        }));
        let template = variant.environment.get_template(NAME).map_err(|error| failed(&with_line(&error)))?;
        let mut output = BoundedOutput::new(is_cancelled);
        guarded(|| template.render_captured_to(context, &mut output).map(drop))
            .map_err(|panic| failed(&panic.to_string()))?
            .map_err(|error| known_cause(&error).unwrap_or_else(|| failed(&with_line(&error))))?;
        let prompt = output.into_string();
        match chat.messages.last().filter(|_| is_continued) {
            Some(last) => up_to_tag(&prompt, &last.content).ok_or(TemplateError::NotContinuable),
            None => Ok(prompt),
        }
    }

    fn for_tools(&self) -> &Variant {
        self.tool_use.as_ref().unwrap_or(&self.default)
    }
}

impl Variant {
    fn new(source: &str) -> Result<Self, LoadError> {
        let mut environment = Environment::new();
        let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build();
        environment.set_syntax(syntax.map_err(LoadError::files)?);
        environment.set_undefined_behavior(UndefinedBehavior::Lenient);
        environment.set_fuel(Some(FUEL_MAX));
        environment.set_unknown_method_callback(methods::call);
        python::install(&mut environment);
        environment.add_filter("tojson", json::to_json);
        environment.add_function("raise_exception", raise_exception);
        // Jinja2 reads every line ending as `\n`, also within a string.
        let normalized = source.replace("\r\n", "\n").replace('\r', "\n");
        environment
            .add_template_owned(NAME, without_generation(&normalized))
            .map_err(|error| LoadError::Files(clipped(&with_line(&error), MESSAGE_CHARS_MAX)))?;
        Ok(Self {
            environment,
            has_developer: source.contains("developer"),
            rejects_thinking_with_content: source.contains("both content and thinking"),
            tools: ToolSupport::default(),
            reasoning_syntax: ReasoningSyntax::of(source),
        })
    }

    fn message<'a>(&self, message: &'a ChatMessage) -> Result<Message<'a>, String> {
        let role = match message.role.as_str() {
            "developer" if !self.has_developer => "system",
            role => role,
        };
        let tool_calls = message.tool_calls.as_deref().map(|json| for_template(json, self.tools.syntax));
        let tool_calls = tool_calls
            .transpose()
            .map_err(|error| error.message)?
            .flatten()
            .map(|calls| Value::from(Serde(&calls)));
        let reasoning = message.reasoning.as_deref();
        let is_rejected =
            self.rejects_thinking_with_content && tool_calls.is_some() && !message.content.is_empty();
        Ok(Message {
            role,
            content: Cow::Borrowed(&message.content),
            name: message.name.as_deref(),
            tool_calls,
            tool_call_id: message.tool_call_id.as_deref().map(|id| id_for_template(id, self.tools.syntax)),
            reasoning_content: reasoning,
            reasoning,
            thinking: reasoning.filter(|_| !is_rejected),
        })
    }
}

/// The variables of a template. Of two with the same name, the later one wins.
#[derive(Serialize)]
struct Context<'a> {
    #[serde(flatten)]
    special_tokens: &'a SpecialTokens,
    documents: Option<Value>,
    /// The caller's variables.
    #[serde(flatten)]
    options: &'a TemplateOptions,
    messages: Vec<Message<'a>>,
    tools: Option<Value>,
    add_generation_prompt: bool,
    strftime_now: Value,
}

/// A message as templates see it. Absent fields are omitted, since templates test for their presence.
#[derive(Serialize)]
struct Message<'a> {
    role: &'a str,
    /// Empty for `null`, as in llama.cpp: many templates add it to a string.
    content: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_calls: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_call_id: Option<String>,
    /// Earlier reasoning, under each of the three names that templates read.
    #[serde(skip_serializing_if = "Option::is_none")]
    reasoning_content: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reasoning: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    thinking: Option<&'a str>,
}

/// Returns the prompt up to the end of the last message, which has this `content` and then [`CONTINUE_TAG`].
fn up_to_tag(prompt: &str, content: &str) -> Option<String> {
    let (head, tail) = prompt.rsplit_once(CONTINUE_TAG.trim_end())?;
    // A template that trims the tag would have trimmed the message.
    let head = if tail.starts_with(' ') { head } else { head.trim_end_matches(methods::is_space) };
    prompt.contains(content.trim_matches(methods::is_space)).then(|| head.to_owned())
}

/// Parses the caller's JSON, and preserves its key order.
fn parse_json(json: &RawValue) -> Result<Value, String> {
    serde_json::from_str(json.get()).map_err(|error| error.to_string())
}

/// Implements `raise_exception`, with which a template rejects messages.
fn raise_exception(message: String) -> Result<Value, Error> {
    Err(Error::new(ErrorKind::InvalidOperation, "refused").with_source(Rejection(message)))
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Rejection(String);

/// Finds the template's own rejection, or the limit that stopped it, among the causes of an error.
fn known_cause(error: &Error) -> Option<TemplateError> {
    let mut source: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = source {
        if let Some(Rejection(message)) = error.downcast_ref() {
            return Some(TemplateError::Refused(clipped(message, MESSAGE_CHARS_MAX)));
        }
        if error.downcast_ref::<Error>().is_some_and(|error| error.kind() == ErrorKind::OutOfFuel) {
            return Some(TemplateError::TooManySteps);
        }
        let of_output = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        if let Some(limit) = of_output.and_then(|inner| inner.downcast_ref::<TemplateError>()) {
            return Some(limit.clone());
        }
        source = error.source();
    }
    None
}

fn with_line(error: &Error) -> String {
    match error.line() {
        Some(line) => format!("{error} (line {line})"),
        None => error.to_string(),
    }
}

/// Neutralises `{% generation %}` blocks, which mark responses for training. They change no text, and `minijinja` does
/// not support them.
fn without_generation(source: &str) -> String {
    let mut replaced = String::with_capacity(source.len());
    let mut rest = source;
    while let Some((before, from_tag)) = rest.split_once("{%") {
        let Some((tag, after)) = from_tag.split_once("%}") else { break };
        let word =
            tag.trim_matches(|character: char| character.is_whitespace() || matches!(character, '-' | '+'));
        let tag = match word {
            "generation" => tag.replace("generation", "if true"),
            "endgeneration" => tag.replace("endgeneration", "endif"),
            _ => tag.to_owned(),
        };
        replaced.extend([before, "{%", &tag, "%}"]);
        rest = after;
    }
    replaced + rest
}

#[cfg(test)]
mod tests;
