//! Runs a generation at an upstream: the timeouts around the decoder.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_wire::{Executed, Fault, GenerateParams, GeneratedItem};
use tokio::time::{Instant, timeout_at};

use super::{
    completion::{CompletionDecoder, Progress},
    request::{self, Target},
};
use crate::{Forwarding, Upstream, UpstreamError, UpstreamFailure, exchange::Exchange};

/// Longest wait for the usage after the finish reason. Servers send both at once.
const USAGE_WAIT: Duration = Duration::from_secs(2);

/// Longest wait for the end of the body after `[DONE]`. Only a body that was read to its end keeps its connection open.
const BODY_END_WAIT: Duration = Duration::from_millis(100);

/// A generation at an upstream, whose first token has come. Dropping it cancels it.
///
/// Its items have no `token` and no `files`, so no client tries to resume it elsewhere.
pub struct UpstreamStream {
    /// `None` after the last item or an error, which frees the concurrency slot.
    exchange: Option<Exchange>,
    decoder: CompletionDecoder,
    first: Option<GeneratedItem>,
    patience: Duration,
    /// For the next item. It starts when that is asked for, since a slow reader is not the upstream's fault.
    deadline: Option<Instant>,
    /// For the rest of the body after the finish reason.
    tail_deadline: Option<Instant>,
}

/// Starts a generation, and waits for its first token or its end. Until then, an error can still go to another target.
pub(crate) async fn generate(
    upstream: &Arc<Upstream>,
    params: &GenerateParams,
    prompt: &Bytes,
    patience: Duration,
    forwarding: Forwarding<'_>,
) -> Result<UpstreamStream, UpstreamError> {
    let config = upstream.config();
    let limits_tokens = upstream.budget().limits_tokens();
    let mut target = Target {
        protocol: config.protocol,
        model: forwarding.model,
        limits_tokens,
        renames_max_tokens: false,
        rejects_template_kwargs: false,
    };
    let (mut exchange, expected) = loop {
        let (call, expected) =
            request::encode(params, prompt, target).map_err(|problem| upstream.unsupported(problem))?;
        match upstream.send(call, forwarding).await {
            // Ollama ignores the new name, so the old one comes first. OpenAI's reasoning models reject it.
            Err(error)
                if !target.renames_max_tokens
                    && expected.max_tokens.is_some()
                    && is_rejected_for(&error, "max_completion_tokens") =>
            {
                target.renames_max_tokens = true;
            }
            Err(error)
                if !target.rejects_template_kwargs
                    && ((expected.has_effort && is_rejected_for(&error, "chat_template_kwargs"))
                        || is_rejected_for(&error, "add_generation_prompt")) =>
            {
                target.rejects_template_kwargs = true;
            }
            result => break (result?, expected),
        }
    };
    // Another Lineside answers without tools that its model cannot take.
    let dropped = exchange.headers().get("x-lineside-dropped").and_then(|value| value.to_str().ok());
    let has_dropped_tools = dropped.is_some_and(|dropped| dropped.contains("tools"));
    if has_dropped_tools && !expected.may_drop_tools {
        return Err(exchange.fail_as(UpstreamFailure::Rejected, "its model takes no tools: leave them out"));
    }
    let mut stream = UpstreamStream {
        deadline: Some(exchange.deadline()),
        tail_deadline: None,
        exchange: Some(exchange),
        decoder: CompletionDecoder::new(expected),
        first: None,
        patience: config.timeout.map_or(patience, |timeout| timeout.min(patience)),
    };
    stream.first = stream.read().await?;
    if let Some(first) = &mut stream.first {
        first.dropped.tools = has_dropped_tools;
    }
    if let Some(exchange) = &mut stream.exchange {
        exchange.mark_first_token();
    }
    Ok(stream)
}

fn is_rejected_for(error: &UpstreamError, field: &str) -> bool {
    error.failure == UpstreamFailure::Rejected && error.fault.message.contains(field)
}

impl UpstreamStream {
    /// The next item; `None` after the one that has `end`, and after an error. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<GeneratedItem>, Fault> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        // The caller has a part of the text, whatever kind of error follows.
        self.read().await.map_err(|error| Fault { executed: Executed::Yes, ..error.fault })
    }

    async fn read(&mut self) -> Result<Option<GeneratedItem>, UpstreamError> {
        let result = self.read_item().await;
        self.deadline = None;
        if !matches!(result, Ok(Some(GeneratedItem { end: None, .. }))) {
            self.exchange = None;
        }
        result
    }

    async fn read_item(&mut self) -> Result<Option<GeneratedItem>, UpstreamError> {
        let Some(exchange) = &mut self.exchange else { return Ok(None) };
        // Only a token moves it: keep-alives do not.
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + self.patience);
        loop {
            let item = self.decoder.pop().map_err(|error| error.end(exchange, self.decoder.used_tokens()))?;
            if let Some(item) = item {
                if item.end.is_some() {
                    exchange.succeed(self.decoder.used_tokens());
                }
                return Ok(Some(item));
            }
            let chunk = match self.decoder.progress() {
                Progress::Generating => exchange.chunk(deadline).await?,
                progress => {
                    // The text is complete, so this wait must end before the exchange counts a timeout.
                    let now = Instant::now();
                    let wait = if progress == Progress::Finishing { USAGE_WAIT } else { BODY_END_WAIT };
                    let end = now + wait.min(self.patience / 2);
                    let end = *self
                        .tail_deadline
                        .insert(self.tail_deadline.map_or(end, |earlier| earlier.min(end)));
                    let chunk = timeout_at(end, exchange.chunk(now + self.patience)).await;
                    chunk.ok().and_then(Result::ok).flatten().filter(|_| now < end)
                }
            };
            match chunk {
                Some(chunk) => self.decoder.feed(&chunk),
                None => self.decoder.finish(),
            }
        }
    }
}
