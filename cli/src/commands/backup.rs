//! `lineside backup`: creates, lists, verifies and test-restores the backups of this machine's member.

mod access;
mod create;
mod drill;
pub(crate) mod restore;
mod stores;

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use lineside_backup::{Attempts, BackupError, Destination, FailedBackup, Gap, Status, StatusFile, Summary};
use lineside_wire::display::printable;
use serde_json::{Value, json};

use self::access::{failure, with_watchdog};
use crate::{
    config::Config,
    exit::{Exit, Failure, Outcome},
    output::{FormatArgs, Table, size, utc},
    shared_args::SettingsArgs,
};

const UNREADABLE: &str = "the backups cannot be read";

const INCOMPLETE_REMEDY: &str = "on the member, remove the cause and make a new backup; `lineside backup list` shows \
    which backups are complete";

/// A backup's number, with its summary and gaps or the error from reading them.
type ListedBackup = (u64, Result<(Summary, Vec<Gap>), BackupError>);

/// `lineside backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    #[command(flatten)]
    destination: DestinationArgs,
    #[command(flatten)]
    create: create::CreateArgs,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// List the backups in a directory
    List(DestinationArgs),
    /// Read every backup in a directory, and check all its hashes
    Verify(DestinationArgs),
    /// Unpack a backup, open its stores and delete it again, without any effect on the cluster
    Drill(drill::DrillArgs),
}

#[derive(Debug, Args)]
struct DestinationArgs {
    /// The directory with this member's backups [default: backup.directory]
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
    /// A file with the backups' passphrase, readable only by its owner [default: backup.passphrase_file, else a prompt]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl BackupArgs {
    /// Runs the command.
    pub(crate) fn run(self) -> Outcome {
        match self.command {
            None => self.create.run(&self.destination),
            Some(BackupCommand::List(args)) => args.show(false),
            Some(BackupCommand::Verify(args)) => args.show(true),
            Some(BackupCommand::Drill(args)) => args.run(),
        }
    }
}

impl DestinationArgs {
    fn directory(&self, config: &Config) -> Result<PathBuf, Failure> {
        let named = self.directory.as_ref().or(config.backup.directory.0.as_ref());
        named.and_then(|directory| std::path::absolute(directory).ok()).ok_or_else(|| {
            Failure::new(Exit::Usage, "no directory is named", "", "name one, or set backup.directory")
        })
    }

