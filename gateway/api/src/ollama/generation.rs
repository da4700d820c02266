//! `POST /api/chat` and `/api/generate`: messages or a prompt in, a text out, token by token unless that is not wanted.

use std::{borrow::Cow, sync::Arc};

use futures_util::stream;
use http::StatusCode;
use lineside_gateway_core::{
    bounded::List,
    errors::{Rejection, invalid},
    inference::{Generation, GenerationOptions, GenerationRequest, Prompt, Stops},
    request_context::RequestContext,
    response::HttpResponse,
    shared::Shared,
};
use lineside_wire::{Fault, GeneratedEnd, GeneratedItem, ToolCall};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{
    json,
    value::{RawValue, to_raw_value},
};
use tokio::time::Instant;

use super::{
    Text, named, read,
    response::{End, Failure, Form, Part},
};

/// Most messages of a conversation.
const MESSAGES_MAX: usize = 10_000;

/// What both requests have.
#[derive(Deserialize)]
struct Common<'a> {
    #[serde(borrow)]
    model: Cow<'a, str>,
    stream: Option<bool>,
    #[serde(default, borrow)]
    options: Option<&'a RawValue>,
    /// `json`, or a schema.
    #[serde(default, borrow)]
    format: Option<&'a RawValue>,
    #[serde(default, borrow)]
    think: Option<&'a RawValue>,
    local_only: Option<bool>,
}

/// The `options` beside those of [`Sampling`](lineside_wire::Sampling). Any others are about Ollama's engine, and ignored.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Options {
    /// Zero and less is "as many as there is room for".
    num_predict: Option<i64>,
    repeat_penalty: Option<f32>,
    presence_penalty: Option<f32>,
    frequency_penalty: Option<f32>,

    stop: Option<Stops>,
    local_only: Option<bool>,
}

#[derive(Deserialize)]
struct ChatRequest<'a> {
    #[serde(default, borrow)]
    messages: Option<&'a RawValue>,
    #[serde(default, borrow)]
    tools: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct GenerateRequest<'a> {
    #[serde(default, borrow)]
    prompt: Text<'a>,
    #[serde(default, borrow)]
    system: Text<'a>,
    /// Without the model's chat template.
    raw: Option<bool>,
    #[serde(default, borrow)]
    suffix: Text<'a>,
    #[serde(default, borrow)]
    template: Text<'a>,
    images: Option<Vec<IgnoredAny>>,
    context: Option<Vec<IgnoredAny>>,
}

/// What is looked at of a message; the node reads the rest.
#[derive(Deserialize)]
struct Message {
    images: Option<Vec<IgnoredAny>>,
}

fn generation_options(json: Option<&RawValue>) -> Result<GenerationOptions, Fault> {
    let json = json.map_or("{}", RawValue::get).as_bytes();
    let Options { num_predict, repeat_penalty, presence_penalty, frequency_penalty, stop, local_only } =
        read(json)?;
    Ok(GenerationOptions {
        max_tokens: num_predict.filter(|max| *max > 0),
        sampling: read(json)?,
        repeat_penalty,
        presence_penalty,
        frequency_penalty,
        stop,
        local_only,
        ..GenerationOptions::default()
    })
}

pub(super) async fn chat(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let (body, _room) = ctx.json().await?;
    let ChatRequest { messages, tools } = read(&body)?;
    let messages = messages.filter(|messages| !is_empty(messages));
    if let Some(messages) = messages {
        let messages: List<Message, MESSAGES_MAX> = read(messages.get().as_bytes())?;
        if messages.0.iter().any(|message| message.images.as_ref().is_some_and(|images| !images.is_empty())) {
            return Err(no_images().into());
        }
    }
    let tools = tools.filter(|tools| !is_empty(tools));
    let prompt = messages.map(|messages| Prompt::Chat { messages, tools });
    answer(ctx, read(&body)?, Form::Messages, |_| prompt).await
}

pub(super) async fn generate(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    let (body, _room) = ctx.json().await?;
    let GenerateRequest { prompt, system, raw, suffix, template, images, context } = read(&body)?;
    let is_set = |text: &Text<'_>| text.as_ref().is_some_and(|text| !text.is_empty());
    if images.is_some_and(|images| !images.is_empty()) {
        return Err(no_images().into());
    }
    if is_set(&suffix) || is_set(&template) {
        return Err(invalid("suffix and template are not supported: leave them out").into());
    }
    if context.is_some_and(|context| !context.is_empty()) {
        return Err(
            invalid("context is not supported: send the conversation as messages to /api/chat").into()
        );
    }
    let raw_json = |value| to_raw_value(&value).expect("texts are JSON");
    let text = prompt.filter(|prompt| !prompt.is_empty());
    let prompt = raw_json(json!(text));
    let system =
        system.filter(|system| !system.is_empty()).map(|text| json!({"role": "system", "content": text}));
    let user = json!({"role": "user", "content": text});
    let messages = raw_json(system.into_iter().chain([user]).collect());
    let given = |chats: bool| {
        let prompt = if chats && raw != Some(true) {
            Prompt::Chat { messages: &messages, tools: None }
        } else {
            Prompt::Text { prompt: &prompt }
        };
        text.is_some().then_some(prompt)
    };
    answer(ctx, read(&body)?, Form::Prompt, given).await
}

