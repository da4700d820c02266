//! `lineside restore`: makes this machine the replacement of a backed-up one.

use std::path::{Path, PathBuf};

use clap::Args;
use lineside_backup::{Destination, Gap};
use lineside_wire::{Role, display::printable};

use super::{
    access::{failure, passphrase, with_watchdog},
    describe_gap, other_notes,
};
use crate::{
    commands::{member::token, passphrase::PassphraseArgs},
    config::Log,
    exit::{Exit, Failure, Outcome},
    log,
    member::{OldIdentity, ReplaceOptions, Restore, Restored},
    output::{self, FormatArgs, size, utc},
    shared_args::SettingsArgs,
};

const NOTHING_RESTORED: &str = "nothing was restored";

const OLD_MACHINE_WARNING: &str = "warning: keep the old machine off. It stops its stations only when it reaches \
    another member. Until then, only the check for a second writer protects the PLC.";

/// `lineside restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The directory with the lost machine's backups
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// A file with the backups' passphrase, readable only by its owner [default: backup.passphrase_file, else a prompt]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// The backup's number in `lineside backup list` [default: the newest]
    #[arg(long, value_name = "NUMBER")]
    backup: Option<u64>,
    /// A token from `lineside token create`, for a backup without the CA
    #[arg(long, value_name = "TOKEN")]
    join: Option<String>,
    /// No other member has survived: let the restored CA sign without meeting one
    #[arg(long, conflicts_with = "join")]
    no_survivors: bool,
    /// Replace the original machine even if it is running: it is revoked, and its stations stop
    #[arg(long)]
    force: bool,
    /// A file with the passphrase of an encrypted CA key [default: certs.passphrase_file, else a prompt]
    #[arg(long, value_name = "FILE")]
    ca_passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl RestoreArgs {
    /// Restores the backup, without starting the member.
    pub(crate) fn run(self) -> Outcome {
        let token = self.join.as_deref().map(token).transpose()?;
        let config = self.settings.load(Vec::new())?.config;
        log::start(&Log { level: "warn".to_owned(), ..config.log.clone() });
        Restore::check_empty(&config)?;
        let passphrase = passphrase(self.passphrase_file.as_deref(), &config, || false)?;
        let (directory, number, has_token, restore_config) =
            (self.directory, self.backup, token.is_some(), config.clone());
        let unpack = move |progress| -> Result<Restore, Failure> {
            let destination = Destination::open(&directory, &passphrase, progress);
            let destination = destination.map_err(|error| failure(NOTHING_RESTORED, &error))?;
            Ok(Restore::unpack(restore_config, (&destination, directory.as_path()), number, has_token)?)
        };
        let mut restore =
            with_watchdog(unpack, |_| {}).map_err(|error| failure(NOTHING_RESTORED, &error))??;
        if self.force {
            restore.force();
        }
        let (lost, gaps) = (restore.lost().to_vec(), restore.gaps().to_vec());
        let ca = PassphraseArgs { passphrase_file: self.ca_passphrase_file };
        let ca_passphrase = (!has_token && restore.is_ca_locked()).then(|| ca.present(&config)).transpose();
        let ca_passphrase = ca_passphrase.map_err(|failure| {
            failure.with_first_remedy("name the CA key's passphrase with --ca-passphrase-file.")
        })?;
        let restored = restore.finish(&ReplaceOptions {
            token: token.as_ref(),
            ca_passphrase: ca_passphrase.as_ref().map(|passphrase| passphrase.as_str()),
            no_survivors: self.no_survivors,
        })?;

        let Restored { backup, identity, notes } = &restored;
        let is_complete = lost.is_empty() && gaps.is_empty();
        let (extent, losses) = if is_complete {
            ("", "Records and jobs after that time are lost.".to_owned())
        } else {
            ("only partly ", describe_losses(&config.data_dir(), backup.time, &gaps))
        };
        let text = format!(
            "{} ({}) is {extent}restored from backup {} of {}: {} files, {}.\n{losses}\n{}\n",
            identity.name,
            identity.node.short(),
            backup.number,
            utc(backup.time),
            backup.files,
            size(backup.bytes),
            output::pasteable(identity.describe()),
        );
        let mut fields = serde_json::json!(restored);
        fields["lost"] = lost.as_slice().into();
        fields["gaps"] = serde_json::json!(gaps);
        self.format.output.write(text, &fields)?;
        for gap in &gaps {
            output::note(format_args!("the backup is incomplete: {}", describe_gap(gap)));
        }
        for name in &lost {
            output::note(format_args!("damaged, and not restored: {}", printable(name)));
        }
        for note in other_notes(backup, &gaps).chain(notes) {
            output::note(format_args!("note: {note}"));
        }
        output::note(OLD_MACHINE_WARNING);
        let command = if identity.role == Role::Gateway { "gateway" } else { "up" };
        output::note(format_args!(
            "to start it: lineside {command}{}, or its service",
            config.data_dir_flag()
        ));
        let is_incomplete = !is_complete || matches!(identity.revocation, OldIdentity::NotRevoked(_));
        Ok(if is_incomplete { Exit::Degraded } else { Exit::Ok })
    }
}

/// Describes which records and jobs are lost after restoring a backup that was made at `time`.
fn describe_losses(data_dir: &Path, time: u64, gaps: &[Gap]) -> String {
    let describe = |store: &str| {
        let database = Path::new(store).join(store).with_extension("db");
        let gap = gaps.iter().find(|gap| database.starts_with(&gap.path));
        match gap.map_or(Some(time), |gap| gap.copy_time) {
            _ if !data_dir.join(&database).exists() => format!("No {store} are restored."),
            Some(time) => format!("The {store} after {} are lost.", utc(time)),
            None => format!("The {store} are from an earlier backup of unknown date."),
        }
    };
    ["records", "jobs"].map(describe).join(" ")
}
