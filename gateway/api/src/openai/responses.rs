//! `POST /v1/responses`: OpenAI's Responses API as a codec on a chat. Nothing is stored between requests.
//!
//! ```text
//! body ─► request, input, tools ─► a chat's Generation ─► encoder ─► output: the response, or its events
//! ```

mod encoder;
mod fields;
mod input;
mod json;
mod output;
mod request;
#[cfg(test)]
mod tests;
mod tools;

use std::time::{Duration, UNIX_EPOCH};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission,
    errors::{PromptField, Rejection},
    inference::{Generation, GenerationRequest, split_tag},
    json::{encoding, lenient::repair_surrogates},
    request_context::RequestContext,
    transport::{headers::new_request_id, response::HttpResponse},
};
use lineside_wire::wall_clock;
use tokio::time::Instant;

use super::errors::naming_prompt;
use encoder::Encoder;
use output::Response;

pub use fields::RESPONSES_FIELDS;
pub use request::ResponsesRequest;

/// Longest silence of a stream whose generation advances without events, as during a prefill or a long tool call. Proxies
/// close connections that are idle for 30 seconds or more.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Creates a response.
pub fn respond<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let (body, room) = ctx.json().await?;
        let body = repair_surrogates(body);
        let name = request::model(&body).map_err(|fault| encoding::or_encoding(&body, fault))?;
        ctx.may(Permission::Infer, name.as_deref().map(|name| split_tag(name).0))?;
        let request = ResponsesRequest::parse(&body)?;
        drop(body);
        let inference = ctx.inference()?.ignoring(&request.options.ignored);
        let model = inference.language_model(name.as_deref(), None)?;
        let chat = GenerationRequest::new(&model, &request.options, &request.prompt())?;
        let (echo, is_stream) = request.into_echo();
        drop(room);
        let name = name.unwrap_or_else(|| model.name.as_str().to_owned());
        let response = Response::new(new_request_id().to_str().unwrap_or_default(), name, echo, now());
        let mut generation = inference
            .generate(chat)
            .await
            .map_err(Rejection::from)
            .map_err(naming_prompt(PromptField::Input))?;
        let (flight, dropped) = (generation.flight(), generation.dropped());
        let mut encoder = Encoder::new(response, is_stream);
        let response = if is_stream {
            let opening = stream::iter([encoder.take_events()]);
            HttpResponse::events(opening.chain(stream::unfold(Some((encoder, generation)), next_events)))
        } else {
            while let Some(item) = generation.next().await? {
                encoder.push(item, now());
            }
            HttpResponse::json(StatusCode::OK, encoder.response())
        };
        Ok(response.by(flight).dropped(dropped))
    })
}

/// A stream that has not ended.
type Running = Option<(Encoder, Generation)>;

/// Waits for the next events of a stream.
async fn next_events(running: Running) -> Option<(Vec<u8>, Running)> {
    let (mut encoder, mut generation) = running?;
    let silent_since = Instant::now();
    loop {
        match generation.next().await {
            Ok(item) => encoder.push(item?, now()),
            Err(fault) => {
                encoder.fail(&fault.into());
                return Some((encoder.take_events(), None));
            }
        }
        let mut events = encoder.take_events();
        if events.is_empty() && silent_since.elapsed() >= SILENCE_MAX {
            events.extend_from_slice(b": keep-alive\n\n");
        }
        if !events.is_empty() {
            return Some((events, Some((encoder, generation))));
        }
    }
}

/// Seconds since 1970.
fn now() -> u64 {
    wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
