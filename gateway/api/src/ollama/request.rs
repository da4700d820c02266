//! Decodes the requests of `/api/chat` and `/api/generate` into a prompt and its options. Pure.

use std::borrow::Cow;

use lineside_gateway_core::{
    errors::invalid,
    inference::{FIELDS_MAX, GenerationOptions, IgnoredFields, Prompt, Stops, check_fields, effort_of_word},
    json::{
        bounded::{List, Object},
        lenient,
    },
};
use lineside_wire::{Fault, TextModel};
use serde::Deserialize;
use serde_json::{
    json,
    value::{RawValue, to_raw_value},
};

use super::{
    CHAT_FIELDS, GENERATE_FIELDS, MESSAGE_FIELDS, OPTION_FIELDS, Text, context::Context, read,
    response::Form, schema,
};

/// The maximum number of messages in a conversation.
const MESSAGES_MAX: usize = 10_000;

/// A request of either route.
pub(super) struct Request<'a> {
    pub(super) common: Common<'a>,
    /// `None` in a request that only loads or unloads the model.
    input: Option<Input<'a>>,
    /// The conversation up to this prompt, unless it is `raw`.
    pub(super) context: Option<Context>,
    /// The fields of `options`, merged with the options at the top level.
    options: Vec<u8>,
    pub(super) ignored: IgnoredFields,
}

/// The fields that both routes have.
#[derive(Deserialize)]
pub(super) struct Common<'a> {
    #[serde(borrow)]
    pub(super) model: Cow<'a, str>,
    pub(super) stream: Option<bool>,
    #[serde(default, borrow)]
    options: Option<&'a RawValue>,
    /// `json`, or a schema.
    #[serde(default, borrow)]
    format: Option<&'a RawValue>,
    #[serde(default, borrow)]
    think: Option<&'a RawValue>,

    logprobs: Option<bool>,
    #[serde(default, deserialize_with = "lenient::whole")]
    top_logprobs: Option<u8>,
}

enum Input<'a> {
    Chat {
        messages: &'a RawValue,
        tools: Option<&'a RawValue>,
        truncates: bool,
    },
    /// A prompt, and its equivalent as messages unless it is `raw`.
    Generate {
        prompt: Box<RawValue>,
        messages: Option<Box<RawValue>>,
        has_system: bool,
        has_images: bool,
        truncates: bool,
    },
}

#[derive(Deserialize)]
struct ChatFields<'a> {
    #[serde(default, borrow)]
    messages: Option<&'a RawValue>,
    #[serde(default, borrow)]
    tools: Option<&'a RawValue>,
    truncate: Option<bool>,
}

#[derive(Deserialize)]
struct GenerateFields<'a> {
    #[serde(default, borrow)]
    prompt: Text<'a>,
    #[serde(default, borrow)]
    system: Text<'a>,
    raw: Option<bool>,
    images: Option<Vec<String>>,
    #[serde(default, borrow)]
    context: Option<&'a RawValue>,
    truncate: Option<bool>,
}

/// The `options` that [`Sampling`](lineside_wire::Sampling) does not cover.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Options {
    /// Zero or less means no limit.
    #[serde(deserialize_with = "lenient::whole")]
    num_predict: Option<i64>,
    #[serde(deserialize_with = "lenient::whole")]
    max_tokens: Option<i64>,
    repeat_penalty: Option<f32>,
    #[serde(deserialize_with = "lenient::whole")]
    repeat_last_n: Option<i64>,
    presence_penalty: Option<f32>,
    frequency_penalty: Option<f32>,
    stop: Option<Stops>,
}

impl<'a> Request<'a> {
    pub(super) fn read(body: &'a [u8], form: Form) -> Result<Self, Fault> {
        let mut common: Common<'_> = read(body)?;
        // PHP writes an empty map as an empty list.
        common.options.take_if(|options| serde_json::from_str::<[u8; 0]>(options.get()).is_ok());
        let nested = common.options.map_or("{}", RawValue::get).as_bytes();
        let mut ignored = check_fields(&[OPTION_FIELDS], nested)?;
        let own = if matches!(form, Form::Messages) { CHAT_FIELDS } else { GENERATE_FIELDS };
        ignored.extend(&check_fields(&[own, OPTION_FIELDS], body)?);
        let Object::<FIELDS_MAX>(mut options) = read(body)?;
        options.retain(|name, _| OPTION_FIELDS.iter().any(|field| field.name == name));
        options.extend(
            read::<Object<'_, FIELDS_MAX>>(nested)?.0.into_iter().filter(|(_, value)| value.get() != "null"),
        );
        let (input, context) = match form {
            Form::Messages => (chat_input(body)?, None),
            Form::Prompt => generate_input(body)?,
        };
        Ok(Self {
            common,
            input,
            context,
            options: serde_json::to_vec(&options).expect("it was JSON"),
            ignored,
        })
    }

