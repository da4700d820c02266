//! Separates a model's reasoning from its response, regardless of token boundaries. Pure state.
//!
//! Reasoning is one block at the start of the output, which the model or the chat template opens. A marker anywhere
//! else is ordinary text.

pub(crate) mod fuzzing;
#[cfg(test)]
mod tests;

use crate::tokens::TextTokenizer;

/// The maximum whitespace before the opening marker, in bytes. It is held back, and scanned again with each token.
const INDENT_BYTES_MAX: usize = 64;

/// The markers around a model's reasoning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReasoningSyntax {
    pub(crate) open: &'static str,
    pub(crate) close: &'static str,
}

const SYNTAXES: [ReasoningSyntax; 5] = [
    ReasoningSyntax { open: "<think>", close: "</think>" },
    ReasoningSyntax { open: "[THINK]", close: "[/THINK]" },
    ReasoningSyntax { open: "<seed:think>", close: "</seed:think>" },
    ReasoningSyntax { open: "<thought>", close: "</thought>" },
    ReasoningSyntax { open: "◁think▷", close: "◁/think▷" },
];

impl ReasoningSyntax {
    /// Returns the markers that a chat template mentions.
    pub(crate) fn of(template: &str) -> Option<Self> {
        SYNTAXES.into_iter().find(|syntax| template.contains(syntax.open) || template.contains(syntax.close))
    }

    /// Returns the markers that are tokens of a vocabulary. Some models reason although their template never mentions
    /// it.
    pub(crate) fn of_vocabulary(tokenizer: &TextTokenizer) -> Option<Self> {
        let has = |marker: &str| tokenizer.token(marker).is_some();
        SYNTAXES.into_iter().find(|syntax| has(syntax.open) && has(syntax.close))
    }
}

/// Returns a marker's token if it is a special token, which decodes to no text.
pub(crate) fn special_token(marker: &str, tokenizer: &TextTokenizer) -> Option<u32> {
    tokenizer.token(marker).filter(|token| tokenizer.decode(&[*token]).is_empty())
}

/// Where a prompt ends, relative to the block of reasoning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// The model may open the block.
    Before,
    /// The template has opened it.
    Opened,
    /// In the middle of reasoning that the caller supplied.
    Inside,
    /// The template has closed it, or another role's message is continued.
    After,
}

impl Position {
    /// Returns the position at the end of a generation prompt.
    pub(crate) fn of(prompt: &str, syntax: ReasoningSyntax) -> Self {
        match prompt.trim_end() {
            prompt if prompt.ends_with(syntax.open) => Self::Opened,
            prompt if prompt.ends_with(syntax.close) => Self::After,
            _ => Self::Before,
        }
    }
}

/// A piece of the output, in which the reasoning precedes the response.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Split {
    pub(crate) reasoning: String,
    pub(crate) response: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// An opening marker may follow. Models also repeat the one that the template wrote.
    Start,
    Reasoning,
    Response,
}

/// Splits the output of one generation.
#[derive(Clone, Debug)]
pub(crate) struct ReasoningSplitter {
    syntax: ReasoningSyntax,
    /// The markers that are special tokens.
    special: Vec<(u32, &'static str)>,
    /// Whether reasoning is separated. If not, `reasoning` keeps its markers and whitespace, so that both parts
    /// together are the raw output.
    separates: bool,
    state: State,
    has_opened: bool,
    /// Whitespace directly after a marker is dropped, and whitespace before one is kept, as in llama.cpp and Ollama.
    is_after_marker: bool,
    /// Text that may be the start of a marker.
    held: String,
}

impl ReasoningSplitter {
    /// `special` returns the [`special_token`] of a marker.
    pub(crate) fn new(
        syntax: ReasoningSyntax,
        position: Position,
        separates: bool,
        special: impl Fn(&str) -> Option<u32>,
    ) -> Self {
        let special = |marker: &'static str| Some((special(marker)?, marker));
        Self {
            syntax,
            special: [syntax.open, syntax.close].into_iter().filter_map(special).collect(),
            separates,
            state: if position == Position::Inside { State::Reasoning } else { State::Start },
            has_opened: matches!(position, Position::Opened | Position::Inside),
            is_after_marker: position == Position::Opened,
            held: String::new(),
        }
    }

    /// Returns the text to push for a special token that is a marker.
    pub(crate) fn marker(&self, token: u32) -> Option<&'static str> {
        let (_, marker) = self.special.iter().find(|(special, _)| *special == token)?;
        (!self.is_in_response()).then_some(*marker)
    }

    pub(crate) const fn separates(&self) -> bool {
        self.separates
    }

    /// Returns whether the output has a block of reasoning.
    pub(crate) const fn has_opened(&self) -> bool {
        self.has_opened
    }

    /// Returns whether the response has begun, so that no more reasoning can follow.
    pub(crate) fn is_in_response(&self) -> bool {
        self.state == State::Response
    }

    /// Splits the next piece of the output.
    pub(crate) fn push(&mut self, piece: &str) -> Split {
        let ReasoningSyntax { open, close } = self.syntax;
        let mut split = Split::default();
        self.held.push_str(piece);
        if self.state == State::Start {
            let text = self.held.trim_start();
            let indent = self.held.len() - text.len();
            if indent <= INDENT_BYTES_MAX && text.starts_with(open) {
                self.has_opened = true;
                self.is_after_marker = true;
                split.reasoning += &self.take(indent);
                split.reasoning += self.take_marker(open);
            } else if indent <= INDENT_BYTES_MAX && open.starts_with(text) {
                return split;
            }
            self.state = if self.has_opened { State::Reasoning } else { State::Response };
        }
        if self.state == State::Reasoning {
            let Some(at) = self.held.find(close) else {
                let is_prefix = |length: &usize| self.held.as_bytes().ends_with(&close.as_bytes()[..*length]);
                let prefix_bytes = (1..close.len()).rev().find(is_prefix).unwrap_or_default();
                split.reasoning += &self.take(self.held.len() - prefix_bytes);
                return split;
            };
            split.reasoning += &self.take(at);
            split.reasoning += self.take_marker(close);
            self.state = State::Response;
        }
        split.response = self.take(self.held.len());
        split
    }

    /// Splits the last piece. A block that was never closed is reasoning to its end.
    pub(crate) fn finish(&mut self, piece: &str) -> Split {
        let mut split = self.push(piece);
        let part = if self.has_opened { &mut split.reasoning } else { &mut split.response };
        *part += &self.take(self.held.len());
        split
    }

    fn take(&mut self, bytes: usize) -> String {
        let text: String = self.held.drain(..bytes).collect();
        if !(self.separates && self.is_after_marker) {
            return text;
        }
        let text = text.trim_start();
        self.is_after_marker = text.is_empty();
        text.to_owned()
    }

    /// Removes the marker at the start of `held`, and returns the text that it contributes to the output.
    fn take_marker(&mut self, marker: &'static str) -> &'static str {
        self.held.drain(..marker.len());
        self.is_after_marker = true;
        let is_special = self.special.iter().any(|(_, special)| *special == marker);
        if self.separates || is_special { "" } else { marker }
    }
}
