//! Translates `instructions` and the items of `input` into the messages of a chat. Pure.

use std::fmt::Display;

use lineside_gateway_core::errors::{excerpt, invalid};
use lineside_wire::Fault;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json, value::RawValue};

use super::json::{array, object, raw, string};

/// The fields of all supported item types.
#[derive(Deserialize)]
struct Item<'a> {
    #[serde(rename = "type")]
    kind: Option<String>,
    id: Option<String>,
    role: Option<String>,
    #[serde(borrow)]
    content: Option<&'a RawValue>,
    #[serde(borrow)]
    summary: Option<&'a RawValue>,
    call_id: Option<String>,
    name: Option<String>,
    #[serde(borrow)]
    arguments: Option<&'a RawValue>,
    #[serde(borrow)]
    output: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Part {
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(alias = "refusal")]
    text: Option<String>,
    image_url: Option<String>,
    detail: Option<String>,
}

/// A message's content: a string, or with images a list of parts in their order.
#[derive(Default)]
struct Content {
    /// The parts up to the last image.
    parts: Vec<Value>,
    text: String,
}

impl Content {
    fn push_image(&mut self, url: &str, detail: Option<&str>) {
        let text = std::mem::take(&mut self.text);
        self.parts.extend(text_part(&text));
        let mut image = json!({"url": url});
        if let Some(detail) = detail {
            image["detail"] = detail.into();
        }
        self.parts.push(json!({"type": "image_url", "image_url": image}));
    }
}

impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.parts.is_empty() {
            return serializer.serialize_str(&self.text);
        }
        serializer.collect_seq(self.parts.iter().chain(&text_part(&self.text)))
    }
}

fn text_part(text: &str) -> Option<Value> {
    (!text.is_empty()).then(|| json!({"type": "text", "text": text}))
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    System,
    Developer,
    User,
    Assistant,
    Tool,
}

#[derive(Serialize)]
struct Message<'a> {
    role: Role,
    content: Content,
    #[serde(skip_serializing_if = "String::is_empty")]
    reasoning_content: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tool_calls: Vec<Call<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_call_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "function")]
struct Call<'a> {
    id: String,
    function: Function<'a>,
}

#[derive(Serialize)]
struct Function<'a> {
    name: String,
    arguments: &'a RawValue,
}

#[derive(Default)]
struct Chat<'a>(Vec<Message<'a>>);

impl Item<'_> {
    fn kind(&self) -> &str {
        // Both a message and a reference may leave out their type.
        let is_reference = self.id.is_some() && self.role.is_none() && self.content.is_none();
        self.kind.as_deref().unwrap_or(if is_reference { "item_reference" } else { "message" })
    }
}

/// Returns the id that an item refers to, if it is an `item_reference`.
pub(super) fn referred_id(item: &RawValue, path: &str) -> Result<Option<String>, Fault> {
    let item: Item<'_> = object(item, path)?;
    if item.kind() != "item_reference" {
        return Ok(None);
    }
    item.id.map(Some).ok_or_else(|| invalid(format!("{path}.id is missing")))
}

/// Returns the messages as JSON. The first `earlier` items are stored ones, and none is a reference.
pub(super) fn messages(
    instructions: Option<&str>,
    items: &[Box<RawValue>],
    earlier: usize,
) -> Result<Box<RawValue>, Fault> {
    let mut chat = Chat::default();
    if let Some(instructions) = instructions.filter(|instructions| !instructions.is_empty()) {
        chat.append_text(Role::System, instructions);
    }
    for (index, item) in items.iter().enumerate() {
        // Stored items were valid before, so an error is about one of `input`.
        let path = format!("input[{}]", index.saturating_sub(earlier));
        chat.add(object(item, &path)?, &path)?;
    }
    if chat.0.is_empty() {
        return Err(invalid("input is empty: send at least one message"));
    }
    Ok(raw(&chat.0))
}

