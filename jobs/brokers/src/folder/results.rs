//! Writes results atomically and only beside the content that they were computed from, and removes stale results.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use lineside_wire::fnv1a;
use serde_json::json;

use super::{
    completeness::Completeness,
    files::{self, DONE, FAILED, Snapshot},
    source::{Freshness, SHA256_DIGITS, Source, Stamp, is_sha256, result_name, with_suffix},
};
use crate::{Finished, field, session::Response};

/// The prefix of every error document.
const ERROR_PREFIX: &[u8; 9] = b"{\"error\":";

/// The JSON text before the hash. The hash is the last field, so that it is found without reading a large result.
const SHA256_KEY: &str = "\"input_sha256\":\"";

/// The maximum number of files with the same name and time that are distinguished by a number.
const NAMES_MAX: u32 = 1000;

/// The results in one folder, as one member writes them.
#[derive(Debug)]
pub(super) struct Results {
    directory: PathBuf,
    finished: Finished,
    bytes_max: usize,
    /// The temporary file's name. A member writes one result at a time, so the next one replaces what a crash left
    /// behind.
    temporary: String,
}

/// The outcome of writing a job's result.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The result was written.
    Written,
    /// The result was written, and the file was moved.
    Moved(MovedFile),
    /// The file is gone, or has different content that needs a separate job.
    Superseded,
}

/// A file in `done` or `failed`, whose writer may still hold it open.
#[derive(Clone, Debug)]
pub(super) struct MovedFile {
    source: Source,
    to: OsString,
    stamp: Stamp,
    pub(super) completeness: Completeness,
}

/// A result on the disk.
struct StoredResult {
    stamp: Stamp,
    is_error: bool,
    /// The input's hash, if the result states it.
    sha256: Option<String>,
}

impl Results {
    pub(super) fn new(directory: &Path, finished: Finished, bytes_max: usize, member: &str) -> Self {
        let temporary = format!(".{:016x}.tmp", fnv1a(member.as_bytes()));
        Self { directory: directory.to_owned(), finished, bytes_max, temporary }
    }

    /// Removes the result of a file that has changed. `is_written` says that more than its metadata did.
    pub(super) fn invalidate(&self, name: &OsStr, file: Stamp, is_written: bool) -> io::Result<()> {
        let name = result_name(name);
        let Some(result) = files::stamp(&self.directory, &name)? else { return Ok(()) };
        match Freshness::of(result, file) {
            // Another member has already seen this change.
            Freshness::Current => Ok(()),
            Freshness::Unknown if !is_written => Ok(()),
            Freshness::Unknown | Freshness::Stale => files::remove(&self.directory.join(name)),
        }
    }

    /// Returns whether a file has a valid result. If not, any result beside it is removed.
    pub(super) fn verify(&self, name: &OsStr, file: &Snapshot) -> io::Result<bool> {
        let Some(result) = self.stored_result(name)? else { return Ok(false) };
        let freshness = Freshness::of(result.stamp, file.stamp);
        let is_touched = freshness != Freshness::Current && result.stamp.modified != file.stamp.modified;
        let is_same = match result.sha256 {
            Some(_) => result.sha256 == file.sha256,
            None => result.stamp.changed >= file.stamp.changed,
        };
        if self.finished == Finished::Keep && is_same && !is_touched {
            return Ok(true);
        }
        files::remove(&self.directory.join(result_name(name))).map(|()| false)
    }

    /// Writes a job's result, and moves its file if that is configured. Idempotent.
    pub(super) fn finish(&self, source: &Source, response: &Response) -> io::Result<Outcome> {
        // A missing folder must not be mistaken for a deleted file.
        fs::metadata(&self.directory)?;
        let file =
            files::read(&self.directory, &source.name, self.bytes_max)?.filter(|file| match source.sha256 {
                Some(_) => source.sha256 == file.sha256,
                None => (source.length, source.modified) == (file.stamp.length, file.stamp.modified),
            });
        match self.finished {
            Finished::Keep => self.write_beside(source, file.map(|file| file.stamp), response),
            Finished::Move => self.write_and_move(source, file, response),
        }
    }

