//! A prompt as clients send it: a JSON object with a text or tokens, or with messages as OpenAI's clients write them, and
//! what the answer is to be.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    constraint::ResponseFormat,
    request::{ChatMessage, Prompt, TemplateOptions},
    tools::{ToolChoice, name_results},
};

/// What a document says.
#[derive(Debug)]
pub(super) struct Document {
    pub(super) prompt: Prompt,
    pub(super) response_format: ResponseFormat,
    pub(super) tool_choice: ToolChoice,
}

#[derive(Deserialize)]
struct Fields {
    prompt: Option<Given>,
    messages: Option<Vec<Message>>,
    tools: Option<Box<RawValue>>,
    tool_choice: Option<Box<RawValue>>,
    response_format: Option<Format>,
    chat_template_kwargs: Option<TemplateOptions>,
}

#[derive(Deserialize)]
struct Format {
    #[serde(rename = "type")]
    kind: String,
    json_schema: Option<NamedSchema>,
    /// As llama.cpp's clients say it, with `json_object`.
    schema: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct NamedSchema {
    schema: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Given {
    Text(String),
    Tokens(Vec<u32>),
}

#[derive(Deserialize)]
struct Message {
    role: String,
    content: Option<Content>,
    name: Option<String>,
    tool_calls: Option<Box<RawValue>>,
    tool_call_id: Option<String>,
    /// As Ollama's clients name the tool of a result.
    tool_name: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Content {
    Text(String),
    Parts(Vec<Part>),
}

#[derive(Deserialize)]
struct Part {
    text: Option<String>,
}

/// # Errors
/// What is wrong with it, for the caller.
pub(super) fn read(document: &[u8]) -> Result<Document, String> {
    let fields: Fields = serde_json::from_slice(document).map_err(|error| error.to_string())?;
    let prompt = match (fields.prompt, fields.messages) {
        (Some(Given::Text(prompt)), None) => Prompt::Text(prompt),
        (Some(Given::Tokens(tokens)), None) => Prompt::Tokens(tokens),
        (None, Some(messages)) => {
            let mut messages = messages.into_iter().map(Message::read).collect::<Result<Vec<_>, _>>()?;
            name_results(&mut messages);
            let template_options = fields.chat_template_kwargs.unwrap_or_default();
            Prompt::Chat { messages, tools: fields.tools, template_options }
        }
        (Some(_), Some(_)) => return Err("it has both a prompt and messages: send only one".to_owned()),
        (None, None) => return Err("it has neither a prompt nor messages".to_owned()),
    };
    Ok(Document {
        prompt,
        response_format: fields.response_format.map_or(Ok(ResponseFormat::Text), Format::read)?,
        tool_choice: fields.tool_choice.as_deref().map(ToolChoice::read).transpose()?.unwrap_or_default(),
    })
}

impl Format {
    fn read(self) -> Result<ResponseFormat, String> {
        match (self.kind.as_str(), self.json_schema.and_then(|named| named.schema).or(self.schema)) {
            ("text", _) => Ok(ResponseFormat::Text),
            ("json_object" | "json_schema", Some(schema)) => Ok(ResponseFormat::Schema(schema)),
            ("json_object", None) => Ok(ResponseFormat::Json),
            ("json_schema", None) => {
                Err("response_format has no schema: put it in json_schema.schema".to_owned())
            }
            (kind, _) => {
                let kind: String = kind.chars().take(64).collect();
                Err(format!(
                    "response_format {kind:?} is not supported: it must be text, json_object or json_schema"
                ))
            }
        }
    }
}

impl Message {
    fn read(self) -> Result<ChatMessage, String> {
        let Self { role, content, name, tool_calls, tool_call_id, tool_name } = self;
        let content = match content {
            // A message that only calls tools has none.
            None => String::new(),
            Some(Content::Text(text)) => text,
            Some(Content::Parts(parts)) => {
                let texts: Option<Vec<String>> = parts.into_iter().map(|part| part.text).collect();
                texts.ok_or("a part of a message is not text, and this model accepts only text")?.concat()
            }
        };
        Ok(ChatMessage { role, content, name: name.or(tool_name), tool_calls, tool_call_id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(document: &str) -> Vec<(String, String)> {
        match read(document.as_bytes()) {
            Ok(Document { prompt: Prompt::Chat { messages, .. }, .. }) => {
                messages.into_iter().map(|message| (message.role, message.content)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn messages_are_read_as_clients_write_them() {
        let document = r#"{"messages": [{"role": "user", "content": "a"}, {"role": "assistant", "content": null,
            "tool_calls": [{"id": "1"}]}, {"role": "user", "content": [{"type": "text", "text": "b"},
            {"type": "text", "text": "c"}]}], "tools": [{"z": 1, "a": 2}], "model": "x"}"#;
        let expected = [("user", "a"), ("assistant", ""), ("user", "bc")];
        assert_eq!(messages(document), expected.map(|(role, text)| (role.to_owned(), text.to_owned())));
    }

    #[test]
    fn what_is_no_prompt_is_refused_in_words() {
        let refused = |document: &str| read(document.as_bytes()).unwrap_err();
        assert!(refused("{}").contains("neither"));
        assert!(refused(r#"{"prompt": "x", "messages": []}"#).contains("only one"));
        let image = r#"{"messages": [{"role": "user", "content": [{"type": "image_url"}]}]}"#;
        assert!(refused(image).contains("not text"));
        assert!(refused("[").contains("EOF"));
        for (more, words) in [
            (r#""response_format": {"type": "grammar"}"#, "\"grammar\" is not supported"),
            (r#""response_format": {"type": "json_schema"}"#, "json_schema.schema"),
            (r#""tool_choice": "sometimes""#, "tool_choice must be"),
        ] {
            assert!(refused(&format!(r#"{{"prompt": "x", {more}}}"#)).contains(words), "{more}");
        }
    }
}
