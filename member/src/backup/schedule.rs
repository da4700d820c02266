//! Runs `lineside backup` on schedule, and reports the status of both scheduled and manual backups.
//!
//! Only the child process accesses the destination, so a hung mount cannot block the member.

use std::{path::Path, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, OptionFuture};
use lineside_backup::{Attempts, FailedBackup, Status};
use lineside_diagnosis::subject;
use lineside_discovery::Discovery;
use lineside_disk::FileWorker;
use lineside_member_control::cluster::local_member::LocalMember;
use lineside_wire::{Diagnostic, Severity, backoff::Backoff, time::unix_seconds, wall_clock};
use tokio::{
    process::Command,
    sync::watch,
    time::{Instant, sleep},
};

use super::backup_sources;
use crate::config::{Config, ConfigSource};

/// How often the status file is read.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Bounds of the exponential backoff after a failed backup. An attempt may copy a lot of data before it fails.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(900);

/// How long a failure at an unscheduled destination is reported, in seconds. Long enough to span a daily cron job.
const FAILURE_SHOWN_S: u64 = 25 * 3600;

/// The exit code of a backup that was made, but is incomplete.
const EXIT_INCOMPLETE: i32 = 3;

/// Messages are truncated, because they are gossiped with the member's state.
const MESSAGE_CHARS_MAX: usize = 400;

pub(crate) struct BackupSchedule {
    pub(crate) local: Arc<LocalMember>,
    pub(crate) discovery: Discovery,
    pub(crate) settings: watch::Receiver<Arc<Config>>,
    pub(crate) source: ConfigSource,
}

impl BackupSchedule {
    /// Runs until it is aborted, which kills a running backup.
    pub(crate) async fn run(mut self) -> &'static str {
        let (files, mut status, mut saved) = (FileWorker::default(), Status::default(), None);
        let mut running: Option<BoxFuture<'static, Result<(), FailedBackup>>> = None;
        // The start and the failure of the last scheduled backup, which may not have written the status file.
        let (mut started, mut failed) = (0, None::<(u64, FailedBackup)>);
        let (mut backoff, mut not_before) = (Backoff::new(RETRY_MIN, RETRY_MAX), Instant::now());
        let mut config = Arc::clone(&self.settings.borrow_and_update());
        loop {
            let (current, source, before) = (Arc::clone(&config), self.source.clone(), saved.take());
            let exchange = move || {
                let sources = backup_sources(&current, &source);
                // If the disk is full, still read the status, and retry the write next time.
                let is_saved =
                    before.as_ref() == Some(&sources) || sources.write(&current.data_dir()).is_ok();
                let status = Status::read(&current.data_dir()).map_err(|error| error.to_string())?;
                Ok((is_saved.then_some(sources), status))
            };
            match files.run(exchange).await {
                Ok(read) => (saved, status) = read,
                Err(error) => tracing::debug!(%error, "the status of backups cannot be read"),
            }
            let (now, scheduled) = (unix_seconds(wall_clock()), config.backup.directory.0.as_deref());
            if let Some(directory) = scheduled {
                let mut attempts = status.at(directory);
                failed.take_if(|(at, _)| attempts.succeeded > Some(*at));
                // On a full disk, the file still has an earlier failure.
                let noted = attempts.failed.into_iter();
                attempts.failed = failed.clone().into_iter().chain(noted).max_by_key(|(at, _)| *at);
                let may_start = running.is_none() && not_before <= Instant::now();
                if may_start && is_due(&attempts, config.backup.interval, now) {
                    started = now;
                    running = Some(Box::pin(back_up(Arc::clone(&config), self.source.clone())));
                }
                status.set(directory, attempts);
            }
            self.local.set_backup_time(status.newest());
            if let Some(state) =
                self.local.set_diagnostics(subject::BACKUP, diagnostics(&status, scheduled, now))
            {
                self.discovery.own(state);
            }
            tokio::select! {
                            () = sleep(CHECK_INTERVAL) => {}
                            Some(result) = OptionFuture::from(running.as_mut()) => {
                                running = None;
                                not_before = Instant::now() + backoff.after_failure().min(config.backup.interval);
                                if result.is_ok() {
                                    backoff.reset();
                                }
                                failed = result.err().map(|why| (started, why));
                            }
                            Ok(()) = self.settings.changed() => {
                                let new = Arc::clone(&self.settings.borrow_and_update());
                                if new.backup != config.backup {
                                    (running, failed, not_before) = (None, None, Instant::now());
            backoff.reset();
                                }
                                config = new;
                            }
                        }
        }
    }
}

