//! Downloads the files of a selection into a hidden directory, where a later attempt finds them again.

mod file;
#[cfg(test)]
mod mock;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
};

use aws_lc_rs::digest::{SHA256, digest};
use file::PartialFile;

use crate::{Event, Hub, HubError, Selection, external_data};

/// A model whose files are all there and checked. Dropped, it stays on the disk for the next attempt.
#[derive(Debug)]
pub struct Download {
    /// The size of all files.
    pub bytes: u64,
    /// The hidden directory that holds the folder.
    staging: PathBuf,
    _lock: File,
}

impl Download {
    fn open(selection: &Selection, parent: &Path) -> Result<Self, HubError> {
        // Another commit or variant has other files under the same paths.
        let key = digest(&SHA256, format!("{}/{}", selection.commit(), selection.file).as_bytes());
        let staging =
            parent.join(format!(".{}-{}.partial", selection.reference.name, hex::encode(&key.as_ref()[..6])));
        let lock = fs::create_dir_all(&staging).and_then(|()| File::open(&staging));
        let lock = lock.map_err(HubError::disk(&staging))?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => Err(HubError::Locked(staging)),
            // Some network file systems cannot lock a directory.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Self { bytes: 0, staging, _lock: lock }),
        }
    }

    /// The model's folder.
    #[must_use]
    pub fn folder(&self) -> PathBuf {
        self.staging.join("model")
    }

    /// Renames the folder to `target`, on the same file system: it appears there whole or not at all.
    ///
    /// # Errors
    /// `target` is in use, or cannot be written.
    pub fn move_to(self, target: &Path) -> Result<(), HubError> {
        let parent = target.parent().map_or(Ok(()), fs::create_dir_all);
        parent
            .and_then(|()| lineside_disk::rename(&self.folder(), target))
            .map_err(HubError::disk(target))?;
        self.remove()
    }

    /// Deletes the files.
    ///
    /// # Errors
    /// They cannot be deleted.
    pub fn remove(self) -> Result<(), HubError> {
        fs::remove_dir_all(&self.staging).map_err(HubError::disk(&self.staging))
    }

    /// Fails if the disk has no room for what is missing of these files, given by target and size.
    fn check_room<'a>(&self, files: impl Iterator<Item = (&'a String, u64)>) -> Result<(), HubError> {
        let present = |target| fs::metadata(self.folder().join(target)).map_or(0, |file| file.len());
        let needed =
            files.map(|(target, bytes)| bytes.saturating_sub(present(target))).fold(0, u64::saturating_add);
        // Some file systems report no size; a write will tell.
        let Some(disk) = rustix::fs::statvfs(&self.staging).ok().filter(|disk| disk.f_blocks > 0) else {
            return Ok(());
        };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free < needed {
            Err(HubError::DiskFull { path: self.staging.clone(), needed, free })
        } else {
            Ok(())
        }
    }
}

impl Hub {
    /// Downloads a model into a hidden directory in `parent`, and resumes an earlier download there.
    ///
    /// # Errors
    /// See [`HubError`]. Cancellation keeps what has arrived, too.
    pub async fn download(
        &self,
        selection: &Selection,
        parent: &Path,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<Download, HubError> {
        let mut download = Download::open(selection, parent)?;
        let mut files = selection.companions.clone();
        files.insert(selection.target.clone(), selection.file.clone());
        self.fetch_all(selection, &files, &mut download, report).await?;
        // Only a graph can name further files.
        if ![".gguf", ".safetensors"].iter().any(|ending| selection.target.ends_with(ending)) {
            let graph = download.folder().join(&selection.target);
            let locations =
                File::open(&graph).and_then(external_data::locations).map_err(HubError::disk(graph))?;
            let data = locations.iter().map(|location| selection.external_data(location));
            self.fetch_all(selection, &data.collect::<Result<_, _>>()?, &mut download, report).await?;
        }
        Ok(download)
    }

    /// `files` has, by the path in the folder, the path in the repository.
    async fn fetch_all(
        &self,
        selection: &Selection,
        files: &BTreeMap<String, String>,
        download: &mut Download,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<(), HubError> {
        let Selection { reference, listing, .. } = selection;
        let sizes = files.iter().map(|(target, source)| (target, listing.files[source].bytes));
        download.check_room(sizes.clone())?;
        let total = sizes.map(|(_, bytes)| bytes).fold(download.bytes, u64::saturating_add);
        for (target, source) in files {
            let remote = &listing.files[source];
            report(Event::File { path: source, bytes: remote.bytes });
            let route = [&*reference.owner, &*reference.name, "resolve", &*listing.commit];
            let url = self.url(route.into_iter().chain(source.split('/')));
            let file = PartialFile::open(download.folder().join(target), source, remote)?;
            let before = download.bytes;
            let mut report = |event: Event<'_>| match event {
                Event::Progress { done, .. } => report(Event::Progress { done: before + done, total }),
                other => report(other),
            };
            file.complete(self, &url, &mut report).await?;
            download.bytes += remote.bytes;
        }
        Ok(())
    }
}
