//! `generate_text` as JSON-RPC.

use std::{borrow::Cow, sync::Arc};

use lineside_gateway_api::fields::RPC_FIELDS;
use lineside_gateway_core::{
    flight::source::Source,
    inference::{
        Field, FinishedGeneration, Generation, GenerationOptions, GenerationRequest, MESSAGES_FIELDS,
        PROMPT_FIELDS, Prompt,
    },
    json::lenient::repair_surrogates,
    request_log::LoggedRequest,
};
use lineside_wire::{Fault, FaultCode, FinishReason, GeneratedEnd, GeneratedItem, ModelName, ToolCall};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::json::{Extra, ITEM, RpcContext, encoding_fault};
use crate::{
    jsonrpc::by_name,
    jsonrpc::{self, Call, Id, Outcome},
    socket::{Out, Outbox},
};

/// The params that `generate_text` adds to the common generation options.
const OWN_FIELDS: &[Field] =
    &[Field::honoured("model"), Field::honoured("version"), Field::honoured("prompt")];

impl RpcContext<'_> {
    pub(super) async fn generate(&self, call: &Call, logged: &mut LoggedRequest) -> Outcome {
        let repaired = call.params.clone().map(repair_surrogates);
        let (extra, options, params) = text(repaired.as_deref())?;
        let prompt = params.prompt()?;
        let TextParams { model, version, .. } = params;
        let items = self.items.as_ref().zip(call.id.as_deref()).filter(|_| extra.stream);
        if extra.stream && self.items.is_none() {
            let text = "params: a streamed result needs the WebSocket at /rpc/ws: leave stream out";
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
        self.ignore(&options.ignored);
        let inference = self.inference(call, logged, &extra);
        let model = inference.language_model(model.as_deref(), version.as_deref()).await?;
        logged.is_for(model.name.as_str());
        let request = GenerationRequest::new(&model, &options, &prompt)?;
        let text = inference.generate(request).await.map_err(|error| self.failed(logged, error))?;
        let flight = text.flight();
        let source = flight.source.clone();
        logged.flight = Some(flight);
        let model = model.name;
        let generated = match items {
            Some((outbox, id)) => stream_text(outbox, id, &model, text).await?,
            None => {
                let FinishedGeneration { text, reasoning, tool_calls, end, .. } = text.whole().await?;
                GeneratedText { reasoning, tool_calls, ..GeneratedText::new(&model, end, Some(text), None) }
            }
        };
        let json = serde_json::to_vec(&GeneratedText { source, ..generated })
            .map_err(|error| encoding_fault(&error))?;
        let reservation = self.shard.shared.bodies.reserve(json.len())?;
        self.hold(json, reservation)
    }
}

/// Parses the params of `generate_text`. Pure.
///
/// # Errors
/// A param is invalid. The message names it.
pub fn text(params: Option<&[u8]>) -> Result<(Extra, GenerationOptions, TextParams<'_>), Fault> {
    let params = by_name(params)?;
    let invalid = |error| Fault::new(FaultCode::InvalidParams, format!("params: {error}"));
    let text: TextParams<'_> = serde_json::from_slice(params).map_err(invalid)?;
    let fields = if text.messages.is_some() { MESSAGES_FIELDS } else { PROMPT_FIELDS };
    // The reasoning stays in `text`.
    let options = GenerationOptions::read(&[OWN_FIELDS, RPC_FIELDS, fields], params, false)?;
    Ok((jsonrpc::params(Some(params))?, options, text))
}

/// The params of `generate_text`, in addition to [`GenerationOptions`] and [`Extra`].
#[derive(Deserialize)]
pub struct TextParams<'a> {
    #[serde(default, borrow)]
    model: Option<Cow<'a, str>>,
    #[serde(default, borrow)]
    version: Option<Cow<'a, str>>,
    #[serde(default, borrow)]
    prompt: Option<&'a RawValue>,
    #[serde(default, borrow)]
    messages: Option<&'a RawValue>,
    #[serde(default, borrow)]
    tools: Option<&'a RawValue>,
}

impl<'a> TextParams<'a> {
    /// Returns the prompt: a text to complete, or a chat.
    ///
    /// # Errors
    /// Neither or both of `prompt` and `messages` are given.
    pub fn prompt(&self) -> Result<Prompt<'a>, Fault> {
        match (self.prompt, self.messages) {
            (Some(prompt), None) => Ok(Prompt::Text { prompt }),
            (None, Some(messages)) => Ok(Prompt::Chat { messages, tools: self.tools }),
            (Some(_), Some(_)) | (None, None) => {
                let text = "params: give a prompt or messages, and not both";
                Err(Fault::new(FaultCode::InvalidParams, text))
            }
        }
    }
}

/// The result of `generate_text`.
#[derive(Serialize)]
struct GeneratedText<'a> {
    model: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    reasoning: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tool_calls: Vec<ToolCall>,
    #[serde(skip_serializing_if = "Option::is_none")]
    items: Option<u64>,
    finish_reason: Option<FinishReason>,
    usage: TextUsage,
    #[serde(flatten)]
    source: Option<Arc<Source>>,
}

#[derive(Default, Serialize)]
struct TextUsage {
    prompt_tokens: u32,
    cached_tokens: u32,
    completion_tokens: u32,
}

impl<'a> GeneratedText<'a> {
    fn new(
        model: &'a ModelName,
        end: Option<GeneratedEnd>,
        text: Option<String>,
        items: Option<u64>,
    ) -> Self {
        let usage = end.map(|end| TextUsage {
            prompt_tokens: end.prompt_tokens,
            cached_tokens: end.cached_tokens,
            completion_tokens: end.completion_tokens,
        });
        let finish_reason = end.map(|end| end.reason);
        let usage = usage.unwrap_or_default();
        Self {
            model: model.as_str(),
            text,
            reasoning: String::new(),
            tool_calls: Vec::new(),
            items,
            finish_reason,
            usage,
            source: None,
        }
    }
}

/// Streams a generation as one notification per token, and returns the final result.
async fn stream_text<'a>(
    outbox: &Outbox,
    id: Id<'_>,
    model: &'a ModelName,
    mut text: Generation,
) -> Result<GeneratedText<'a>, Fault> {
    #[derive(Serialize)]
    struct Item<'a> {
        id: Id<'a>,
        number: u64,
        item: GeneratedItem,
    }
    let mut number = 0;
    let mut last_end = None;
    while let Some(item) = text.next().await? {
        // A keep-alive. The WebSocket has its own.
        if item == GeneratedItem::default() {
            continue;
        }
        last_end = item.end;
        let text = jsonrpc::notification(ITEM, &Item { id, number, item });
        // Fails only if the connection has closed, which also cancels this call.
        drop(outbox.send(Out::Text(text, None)).await);
        number += 1;
    }
    Ok(GeneratedText::new(model, last_end, None, Some(number)))
}
