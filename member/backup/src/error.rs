//! Why a backup cannot be made or read.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_certs::DataKey;

pub(crate) type Result<T> = std::result::Result<T, BackupError>;

/// Why a backup cannot be made or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The directory is missing, or has no backup.
    #[error("there is no backup in {}", .0.display())]
    Missing(PathBuf),
    /// The directory does not exist, and is not to be created.
    #[error("{} does not exist", .0.display())]
    NoDirectory(PathBuf),
    /// The directory is part of what it would back up.
    #[error("{} is inside the data directory", .0.display())]
    InDataDirectory(PathBuf),
    /// The directory had backups of this member, and has none now.
    #[error("the earlier backups in {} are gone: it may not be mounted", .0.display())]
    Unmounted(PathBuf),
    /// The directory has the backups of another identity.
    #[error("the directory has the backups of another machine, named {0}")]
    Foreign(String),
    /// The passphrase does not open the key.
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    /// The passphrase is too short for a new key.
    #[error("the passphrase has fewer than {} characters", DataKey::PASSPHRASE_CHARACTERS_MIN)]
    ShortPassphrase,
    /// A newer release wrote the backup.
    #[error("a newer release of Lineside wrote the backup ({0})")]
    Newer(String),
    /// A file of the backup is missing, or is not what was written.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// A path or a link would lead out of the backup or of the restored directory.
    #[error("the path {} leads out of the backup", .0.display())]
    Outside(PathBuf),
    /// A file changed in every attempt to copy it together with the others.
    #[error("{} keeps changing", .0.display())]
    Changing(PathBuf),
    /// Another backup has the data directory or the destination.
    #[error("another backup is running")]
    Busy,
    /// No read or write ended for so long, and not for lack of CPU time.
    #[error("no progress for {} s: a disk or the mount has not responded", .0.as_secs())]
    Hung(Duration),
    /// The system refused.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// SQLite refused.
    #[error("a database in the data directory cannot be used: {0}")]
    Database(#[from] rusqlite::Error),
}

impl BackupError {
    /// Whether a write below `directory` has failed for lack of space.
    #[must_use]
    pub fn is_full(&self, directory: &Path) -> bool {
        matches!(self, Self::Io { path, error } if path.starts_with(directory)
            && matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }

    /// What to do about it.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Missing(_) => "mount it, and name the directory that has lineside-backup.json",
            Self::NoDirectory(_) => "mount it, or create it",
            Self::InDataDirectory(_) => "name a directory on another disk or machine",
            Self::Unmounted(_) => "mount it, or begin again there with `lineside backup DIR --full`",
            Self::Foreign(_) => {
                "give each member a directory of its own; to replace that machine, use `lineside restore`"
            }
            Self::WrongPassphrase => {
                "use that of the first backup in this directory; spaces at the end of a file's line count. If this is it, \
                 lineside-backup.json is damaged"
            }
            Self::ShortPassphrase => "choose a longer one",
            Self::Newer(_) => "use that release, or a later one",
            Self::Damaged(_) => {
                "`lineside backup verify DIR` shows which backups are whole, and --backup NUMBER restores one"
            }
            Self::Outside(_) => "use a copy of the backup that has only its own files, and no links",
            Self::Changing(_) | Self::Busy => "try again later",
            Self::Hung(_) => "check the mount and its server, and this machine's load",
            Self::Io { error, .. } => match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free space there",
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    "give this user access; a service also needs a local directory above it in ReadWritePaths="
                }
                _ => "check the disk or the mount",
            },
            Self::Database(_) => "check the free space of this machine's disk, and `lineside status`",
        }
    }
}

/// Adds the path to an error of the system.
pub(crate) trait At<T> {
    fn at(self, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> At<T> for std::result::Result<T, E> {
    fn at(self, path: &Path) -> Result<T> {
        self.map_err(|error| BackupError::Io { path: path.to_owned(), error: error.into() })
    }
}

/// As [`At::at`] for a read at the destination, where a bad sector is damage like any other.
pub(crate) fn read_at<T>(result: io::Result<T>, path: &Path) -> Result<T> {
    let why = match &result {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => "is truncated",
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => "cannot be read",
        _ => return result.at(path),
    };
    Err(BackupError::Damaged(format!("{} {why}", path.display())))
}

/// `None` for damage, which the destination has noted.
pub(crate) fn if_whole<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(BackupError::Damaged(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// `None` for a file that does not exist, as one that a running member has just deleted.
pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
