//! Stores the settings that an administrator pushed to this member: a file in its data directory, which is read after
//! the member's own file.
//!
//! ```text
//!            push                restart               the pusher confirms it
//! old file ───────► settings.toml ──────► on trial ───────────────────────────────► kept
//!    ▲                                        │ it does not start, or is not confirmed in time
//!    └────────────────────────────────────────┘
//! ```
//!
//! A setting that keeps a machine from starting, or cuts it off from the others, is thus rolled back automatically.
//! Every start with new settings is a trial, even one that was not requested, because the pusher may have disconnected
//! midway.

use std::{
    io,
    path::{Path, PathBuf},
};

use lineside_disk::{self as disk, text};

use super::merge::merge;

/// The pushed settings, in the data directory.
const FILE: &str = "settings.toml";

/// The previous settings, which are retained until the new ones are confirmed.
const PREVIOUS_FILE: &str = "settings.toml.before";

/// The most recently replaced settings, for operators' reference.
const OLD_FILE: &str = "settings.toml.old";

/// Exists until the new settings are confirmed. It holds the state of the trial.
const TRIAL_FILE: &str = "settings.toml.trial";

/// Exists while the gateway requires keys as a precaution. Its settings override the pushed ones.
const GUARD_FILE: &str = "settings.guard.toml";

const GUARD: &str = "# Removed automatically when this member has the pushed settings of its cluster.\n[gateway]\nkeys = \"required\"\n";

/// The largest settings file, in bytes. The sample with all comments is a twentieth of that.
const SETTINGS_BYTES_MAX: u64 = 1 << 20;

/// The states of a trial: the member has not yet started with the new settings, or it has.
const TRIAL_PENDING: &[u8] = b"ordered\n";
const TRIAL_STARTED: &[u8] = b"started\n";

/// The settings with which a member starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// Confirmed settings, or none.
    Usual,
    /// New settings, on trial.
    OnTrial,
    /// The previous settings, after a rollback: the last start was a trial that was not confirmed.
    TakenBack,
}

/// The pushed settings of one data directory.
#[derive(Clone, Debug)]
pub struct PushedSettings {
    directory: PathBuf,
}

impl PushedSettings {
    /// Returns the store in this data directory, whether or not it holds any settings.
    pub const fn of(data_dir: PathBuf) -> Self {
        Self { directory: data_dir }
    }

    /// Returns the data directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the path of the settings file.
    pub fn file(&self) -> PathBuf {
        self.directory.join(FILE)
    }

    /// Returns the path and the settings of the key guard, if it is set.
    pub fn guard(&self) -> Option<(PathBuf, &'static [u8])> {
        let file = self.directory.join(GUARD_FILE);
        disk::is_there(&file).unwrap_or_default().then_some((file, GUARD.as_bytes()))
    }

    /// Sets or clears the key guard, and returns whether that is a change.
    pub fn set_guard(&self, is_set: bool) -> io::Result<bool> {
        if self.guard().is_some() == is_set {
            return Ok(false);
        }
        let file = self.directory.join(GUARD_FILE);
        if is_set { write(&file, GUARD.as_bytes()) } else { disk::remove(&file) }.map(|()| true)
    }