fn is_due(attempts: &Attempts, interval: Duration, now: u64) -> bool {
    // A timestamp in the future comes from a wrong clock, so that backup may be of any age.
    let is_old = |at: u64| now.abs_diff(at) >= interval.as_secs();
    match &attempts.failed {
        // Retries would rotate the older backups out within hours.
        Some((at, FailedBackup::Incomplete(_))) => is_old(*at),
        Some(_) => true,
        None => attempts.succeeded.is_none_or(is_old),
    }
}

fn diagnostics(status: &Status, scheduled: Option<&Path>, now: u64) -> Vec<Diagnostic> {
    let diagnostic = |(directory, attempts): (&String, &Attempts)| {
        let is_scheduled = scheduled == Some(Path::new(directory));
        let (severity, message) = match (&attempts.failed, &attempts.note) {
            (Some((at, why)), _) if is_scheduled || now.abs_diff(*at) < FAILURE_SHOWN_S => {
                (Severity::Problem, format!("its backup to {directory} fails: {why}"))
            }
            // The operator never sees the output of a scheduled backup.
            (None, Some(note)) if is_scheduled => (Severity::Warning, format!("its last backup: {note}")),
            _ => return None,
        };
        let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
        Some(Diagnostic { severity, about: subject::BACKUP.to_owned(), model: None, message })
    };
    status.destinations.iter().filter_map(diagnostic).collect()
}

/// Runs one backup in a child process. Dropping the future kills the child.
async fn back_up(config: Arc<Config>, source: ConfigSource) -> Result<(), FailedBackup> {
    let cannot_run =
        |error: std::io::Error| FailedBackup::Aborted(format!("cannot run `lineside backup`: {error}"));
    let mut command = Command::from(lineside_disk::own_command("backup").map_err(cannot_run)?);
    command.args(["--for-member", "--data-dir"]).arg(config.data_dir());
    // Pass the effective settings, since the file may have changed without a reload. A backup to another directory
    // would leave this one due.
    command.args(&config.backup.directory.0).arg(format!("--keep={}", config.backup.keep));
    if let Some(file) = &config.backup.passphrase_file.0 {
        command.arg("--passphrase-file").arg(file);
    }
    if let Some(file) = &source.file {
        command.arg("--config").arg(file);
    }
    let output = command.kill_on_drop(true).output().await.map_err(cannot_run)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        let notes = errors.trim();
        tracing::info!(result = String::from_utf8_lossy(&output.stdout).trim(), notes, "a backup was made");
        return Ok(());
    }
    let is_incomplete = output.status.code() == Some(EXIT_INCOMPLETE);
    let lines = errors.lines().skip_while(|line| !line.starts_with("error:"));
    let labelled = lines.filter_map(|line| line.trim_start().split_once(": "));
    let labels: &[&str] = if is_incomplete { &["why", "fix"] } else { &["error", "why", "fix"] };
    let parts: Vec<_> = labelled.filter(|(label, _)| labels.contains(label)).map(|(_, text)| text).collect();
    let why = if parts.is_empty() { format!("it ended ({})", output.status) } else { parts.join(": ") };
    tracing::error!(why = why.as_str(), "a backup failed");
    Err(if is_incomplete { FailedBackup::Incomplete(why) } else { FailedBackup::Aborted(why) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    #[test]
    fn a_backup_is_due_after_its_interval_a_failure_or_a_wrong_clock() {
        let due = |succeeded, failed: bool| {
            let failed = failed.then(|| (99 * HOUR, "full".to_owned().into()));
            let attempts = Attempts { succeeded, failed, note: None };
            is_due(&attempts, Duration::from_secs(12 * HOUR), 100 * HOUR)
        };
        assert!(!due(Some(89 * HOUR), false));
        assert!(due(Some(88 * HOUR), false) && due(None, false));
        assert!(due(Some(98 * HOUR), true) && due(Some(900 * HOUR), false));
    }

    #[test]
    fn a_failure_shows_for_a_day_and_on_a_schedule_for_good_as_does_a_note() {
        let (mut status, nas) = (Status::default(), Path::new("/mnt/nas/press/"));
        let (failed, stick) = (Some((HOUR, "it is full".to_owned().into())), Path::new("/media/stick"));
        status.set(nas, Attempts { succeeded: Some(1), failed, note: None });
        status.set(stick, Attempts { succeeded: Some(2), failed: None, note: Some("it lacks x".to_owned()) });
        let found = diagnostics(&status, None, 2 * HOUR);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].message, "its backup to /mnt/nas/press fails: it is full");
        assert_eq!(diagnostics(&status, None, 30 * HOUR), []);
        assert_eq!(diagnostics(&status, Some(nas), 30 * HOUR), found);
        let noted = diagnostics(&status, Some(stick), 30 * HOUR).remove(0);
        assert_eq!(
            (noted.severity, noted.message.as_str()),
            (Severity::Warning, "its last backup: it lacks x")
        );
    }
}
