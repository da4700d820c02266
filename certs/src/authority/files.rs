//! The CA's files, and the lock that serialises changes to them.
//!
//! ```text
//! lock             held during every change
//! registry.json    the index: generations that it does not list are ignored
//! ca-g<N>.pem      a generation's certificate        ca-g<N>.key   its key, sealed when there is a passphrase
//! cross-g<N>.pem   generation N signed by N-1, during a rotation
//! audit.jsonl      the audit log
//! restored.json    while a restored CA is held: the nodes that it revokes when it resumes
//! ```

use std::{
    collections::BTreeSet,
    fs::{self, File, TryLockError},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    path::{Path, PathBuf},
    thread,
    time::{Duration, SystemTime},
};

use lineside_wire::NodeId;

use super::{AuthorityError, registry::Registry};
use crate::{
    audit::{self, Line},
    disk::{self, PUBLIC_MODE, SECRET_MODE},
};

const REGISTRY: &str = "registry.json";
const LOCK: &str = "lock";
/// The number of attempts to take the lock, `LOCK_WAIT` apart. The total is longer than any change takes on a slow SD
/// card, and shorter than a joiner's timeout.
const LOCK_TRIES: u32 = if cfg!(test) { 50 } else { 500 };
const LOCK_WAIT: Duration = Duration::from_millis(10);

/// A CA's directory.
#[derive(Debug)]
pub(super) struct Files {
    directory: PathBuf,
    /// Simulates a full disk.
    #[cfg(test)]
    pub(super) full: std::sync::atomic::AtomicBool,
}