    /// Writes the result beside its file. `file` is `None` if no file has the job's content. A deleted file still gets
    /// its result.
    fn write_beside(&self, source: &Source, file: Option<Stamp>, response: &Response) -> io::Result<Outcome> {
        let is_unchanged = || Ok::<_, io::Error>(files::stamp(&self.directory, &source.name)? == file);
        if !files::is_reachable(&self.directory, &source.name)? || !is_unchanged()? {
            return Ok(Outcome::Superseded);
        }
        let modified = file.map_or(source.modified, |file| file.modified);
        if let Some(stored) = self.stored_result(&source.name)? {
            let is_same = stored.sha256 == source.sha256 && stored.stamp.modified == modified;
            // A later file's result is kept, and a result with a hash is not replaced by one without.
            if !is_same && (file.is_none() || (source.sha256.is_none() && stored.sha256.is_some())) {
                return Ok(Outcome::Superseded);
            }
            // The file was submitted twice, for example around a restart: the duplicate's error is irrelevant.
            if is_same && !stored.is_error && !response.is_success() {
                return Ok(Outcome::Written);
            }
        }
        let to = self.directory.join(result_name(&source.name));
        // A subfolder may be on another file system.
        let temporary = to.with_file_name(&self.temporary);
        self.write(&temporary, &document(response, source), modified)?;
        // The file may change at any time: during the flush, and between this check and the rename.
        if !is_unchanged()? {
            return files::remove(&temporary).map(|()| Outcome::Superseded);
        }
        rename(&temporary, &to)?;
        if is_unchanged()? { Ok(Outcome::Written) } else { files::remove(&to).map(|()| Outcome::Superseded) }
    }

    fn write_and_move(
        &self,
        source: &Source,
        file: Option<Snapshot>,
        response: &Response,
    ) -> io::Result<Outcome> {
        let preferred = Path::new(if response.is_success() { DONE } else { FAILED }).join(&source.name);
        files::create_folders(&self.directory, preferred.parent().unwrap_or(&preferred))?;
        let to = self.free_name(preferred.as_os_str(), source, file.is_some())?;
        // The temporary file is created in the watched folder, whose group it may inherit.
        let temporary = self.directory.join(&self.temporary);
        self.write(&temporary, &document(response, source), source.modified)?;
        rename(&temporary, &self.directory.join(result_name(&to)))?;
        let stamp = files::stamp(&self.directory, &source.name)?;
        let Some(file) = file.filter(|file| Some(file.stamp) == stamp) else {
            return Ok(Outcome::Superseded);
        };
        // An old result may have been moved back with the file.
        if self.stored_result(&source.name)?.is_some() {
            files::remove(&self.directory.join(result_name(&source.name)))?;
        }
        fs::rename(self.directory.join(&source.name), self.directory.join(&to))?;
        let completeness = file.bytes.as_deref().map_or(Completeness::Unknown, Completeness::of);
        Ok(Outcome::Moved(MovedFile { source: source.clone(), to, stamp: file.stamp, completeness }))
    }

    /// Reconstructs from its result how a file in `done` or `failed` was moved.
    pub(super) fn moved(&self, to: &OsStr) -> io::Result<Option<MovedFile>> {
        let Some(sha256) = self.stored_result(to)?.and_then(|result| result.sha256) else { return Ok(None) };
        let (stamp, completeness) = match files::read(&self.directory, to, self.bytes_max)? {
            Some(file) if file.sha256.as_ref() == Some(&sha256) => {
                (file.stamp, file.bytes.as_deref().map_or(Completeness::Unknown, Completeness::of))
            }
            // No file has this stamp, so the next recheck detects the change.
            _ => (Stamp::default(), Completeness::Truncated),
        };
        let name: PathBuf = Path::new(to).iter().skip(1).collect();
        let source = Source::new(name.as_os_str(), stamp, Some(sha256));
        Ok(Some(MovedFile { source, to: to.to_owned(), stamp, completeness }))
    }

    /// If a moved file has changed, removes its result and moves it back. Returns whether the file is still there,
    /// unchanged.
    pub(super) fn recheck(&self, moved: &mut MovedFile) -> io::Result<bool> {
        let Some(stamp) = files::stamp(&self.directory, &moved.to)? else { return Ok(false) };
        // The move itself has changed the status change time.
        if (Stamp { changed: moved.stamp.changed, ..stamp }) == moved.stamp {
            return Ok(true);
        }
        let file = files::read(&self.directory, &moved.to, self.bytes_max)?;
        if let Some(file) = file.filter(|file| file.sha256.is_some() && file.sha256 == moved.source.sha256) {
            moved.stamp = file.stamp;
            return Ok(true);
        }
        // The file was removed, and a later file with the same name has taken its place.
        if self.stored_result(&moved.to)?.is_some_and(|result| result.sha256 != moved.source.sha256) {
            return Ok(false);
        }
        files::remove(&self.directory.join(result_name(&moved.to)))?;
        let name = &moved.source.name;
        files::create_folders(&self.directory, Path::new(name).parent().unwrap_or(Path::new("")))?;
        let back =
            first_free_name(name, stamp.modified, |name| Ok(files::stamp(&self.directory, name)?.is_none()))?;
        fs::rename(self.directory.join(&moved.to), self.directory.join(back)).map(|()| false)
    }

