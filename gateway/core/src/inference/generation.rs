//! Text generation by language models, for all protocols.
//!
//! ```text
//! options + prompt ─► GenerationRequest ─► a node, first the one with the conversation's KV cache ─► Generation, token by token
//! ```
//!
//! The timeout applies until the first token, and then between tokens: the length of a completion is not known in
//! advance, and `max_tokens` bounds it.

use std::{
    sync::Arc,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use lineside_balancer::TextCall;
use lineside_wire::{
    CallContext, Dropped, Fault, FaultCode, GenerateParams, GeneratedEnd, GeneratedItem, LoadReport,
    ModelInfo, ModelName, ModelState, ModelVersion, RunReport, TextModel, ToolCall,
};
use tokio::time::Instant;

use super::{
    Envelope, Inference, images,
    meter::{self, GenerationMeter},
    options::{GenerationOptions, Prompt},
    reasoning::ReasoningFilter,
    routed_text::RoutedText,
};
use crate::{
    admission::{auth::Caller, capacity::Permit, egress::Egress},
    cluster::{deadline::shorter, models},
    dispatch::{InferenceError, conversation::Conversation, start_on_cluster},
    errors::{REQUEST_TIMEOUT, name_timeout},
    flight::{Flight, source::Source},
    gateway::{Gateway, shared::Shared},
    inference::document::Document,
    routing::{EdgeCall, TokenStream},
    telemetry::metrics::{Outcome, Pending},
};

/// A language model that was found for a request, and that the caller may use.
pub struct LanguageModel {
    pub name: ModelName,
    pub version: ModelVersion,
    /// Unless the client named a version the node chooses: the gateway's list may be a moment old.
    is_version_named: bool,
    pub has_route: bool,
    pub capabilities: TextModel,
}

/// A generation that is ready to be sent.
pub struct GenerationRequest {
    params: GenerateParams,
    prompt: Bytes,
    conversation: Option<Conversation>,
    /// Whether the response needs constrained decoding, which only some nodes support.
    /// The number of concurrent generations per node.
    rows: u32,
    filter: ReasoningFilter,
}

/// Splits `NAME:2` into a model's name and its version. `NAME:latest` names none.
pub fn split_tag(name: &str) -> (&str, Option<&str>) {
    name.rsplit_once(':').map_or((name, None), |(name, tag)| (name, (tag != "latest").then_some(tag)))
}

/// Finds the named language model, or the only one if there is no name.
///
/// # Errors
/// There is no such model, there are several, or it is not a language model.
fn find<'a>(
    models: &'a [ModelInfo],
    name: Option<&str>,
    version: Option<&str>,
) -> Result<(&'a ModelInfo, TextModel), Fault> {
    let text = |model: &'a ModelInfo| Some((model, model.engine.as_ref()?.text?));
    let mut names: Vec<&str> = models.iter().filter_map(text).map(|(model, _)| model.name.as_str()).collect();
    names.dedup();
    let name = match (name, &names[..]) {
        (Some(name), _) => name,
        (None, [only]) => only,
        (None, []) => {
            let text =
                "no node serves a language model: docs/guides/language-models.md explains how to add one";
            return Err(Fault::new(FaultCode::ModelNotFound, text));
        }
        (None, several) => {
            let text = format!("there are several language models: name one of {}", several.join(", "));
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
    };
    let model = models::find(models, name, version)?;
    if model.state != ModelState::Ready && !models::takes_requests(model) {
        return Err(models::not_ready(model));
    }
    text(model).ok_or_else(|| {
        let available = match &names[..] {
            [] => "no language model is available".to_owned(),
            names => format!("available language models: {}", names.join(", ")),
        };
        let text = format!("{name} is not a language model, and cannot generate text; {available}");
        Fault::new(FaultCode::InvalidParams, text)
    })
}

impl GenerationRequest {
    /// Creates a request for a generation by `model`.
    ///
    /// # Errors
    /// The options or the prompt are invalid.
    pub fn new(
        model: &LanguageModel,
        options: &GenerationOptions,
        prompt: &Prompt<'_>,
    ) -> Result<Self, Fault> {
        let version = model.is_version_named.then_some(model.version);
        let may_reason = model.capabilities.reasons || model.has_route;
        let document = Document::new(prompt, options, may_reason)?;
        let is_separate = may_reason && document.separates_reasoning();
        let filter = ReasoningFilter::new(is_separate, options.hides_reasoning);
        let params = options.params(model.name.clone(), version)?;
        let params = GenerateParams { tool_calls: document.has_tools(), ..params };
        let conversation = prompt.messages().and_then(|messages| Conversation::of(&model.name, messages));
        let rows = model.capabilities.rows;
        Ok(Self { params, prompt: document.json(), conversation, rows, filter })
    }

    /// Returns the JSON document that a node gets as the prompt.
    pub fn into_document(self) -> Bytes {
        self.prompt
    }

    /// Creates a request from params and a prompt document that the client has already encoded.
    pub fn forwarded(params: GenerateParams, prompt: Bytes, models: &[ModelInfo]) -> Self {
        #[derive(Default, serde::Deserialize)]
        struct Chat<'a> {
            #[serde(borrow)]
            messages: Option<&'a serde_json::value::RawValue>,
        }
        // The node reports a malformed document.
        let document = serde_json::from_slice::<Chat<'_>>(&prompt).unwrap_or_default();
        let conversation =
            document.messages.and_then(|messages| Conversation::of(&params.model, messages.get()));
        let rows = find(models, Some(params.model.as_str()), None).map_or(0, |(_, text)| text.rows);
        Self { params, prompt, conversation, rows, filter: ReasoningFilter::default() }
    }

    /// Copies the request for another of several choices, with its seed offset by `number`.
    pub fn another(&self, number: u32) -> Self {
        let seed = self.params.seed.map(|seed| seed.wrapping_add(number.into()));
        Self {
            params: GenerateParams { seed, ..self.params.clone() },
            prompt: self.prompt.clone(),
            conversation: self.conversation.clone(),
            rows: self.rows,
            filter: self.filter.clone(),
        }
    }
}

