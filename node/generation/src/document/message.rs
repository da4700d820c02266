//! A message of a conversation, as clients write it.

use lineside_wire::Fault;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::request::{ChatMessage, invalid};

#[derive(Deserialize)]
pub(super) struct Message {
    role: String,
    content: Option<Content>,
    name: Option<String>,
    tool_calls: Option<Box<RawValue>>,
    tool_call_id: Option<String>,
    /// The field in which Ollama's clients name the tool of a result.
    tool_name: Option<String>,
    // Some clients send several of these, or provider-specific objects. Only strings are used.
    refusal: Option<Box<RawValue>>,
    reasoning_content: Option<Box<RawValue>>,
    reasoning: Option<Box<RawValue>>,
    thinking: Option<Box<RawValue>>,
    images: Option<Vec<serde::de::IgnoredAny>>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Content {
    Text(String),
    Parts(Vec<Part>),
}

#[derive(Deserialize)]
struct Part {
    #[serde(rename = "type")]
    kind: Option<String>,
    text: Option<String>,
    refusal: Option<String>,
    #[serde(alias = "reasoning")]
    thinking: Option<String>,
}

impl Message {
    pub(super) fn read(self) -> Result<ChatMessage, Fault> {
        if self.images.is_some_and(|images| !images.is_empty()) {
            return Err(invalid("a message has images, and this model accepts only text"));
        }
        let (mut content, mut reasoning) = (String::new(), String::new());
        match self.content {
            // A message that only calls tools has no content.
            None => content = self.refusal.as_deref().and_then(string).unwrap_or_default(),
            Some(Content::Text(text)) => content = text,
            Some(Content::Parts(parts)) => {
                for Part { kind, text, refusal, thinking } in parts {
                    let text = text.or(refusal).or(thinking);
                    let text = text.ok_or_else(|| {
                        invalid("a part of a message is not text, and this model accepts only text")
                    })?;
                    let is_reasoning = matches!(kind.as_deref(), Some("thinking" | "reasoning"));
                    let joined = if is_reasoning { &mut reasoning } else { &mut content };
                    if !joined.is_empty() {
                        joined.push('\n');
                    }
                    joined.push_str(&text);
                }
            }
        }
        let fields = [self.reasoning_content, self.reasoning, self.thinking];
        let fields = fields.into_iter().flatten().filter_map(|field| string(&field));
        Ok(ChatMessage {
            role: self.role,
            content,
            reasoning: fields.chain([reasoning]).find(|reasoning| !reasoning.is_empty()),
            name: self.name.or(self.tool_name),
            tool_calls: non_empty(self.tool_calls),
            tool_call_id: self.tool_call_id,
        })
    }
}

/// Maps an empty JSON list to `None`, since templates test whether tools or calls are defined, not how many there are.
pub(super) fn non_empty(list: Option<Box<RawValue>>) -> Option<Box<RawValue>> {
    list.filter(|list| list.get().strip_prefix('[').is_none_or(|rest| rest.trim() != "]"))
}

fn string(json: &RawValue) -> Option<String> {
    serde_json::from_str(json.get()).ok()
}
