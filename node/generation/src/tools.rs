//! Tools that a model may call, and the calls in what it writes. Pure state.
//!
//! Each family of models has a way of its own to write a call, which its chat template shows. A call is told once it is whole
//! and proves to be one: what only looks like a call is text like any other.

pub(crate) mod fuzzing;
mod messages;
mod offered;
pub(crate) mod schema;
mod syntax;
#[cfg(test)]
mod tests;
pub(crate) mod xml;

use std::hash::{BuildHasher as _, RandomState};

use lineside_wire::ToolCall;
use serde::Deserialize;
use serde_json::value::RawValue;

pub(crate) use messages::{for_template, id_for_template, name_results};
pub use offered::ToolChoice;
pub(crate) use offered::{OfferedTool, offered};
use schema::Budget;
pub(crate) use syntax::{ToolSupport, ToolSyntax};

/// Bytes of a call within which each piece is checked at once, so that text which only resembles a call is not held back:
/// room for the opening tags and a name. Later a call is read again only when its end may have come.
const HEAD_BYTES: usize = 256;

/// Tells calls apart from the text of an answer.
pub(super) struct ToolCallParser {
    syntax: ToolSyntax,
    marks: Vec<(u32, &'static str)>,
    /// Tools that there are: what names another one is no call.
    tools: Vec<OfferedTool>,
    /// For typing the values of all calls in the XML format, on the model's thread.
    budget: Budget,
    state: State,
    /// Text that could still belong to a call.
    held: String,
    /// Whether a call was found.
    has_calls: bool,
    /// Whether the answer ends with its first call.
    is_one: bool,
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
    /// Behind `</function>`, which `</tool_call>` may follow.
    Closing,
}

/// What the text behind the mark of a call is.
#[derive(Debug)]
enum Scan {
    /// More text will tell.
    Incomplete,
    /// So many bytes of it are text.
    Text(usize),
    /// So many bytes of it are these calls.
    Calls(usize, Vec<ToolCall>),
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
        let tools = tools.to_vec();
        Self {
            syntax,
            marks,
            tools,
            budget: Budget::new(),
            state: State::Start,
            held: String::new(),
            has_calls: false,
            is_one: false,
        }
    }

    /// Ends the answer with its first call, for `parallel_tool_calls: false`.
    pub(super) fn at_most_one(self) -> Self {
        Self { is_one: true, ..self }
    }

    /// Whether the only call that is allowed has been returned. Nothing follows it.
    pub(super) const fn is_finished(&self) -> bool {
        self.is_one && self.has_calls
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
        let new = self.held.len();
        self.held.push_str(piece);
        self.parse(new, false)
    }

    /// What is left when the answer ends.
    pub(super) fn finish(&mut self) -> ParsedChunk {
        let mut parsed = self.parse(self.held.len(), true);
        let rest = std::mem::take(&mut self.held);
        if !(self.has_calls && rest.trim().is_empty()) {
            parsed.text += &rest;
        }
        parsed
    }

