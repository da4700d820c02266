//! Parses a prompt as clients send it: a JSON object with a text, tokens or OpenAI-style messages, and the options for
//! the response.

mod message;

use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use crate::{
    constraint::ResponseFormat,
    request::{ChatMessage, Ending, Prompt, TemplateOptions, invalid},
    sampling::Penalties,
    tools::{ToolChoice, name_results},
};
use lineside_wire::Fault;
use message::{Message, non_empty};

/// The variable by which most chat templates switch reasoning.
const ENABLE_THINKING: &str = "enable_thinking";

/// A parsed prompt document.
#[derive(Debug)]
pub(super) struct Document {
    pub(super) prompt: Prompt,
    pub(super) response_format: ResponseFormat,
    pub(super) tool_choice: ToolChoice,
    pub(super) options: Options,
}

/// The options that only a document can set.
#[expect(clippy::struct_excessive_bools, reason = "independent options of a request")]
#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) penalties: Penalties,
    /// `None` if the caller did not specify it.
    pub(super) ending: Option<Ending>,
    pub(super) is_one_call: bool,
    pub(super) separates_reasoning: bool,
    pub(super) may_drop_tools: bool,
    pub(super) may_drop_messages: bool,
}

impl Document {
    /// Returns whether the caller has turned reasoning off.
    pub(super) fn is_reasoning_off(&self) -> bool {
        let Prompt::Chat { template_options, .. } = &self.prompt else { return false };
        template_options.get(ENABLE_THINKING) == Some(&Value::Bool(false))
    }

    /// Turns reasoning on unless the caller has decided, as llama.cpp and Ollama do: some templates are off by default.
    /// Like llama.cpp, it does not set `thinking`.
    pub(super) fn reason_by_default(&mut self) {
        if let Prompt::Chat { template_options, .. } = &mut self.prompt {
            template_options.entry(ENABLE_THINKING).or_insert(Value::Bool(true));
        }
    }

    /// Returns whether the last message is implicitly the start of the response, as in llama.cpp and Ollama. In the
    /// cases where llama.cpp rejects the conversation, a new message begins instead.
    pub(super) fn implies_prefill(&self) -> bool {
        let Prompt::Chat { messages, .. } = &self.prompt else { return false };
        let [.., before, last] = messages.as_slice() else { return false };
        self.options.ending.is_none()
            && last.role == "assistant"
            && last.tool_calls.is_none()
            && before.role != "assistant"
    }
}

