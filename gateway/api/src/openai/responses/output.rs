//! The response object and its output items, as OpenAI's clients read them. Pure.

use lineside_wire::{GeneratedEnd, TokenLogprob};
use serde::Serialize;
use serde_json::{Value, json, value::RawValue};

use super::{json::raw, request::Echo};

#[derive(Serialize)]
pub(super) struct Response {
    pub(super) id: String,
    object: &'static str,
    created_at: u64,
    pub(super) completed_at: Option<u64>,
    pub(super) status: Status,
    pub(super) error: Value,
    pub(super) incomplete_details: Value,
    model: String,
    pub(super) output: Vec<Item>,
    pub(super) usage: Value,
    background: bool,
    #[serde(flatten)]
    echo: Echo,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    InProgress,
    Completed,
    Incomplete,
    Failed,
}

#[derive(Serialize)]
pub(super) struct Item {
    pub(super) id: String,
    #[serde(flatten)]
    pub(super) body: ItemBody,
    pub(super) status: Status,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum ItemBody {
    Reasoning { summary: [(); 0], content: Vec<Part> },
    Message { role: &'static str, content: Vec<Part> },
    FunctionCall { call_id: String, name: String, arguments: String },
}

/// The one content part of a message or of reasoning.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum Part {
    ReasoningText { text: String },
    OutputText { text: String, annotations: [(); 0], logprobs: Vec<Logprob> },
}

/// A generated token, and the most likely ones in its place.
#[derive(Serialize)]
pub(super) struct Logprob {
    #[serde(flatten)]
    chosen: Candidate,
    top_logprobs: Vec<Candidate>,
}

#[derive(Serialize)]
struct Candidate {
    token: String,
    bytes: Vec<u8>,
    logprob: f32,
}

impl Response {
    /// A response in progress, without output. `now` is in seconds since 1970.
    pub(super) fn new(id: &str, model: String, echo: Echo, now: u64) -> Self {
        Self {
            id: format!("resp_{id}"),
            object: "response",
            created_at: now,
            completed_at: None,
            status: Status::InProgress,
            error: Value::Null,
            incomplete_details: Value::Null,
            model,
            output: Vec::new(),
            usage: Value::Null,
            background: false,
            echo,
        }
    }

    /// The id of the next output item. Clients key their state by it, so it is unique across responses.
    pub(super) fn next_item_id(&self, prefix: &str) -> String {
        format!("{prefix}_{}_{}", self.id.trim_start_matches("resp_"), self.output.len())
    }
}

impl ItemBody {
    /// Converts the item for a later request's `input`.
    pub(super) fn as_input(&self) -> Box<RawValue> {
        match self {
            Self::Reasoning { content, .. } | Self::Message { content, .. } => {
                content.first().map_or_else(|| raw(self), Part::as_input)
            }
            Self::FunctionCall { .. } => raw(self),
        }
    }
}

impl Part {
    /// Returns this output as an item for a later request's `input`, without the log probabilities, which are far
    /// larger than the text.
    pub(super) fn as_input(&self) -> Box<RawValue> {
        raw(&match self {
            Self::ReasoningText { text } => json!({"type": "reasoning", "content": text}),
            Self::OutputText { text, .. } => json!({"role": "assistant", "content": text}),
        })
    }

    pub(super) const fn is_reasoning(&self) -> bool {
        matches!(self, Self::ReasoningText { .. })
    }

    /// Returns a reasoning or message item with this content.
    pub(super) const fn item(is_reasoning: bool, content: Vec<Self>) -> ItemBody {
        if is_reasoning {
            ItemBody::Reasoning { summary: [], content }
        } else {
            ItemBody::Message { role: "assistant", content }
        }
    }
}

impl Logprob {
    /// Converts a node's list, which begins with the generated token.
    pub(super) fn of(tokens: Vec<TokenLogprob>) -> Option<Self> {
        let mut candidates = tokens.into_iter().map(|TokenLogprob { text, bytes, logprob, .. }| {
            let bytes = if bytes.is_empty() { text.clone().into_bytes() } else { bytes };
            Candidate { token: text, bytes, logprob }
        });
        Some(Self { chosen: candidates.next()?, top_logprobs: candidates.collect() })
    }

    pub(super) const fn byte_length(&self) -> usize {
        self.chosen.bytes.len()
    }
}

pub(super) fn usage(end: &GeneratedEnd, reasoning_tokens: u32) -> Value {
    json!({
        "input_tokens": end.prompt_tokens,
        "input_tokens_details": {"cached_tokens": end.cached_tokens, "cache_write_tokens": 0},
        "output_tokens": end.completion_tokens,
        "output_tokens_details": {"reasoning_tokens": reasoning_tokens},
        "total_tokens": u64::from(end.prompt_tokens) + u64::from(end.completion_tokens),
    })
}