    /// Returns the prompt, or `None` if the request has none.
    pub(super) fn prompt(&self, model: &TextModel) -> Option<Prompt<'_>> {
        Some(match self.input.as_ref()? {
            &Input::Chat { messages, tools, .. } => Prompt::Chat { messages, tools },
            Input::Generate { messages: Some(messages), has_images, .. } if model.chats || *has_images => {
                Prompt::Chat { messages, tools: None }
            }
            Input::Generate { prompt, .. } => Prompt::Text { prompt },
        })
    }

    /// Returns the options for this model. If it has a route, only the route's target knows whether it can reason.
    pub(super) fn options(&self, model: &TextModel, has_route: bool) -> Result<GenerationOptions, Fault> {
        let Common { format, logprobs, top_logprobs, .. } = self.common;
        let json = &self.options[..];
        let options: Options = read(json)?;
        if matches!(self.input, Some(Input::Generate { has_system: true, .. })) && !model.chats {
            let name = &self.common.model;
            return Err(invalid(format!(
                "system needs a chat template, and {name} has none: put it into `prompt`"
            )));
        }
        let reasoning_effort = self.reasoning_effort(model, has_route)?;
        Ok(GenerationOptions {
            max_tokens: options.num_predict.or(options.max_tokens).filter(|max| *max > 0),
            sampling: read(json)?,
            repeat_penalty: options.repeat_penalty,
            repeat_last_n: options.repeat_last_n,
            presence_penalty: options.presence_penalty,
            frequency_penalty: options.frequency_penalty,
            stop: options.stop,
            response_format: format.map(response_format).transpose()?,
            logprobs: (logprobs == Some(true)).then(|| top_logprobs.unwrap_or(0)),
            reasoning_effort,
            separates_reasoning: matches!(self.prompt(model), Some(Prompt::Chat { .. })),
            may_drop_tools: true,
            may_drop_messages: matches!(
                self.input,
                Some(Input::Chat { truncates: true, .. } | Input::Generate { truncates: true, .. })
            ),
            ..GenerationOptions::default()
        })
    }

    /// Translates `think`. As in Ollama, a model that can reason does so by default.
    fn reasoning_effort(&self, model: &TextModel, has_route: bool) -> Result<Option<String>, Fault> {
        let is_raw = matches!(self.prompt(model), Some(Prompt::Text { .. }));
        let effort = match self.common.think.map(RawValue::get) {
            None | Some("\"\"") => return Ok((model.reasons && !is_raw).then(|| "default".to_owned())),
            Some("false") => "none".to_owned(),
            Some("true") => "default".to_owned(),
            Some(level) => serde_json::from_str(level)
                .map(effort_of_word)
                .map_err(|_| invalid("think must be true, false, or a level such as \"low\" or \"high\""))?,
        };
        if effort == "none" {
            return Ok((!is_raw).then_some(effort));
        }
        if !model.reasons && !has_route {
            // Clients match this wording, and then retry without `think`.
            return Err(invalid(format!(
                "{} does not support thinking: leave out `think`",
                self.common.model
            )));
        }
        if is_raw {
            return Err(invalid("think needs the chat template: leave out `think` or `raw`"));
        }
        Ok(Some(effort))
    }
}

fn chat_input(body: &[u8]) -> Result<Option<Input<'_>>, Fault> {
    let ChatFields { messages, tools, truncate } = read(body)?;
    let Some(messages) = messages else { return Ok(None) };
    let list: List<&RawValue, MESSAGES_MAX> = read(messages.get().as_bytes())?;
    if list.0.len() > MESSAGES_MAX {
        return Err(invalid(format!("there are more than {MESSAGES_MAX} messages: leave out the oldest")));
    }
    for message in &list.0 {
        check_fields(&[MESSAGE_FIELDS], message.get().as_bytes())?;
    }
    let truncates = truncate != Some(false);
    Ok((!list.0.is_empty()).then_some(Input::Chat { messages, tools, truncates }))
}

