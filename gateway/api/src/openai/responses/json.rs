//! Parses a request value by value, so that errors name their path and schemas pass through unchanged. Pure.

use std::fmt::Display;

use lineside_gateway_core::{
    errors::{excerpt, invalid},
    json::bounded::{List, Named},
};
use lineside_wire::Fault;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// The maximum number of input items, content parts or tools in one list. This many messages fill most of a prompt's 4
/// MiB.
pub(super) const ENTRIES_MAX: usize = 1 << 16;

/// Parses the object at `path`.
pub(super) fn object<'a, T: Deserialize<'a>>(json: &'a RawValue, path: impl Display) -> Result<T, Fault> {
    let read = serde_json::from_str(json.get()).map(|Named(object)| object);
    read.map_err(|error| invalid(format!("{path} is invalid: {}", excerpt(&error.to_string()))))
}

/// Returns the entries of the array at `path`. `expected` describes the valid values, for the error message.
pub(super) fn array<'a>(
    json: &'a RawValue,
    path: impl Display,
    expected: &str,
) -> Result<Vec<&'a RawValue>, Fault> {
    let List(entries) = serde_json::from_str::<List<&RawValue, ENTRIES_MAX>>(json.get())
        .map_err(|_| invalid(format!("{path} must be {expected}")))?;
    if entries.len() > ENTRIES_MAX {
        return Err(invalid(format!("{path} has more than {ENTRIES_MAX} entries: send fewer")));
    }
    Ok(entries)
}

/// Returns the value if it is a string.
pub(super) fn string(json: &RawValue) -> Option<String> {
    serde_json::from_str(json.get()).ok()
}

pub(super) fn raw(value: &(impl Serialize + ?Sized)) -> Box<RawValue> {
    to_raw_value(value).expect("strings, numbers and JSON are JSON")
}
