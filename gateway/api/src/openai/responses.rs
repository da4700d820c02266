//! `POST /v1/responses`: OpenAI's Responses API, translated to and from a chat.
//!
//! ```text
//! body ─► request, history, input, tools ─► a chat's Generation ─► encoder ─► output: the response, or its events
//!                     ▲                                               │
//!                     └─────────────── stored turns ◄─────────────────┘
//! ```

mod encoder;
mod fields;
mod history;
mod input;
mod json;
mod output;
mod request;
#[cfg(test)]
mod tests;
mod tools;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission,
    errors::{PromptField, Rejection},
    gateway::shared::Shared,
    inference::{Generation, GenerationRequest, split_tag},
    json::{encoding, lenient::repair_surrogates},
    request_context::RequestContext,
    transport::{body::Reservation, headers::new_request_id, response::HttpResponse},
    turns::{Turn, TurnOwner},
};
use lineside_wire::{time::unix_seconds, wall_clock};
use tokio::time::Instant;

use super::errors::with_prompt_field;
use encoder::Encoder;
use history::CONVERSATION_BYTES_MAX;
use output::Response;

pub use fields::RESPONSES_FIELDS;
pub use request::ResponsesRequest;

/// The keep-alive interval of a stream whose generation advances without events, as during prefill or a long tool call.
/// Proxies close connections that are idle for 30 seconds or more.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Creates a response.
pub fn respond<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let (body, reservation) = ctx.json().await?;
        let body = repair_surrogates(body);
        let name = request::model(&body).map_err(|fault| encoding::or_encoding(&body, fault))?;
        ctx.may(Permission::Infer, name.as_deref().map(|name| split_tag(name).0))?;
        let (shared, owner) = (Arc::clone(ctx.shared()), TurnOwner::of(ctx.caller));
        let mut request = ResponsesRequest::read(&body, &|id| shared.turns.get(owner, id, Instant::now()))?;
        drop(body);
        request.conversation.is_local_only = ctx.inherit_local_only(request.conversation.is_local_only);
        // A job may run on any gateway, and a batch would evict its caller's conversations.
        request.echo.store &= ctx.job_timeout.is_none();
        let stores = request.echo.store;
        let inference = ctx.inference()?.ignoring(&request.options.ignored);
        let model = inference.language_model(name.as_deref(), None).await?;
        let chat = GenerationRequest::new(&model, &request.options, &request.prompt())?;
        let (echo, is_stream, conversation) = request.into_parts();
        drop(reservation);
        let pending = stores.then(|| PendingTurn::new(shared, owner, conversation)).transpose()?;
        let name = name.unwrap_or_else(|| model.name.as_str().to_owned());
        let response = Response::new(new_request_id().to_str().unwrap_or_default(), name, echo, now());
        let mut generation = inference
            .generate(chat)
            .await
            .map_err(Rejection::from)
            .map_err(with_prompt_field(PromptField::Input))?;
        let (flight, dropped) = (generation.flight(), generation.dropped());
        let mut encoder = Encoder::new(response, is_stream);
        let response = if is_stream {
            let opening = stream::iter([encoder.take_events()]);
            let state = ResponseStream { encoder, generation, pending };
            HttpResponse::events(opening.chain(stream::unfold(Some(state), next_events)))
        } else {
            while let Some(item) = generation.next().await? {
                encoder.push(item, now());
            }
            if let Some(pending) = pending {
                pending.store(&encoder);
            }
            HttpResponse::json(StatusCode::OK, encoder.response())
        };
        Ok(response.by(flight).dropped(dropped))
    })
}

/// A conversation that is stored when its response ends.
struct PendingTurn {
    shared: Arc<Shared>,
    owner: TurnOwner,
    conversation: Turn,
    /// A short request can refer to a long conversation, so its body's share of the memory budget does not cover it.
    _reservation: Reservation,
}

impl PendingTurn {
    fn new(shared: Arc<Shared>, owner: TurnOwner, conversation: Turn) -> Result<Self, Rejection> {
        let reservation = shared.bodies.reserve(conversation.bytes())?;
        Ok(Self { shared, owner, conversation, _reservation: reservation })
    }

    /// Stores each output item under its id, and the whole conversation under the response's id. They are evicted
    /// separately, and a client uses only one of the two kinds.
    fn store(self, encoder: &Encoder) {
        let Self { shared, owner, mut conversation, .. } = self;
        let (is_local_only, now) = (conversation.is_local_only, Instant::now());
        for (id, item) in encoder.output_as_input() {
            conversation.items.push(item.clone());
            shared.turns.insert(owner, id, Turn { items: vec![item], is_local_only }, now);
        }
        if conversation.bytes() <= CONVERSATION_BYTES_MAX {
            shared.turns.insert(owner, encoder.response().id.clone(), conversation, now);
        }
    }
}

/// The state of a streamed response.
struct ResponseStream {
    encoder: Encoder,
    generation: Generation,
    pending: Option<PendingTurn>,
}

impl ResponseStream {
    fn store(&mut self) {
        if let Some(pending) = self.pending.take() {
            pending.store(&self.encoder);
        }
    }
}

/// Stores the partial output. A client that cancels a stream, or sees it fail, already has the ids and refers to them
/// in its next turn.
impl Drop for ResponseStream {
    fn drop(&mut self) {
        self.store();
    }
}

/// Waits for the next events of a stream.
async fn next_events(state: Option<ResponseStream>) -> Option<(Vec<u8>, Option<ResponseStream>)> {
    let mut state = state?;
    let idle_since = Instant::now();
    loop {
        let item = match state.generation.next().await {
            Ok(item) => item?,
            Err(fault) => {
                state.encoder.fail(&fault.into());
                return Some((state.encoder.take_events(), None));
            }
        };
        let is_last = item.end.is_some();
        state.encoder.push(item, now());
        // Store before sending the last event, because the client's next turn may follow at once.
        if is_last {
            state.store();
        }
        let mut events = state.encoder.take_events();
        if events.is_empty() && idle_since.elapsed() >= KEEP_ALIVE_INTERVAL {
            events.extend_from_slice(b": keep-alive\n\n");
        }
        if !events.is_empty() {
            return Some((events, Some(state)));
        }
    }
}

/// Seconds since 1970.
fn now() -> u64 {
    unix_seconds(wall_clock())
}
