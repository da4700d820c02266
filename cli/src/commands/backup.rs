//! `lineside backup`: makes, lists, verifies and rehearses the backups of this machine's member.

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
use lineside_backup::{Attempts, BackupError, Destination, Status, StatusFile, Summary};
use serde_json::{Value, json};

use self::access::{failure, watched};
use super::models::size;
use crate::{
    config::Config,
    exit::{Exit, Failure, Outcome},
    output::{FormatArgs, Table, utc},
    shared_args::SettingsArgs,
};

const UNREADABLE: &str = "the backups cannot be read";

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
    /// Does what the command line says.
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

    /// Lists the backups, and fails if one of them cannot be read.
    fn show(&self, verifies: bool) -> Outcome {
        let config = self.settings.clone().load(Vec::new())?.config;
        let directory = self.directory(&config)?;
        let passphrase = access::passphrase(self.passphrase_file.as_deref(), &config, || false)?;
        let scratch = std::env::temp_dir().join(format!("lineside-verify-{:016x}", rand::random::<u64>()));
        let read = move |progress| {
            let destination = Destination::open(&directory, &passphrase, progress)?;
            if verifies {
                return lineside_backup::verify(&destination, &scratch);
            }
            Ok(destination
                .numbers()?
                .into_iter()
                .map(|number| (number, destination.summary(number)))
                .collect())
        };
        let backups = watched(read, |_| {}).flatten().map_err(|error| failure(UNREADABLE, &error))?;
        if verifies {
            note_damage(&config.data_dir(), &self.directory(&config)?, &backups);
        }

        let mut table = Table::new(["BACKUP", "TIME", "MEMBER", "FILES", "SIZE", "COPIED"]).right([3, 4, 5]);
        let (mut rows, mut wrong) = (Vec::<Value>::new(), Vec::new());
        for (number, backup) in &backups {
            match backup {
                Ok(backup) => {
                    let (time, name, files) =
                        (utc(backup.time), backup.name.clone(), backup.files.to_string());
                    let (bytes, copied) = (size(backup.bytes), size(backup.copied_bytes));
                    table.row([number.to_string(), time, name, files, bytes, copied]);
                    rows.push(json!(backup));
                }
                Err(error) => {
                    wrong.push((number, error));
                    rows.push(json!({"number": number, "error": error.to_string()}));
                }
            }
        }
        let mut text = table.to_string();
        if verifies {
            let _never_fails =
                writeln!(text, "{} of {} are whole", backups.len() - wrong.len(), backups.len());
        }
        self.format.output.write(text, &rows)?;
        let Some((_, newest)) = wrong.last() else { return Ok(Exit::Ok) };
        let numbers: Vec<_> = wrong.iter().map(|(number, _)| number.to_string()).collect();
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

/// Tells this machine's member that its newest backup is damaged, so that `status` says so and a schedule makes another.
fn note_damage(data_dir: &Path, directory: &Path, backups: &[(u64, Result<Summary, BackupError>)]) {
    let Some((_, Err(error @ BackupError::Damaged(_)))) = backups.last() else { return };
    let Some(known) = Status::read(data_dir).ok().and_then(|status| status.at(directory).succeeded) else {
        return;
    };
    let whole = backups.iter().rev().find_map(|(_, backup)| Some(backup.as_ref().ok()?.time));
    let failed = Some((create::unix_time(), format!("{error}: make a new one")));
    // Without any time, an unmounted directory would pass for a new one.
    let attempts = Attempts { succeeded: whole.or(Some(known)), failed, note: None };
    // The command reports the damage itself.
    drop(StatusFile::lock(data_dir, || {}).and_then(|mut file| file.note(directory, attempts)));
}
