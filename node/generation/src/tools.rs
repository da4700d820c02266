//! Tools that a model may call, and the calls in what it writes. Pure state.
//!
//! Each family of models has a way of its own to write a call, which its chat template shows. A call is told once it is whole
//! and proves to be one: what only looks like a call is text like any other.

mod messages;
mod offered;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher as _, RandomState};

use lineside_wire::ToolCall;
use serde::Deserialize;
use serde_json::value::RawValue;

pub(crate) use messages::{for_template, name_results};
pub use offered::ToolChoice;
pub(crate) use offered::{OfferedTool, offered};

use crate::tokens::TextTokenizer;

/// How a model writes the tools that it calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToolSyntax {
    /// `<tool_call>{"name": "...", "arguments": {...}}</tool_call>`: Hermes, Qwen, and many that followed them.
    Hermes,
    /// `{"name": "...", "parameters": {...}}` in the place of an answer: Llama 3.
    Llama,
    /// `[TOOL_CALLS] [{"name": "...", "arguments": {...}}]`: Mistral.
    Mistral,
}

impl ToolSyntax {
    /// What a chat template shows; `None` where it has no tools, or writes them in a way that is not known here.
    pub(crate) fn of(template: &str) -> Option<Self> {
        let has = |mark: &str| template.contains(mark);
        // The same marks around other contents.
        if has("<function=") || has("[ARGS]") {
            return None;
        }
        if has(Self::Hermes.begin()) {
            Some(Self::Hermes)
        } else if has(Self::Mistral.begin()) {
            Some(Self::Mistral)
        } else if has(Self::Llama.begin()) || has(r#""parameters": dictionary"#) {
            Some(Self::Llama)
        } else {
            None
        }
    }

    /// What a call begins with.
    pub(crate) const fn begin(self) -> &'static str {
        match self {
            Self::Hermes => "<tool_call>",
            Self::Llama => "<|python_tag|>",
            Self::Mistral => "[TOOL_CALLS]",
        }
    }

    /// What ends it; `None` where that is the end of the answer.
    pub(crate) const fn end(self) -> Option<&'static str> {
        match self {
            Self::Hermes => Some("</tool_call>"),
            Self::Llama | Self::Mistral => None,
        }
    }

    /// The member with what a tool is given.
    pub(crate) const fn arguments(self) -> &'static str {
        match self {
            Self::Llama => "parameters",
            Self::Hermes | Self::Mistral => "arguments",
        }
    }

    /// The marks of calls that are tokens without a text of their own.
    pub(crate) fn mark_tokens(self, tokenizer: &TextTokenizer) -> Vec<(u32, &'static str)> {
        let marks = [Some(self.begin()), self.end()].into_iter().flatten();
        let token = |mark| Some((tokenizer.token(mark)?, mark));
        marks.filter_map(token).filter(|(token, _)| tokenizer.decode(&[*token]).is_empty()).collect()
    }
}

/// Tells calls apart from the text of an answer.
pub(super) struct ToolCallParser {
    syntax: ToolSyntax,
    marks: Vec<(u32, &'static str)>,
    /// Tools that there are: what names another one is no call.
    names: Vec<String>,
    state: State,
    /// Text that could still belong to a call.
    held: String,
    /// Whether a call was found.
    has_calls: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Nothing but spaces came yet.
    Start,
    Text,
    /// Behind the mark of a call. `held` has it whole, from so many bytes on.
    Call {
        from: usize,
    },
}

/// What a piece of an answer comes to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ParsedChunk {
    pub(super) text: String,
    pub(super) calls: Vec<ToolCall>,
}

impl ToolCallParser {
    /// `marks` are the syntax' [`ToolSyntax::mark_tokens`].
    pub(super) fn new(syntax: ToolSyntax, marks: Vec<(u32, &'static str)>, tools: &[OfferedTool]) -> Self {
        let names = tools.iter().map(|tool| tool.name.clone()).collect();
        Self { syntax, marks, names, state: State::Start, held: String::new(), has_calls: false }
    }

    /// The text of a token that has none for readers, and is the mark of a call.
    pub(super) fn mark(&self, token: u32) -> Option<&'static str> {
        self.marks.iter().find(|(mark, _)| *mark == token).map(|(_, text)| *text)
    }

    /// Whether the answer calls a tool.
    pub(super) const fn has_calls(&self) -> bool {
        self.has_calls
    }

