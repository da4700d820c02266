//! Writes results atomically, only beside the bytes that they belong to, and removes those that no longer do.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use serde_json::json;

use super::{
    completeness::Completeness,
    files::{self, DONE, FAILED, Snapshot},
    source::{Freshness, SHA256_DIGITS, Source, Stamp, is_sha256, result_name, with_suffix},
};
use crate::{Finished, field, hash::hash, session::Answer};

/// How every error begins.
const ERROR: &[u8; 9] = b"{\"error\":";

/// What stands before the hash. It is the last field, so that it is found without reading a large result.
const SHA256_KEY: &str = "\"input_sha256\":\"";

/// Most files of one name and time that are told apart by a number.
const NAMES_MAX: u32 = 1000;

/// The results in one folder, as one member writes them.
#[derive(Debug)]
pub(super) struct Results {
    directory: PathBuf,
    finished: Finished,
    bytes_max: usize,
    /// A member writes one result at a time, so the next one replaces what a crash left under this name.
    temporary: String,
}

/// What became of a job's file.
#[derive(Debug)]
pub(super) enum Outcome {
    /// It has its result.
    Written,
    /// It has its result, and was moved.
    Moved(Moved),
    /// It is gone, or has other bytes that need a job of their own.
    Superseded,
}

/// A file in `done` or `failed`, whose writer may still hold it open.
#[derive(Clone, Debug)]
pub(super) struct Moved {
    source: Source,
    to: OsString,
    stamp: Stamp,
    pub(super) completeness: Completeness,
}

/// A result on the disk.
struct Stored {
    stamp: Stamp,
    is_error: bool,
    /// `None` in results of earlier versions.
    sha256: Option<String>,
}

