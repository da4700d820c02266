//! `POST /api/chat` and `/api/generate`: runs a generation, and streams it as JSON lines unless `stream` is false.

use std::sync::Arc;

use futures_util::stream;
use http::StatusCode;
use lineside_gateway_core::{
    errors::Rejection,
    gateway::shared::Shared,
    inference::{FinishedGeneration, Generation, GenerationRequest},
    json::lenient,
    request_context::RequestContext,
    transport::response::HttpResponse,
};
use lineside_wire::GeneratedEnd;
use tokio::time::Instant;

use super::{
    context::Context,
    request::Request,
    response::{Content, End, Failure, Form, Part},
};

pub(super) async fn handle(ctx: &mut RequestContext<'_>, form: Form) -> Result<HttpResponse, Rejection> {
    let (body, _reservation) = ctx.json().await?;
    let body = lenient::repair_surrogates(body);
    let mut request = Request::read(&body, form)?;
    if let Some(context) = &mut request.context {
        context.is_local_only = ctx.inherit_local_only(context.is_local_only);
    }
    let shared = Arc::clone(ctx.shared());
    let inference = ctx.inference()?.ignoring(&request.ignored);
    let model = inference.language_model(Some(&request.common.model), None).await?;
    let options = request.options(&model.capabilities, model.has_route)?;
    let started_at = Instant::now();
    let context = request.context.take();
    let mut head = Head {
        form,
        model: request.common.model.to_string(),
        shared,
        started_at,
        first_token_at: started_at,
        context,
    };
    let Some(prompt) = request.prompt(&model.capabilities) else {
        return Ok(json(head.part(Content::default(), Some(End::loaded()))));
    };
    let generation = GenerationRequest::new(&model, &options, &prompt)?;
    let generation = inference.generate(generation).await?;
    head.first_token_at = Instant::now();
    let (flight, dropped) = (generation.flight(), generation.dropped());
    if let Some(context) = &mut head.context {
        context.drop_messages(dropped.messages);
    }
    let response = if request.common.stream == Some(false) {
        let FinishedGeneration { text, reasoning, tool_calls, tokens, end, .. } = generation.whole().await?;
        let content = Content { text: &text, thinking: &reasoning, tool_calls: &tool_calls, tokens: &tokens };
        let end = end.map(|end| head.end(end));
        json(head.part(content, end))
    } else {
        HttpResponse::lines(stream::unfold(Some((head, generation)), next_line))
    };
    Ok(response.by(flight).dropped(dropped))
}

fn json(body: Vec<u8>) -> HttpResponse {
    HttpResponse::text(StatusCode::OK, "application/json", body)
}

/// The state that all parts of a response share.
struct Head {
    form: Form,
    model: String,
    shared: Arc<Shared>,
    started_at: Instant,
    first_token_at: Instant,
    /// The conversation so far, for the last part.
    context: Option<Context>,
}

impl Head {
    fn part(&mut self, content: Content<'_>, end: Option<End>) -> Vec<u8> {
        let mut part = Part::new(self.form, &self.model, self.shared.now_ms(), content, end);
        if let Some(context) = &mut self.context {
            context.push(content.text);
            part.context = end.map(|_| context.encode());
        }
        part.json()
    }

    fn end(&self, end: GeneratedEnd) -> End {
        End::of(end, self.first_token_at - self.started_at, self.started_at.elapsed())
    }
}

/// Returns the next line, and the state for the one after it.
async fn next_line(state: Option<(Head, Generation)>) -> Option<(Vec<u8>, Option<(Head, Generation)>)> {
    let (mut head, mut generation) = state?;
    loop {
        let item = match generation.next().await {
            Ok(item) => item?,
            Err(fault) => {
                let failure = Failure { error: &fault.message };
                return Some((serde_json::to_vec(&failure).expect("a text is JSON"), None));
            }
        };
        // A keep-alive has no content, and neither has a token whose text is held back.
        let line = Content::of(&item).map(|content| head.part(content, None));
        if let Some(end) = item.end {
            // Front ends ignore the content of the last line.
            let mut lines = line.map(|line| [line, vec![b'\n']].concat()).unwrap_or_default();
            let end = head.end(end);
            lines.extend(head.part(Content::default(), Some(end)));
            return Some((lines, None));
        }
        if let Some(line) = line {
            return Some((line, Some((head, generation))));
        }
    }
}
