//! Turns a conversation into the tokens of a prompt: continues its last message, and drops its oldest ones to fit the context.

use lineside_wire::{Fault, FaultCode};

use crate::{
    reasoning::{Position, ReasoningSyntax},
    request::{ChatMessage, Ending, invalid, unreadable},
    template::{Chat, ChatTemplate, TemplateError},
    tokens::{EncodeError, TextTokenizer},
};

/// Dropping messages leaves this fraction of the context, up to a maximum, for the response. Ollama leaves none, but it
/// shifts its context while it generates.
const RESERVE_DIVISOR: usize = 8;
const RESERVE_TOKENS_MAX: usize = 2048;

/// A tokenized prompt.
#[derive(Debug)]
pub(super) struct Encoded {
    /// `None` if the prompt was found to exceed the context before it was fully tokenized.
    pub(super) tokens: Option<Vec<u32>>,
    /// `None` for a model that does not reason, and for a prompt that is not a conversation.
    pub(super) reasoning: Option<(ReasoningSyntax, Position)>,
    /// Whether the prompt ends in the middle of a text, so that a leading space in the output is significant.
    pub(super) is_continued: bool,
    pub(super) dropped_messages: usize,
}

impl Encoded {
    /// Creates a prompt that the output continues as plain text.
    pub(super) const fn plain(tokens: Option<Vec<u32>>) -> Self {
        Self { tokens, reasoning: None, is_continued: true, dropped_messages: 0 }
    }
}

/// Encodes the prompt of one request.
pub(super) struct Encoder<'a> {
    pub(super) tokenizer: &'a TextTokenizer,
    pub(super) syntax: Option<ReasoningSyntax>,
    pub(super) is_reasoning_off: bool,
    pub(super) context: usize,
    pub(super) is_cancelled: &'a dyn Fn() -> bool,
}