fn generate_input(body: &[u8]) -> Result<(Option<Input<'_>>, Option<Context>), Fault> {
    let GenerateFields { prompt, system, raw, images, context, truncate } = read(body)?;
    let (prompt, images) = (prompt.unwrap_or_default(), images.unwrap_or_default());
    let (has_images, is_raw) = (!images.is_empty(), raw == Some(true));
    if prompt.is_empty() && !has_images {
        return Ok((None, None));
    }
    let system = system.filter(|system| !system.is_empty());
    let mut context = context.map(Context::decode).transpose()?.unwrap_or_default();
    let continues = !context.turns.is_empty();
    if is_raw && has_images {
        return Err(invalid("images need the chat template: leave out `images` or `raw`"));
    }
    if is_raw && system.is_some() {
        return Err(invalid("system needs the chat template: leave out `system` or `raw`"));
    }
    if is_raw && continues {
        return Err(invalid("context needs the chat template: leave out `context` or `raw`"));
    }
    context.system = system.map(Cow::into_owned).or(context.system);
    context.turns.push((prompt.into_owned(), String::new()));
    context.is_partial = has_images;
    let input = Input::Generate {
        prompt: raw_json(&json!(context.text())),
        messages: (!is_raw).then(|| raw_json(&context.messages(images))),
        has_system: context.system.is_some(),
        has_images,
        truncates: continues && truncate != Some(false),
    };
    Ok((Some(input), (!is_raw).then_some(context)))
}

/// Translates `format` into OpenAI's `response_format`.
fn response_format(format: &RawValue) -> Result<Box<RawValue>, Fault> {
    match format.get() {
        "\"\"" => Ok(raw_json(&json!({"type": "text"}))),
        "\"json\"" => Ok(raw_json(&json!({"type": "json_object"}))),
        schema if schema.starts_with('{') => {
            let schema = schema::closed(schema)?;
            Ok(raw_json(&json!({"type": "json_schema", "json_schema": {"schema": schema}})))
        }
        _ => Err(invalid("format must be \"json\" or a JSON schema")),
    }
}

fn raw_json(value: &serde_json::Value) -> Box<RawValue> {
    to_raw_value(value).expect("a value is JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(body: &str, reasons: bool, has_route: bool) -> Result<GenerationOptions, Fault> {
        let model = TextModel { chats: true, reasons, revision: 1, ..TextModel::default() };
        let body = format!(r#"{{"model": "talk", "prompt": "?" {body}}}"#);
        Request::read(body.as_bytes(), Form::Prompt)?.options(&model, has_route)
    }

    #[test]
    fn system_needs_a_chat_template() {
        let request =
            Request::read(br#"{"model": "base", "prompt": "?", "system": "!"}"#, Form::Prompt).unwrap();
        let fault = request.options(&TextModel::default(), false).unwrap_err();
        assert!(fault.message.starts_with("system needs a chat template"), "{fault}");
    }

    #[test]
    fn a_context_comes_before_the_prompt_with_or_without_a_chat_template() {
        let earlier = Context { turns: vec![("a".to_owned(), "b".to_owned())], ..Context::default() };
        let mut body = json!({"model": "talk", "prompt": "c", "context": earlier.encode()});
        let text = body.to_string();
        let request = Request::read(text.as_bytes(), Form::Prompt).unwrap();
        let Some(Prompt::Text { prompt }) = request.prompt(&TextModel::default()) else { panic!("no text") };
        assert_eq!(prompt.get(), r#""abc""#);
        let chats = TextModel { chats: true, ..TextModel::default() };
        let Some(Prompt::Chat { messages, .. }) = request.prompt(&chats) else { panic!("no chat") };
        let message = |role: &str, text: &str| json!({"role": role, "content": text});
        let expected = json!([message("user", "a"), message("assistant", "b"), message("user", "c")]);
        assert_eq!(messages.get(), expected.to_string());

        body["raw"] = true.into();
        let fault = Request::read(body.to_string().as_bytes(), Form::Prompt).err().unwrap();
        assert!(fault.message.starts_with("context needs"), "{fault}");
    }

    #[test]
    fn think_becomes_a_reasoning_effort() {
        for (think, reasons, has_route, effort) in [
            ("", true, false, Some("default")),
            ("", false, true, None),
            (r#", "raw": true"#, true, false, None),
            (r#", "think": true"#, false, true, Some("default")),
            (r#", "think": "low""#, true, false, Some("low")),
            (r#", "think": false"#, true, false, Some("none")),
            (r#", "think": false"#, false, true, Some("none")),
            (r#", "think": "off""#, false, false, Some("none")),
            (r#", "think": "true""#, true, false, Some("default")),
        ] {
            assert_eq!(
                options(think, reasons, has_route).unwrap().reasoning_effort.as_deref(),
                effort,
                "{think}"
            );
        }
        for (think, reasons) in [
            (r#", "think": true"#, false),
            (r#", "think": 1"#, true),
            (r#", "think": true, "raw": true"#, true),
        ] {
            assert!(options(think, reasons, false).unwrap_err().message.contains("think"), "{think}");
        }
    }
}