impl<'a> Chat<'a> {
    fn add(&mut self, item: Item<'a>, path: &str) -> Result<(), Fault> {
        let missing = |field: &str| invalid(format!("{path}.{field} is missing"));
        let text = |json, field: &str| text_of(json, &format_args!("{path}.{field}"));
        match item.kind() {
            "message" => {
                let role = role_of(&item.role.ok_or_else(|| missing("role"))?, path)?;
                let content = item.content.ok_or_else(|| missing("content"))?;
                if role == Role::User {
                    // Each user item is a separate message, so there is nothing to append to.
                    self.turn(role).content = content_of(content, &format_args!("{path}.content"))?;
                } else {
                    self.append_text(role, &text(content, "content")?);
                }
            }
            "reasoning" => {
                let mut reasoning = item.content.map_or(Ok(String::new()), |json| text(json, "content"))?;
                // Some clients keep reasoning only as a summary.
                if let Some(summary) = item.summary.filter(|_| reasoning.is_empty()) {
                    reasoning = text(summary, "summary")?;
                }
                if !reasoning.is_empty() {
                    append(&mut self.turn(Role::Assistant).reasoning_content, "\n", &reasoning);
                }
            }
            "function_call" => {
                let id = item.call_id.ok_or_else(|| missing("call_id"))?;
                let name = item.name.ok_or_else(|| missing("name"))?;
                let arguments = item.arguments.ok_or_else(|| missing("arguments"))?;
                self.turn(Role::Assistant)
                    .tool_calls
                    .push(Call { id, function: Function { name, arguments } });
            }
            "function_call_output" => {
                let content = text(item.output.ok_or_else(|| missing("output"))?, "output")?;
                let result = self.turn(Role::Tool);
                (result.content.text, result.tool_call_id, result.name) = (content, item.call_id, item.name);
            }
            kind => return Err(unsupported_item(kind, path)),
        }
        Ok(())
    }

    fn append_text(&mut self, role: Role, text: &str) {
        let separator = if role == Role::Assistant { "\n" } else { "\n\n" };
        append(&mut self.turn(role).content.text, separator, text);
    }

    /// Returns the message that the next item of this role goes into.
    fn turn(&mut self, role: Role) -> &mut Message<'a> {
        let is_system = |role| matches!(role, Role::System | Role::Developer);
        let continues = match &self.0[..] {
            // Many chat templates accept one system message only, and only at the start.
            [first] if is_system(first.role) => is_system(role),
            // Reasoning, text and calls are separate items of one turn.
            [.., last] => last.role == Role::Assistant && role == Role::Assistant,
            [] => false,
        };
        if !continues {
            self.0.push(Message {
                role,
                content: Content::default(),
                reasoning_content: String::new(),
                tool_calls: Vec::new(),
                tool_call_id: None,
                name: None,
            });
        }
        self.0.last_mut().expect("there is a message by now")
    }
}

fn role_of(role: &str, path: &str) -> Result<Role, Fault> {
    match role {
        "system" => Ok(Role::System),
        "developer" => Ok(Role::Developer),
        "user" => Ok(Role::User),
        "assistant" => Ok(Role::Assistant),
        other => Err(invalid(format!(
            "{path}.role is {:?}: it must be user, assistant, system or developer; a tool's result is an item \
             of type function_call_output",
            excerpt(other)
        ))),
    }
}

fn unsupported_item(kind: &str, path: &str) -> Fault {
    invalid(format!(
        "{path} has the type {:?}, which is not supported: send only message, reasoning, function_call, \
         function_call_output and item_reference",
        excerpt(kind)
    ))
}

/// Returns the text of a content that cannot have images.
fn text_of(content: &RawValue, path: &dyn Display) -> Result<String, Fault> {
    let Content { parts, text } = content_of(content, path)?;
    if parts.is_empty() {
        Ok(text)
    } else {
        Err(invalid(format!("{path} has an image: send it in a user's message")))
    }
}

/// Reads a string or content parts, whose texts are joined by line breaks as those of a chat are.
fn content_of(json: &RawValue, path: &dyn Display) -> Result<Content, Fault> {
    if let Some(text) = string(json) {
        return Ok(Content { parts: Vec::new(), text });
    }
    let mut content = Content::default();
    for (index, part) in array(json, path, "a string or an array of parts")?.into_iter().enumerate() {
        let part: Part = object(part, format_args!("{path}[{index}]"))?;
        let missing = |field: &str| invalid(format!("{path}[{index}].{field} is missing"));
        match part.kind.as_deref().unwrap_or("text") {
            "input_text" | "output_text" | "text" | "reasoning_text" | "summary_text" | "refusal" => {
                append(&mut content.text, "\n", &part.text.ok_or_else(|| missing("text"))?);
            }
            // A `file_id` is not accepted instead: it would name a file that the upstream does not have.
            "input_image" => content
                .push_image(&part.image_url.ok_or_else(|| missing("image_url"))?, part.detail.as_deref()),
            kind => {
                return Err(invalid(format!(
                    "{path}[{index}] has the type {:?}, but only text and images are accepted: leave out files and audio",
                    excerpt(kind)
                )));
            }
        }
    }
    Ok(content)
}

fn append(text: &mut String, separator: &str, more: &str) {
    if !text.is_empty() && !more.is_empty() {
        text.push_str(separator);
    }
    text.push_str(more);
}
