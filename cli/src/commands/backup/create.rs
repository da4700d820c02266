//! `lineside backup DIR`: creates one backup, and records its outcome.

use std::{
    num::NonZeroU32,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf, absolute},
};

use clap::Args;
use lineside_backup::{
    Attempts, BackupError, Created, Destination, FailedBackup, Order, Retention, Sources, StatusFile, Summary,
};
use lineside_certs::{IDENTITY_DIRECTORY, Identity};
use lineside_wire::{time::unix_seconds, wall_clock};
use rustix::process::{Signal, set_parent_process_death_signal};

use super::{
    DestinationArgs,
    access::{failure, passphrase, with_watchdog},
    describe_gap, other_notes, stores,
};
use crate::{
    commands::connect::running_here,
    config::{Config, ConfigSource, Origin},
    exit::{Exit, Failure, OrFail as _, Outcome},
    member, output,
    output::size,
};

const NO_BACKUP: &str = "no backup was made";

const FULL: &str =
    "free space there, or keep fewer backups with --keep N; the last good copy of each file always stays";

const SAME_DISK: &str =
    "it is on the same disk as the data directory, and would be lost with it: check the mount";

#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    /// How many backups stay from now on; older ones are deleted, first if DIR is full [default: as stored in the directory, else all]
    #[arg(long, value_name = "N")]
    keep: Option<NonZeroU32>,
    /// Copy everything again, also into a directory that has lost its backups
    #[arg(long)]
    full: bool,
    /// The model repository [default: the one that the member runs with, or last ran with]
    #[arg(long, value_name = "DIR")]
    models: Option<PathBuf>,
    /// Run as the member's scheduled backup
    #[arg(long, hide = true)]
    for_member: bool,
}

impl CreateArgs {
    pub(super) fn run(&self, args: &DestinationArgs) -> Outcome {
        if self.for_member {
            let _always_permitted = set_parent_process_death_signal(Some(Signal::KILL));
        }
        // The line's inspections may run on this machine.
        lineside_disk::cpu::lower_priority(lineside_disk::cpu::BACKGROUND_NICENESS);
        let source = args.settings.clone().config_source(Vec::new());
        let config = source.settings()?.config;
        let (directory, data_dir) = (args.directory(&config)?, config.data_dir());
        let identity = Identity::load(&data_dir.join(IDENTITY_DIRECTORY)).or_fail(
            Exit::Config,
            NO_BACKUP,
            "run this on the member's machine, as its user, and with its --data-dir",
        )?;
        let is_new = || !Destination::exists(&directory);
        let passphrase = passphrase(args.passphrase_file.as_deref(), &config, is_new)?;
        let sources = self.sources(&config, &source)?;
        let on_wait = || output::note("waiting for another backup of this member");
        let mut file = StatusFile::lock(&data_dir, on_wait).map_err(|error| failure(NO_BACKUP, &error))?;
        let succeeded = file.status.at(&directory).succeeded;
        let order = Order {
            data_dir: absolute(&data_dir).unwrap_or(data_dir),
            name: sources.name.clone().unwrap_or_else(|| identity.name().to_owned()),
            sources,
            node: identity.node(),
            cluster: identity.cluster(),
            replaces: file.status.replaces,
            directory: directory.clone(),
            // A scheduled backup would otherwise create the directory below an empty mount point, unnoticed.
            may_create: !self.for_member,
            expects_backups: succeeded.is_some() && !self.full,
            is_full: self.full,
            keep: self.keep.unwrap_or(config.backup.keep),
            retention: match self.keep {
                None => Retention::Stored,
                // A default must not shorten the stored retention, for example on a replacement machine.
                Some(_)
                    if self.for_member && *source.settings()?.origin("backup.keep") == Origin::Default =>
                {
                    Retention::SetIfMissing
                }
                Some(_) => Retention::Set,
            },
            damaged: stores::damaged_files(&config.data_dir()),
            addresses: running_here(&config)
                .map_or_default(|member| [member.reachable, vec![member.members]].concat()),
            now: unix_time(),
        };
        // A mistyped directory must not be recorded as a problem of the cluster.
        let is_known = succeeded.is_some() || self.for_member;
        let remedy = |error: &BackupError| if error.is_full(&directory) { FULL } else { error.remedy() };
        let mut record_failure = |error: &BackupError| {
            if is_known && !matches!(error, BackupError::WrongPassphrase) {
                let failed =
                    Some((unix_time(), FailedBackup::Aborted(format!("{error}: {}", remedy(error)))));
                // If this fails too, the command still fails with the original error, which the member receives.
                drop(file.note(&directory, Attempts { succeeded, failed, note: None }));
            }
        };
        let work = move |progress| {
            let summary = lineside_backup::create(&order, &passphrase, progress);
            summary.map(|summary| (summary, shares_disk(&order)))
        };
        let result = with_watchdog(work, &mut record_failure).flatten().inspect_err(&mut record_failure);
        let (created, shares_disk) =
            result.map_err(|error| Failure::new(Exit::Failure, NO_BACKUP, &error, remedy(&error)))?;
        let Created { summary, gaps, .. } = &created;
        let mut notes = Vec::from_iter(shares_disk.then_some(SAME_DISK));
        notes.extend(other_notes(summary, gaps).map(String::as_str));
        let gaps = Vec::from_iter(gaps.iter().map(describe_gap));
        let note = notes.first().map(ToString::to_string);
        let failed = gaps.first().map(|why| (summary.time, FailedBackup::Incomplete(why.to_string())));
        let succeeded = if failed.is_none() { Some(summary.time) } else { succeeded };
        let recorded = file.note(&directory, Attempts { succeeded, failed, note });
        // If a full disk made the backup incomplete, the failure to write the status must not hide that.
        if gaps.is_empty() {
            recorded.map_err(|error| failure("the backup was made, but its time cannot be noted", &error))?;
        }
        args.format.output.write(describe(&created, &directory), &created)?;
        for note in notes {
            output::note(format_args!("note: {note}"));
        }
        if gaps.is_empty() {
            return Ok(Exit::Ok);
        }
        let remedy = "the rest is backed up; check this machine's disk, and see docs/operations/backups.md";
        Err(Failure::new(
            Exit::Degraded,
            format!("backup {} is incomplete", summary.number),
            gaps.join("\n"),
            remedy,
        ))
    }

