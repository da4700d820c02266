//! Serves generations to peers: `generate_text`, whose result is streamed.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use lineside_mesh::{Incoming, NotSent, Responder, Served};
use lineside_node_generation::{
    GenerateRequest, GeneratedToken, Generation, GenerationResult, GenerationStart, LikelyToken, Prompt,
    ResumePoint, RunningGenerations, SlotPermit,
};
use lineside_node_repository::digest::Sha256;
use lineside_node_tasks::Run;
use lineside_wire::{
    Empty, Fault, FaultCode, GenerateParams, GeneratedEnd, GeneratedItem, PayloadBuilder, TokenLogprob,
    decode_part,
};
use serde::Serialize;
use tokio::time::{Instant, timeout};

use crate::{model::Model, request::CALL_TIME_MAX, service::NodeState, statistics::now_ms};

impl NodeState {
    /// Handles a `generate_text` call.
    pub(crate) fn generate(self: &Arc<Self>, call: Incoming) -> Served {
        let params = self.check_accepting().and_then(|()| decode_part::<GenerateParams>(&call.params));
        let params = match params {
            Ok(params) => params,
            Err(fault) => {
                self.reject(call.reply, &fault);
                return Served::Done;
            }
        };
        // A resumed generation continues on the version that started it, regardless of the default here.
        let begun = params.begun.as_deref().filter(|_| params.version.is_none());
        let same = begun.and_then(|begun| {
            let mut all = self.loaded_models.serving().into_iter();
            all.find(|model| model.id.name == params.model && is_revised(model, &begun.files).is_some())
        });
        let version = same.map(|model| model.id.version).or(params.version);
        let model = match self.loaded_models.for_call(&params.model, version) {
            Ok(model) => model,
            Err(fault) => {
                return self.serve_after_load(call, (&params.model, version), &fault, Self::generate);
            }
        };
        match begin(&model, params, &call, &self.texts) {
            Ok(generation) => self.send(model, generation, call),
            Err(fault) => {
                self.reject(call.reply, &fault);
                Served::Done
            }
        }
    }

    /// Streams a generation to its caller.
    fn send(self: &Arc<Self>, model: Arc<Model>, generation: Generation, call: Incoming) -> Served {
        let text = GenerationStream {
            node_state: Arc::downgrade(self),
            model,
            arrived: call.arrived,
            first: None,
            // The caller's timeout applies per token, since the number of tokens is unknown.
            token_timeout: call
                .deadline
                .map_or(CALL_TIME_MAX, |deadline| deadline.saturating_duration_since(call.arrived)),
            _running: self.texts.take(1),
        };
        Served::Later(Box::pin(text.send(generation, call.reply)))
    }
}

/// Starts the requested generation.
///
/// # Errors
/// Returns the fault to send to the peer.
fn begin(
    model: &Model,
    params: GenerateParams,
    call: &Incoming,
    load: &RunningGenerations,
) -> Result<Generation, Fault> {
    let (params, prompt) = params.received(call.payload.clone())?;
    let generator = model.generator.as_ref().ok_or_else(|| {
        let text = format!("{} cannot generate text: it is not a language model", model.id.name);
        Fault::new(FaultCode::InvalidParams, text)
    })?;
    let sampling = params.sampling();
    let begun = params.begun.unwrap_or_default();
    let is_revised = is_revised(model, &begun.files);
    if !begun.tokens.is_empty() && is_revised.is_none() {
        let text = format!("the files of {} differ from those that started the generation", model.id.name);
        return Err(Fault::new(FaultCode::ModelUnavailable, text));
    }
    let request = GenerateRequest {
        prompt: Prompt::Document(prompt),
        max_tokens: params.max_tokens.map(|max| max as usize),
        stop: params.stop,
        sampling,
        logprobs: params.logprobs.map(usize::from),
        // Node ids are random, so half of one suffices to distinguish callers.
        caller: call.peer.node.as_bytes().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)),
        priority: call.context.priorities(),
        asked_at: params.asked_at,
        tells_tool_calls: params.tool_calls,
        begun: ResumePoint {
            tokens: begun.tokens,
            text_bytes: usize::try_from(begun.text_bytes).unwrap_or(usize::MAX),
            is_revised: is_revised.unwrap_or_default(),
        },
        ..GenerateRequest::default()
    };
    generator.generate_counted(request, load.clone())
}

/// Hashes all files that determine the generated text. The salt keeps a generation from being resumed in a mode that
/// parses its tokens differently.
fn files(model: &Model, is_revised: bool) -> String {
    let beside = model.generator.as_ref().map_or("", |generator| &generator.info().files);
    let salt = if is_revised { "revision 1" } else { "" };
    Sha256::of([&model.info.sha256, beside, salt].concat().as_bytes())
}

/// Returns whether a hash from [`files`] is salted, or `None` if it does not belong to this model.
fn is_revised(model: &Model, hash: &str) -> Option<bool> {
    [false, true].into_iter().find(|is_revised| files(model, *is_revised) == hash)
}

/// A generation that is being streamed. It is dropped when the caller disconnects, which ends the generation.
struct GenerationStream {
    /// Weak, so that a slow reader does not delay shutdown.
    node_state: Weak<NodeState>,
    model: Arc<Model>,
    arrived: Instant,
    /// When the first token arrived.
    first: Option<Instant>,
    token_timeout: Duration,
    _running: SlotPermit,
}

