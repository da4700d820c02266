//! `POST /v1/chat/completions` and `/v1/completions`: messages or a text in, a text out, whole or token by token.

mod fields;
mod functions;
mod request;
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
    admission::auth::Permission,
    cluster::models::nodes_of,
    errors::{PromptField, Rejection},
    inference::{GenerationRequest, split_tag},
    json::{encoding, lenient::repair_surrogates},
    request_context::RequestContext,
    transport::response::{HttpResponse, event},
};
use lineside_wire::{Fault, GeneratedItem, wall_clock};
use serde::Deserialize;

use super::errors::{error_body, naming_prompt};
use response::Head;
use turns::{StartedGeneration, Turns};

pub use fields::{CHAT_FIELDS, COMPLETION_FIELDS};
pub use request::CompletionRequest;
pub use response::{ChatCompletion, Completion};

/// The fields that say which model responds, and how the response is sent.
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

/// Answers a conversation.
pub fn chat<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        answer(ctx, |body| CompletionRequest::chat(body)).await.map_err(naming_prompt(PromptField::Messages))
    })
}

/// Goes on with a text.
pub fn complete<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        answer(ctx, |body| CompletionRequest::text(body)).await.map_err(naming_prompt(PromptField::Prompt))
    })
}

async fn answer(
    ctx: &mut RequestContext<'_>,
    parse: fn(&[u8]) -> Result<CompletionRequest<'_>, Fault>,
) -> Result<HttpResponse, Rejection> {
    let (body, room) = ctx.json().await?;
    let body = repair_surrogates(body);
    let wrong = |fault| encoding::or_encoding(&body, fault);
    let common: Common<'_> = request::read(&body).map_err(wrong)?;
    let name = common.model.as_deref();
    ctx.may(Permission::Infer, name.map(|name| split_tag(name).0))?;
    let parsed = parse(&body).map_err(wrong)?;
    let gateway = ctx.gateway;
    let inference = ctx.inference()?.ignoring(&parsed.options.ignored);
    let model = inference.language_model(name, None)?;
    let mut requests = Vec::new();
    for prompt in parsed.prompts() {
        let request = GenerationRequest::new(&model, &parsed.options, &prompt)?;
        requests.extend((0..parsed.choices).map(|number| request.another(number)));
    }
    let at_once = model.capabilities.rows.max(1) as usize * nodes_of(&*gateway.cluster, &model.name);
    let count = u32::try_from(requests.len()).unwrap_or(u32::MAX);
    let turns = Turns::new(inference.generations(&model.name, count)?, at_once);
    let head = Head::new(parsed.form, name.unwrap_or(model.name.as_str()), wall_clock());
    let is_stream = common.stream == Some(true);
    let has_usage = common.stream_options.is_some_and(|options| options.include_usage == Some(true));
    // What is sent to the nodes are copies of their own.
    drop(parsed);
    drop((body, room));
    let mut requests = requests.into_iter();
    // What is wrong with them has a status of its own.
    let begun = requests.by_ref().take(at_once).map(|request| Arc::clone(&turns).begin(request));
    let begun = try_join_all(begun).await?;
    let flight = begun.first().map(|first| first.text.flight());
    let dropped = begun.first().map(|first| first.text.dropped()).unwrap_or_default();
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
    Ok(flight.into_iter().fold(answer.dropped(dropped), HttpResponse::by))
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
