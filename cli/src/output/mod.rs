//! Everything that goes to a terminal: data to stdout, progress to stderr.

mod progress;
mod relative;
mod table;

use std::{
    fmt::Display,
    io::{self, Write as _},
    sync::{Once, OnceLock},
};

use anyhow::Context as _;
use clap::{Arg, ArgAction};

pub(crate) use progress::Progress;
pub(crate) use relative::{ago, ahead, percent, time_us, until, utc};
pub(crate) use table::Table;

/// How a command writes its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    #[default]
    Table,
    /// One JSON document with stable keys.
    Json,
}

/// The choice of a format, for every command that lists.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(arg = Arg::new("json").long("json").action(ArgAction::SetTrue).conflicts_with("output").help("The same as --output json"))]
pub(crate) struct FormatArgs {
    /// The output format
    #[arg(short, long = "output", value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(default_value_if("json", "true", "json"))]
    pub(crate) output: Format,
}

/// The flags of a command that changes something, and how it writes what it did.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WithFormat<A: clap::Args> {
    #[command(flatten)]
    pub(crate) args: A,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

impl Format {
    /// Writes what a command did: the text for people, or the facts of it for programs.
    ///
    /// # Errors
    /// Stdout is closed.
    pub(crate) fn write(self, text: impl Display, facts: &impl serde::Serialize) -> anyhow::Result<()> {
        match self {
            Self::Table => data(text),
            Self::Json => json(facts),
        }
    }
}

/// Whether to colour what goes to a stream: only on a terminal, and never when `NO_COLOR` is set.
pub(crate) fn colours(terminal: bool) -> bool {
    terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// How many of several things an error names.
const NAMED_MAX: usize = 5;

/// The first of several things, and how many more there are.
pub(crate) fn first(things: &[String]) -> String {
    let (named, more) = things.split_at(things.len().min(NAMED_MAX));
    match more.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Writes data to stdout.
///
/// # Errors
/// Stdout is closed; [`crate::exit::Failure`] makes a silent end of that.
pub(crate) fn data(text: impl Display) -> anyhow::Result<()> {
    let mut stdout = io::stdout().lock();
    write!(stdout, "{text}").and_then(|()| stdout.flush()).context("cannot write to stdout")
}

/// Writes a value to stdout as one indented JSON document.
///
/// # Errors
/// Stdout is closed.
pub(crate) fn json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(value).context("cannot write the result as JSON")?;
    data(format_args!("{text}\n"))
}

static COMPLETE_COMMANDS: OnceLock<fn(&str) -> String> = OnceLock::new();

/// Sets what [`pasteable`] does. Only the command line's parser knows which command takes which flags.
pub(crate) fn complete_commands_by(complete: fn(&str) -> String) {
    _ = COMPLETE_COMMANDS.set(complete);
}

/// A text whose commands reach the same cluster as this one did.
pub(crate) fn pasteable(text: impl Display) -> String {
    let text = text.to_string();
    COMPLETE_COMMANDS.get().map_or_else(|| text.clone(), |complete| complete(&text))
}

/// Writes a line for the person at the keyboard to stderr; if nobody is there, it is lost.
pub(crate) fn note(text: impl Display) {
    let _closed = writeln!(io::stderr().lock(), "{}", pasteable(text));
}

/// The line that goes with the times and rates of an unoptimised binary. `None` in an optimised one.
pub(crate) const UNOPTIMISED: Option<&str> = if cfg!(debug_assertions) {
    Some("this build is unoptimised, so its times and rates are not representative: build with --release")
} else {
    None
};

/// Writes [`UNOPTIMISED`] to stderr, once per process. Call it wherever a measured time or rate is printed.
pub(crate) fn note_if_unoptimised() {
    static NOTED: Once = Once::new();
    if let Some(line) = UNOPTIMISED {
        NOTED.call_once(|| note(format_args!("note: {line}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_things_the_first_are_named() {
        let things: Vec<_> = (1..=7).map(|n| n.to_string()).collect();
        assert_eq!(first(&things[..5]), "1, 2, 3, 4, 5");
        assert_eq!(first(&things), "1, 2, 3, 4, 5 and 2 more");
    }
}