    /// Returns what to back up. The sources that the member recorded take precedence, since this command lacks its
    /// flags.
    fn sources(&self, config: &Config, source: &ConfigSource) -> Result<Sources, Failure> {
        let recorded = Sources::read(&config.data_dir());
        let recorded = recorded.or_fail(
            Exit::Failure,
            NO_BACKUP,
            "delete run/backup-sources.json, and restart the member",
        )?;
        let mut config = config.clone();
        // A running member also names its repository in its address file.
        let models = self.models.clone().or_else(|| running_here(&config).ok()?.models);
        config.node.models = models.clone().or(config.node.models.take());
        let own = member::backup_sources(&config, source);
        Ok(match recorded {
            Some(recorded) if models.is_some() => Sources { models: own.models, ..recorded },
            Some(recorded) => recorded,
            None => own,
        })
    }
}

fn describe(Created { summary, keep, deleted, gaps, .. }: &Created, directory: &Path) -> String {
    let Summary { number, name, files, bytes, copied_bytes, .. } = summary;
    let (bytes, copied) = (size(*bytes), size(*copied_bytes));
    let retention = match (keep, Vec::from_iter(deleted.iter().map(u64::to_string)).join(", ")) {
        (None, _) => "all backups stay: --keep N limits them".to_owned(),
        (Some(keep), deleted) if deleted.is_empty() => format!("the newest {keep} stay"),
        (Some(keep), deleted) => format!("the newest {keep} stay: deleted backup {deleted}"),
    };
    let state = if gaps.is_empty() { "" } else { "incomplete " };
    format!(
        "{state}backup {number} of {name} is in {}: {files} files, {bytes}, {copied} copied\n{retention}\n",
        directory.display()
    )
}

fn shares_disk(order: &Order) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    device(&order.directory) == device(&order.data_dir)
}

pub(super) fn unix_time() -> u64 {
    unix_seconds(wall_clock())
}
