//! Calls and results of earlier messages, as chat templates expect them.

use serde_json::{Map, Value, json, value::RawValue};

use crate::request::ChatMessage;

/// The calls of a message: arguments are objects, where OpenAI's clients send them as a text, and each call has an id, which
/// Ollama's clients do not send.
///
/// # Errors
/// They are no JSON.
pub(crate) fn for_template(calls: &RawValue) -> Result<Value, String> {
    let mut calls: Value = serde_json::from_str(calls.get()).map_err(|error| error.to_string())?;
    for (at, call) in calls.as_array_mut().into_iter().flatten().enumerate() {
        let Value::Object(call) = call else { continue };
        if let Some(arguments) = call.get_mut("function").and_then(|function| function.get_mut("arguments"))
            && let Some(object) = arguments.as_str().and_then(object)
        {
            *arguments = Value::Object(object);
        }
        call.entry("type").or_insert_with(|| json!("function"));
        call.entry("id").or_insert_with(|| json!(id(at)));
    }
    Ok(calls)
}

/// Names the call that each result answers, where a client leaves that out: results come in the order of the calls.
pub(crate) fn name_results(messages: &mut [ChatMessage]) {
    let mut at = 0;
    for message in messages {
        if message.role == "tool" {
            message.tool_call_id.get_or_insert_with(|| id(at));
            at += 1;
        } else {
            at = 0;
        }
    }
}

/// Nine digits, as the templates of Mistral want them.
fn id(at: usize) -> String {
    format!("{at:09}")
}

fn object(text: &str) -> Option<Map<String, Value>> {
    serde_json::from_str(text).ok()
}
