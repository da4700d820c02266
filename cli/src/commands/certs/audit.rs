//! `lineside certs audit`: what the authority did, refused and was told to do, one JSON object per line.

use std::{fs, io, path::Path};

use clap::Args;
use lineside_certs::AUTHORITY_DIRECTORY;

use crate::{
    exit::{Exit, Failure, Outcome},
    member::state_directory,
    output::Format,
    shared_args::SettingsArgs,
};

/// The parts of the log, oldest first. Each ends at 16 MiB.
pub(super) const FILES: [&str; 2] = ["audit.jsonl.1", "audit.jsonl"];

/// `lineside certs audit`.
#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Number of most recent entries to show; 0 shows all
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    lines: usize,
    #[command(flatten)]
    settings: SettingsArgs,
}

impl AuditArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let text = self.text()?;
        // A line that a power cut left half written stays a text.
        let event = |line: &str| serde_json::from_str(line).unwrap_or_else(|_| serde_json::Value::from(line));
        let events: Vec<_> = text.lines().map(event).collect();
        format.write(&text, &events)?;
        Ok(Exit::Ok)
    }

    fn text(self) -> Result<String, Failure> {
        let config = self.settings.load(Vec::new())?.config;
        let directory = config.data_dir().join(AUTHORITY_DIRECTORY);
        // Beside the authority's, that of the member: the changes that it accepted.
        let directories = [&directory, &state_directory(&config)];
        let files = directories.iter().flat_map(|directory| FILES.map(|name| directory.join(name)));
        let parts =
            files.map(|file| Ok(read(&file)?.unwrap_or_default())).collect::<Result<Vec<_>, Failure>>()?;
        let log = by_time(&parts);
        if log.is_empty() {
            return Err(Failure::new(
                Exit::Failure,
                "there is no audit log",
                format!("{} holds no CA with audit entries", directory.display()),
                "run this on the CA host, or pass its --data-dir",
            ));
        }
        Ok(last(&log, self.lines))
    }
}

/// The text of a part; `None` when it is not there. Broken bytes, of a power cut say, are shown as such.
fn read(file: &Path) -> Result<Option<String>, Failure> {
    match fs::read(file) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(file, &error)),
    }
}

fn unreadable(file: &Path, error: &io::Error) -> Failure {
    let what = format!("cannot read {}", file.display());
    Failure::new(Exit::Failure, what, error, "run this as the owner of the data directory")
}

/// The lines of several logs in the order of their times, with which each begins. One that a power cut left half written
/// stays behind the one before it.
fn by_time(parts: &[String]) -> String {
    let mut lines = Vec::new();
    for part in parts {
        let mut at = "";
        for line in part.lines() {
            at = line.strip_prefix("{\"at\":\"").and_then(|rest| rest.split('"').next()).unwrap_or(at);
            lines.push((at, line));
        }
    }
    lines.sort_by_key(|(at, _)| *at);
    lines.into_iter().map(|(_, line)| format!("{line}\n")).collect()
}

/// The last lines of a text, each with its end; all for 0.
fn last(log: &str, lines: usize) -> String {
    let all: Vec<_> = log.lines().collect();
    let from = if lines == 0 { 0 } else { all.len().saturating_sub(lines) };
    // What a joiner called itself is in it: nothing may control the terminal.
    all[from..].iter().map(|line| line.replace(|c: char| c.is_control(), "?") + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::certs::tests::TestMachine;

    #[test]
    fn the_last_lines_are_shown() {
        let log = "one\ntwo\nthr\u{1b}ee";
        assert_eq!(last(log, 2), "two\nthr?ee\n");
        assert_eq!(last(log, 0), "one\ntwo\nthr?ee\n");
        assert_eq!(last(log, 9), "one\ntwo\nthr?ee\n");
    }

    #[test]
    fn several_logs_are_one_by_their_times() {
        let parts = ["{\"at\":\"1\"}\nhalf\n{\"at\":\"3\"}\n", "{\"at\":\"2\"}\n"].map(str::to_owned);
        assert_eq!(by_time(&parts), "{\"at\":\"1\"}\nhalf\n{\"at\":\"2\"}\n{\"at\":\"3\"}\n");
    }

    #[test]
    fn a_new_authority_has_begun_its_log_and_other_machines_have_none() {
        let audit = |machine: &TestMachine| AuditArgs { lines: 5, settings: machine.settings() }.text();
        let text = audit(&TestMachine::founded("press")).unwrap();
        assert!(text.contains("authority_created") && text.contains("press"), "{text}");
        let refused = audit(&TestMachine::empty("weld")).unwrap_err();
        assert!(refused.text().contains("--data-dir"), "{}", refused.text());
    }
}
