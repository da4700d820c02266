//! `POST /v1/chat/completions` and `/v1/completions`: messages or a text in, a text out, whole or token by token.

mod response;
mod turns;

use std::{borrow::Cow, sync::Arc};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{self, BoxFuture, try_join_all},
    stream::{self, SelectAll},
};
use http::StatusCode;
use lineside_gateway_core::{
    auth::Permission,
    encoding,
    errors::{Rejection, invalid},
    inference::{GenerationOptions, GenerationRequest, Prompt},
    models::nodes_of,
    request_context::RequestContext,
    response::{HttpResponse, event},
};
use lineside_wire::{Fault, GeneratedItem};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::errors::error_body;
use response::{Form, Head};
use turns::{StartedGeneration, Turns};

pub use response::{ChatCompletion, Completion};

/// Most prompts of one request.
const PROMPTS_MAX: usize = 16;

/// What chat and plain requests have together, beside [`GenerationOptions`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct Common<'a> {
    #[serde(borrow)]
    model: Option<Cow<'a, str>>,
    stream: Option<bool>,
    stream_options: Option<StreamOptions>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StreamOptions {
    include_usage: Option<bool>,
}

#[derive(Deserialize)]
struct ChatRequest<'a> {
    #[serde(borrow)]
    messages: &'a RawValue,
    #[serde(default, borrow)]
    tools: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct CompletionRequest<'a> {
    #[serde(borrow)]
    prompt: &'a RawValue,
}

/// Answers a conversation.
pub async fn chat(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    answer(ctx, Form::Chat).await
}

/// Goes on with a text.
pub async fn complete(ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    answer(ctx, Form::Text).await
}

async fn answer(ctx: &mut RequestContext<'_>, form: Form) -> Result<HttpResponse, Rejection> {
    let (body, room) = ctx.json().await?;
    let wrong = |error| encoding::or_encoding(&body, invalid(format!("invalid request body: {error}")));
    let common: Common<'_> = serde_json::from_slice(&body).map_err(wrong)?;
    let name = common.model.as_deref();
    ctx.may(Permission::Infer, name)?;
    let mut options = GenerationOptions::parse(&body).map_err(wrong)?;
    options.logprobs = logprobs(form, &mut options)?;
    let prompts = match form {
        Form::Chat => {
            let ChatRequest { messages, tools } = serde_json::from_slice(&body).map_err(wrong)?;
            vec![Prompt::Chat { messages, tools }]
        }
        Form::Text => {
            let CompletionRequest { prompt } = serde_json::from_slice(&body).map_err(wrong)?;
            prompts(prompt)?
        }
    };
    let gateway = ctx.gateway;
    let inference = ctx.inference()?;
    let model = inference.language_model(name, None)?;
    let answers = options.take_answers()?;
    let mut requests = Vec::new();
    for prompt in &prompts {
        let request = GenerationRequest::new(&model, &options, prompt)?;
        requests.extend((1..answers).map(|number| request.another(number)));
        requests.insert(requests.len() + 1 - answers as usize, request);
    }
    let at_once = model.capabilities.rows.max(1) as usize * nodes_of(&*gateway.cluster, &model.name);
    let count = u32::try_from(requests.len()).unwrap_or(u32::MAX);
    let turns = Turns::new(inference.generations(&model.name, count)?, at_once);
    let head = Head::new(form, name.unwrap_or(model.name.as_str()));
    let is_stream = common.stream == Some(true);
    let has_usage = common.stream_options.is_some_and(|options| options.include_usage == Some(true));
    // What is sent to the nodes are copies of their own.
    drop((body, room));
    let mut requests = requests.into_iter();
    // What is wrong with them has a status of its own.
    let begun = requests.by_ref().take(at_once).map(|request| Arc::clone(&turns).begin(request));
    let begun = try_join_all(begun).await?;
    let flight = begun.first().map(|first| first.text.flight());
    let others = requests.map(|request| Arc::clone(&turns).begin_later(request).boxed());
    let texts = begun.into_iter().map(|begun| future::ready(Ok(begun)).boxed()).chain(others);
    let answer = if is_stream {
        HttpResponse::events(stream::unfold(Events::new(head, texts, has_usage), Events::next))
    } else {
        let whole = texts.map(async |text| {
            let StartedGeneration { text, turn: _turn } = text.await?;
            Ok::<_, Rejection>(text.whole().await?)
        });
        let whole = try_join_all(whole).await?;
        HttpResponse::text(StatusCode::OK, "application/json", head.whole(&whole))
    };
    Ok(flight.into_iter().fold(answer, HttpResponse::by))
}