/// Why a generation ended early.
enum Stop {
    Gone,
    Fault(Fault),
}

impl From<NotSent> for Stop {
    fn from(error: NotSent) -> Self {
        match error {
            NotSent::Gone => Self::Gone,
            NotSent::TooLong(fault) => Self::Fault(fault),
        }
    }
}

impl GenerationStream {
    async fn send(mut self, generation: Generation, mut reply: Responder) {
        let outcome = self.send_all(generation, &mut reply).await;
        let counters = &self.model.counters;
        let latency = self.arrived.elapsed();
        match outcome {
            Ok(()) => {
                let first = self.first.map_or(latency, |first| first - self.arrived);
                let run = Run { rows: 1, input: first, infer: latency - first, output: Duration::ZERO };
                counters.record_success(&[run], Duration::ZERO, latency, now_ms());
                reply.answer(&Empty {}, None, PayloadBuilder::new());
            }
            Err(Stop::Fault(fault)) => {
                counters.failed(&fault, &[], latency, now_ms());
                // The report shows that the model failed on this node, so another node may succeed.
                let report = self.node_state.upgrade().map(|node| node.report());
                reply.fail(&fault, report.as_ref());
            }
            Err(Stop::Gone) => {
                let fault = Fault::new(FaultCode::Cancelled, "the caller disconnected");
                counters.failed(&fault, &[], latency, now_ms());
            }
        }
    }

    async fn send_all(&mut self, mut generation: Generation, reply: &mut Responder) -> Result<(), Stop> {
        let keep_alive = generation.keep_alive();
        loop {
            let next = tokio::select! {
                biased;
                next = timeout(self.token_timeout, generation.next()) => next,
                // An empty item restarts the caller's timeout too.
                () = keep_alive.notified(), if self.first.is_some() => {
                    self.send_item(&GeneratedItem::default(), reply).await?;
                    continue;
                }
            };
            let Some(GeneratedToken { token, text, reasoning, logprobs, tool_calls, has_skipped_reasoning }) =
                next.map_err(|_| self.timed_out())?
            else {
                break;
            };
            let blank = self.blank_item(generation.start(), has_skipped_reasoning);
            self.first.get_or_insert_with(Instant::now);
            let tokens =
                logprobs.into_iter().flat_map(|tokens| [tokens.chosen].into_iter().chain(tokens.likeliest));
            let tokens = tokens.map(|LikelyToken { token, text, bytes, logprob }| TokenLogprob {
                token,
                text,
                bytes,
                logprob,
            });
            let logprobs = tokens.collect();
            let item = GeneratedItem { text, reasoning, token: Some(token), logprobs, tool_calls, ..blank };
            self.send_item(&item, reply).await?;
        }
        let blank = self.blank_item(generation.start(), false);
        let GenerationResult { text, reasoning, reasoning_tokens, tool_calls, reason, usage } =
            generation.finish().await.map_err(Stop::Fault)?;
        let count = |tokens: usize| u32::try_from(tokens).unwrap_or(u32::MAX);
        let end = GeneratedEnd {
            reason,
            prompt_tokens: count(usage.prompt_tokens),
            cached_tokens: count(usage.cached_tokens),
            completion_tokens: count(usage.completion_tokens),
        };
        let reasoning_tokens = count(reasoning_tokens);
        let yielded_to_line =
            self.node_state.upgrade().is_some_and(|node| node.texts.line().was_reserved_since(self.arrived));
        let item = GeneratedItem {
            text,
            reasoning,
            reasoning_tokens,
            tool_calls,
            end: Some(end),
            yielded_to_line,
            ..blank
        };
        self.send_item(&item, reply).await
    }

    /// Returns an item without content. The first one identifies the model's files and what was dropped from the
    /// prompt.
    fn blank_item(&self, start: GenerationStart, has_skipped_reasoning: bool) -> GeneratedItem {
        if self.first.is_some() {
            return GeneratedItem::default();
        }
        let files = files(&self.model, start.is_revised && !has_skipped_reasoning);
        GeneratedItem { files: Some(files), dropped: start.dropped, ..GeneratedItem::default() }
    }

    /// Sends an item with a timeout, so that a caller that stops reading cannot hold resources for ever.
    async fn send_item<I: Serialize + Sync>(&self, item: &I, reply: &mut Responder) -> Result<(), Stop> {
        let sent = timeout(self.token_timeout, reply.item(item, PayloadBuilder::new())).await;
        let unread =
            || Fault::new(FaultCode::Cancelled, "the generation was aborted: its caller does not read it");
        Ok(sent.map_err(|_| Stop::Fault(unread()))??)
    }

    fn timed_out(&self) -> Stop {
        let token_timeout = self.token_timeout;
        Stop::Fault(match self.first {
            None => {
                Fault::new(FaultCode::DeadlineExceeded, format!("no token came within {token_timeout:?}"))
            }
            Some(_) => Fault::new(
                FaultCode::DeadlineExceededRunning,
                format!("the generation stalled: no further token came within {token_timeout:?}"),
            ),
        })
    }
}