    /// Lists the backups. Fails if one of them cannot be read or, with `verifies`, is incomplete.
    fn show(&self, verifies: bool) -> Outcome {
        let config = self.settings.clone().load(Vec::new())?.config;
        let directory = self.directory(&config)?;
        let passphrase = access::passphrase(self.passphrase_file.as_deref(), &config, || false)?;
        let scratch = std::env::temp_dir().join(format!("lineside-verify-{:016x}", rand::random::<u64>()));
        let read = move |progress| -> Result<Vec<ListedBackup>, BackupError> {
            let destination = Destination::open(&directory, &passphrase, progress)?;
            let summaries = if verifies {
                lineside_backup::verify(&destination, &scratch)?
            } else {
                destination
                    .numbers()?
                    .into_iter()
                    .map(|number| (number, destination.summary(number)))
                    .collect()
            };
            let listed = summaries.into_iter().map(|(number, summary)| {
                (number, summary.and_then(|summary| Ok((summary, destination.gaps(number, &scratch)?))))
            });
            // Retention may have deleted a backup meanwhile.
            Ok(listed.filter(|(_, backup)| !matches!(backup, Err(BackupError::Missing(_)))).collect())
        };
        let backups = with_watchdog(read, |_| {}).flatten().map_err(|error| failure(UNREADABLE, &error))?;
        if verifies {
            record_damage(&config.data_dir(), &self.directory(&config)?, &backups);
        }

        let mut table =
            Table::new(["BACKUP", "TIME", "MEMBER", "FILES", "SIZE", "COPIED", "CONTENT"]).right([3, 4, 5]);
        let (mut rows, mut unreadable, mut incomplete) = (Vec::<Value>::new(), Vec::new(), Vec::new());
        let mut details = String::new();
        for (number, backup) in &backups {
            match backup {
                Ok((backup, gaps)) => {
                    let (time, name, files) =
                        (utc(backup.time), backup.name.clone(), backup.files.to_string());
                    let (bytes, copied) = (size(backup.bytes), size(backup.copied_bytes));
                    let content = if gaps.is_empty() { "complete" } else { "incomplete" };
                    table.row([number.to_string(), time, name, files, bytes, copied, content.to_owned()]);
                    details
                        .extend(gaps.iter().map(|gap| format!("backup {number}: {}\n", describe_gap(gap))));
                    incomplete.extend((!gaps.is_empty()).then(|| number.to_string()));
                    let mut row = json!(backup);
                    row["gaps"] = json!(gaps);
                    rows.push(row);
                }
                Err(error) => {
                    unreadable.push((number, error));
                    rows.push(json!({"number": number, "error": error.to_string()}));
                }
            }
        }
        let mut text = format!("{table}{details}");
        if verifies {
            let whole = backups.len() - unreadable.len() - incomplete.len();
            let _never_fails = writeln!(text, "{whole} of {} are whole", backups.len());
        }
        self.format.output.write(text, &rows)?;
        let Some((_, newest)) = unreadable.last() else {
            if !verifies || incomplete.is_empty() {
                return Ok(Exit::Ok);
            }
            let what = format!("these backups are incomplete: {}", incomplete.join(", "));
            let is_newest_complete = matches!(backups.last(), Some((_, Ok((_, gaps)))) if gaps.is_empty());
            let remedy =
                if is_newest_complete { "use the newest, which is whole" } else { INCOMPLETE_REMEDY };
            return Err(Failure::new(Exit::Degraded, what, "", remedy));
        };
        let numbers: Vec<_> = unreadable.iter().map(|(number, _)| number.to_string()).collect();
        let remedy = match newest {
            BackupError::Damaged(_) => {
                "check that disk, and make a new backup: it copies the damaged files again (with --full, if DIR is \
                 read-only here). `restore` leaves them out"
            }
            other => other.remedy(),
        };
        let what = format!("these backups are not whole: {}", numbers.join(", "));
        Err(Failure::new(Exit::Failure, what, newest, remedy))
    }
}

/// Describes what a backup lacks, and the date of the older copy that it has instead.
fn describe_gap(gap: &Gap) -> String {
    let text = match gap.copy_time {
        Some(time) => format!("{gap}, from {}", utc(time)),
        None if gap.has_copy => format!("{gap}, from an earlier backup of unknown date"),
        None => gap.to_string(),
    };
    printable(&text)
}

/// Returns the notes of a backup that are not about its gaps.
fn other_notes<'a>(backup: &'a Summary, gaps: &[Gap]) -> impl Iterator<Item = &'a String> + use<'a> {
    let gap_notes = Vec::from_iter(gaps.iter().map(Gap::to_string));
    backup.notes.iter().filter(move |note| !gap_notes.contains(note))
}

/// Records in the status file that the newest backup is damaged, so that `status` reports it and the member's schedule
/// creates another.
fn record_damage(data_dir: &Path, directory: &Path, backups: &[ListedBackup]) {
    let Some((_, Err(error @ BackupError::Damaged(_)))) = backups.last() else { return };
    let Some(last_success) = Status::read(data_dir).ok().and_then(|status| status.at(directory).succeeded)
    else {
        return;
    };
    let mut readable = backups.iter().filter_map(|(_, backup)| backup.as_ref().ok());
    let whole = readable.rfind(|(_, gaps)| gaps.is_empty()).map(|(backup, _)| backup.time);
    let failed = Some((create::unix_time(), FailedBackup::Aborted(format!("{error}: make a new one"))));
    // Without a time of success, an unmounted directory would be mistaken for a new one.
    let attempts = Attempts { succeeded: whole.or(Some(last_success)), failed, note: None };
    // The command reports the damage itself.
    drop(StatusFile::lock(data_dir, || {}).and_then(|mut file| file.note(directory, attempts)));
}