/// How many likely tokens are told beside each. `logprobs` is a flag of a chat, and a number of a plain request.
fn logprobs(form: Form, options: &mut GenerationOptions) -> Result<Option<u8>, Fault> {
    let (wanted, top) = (options.asks_logprobs.take(), options.top_logprobs.take());
    match (form, wanted.as_deref().map(RawValue::get)) {
        (_, None | Some("null" | "false")) => match top {
            Some(1..) => Err(invalid("top_logprobs needs logprobs: true")),
            Some(0) | None => Ok(None),
        },
        (Form::Chat, Some("true")) => Ok(Some(top.unwrap_or_default())),
        (Form::Chat, Some(_)) => Err(invalid("logprobs must be true or false; top_logprobs says how many")),
        (Form::Text, Some(number)) => {
            let number =
                number.parse().map_err(|_| invalid("logprobs must be a whole number, at most 20"))?;
            Ok(Some(number))
        }
    }
}

/// One prompt, or a list of them: texts, or lists of tokens.
fn prompts(json: &RawValue) -> Result<Vec<Prompt<'_>>, Fault> {
    let inner = json.get().trim_start().strip_prefix('[').map(str::trim_start);
    if !inner.is_some_and(|inner| inner.starts_with(['"', '['])) {
        return Ok(vec![Prompt::Text { prompt: json }]);
    }
    let forms = "prompt must be a string, a list of strings, a list of tokens, or a list of lists of tokens";
    let prompts: lineside_gateway_core::bounded::List<&RawValue, PROMPTS_MAX> =
        serde_json::from_str(json.get()).map_err(|_| invalid(forms))?;
    if prompts.0.len() > PROMPTS_MAX {
        return Err(invalid(format!("there are more than {PROMPTS_MAX} prompts: send several requests")));
    }
    Ok(prompts.0.into_iter().map(|prompt| Prompt::Text { prompt }).collect())
}

/// A text that has begun, or waits for its turn.
type NextText = BoxFuture<'static, Result<StartedGeneration, Rejection>>;

/// The texts of one answer as events, in the order in which their tokens come.
struct Events {
    head: Head,
    texts: SelectAll<stream::BoxStream<'static, (usize, Result<GeneratedItem, Rejection>)>>,
    has_usage: bool,
    next: NextEvent,
}

/// What comes when there are no more tokens.
#[derive(Clone, Copy)]
enum NextEvent {
    Token,
    Done,
    Nothing,
}

impl Events {
    fn new(head: Head, texts: impl Iterator<Item = NextText>, has_usage: bool) -> Self {
        let texts = texts.enumerate().map(|(index, text)| {
            let items = stream::once(text).flat_map(|text| {
                stream::unfold(Some(text), |text| async move {
                    let mut begun = match text? {
                        Ok(begun) => begun,
                        Err(rejection) => return Some((Err(rejection), None)),
                    };
                    match begun.text.next().await {
                        Ok(item) => item.map(|item| (Ok(item), Some(Ok(begun)))),
                        Err(fault) => Some((Err(fault.into()), None)),
                    }
                })
            });
            items.map(move |item| (index, item)).boxed()
        });
        Self { head, texts: stream::select_all(texts), has_usage, next: NextEvent::Token }
    }

    /// The next event, and what comes behind it.
    async fn next(mut self) -> Option<(Vec<u8>, Self)> {
        let json = match self.next {
            NextEvent::Token => match self.texts.next().await {
                Some((index, Ok(item))) => self.head.chunk(index, &item),
                Some((_, Err(rejection))) => {
                    // The status is long sent: the error is the last event.
                    self.texts.clear();
                    self.next = NextEvent::Nothing;
                    error_body(&rejection)
                }
                None if self.has_usage => {
                    self.next = NextEvent::Done;
                    self.head.usage_chunk()
                }
                None => {
                    self.next = NextEvent::Nothing;
                    b"[DONE]".to_vec()
                }
            },
            NextEvent::Done => {
                self.next = NextEvent::Nothing;
                b"[DONE]".to_vec()
            }
            NextEvent::Nothing => return None,
        };
        Some((event(&json), self))
    }
}
