//! Translates `instructions` and the items of `input` into the messages of a chat. Pure.

use std::fmt::Display;

use lineside_gateway_core::errors::{excerpt, invalid};
use lineside_wire::Fault;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::json::{array, object, raw, string};

/// The members of all item types that are served.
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
    content: String,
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

/// Returns the messages as JSON.
pub(super) fn messages(instructions: Option<&str>, input: Option<&RawValue>) -> Result<Box<RawValue>, Fault> {
    let input = input.ok_or_else(|| invalid("input is missing: send a string or an array of items"))?;
    let mut chat = Chat::default();
    if let Some(instructions) = instructions.filter(|instructions| !instructions.is_empty()) {
        chat.say(Role::System, instructions);
    }
    if let Some(text) = string(input) {
        chat.say(Role::User, &text);
    } else {
        for (index, item) in array(input, "input", "a string or an array of items")?.into_iter().enumerate() {
            let place = format!("input[{index}]");
            chat.add(object(item, &place)?, &place)?;
        }
    }
    if chat.0.is_empty() {
        return Err(invalid("input is empty: send at least one message"));
    }
    Ok(raw(&chat.0))
}

impl<'a> Chat<'a> {
    fn add(&mut self, item: Item<'a>, place: &str) -> Result<(), Fault> {
        let missing = |member: &str| invalid(format!("{place}.{member} is missing"));
        let text = |json, member: &str| text_of(json, &format_args!("{place}.{member}"));
        // Both a message and a reference may leave out their type.
        let is_reference = item.id.is_some() && item.role.is_none() && item.content.is_none();
        match item.kind.as_deref().unwrap_or(if is_reference { "item_reference" } else { "message" }) {
            "message" => {
                let role = role_of(&item.role.ok_or_else(|| missing("role"))?, place)?;
                self.say(role, &text(item.content.ok_or_else(|| missing("content"))?, "content")?);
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
                (result.content, result.tool_call_id, result.name) = (content, item.call_id, item.name);
            }
            kind => return Err(unsupported_item(kind, place)),
        }
        Ok(())
    }

    fn say(&mut self, role: Role, text: &str) {
        let separator = if role == Role::Assistant { "\n" } else { "\n\n" };
        append(&mut self.turn(role).content, separator, text);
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
                content: String::new(),
                reasoning_content: String::new(),
                tool_calls: Vec::new(),
                tool_call_id: None,
                name: None,
            });
        }
        self.0.last_mut().expect("there is a message by now")
    }
}

fn role_of(role: &str, place: &str) -> Result<Role, Fault> {
    match role {
        "system" => Ok(Role::System),
        "developer" => Ok(Role::Developer),
        "user" => Ok(Role::User),
        "assistant" => Ok(Role::Assistant),
        other => Err(invalid(format!(
            "{place}.role is {:?}: it must be user, assistant, system or developer; a tool's result is an item \
             of type function_call_output",
            excerpt(other)
        ))),
    }
}

fn unsupported_item(kind: &str, place: &str) -> Fault {
    invalid(if kind == "item_reference" {
        format!(
            "{place} is an item_reference, but responses are not stored: send the item itself. Clients do that \
             with store: false, in Vercel's AI SDK providerOptions: {{openai: {{store: false}}}}"
        )
    } else {
        format!(
            "{place} has the type {:?}, which is not supported: send only message, reasoning, function_call and \
             function_call_output",
            excerpt(kind)
        )
    })
}

/// Returns the text of a string or of content parts, which are joined by line breaks as those of a chat are.
fn text_of(content: &RawValue, place: &dyn Display) -> Result<String, Fault> {
    if let Some(text) = string(content) {
        return Ok(text);
    }
    let mut text = String::new();
    for (index, part) in array(content, place, "a string or an array of parts")?.into_iter().enumerate() {
        let part: Part = object(part, format_args!("{place}[{index}]"))?;
        let kind = part.kind.as_deref().unwrap_or("text");
        if !matches!(
            kind,
            "input_text" | "output_text" | "text" | "reasoning_text" | "summary_text" | "refusal"
        ) {
            return Err(invalid(format!(
                "{place}[{index}] has the type {:?}, but language models here accept only text: leave out images, \
                 files and audio",
                excerpt(kind)
            )));
        }
        let part = part.text.ok_or_else(|| invalid(format!("{place}[{index}].text is missing")))?;
        append(&mut text, "\n", &part);
    }
    Ok(text)
}

fn append(text: &mut String, separator: &str, more: &str) {
    if !text.is_empty() && !more.is_empty() {
        text.push_str(separator);
    }
    text.push_str(more);
}
