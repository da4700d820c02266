//! All terminal output: data goes to stdout, and progress to stderr.

pub(crate) mod prediction;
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
pub(crate) use relative::{ago, ahead, percent, size, time_us, until, utc};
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

/// The flags that choose the output format.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(arg = Arg::new("json").long("json").action(ArgAction::SetTrue).conflicts_with("output").help("The same as --output json"))]
pub(crate) struct FormatArgs {
    /// The output format
    #[arg(short, long = "output", value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(default_value_if("json", "true", "json"))]
    pub(crate) output: Format,
}

/// A command's own flags, together with those that choose the output format.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WithFormat<A: clap::Args> {
    #[command(flatten)]
    pub(crate) args: A,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

impl Format {
    /// Writes a command's result to stdout: `text` for people, or `value` as JSON.
    ///
    /// # Errors
    /// Stdout is closed.
    pub(crate) fn write(self, text: impl Display, value: &impl serde::Serialize) -> anyhow::Result<()> {
        match self {
            Self::Table => data(text),
            Self::Json => json(value),
        }
    }
}

/// Whether to colour a stream's output: only on a terminal, and never when `NO_COLOR` is set.
pub(crate) fn colours(terminal: bool) -> bool {
    terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// The maximum number of items that a message lists.
const NAMED_MAX: usize = 5;

/// Joins the first [`NAMED_MAX`] items, and appends the number of the others.
pub(crate) fn abbreviated_list(items: &[String]) -> String {
    let (named, more) = items.split_at(items.len().min(NAMED_MAX));
    match more.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Writes data to stdout.
///
/// # Errors
/// Stdout is closed. [`crate::exit::Failure`] turns that into a silent exit.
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

static COMMAND_COMPLETER: OnceLock<fn(&str) -> String> = OnceLock::new();

/// Sets the function that [`pasteable`] applies. Only the command line's parser knows which command accepts which
/// flags.
pub(crate) fn set_command_completer(complete: fn(&str) -> String) {
    _ = COMMAND_COMPLETER.set(complete);
}

/// Adds this run's connection flags to the commands that `text` suggests, so that they reach the same cluster.
pub(crate) fn pasteable(text: impl Display) -> String {
    let text = text.to_string();
    COMMAND_COMPLETER.get().map_or_else(|| text.clone(), |complete| complete(&text))
}

/// Writes a line for the user to stderr. A closed stderr is ignored.
pub(crate) fn note(text: impl Display) {
    let _closed = writeln!(io::stderr().lock(), "{}", pasteable(text));
}

/// The caveat for the times and rates of an unoptimised binary. `None` in an optimised one.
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
    fn a_long_list_is_truncated() {
        let items: Vec<_> = (1..=7).map(|n| n.to_string()).collect();
        assert_eq!(abbreviated_list(&items[..5]), "1, 2, 3, 4, 5");
        assert_eq!(abbreviated_list(&items), "1, 2, 3, 4, 5 and 2 more");
    }
}
