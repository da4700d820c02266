//! Compares a pipeline's prediction with a known one. Pure.

use lineside_node_repository::{LoadError, clipped};
use lineside_wire::{Task, Tensor, bytes_elements};
use serde_json::Value;

/// Longest value that a message repeats, in characters.
const VALUE_CHARS_MAX: usize = 80;

/// The known prediction in an output's data: an object, or its text as a response has it.
pub(super) fn expected(output: &str, data: &Value) -> Option<Value> {
    let element = match data {
        _ if output != Task::PREDICTION => return None,
        Value::Array(elements) if elements.len() == 1 => &elements[0],
        other => other,
    };
    let mut document = element.as_str().map_or_else(|| Some(element.clone()), |text| text.parse().ok())?;
    // Times differ in every run, and versions are what the answer is there to judge.
    let steps = document.as_object_mut()?.get_mut("steps").and_then(Value::as_array_mut);
    for step in steps.into_iter().flatten().filter_map(Value::as_object_mut) {
        step.retain(|key, _| key != "time_ms" && key != "version");
    }
    Some(document)
}

/// Checks that the answer has every field of the known prediction. Lists must have the same length.
pub(super) fn compare(expected: &Value, answer: &Tensor, tolerance: f32) -> Result<(), LoadError> {
    let elements = bytes_elements(&answer.bytes, 1).unwrap_or_default();
    let given: Option<Value> = elements.first().and_then(|json| serde_json::from_slice(json).ok());
    contains(
        &given.ok_or_else(|| LoadError::Validation("is not one JSON document".to_owned()))?,
        expected,
        "",
        f64::from(tolerance),
    )
}

fn contains(given: &Value, expected: &Value, path: &str, tolerance: f64) -> Result<(), LoadError> {
    let is_same = match (given, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            let field = |(key, value): (&String, _)| {
                contains(&given[key], value, &format!("{path}/{key}"), tolerance)
            };
            return fields.iter().try_for_each(field);
        }
        (Value::Array(given), Value::Array(expected)) if given.len() != expected.len() => {
            return Err(LoadError::Validation(format!(
                "has {} elements at {path}, and should have {}",
                given.len(),
                expected.len()
            )));
        }
        (Value::Array(given), Value::Array(expected)) => {
            let mut pairs = given.iter().zip(expected).enumerate();
            return pairs.try_for_each(|(at, (given, expected))| {
                contains(given, expected, &format!("{path}/{at}"), tolerance)
            });
        }
        _ => match given.as_f64().zip(expected.as_f64()) {
            Some((given, expected)) => (given - expected).abs() <= tolerance * expected.abs().max(1.0),
            None => given == expected,
        },
    };
    let shown = |value: &Value| clipped(&value.to_string(), VALUE_CHARS_MAX);
    if is_same {
        Ok(())
    } else {
        Err(LoadError::Validation(format!(
            "has {} at {path}, and should have {}",
            shown(given),
            shown(expected)
        )))
    }
}