    /// Takes the next piece of the answer.
    pub(super) fn push(&mut self, piece: &str) -> ParsedChunk {
        let mut parsed = ParsedChunk::default();
        // An end may have begun in the piece before.
        let mut new = self.held.len().saturating_sub(self.syntax.end().map_or(0, str::len));
        self.held.push_str(piece);
        loop {
            match self.state {
                State::Start | State::Text => {
                    let Some((at, from)) = self.find_begin() else {
                        let text = self.held.len() - self.undecided();
                        parsed.text.extend(self.held.drain(..text));
                        let is_text = !parsed.text.trim().is_empty();
                        self.state = if is_text { State::Text } else { self.state };
                        return parsed;
                    };
                    // Spaces before a call are no text, unless it proves to be none.
                    let text = self.held[..at].trim_end().len();
                    parsed.text.extend(self.held.drain(..text));
                    self.state = State::Call { from: from - text };
                    new = from - text;
                }
                State::Call { from } => {
                    let Some(end) = self.syntax.end() else { return parsed };
                    let Some(at) = find_from(&self.held, end, new.max(from)) else { return parsed };
                    let behind = at + end.len();
                    if is_in_string(&self.held[from..at]) {
                        new = behind;
                        continue;
                    }
                    self.close(from, at, behind, &mut parsed);
                    new = 0;
                }
            }
        }
    }

    /// What is left when the answer ends.
    pub(super) fn finish(&mut self) -> ParsedChunk {
        let mut parsed = ParsedChunk::default();
        if let State::Call { from } = self.state {
            // Some models leave the last mark out.
            self.close(from, self.held.len(), self.held.len(), &mut parsed);
        }
        let rest = std::mem::take(&mut self.held);
        if !(self.has_calls && rest.trim().is_empty()) {
            parsed.text += &rest;
        }
        parsed
    }

    /// Takes out what stands between the marks of a call, as calls or as text.
    fn close(&mut self, from: usize, to: usize, behind: usize, parsed: &mut ParsedChunk) {
        match self.calls(&self.held[from..to]) {
            Some(calls) => {
                self.has_calls = true;
                parsed.calls.extend(calls);
            }
            None => parsed.text += &self.held[..behind],
        }
        self.held.drain(..behind);
        self.state = State::Text;
    }

    /// Where the mark of a call begins, and where it ends.
    fn find_begin(&self) -> Option<(usize, usize)> {
        let mark = self.syntax.begin();
        if let Some(at) = self.held.find(mark) {
            return Some((at, at + mark.len()));
        }
        let spaces = self.held.len() - self.held.trim_start().len();
        let is_object = self.state == State::Start && self.held[spaces..].starts_with('{');
        (self.syntax == ToolSyntax::Llama && is_object).then_some((spaces, spaces))
    }

    /// Bytes at the end that may belong to a call: the beginning of a mark, and spaces.
    fn undecided(&self) -> usize {
        let mark = self.syntax.begin();
        let begun = (1..mark.len()).rev().find(|length| self.held.ends_with(&mark[..*length]));
        let text = &self.held[..self.held.len() - begun.unwrap_or_default()];
        self.held.len() - text.trim_end().len()
    }

    /// The calls that a text consists of; `None` where it is anything else.
    fn calls(&self, text: &str) -> Option<Vec<ToolCall>> {
        #[derive(Deserialize)]
        struct Call {
            name: String,
            #[serde(alias = "parameters")]
            arguments: Option<Box<RawValue>>,
        }
        let mut calls: Vec<Call> = Vec::new();
        let mut rest = text.trim();
        if rest.starts_with('[') {
            calls = serde_json::from_str(rest).ok()?;
            rest = "";
        }
        while !rest.is_empty() {
            let mut objects = serde_json::Deserializer::from_str(rest).into_iter();
            calls.push(objects.next()?.ok()?);
            rest = rest[objects.byte_offset()..].trim_start_matches([' ', '\n', '\r', '\t', ';', ',']);
        }
        let call = |Call { name, arguments }| {
            let arguments = arguments.map_or_else(|| Some("{}".to_owned()), |json| object(&json))?;
            self.names.contains(&name).then(|| ToolCall { id: new_id(), name, arguments })
        };
        let calls: Option<Vec<_>> = calls.into_iter().map(call).collect();
        calls.filter(|calls| !calls.is_empty())
    }
}

/// Arguments as a JSON object: some models write it as a text.
fn object(json: &RawValue) -> Option<String> {
    let json = match json.get() {
        text if text.starts_with('"') => serde_json::from_str(text).ok()?,
        json => json.to_owned(),
    };
    let is_object = json.trim_start().starts_with('{') && serde_json::from_str::<&RawValue>(&json).is_ok();
    is_object.then_some(json)
}

fn find_from(text: &str, part: &str, from: usize) -> Option<usize> {
    let from = text.floor_char_boundary(from);
    text[from..].find(part).map(|at| from + at)
}

/// Whether a text in JSON stands open where this ends.
fn is_in_string(json: &str) -> bool {
    let mut is_open = false;
    let mut bytes = json.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' if is_open => drop(bytes.next()),
            b'"' => is_open = !is_open,
            _ => {}
        }
    }
    is_open
}

/// Names a call for the message with its result. Nine letters and digits: the templates of Mistral take nothing else.
fn new_id() -> String {
    const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let number = RandomState::new().hash_one(());
    (0..9).map(|at| char::from(LETTERS[(number >> (5 * at) & 31) as usize])).collect()
}
