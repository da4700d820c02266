//! Runs `lineside backup` when it is due, and reports how the backups stand, also those made by hand.
//!
//! Only that child process touches the destination, so a hung mount holds up nothing in the member.

use std::{
    path::Path,
    process::Stdio,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use futures_util::future::{BoxFuture, OptionFuture};
use lineside_backup::{Attempts, INCOMPLETE, Status};
use lineside_diagnosis::subject;
use lineside_discovery::Discovery;
use lineside_disk::FileWorker;
use lineside_member_control::cluster::local_member::LocalMember;
use lineside_wire::{Diagnostic, Severity, wall_clock};
use tokio::{
    process::Command,
    sync::watch,
    time::{Instant, sleep},
};

use super::backup_sources;
use crate::config::{Config, ConfigSource};

/// How often the status file is read.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failed backup doubles between these. Each attempt may copy much before it fails.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(900);

/// How long a failure is reported at a destination without a schedule, in seconds. A daily job of cron renews it.
const FAILURE_SHOWN_S: u64 = 25 * 3600;

/// Most characters of a message: it travels with the member's state.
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
        let (files, mut status, mut noted) = (FileWorker::default(), Status::default(), None);
        let mut running: Option<BoxFuture<'static, Result<(), String>>> = None;
        // How the last scheduled backup failed. It may not have come as far as the status file.
        let mut failed: Option<(u64, String)> = None;
        let (mut pause, mut not_before) = (RETRY_MIN, Instant::now());
        let mut config = Arc::clone(&self.settings.borrow_and_update());
        loop {
            let (of, source, before) = (Arc::clone(&config), self.source.clone(), noted.take());
            let exchange = move || {
                let sources = backup_sources(&of, &source);
                // On a full disk it is tried again, and the status is still read.
                let is_noted = before.as_ref() == Some(&sources) || sources.write(&of.data_dir()).is_ok();
                let status = Status::read(&of.data_dir()).map_err(|error| error.to_string())?;
                Ok((is_noted.then_some(sources), status))
            };
            match files.run(exchange).await {
                Ok(read) => (noted, status) = read,
                Err(error) => tracing::debug!(%error, "the status of backups cannot be read"),
            }
            let (now, scheduled) = (unix_time(), config.backup.directory.0.as_deref());
            if let Some(directory) = scheduled {
                let mut attempts = status.at(directory);
                failed.take_if(|(at, _)| attempts.succeeded > Some(*at));
                attempts.failed = attempts.failed.or_else(|| failed.clone());
                let may_start = running.is_none() && not_before <= Instant::now();
                if may_start && is_due(&attempts, config.backup.interval, now) {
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
                    not_before = Instant::now() + pause.min(config.backup.interval);
                    pause = if result.is_ok() { RETRY_MIN } else { RETRY_MAX.min(pause * 2) };
                    failed = result.err().map(|why| (unix_time(), why));
                }
                Ok(()) = self.settings.changed() => {
                    let new = Arc::clone(&self.settings.borrow_and_update());
                    if new.backup != config.backup {
                        (running, failed, pause, not_before) = (None, None, RETRY_MIN, Instant::now());
                    }
                    config = new;
                }
            }
        }
    }
}

fn is_due(attempts: &Attempts, interval: Duration, now: u64) -> bool {
    // One from the future was made by a wrong clock, and may be of any age.
    let is_old = |at: u64| now.abs_diff(at) >= interval.as_secs();
    match &attempts.failed {
        // Retries would rotate the older backups out within hours.
        Some((at, why)) if why.starts_with(INCOMPLETE) => is_old(*at),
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
            // Nobody sees what a scheduled backup prints.
            (None, Some(note)) if is_scheduled => (Severity::Warning, format!("its last backup: {note}")),
            _ => return None,
        };
        let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
        Some(Diagnostic { severity, about: subject::BACKUP.to_owned(), model: None, message })
    };
    status.destinations.iter().filter_map(diagnostic).collect()
}

/// Makes one backup, or says why not. Dropping the future kills the child.
async fn back_up(config: Arc<Config>, source: ConfigSource) -> Result<(), String> {
    let cannot_run = |error: std::io::Error| format!("cannot run `lineside backup`: {error}");
    let mut command = Command::new(lineside_disk::own_program().map_err(cannot_run)?);
    command.args(["backup", "--for-member", "--data-dir"]).arg(config.data_dir());
    // The file may have changed without a reload. After a backup to another directory, this one would be due again.
    command.args(&config.backup.directory.0).arg(format!("--keep={}", config.backup.keep));
    if let Some(file) = &config.backup.passphrase_file.0 {
        command.arg("--passphrase-file").arg(file);
    }
    if let Some(file) = &source.file {
        command.arg("--config").arg(file);
    }
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await.map_err(cannot_run)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        let notes = errors.trim();
        tracing::info!(result = String::from_utf8_lossy(&output.stdout).trim(), notes, "a backup was made");
        return Ok(());
    }
    let lines = errors.lines().skip_while(|line| !line.starts_with("error:"));
    let parts: Vec<_> = lines.filter_map(|line| Some(line.split_once(": ")?.1)).collect();
    let why = if parts.is_empty() { format!("it ended ({})", output.status) } else { parts.join(": ") };
    tracing::error!(why = why.as_str(), "a backup failed");
    Err(why)
}

fn unix_time() -> u64 {
    wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    #[test]
    fn a_backup_is_due_after_its_interval_a_failure_or_a_wrong_clock() {
        let due = |succeeded, failed: bool| {
            let failed = failed.then(|| (99 * HOUR, "full".to_owned()));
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
        let (failed, stick) = (Some((HOUR, "it is full".to_owned())), Path::new("/media/stick"));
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