#[derive(Deserialize)]
struct Fields {
    prompt: Option<Given>,
    messages: Option<Vec<Message>>,
    tools: Option<Box<RawValue>>,
    tool_choice: Option<Box<RawValue>>,
    parallel_tool_calls: Option<bool>,
    response_format: Option<Format>,
    chat_template_kwargs: Option<TemplateOptions>,
    continue_final_message: Option<bool>,
    add_generation_prompt: Option<bool>,
    reasoning_effort: Option<String>,
    reasoning_format: Option<String>,
    may_drop: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Format {
    #[serde(rename = "type")]
    kind: String,
    json_schema: Option<NamedSchema>,
    /// The schema as llama.cpp's clients send it, with `json_object`.
    schema: Option<Box<RawValue>>,
    /// The strings for the type `choice`, which is how a gateway encodes vLLM's `structured_outputs.choice`.
    choices: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct NamedSchema {
    schema: Option<Box<RawValue>>,
}

/// A raw prompt: text or token ids.
#[derive(Deserialize)]
#[serde(untagged)]
enum Given {
    Text(String),
    Tokens(Vec<u32>),
}

/// # Errors
/// The document is invalid. The message is for the caller.
pub(super) fn read(document: &[u8]) -> Result<Document, Fault> {
    let fields: Fields = serde_json::from_slice(document).map_err(|error| invalid(error.to_string()))?;
    let may_drop = |part: &str| fields.may_drop.iter().flatten().any(|allowed| allowed == part);
    let mut options = Options {
        penalties: serde_json::from_slice(document).map_err(|error| invalid(error.to_string()))?,
        ending: None,
        is_one_call: fields.parallel_tool_calls == Some(false),
        separates_reasoning: fields.reasoning_format.as_deref() == Some("separate"),
        may_drop_tools: may_drop("tools"),
        may_drop_messages: may_drop("messages"),
    };
    let prompt = match (fields.prompt, fields.messages) {
        (Some(Given::Text(prompt)), None) => Prompt::Text(prompt),
        (Some(Given::Tokens(tokens)), None) => Prompt::Tokens(tokens),
        (None, Some(messages)) => {
            let mut messages = messages.into_iter().map(Message::read).collect::<Result<Vec<_>, _>>()?;
            name_results(&mut messages);
            options.ending = ending(fields.continue_final_message, fields.add_generation_prompt, &messages)?;
            let mut template_options = fields.chat_template_kwargs.unwrap_or_default();
            if let Some(effort) = fields.reasoning_effort {
                set_effort(&mut template_options, effort);
            }
            Prompt::Chat { messages, tools: non_empty(fields.tools), template_options }
        }
        (Some(_), Some(_)) => {
            return Err(invalid("it has both a prompt and messages: send only one"));
        }
        (None, None) => return Err(invalid("it has neither a prompt nor messages")),
    };
    Ok(Document {
        prompt,
        response_format: fields.response_format.map_or(Ok(ResponseFormat::Text), Format::read)?,
        tool_choice: fields.tool_choice.as_deref().map(ToolChoice::read).transpose()?.unwrap_or_default(),
        options,
    })
}

fn ending(
    continue_final_message: Option<bool>,
    add_generation_prompt: Option<bool>,
    messages: &[ChatMessage],
) -> Result<Option<Ending>, Fault> {
    match (continue_final_message, add_generation_prompt) {
        (Some(true), Some(true)) => {
            Err(invalid("continue_final_message and add_generation_prompt are both true: set only one"))
        }
        (Some(true), _) if messages.last().is_some_and(|last| last.tool_calls.is_some()) => Err(invalid(
            "continue_final_message cannot continue a message with tool calls: send their results",
        )),
        (Some(true), _) => Ok(Some(Ending::ContinueFinalMessage)),
        (_, Some(false)) => Ok(Some(Ending::Bare)),
        (None, None) => Ok(None),
        _ => Ok(Some(Ending::GenerationPrompt)),
    }
}

/// Sets the template's variables for a `reasoning_effort`, unless the caller has set them.
fn set_effort(options: &mut TemplateOptions, effort: String) {
    let is_on = options.entry(ENABLE_THINKING).or_insert(Value::Bool(effort != "none")).clone();
    // The same switch in the templates of Granite and DeepSeek V3.1.
    options.entry("thinking").or_insert(is_on);
    if !matches!(effort.as_str(), "none" | "default") {
        options.entry("reasoning_effort").or_insert(Value::String(effort));
    }
}

impl Format {
    fn read(self) -> Result<ResponseFormat, Fault> {
        match (self.kind.as_str(), self.json_schema.and_then(|named| named.schema).or(self.schema)) {
            ("text", _) => Ok(ResponseFormat::Text),
            ("json_object" | "json_schema", Some(schema)) => Ok(ResponseFormat::Schema(schema)),
            ("json_object", None) => Ok(ResponseFormat::Json),
            ("choice", _) => self
                .choices
                .filter(|texts| !texts.is_empty() && !texts.iter().any(String::is_empty))
                .map(ResponseFormat::Choice)
                .ok_or_else(|| invalid("a choice needs at least one text, and none may be empty")),
            ("json_schema", None) => {
                Err(invalid("response_format has no schema: put it in json_schema.schema"))
            }
            (kind, _) => {
                let kind: String = kind.chars().take(64).collect();
                Err(invalid(format!(
                    "response_format {kind:?} is not supported: it must be text, json_object or json_schema"
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
        let expected = [("user", "a"), ("assistant", ""), ("user", "b\nc")];
        assert_eq!(messages(document), expected.map(|(role, text)| (role.to_owned(), text.to_owned())));
    }

    #[test]
    fn reasoning_is_read_under_each_of_its_names_and_empty_lists_are_none() {
        for fields in [
            r#""content": "b", "reasoning_content": "a", "reasoning": "a""#,
            r#""content": "b", "reasoning_content": "", "reasoning": "a""#,
            r#""content": null, "refusal": "b", "reasoning": {"id": 1}, "thinking": "a""#,
            r#""content": [{"type": "thinking", "thinking": "a"}, {"type": "refusal", "refusal": "b"}]"#,
            r#""content": [{"type": "reasoning", "text": "a"}, {"type": "text", "text": "b"}]"#,
        ] {
            let document = format!(
                r#"{{"messages": [{{"role": "assistant", "tool_calls": [ ], {fields}}}], "tools": []}}"#
            );
            let Prompt::Chat { messages, tools, .. } = read(document.as_bytes()).unwrap().prompt else {
                panic!("{fields}");
            };
            let ChatMessage { content, reasoning, tool_calls, .. } = &messages[0];
            assert_eq!((reasoning.as_deref(), content.as_str()), (Some("a"), "b"), "{fields}");
            assert!(tools.is_none() && tool_calls.is_none());
        }
    }

    #[test]
    fn the_callers_template_variables_win_over_the_effort() {
        let variables = |given: Value, effort: &str| {
            let mut options = serde_json::from_value(given).unwrap();
            set_effort(&mut options, effort.to_owned());
            [ENABLE_THINKING, "reasoning_effort"].map(|name| options.remove(name).unwrap_or_default())
        };
        assert_eq!(variables(json!({}), "none"), [json!(false), Value::Null]);
        assert_eq!(variables(json!({}), "default"), [json!(true), Value::Null]);
        assert_eq!(variables(json!({"enable_thinking": false}), "low"), [json!(false), json!("low")]);
    }

    #[test]
    fn an_invalid_document_is_rejected_with_a_reason() {
        let error_for = |document: &str| read(document.as_bytes()).unwrap_err();
        assert!(error_for("{}").message.contains("neither"));
        assert!(error_for(r#"{"prompt": "x", "messages": []}"#).message.contains("only one"));
        let image = r#"{"messages": [{"role": "user", "content": [{"type": "image_url"}]}]}"#;
        assert!(error_for(image).message.contains("not text"));
        assert!(error_for("[").message.contains("EOF"));
        for (more, expected) in [
            (r#""response_format": {"type": "grammar"}"#, "\"grammar\" is not supported"),
            (r#""response_format": {"type": "json_schema"}"#, "json_schema.schema"),
            (r#""tool_choice": "sometimes""#, "tool_choice must be"),
        ] {
            assert!(error_for(&format!(r#"{{"prompt": "x", {more}}}"#)).message.contains(expected), "{more}");
        }
    }
}