    /// Takes out of `held` all that is decided. Its bytes before `new` have been searched already.
    fn parse(&mut self, mut new: usize, is_over: bool) -> ParsedChunk {
        let mut parsed = ParsedChunk::default();
        while !self.is_finished() {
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
                }
                State::Call { from } => match self.scan(from, new.saturating_sub(from), is_over) {
                    Scan::Incomplete => return parsed,
                    Scan::Text(bytes) => {
                        parsed.text.extend(self.held.drain(..from + bytes));
                        self.state = State::Text;
                    }
                    Scan::Calls(bytes, calls) => {
                        self.held.drain(..from + bytes);
                        parsed.calls.extend(calls.into_iter().take(if self.is_one { 1 } else { usize::MAX }));
                        self.has_calls = true;
                        self.state =
                            if self.syntax == ToolSyntax::Xml { State::Closing } else { State::Text };
                    }
                },
                State::Closing => {
                    let rest = self.held.trim_start();
                    if let Some(rest) = rest.strip_prefix(ToolSyntax::END) {
                        self.held = rest.to_owned();
                    } else if ToolSyntax::END.starts_with(rest) {
                        if !is_over {
                            return parsed;
                        }
                        self.held.clear();
                    }
                    self.state = State::Text;
                }
            }
            new = 0;
        }
        self.held.clear();
        parsed
    }

    /// Reads what follows the mark that ends at `from`, of which `new` bytes have been searched already.
    fn scan(&self, from: usize, new: usize, is_over: bool) -> Scan {
        let text = &self.held[from..];
        // An end may have begun in the piece before.
        let start = |end: &str| text.floor_char_boundary((new + 1).saturating_sub(end.len()));
        let may_end = |end: &str| is_over || text.len() < HEAD_BYTES || text[start(end)..].contains(end);
        let json = |length: usize, bytes: usize| match self.calls(&text[..length]) {
            Some(calls) => Scan::Calls(bytes, calls),
            None => Scan::Text(bytes),
        };
        let scan = match self.syntax {
            ToolSyntax::Hermes => {
                let start = start(ToolSyntax::END);
                let mut ends = text[start..].match_indices(ToolSyntax::END).map(|(at, _)| start + at);
                match ends.find(|at| !is_in_string(&text[..*at])) {
                    Some(at) => json(at, at + ToolSyntax::END.len()),
                    // Some models leave the last mark out.
                    None if is_over => json(text.len(), text.len()),
                    None => Scan::Incomplete,
                }
            }
            ToolSyntax::Llama | ToolSyntax::Mistral if is_over => json(text.len(), text.len()),
            ToolSyntax::Xml if may_end(xml::FUNCTION_END) || may_end(ToolSyntax::END) => xml::scan(
                text,
                self.held[..from].ends_with(xml::FUNCTION),
                &self.tools,
                is_over,
                &self.budget,
            ),
            ToolSyntax::Ministral if may_end("}") => self.scan_ministral(text),
            ToolSyntax::Llama | ToolSyntax::Mistral | ToolSyntax::Xml | ToolSyntax::Ministral => {
                Scan::Incomplete
            }
        };
        if is_over && matches!(scan, Scan::Incomplete) { Scan::Text(text.len()) } else { scan }
    }

    /// Reads `NAME[ARGS]{...}`. Mistral Small 3.2 may write an id after the name.
    fn scan_ministral(&self, text: &str) -> Scan {
        let Some((head, json)) = text.split_once(ToolSyntax::ARGS) else { return Scan::Incomplete };
        let name = head.split_once(ToolSyntax::CALL_ID).map_or(head, |(name, _)| name).trim();
        if !self.is_offered(name) || json.trim_start().starts_with(|first| first != '{') {
            return Scan::Text(0);
        }
        let mut values = serde_json::Deserializer::from_str(json).into_iter::<&RawValue>();
        match values.next() {
            Some(Ok(arguments)) => {
                let bytes = text.len() - json.len() + values.byte_offset();
                Scan::Calls(bytes, vec![new_call(name, arguments.get().to_owned())])
            }
            Some(Err(_)) | None => Scan::Incomplete,
        }
    }

    fn is_offered(&self, name: &str) -> bool {
        self.tools.iter().any(|tool| tool.name == name)
    }

    /// Where the first mark of a call begins, and where it ends.
    fn find_begin(&self) -> Option<(usize, usize)> {
        let spaces = self.held.len() - self.held.trim_start().len();
        let is_object = self.state == State::Start && self.held[spaces..].starts_with('{');
        if self.syntax == ToolSyntax::Llama && is_object {
            return Some((spaces, spaces));
        }
        let find = |mark: &&str| self.held.find(*mark).map(|at| (at, at + mark.len()));
        self.syntax.openers().iter().filter_map(find).min()
    }

    /// Bytes at the end that may belong to a call: the beginning of a mark, and spaces.
    fn undecided(&self) -> usize {
        let begun = |mark: &&str| (1..mark.len()).rev().find(|length| self.held.ends_with(&mark[..*length]));
        let begun = self.syntax.openers().iter().filter_map(begun).max();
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
            self.is_offered(&name).then(|| new_call(&name, arguments))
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

/// A call with an id for the message with its result. Nine letters and digits: the templates of Mistral take nothing else.
fn new_call(name: &str, arguments: String) -> ToolCall {
    const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let number = RandomState::new().hash_one(());
    let id = (0..9).map(|at| char::from(LETTERS[(number >> (5 * at) & 31) as usize])).collect();
    ToolCall { id, name: name.to_owned(), arguments }
}
