//! `lineside backup drill`: unpacks a backup, opens its stores and deletes it again. It opens no socket.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use lineside_backup::{BackupError, Destination, Progress, Salvaged, Scratch, salvage};
use serde_json::json;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    flag,
};

use super::{
    DestinationArgs, INCOMPLETE_REMEDY,
    access::{failure, passphrase, with_watchdog},
    describe_gap, other_notes, stores,
};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, size, utc},
};

const FAILED: &str = "the drill failed";

#[derive(Debug, Args)]
pub(super) struct DrillArgs {
    #[command(flatten)]
    destination: DestinationArgs,
    /// The backup's number in `lineside backup list` [default: the newest]
    #[arg(long, value_name = "NUMBER")]
    backup: Option<u64>,
    /// Where to unpack it, with room for the whole backup [default: $TMPDIR, else /var/tmp]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
}

impl DrillArgs {
    pub(super) fn run(self) -> Outcome {
        let Self { destination: args, backup, work_dir } = self;
        // The line's inspections may run on this machine.
        lineside_disk::cpu::lower_priority(lineside_disk::cpu::BACKGROUND_NICENESS);
        let config = args.settings.clone().load(Vec::new())?.config;
        let (directory, passphrase) =
            (args.directory(&config)?, passphrase(args.passphrase_file.as_deref(), &config, || false)?);
        // /tmp is often in memory.
        let parent = work_dir
            .or_else(|| Some(std::env::var_os("TMPDIR")?.into()))
            .unwrap_or_else(|| "/var/tmp".into());
        let work = Scratch::new(parent.join(format!("lineside-drill-{:016x}", rand::random::<u64>())));
        let work = work.map_err(|error| failure(FAILED, &error))?;
        let path = work.path().to_owned();
        let drill = move |progress: Progress| {
            cancel_on_signals(&progress);
            let destination = Destination::open(&directory, &passphrase, progress.clone())?;
            let number = backup.or(destination.numbers()?.pop()).unwrap_or_default();
            check_free_space(&path, destination.summary(number)?.bytes)?;
            let files = Scratch::new(path.join("data"))?;
            let salvaged = salvage(&destination, number, files.path(), &path.join("index"))?;
            Ok((stores::open_all(files.path(), &salvaged.summary, &progress), salvaged))
        };
        let result = with_watchdog(drill, |_| {}).flatten().map_err(|error| failure(FAILED, &error));
        let (stores, Salvaged { summary, lost, mut damage, gaps, .. }) = result?;

        let (time, bytes) = (utc(summary.time), size(summary.bytes));
        let state = if gaps.is_empty() { "" } else { "incomplete " };
        let mut text = format!(
            "{state}backup {} of {} from {time}: {} files, {bytes}\n",
            summary.number, summary.name, summary.files
        );
        for (name, outcome) in &stores {
            let _never_fails =
                writeln!(text, "  {name}: {}", if outcome.is_ok() { "opens" } else { "does not open" });
            damage.extend(outcome.as_ref().err().map(|why| format!("{name}: {why}")));
        }
        damage.extend(
            (!lost.is_empty()).then(|| format!("a restore would lack {}", output::abbreviated_list(&lost))),
        );
        let is_damaged = !damage.is_empty();
        let problems = Vec::from_iter(damage.into_iter().chain(gaps.iter().map(describe_gap)));
        text += if problems.is_empty() { "the drill has passed, and its copy is deleted\n" } else { "" };
        let stores = BTreeMap::from_iter(stores.iter().map(|(name, outcome)| (name, outcome.is_ok())));
        args.format.output.write(
            text,
            &json!({"backup": summary, "stores": stores, "lost": lost, "gaps": gaps, "problems": problems}),
        )?;
        other_notes(&summary, &gaps).for_each(|note| output::note(format_args!("note: {note}")));
        let why = problems.join("\n");
        if is_damaged {
            let remedy = "check that disk, make a new backup, and repeat the drill";
            Err(Failure::new(Exit::Failure, FAILED, why, remedy))
        } else if gaps.is_empty() {
            Ok(Exit::Ok)
        } else {
            Err(Failure::new(
                Exit::Degraded,
                format!("backup {} is incomplete", summary.number),
                why,
                INCOMPLETE_REMEDY,
            ))
        }
    }
}

/// Cancels the drill on a first signal, so that the copy, which contains keys, is deleted. A second signal terminates
/// the process.
fn cancel_on_signals(progress: &Progress) {
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        let cancelled = || Arc::clone(progress.cancel_flag());
        drop(
            flag::register_conditional_default(signal, cancelled())
                .and_then(|_| flag::register(signal, cancelled())),
        );
    }
}

/// Checks that the unpacked backup leaves the disk's reserve free, since a member may use the same disk.
fn check_free_space(directory: &Path, bytes: u64) -> Result<(), BackupError> {
    let Ok(space) = lineside_disk::Space::of(directory) else { return Ok(()) };
    if bytes < space.available() {
        return Ok(());
    }
    let why = format!("a drill needs {} there, or another --work-dir", size(bytes + space.reserve));
    let error = io::Error::new(io::ErrorKind::StorageFull, why);
    Err(BackupError::Io { path: directory.to_owned(), error })
}