impl Results {
    pub(super) fn new(directory: &Path, finished: Finished, bytes_max: usize, member: &str) -> Self {
        let temporary = format!(".{:016x}.tmp", hash(member.as_bytes()));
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

    /// Whether a file is done. If not, a result beside it is removed.
    pub(super) fn verify(&self, name: &OsStr, file: &Snapshot) -> io::Result<bool> {
        let Some(result) = self.stored(name)? else { return Ok(false) };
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
    pub(super) fn finish(&self, source: &Source, answer: &Answer) -> io::Result<Outcome> {
        // A folder that is missing must not look like a deleted file.
        fs::metadata(&self.directory)?;
        let file =
            files::read(&self.directory, &source.name, self.bytes_max)?.filter(|file| match source.sha256 {
                Some(_) => source.sha256 == file.sha256,
                None => (source.length, source.modified) == (file.stamp.length, file.stamp.modified),
            });
        match self.finished {
            Finished::Keep => self.write_beside(source, file.map(|file| file.stamp), answer),
            Finished::Move => self.write_and_move(source, file, answer),
        }
    }

    /// `file` is `None` if no file has the job's bytes. A deleted file still gets its result.
    fn write_beside(&self, source: &Source, file: Option<Stamp>, answer: &Answer) -> io::Result<Outcome> {
        let is_unchanged = || Ok::<_, io::Error>(files::stamp(&self.directory, &source.name)? == file);
        if !files::is_reachable(&self.directory, &source.name)? || !is_unchanged()? {
            return Ok(Outcome::Superseded);
        }
        let modified = file.map_or(source.modified, |file| file.modified);
        if let Some(stored) = self.stored(&source.name)? {
            let is_same = stored.sha256 == source.sha256 && stored.stamp.modified == modified;
            // The result of a later file stays, and so does one that names its hash.
            if !is_same && (file.is_none() || (source.sha256.is_none() && stored.sha256.is_some())) {
                return Ok(Outcome::Superseded);
            }
            // The file was submitted twice, for example around a restart: the other job's error says nothing.
            if is_same && !stored.is_error && !answer.is_good() {
                return Ok(Outcome::Written);
            }
        }
        let to = self.directory.join(result_name(&source.name));
        // A subfolder may be on another file system.
        let temporary = to.with_file_name(&self.temporary);
        self.write(&temporary, &document(answer, source), modified)?;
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
        answer: &Answer,
    ) -> io::Result<Outcome> {
        let wanted = Path::new(if answer.is_good() { DONE } else { FAILED }).join(&source.name);
        files::make(&self.directory, wanted.parent().unwrap_or(&wanted))?;
        let to = self.free_name(wanted.as_os_str(), source, file.is_some())?;
        // In the watched folder, whose group it may get.
        let temporary = self.directory.join(&self.temporary);
        self.write(&temporary, &document(answer, source), source.modified)?;
        rename(&temporary, &self.directory.join(result_name(&to)))?;
        let stamp = files::stamp(&self.directory, &source.name)?;
        let Some(file) = file.filter(|file| Some(file.stamp) == stamp) else {
            return Ok(Outcome::Superseded);
        };
        // An old result may have been moved back with the file.
        if self.stored(&source.name)?.is_some() {
            files::remove(&self.directory.join(result_name(&source.name)))?;
        }
        fs::rename(self.directory.join(&source.name), self.directory.join(&to))?;
        let completeness = file.bytes.as_deref().map_or(Completeness::Unknown, Completeness::of);
        Ok(Outcome::Moved(Moved { source: source.clone(), to, stamp: file.stamp, completeness }))
    }

    /// Reconstructs from its result how a file in `done` or `failed` was moved.
    pub(super) fn moved(&self, to: &OsStr) -> io::Result<Option<Moved>> {
        let Some(sha256) = self.stored(to)?.and_then(|result| result.sha256) else { return Ok(None) };
        let (stamp, completeness) = match files::read(&self.directory, to, self.bytes_max)? {
            Some(file) if file.sha256.as_ref() == Some(&sha256) => {
                (file.stamp, file.bytes.as_deref().map_or(Completeness::Unknown, Completeness::of))
            }
            // No file has this stamp, so the next recall finds the change.
            _ => (Stamp::default(), Completeness::Truncated),
        };
        let name: PathBuf = Path::new(to).iter().skip(1).collect();
        let source = Source::new(name.as_os_str(), stamp, Some(sha256));
        Ok(Some(Moved { source, to: to.to_owned(), stamp, completeness }))
    }

    /// If a moved file has changed, removes its result and moves it back. Returns whether it is still as it was moved.
    pub(super) fn recall(&self, moved: &mut Moved) -> io::Result<bool> {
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
        // It was taken away, and the next file of its name has come.
        if self.stored(&moved.to)?.is_some_and(|result| result.sha256 != moved.source.sha256) {
            return Ok(false);
        }
        files::remove(&self.directory.join(result_name(&moved.to)))?;
        let name = &moved.source.name;
        files::make(&self.directory, Path::new(name).parent().unwrap_or(Path::new("")))?;
        let back =
            first_name(name, stamp.modified, |name| Ok(files::stamp(&self.directory, name)?.is_none()))?;
        fs::rename(self.directory.join(&moved.to), self.directory.join(back)).map(|()| false)
    }

    /// A name that neither another file nor another file's result has. `needs_room` says that the file is still to be moved.
    fn free_name(&self, wanted: &OsStr, source: &Source, needs_room: bool) -> io::Result<OsString> {
        first_name(wanted, source.modified, |name| {
            let is_occupied = files::stamp(&self.directory, name)?.is_some();
            Ok(match self.stored(name)? {
                _ if is_occupied && needs_room => false,
                None => !is_occupied,
                // Its own result is there after a crash, or if the file was moved back.
                Some(Stored { sha256: Some(sha256), stamp, .. }) => {
                    Some(sha256) == source.sha256 && (needs_room || stamp.modified == source.modified)
                }
                Some(Stored { sha256: None, stamp, .. }) => stamp.modified == source.modified,
            })
        })
    }

    /// The result beside the file of this name.
    fn stored(&self, name: &OsStr) -> io::Result<Option<Stored>> {
        let Some((file, stamp)) = files::open(&self.directory, &result_name(name))? else { return Ok(None) };
        let mut head = [0; ERROR.len()];
        let is_error = file.read_exact_at(&mut head, 0).is_ok() && head == *ERROR;
        let mut tail = [0; SHA256_KEY.len() + SHA256_DIGITS + "\"}".len()];
        let at = stamp.length.checked_sub(tail.len() as u64);
        let sha256 = at
            .and_then(|at| file.read_exact_at(&mut tail, at).ok())
            .and_then(|()| std::str::from_utf8(&tail).ok()?.strip_prefix(SHA256_KEY)?.strip_suffix("\"}"))
            .filter(|sha256| is_sha256(sha256));
        Ok(Some(Stored { stamp, is_error, sha256: sha256.map(str::to_owned) }))
    }

    /// Writes and flushes a result, with the modification time of its file.
    fn write(&self, path: &Path, body: &[u8], modified: u64) -> io::Result<()> {
        files::remove(path)?;
        let mut file = File::create_new(path)?;
        let written = (|| {
            files::share(path, fs::metadata(&self.directory)?.mode() & 0o666);
            file.write_all(body)?;
            file.set_modified(UNIX_EPOCH.checked_add(Duration::from_secs(modified)).unwrap_or(UNIX_EPOCH))?;
            file.sync_all()
        })();
        written.inspect_err(|_| drop(files::remove(path)))
    }
}

/// Gives a temporary file its name, or removes it.
fn rename(temporary: &Path, to: &Path) -> io::Result<()> {
    fs::rename(temporary, to).inspect_err(|_| drop(files::remove(temporary)))
}

/// The first that is free of: the name, the name with the file's time in it, and that with a number.
fn first_name(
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

/// The response with the input's hash.
fn document(answer: &Answer, source: &Source) -> Bytes {
    let document = field::append(&answer.body, "input_sha256", &json!(source.sha256));
    document.filter(|_| field::is_json(&answer.body)).map_or_else(|| answer.body.clone(), Bytes::from)
}

#[cfg(test)]
mod tests;
