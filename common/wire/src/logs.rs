//! `logs.read`: the recent lines of a member's log.

use serde::{Deserialize, Serialize};

/// How important a line is, from the most to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the usual levels")]
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    /// All levels, the most important first.
    pub const ALL: [Self; 5] = [Self::Error, Self::Warn, Self::Info, Self::Debug, Self::Trace];

    /// The name on the wire and on the command line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// Selects lines of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LogQuery {
    /// Only lines after this cursor, which an earlier result gave.
    pub after: u64,
    /// Only lines from this time on, in milliseconds since 1970 by the member's clock.
    pub since_ms: u64,
    /// Only lines of this level or a more important one; default: all.
    pub level: Option<LogLevel>,
    /// Only this many of the newest such lines; default: all.
    pub tail: Option<u32>,
}

/// One line of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogLine {
    /// Grows with each line, also across restarts and if the clock is set back.
    pub cursor: u64,
    /// In milliseconds since 1970, by the member's clock.
    pub at_ms: u64,
    /// How important the line is.
    pub level: LogLevel,
    /// The text, followed by its fields as `name=value`.
    pub message: String,
}

/// The result of `logs.read`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogPage {
    /// The lines, oldest first.
    pub lines: Vec<LogLine>,
    /// The `after` of the next query.
    pub cursor: u64,
    /// Whether further lines are waiting.
    pub more: bool,
}
