//! Downloads one file: resumes where it ends, and checks its hash.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::PathBuf,
};

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use http::StatusCode;
use lineside_http::Url;

use crate::{
    Event, Hub, HubError,
    listing::{Hash, RemoteFile},
};

/// Bytes of an earlier download that are read at once.
const BUFFER_BYTES: usize = 1 << 20;

/// A file on the disk, with the hash of what it has so far.
pub(super) struct PartialFile<'a> {
    path: PathBuf,
    /// Its path in the repository.
    source: &'a str,
    remote: &'a RemoteFile,
    file: File,
    bytes: u64,
    hasher: Context,
}

impl<'a> PartialFile<'a> {
    pub(super) fn open(path: PathBuf, source: &'a str, remote: &'a RemoteFile) -> Result<Self, HubError> {
        // The listing of a gated repository is public, but for these hashes.
        if matches!(&remote.hash, Hash::Lfs(hash) if hash.starts_with('*')) {
            return Err(HubError::Gated);
        }
        let parent = path.parent().map_or(Ok(()), fs::create_dir_all);
        let file = parent.and_then(|()| File::options().read(true).append(true).create(true).open(&path));
        let file = file.map_err(HubError::disk(&path))?;
        let mut partial = Self { path, source, remote, file, bytes: 0, hasher: hasher(remote) };
        partial.hash_existing().map_err(HubError::disk(&partial.path))?;
        Ok(partial)
    }

    /// Fetches the rest. Reports the progress of this file alone.
    pub(super) async fn complete(
        mut self,
        hub: &Hub,
        url: &Url,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<(), HubError> {
        // Bytes of an earlier attempt may have been damaged, by a power cut for example.
        let attempts = if self.bytes > 0 { 2 } else { 1 };
        for _ in 0..attempts {
            self.fetch_with_retries(hub, url, report).await?;
            let (Hash::Lfs(expected) | Hash::Blob(expected)) = &self.remote.hash;
            if hex::encode(self.hasher.clone().finish().as_ref()).eq_ignore_ascii_case(expected) {
                return self.sync().map_err(HubError::disk(&self.path));
            }
            self.truncate()?;
        }
        Err(HubError::Corrupt(self.source.to_owned()))
    }

    async fn fetch_with_retries(
        &mut self,
        hub: &Hub,
        url: &Url,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<(), HubError> {
        let (mut retries, mut furthest) = (0, self.bytes);
        while self.bytes < self.remote.bytes {
            let Err(error) = self.fetch(hub, url, report).await else { break };
            if furthest < self.bytes {
                (retries, furthest) = (0, self.bytes);
            }
            hub.back_off(error, &mut retries, report).await?;
        }
        Ok(())
    }

    /// One request. It begins at the hub each time, because the URLs of its CDN expire.
    async fn fetch(
        &mut self,
        hub: &Hub,
        url: &Url,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<(), HubError> {
        let mut response = hub.get(url.clone(), self.bytes).await?;
        let expected_range = format!("bytes {}-", self.bytes);
        if response.status() != StatusCode::PARTIAL_CONTENT {
            // A server may ignore the range, and send the whole file.
            self.truncate()?;
        } else if !response.header("content-range").is_some_and(|range| range.starts_with(&expected_range)) {
            self.truncate()?;
            return Err(response.broken("it sent a different range than requested".to_owned()));
        }
        while let Some(chunk) = response.chunk().await? {
            let chunk = chunk.as_ref();
            if self.remote.bytes - self.bytes < chunk.len() as u64 {
                self.truncate()?;
                return Err(HubError::Corrupt(self.source.to_owned()));
            }
            self.file.write_all(chunk).map_err(HubError::disk(&self.path))?;
            self.add(chunk);
            report(Event::Progress { done: self.bytes, total: self.remote.bytes });
        }
        if self.bytes < self.remote.bytes {
            return Err(response.broken("the response ended early".to_owned()));
        }
        Ok(())
    }

    fn hash_existing(&mut self) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match self.file.read(&mut buffer)? {
                0 => return Ok(()),
                read => self.add(&buffer[..read]),
            }
        }
    }

    fn add(&mut self, chunk: &[u8]) {
        self.hasher.update(chunk);
        self.bytes += chunk.len() as u64;
    }

    fn truncate(&mut self) -> Result<(), HubError> {
        (self.bytes, self.hasher) = (0, hasher(self.remote));
        self.file.set_len(0).map_err(HubError::disk(&self.path))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_all()?;
        self.path.parent().map_or(Ok(()), lineside_disk::sync_directory)
    }
}

fn hasher(remote: &RemoteFile) -> Context {
    match remote.hash {
        Hash::Lfs(_) => Context::new(&SHA256),
        Hash::Blob(_) => {
            let mut hasher = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
            hasher.update(format!("blob {}\0", remote.bytes).as_bytes());
            hasher
        }
    }
}
