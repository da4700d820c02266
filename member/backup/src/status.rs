//! `state/backup.json`: how the last backups ended. Each backup writes it, and the member reports it.

use std::{
    collections::BTreeMap,
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use lineside_disk::{self as disk, SECRET_MODE, StateFile};
use lineside_wire::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    BackupError,
    error::{At as _, Result},
};

/// How the stored reason of [`FailedBackup::Incomplete`] begins.
const INCOMPLETE: &str = "it is incomplete: ";

/// Why a backup does not count. The status file has it as its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "String", into = "String")]
pub enum FailedBackup {
    /// It was made, but lacks a source that is damaged.
    #[error("{INCOMPLETE}{0}")]
    Incomplete(String),
    /// It was not made.
    #[error("{0}")]
    Aborted(String),
}

impl From<String> for FailedBackup {
    fn from(text: String) -> Self {
        text.strip_prefix(INCOMPLETE)
            .map(|why| Self::Incomplete(why.to_owned()))
            .unwrap_or(Self::Aborted(text))
    }
}

impl From<FailedBackup> for String {
    fn from(failure: FailedBackup) -> Self {
        failure.to_string()
    }
}

const FILE: &str = "state/backup.json";
const LOCK_FILE: &str = "run/backup.lock";

/// Most destinations that are remembered. The one that was used longest ago is forgotten.
const DESTINATIONS_MAX: usize = 16;

/// Room for so many paths and messages.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// A backup waits ten minutes for the one before it, in these steps.
const LOCK_POLL: Duration = Duration::from_millis(100);
const LOCK_POLLS_MAX: u32 = 6000;

/// What a member knows of its backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// By the absolute path of each destination.
    pub destinations: BTreeMap<String, Attempts>,
    /// The machine that this one was restored to replace. Its backups may be continued.
    pub replaces: Option<NodeId>,
}

/// The last attempts at one destination. Times are seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempts {
    /// When the newest complete backup began.
    pub succeeded: Option<u64>,
    /// When and why a later one failed.
    pub failed: Option<(u64, FailedBackup)>,
    /// The first note of the last attempt, if that succeeded.
    pub note: Option<String>,
}

impl Status {
    /// Reads the file. A missing or damaged one knows of no backup.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        StateFile::new(data_dir.join(FILE), FILE_BYTES_MAX).read_or_reset()
    }

    /// Writes the file of a data directory that nothing else uses.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let path = data_dir.join(FILE);
        disk::make_private_subdirectory(path.parent().unwrap_or(data_dir))?;
        StateFile::new(path, FILE_BYTES_MAX).write(self)
    }

    /// When the newest complete backup began, at any destination.
    #[must_use]
    pub fn newest(&self) -> Option<u64> {
        self.destinations.values().filter_map(|attempts| attempts.succeeded).max()
    }

    /// The attempts at a destination.
    #[must_use]
    pub fn at(&self, destination: &Path) -> Attempts {
        self.destinations.get(&key(destination)).cloned().unwrap_or_default()
    }

    /// Sets the attempts at a destination.
    pub fn set(&mut self, destination: &Path, attempts: Attempts) {
        let key = key(destination);
        self.destinations.remove(&key);
        let oldest = self.destinations.iter().min_by_key(|(_, attempts)| attempts.succeeded);
        let oldest = oldest.map(|(key, _)| key.clone());
        if let Some(oldest) = oldest.filter(|_| self.destinations.len() >= DESTINATIONS_MAX) {
            self.destinations.remove(&oldest);
        }
        self.destinations.insert(key, attempts);
    }
}

/// The status, locked for one backup.
#[derive(Debug)]
pub struct StatusFile {
    /// As it is on disk.
    pub status: Status,
    data_dir: PathBuf,
    _lock: File,
}

impl StatusFile {
    /// Waits until no other backup of this data directory runs. `on_wait` is called if one does.
    ///
    /// # Errors
    /// It still runs, or the disk refuses.
    pub fn lock(data_dir: &Path, on_wait: impl Fn()) -> Result<Self> {
        let path = data_dir.join(LOCK_FILE);
        disk::make_private_subdirectory(path.parent().unwrap_or(data_dir)).at(&path)?;
        let lock = disk::open_to_append(&path, SECRET_MODE).at(&path)?;
        for poll in 0..LOCK_POLLS_MAX {
            match lock.try_lock() {
                Ok(()) => {
                    let status = Status::read(data_dir).at(&data_dir.join(FILE))?;
                    return Ok(Self { status, data_dir: data_dir.to_owned(), _lock: lock });
                }
                Err(TryLockError::WouldBlock) if poll == 0 => on_wait(),
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_POLL),
                Err(TryLockError::Error(error)) => return Err(BackupError::Io { path, error }),
            }
        }
        Err(BackupError::Busy)
    }

    /// Sets the attempts at a destination, and writes the file.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn note(&mut self, destination: &Path, attempts: Attempts) -> Result<()> {
        self.status.set(destination, attempts);
        self.status.write(&self.data_dir).at(&self.data_dir.join(FILE))
    }
}

/// Does not touch the destination, which may hang.
fn key(destination: &Path) -> String {
    let absolute = std::path::absolute(destination).unwrap_or_else(|_| destination.to_owned());
    absolute.components().collect::<PathBuf>().display().to_string()
}
