//! `lineside backup`: makes, lists and verifies the backups of this machine's member.

mod access;
mod create;
pub(crate) mod restore;

use std::{fmt::Write as _, path::PathBuf};

use clap::{Args, Subcommand};
use lineside_backup::{BackupError, Destination};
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
                "check that disk, and copy everything again with `lineside backup DIR --full`"
            }
            other => other.remedy(),
        };
        let what = format!("these backups cannot be restored: {}", numbers.join(", "));
        Err(Failure::new(Exit::Failure, what, newest, remedy))
    }
}