impl Encoder<'_> {
    /// Encodes a text. `add_special_tokens` adds the tokens around it, which a chat template writes itself.
    pub(super) fn text(&self, text: &str, add_special_tokens: bool) -> Result<Option<Vec<u32>>, Fault> {
        match self.tokenizer.encode_bounded(text, add_special_tokens, self.context, self.is_cancelled) {
            Ok(tokens) => Ok(Some(tokens)),
            Err(EncodeError::TooLong) => Ok(None),
            Err(EncodeError::Cancelled) => Err(cancelled()),
            Err(EncodeError::Failed(error)) => Err(unreadable(&error)),
        }
    }

    /// Encodes all messages.
    pub(super) fn chat(&self, template: &ChatTemplate, chat: &Chat<'_>) -> Result<Encoded, Fault> {
        self.encode(self.render(template, chat), chat)
    }

    /// Encodes as many of the latest messages as leave room for a response, or else the fewest that make a conversation.
    pub(super) fn latest(
        &self,
        template: &ChatTemplate,
        chat: &Chat<'_>,
        max_tokens: Option<usize>,
    ) -> Result<Encoded, Fault> {
        let reserve = (self.context / RESERVE_DIVISOR).min(RESERVE_TOKENS_MAX);
        let reserve = reserve.min(max_tokens.unwrap_or(reserve)).max(1);
        let cuts = cuts(chat.messages);
        let (mut first, mut last) = (0, cuts.len() - 1);
        let mut best = None;
        // A binary search, which begins with the whole conversation because that usually fits.
        let mut at = 0;
        while first < last {
            let messages = retained_messages(chat.messages, cuts[at]);
            let chat = Chat { messages: &messages, ..*chat };
            let encoded = match self.render(template, &chat) {
                Err(TemplateError::TooLong | TemplateError::TooManySteps) => Encoded::plain(None),
                rendered => self.encode(rendered, &chat)?,
            };
            if encoded.tokens.as_ref().is_some_and(|tokens| tokens.len() + reserve <= self.context) {
                (best, last) = (Some(encoded), at);
            } else {
                first = at + 1;
            }
            at = first.midpoint(last);
        }
        let messages = retained_messages(chat.messages, cuts[last]);
        let encoded = best.map_or_else(|| self.chat(template, &Chat { messages: &messages, ..*chat }), Ok)?;
        Ok(Encoded { dropped_messages: chat.messages.len() - messages.len(), ..encoded })
    }

    fn encode(
        &self,
        rendered: Result<(String, Position), TemplateError>,
        chat: &Chat<'_>,
    ) -> Result<Encoded, Fault> {
        let (text, position) = rendered.map_err(|error| match error {
            TemplateError::Cancelled => cancelled(),
            TemplateError::TooLong => crate::request::context_overflow(None, error.to_string()),
            error => invalid(error.to_string()),
        })?;
        let has_text = |message: &ChatMessage| position == Position::Inside || !message.content.is_empty();
        Ok(Encoded {
            tokens: self.text(&text, false)?,
            reasoning: self.syntax.map(|syntax| (syntax, position)),
            is_continued: chat.ending == Ending::ContinueFinalMessage
                && chat.messages.last().is_some_and(has_text),
            dropped_messages: 0,
        })
    }

    fn render(&self, template: &ChatTemplate, chat: &Chat<'_>) -> Result<(String, Position), TemplateError> {
        let (mut chat, mut reasoning) = (Chat { ..*chat }, None);
        if let (Ending::ContinueFinalMessage, Some((last, earlier))) =
            (chat.ending, chat.messages.split_last())
        {
            reasoning = self.syntax.and_then(|syntax| unfinished_reasoning(last, syntax));
            if last.role != "assistant" || reasoning.is_none() && !last.content.is_empty() {
                // Some models reason before they continue a response.
                let position = if last.role == "assistant" { Position::Before } else { Position::After };
                return Ok((template.render(&chat, self.is_cancelled)?, position));
            }
            // The response has not begun, and a template would close the message's reasoning.
            chat = Chat { messages: earlier, ending: Ending::GenerationPrompt, ..chat };
        }
        let text = template.render(&chat, self.is_cancelled)?;
        let Some(syntax) = self.syntax else { return Ok((text, Position::After)) };
        Ok(match (Position::of(&text, syntax), reasoning) {
            (Position::Opened, Some(reasoning)) => (text + reasoning, Position::Inside),
            (_, Some(reasoning)) => (text + syntax.open + "\n" + reasoning, Position::Inside),
            // A template that always opens the block has no switch of its own.
            (Position::Opened, None) if self.is_reasoning_off => {
                (text + "\n" + syntax.close + "\n\n", Position::After)
            }
            (position, None) => (text, position),
        })
    }
}

/// Returns the reasoning of a message that has no response yet.
fn unfinished_reasoning(message: &ChatMessage, syntax: ReasoningSyntax) -> Option<&str> {
    if message.content.is_empty() {
        return message.reasoning.as_deref();
    }
    let reasoning = message.content.trim_start().strip_prefix(syntax.open)?;
    (!reasoning.contains(syntax.close)).then(|| reasoning.trim_start())
}

/// Returns the indices at which a shortened conversation may begin, ascending from 0. Many templates require a user's
/// message first, so it is cut at an assistant's message only within the last turn. It is never cut between a tool call
/// and its result.
fn cuts(messages: &[ChatMessage]) -> Vec<usize> {
    let last_user = messages.iter().rposition(|message| message.role == "user");
    let is_cut = |at: &usize| match messages[*at].role.as_str() {
        "user" => true,
        "assistant" => last_user < Some(*at),
        _ => false,
    };
    [0].into_iter().chain((1..messages.len()).filter(is_cut)).collect()
}

/// Returns the messages from `cut` on, preceded by any earlier system messages and the user's last message.
fn retained_messages(messages: &[ChatMessage], cut: usize) -> Vec<ChatMessage> {
    let last_user = messages.iter().rposition(|message| message.role == "user");
    let is_kept = |(at, message): &(usize, &ChatMessage)| {
        cut <= *at || Some(*at) == last_user || matches!(message.role.as_str(), "system" | "developer")
    };
    messages.iter().enumerate().filter(is_kept).map(|(_, message)| message.clone()).collect()
}

fn cancelled() -> Fault {
    Fault::new(FaultCode::Cancelled, "the request was cancelled while its prompt was tokenized")
}
