//! `lineside certs audit`: prints the audit log of the CA's actions, rejections and commands, one JSON object per line.

use std::{fs, io, path::Path};

use clap::Args;
use lineside_certs::AUTHORITY_DIRECTORY;
use lineside_wire::display::printable;

use crate::{
    exit::{Exit, Failure, Outcome},
    member::state_directory,
    output::Format,
    shared_args::SettingsArgs,
};

/// The log's files, oldest first. Each is rotated at 16 MiB.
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
        // A line that a power cut truncated is output as a JSON string.
        let event = |line: &str| serde_json::from_str(line).unwrap_or_else(|_| serde_json::Value::from(line));
        let events: Vec<_> = text.lines().map(event).collect();
        format.write(&text, &events)?;
        Ok(Exit::Ok)
    }

    fn text(self) -> Result<String, Failure> {
        let config = self.settings.load(Vec::new())?.config;
        let directory = config.data_dir().join(AUTHORITY_DIRECTORY);
        // The member has its own audit log, of the changes that it accepted.
        let directories = [&directory, &state_directory(&config)];
        let files = directories.iter().flat_map(|directory| FILES.map(|name| directory.join(name)));
        let parts =
            files.map(|file| Ok(read(&file)?.unwrap_or_default())).collect::<Result<Vec<_>, Failure>>()?;
        let log = merge_by_time(&parts);
        if log.is_empty() {
            return Err(Failure::new(
                Exit::Failure,
                "there is no audit log",
                format!("{} holds no CA with audit entries", directory.display()),
                "run this on the CA host, or pass its --data-dir",
            ));
        }
        Ok(tail(&log, self.lines))
    }
}

/// Reads a log file; `None` if it does not exist. Invalid UTF-8, as after a power cut, becomes replacement characters.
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

/// Merges logs by the timestamp at the start of each line. A line that a power cut truncated stays after its
/// predecessor.
fn merge_by_time(parts: &[String]) -> String {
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

/// Returns the last `lines` lines of a log, or all for 0, each with a newline.
fn tail(log: &str, lines: usize) -> String {
    let all: Vec<_> = log.lines().collect();
    let from = if lines == 0 { 0 } else { all.len().saturating_sub(lines) };
    // The log contains names that joining machines chose, which must not control the terminal.
    all[from..].iter().map(|line| printable(line) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::certs::tests::TestMachine;

    #[test]
    fn the_last_lines_are_shown() {
        let log = "one\ntwo\nthr\u{1b}ee";
        assert_eq!(tail(log, 2), "two\nthr?ee\n");
        assert_eq!(tail(log, 0), "one\ntwo\nthr?ee\n");
        assert_eq!(tail(log, 9), "one\ntwo\nthr?ee\n");
    }

    #[test]
    fn logs_are_merged_by_time() {
        let parts = ["{\"at\":\"1\"}\nhalf\n{\"at\":\"3\"}\n", "{\"at\":\"2\"}\n"].map(str::to_owned);
        assert_eq!(merge_by_time(&parts), "{\"at\":\"1\"}\nhalf\n{\"at\":\"2\"}\n{\"at\":\"3\"}\n");
    }

    #[test]
    fn only_a_ca_host_has_an_audit_log() {
        let audit = |machine: &TestMachine| AuditArgs { lines: 5, settings: machine.settings() }.text();
        let text = audit(&TestMachine::founded("press")).unwrap();
        assert!(text.contains("authority_created") && text.contains("press"), "{text}");
        let failure = audit(&TestMachine::empty("weld")).unwrap_err();
        assert!(failure.text().contains("--data-dir"), "{}", failure.text());
    }
}
