//! `POST /v1/chat/completions` and `/v1/completions`: generates text from messages or a prompt, with or without
//! streaming.

mod fields;
mod functions;
mod limiter;
mod request;
mod response;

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

use super::errors::{error_body, with_prompt_field};
use limiter::{Limiter, StartedGeneration};
use response::Head;

pub use fields::{CHAT_FIELDS, COMPLETION_FIELDS};
pub use request::CompletionRequest;
pub use response::{ChatCompletion, Completion};

/// The fields that select the model, and whether the response is streamed.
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

/// Handles `POST /v1/chat/completions`.
pub fn chat<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        handle(ctx, |body| CompletionRequest::chat(body))
            .await
            .map_err(with_prompt_field(PromptField::Messages))
    })
}

/// Handles `POST /v1/completions`.
pub fn complete<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        handle(ctx, |body| CompletionRequest::text(body))
            .await
            .map_err(with_prompt_field(PromptField::Prompt))
    })
}

async fn handle(
    ctx: &mut RequestContext<'_>,
    parse: fn(&[u8]) -> Result<CompletionRequest<'_>, Fault>,
) -> Result<HttpResponse, Rejection> {
    let (body, reservation) = ctx.json().await?;
    let body = repair_surrogates(body);
    let to_fault = |fault| encoding::or_encoding(&body, fault);
    let common: Common<'_> = request::read(&body).map_err(to_fault)?;
    let name = common.model.as_deref();
    ctx.may(Permission::Infer, name.map(|name| split_tag(name).0))?;
    let parsed = parse(&body).map_err(to_fault)?;
    let gateway = ctx.gateway;
    let inference = ctx.inference()?.ignoring(&parsed.options.ignored);
    let model = inference.language_model(name, None).await?;
    let mut requests = Vec::new();
    for prompt in parsed.prompts() {
        let request = GenerationRequest::new(&model, &parsed.options, &prompt)?;
        requests.extend((0..parsed.choices).map(|number| request.another(number)));
    }
    let concurrency = model.capabilities.rows.max(1) as usize * nodes_of(&*gateway.cluster, &model.name);
    let count = u32::try_from(requests.len()).unwrap_or(u32::MAX);
    let limiter = Limiter::new(inference.generations(&model.name, count)?, concurrency);
    let head = Head::new(parsed.form, name.unwrap_or(model.name.as_str()), wall_clock());
    let is_stream = common.stream == Some(true);
    let has_usage = common.stream_options.is_some_and(|options| options.include_usage == Some(true));
    // The requests to the nodes own their data, so the body can be freed.
    drop(parsed);
    drop((body, reservation));
    let mut requests = requests.into_iter();
    // Start the first generations before responding, so that their errors set the HTTP status.
    let started = requests.by_ref().take(concurrency).map(|request| Arc::clone(&limiter).start(request));
    let started = try_join_all(started).await?;
    let flight = started.first().map(|first| first.generation.flight());
    let dropped = started.first().map(|first| first.generation.dropped()).unwrap_or_default();
    let others = requests.map(|request| Arc::clone(&limiter).start_with_retries(request).boxed());
    let generations = started.into_iter().map(|started| future::ready(Ok(started)).boxed()).chain(others);
    let response = if is_stream {
        HttpResponse::events(stream::unfold(Events::new(head, generations, has_usage), Events::next))
    } else {
        let finished = generations.map(async |pending| {
            let StartedGeneration { generation, permit: _permit } = pending.await?;
            Ok::<_, Rejection>(generation.whole().await?)
        });
        let finished = try_join_all(finished).await?;
        HttpResponse::text(StatusCode::OK, "application/json", head.whole(&finished))
    };
    Ok(flight.into_iter().fold(response.dropped(dropped), HttpResponse::by))
}

/// A generation that has started, or is waiting for a permit.
type PendingGeneration = BoxFuture<'static, Result<StartedGeneration, Rejection>>;

/// Merges the generations of one response into a stream of events, in the order in which their tokens arrive.
struct Events {
    head: Head,
    generations: SelectAll<stream::BoxStream<'static, (usize, Result<GeneratedItem, Rejection>)>>,
    has_usage: bool,
    next: NextEvent,
}

/// The kind of event that the stream sends next.
#[derive(Clone, Copy)]
enum NextEvent {
    Token,
    Done,
    Nothing,
}

impl Events {
    fn new(head: Head, generations: impl Iterator<Item = PendingGeneration>, has_usage: bool) -> Self {
        let generations = generations.enumerate().map(|(index, generation)| {
            let items = stream::once(generation).flat_map(|generation| {
                stream::unfold(Some(generation), |generation| async move {
                    let mut started = match generation? {
                        Ok(started) => started,
                        Err(rejection) => return Some((Err(rejection), None)),
                    };
                    match started.generation.next().await {
                        Ok(item) => item.map(|item| (Ok(item), Some(Ok(started)))),
                        Err(fault) => Some((Err(fault.into()), None)),
                    }
                })
            });
            items.map(move |item| (index, item)).boxed()
        });
        Self { head, generations: stream::select_all(generations), has_usage, next: NextEvent::Token }
    }

    /// Returns the next event, and the state for the one after it.
    async fn next(mut self) -> Option<(Vec<u8>, Self)> {
        let json = match self.next {
            NextEvent::Token => match self.generations.next().await {
                Some((index, Ok(item))) => self.head.chunk(index, &item),
                Some((_, Err(rejection))) => {
                    // The status has already been sent, so the error becomes the last event.
                    self.generations.clear();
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
