//! Helpers for the commands that open a destination: its passphrase, and a watchdog for a hung mount.

use std::path::Path;

use lineside_backup::{BackupError, Progress};
use lineside_certs::read_passphrase;
use zeroize::Zeroizing;

use crate::{
    config::Config,
    exit::{Exit, Failure, OrFail as _},
    output,
    output::size,
};

/// Reads the passphrase from `file`, else from the configured file, else from the terminal. If `is_new`, the prompt
/// asks twice.
pub(super) fn passphrase(
    file: Option<&Path>,
    config: &Config,
    is_new: impl FnOnce() -> bool,
) -> Result<Zeroizing<String>, Failure> {
    if let Some(file) = file.or(config.backup.passphrase_file.0.as_deref()) {
        let what = format!("cannot use the passphrase in {}", file.display());
        return read_passphrase(file).or_fail(Exit::Config, what, "write it to a file with mode 0600");
    }
    let read_hidden = |prompt: &str| {
        rpassword::prompt_password(prompt).map(Zeroizing::new).or_fail(
            Exit::Failure,
            "the backups' passphrase is needed, and cannot be prompted for",
            "write it to a file with mode 0600, and name that with --passphrase-file",
        )
    };
    let typed = read_hidden("Passphrase of the backups: ")?;
    if is_new() && *typed != *read_hidden("Repeat it: ")? {
        return Err(Failure::new(Exit::Failure, "no backup was made", "the two entries differ", "try again"));
    }
    Ok(typed)
}

/// Runs `work` and shows its progress. Each stall is printed, and passed to `on_stall`.
pub(super) fn with_watchdog<T: Send + 'static>(
    work: impl FnOnce(Progress) -> T + Send + 'static,
    mut on_stall: impl FnMut(&BackupError),
) -> Result<T, BackupError> {
    let mut line = output::Progress::start(false);
    lineside_backup::watch(work, |bytes, stall| {
        line.step(format_args!("{} read", size(bytes)));
        if let Some(stall) = stall {
            on_stall(&stall);
            line.stage(format_args!("{stall}: still waiting"));
        }
    })
}

pub(super) fn failure(what: &str, error: &BackupError) -> Failure {
    Failure::new(Exit::Failure, what, error, error.remedy())
}
