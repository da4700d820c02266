//! Bodies that are too large for a row, stored in one file each.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use lineside_disk::FileWorker;
use tracing::warn;

use crate::StoreError;

/// The largest body that is stored in its row. Above this, files are faster and keep the database small.
pub(super) const IN_ROW_MAX: usize = 64 << 10;

/// The largest body that is read back, which exceeds what any gateway accepts.
const BYTES_MAX: u64 = 4 << 30;

/// The location of a stored body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    Row(Bytes),
    File { name: String, bytes: u64 },
}

impl Body {
    pub(super) fn len(&self) -> u64 {
        match self {
            Self::Row(bytes) => bytes.len() as u64,
            Self::File { bytes, .. } => *bytes,
        }
    }

    pub(super) fn file(&self) -> Option<String> {
        match self {
            Self::Row(_) => None,
            Self::File { name, .. } => Some(name.clone()),
        }
    }
}

/// Guards a file that no row references yet. Dropping it deletes the file, as when the caller cancels or the row is
/// rejected.
#[derive(Debug)]
pub(super) struct FileGuard(Option<PathBuf>);

impl FileGuard {
    /// An empty guard, for a body that is stored in its row.
    pub(super) const fn none() -> Self {
        Self(None)
    }

    /// Keeps the file, once the row that references it is committed.
    pub(super) fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for FileGuard {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            remove(path);
        }
    }
}

/// The directory of body files. Files are accessed one at a time, off the async runtime.
#[derive(Debug)]
pub(super) struct Payloads {
    directory: PathBuf,
    files: FileWorker,
}

impl Payloads {
    pub(super) fn open(directory: &Path) -> Result<Self, StoreError> {
        lineside_disk::make_private_subdirectory(directory).map_err(|error| broken(directory, &error))?;
        Ok(Self { directory: directory.to_owned(), files: FileWorker::default() })
    }

    pub(super) async fn write(&self, name: String, body: Bytes) -> Result<(Body, FileGuard), StoreError> {
        let path = self.directory.join(&name);
        let bytes = body.len() as u64;
        let written = self.run(move || {
            write(&path, &body)?;
            Ok(FileGuard(Some(path)))
        });
        Ok((Body::File { name, bytes }, written.await?))
    }

    pub(super) async fn read(&self, name: &str) -> Result<Bytes, StoreError> {
        let path = self.directory.join(name);
        self.run(move || {
            let bytes = lineside_disk::read(&path, BYTES_MAX).map_err(|error| broken(&path, &error))?;
            bytes.map(Bytes::from).ok_or_else(|| StoreError::Broken(format!("{} is gone", path.display())))
        })
        .await
    }

    /// Deletes the files of deleted jobs. Any that remain are deleted at the next start.
    pub(super) async fn discard(&self, names: Vec<String>) {
        if names.is_empty() {
            return;
        }
        let paths: Vec<_> = names.iter().map(|name| self.directory.join(name)).collect();
        let removed = self.run(move || {
            paths.iter().for_each(|path| remove(path));
            Ok(())
        });
        if let Err(error) = removed.await {
            warn!(%error, "cannot remove the files of deleted jobs until the next start");
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        // Pass the work's own error through unchanged, so that a full disk stays distinguishable.
        let done = self.files.run(move || Ok(work())).await;
        done.map_err(|error| StoreError::Broken(error.to_string()))?
    }

    /// Removes unreferenced files, left by a process that exited between writing a file and its row.
    pub(super) fn retain(&self, referenced: &BTreeSet<String>) {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| !referenced.contains(name)).for_each(|name| remove(&self.directory.join(name)));
    }
}

fn write(path: &Path, body: &[u8]) -> Result<(), StoreError> {
    lineside_disk::write_whole(path, body, lineside_disk::SECRET_MODE).map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            StoreError::Full("the disk is full".to_owned())
        }
        _ => broken(path, &error),
    })
}

fn remove(path: &Path) {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!(path = %path.display(), %error, "cannot remove a file of a deleted job until the next start");
        }
        _ => {}
    }
}

fn broken(path: &Path, error: &io::Error) -> StoreError {
    StoreError::Broken(format!("{}: {error}", path.display()))
}
