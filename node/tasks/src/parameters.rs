//! Reads a request's input and parameters for a task.

use std::borrow::Cow;

use lineside_disk::text::{self, NotText};
use lineside_node_repository::clipped;
use lineside_wire::{Fault, InferParams, ModelName, Parameter, Task, Tensor};

use crate::error::invalid;

/// The one input of a task, by the first of these names that is there, and which of them it is.
pub(crate) fn only_input(
    model: &ModelName,
    task: Task,
    names: &[&str],
    mut given: Vec<Tensor>,
) -> Result<(usize, Tensor), Fault> {
    let takes = || format!("{model} takes one input of BYTES for {}: {}", task.as_str(), names.join(" or "));
    let (Some(tensor), true) = (given.pop(), given.is_empty()) else { return Err(invalid(takes())) };
    let Some(which) = names.iter().position(|name| *name == tensor.name) else {
        return Err(invalid(takes()));
    };
    if tensor.datatype != lineside_wire::Datatype::Bytes {
        return Err(invalid(format!("{}, but {} was sent", takes(), tensor.datatype)));
    }
    Ok((which, tensor))
}

/// Which of a task's outputs are wanted, in this order; all, when none is named.
pub(crate) fn wanted(
    model: &ModelName,
    task: Task,
    names: &[&str],
    asked: &[String],
) -> Result<Vec<usize>, Fault> {
    if asked.is_empty() {
        return Ok((0..names.len()).collect());
    }
    let mut wanted = Vec::with_capacity(names.len());
    for name in asked {
        match names.iter().position(|known| known == name) {
            Some(at) if !wanted.contains(&at) => wanted.push(at),
            _ => {
                let name = clipped(name, 64);
                let gives = names.join(", ");
                return Err(invalid(format!(
                    "{model} gives {gives} for {}, each once: not {name:?}",
                    task.as_str()
                )));
            }
        }
    }
    Ok(wanted)
}

/// A parameter that is a whole number of this range.
pub(crate) fn whole(params: &InferParams, name: &str, max: u32) -> Result<Option<u32>, Fault> {
    let number = match params.parameters.get(name) {
        None => return Ok(None),
        Some(Parameter::Integer(number)) => u32::try_from(*number).ok(),
        Some(Parameter::Unsigned(number)) => u32::try_from(*number).ok(),
        Some(Parameter::Bool(_) | Parameter::Number(_) | Parameter::Text(_)) => None,
    };
    match number {
        Some(number) if (1..=max).contains(&number) => Ok(Some(number)),
        _ => Err(invalid(format!("the parameter {name} must be an integer from 1 to {max}"))),
    }
}

/// A parameter that is a number.
pub(crate) fn number(params: &InferParams, name: &str) -> Result<Option<f32>, Fault> {
    let number = match params.parameters.get(name) {
        None => return Ok(None),
        Some(Parameter::Integer(number)) => *number as f32,
        Some(Parameter::Unsigned(number)) => *number as f32,
        Some(Parameter::Number(number)) => *number as f32,
        Some(Parameter::Bool(_) | Parameter::Text(_)) => f32::NAN,
    };
    if number.is_finite() {
        Ok(Some(number))
    } else {
        Err(invalid(format!("the parameter {name} must be a number, such as 0.5")))
    }
}

/// A parameter that is true or false.
pub(crate) fn flag(params: &InferParams, name: &str) -> Result<Option<bool>, Fault> {
    match params.parameters.get(name) {
        None => Ok(None),
        Some(Parameter::Bool(flag)) => Ok(Some(*flag)),
        Some(_) => Err(invalid(format!("the parameter {name} must be true or false"))),
    }
}

/// The content type of a request's document, in lower case. Empty if it has none.
pub(crate) fn content_type(params: &InferParams) -> Result<String, Fault> {
    match params.parameters.get(Task::CONTENT_TYPE) {
        None => Ok(String::new()),
        Some(Parameter::Text(text)) => Ok(text.to_ascii_lowercase()),
        Some(_) => Err(invalid("the parameter content_type must be a string, such as text/csv".to_owned())),
    }
}

/// Decodes a document with the charset of its [`content_type`]. JSON has no such parameter (RFC 8259).
pub(crate) fn decode_document<'a>(bytes: &'a [u8], content_type: &str) -> Result<Cow<'a, str>, NotText> {
    let mut parts = content_type.split(';').map(str::trim);
    let is_json = parts.next().is_some_and(|media_type| media_type.ends_with("json"));
    let charset = parts.find_map(|part| part.strip_prefix("charset=")).filter(|_| !is_json);
    text::decode(bytes, charset.map(|name| name.trim_matches('"')))
}