impl Files {
    pub(super) fn at(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            #[cfg(test)]
            full: false.into(),
        }
    }

    pub(super) fn registry_path(&self) -> PathBuf {
        self.directory.join(REGISTRY)
    }

    pub(super) fn certificate_path(&self, generation: u32) -> PathBuf {
        self.directory.join(format!("ca-g{generation}.pem"))
    }

    pub(super) fn key_path(&self, generation: u32) -> PathBuf {
        self.directory.join(format!("ca-g{generation}.key"))
    }

    /// The path at which [`super::keys::replace`] stages a key file.
    pub(super) fn next_key_path(&self, generation: u32) -> PathBuf {
        self.directory.join(format!("ca-g{generation}.key.next"))
    }

    pub(super) fn cross_path(&self, generation: u32) -> PathBuf {
        self.directory.join(format!("cross-g{generation}.pem"))
    }

    pub(super) fn hold_path(&self) -> PathBuf {
        self.directory.join("restored.json")
    }

    /// Returns whether the CA is held. An I/O error counts as no hold, since the other files are then unreadable too.
    pub(super) fn is_held(&self) -> bool {
        disk::is_there(&self.hold_path()).unwrap_or(false)
    }

    /// The nodes that a held CA revokes when it resumes.
    pub(super) fn replaced(&self) -> Result<BTreeSet<NodeId>, AuthorityError> {
        let path = self.hold_path();
        match self.read(&path) {
            Ok(text) => serde_json::from_str(&text).map_err(|error| AuthorityError::damaged(&path, error)),
            Err(AuthorityError::Incomplete(_)) => Ok(BTreeSet::new()),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the directory contains a CA, even an incomplete one.
    pub(super) fn exists(&self) -> Result<bool, AuthorityError> {
        let names = match fs::read_dir(&self.directory) {
            Ok(names) => names,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(AuthorityError::file(&self.directory)(error)),
        };
        for name in names {
            let name = name.map_err(AuthorityError::file(&self.directory))?.file_name();
            let name = name.to_string_lossy();
            let of_a_generation =
                name.starts_with("ca-g") && (name.ends_with(".pem") || name.ends_with(".key"));
            if name == REGISTRY || of_a_generation {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks the directory and reads the registry, with distinct errors for a missing and an incomplete CA.
    pub(super) fn existing_registry(&self) -> Result<Registry, AuthorityError> {
        if !self.exists()? {
            return Err(AuthorityError::Missing(self.directory.clone()));
        }
        self.check()?;
        self.registry()
    }

    /// Checks that the directory is private.
    pub(super) fn check(&self) -> Result<(), AuthorityError> {
        Ok(disk::check_directory(&self.directory)?)
    }

    /// Waits for the lock. It is held until the file is dropped, or this process ends.
    pub(super) fn lock(&self) -> Result<File, AuthorityError> {
        let path = self.directory.join(LOCK);
        let file = disk::open_to_append(&path, SECRET_MODE).map_err(AuthorityError::file(&path))?;
        for _ in 0..LOCK_TRIES {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_WAIT),
                Err(TryLockError::Error(error)) => return Err(AuthorityError::file(&path)(error)),
            }
        }
        Err(AuthorityError::Busy(path))
    }

    /// Reads the registry from disk.
    pub(super) fn registry(&self) -> Result<Registry, AuthorityError> {
        let path = self.registry_path();
        let text = self.read(&path)?;
        disk::check_secret(&path)?;
        Registry::from_json(&text).map_err(|reason| {
            if Registry::is_of_newer_release(&text) {
                AuthorityError::Newer(path)
            } else {
                AuthorityError::damaged(&path, reason)
            }
        })
    }

    pub(super) fn write_registry(&self, registry: &Registry) -> Result<(), AuthorityError> {
        self.write(&self.registry_path(), registry.to_json().as_bytes(), SECRET_MODE)
    }

    pub(super) fn write_secret(&self, path: &Path, text: &str) -> Result<(), AuthorityError> {
        self.write(path, text.as_bytes(), SECRET_MODE)
    }

    pub(super) fn write_public(&self, path: &Path, text: &str) -> Result<(), AuthorityError> {
        self.write(path, text.as_bytes(), PUBLIC_MODE)
    }

    fn write(&self, path: &Path, bytes: &[u8], mode: u32) -> Result<(), AuthorityError> {
        #[cfg(test)]
        if self.full.load(std::sync::atomic::Ordering::SeqCst) {
            return Err(AuthorityError::file(path)(io::ErrorKind::StorageFull.into()));
        }
        disk::write_whole(path, bytes, mode).map_err(AuthorityError::file(path))
    }

    /// Reads a required file.
    pub(super) fn read(&self, path: &Path) -> Result<String, AuthorityError> {
        match fs::read_to_string(path) {
            Ok(text) => Ok(text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(AuthorityError::Incomplete(path.to_owned()))
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(AuthorityError::damaged(path, "it is not UTF-8 text"))
            }
            Err(source) => Err(AuthorityError::File { path: path.to_owned(), source }),
        }
    }

    /// Removes a file if it exists.
    pub(super) fn remove(&self, path: &Path) -> Result<(), AuthorityError> {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(AuthorityError::file(path)(error)),
            _ => Ok(()),
        }
    }

    /// Removes the files of generations that were trusted before a change and are not after it.
    pub(super) fn remove_retired(
        &self,
        before: &BTreeSet<u32>,
        after: &BTreeSet<u32>,
    ) -> Result<(), AuthorityError> {
        for retired in before.difference(after).copied() {
            let paths = [self.key_path(retired), self.next_key_path(retired), self.certificate_path(retired)];
            paths.iter().try_for_each(|path| self.remove(path))?;
        }
        if after.len() == 1 {
            after.iter().try_for_each(|generation| self.remove(&self.cross_path(*generation)))?;
        }
        self.sync()
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> Result<(), AuthorityError> {
        fs::rename(from, to).map_err(AuthorityError::file(to))
    }

    /// Syncs the directory, so that its entries survive a power cut.
    pub(super) fn sync(&self) -> Result<(), AuthorityError> {
        disk::sync_directory(&self.directory).map_err(AuthorityError::file(&self.directory))
    }

    pub(super) fn audit(&self, lines: &[Line], now: SystemTime) -> Result<(), AuthorityError> {
        audit::append(&self.directory, lines, now)
            .map_err(AuthorityError::file(&self.directory.join("audit.jsonl")))
    }

    /// Appends rejections to the audit log, without syncing it.
    pub(super) fn audit_unsynced(&self, lines: &[Line], now: SystemTime) -> Result<(), AuthorityError> {
        audit::append_unsynced(&self.directory, lines, now)
            .map_err(AuthorityError::file(&self.directory.join("audit.jsonl")))
    }

    /// Returns a hash of the registry file's metadata, or 0 if the file is missing.
    pub(super) fn version(&self) -> u64 {
        let Ok(metadata) = fs::metadata(self.registry_path()) else { return 0 };
        let mut hasher = DefaultHasher::new();
        disk::change_stamp(&metadata).hash(&mut hasher);
        hasher.finish()
    }
}
