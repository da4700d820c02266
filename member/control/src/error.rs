//! Errors that prevent a member from starting or continuing.

use std::fmt;

use lineside_node::runtime::NotFound;

/// A fatal member error, with a remedy for the operator.
#[derive(Debug)]
pub struct MemberError {
    /// Whether a restart can help.
    pub kind: FailureKind,
    /// What happened.
    pub what: String,
    /// The cause, or empty if there is nothing to add.
    pub why: String,
    /// The suggested fix, or empty if none is known.
    pub remedy: String,
}

/// Classifies a failure by whether a restart can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// A restart can help, once the missing resource is available.
    Failed,
    /// A restart cannot help: the settings, or the files that they refer to, are invalid.
    Config,
    /// A restart can help, once another member is reachable.
    Unreachable,
}

impl MemberError {
    pub fn new(
        kind: FailureKind,
        what: impl fmt::Display,
        why: impl fmt::Display,
        remedy: impl fmt::Display,
    ) -> Self {
        Self { kind, what: what.to_string(), why: why.to_string(), remedy: remedy.to_string() }
    }
}

impl fmt::Display for MemberError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        for part in [&self.why, &self.remedy].into_iter().filter(|part| !part.is_empty()) {
            write!(f, ": {part}")?;
        }
        Ok(())
    }
}

impl std::error::Error for MemberError {}

impl From<NotFound> for MemberError {
    fn from(error: NotFound) -> Self {
        Self::new(FailureKind::Failed, &error, error.why(), error.remedy())
    }
}

/// Formats an error chain as one line, skipping causes that an earlier message already includes.
pub fn reasons<'a>(chain: impl Iterator<Item = &'a (dyn std::error::Error + 'static)>) -> String {
    let mut line = String::new();
    for cause in chain.map(ToString::to_string) {
        if line.is_empty() {
            line = cause;
        } else if !line.contains(&cause) {
            line = format!("{line}: {cause}");
        }
    }
    line
}

/// Converts an error into a [`MemberError`], adding what failed and a remedy.
pub trait OrFail<T> {
    fn or_fail(
        self,
        kind: FailureKind,
        what: impl fmt::Display,
        remedy: impl fmt::Display,
    ) -> Result<T, MemberError>;
}

impl<T, E: Into<anyhow::Error>> OrFail<T> for Result<T, E> {
    fn or_fail(
        self,
        kind: FailureKind,
        what: impl fmt::Display,
        remedy: impl fmt::Display,
    ) -> Result<T, MemberError> {
        self.map_err(|error| MemberError::new(kind, what, reasons(error.into().chain()), remedy))
    }
}
