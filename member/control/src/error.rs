//! Why a member does not start, or cannot go on.

use std::fmt;

use lineside_node::runtime::NotFound;

/// Why a member does not start, or cannot go on, and what a person can do about it.
#[derive(Debug)]
pub struct MemberError {
    /// Whether another start can help.
    pub kind: FailureKind,
    /// What happened.
    pub what: String,
    /// The reason; empty where there is nothing to add.
    pub why: String,
    /// What to do; empty where nothing is known to help.
    pub remedy: String,
}

/// Whether another start can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// It can, once the machine has what was missing.
    Failed,
    /// It cannot: the settings, or what they name, are wrong.
    Config,
    /// It can, once another member answers.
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

/// A chain of causes as one line. Many errors tell their cause themselves: it is not told twice.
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

/// Says of an error what it stopped, and what to do about it.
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
