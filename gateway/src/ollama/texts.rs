//! `POST /api/chat` and `/api/generate`: messages or a prompt in, a text out, token by token unless that is not wanted.

use std::{borrow::Cow, sync::Arc};

use futures_util::stream;
use http::StatusCode;
use lineside_wire::{Fault, GeneratedEnd, GeneratedItem, ToolCall};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{
    json,
    value::{RawValue, to_raw_value},
};
use tokio::time::Instant;

use super::{
    Text, named, read,
    written::{End, Failure, Form, Part},
};
use crate::{
    answer::Answer,
    auth::{Cost, Permission},
    bounded::List,
    errors::Refusal,
    generation::{self, Prompt, RunningText, Stops, TextOptions, TextRequest},
    oip::invalid,
    request_context::RequestContext,
    shared::Shared,
};

/// Most messages of a conversation.
const MESSAGES_MAX: usize = 10_000;

/// What both requests have.
#[derive(Deserialize)]
struct Common<'a> {
    #[serde(borrow)]
    model: Cow<'a, str>,
    stream: Option<bool>,
    options: Option<Options>,
    /// `json`, or a schema.
    #[serde(default, borrow)]
    format: Option<&'a RawValue>,
    #[serde(default, borrow)]
    think: Option<&'a RawValue>,
}

/// How the text is to be written. What is not named here is about the engine there, and passed over.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Options {
    /// Zero and less is "as many as there is room for".
    num_predict: Option<i64>,
    temperature: Option<f32>,
    top_k: Option<i64>,
    top_p: Option<f32>,
    min_p: Option<f32>,
    repeat_penalty: Option<f32>,
    presence_penalty: Option<f32>,
    frequency_penalty: Option<f32>,
    seed: Option<i64>,
    stop: Option<Stops>,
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

impl From<Options> for TextOptions {
    fn from(options: Options) -> Self {
        Self {
            max_tokens: options.num_predict.filter(|max| *max > 0),
            temperature: options.temperature,
            top_k: options.top_k,
            top_p: options.top_p,
            min_p: options.min_p,
            repetition_penalty: options.repeat_penalty,
            presence_penalty: options.presence_penalty,
            frequency_penalty: options.frequency_penalty,
            seed: options.seed,
            stop: options.stop,
            ..Self::default()
        }
    }
}

pub(super) async fn chat(ctx: &mut RequestContext<'_, '_>) -> Result<Answer, Refusal> {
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

pub(super) async fn generate(ctx: &mut RequestContext<'_, '_>) -> Result<Answer, Refusal> {
    let (body, _room) = ctx.json().await?;
    let GenerateRequest { prompt, system, raw, suffix, template, images, context } = read(&body)?;
    let is_set = |text: &Text<'_>| text.as_ref().is_some_and(|text| !text.is_empty());
    if images.is_some_and(|images| !images.is_empty()) {
        return Err(no_images().into());
    }
    if is_set(&suffix) || is_set(&template) {
        return Err(invalid("suffix and template are not served: leave them out").into());
    }
    if context.is_some_and(|context| !context.is_empty()) {
        return Err(invalid("context is not served: send the conversation as messages to /api/chat").into());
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
    ctx: &mut RequestContext<'_, '_>,
    common: Common<'_>,
    form: Form,
    prompt: impl FnOnce(bool) -> Option<Prompt<'p>>,
) -> Result<Answer, Refusal> {
    let Common { model: called, stream, options, format, think } = common;
    if think.is_some_and(|think| !matches!(think.get(), "null" | "false")) {
        return Err(invalid(format!("{called} does not support thinking: leave out `think`")).into());
    }
    let (name, version) = named(&called);
    ctx.may(Permission::Infer, Some(name))?;
    let models = ctx.caller.visible_models(ctx.cluster().models());
    let found = generation::find(&models, Some(name), version)?;
    let has_version = version.is_some();
    let called = called.clone().into_owned();
    let Some(prompt) = prompt(found.1.chats) else {
        let nothing = Part::new(form, &called, ctx.shared().now_ms(), ("", &[]), Some(End::nothing()));
        return Ok(Answer::text(StatusCode::OK, "application/json", nothing.json()));
    };
    let options = options.unwrap_or_default();
    // Templates of models that think know this name.
    let thinks_not = think.filter(|think| think.get() == "false");
    let options = TextOptions {
        response_format: format.map(response_format).transpose()?,
        chat_template_kwargs: thinks_not
            .map(|_| to_raw_value(&json!({"enable_thinking": false})).expect("JSON")),
        ..options.into()
    };
    let request = TextRequest::new(found, has_version, &options, &prompt)?;
    drop(models);
    // The limit of the model, which the request's path does not name.
    ctx.charge(Cost { calls: 0, bytes: 0, model: Some(name) })?;
    let place = Some(ctx.shared().enter_held(ctx.caller.charged)?);
    let begun = Instant::now();
    let text = ctx.shared().generate(ctx.cluster(), place, request, ctx.timeout, ctx.context()?).await;
    let text = text.map_err(|(error, fault)| Refusal::from_call(&error, fault))?;
    let node = Some(text.node());
    let attempts = Some(text.attempts());
    let head = Head { form, model: called, shared: Arc::clone(ctx.shared()), begun, first: Instant::now() };
    let answer = if stream == Some(false) {
        let whole = text.whole().await?;
        let end = whole.end.map(|end| head.end(end));
        Answer::text(StatusCode::OK, "application/json", head.part((&whole.text, &whole.tool_calls), end))
    } else {
        Answer::lines(stream::unfold(Some((head, text)), next))
    };
    Ok(Answer { node, attempts, ..answer })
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
async fn next(state: Option<(Head, RunningText)>) -> Option<(Vec<u8>, Option<(Head, RunningText)>)> {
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
    invalid("language models here read no images: send them to /v2/models/MODEL/predict")
}