    /// Returns a name that no other file or result uses. `needs_move` means that the file is still to be moved.
    fn free_name(&self, preferred: &OsStr, source: &Source, needs_move: bool) -> io::Result<OsString> {
        first_free_name(preferred, source.modified, |name| {
            let is_occupied = files::stamp(&self.directory, name)?.is_some();
            Ok(match self.stored_result(name)? {
                _ if is_occupied && needs_move => false,
                None => !is_occupied,
                // The file's own result exists after a crash, or if the file was moved back.
                Some(StoredResult { sha256: Some(sha256), stamp, .. }) => {
                    Some(sha256) == source.sha256 && (needs_move || stamp.modified == source.modified)
                }
                Some(StoredResult { sha256: None, stamp, .. }) => stamp.modified == source.modified,
            })
        })
    }

    /// Reads the result beside the file with this name.
    fn stored_result(&self, name: &OsStr) -> io::Result<Option<StoredResult>> {
        let Some((file, stamp)) = files::open(&self.directory, &result_name(name))? else { return Ok(None) };
        let mut head = [0; ERROR_PREFIX.len()];
        let is_error = file.read_exact_at(&mut head, 0).is_ok() && head == *ERROR_PREFIX;
        let mut tail = [0; SHA256_KEY.len() + SHA256_DIGITS + "\"}".len()];
        let at = stamp.length.checked_sub(tail.len() as u64);
        let sha256 = at
            .and_then(|at| file.read_exact_at(&mut tail, at).ok())
            .and_then(|()| std::str::from_utf8(&tail).ok()?.strip_circumfix(SHA256_KEY, "\"}"))
            .filter(|sha256| is_sha256(sha256));
        Ok(Some(StoredResult { stamp, is_error, sha256: sha256.map(str::to_owned) }))
    }

    /// Writes and flushes a result, with the modification time of its file.
    fn write(&self, path: &Path, body: &[u8], modified: u64) -> io::Result<()> {
        files::remove(path)?;
        let mut file = File::create_new(path)?;
        let written = (|| {
            files::set_mode(path, fs::metadata(&self.directory)?.mode() & 0o666);
            file.write_all(body)?;
            file.set_modified(UNIX_EPOCH.checked_add(Duration::from_secs(modified)).unwrap_or(UNIX_EPOCH))?;
            file.sync_all()
        })();
        written.inspect_err(|_| drop(files::remove(path)))
    }
}

/// Renames a temporary file, and removes it if that fails.
fn rename(temporary: &Path, to: &Path) -> io::Result<()> {
    fs::rename(temporary, to).inspect_err(|_| drop(files::remove(temporary)))
}

/// Returns the first free name among: `name`, `name` with the modification time, and that with a number as well.
fn first_free_name(
    name: &OsStr,
    modified: u64,
    is_free: impl Fn(&OsStr) -> io::Result<bool>,
) -> io::Result<OsString> {
    let path = Path::new(name);
    let extension = path.extension().and_then(OsStr::to_str).filter(|extension| extension.len() <= 16);
    let (stem, end) = match extension {
        Some(extension) => (path.with_extension(""), format!(".{extension}")),
        None => (path.to_owned(), String::new()),
    };
    for number in 0..NAMES_MAX {
        let name = match number {
            0 => name.to_owned(),
            1 => with_suffix(stem.as_os_str(), &format!(".{modified}{end}")),
            _ => with_suffix(stem.as_os_str(), &format!(".{modified}.{number}{end}")),
        };
        if is_free(&name)? {
            return Ok(name);
        }
    }
    Err(io::Error::other(format!("there are {NAMES_MAX} files with the name and time of {}", path.display())))
}

/// Returns the response body with the input's hash appended.
fn document(response: &Response, source: &Source) -> Bytes {
    let document = field::append(&response.body, "input_sha256", &json!(source.sha256));
    document.filter(|_| field::is_json(&response.body)).map_or_else(|| response.body.clone(), Bytes::from)
}

#[cfg(test)]
mod tests;
