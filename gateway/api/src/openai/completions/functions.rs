//! OpenAI's deprecated `functions`, `function_call` and `function` role, translated into tools. Pure.

use std::borrow::Cow;

use lineside_gateway_core::{errors::invalid, json::bounded::List};
use lineside_wire::Fault;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// The maximum number of functions or messages that are translated. No more valid ones fit into the 4 MiB that a node
/// reads.
const ENTRIES_MAX: usize = 1 << 18;

/// A tool, a tool call, or a `tool_choice` that names a tool.
#[derive(Serialize)]
#[serde(tag = "type", rename = "function")]
struct FunctionWrapper<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    function: &'a RawValue,
}

#[derive(Deserialize, Serialize)]
struct Message<'a> {
    #[serde(borrow)]
    role: Cow<'a, str>,
    #[serde(borrow)]
    content: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    name: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    reasoning_content: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing)]
    function_call: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_calls: Option<Box<RawValue>>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    tool_call_id: Option<String>,
}

/// Returns `functions` as `tools`, or `None` if there are none.
pub(super) fn tools(functions: &RawValue) -> Result<Option<Box<RawValue>>, Fault> {
    let functions = entries("functions", functions)?;
    let tools: Vec<_> =
        functions.into_iter().map(|function| FunctionWrapper { id: None, function }).collect();
    Ok((!tools.is_empty()).then(|| raw(&tools)))
}

/// Returns `function_call` as `tool_choice`.
pub(super) fn tool_choice(function: &RawValue) -> Box<RawValue> {
    if function.get().starts_with('{') {
        raw(&FunctionWrapper { id: None, function })
    } else {
        function.to_owned()
    }
}

/// Returns the messages, with function calls and their results converted to tool calls and tool results.
pub(super) fn messages(json: &RawValue) -> Result<Cow<'_, RawValue>, Fault> {
    if !json.get().contains("\"function") {
        return Ok(Cow::Borrowed(json));
    }
    let mut calls = 0;
    // Mistral's templates accept only ids of nine letters and digits.
    let id = |number: usize| Some(format!("call{number:05x}"));
    let translated = entries("messages", json)?.into_iter().map(|json| {
        // Pass an invalid message through: the node reports the error.
        let Ok(mut message) = serde_json::from_str::<Message<'_>>(json.get()) else {
            return Cow::Borrowed(json);
        };
        let has_calls = message.tool_calls.as_ref().is_some_and(|calls| calls.get().contains('{'));
        match message.function_call {
            _ if message.role == "function" => {
                (message.role, message.tool_call_id) = ("tool".into(), id(calls));
            }
            Some(function) if !has_calls => {
                calls += 1;
                message.tool_calls = Some(raw(&[FunctionWrapper { id: id(calls), function }]));
            }
            _ => return Cow::Borrowed(json),
        }
        Cow::Owned(raw(&message))
    });
    Ok(Cow::Owned(raw(&translated.collect::<Vec<_>>())))
}

fn entries<'a>(name: &str, json: &'a RawValue) -> Result<Vec<&'a RawValue>, Fault> {
    match serde_json::from_str::<List<_, ENTRIES_MAX>>(json.get()) {
        Ok(List(entries)) if entries.len() <= ENTRIES_MAX => Ok(entries),
        _ => Err(invalid(format!("{name} must be an array of at most {ENTRIES_MAX} objects"))),
    }
}

fn raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("it was JSON")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn value(json: &RawValue) -> Value {
        serde_json::from_str(json.get()).unwrap()
    }

    #[test]
    fn functions_become_tools() {
        let tool = json!({"type": "function", "function": {"name": "look"}});
        assert_eq!(value(&tools(&raw(&json!([{"name": "look"}]))).unwrap().unwrap()), json!([tool]));
        assert!(tools(&raw(&json!([]))).unwrap().is_none());
        assert!(tools(&raw(&json!({}))).is_err());
        assert_eq!(value(&tool_choice(&raw(&json!({"name": "look"})))), tool);
        assert_eq!(value(&tool_choice(&raw(&"none"))), "none");
    }

    #[test]
    fn a_result_names_the_call_before_it() {
        let function = json!({"name": "look", "arguments": "{}"});
        let plain = json!({"role": "assistant", "content": "Hi", "function_call": null, "thinking": "Hm."});
        let given = raw(&json!([
            plain,
            {"role": "assistant", "function_call": function, "tool_calls": []},
            {"role": "function", "name": "look", "content": "dented"},
        ]));
        let call = json!({"type": "function", "id": "call00001", "function": function});
        let expected = json!([
            plain,
            {"role": "assistant", "content": null, "tool_calls": [call]},
            {"role": "tool", "name": "look", "content": "dented", "tool_call_id": "call00001"},
        ]);
        assert_eq!(value(&messages(&given).unwrap()), expected);
    }
}