/// A running generation. Dropping it cancels it.
pub struct Generation {
    stream: TokenStream,
    /// The first item, which was read ahead for `dropped`.
    first: Option<Result<GeneratedItem, Fault>>,
    dropped: Dropped,
    filter: ReasoningFilter,
    source: Option<Arc<Source>>,
    shared: Arc<Shared>,
    model: ModelName,
    begun: Instant,
    /// The conversation and its response so far, if a later request may continue it.
    conversation: Option<(Conversation, String)>,
    meter: GenerationMeter,
    _permit: Option<Permit>,
    _pending: Pending,
    _edge: Option<EdgeCall>,
}

impl Inference<'_> {
    /// Finds the language model that a request names, also as `NAME:TAG`; without a name, the only one that the caller sees.
    ///
    /// # Errors
    /// The caller may not use the model, there is none or there are several, or it is not a language model.
    pub async fn language_model(
        &self,
        name: Option<&str>,
        version: Option<&str>,
    ) -> Result<LanguageModel, Fault> {
        let (name, tag) = name.map(split_tag).unzip();
        let version = version.or_else(|| tag.flatten());
        let Some(model) = name else {
            return self.language_model_among(self.gateway.models(), None, version);
        };
        self.authorize(name)?;
        let (deadline, load_time) =
            (self.envelope.deadline(self.shared(), None), self.state.as_ref().map(|it| &it.load_time));
        let models = crate::gateway::loaded(self.gateway, (model, version), deadline, load_time).await;
        self.language_model_among(models, name, version)
    }

    /// Like [`Self::language_model`], but searches a model list that the caller already has.
    ///
    /// # Errors
    /// Those of [`Self::language_model`].
    pub fn language_model_among(
        &self,
        models: Arc<[ModelInfo]>,
        name: Option<&str>,
        version: Option<&str>,
    ) -> Result<LanguageModel, Fault> {
        self.authorize(name)?;
        let models = self.caller.visible_models(models);
        let (model, capabilities) = match (find(&models, name, version), name) {
            // The route serves requests while the model is not ready, and the target determines the capabilities.
            (Err(fault), Some(name))
                if fault.code == FaultCode::ModelUnavailable && self.shared().routing.covers(name) =>
            {
                let model = models::find(&models, name, version)?;
                let known = model.engine.as_ref().and_then(|engine| engine.text);
                // Nearly all models chat, and Ollama's prompts would otherwise miss their chat template.
                (model, known.unwrap_or_else(|| TextModel { chats: true, ..TextModel::default() }))
            }
            (found, _) => found?,
        };
        let is_version_named = version.is_some();
        let has_route = self.shared().routing.route(model.name.as_str()).is_some();
        let (name, version) = (model.name.clone(), model.version);
        Ok(LanguageModel { name, version, is_version_named, has_route, capabilities })
    }

    /// Starts one generation, and waits for its first token.
    ///
    /// # Errors
    /// The gateway rejects the request, or no node starts the generation.
    pub async fn generate(self, request: GenerationRequest) -> Result<Generation, InferenceError> {
        self.generations(&request.params.model, 1)?.start(request).await
    }

    /// Admits a request for `count` generations, which the protocol starts as it sees fit.
    ///
    /// # Errors
    /// The caller may not use the model, or is over a rate limit.
    pub fn generations(mut self, model: &ModelName, count: u32) -> Result<Generations, InferenceError> {
        self.authorize(Some(model.as_str()))?;
        self.charge(model.as_str(), count)?;
        let Envelope { timeout, stream_deadline, due, is_local_only, .. } = self.envelope;
        let left = stream_deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        Ok(Generations {
            gateway: Arc::clone(self.gateway),
            caller: self.caller.clone(),
            needs_permit: due.permit,
            egress: self.caller.egress().forbid(is_local_only),
            is_job: self.envelope.requester.is_job(),
            timeout: shorter(timeout, left),
            context: self.context(None),
            is_counted: AtomicBool::new(false),
        })
    }
}