/// Answers a prompt, which may depend on whether the model answers messages.
async fn answer<'p>(
    ctx: &mut RequestContext<'_>,
    common: Common<'_>,
    form: Form,
    prompt: impl FnOnce(bool) -> Option<Prompt<'p>>,
) -> Result<HttpResponse, Rejection> {
    let Common { model: called, stream, options, format, think, local_only } = common;
    if think.is_some_and(|think| !matches!(think.get(), "null" | "false")) {
        return Err(invalid(format!("{called} does not support thinking: leave out `think`")).into());
    }
    let (name, version) = named(&called);
    let shared = Arc::clone(ctx.shared());
    let inference = ctx.inference()?.local_only(local_only);
    let model = inference.language_model(Some(name), version)?;
    let called = called.clone().into_owned();
    let Some(prompt) = prompt(model.capabilities.chats) else {
        let nothing = Part::new(form, &called, shared.now_ms(), ("", &[]), Some(End::nothing()));
        return Ok(HttpResponse::text(StatusCode::OK, "application/json", nothing.json()));
    };

    // Templates of models that think know this name.
    let thinks_not = think.filter(|think| think.get() == "false");
    let options = GenerationOptions {
        response_format: format.map(response_format).transpose()?,
        chat_template_kwargs: thinks_not
            .map(|_| to_raw_value(&json!({"enable_thinking": false})).expect("JSON")),
        ..generation_options(options)?
    };
    let request = GenerationRequest::new(&model, &options, &prompt)?;
    let begun = Instant::now();
    let text = inference.generate(request).await?;
    let flight = text.flight();
    let head = Head { form, model: called, shared, begun, first: Instant::now() };
    let answer = if stream == Some(false) {
        let whole = text.whole().await?;
        let end = whole.end.map(|end| head.end(end));
        HttpResponse::text(
            StatusCode::OK,
            "application/json",
            head.part((&whole.text, &whole.tool_calls), end),
        )
    } else {
        HttpResponse::lines(stream::unfold(Some((head, text)), next))
    };
    Ok(answer.by(flight))
}

/// What all parts of an answer have.
struct Head {
    form: Form,
    model: String,
    shared: Arc<Shared>,
    begun: Instant,
    first: Instant,
}

impl Head {
    fn part(&self, content: (&str, &[ToolCall]), end: Option<End>) -> Vec<u8> {
        Part::new(self.form, &self.model, self.shared.now_ms(), content, end).json()
    }

    fn end(&self, end: GeneratedEnd) -> End {
        End::of(end, self.first - self.begun, self.begun.elapsed())
    }
}

/// The next line, and what comes behind it.
async fn next(state: Option<(Head, Generation)>) -> Option<(Vec<u8>, Option<(Head, Generation)>)> {
    let (head, mut text) = state?;
    loop {
        match text.next().await {
            Ok(None) => return None,
            // A letter that is not whole yet.
            Ok(Some(item)) if is_empty_item(&item) && item.end.is_none() => {}
            Ok(Some(item)) => {
                let content = (item.text.as_str(), item.tool_calls.as_slice());
                let Some(end) = item.end else {
                    return Some((head.part(content, None), Some((head, text))));
                };
                // Front ends pass over the text of the last part: it has one of its own.
                let rest = (!is_empty_item(&item)).then(|| [head.part(content, None), vec![b'\n']].concat());
                let end = head.part(("", &[]), Some(head.end(end)));
                return Some(([rest.unwrap_or_default(), end].concat(), None));
            }
            Err(fault) => {
                let failure = Failure { error: &fault.message };
                return Some((serde_json::to_vec(&failure).expect("a text is JSON"), None));
            }
        }
    }
}

fn is_empty_item(item: &GeneratedItem) -> bool {
    item.text.is_empty() && item.tool_calls.is_empty()
}

/// What `format` means, as OpenAI's clients say it.
///
/// # Errors
/// It is neither `json` nor a schema.
fn response_format(format: &RawValue) -> Result<Box<RawValue>, Fault> {
    let format = match format.get() {
        "\"\"" => json!({"type": "text"}),
        "\"json\"" => json!({"type": "json_object"}),
        schema if schema.starts_with('{') => {
            // As it was written: the order of its members is that of the answer's.
            let text = format!(r#"{{"type": "json_schema", "json_schema": {{"schema": {schema}}}}}"#);
            return RawValue::from_string(text).map_err(|error| invalid(format!("format: {error}")));
        }
        _ => return Err(invalid("format must be \"json\" or a JSON schema")),
    };
    Ok(to_raw_value(&format).expect("texts are JSON"))
}

/// Whether a list has nothing in it.
fn is_empty(list: &RawValue) -> bool {
    list.get() == "null" || list.get().strip_prefix('[').is_some_and(|rest| rest.trim_start() == "]")
}

fn no_images() -> Fault {
    invalid("language models here do not accept images: send them to /v2/models/MODEL/predict")
}
