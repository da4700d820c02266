//! The error with which a run ends early.

use std::fmt::{self, Display};

use lineside_member::reasons;

/// Why a run ended early, and what a person can do about it.
#[derive(Debug)]
pub struct LabError {
    /// The operation that failed.
    pub what: String,
    /// The cause, or empty if there is nothing to add.
    pub why: String,
    /// The remedy, or empty if none is known.
    pub remedy: String,
}

impl LabError {
    pub(crate) fn new(what: impl Display, why: impl Display, remedy: impl Display) -> Self {
        Self { what: what.to_string(), why: why.to_string(), remedy: remedy.to_string() }
    }
}

impl Display for LabError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        let parts = [&self.why, &self.remedy].into_iter().filter(|part| !part.is_empty());
        parts.into_iter().try_for_each(|part| write!(f, ": {part}"))
    }
}

impl std::error::Error for LabError {}

/// Converts an error to a [`LabError`] that says what failed and what to do about it.
pub(crate) trait OrFail<T> {
    fn or_fail(self, what: impl Display, remedy: impl Display) -> Result<T, LabError>;
}

impl<T, E: Into<anyhow::Error>> OrFail<T> for Result<T, E> {
    fn or_fail(self, what: impl Display, remedy: impl Display) -> Result<T, LabError> {
        self.map_err(|error| LabError::new(what, reasons(error.into().chain()), remedy))
    }
}
