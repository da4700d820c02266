//! Reads large JSON in one pass, for the gateway's tensors and the node's tables. Pure.
//!
//! With `serde_json`, a number's type cannot depend on an earlier field, and each layer that passes a value on scans it
//! again. A [`Cursor`] leaves each value to its caller, and [`number`] parses one directly into its type.

mod cursor;
pub mod number;

use std::cell::Cell;

pub use cursor::{Cursor, Text};
use serde::{Deserialize, de::value::MapDeserializer};
use serde_json::value::RawValue;

/// Deserialises a struct from the members of an object, which a [`Cursor`] has read.
///
/// # Errors
/// A member is missing or invalid. The message names it.
pub fn from_members<'a, T: Deserialize<'a>>(
    members: impl Iterator<Item = (&'a str, &'a RawValue)>,
) -> Result<T, String> {
    let (current, mut members) = (Cell::new(None), members);
    let next = || {
        let member = members.next();
        current.set(member.map(|(name, _)| name));
        member
    };
    T::deserialize(MapDeserializer::new(std::iter::from_fn(next))).map_err(|error| match current.get() {
        Some(name) => format!("{name}: {}", cursor::message(&error)),
        None => cursor::message(&error),
    })
}
