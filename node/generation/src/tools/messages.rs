//! Calls and results of earlier messages, as chat templates expect them.

use lineside_node_repository::digest::Sha256;
use lineside_wire::Fault;
use serde_json::{Value, json, value::RawValue};

use super::ToolSyntax;
use crate::request::{ChatMessage, invalid};

/// Length of the ids that Mistral's templates accept.
const ID_CHARS: usize = 9;

/// Returns a message's calls, or `None` for an empty list. Arguments become objects, although OpenAI's clients send
/// them as strings. Each call gets an ID, which Ollama's clients do not send.
///
/// # Errors
/// The calls are not valid JSON.
pub(crate) fn for_template(calls: &RawValue, syntax: Option<ToolSyntax>) -> Result<Option<Value>, Fault> {
    let mut calls: Value = serde_json::from_str(calls.get()).map_err(|error| invalid(error.to_string()))?;
    for (at, call) in calls.as_array_mut().into_iter().flatten().enumerate() {
        let id = id_for_template(&id_of(call, at), syntax);
        let Value::Object(call) = call else { continue };
        if let Some(Value::Object(function)) = call.get_mut("function") {
            let arguments = function.entry("arguments").or_insert(Value::Null);
            // Clients send back a call without arguments in any of these ways.
            if arguments.is_null() || matches!(arguments.as_str().map(str::trim), Some("" | "null")) {
                *arguments = json!({});
            } else if let Some(Ok(object)) = arguments.as_str().map(serde_json::from_str) {
                *arguments = Value::Object(object);
            }
        }
        call.entry("type").or_insert_with(|| json!("function"));
        call.insert("id".to_owned(), json!(id));
    }
    Ok(Some(calls).filter(|calls| !calls.as_array().is_some_and(Vec::is_empty)))
}

/// Returns the ID of a call or of its result. Mistral's templates reject the IDs of other servers and of frameworks, so
/// those are hashed: every node must render the same prompt.
pub(crate) fn id_for_template(id: &str, syntax: Option<ToolSyntax>) -> String {
    let is_accepted = id.len() == ID_CHARS && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if is_accepted || !matches!(syntax, Some(ToolSyntax::Mistral | ToolSyntax::Ministral)) {
        return id.to_owned();
    }
    Sha256::of(id.as_bytes()).chars().take(ID_CHARS).collect()
}

/// Fills in the call ID of each result that lacks one. Results are in the order of the calls.
pub(crate) fn name_results(messages: &mut [ChatMessage]) {
    let (mut calls, mut at) = (Value::Null, 0);
    for message in messages {
        if message.role == "tool" {
            if message.tool_call_id.as_deref().is_none_or(str::is_empty) {
                message.tool_call_id = Some(id_of(&calls[at], at));
            }
            at += 1;
        } else {
            let json = message.tool_calls.as_deref().and_then(|calls| serde_json::from_str(calls.get()).ok());
            (calls, at) = (json.unwrap_or_default(), 0);
        }
    }
}

/// Returns the ID of a call, or else its position in its message.
fn id_of(call: &Value, at: usize) -> String {
    call["id"].as_str().filter(|id| !id.is_empty()).map_or_else(|| format!("{at:0ID_CHARS$}"), str::to_owned)
}