    /// Reads the pushed settings. Returns `None` if none were pushed.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(&self) -> io::Result<Option<Vec<u8>>> {
        disk::read(&self.file(), SETTINGS_BYTES_MAX)
    }

    /// Returns the settings as they would be after a push of this text.
    ///
    /// # Errors
    /// The current settings cannot be read.
    pub fn with(&self, push: &str) -> io::Result<String> {
        let before = self.read()?.and_then(|bytes| text::read(bytes).ok());
        Ok(merge(&before.unwrap_or_default(), push))
    }

    /// Replaces the pushed settings. Until [`PushedSettings::keep`], the last confirmed settings are retained, even
    /// across several replacements, and every start is a trial.
    ///
    /// # Errors
    /// A write fails. The old settings are then still in place.
    pub fn replace(&self, text: &[u8]) -> io::Result<()> {
        let before = self.directory.join(PREVIOUS_FILE);
        if !disk::is_there(&before)? {
            // An empty file means that there were no pushed settings.
            write(&before, &self.read()?.unwrap_or_default())?;
        }
        // Write the trial marker first. After a power cut between the two writes, the old settings are on trial, and
        // stay.
        if self.trial().is_none() {
            self.order_trial()?;
        }
        write(&self.file(), text)
    }

    /// Whether there are new settings that are not yet confirmed.
    pub fn is_new(&self) -> bool {
        disk::is_there(&self.directory.join(PREVIOUS_FILE)).unwrap_or_default()
    }

    /// Makes the next start a trial.
    ///
    /// # Errors
    /// The trial marker cannot be written.
    pub fn order_trial(&self) -> io::Result<()> {
        write(&self.directory.join(TRIAL_FILE), TRIAL_PENDING)
    }

    /// Whether the running member was started on trial.
    pub fn is_on_trial(&self) -> bool {
        self.trial().is_some_and(|trial| trial == TRIAL_STARTED)
    }

    fn trial(&self) -> Option<Vec<u8>> {
        disk::read(&self.directory.join(TRIAL_FILE), SETTINGS_BYTES_MAX).ok()?
    }

    /// Starts a pending trial, or rolls back an unconfirmed one. Call it before a member reads its settings.
    ///
    /// # Errors
    /// A file operation fails.
    pub fn begin(&self) -> io::Result<Beginning> {
        match self.trial() {
            None => Ok(Beginning::Usual),
            Some(trial) if trial == TRIAL_PENDING => {
                write(&self.directory.join(TRIAL_FILE), TRIAL_STARTED)?;
                Ok(Beginning::OnTrial)
            }
            // The member started with the new settings, and exited before they were confirmed.
            Some(_) => {
                self.take_back()?;
                Ok(Beginning::TakenBack)
            }
        }
    }

    /// Confirms the new settings.
    ///
    /// # Errors
    /// A file operation fails.
    pub fn keep(&self) -> io::Result<()> {
        disk::remove(&self.directory.join(TRIAL_FILE))?;
        match disk::rename(&self.directory.join(PREVIOUS_FILE), &self.directory.join(OLD_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Rolls back to the previous settings, unless the new ones are confirmed.
    ///
    /// # Errors
    /// A file operation fails.
    pub fn take_back(&self) -> io::Result<()> {
        let before = self.directory.join(PREVIOUS_FILE);
        match disk::read(&before, SETTINGS_BYTES_MAX)? {
            None => {}
            Some(text) if text.is_empty() => disk::remove(&self.file())?,
            Some(text) => write(&self.file(), &text)?,
        }
        disk::remove(&self.directory.join(TRIAL_FILE))?;
        disk::remove(&before)
    }
}

fn write(file: &Path, text: &[u8]) -> io::Result<()> {
    disk::write_whole(file, text, disk::SECRET_MODE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::push_header::REPLACES_ALL;

    fn pushed() -> (tempfile::TempDir, PushedSettings) {
        let home = tempfile::tempdir().expect("a directory");
        let pushed = PushedSettings::of(home.path().to_owned());
        (home, pushed)
    }

    fn text(pushed: &PushedSettings) -> Option<String> {
        pushed.read().expect("readable").map(|text| String::from_utf8(text).expect("text"))
    }

    #[test]
    fn unconfirmed_settings_are_rolled_back_at_the_second_start() {
        let (_home, pushed) = pushed();
        pushed.replace(b"old").expect("writable");
        pushed.keep().expect("writable");
        pushed.replace(b"half").expect("writable");
        pushed.replace(b"new").expect("writable");
        pushed.order_trial().expect("writable");
        assert!(pushed.is_new() && !pushed.is_on_trial());
        assert_eq!(pushed.begin().expect("writable"), Beginning::OnTrial);
        assert!(pushed.is_on_trial());
        assert_eq!(text(&pushed).as_deref(), Some("new"));
        assert_eq!(pushed.begin().expect("writable"), Beginning::TakenBack);
        assert!(text(&pushed).as_deref() == Some("old") && !pushed.is_new());
        assert_eq!(pushed.begin().expect("writable"), Beginning::Usual);
    }

    #[test]
    fn every_start_is_a_trial_until_the_settings_are_confirmed() {
        let (_home, pushed) = pushed();
        pushed.replace(b"new").expect("writable");
        assert!(!pushed.is_on_trial(), "what runs was started before");
        assert_eq!(pushed.begin().expect("writable"), Beginning::OnTrial);
        assert_eq!(pushed.begin().expect("writable"), Beginning::TakenBack);
        pushed.replace(b"live").expect("writable");
        pushed.keep().expect("writable");
        assert_eq!(pushed.begin().expect("writable"), Beginning::Usual);
    }

    #[test]
    fn push_keeps_other_keys_unless_it_replaces_all() {
        let (_home, pushed) = pushed();
        let first = "# Of the plant\n[gateway]\nkeys = \"required\"\nburst = 7\n";
        assert_eq!(pushed.with(first).expect("readable"), first);
        pushed.replace(first.as_bytes()).expect("writable");
        let second = "[gateway]\nburst = 9\n[log]\nlevel = \"debug\"\n";
        let both = pushed.with(second).expect("readable");
        let expected = "[gateway]\nkeys = \"required\"\nburst = 9\n[log]\nlevel = \"debug\"\n";
        assert_eq!(both.parse::<toml::Table>(), expected.parse());
        for unmerged in [format!("{REPLACES_ALL}{second}"), "no settings".to_owned()] {
            assert_eq!(pushed.with(&unmerged).expect("readable"), unmerged);
        }
    }

    #[test]
    fn rollback_removes_a_first_push_but_not_confirmed_settings() {
        let (_home, pushed) = pushed();
        pushed.replace(b"first").expect("writable");
        pushed.take_back().expect("writable");
        assert_eq!(text(&pushed), None);
        pushed.replace(b"first").expect("writable");
        pushed.order_trial().expect("writable");
        assert_eq!(pushed.begin().expect("writable"), Beginning::OnTrial);
        pushed.keep().expect("writable");
        assert_eq!(pushed.begin().expect("writable"), Beginning::Usual);
        pushed.take_back().expect("nothing to do");
        assert_eq!(text(&pushed).as_deref(), Some("first"));
    }
}
