//! Settings that an administrator pushed to this member: a file in its data directory, read after its own one.
//!
//! ```text
//!            push                restart               it is well, says who pushed
//! old file ───────► settings.toml ──────► on trial ───────────────────────────────► kept
//!    ▲                                        │ it does not start, or nobody says so in time
//!    └────────────────────────────────────────┘
//! ```
//!
//! So a setting that keeps a machine from starting, or cuts it off from the others, takes itself back. Any start with new
//! settings is a trial, also one that nobody ordered: who pushed may have gone in the middle of it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lineside_disk::{self as disk, text};

use super::merge::merge;

/// The settings, below the data directory.
const FILE: &str = "settings.toml";

/// Those before them, until the new ones are kept.
const BEFORE_FILE: &str = "settings.toml.before";

/// Those that were replaced last, for people.
const OLD_FILE: &str = "settings.toml.old";

/// There until the new ones are kept; its text says how far the trial is.
const TRIAL_FILE: &str = "settings.toml.trial";

/// Exists while the gateway requires keys as a precaution. Its settings override the pushed ones.
const GUARD_FILE: &str = "settings.guard.toml";

const GUARD: &str = "# Removed automatically when this member has the pushed settings of its cluster.\n[gateway]\nkeys = \"required\"\n";

/// Longest file of settings, in bytes: the sample with all comments has a twentieth of it.
const SETTINGS_BYTES_MAX: u64 = 1 << 20;

/// Nothing was started with the new settings yet, or something was.
const ORDERED: &[u8] = b"ordered\n";
const STARTED: &[u8] = b"started\n";

/// What a start begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// With settings that are kept, or none.
    Usual,
    /// With new ones, on trial.
    OnTrial,
    /// With the old ones: the last start was a trial that nobody confirmed.
    TakenBack,
}

/// The pushed settings of one data directory.
#[derive(Clone, Debug)]
pub struct PushedSettings {
    directory: PathBuf,
}

impl PushedSettings {
    /// Those in this data directory, whether there are any or not.
    pub const fn of(data_dir: PathBuf) -> Self {
        Self { directory: data_dir }
    }

    /// The data directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Where they are.
    pub fn file(&self) -> PathBuf {
        self.directory.join(FILE)
    }

    /// The path and the settings of the key guard, if it is set.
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
        if is_set { write(&file, GUARD.as_bytes()) } else { remove(&file) }.map(|()| true)
    }

    /// Their text; `None` where none were pushed.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn read(&self) -> io::Result<Option<Vec<u8>>> {
        disk::read(&self.file(), SETTINGS_BYTES_MAX)
    }

    /// Returns the settings as they would be after a push of this text.
    ///
    /// # Errors
    /// The present ones cannot be read.
    pub fn with(&self, push: &str) -> io::Result<String> {
        let before = self.read()?.and_then(|bytes| text::read(bytes).ok());
        Ok(merge(&before.unwrap_or_default(), push))
    }

    /// Puts others in their place. Those before are there until [`PushedSettings::keep`], however often this is done, and
    /// until then every start is a trial.
    ///
    /// # Errors
    /// The disk takes nothing; the old ones are then still there.
    pub fn replace(&self, text: &[u8]) -> io::Result<()> {
        let before = self.directory.join(BEFORE_FILE);
        if !disk::is_there(&before)? {
            // An empty file stands for none.
            write(&before, &self.read()?.unwrap_or_default())?;
        }
        // Before the settings: after a power cut in between, the old ones are on trial, and stay.
        if self.trial().is_none() {
            self.order_trial()?;
        }
        write(&self.file(), text)
    }

    /// Whether there are new ones that are not kept yet.
    pub fn is_new(&self) -> bool {
        disk::is_there(&self.directory.join(BEFORE_FILE)).unwrap_or_default()
    }

    /// Makes the next start a trial.
    ///
    /// # Errors
    /// The disk takes nothing.
    pub fn order_trial(&self) -> io::Result<()> {
        write(&self.directory.join(TRIAL_FILE), ORDERED)
    }

    /// Whether the member that runs was started on trial.
    pub fn is_on_trial(&self) -> bool {
        self.trial().is_some_and(|trial| trial == STARTED)
    }

    fn trial(&self) -> Option<Vec<u8>> {
        disk::read(&self.directory.join(TRIAL_FILE), SETTINGS_BYTES_MAX).ok()?
    }

    /// To be called before a member reads its settings.
    ///
    /// # Errors
    /// The disk takes nothing.
    pub fn begin(&self) -> io::Result<Beginning> {
        match self.trial() {
            None => Ok(Beginning::Usual),
            Some(trial) if trial == ORDERED => {
                write(&self.directory.join(TRIAL_FILE), STARTED)?;
                Ok(Beginning::OnTrial)
            }
            // It was started with them, and ended before anybody said that it is well.
            Some(_) => {
                self.take_back()?;
                Ok(Beginning::TakenBack)
            }
        }
    }

    /// The new ones stay.
    ///
    /// # Errors
    /// The disk takes nothing.
    pub fn keep(&self) -> io::Result<()> {
        remove(&self.directory.join(TRIAL_FILE))?;
        match fs::rename(self.directory.join(BEFORE_FILE), self.directory.join(OLD_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Puts the old ones back, where new ones are not kept yet.
    ///
    /// # Errors
    /// The disk takes nothing.
    pub fn take_back(&self) -> io::Result<()> {
        let before = self.directory.join(BEFORE_FILE);
        match disk::read(&before, SETTINGS_BYTES_MAX)? {
            None => {}
            Some(text) if text.is_empty() => remove(&self.file())?,
            Some(text) => write(&self.file(), &text)?,
        }
        remove(&self.directory.join(TRIAL_FILE))?;
        remove(&before)
    }
}

fn write(file: &Path, text: &[u8]) -> io::Result<()> {
    disk::write_whole(file, text, disk::SECRET_MODE)
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::REPLACES_ALL;

    fn pushed() -> (tempfile::TempDir, PushedSettings) {
        let home = tempfile::tempdir().expect("a directory");
        let pushed = PushedSettings::of(home.path().to_owned());
        (home, pushed)
    }

    fn text(pushed: &PushedSettings) -> Option<String> {
        pushed.read().expect("readable").map(|text| String::from_utf8(text).expect("text"))
    }

    #[test]
    fn what_is_not_kept_goes_back_at_the_second_start() {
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
    fn a_start_that_nobody_ordered_is_a_trial_until_the_settings_are_kept() {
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
    fn a_push_leaves_alone_what_it_does_not_name_unless_it_replaces_all() {
        let (_home, pushed) = pushed();
        let first = "# Of the plant\n[gateway]\nkeys = \"required\"\nburst = 7\n";
        assert_eq!(pushed.with(first).expect("readable"), first);
        pushed.replace(first.as_bytes()).expect("writable");
        let second = "[gateway]\nburst = 9\n[log]\nlevel = \"debug\"\n";
        let both = pushed.with(second).expect("readable");
        let expected = "[gateway]\nkeys = \"required\"\nburst = 9\n[log]\nlevel = \"debug\"\n";
        assert_eq!(both.parse::<toml::Table>(), expected.parse());
        for as_it_is in [format!("{REPLACES_ALL}{second}"), "no settings".to_owned()] {
            assert_eq!(pushed.with(&as_it_is).expect("readable"), as_it_is);
        }
    }

    #[test]
    fn what_is_kept_stays_and_where_there_was_nothing_there_is_nothing_again() {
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