/// The generations of an admitted request. It can outlive the request's handler.
pub struct Generations {
    gateway: Arc<Gateway>,
    caller: Caller,
    needs_permit: bool,
    egress: Egress,
    is_job: bool,
    timeout: Option<Duration>,
    context: CallContext,
    /// Whether a generation has counted as the request.
    is_counted: AtomicBool,
}

impl Generations {
    /// Starts a generation under a permit of its own, and waits for its first token. Unless the request names a timeout,
    /// the wait grows with the prefill.
    ///
    /// # Errors
    /// The gateway is full, or no node starts the generation.
    pub fn start(&self, request: GenerationRequest) -> BoxFuture<'_, Result<Generation, InferenceError>> {
        Box::pin(async move {
            let shared = &self.gateway.shared;
            let permit = self.needs_permit.then(|| shared.capacity.enter(self.caller.charged)).transpose()?;
            let GenerationRequest { params, prompt, conversation, rows, filter } = request;
            let has_images = images::has_images(&prompt)?;
            let (requests, prompt_bytes) = (u64::from(!self.is_counted.swap(true, Relaxed)), prompt.len());
            let mut reservation = meter::reserve(shared, &self.caller, requests).await?;
            let (timeout, context) = (self.timeout, self.context.clone());
            let config = shared.config();
            let patience = timeout.unwrap_or(config.deadline).min(config.deadline_max);
            drop(config);
            let model = params.model.clone();
            let pending = shared.metrics.pending(&model);
            let known =
                conversation.as_ref().and_then(|conversation| shared.conversations.find(conversation));
            let known_at = known.map(|node| (node, rows));
            let begun = Instant::now();

            let call = TextCall {
                params,
                prompt,
                patience,
                waits_for_reading: timeout.is_none(),
                context,
                known_at,
            };
            let route = shared.routing.route(model.as_str());
            let started = match &route {
                None if has_images => Err(images::text_only(&model).into()),
                None => start_on_cluster(&self.gateway.dispatcher, call)
                    .await
                    .map(|stream| (TokenStream::Node(Box::new(stream)), None, None)),
                Some(route) => {
                    let Self { gateway, egress, is_job, .. } = self;
                    let text = RoutedText { gateway, route, egress: *egress, is_job: *is_job, rows };
                    let started = if has_images {
                        text.start_with_images(call).boxed()
                    } else {
                        text.start(call).boxed()
                    };
                    started.await.map(|(stream, source, edge)| (stream, Some(source), edge))
                }
            };
            let (mut stream, source, edge) = started.map_err(|mut error| {
                reservation.settle(meter::of_failure(&error.fault));
                name_timeout(&mut error.fault, REQUEST_TIMEOUT);
                error.count(shared, &model, route.is_some());
                error
            })?;
            // Only the model's own nodes keep its KV cache.
            let conversation =
                conversation.filter(|_| source.as_ref().is_none_or(|source| source.reason.is_none()));
            // The bytes of an image are no tokens.
            let prompt = (&model, if has_images { 0 } else { prompt_bytes });
            let meter = GenerationMeter::new((shared, &self.caller), prompt, (requests, reservation), begun);
            let first = stream.next().await.transpose();
            Ok(Generation {
                stream,
                dropped: first.iter().flatten().next().map(|item| item.dropped).unwrap_or_default(),
                first,
                filter,
                source,
                shared: Arc::clone(shared),
                model,
                begun,
                conversation: conversation.map(|conversation| (conversation, String::new())),
                meter,
                _permit: permit,
                _pending: pending,
                _edge: edge,
            })
        })
    }
}

