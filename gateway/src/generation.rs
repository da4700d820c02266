//! Texts by language models, whatever protocol asks for them.
//!
//! ```text
//!   OpenAI, JSON-RPC, generate, QUIC ──> TextOptions + Prompt ──> TextCall ──> a node ──> RunningText, token by token
//!                                                   └ the node that wrote the last answer of the conversation first
//! ```
//!
//! The time that a request has counts until its first token, and then from each to the next: how long a text becomes,
//! nobody knows before, and `max_tokens` bounds it.

mod conversation;
mod fields;
mod request;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_client::{CallError, TextCall, TextStream};
use lineside_wire::{
    CallContext, Fault, FaultCode, GenerateParams, GeneratedEnd, GeneratedItem, LoadReport, ModelInfo,
    ModelName, ModelState, NodeId, RunReport, TextModel, ToolCall,
};
use tokio::time::Instant;

use crate::{
    Cluster,
    errors::{call_fault, known_so_far},
    metrics::{Outcome, Pending},
    oip,
    shared::{HeldPlace, Shared},
};

pub(crate) use conversation::Conversations;
pub(crate) use fields::answer as answer_fields;
pub(crate) use request::{Prompt, Stops, TextOptions};

use conversation::Conversation;
use request::Document;

/// A text that is asked for.
pub(crate) struct TextRequest {
    pub(crate) params: GenerateParams,
    prompt: Bytes,
    conversation: Option<Conversation>,
    /// Whether the answer must keep to something that only some nodes can.
    has_schema: bool,
    /// Texts that a node writes at once.
    rows: u32,
}

/// Finds the language model that is meant: without a name, the only one that there is.
///
/// # Errors
/// There is none, or there are several, or it is no language model.
pub(crate) fn find<'a>(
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
            let text = "no node serves a language model: docs/guides/language-models.md tells how to get one";
            return Err(Fault::new(FaultCode::ModelNotFound, text));
        }
        (None, several) => {
            let text = format!("there are several language models: name one of {}", several.join(", "));
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
    };
    let model = oip::find(models, name, version)?;
    if model.state != ModelState::Ready && !oip::takes_requests(model) {
        return Err(oip::not_ready(model));
    }
    text(model).ok_or_else(|| {
        let there = match &names[..] {
            [] => "there is none here".to_owned(),
            names => format!("here there are {}", names.join(", ")),
        };
        let text = format!("{name} is no language model, and writes no texts; {there}");
        Fault::new(FaultCode::InvalidParams, text)
    })
}

impl TextRequest {
    /// A text by this model.
    ///
    /// # Errors
    /// What is wrong with the options or the prompt.
    pub(crate) fn new(
        (model, text): (&ModelInfo, TextModel),
        has_version: bool,
        options: &TextOptions,
        prompt: &Prompt<'_>,
    ) -> Result<Self, Fault> {
        let version = has_version.then_some(model.version);
        let document = Document::new(prompt, options);
        let params = options.params(model.name.clone(), version)?;
        let params = GenerateParams { tool_calls: document.has_tools(), ..params };
        let conversation = prompt.messages().and_then(|messages| Conversation::of(&model.name, messages));
        let has_schema = document.has_schema();
        Ok(Self { params, prompt: document.json(), conversation, has_schema, rows: text.rows })
    }

    /// One that a program has put together, whose prompt is behind its params.
    pub(crate) fn forwarded(params: GenerateParams, prompt: Bytes, models: &[ModelInfo]) -> Self {
        // What cannot be read, the node will tell.
        let document = serde_json::from_slice::<Document<'_>>(&prompt).unwrap_or_default();
        let conversation =
            document.messages.and_then(|messages| Conversation::of(&params.model, messages.get()));
        let has_schema = document.has_schema();
        let rows = find(models, Some(params.model.as_str()), None).map_or(0, |(_, text)| text.rows);
        Self { params, prompt, conversation, has_schema, rows }
    }

    /// The same once more, as another of several answers.
    pub(crate) fn another(&self, number: u32) -> Self {
        let seed = self.params.seed.map(|seed| seed.wrapping_add(number.into()));
        Self {
            params: GenerateParams { seed, ..self.params.clone() },
            prompt: self.prompt.clone(),
            conversation: self.conversation.clone(),
            has_schema: self.has_schema,
            rows: self.rows,
        }
    }
}

/// A text on its way. Dropping it ends the text.
pub(crate) struct RunningText {
    stream: TextStream,
    shared: Arc<Shared>,
    model: ModelName,
    begun: Instant,
    /// The answer so far, where a conversation may go on from it.
    conversation: Option<(Conversation, String)>,
    _place: Option<HeldPlace>,
    _pending: Pending,
}

