//! Requests to `/v1/chat/completions` and `/v1/completions`. Pure.

use std::borrow::Cow;

use lineside_gateway_core::{
    errors::invalid,
    inference::{GenerationOptions, MESSAGES_FIELDS, PROMPT_FIELDS, Prompt},
    json::{bounded::List, lenient::whole},
};
use lineside_wire::Fault;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{CHAT_FIELDS, COMPLETION_FIELDS, functions, response::Form};

/// The maximum number of prompts in one request.
const PROMPTS_MAX: usize = 16;

/// A decoded request: its prompts and generation options.
pub struct CompletionRequest<'a> {
    pub(super) form: Form,
    pub(crate) options: GenerationOptions,
    /// The number of choices for each prompt.
    pub(super) choices: u32,
    input: Input<'a>,
}

enum Input<'a> {
    Chat { messages: Cow<'a, RawValue>, tools: Option<Cow<'a, RawValue>> },
    Prompts(Vec<&'a RawValue>),
}

#[derive(Deserialize)]
struct ChatFields<'a> {
    #[serde(borrow)]
    messages: &'a RawValue,
    #[serde(borrow)]
    tools: Option<&'a RawValue>,
    #[serde(borrow)]
    functions: Option<&'a RawValue>,
    #[serde(borrow)]
    function_call: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct TextFields<'a> {
    #[serde(borrow)]
    prompt: &'a RawValue,
}

impl<'a> CompletionRequest<'a> {
    /// Reads a body of `/v1/chat/completions`.
    ///
    /// # Errors
    /// A field is invalid or rejected.
    pub fn chat(body: &'a [u8]) -> Result<Self, Fault> {
        let ChatFields { messages, tools, functions, function_call } = read(body)?;
        let mut options = GenerationOptions::read(&[CHAT_FIELDS, MESSAGES_FIELDS], body, true)?;
        options.may_drop_tools = true;
        options.tool_choice = options.tool_choice.or_else(|| function_call.map(functions::tool_choice));
        let (form, tools) = match functions.map(functions::tools).transpose()?.flatten() {
            None => (Form::Chat, tools.map(Cow::Borrowed)),
            Some(_) if tools.is_some_and(|tools| tools.get().contains('{')) => {
                return Err(invalid("the request has both tools and functions: send only tools"));
            }
            Some(tools) => {
                // The response can hold only one `function_call`.
                options.parallel_tool_calls = Some(false);
                (Form::Functions, Some(Cow::Owned(tools)))
            }
        };
        Self::new(form, options, Input::Chat { messages: functions::messages(messages)?, tools })
    }

    /// Reads a body of `/v1/completions`.
    ///
    /// # Errors
    /// A field is invalid or rejected.
    pub fn text(body: &'a [u8]) -> Result<Self, Fault> {
        let TextFields { prompt } = read(body)?;
        let options = GenerationOptions::read(&[COMPLETION_FIELDS, PROMPT_FIELDS], body, false)?;
        Self::new(Form::Text, options, Input::Prompts(prompts(prompt)?))
    }

    fn new(form: Form, mut options: GenerationOptions, input: Input<'a>) -> Result<Self, Fault> {
        options.logprobs = logprobs(form, &mut options)?;
        Ok(Self { form, choices: options.take_answers()?, options, input })
    }

    pub(crate) fn prompts(&self) -> Vec<Prompt<'_>> {
        match &self.input {
            Input::Chat { messages, tools } => vec![Prompt::Chat { messages, tools: tools.as_deref() }],
            Input::Prompts(prompts) => prompts.iter().map(|prompt| Prompt::Text { prompt }).collect(),
        }
    }
}

pub(super) fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Fault> {
    serde_json::from_slice(body).map_err(|error| invalid(format!("invalid request body: {error}")))
}

/// Returns how many alternatives to report for each token. `logprobs` is a boolean in a chat, and a number in a
/// completion.
fn logprobs(form: Form, options: &mut GenerationOptions) -> Result<Option<u8>, Fault> {
    let (wanted, top) = (options.asks_logprobs.take(), options.top_logprobs.take());
    match (form, wanted.as_deref().map(RawValue::get)) {
        (_, None | Some("false")) => match top {
            Some(1..) => Err(invalid("top_logprobs needs logprobs: true")),
            Some(0) | None => Ok(None),
        },
        (Form::Text, Some(number)) => whole(&mut serde_json::Deserializer::from_str(number))
            .map_err(|_| invalid("logprobs must be a whole number, at most 20")),
        (_, Some("true")) => Ok(Some(top.unwrap_or_default())),
        (_, Some(_)) => Err(invalid("logprobs must be true or false; top_logprobs says how many")),
    }
}

/// Splits `prompt`, which is one prompt or a list of prompts. Each is a string or a list of tokens.
fn prompts(json: &RawValue) -> Result<Vec<&RawValue>, Fault> {
    let inner = json.get().strip_prefix('[').map(str::trim_start);
    if !inner.is_some_and(|inner| inner.starts_with(['"', '['])) {
        return Ok(vec![json]);
    }
    let List::<_, PROMPTS_MAX>(prompts) = read(json.get().as_bytes())?;
    if prompts.len() > PROMPTS_MAX {
        return Err(invalid(format!("there are more than {PROMPTS_MAX} prompts: send several requests")));
    }
    Ok(prompts)
}
