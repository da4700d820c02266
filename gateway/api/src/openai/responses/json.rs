//! Reads a request piece by piece, so that an error names its place and schemas pass through as they were written. Pure.

use std::fmt::Display;

use lineside_gateway_core::{
    errors::{excerpt, invalid},
    json::bounded::{List, Named},
};
use lineside_wire::Fault;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// Most input items, content parts or tools in one list. As messages, so many fill most of a prompt's 4 MiB.
pub(super) const ENTRIES_MAX: usize = 1 << 16;

/// Reads the object at `place`.
pub(super) fn object<'a, T: Deserialize<'a>>(json: &'a RawValue, place: impl Display) -> Result<T, Fault> {
    let read = serde_json::from_str(json.get()).map(|Named(object)| object);
    read.map_err(|error| invalid(format!("{place} is invalid: {}", excerpt(&error.to_string()))))
}

/// Returns the entries of the array at `place`; `expected` says what else may stand there.
pub(super) fn array<'a>(
    json: &'a RawValue,
    place: impl Display,
    expected: &str,
) -> Result<Vec<&'a RawValue>, Fault> {
    let List(entries) = serde_json::from_str::<List<&RawValue, ENTRIES_MAX>>(json.get())
        .map_err(|_| invalid(format!("{place} must be {expected}")))?;
    if entries.len() > ENTRIES_MAX {
        return Err(invalid(format!("{place} has more than {ENTRIES_MAX} entries: send fewer")));
    }
    Ok(entries)
}

/// Returns the string that this is, if it is one.
pub(super) fn string(json: &RawValue) -> Option<String> {
    serde_json::from_str(json.get()).ok()
}

pub(super) fn raw(value: &(impl Serialize + ?Sized)) -> Box<RawValue> {
    to_raw_value(value).expect("strings, numbers and JSON are JSON")
}
