//! Decodes the body of a completion into items. Pure: the result does not depend on how the body is split.

use std::{collections::VecDeque, mem};

use lineside_wire::{FinishReason, GeneratedEnd, GeneratedItem, TokenLogprob};
use serde::{Deserialize, de::IgnoredAny};

use super::{
    errors::ResponseError,
    events::{Event, EventReader},
    logprobs::Logprobs,
    tool_calls::{Fragment, ToolCalls},
};
use crate::UpstreamFailure;

/// Most bytes from one token to the next, which bounds lines, events and comments. An event has some 300 bytes, but a
/// server that ignores `stream` sends the whole completion as one.
pub(super) const EVENT_BYTES_MAX: usize = 1 << 20;

/// Most memory of a completion's items, which a caller that does not stream collects. It holds some 200,000 tokens.
const COMPLETION_BYTES_MAX: usize = 32 << 20;

/// What the request asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Expected {
    pub max_tokens: Option<u32>,
    pub logprobs: Option<u8>,
    pub has_tools: bool,
    pub requires_tool_call: bool,
    /// Only the first tool call counts: Ollama ignores `parallel_tool_calls`.
    pub is_single_call: bool,
    /// Whether the caller accepts an answer for which the upstream dropped the tools.
    pub may_drop_tools: bool,
    /// Whether the request has a reasoning effort, for which template variables are added.
    pub has_effort: bool,
    pub reasoning: Reasoning,
    /// Lineside sends an empty chunk while it holds text back or pauses a generation. Elsewhere one proves no progress.
    pub has_empty_tokens: bool,
}

/// Where the upstream's reasoning goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reasoning {
    /// Into the text, between `<think>` and `</think>`.
    #[default]
    InText,
    /// Into [`GeneratedItem::reasoning`].
    Separate,
    /// Nowhere, because the text must be JSON.
    Omitted,
}

#[derive(Deserialize)]
struct Chunk<'a> {
    #[serde(borrow)]
    choices: Option<Vec<&'a serde_json::value::RawValue>>,
    usage: Option<Usage>,
    error: Option<IgnoredAny>,
    /// Older versions of vLLM write `error` here.
    object: Option<String>,
}

#[derive(Deserialize)]
struct Choice<'a> {
    #[serde(borrow)]
    delta: Option<Delta<'a>>,
    /// Where the server does not stream.
    #[serde(borrow)]
    message: Option<Delta<'a>>,
    text: Option<String>,
    logprobs: Option<Logprobs>,
    finish_reason: Option<String>,
}

#[derive(Default, Deserialize)]
struct Delta<'a> {
    content: Option<String>,
    refusal: Option<String>,
    reasoning_content: Option<String>,
    reasoning: Option<String>,
    #[serde(borrow)]
    tool_calls: Option<Vec<Fragment<'a>>>,
}

#[derive(Clone, Copy, Default, Deserialize)]
pub(super) struct Usage {
    prompt_tokens: Option<u32>,
    completion_tokens: Option<u32>,
    total_tokens: Option<u32>,
    prompt_tokens_details: Option<PromptDetails>,
    completion_tokens_details: Option<CompletionDetails>,
}

#[derive(Clone, Copy, Deserialize)]
struct CompletionDetails {
    reasoning_tokens: Option<u32>,
}

#[derive(Clone, Copy, Deserialize)]
struct PromptDetails {
    cached_tokens: Option<u32>,
}

impl Usage {
    /// The tokens to charge; `None` where the server only sent zeros.
    pub(super) fn total(self) -> Option<u64> {
        let count = |tokens: Option<u32>| u64::from(tokens.unwrap_or(0));
        let total = count(self.total_tokens).max(count(self.prompt_tokens) + count(self.completion_tokens));
        (total > 0).then_some(total)
    }
}

/// How far a completion is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Progress {
    #[default]
    Generating,
    /// The finish reason has come; the usage may follow.
    Finishing,
    /// `[DONE]` has come; only the end of the body follows.
    Done,
    /// Nothing more is read.
    Closed,
}

#[derive(Default)]
pub(super) struct CompletionDecoder {
    expected: Expected,
    events: EventReader,
    progress: Progress,
    items: VecDeque<GeneratedItem>,
    /// Comes after the items.
    error: Option<ResponseError>,
    reason: Option<FinishReason>,
    usage: Option<Usage>,
    calls: ToolCalls,
    /// Chunks with a token, each of which has at least one.
    tokens: u32,
    /// Those of them with reasoning.
    reasoning_tokens: u32,
    bytes_since_token: usize,
    completion_bytes: usize,
    is_reasoning: bool,
    has_content: bool,
    has_logprobs: bool,
}

impl CompletionDecoder {
    pub(super) fn new(expected: Expected) -> Self {
        Self { expected, ..Self::default() }
    }

    pub(super) const fn progress(&self) -> Progress {
        self.progress
    }

