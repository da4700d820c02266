//! Why teaching or comparing has failed, for a person.

use std::fmt::Display;

/// How many of several things a message names.
const NAMED_MAX: usize = 5;

/// What happened, why, and what to do. The last two may be empty.
#[derive(Debug)]
pub struct Error {
    pub what: String,
    pub why: String,
    pub remedy: String,
    /// Whether an option is wrong.
    pub is_usage: bool,
}

impl Error {
    pub(crate) fn new(what: impl Display, why: impl Display, remedy: impl Display) -> Self {
        Self { what: what.to_string(), why: why.to_string(), remedy: remedy.to_string(), is_usage: false }
    }

    pub(crate) fn usage(what: impl Display, why: impl Display, remedy: impl Display) -> Self {
        Self { is_usage: true, ..Self::new(what, why, remedy) }
    }
}

/// Names the first few, and counts the rest.
pub(crate) fn first(things: &[String]) -> String {
    let (named, more) = things.split_at(things.len().min(NAMED_MAX));
    match more.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
