//! The error for a word too many, as in `lineside models show add`.
//!
//! Some commands take either a name or a subcommand. clap calls any word after that name a subcommand.

use clap::{
    CommandFactory as _, Parser as _,
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::Cli;

/// Verbs with which other programs show one item. Here, the item's name follows the command.
const SHOW_VERBS: [&str; 6] = ["show", "get", "describe", "inspect", "info", "list"];

/// Reports the extra word as an unexpected argument, with a tip. `words` are the program's arguments.
pub(super) fn reword(error: clap::Error, words: &[String]) -> clap::Error {
    let is_conflict = error.kind() == ErrorKind::ArgumentConflict;
    let context = if is_conflict { ContextKind::InvalidSubcommand } else { ContextKind::InvalidArg };
    let Some(ContextValue::String(word)) = error.get(context) else { return error };
    let tip = tip(word, words);
    // A command without subcommands has the right message already, and can only gain the tip.
    let gains_tip = error.kind() == ErrorKind::UnknownArgument && tip.is_some();
    if !is_conflict && !gains_tip {
        return error;
    }
    let mut reworded = clap::Error::new(ErrorKind::UnknownArgument).with_cmd(&Cli::command());
    reworded.insert(ContextKind::InvalidArg, ContextValue::String(word.clone()));
    if let Some(tip) = tip {
        reworded.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(tip)]));
    }
    if let Some(usage) = error.get(ContextKind::Usage) {
        reworded.insert(ContextKind::Usage, usage.clone());
    }
    reworded
}

/// Returns what to write instead, if the words have a verb too many, or a subcommand in the wrong place.
fn tip(extra: &str, words: &[String]) -> Option<String> {
    let [name, rest @ ..] = words else { return None };
    let root = Cli::command();
    let command = root.find_subcommand(name)?;
    if extra.starts_with('-') {
        return None;
    }
    // Only a command with a plural name shows its item. `lineside drain NAME` would act on it.
    if let [verb, item, ..] = rest
        && item == extra
        && name.ends_with('s')
        && command.find_subcommand(verb).is_none()
        && SHOW_VERBS.contains(&verb.as_str())
    {
        let takes_item = Cli::try_parse_from(["lineside", name.as_str(), extra]).is_ok();
        let item = if takes_item { format!(" {extra}") } else { String::new() };
        return Some(format!("to show it, run `lineside {name}{item}`"));
    }
    let at = rest.iter().position(|word| command.find_subcommand(word).is_some()).filter(|at| *at > 0)?;
    Some(format!("the subcommand comes first: `lineside {name} {} ...`", rest[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(line: &str) -> String {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let error = Cli::try_parse_from(format!("lineside {line}").split(' ')).expect_err("a usage error");
        reword(error, &words).to_string()
    }

    #[test]
    fn a_word_too_many_is_not_called_a_subcommand() {
        for (line, expected) in [
            ("models show churn", "run `lineside models churn`"),
            ("jobs get 17", "run `lineside jobs 17`"),
            ("requests show 17", "run `lineside requests 17`"),
            ("members show press", "run `lineside members`"),
            ("models churn history", "`lineside models history ...`"),
            ("jobs --json cancel 17", "`lineside jobs cancel ...`"),
            ("backup here there", "unexpected argument 'there'"),
        ] {
            let text = message(line);
            assert!(text.contains(expected) && !text.contains("cannot be used"), "{line}: {text}");
        }
    }

    #[test]
    fn other_usage_errors_stay() {
        assert!(message("jobs 17 --status failed").contains("cannot be used with"));
        assert!(message("models --verbos").contains("'--verbose'"));
        for line in ["drain show press", "keys list press", "models push a b"] {
            assert!(!message(line).contains("tip:"), "{line}");
        }
    }
}