impl Shared {
    /// Begins a text, and waits for its first token: longer behind a long prompt, unless the request names a `timeout`. It
    /// keeps its place until its end, where it has one of its own.
    pub(crate) async fn generate(
        self: &Arc<Self>,
        cluster: &dyn Cluster,
        place: Option<HeldPlace>,
        request: TextRequest,
        timeout: Option<Duration>,
        mut context: CallContext,
    ) -> Result<RunningText, (CallError, Fault)> {
        let TextRequest { params, prompt, conversation, has_schema, rows } = request;
        let config = self.config();
        let patience = timeout.unwrap_or(config.deadline).min(config.deadline_max);
        drop(config);
        let model = params.model.clone();
        let pending = self.metrics.pending(&model);
        let known = conversation.as_ref().and_then(|conversation| self.conversations.find(conversation));
        let known_at = known.map(|node| (node, rows));
        let begun = Instant::now();
        let span = self.trace_call(model.as_str(), &mut context);
        let call = TextCall {
            params,
            prompt,
            patience,
            waits_for_reading: timeout.is_none(),
            context,
            known_at,
            has_schema,
        };
        match cluster.generate(call).await {
            Ok(stream) => {
                // Until its first token: how long it becomes is its reader's affair, too.
                if let Some(span) = span {
                    self.traced_text(span, stream.node, stream.attempts);
                }
                Ok(RunningText {
                    stream,
                    shared: Arc::clone(self),
                    model,
                    begun,
                    conversation: conversation.map(|conversation| (conversation, String::new())),
                    _place: place,
                    _pending: pending,
                })
            }
            Err(error) => {
                let fault = known_so_far(cluster, call_fault(&error, || cluster.models()));
                if let Some(span) = span {
                    self.traced_failure(span, &error, &fault);
                }
                self.metrics.inferred(Some(&model), Outcome::Failed(fault.code, error.attempts()));
                tracing::debug!(%model, code = fault.code.name(), %error, "a text did not begin");
                Err((error, fault))
            }
        }
    }
}

impl RunningText {
    /// Who writes it.
    pub(crate) fn node(&self) -> NodeId {
        self.stream.node
    }

    /// Tries until its first token.
    pub(crate) fn attempts(&self) -> u8 {
        self.stream.attempts
    }

    /// The next item; `None` behind the last.
    ///
    /// # Errors
    /// Why it does not come to its end. Nothing comes after an error.
    pub(crate) async fn next(&mut self) -> Result<Option<GeneratedItem>, Fault> {
        match self.stream.next().await {
            Ok(Some(item)) => {
                if let Some((_, answer)) = &mut self.conversation {
                    answer.push_str(&item.text);
                }
                if item.end.is_some() {
                    self.ended();
                }
                Ok(Some(item))
            }
            Ok(None) => Ok(None),
            Err(error) => {
                let fault = error.fault();
                let outcome = Outcome::Failed(fault.code, self.stream.attempts);
                self.shared.metrics.inferred(Some(&self.model), outcome);
                Err(fault)
            }
        }
    }

    /// All of it.
    ///
    /// # Errors
    /// Why it did not come to its end.
    pub(crate) async fn whole(mut self) -> Result<WholeText, Fault> {
        let mut whole = WholeText::default();
        while let Some(item) = self.next().await? {
            whole.text.push_str(&item.text);
            whole.tool_calls.extend_from_slice(&item.tool_calls);
            if let Some(end) = item.end {
                whole.end = Some(end);
            } else {
                whole.tokens.push(item);
            }
        }
        Ok(whole)
    }

    fn ended(&mut self) {
        if let Some((conversation, answer)) = self.conversation.take() {
            self.shared.conversations.remember(conversation.with(&answer), self.stream.node);
        }
        let whole = self.begun.elapsed();
        let report = RunReport {
            node: self.stream.node,
            load: LoadReport::default(),
            queue_us: 0,
            run_us: u64::try_from(whole.as_micros()).unwrap_or(u64::MAX),
            attempts: self.stream.attempts,
            batch: 1,
        };
        self.shared.metrics.inferred(Some(&self.model), Outcome::Answered(&report, whole));
    }
}

/// A text that has come to its end.
#[derive(Default)]
pub(crate) struct WholeText {
    pub(crate) text: String,
    /// The tools that the model calls.
    pub(crate) tool_calls: Vec<ToolCall>,
    /// Its tokens, in their order.
    pub(crate) tokens: Vec<GeneratedItem>,
    /// Why it ended; a text without an end is an error before this is made.
    pub(crate) end: Option<GeneratedEnd>,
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
            fault.message.contains("add is no language model") && fault.message.contains("talk"),
            "{fault}"
        );
        assert_eq!(find(&models[..1], None, None).unwrap_err().code, FaultCode::ModelNotFound);
        assert_eq!(find(&models, Some("sing"), None).unwrap_err().code, FaultCode::ModelNotFound);
        let two = [model("sing", true), model("talk", true)];
        assert!(find(&two, None, None).unwrap_err().message.contains("sing, talk"));
    }
}