    /// The tokens of prompt and completion, if the server reported them.
    pub(super) fn used_tokens(&self) -> Option<u64> {
        self.usage?.total()
    }

    /// Takes the next item, or the error that follows the last one.
    pub(super) fn pop(&mut self) -> Result<Option<GeneratedItem>, ResponseError> {
        match self.items.pop_front() {
            Some(item) => Ok(Some(item)),
            None => self.error.take().map_or(Ok(None), Err),
        }
    }

    /// Reads the next part of the body.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
            if matches!(self.progress, Progress::Done | Progress::Closed) {
                return;
            }
            if let Err(error) = self.read(piece) {
                self.close(Err(error));
            }
        }
    }

    /// Ends the body. The last item or an error follows.
    pub(super) fn finish(&mut self) {
        let event = self
            .events
            .finish()
            .filter(|_| matches!(self.progress, Progress::Generating | Progress::Finishing));
        let result = event.map_or(Ok(()), |event| self.event(event));
        self.close(result);
    }

    fn close(&mut self, result: Result<(), ResponseError>) {
        if mem::replace(&mut self.progress, Progress::Closed) == Progress::Closed {
            return;
        }
        // After the finish reason the text is complete, and an error only costs the usage.
        let result = if self.reason.is_some() { Ok(()) } else { result };
        match result.and_then(|()| self.last_item()) {
            Ok(item) => self.items.push_back(item),
            Err(error) => self.error = Some(error),
        }
    }

    fn read(&mut self, piece: &[u8]) -> Result<(), ResponseError> {
        self.bytes_since_token += piece.len();
        if self.bytes_since_token > EVENT_BYTES_MAX {
            return Err(ResponseError::failed(format!(
                "it sent more than {EVENT_BYTES_MAX} bytes without a token"
            )));
        }
        self.events.read(piece)?.map_or(Ok(()), |event| self.event(event))
    }

    fn event(&mut self, event: Event) -> Result<(), ResponseError> {
        let data = match event {
            Event::Data(data) => data,
            Event::Error(data) => return Err(self.reported(&data)),
        };
        if data.trim_ascii() == b"[DONE]" {
            self.progress = Progress::Done;
            if self.reason.is_none() {
                self.close(Ok(()));
            }
            return Ok(());
        }
        let malformed =
            |error| ResponseError::failed(format!("it sent an incomplete or malformed event: {error}"));
        let chunk: Chunk<'_> = serde_json::from_slice(&data).map_err(malformed)?;
        if chunk.error.is_some() || chunk.object.as_deref() == Some("error") {
            return Err(self.reported(&data));
        }
        match chunk.choices.as_deref().filter(|_| self.reason.is_none()) {
            None | Some([]) => {}
            Some([choice]) => self.choice(serde_json::from_str(choice.get()).map_err(malformed)?)?,
            Some(_) => return Err(ResponseError::failed("it sent several choices, but one was requested")),
        }
        // A usage before the finish reason is only a running count.
        if self.progress == Progress::Finishing {
            self.usage = chunk.usage.filter(|usage| usage.total().is_some()).or(self.usage);
        }
        Ok(())
    }

    /// An error after a token is a failure whatever it says: the prompt was accepted, and its tokens count.
    fn reported(&self, event: &[u8]) -> ResponseError {
        let error = ResponseError::reported(event);
        if self.tokens == 0 { error } else { ResponseError::failed(error.problem) }
    }

    fn choice(&mut self, choice: Choice<'_>) -> Result<(), ResponseError> {
        let Choice { delta, message, text, logprobs, finish_reason } = choice;
        let Delta { content, refusal, reasoning_content, reasoning, tool_calls } =
            delta.or(message).unwrap_or_default();
        let is_set = |text: &String| !text.is_empty();
        let content = [text, content, refusal].into_iter().flatten().find(is_set);
        let reasoning = [reasoning_content, reasoning].into_iter().flatten().find(is_set);
        let finish_reason = finish_reason.filter(is_set);
        let fragments = tool_calls.unwrap_or_default();
        let logprobs = logprobs.zip(self.expected.logprobs).map(|(logprobs, top)| logprobs.per_token(top));
        let logprobs = logprobs.unwrap_or_default();
        let is_token =
            content.is_some() || reasoning.is_some() || !fragments.is_empty() || !logprobs.is_empty();

        if is_token {
            // The last chunk may add text that was held back, so it is never one too many.
            if finish_reason.is_none() && self.expected.max_tokens.is_some_and(|max| self.tokens >= max) {
                self.reason = Some(FinishReason::Length);
                self.close(Ok(()));
                return Ok(());
            }
            for fragment in fragments {
                self.completion_bytes += self.calls.add(fragment)?;
            }
            let item = self.item(reasoning, content);
            self.tokens += 1;
            self.push(item, logprobs)?;
        } else if self.expected.has_empty_tokens && finish_reason.is_none() {
            // It restarts the timeout. It may be a paused generation's keep-alive, so it does not count against `max_tokens`.
            self.push(GeneratedItem::default(), Vec::new())?;
        }
        if let Some(reason) = finish_reason {
            self.reason = Some(parse_reason(&reason)?);
            self.progress = Progress::Finishing;
        }
        Ok(())
    }

    /// Returns an item with a chunk's text, and its reasoning where the caller wants it.
    fn item(&mut self, reasoning: Option<String>, content: Option<String>) -> GeneratedItem {
        let mut item = GeneratedItem::default();
        self.reasoning_tokens += u32::from(reasoning.is_some());
        match (reasoning, self.expected.reasoning) {
            (None, _) | (_, Reasoning::Omitted) => {}
            (Some(reasoning), Reasoning::Separate) => item.reasoning = reasoning,
            (Some(reasoning), Reasoning::InText) => {
                if !mem::replace(&mut self.is_reasoning, true) {
                    item.text.push_str("<think>");
                }
                item.text.push_str(&reasoning);
            }
        }
        if let Some(content) = content {
            if mem::take(&mut self.is_reasoning) {
                item.text.push_str("</think>");
            }
            item.text.push_str(&content);
            self.has_content = true;
        }
        item
    }

    /// Queues the items of one chunk. An item has the logprobs of one token, and the first has the text.
    fn push(
        &mut self,
        mut item: GeneratedItem,
        logprobs: Vec<Vec<TokenLogprob>>,
    ) -> Result<(), ResponseError> {
        self.bytes_since_token = 0;
        self.has_logprobs |= !logprobs.is_empty();
        let rows = if logprobs.is_empty() { vec![Vec::new()] } else { logprobs };
        for logprobs in rows {
            let row_bytes: usize =
                logprobs.iter().map(|token| size_of_val(token) + token.text.len() + token.bytes.len()).sum();
            self.completion_bytes +=
                size_of::<GeneratedItem>() + item.text.len() + item.reasoning.len() + row_bytes;
            if self.completion_bytes > COMPLETION_BYTES_MAX {
                return Err(ResponseError::failed(format!(
                    "its completion takes more than {COMPLETION_BYTES_MAX} bytes: set max_tokens"
                )));
            }
            self.items.push_back(GeneratedItem { logprobs, ..mem::take(&mut item) });
        }
        Ok(())
    }

    fn last_item(&mut self) -> Result<GeneratedItem, ResponseError> {
        let reason =
            self.reason.ok_or_else(|| ResponseError::failed("its response ended without a finish reason"))?;
        let is_cut = reason == FinishReason::Length;
        let mut text = String::from(if self.is_reasoning && !is_cut { "</think>" } else { "" });
        let mut tool_calls = mem::take(&mut self.calls).finish(is_cut, &mut text)?;
        if self.expected.is_single_call {
            tool_calls.truncate(1);
        }
        // The server works, so these do not count against its circuit breaker.
        let ignored = |option: &str| ResponseError {
            failure: UpstreamFailure::Rejected,
            problem: format!(
                "it ignored {option}: leave that out, or use a server and model that support it"
            ),
        };
        if self.expected.logprobs.is_some() && self.has_content && !self.has_logprobs {
            return Err(ignored("logprobs"));
        }
        if self.expected.requires_tool_call && tool_calls.is_empty() && !is_cut {
            return Err(ignored("tool_choice"));
        }
        if !self.expected.has_tools && !tool_calls.is_empty() {
            return Err(ResponseError::failed("it called a tool, but the request has none"));
        }
        let usage = self.usage.unwrap_or_default();
        let end = GeneratedEnd {
            reason: if is_cut || tool_calls.is_empty() { reason } else { FinishReason::ToolCalls },
            prompt_tokens: usage.prompt_tokens.unwrap_or(0),
            cached_tokens: usage.prompt_tokens_details.and_then(|details| details.cached_tokens).unwrap_or(0),
            completion_tokens: usage.completion_tokens.unwrap_or(self.tokens),
        };
        let reported = usage.completion_tokens_details.and_then(|details| details.reasoning_tokens);
        let reasoning_tokens = reported.unwrap_or(self.reasoning_tokens).min(end.completion_tokens);
        Ok(GeneratedItem { text, tool_calls, reasoning_tokens, end: Some(end), ..GeneratedItem::default() })
    }
}

/// Returns `Stop` or `Length`. Whether tools were called shows in the calls, on which servers agree better.
fn parse_reason(reason: &str) -> Result<FinishReason, ResponseError> {
    match reason {
        "stop" | "tool_calls" | "eos" | "eos_token" | "stop_sequence" => Ok(FinishReason::Stop),
        "length" | "model_length" => Ok(FinishReason::Length),
        // The wire has no such reason, and `stop` would pass a cut text as complete.
        "content_filter" => Err(ResponseError {
            failure: UpstreamFailure::Rejected,
            problem: "its content filter stopped the completion (content_filter)".to_owned(),
        }),
        other => Err(ResponseError::failed(format!("it ended the completion with the reason {other}"))),
    }
}