impl Generation {
    /// Returns the flight record: the generating node, and the attempts until the first token.
    pub fn flight(&self) -> Flight {
        let (node, attempts) = self.stream.worker();
        let failed = match &self.stream {
            TokenStream::Node(stream) => self.shared.names.attempts(&stream.failures),
            TokenStream::Upstream(..) => None,
        };
        let predicted = if let TokenStream::Node(stream) = &self.stream { stream.predictions } else { None };
        let flight = Flight::failed(Some(node), attempts).after(failed).with_predictions(predicted);
        flight.with_source(self.source.clone())
    }

    /// Returns what the node left out of the prompt.
    pub const fn dropped(&self) -> Dropped {
        self.dropped
    }

    /// Returns the next item, or `None` after the last. An item may be empty, as a keep-alive.
    ///
    /// # Errors
    /// The generation failed. No item follows an error.
    pub async fn next(&mut self) -> Result<Option<GeneratedItem>, Fault> {
        if let Some(item) = self.filter.pop() {
            return Ok(Some(item));
        }
        let next = match self.first.take() {
            Some(first) => first.map(Some),
            None => self.stream.next().await,
        };
        match next {
            Ok(Some(item)) => {
                self.meter.count(&item);
                if let Some((_, response)) = &mut self.conversation {
                    response.push_str(&item.text);
                }
                if item.end.is_some() {
                    self.record_end();
                }
                self.filter.push(item);
                Ok(self.filter.pop())
            }
            Ok(None) => Ok(None),
            Err(mut fault) => {
                name_timeout(&mut fault, REQUEST_TIMEOUT);
                let outcome = Outcome::Failed(fault.code, self.stream.worker().1);
                self.shared.metrics.inferred(Some(&self.model), outcome);
                Err(fault)
            }
        }
    }

    /// Collects the whole generation.
    ///
    /// # Errors
    /// The generation failed before its end.
    pub async fn whole(mut self) -> Result<FinishedGeneration, Fault> {
        let mut whole = FinishedGeneration::default();
        while let Some(item) = self.next().await? {
            whole.text.push_str(&item.text);
            whole.reasoning.push_str(&item.reasoning);
            whole.tool_calls.extend_from_slice(&item.tool_calls);
            if let Some(end) = item.end {
                (whole.end, whole.reasoning_tokens) = (Some(end), item.reasoning_tokens);
            } else if item.token.is_some() || !item.logprobs.is_empty() {
                whole.tokens.push(item);
            }
        }
        Ok(whole)
    }

    fn record_end(&mut self) {
        let (node, attempts) = self.stream.worker();
        if let Some((conversation, response)) = self.conversation.take() {
            self.shared.conversations.remember(conversation.with(&response), node);
        }
        let whole = self.begun.elapsed();
        let report = RunReport {
            node,
            load: LoadReport::default(),
            queue_us: 0,
            model_load_us: 0,
            run_us: u64::try_from(whole.as_micros()).unwrap_or(u64::MAX),
            attempts,
            batch: 1,
        };
        self.shared.metrics.inferred(Some(&self.model), Outcome::Answered(&report, whole));
    }
}

/// A generation that has finished.
#[derive(Default)]
pub struct FinishedGeneration {
    pub text: String,
    /// The model's reasoning. Empty unless the request separates it from the text.
    pub reasoning: String,
    /// How many of the completion's tokens were reasoning.
    pub reasoning_tokens: u32,
    /// The tools that the model calls.
    pub tool_calls: Vec<ToolCall>,
    /// The generated tokens, in order.
    pub tokens: Vec<GeneratedItem>,
    /// Why the generation ended. A stream without an end fails before this struct is returned.
    pub end: Option<GeneratedEnd>,
}

#[cfg(test)]
mod tests {
    use lineside_wire::{EngineInfo, testing};

    use super::*;

    fn model(name: &str, is_text: bool) -> ModelInfo {
        let text = is_text.then_some(TextModel { context: 100, rows: 8, ..TextModel::default() });
        let engine = Some(Box::new(EngineInfo { text, ..EngineInfo::default() }));
        ModelInfo { engine, ..testing::model(name, ModelState::Ready) }
    }

    #[test]
    fn the_only_language_model_needs_no_name() {
        let models = [model("add", false), model("talk", true)];
        assert_eq!(find(&models, None, None).unwrap().0.name.as_str(), "talk");
        let fault = find(&models, Some("add"), None).unwrap_err();
        assert!(
            fault.message.contains("add is not a language model") && fault.message.contains("talk"),
            "{fault}"
        );
        assert_eq!(find(&models[..1], None, None).unwrap_err().code, FaultCode::ModelNotFound);
        assert_eq!(find(&models, Some("sing"), None).unwrap_err().code, FaultCode::ModelNotFound);
        let two = [model("sing", true), model("talk", true)];
        assert!(find(&two, None, None).unwrap_err().message.contains("sing, talk"));
    }
}
