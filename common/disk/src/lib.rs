//! A member's file storage: atomic writes, private permissions, and ownership that does not depend on the writer.
//!
//! | Need | Provided by |
//! |---|---|
//! | A power cut leaves either the old or the new file | [`write_whole`], [`write_new`], [`make_whole`] |
//! | A change survives a power cut | Those, [`rename`], [`remove`], [`sync_tree`] |
//! | A file belongs to its directory's owner, also with sudo | The atomic writes, [`open_to_append`], [`make_private_subdirectory`] |
//! | A damaged file is kept for inspection when it is recreated | [`set_aside`] |
//! | No other user can read a file | [`check_secret`], [`check_directory`], [`tighten_if_empty`] |
//! | Processes take turns in a directory | [`open_lock`] |
//! | A virus scanner on Windows fails no read or write | [`open`], [`retry_while_held`] |
//! | A small state survives a restart | [`StateFile`] |
//! | File I/O does not block the async runtime | [`FileWorker`] |
//! | Stores stay within their file system's budget | [`Space`] |
//!
//! Only its owner may access a directory of secrets: even a listing would reveal who is a member, and since when.
//! Ancestor directories are not checked: root controls who can rename them.
//!
//! Apart from [text] encodings and JSON, this crate knows nothing about file contents. What differs between Unix and
//! Windows is in the module `system`. On Windows, a mode without bits for other users becomes an ACL that names only
//! this user.
//!
//! # Files
//!
//! - The budget of a disk; which stored images are evicted: `space.rs`; `station/records/src/growth.rs`,
//!   `station/records/src/writer/room.rs`.

pub mod cgroup;
pub mod cpu;
pub mod cut;
mod owner;
mod private;
mod program;
pub mod secret;
mod space;
mod state_file;
mod system;
#[cfg(test)]
#[cfg(unix)]
mod tests;
pub mod text;
pub mod toml_hint;
mod worker;

use std::{
    fs,
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use cut::Step;

pub use owner::{make_private_subdirectory, open_to_append};
pub use private::{Unsafe, check_directory, check_secret, tighten_if_empty};
pub use program::{own_command, own_program};
pub use space::Space;
pub use state_file::StateFile;
pub use system::{LOCK_TIMEOUT, change_stamp, open, open_lock, retry_while_held};
pub use worker::{FileWorkError, FileWorker};

/// The age at which a temporary file counts as abandoned. A write takes well under a second.
const STALE_AFTER: Duration = Duration::from_secs(3600);

/// The file mode for keys and other secrets.
pub const SECRET_MODE: u32 = 0o600;
/// The file mode for certificates and other world-readable files.
pub const PUBLIC_MODE: u32 = 0o644;
/// The permission bits of the group and of other users.
const NON_OWNER_BITS: u32 = 0o077;

/// Writes a file atomically: even after a power cut, it has either the old or the new content.
///
/// The file gets the permission bits `mode`, regardless of the umask, and the directory's owner before any content is
/// written.
///
/// # Errors
/// The directory is not writable, or the disk is full. The old content is then intact. Only a power cut can leave a
/// `.tmp` file behind, which a later write removes.
pub fn write_whole(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let temporary = TemporaryFile::write(path, bytes, mode)?;
    rename(&temporary.0, path)?;
    drop(temporary);
    remove_stale_temporaries(path);
    Ok(())
}

/// Renames a file, replacing any file at `to`, and syncs the directory.
///
/// # Errors
/// The rename or the sync fails.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    retry_while_held(|| fs::rename(from, to))?;
    cut::after(Step::Renamed);
    sync_directory(parent(to))
}

/// Removes a file if it exists, and syncs the directory, so that a power cut does not bring the file back.
///
/// # Errors
/// The removal or the sync fails.
pub fn remove(path: &Path) -> io::Result<()> {
    match retry_while_held(|| fs::remove_file(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_directory(parent(path))),
    }
}

/// Syncs a directory and all files and directories below it, before it gets its final name.
///
/// # Errors
/// An entry cannot be opened, or the disk fails.
pub fn sync_tree(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            sync_tree(&entry.path())?;
        } else if kind.is_file() {
            system::sync_file(&entry.path())?;
        }
    }
    sync_directory(directory)
}

/// Like [`write_whole`], but never replaces a file. Of two concurrent writers, one succeeds and the other gets an
/// error.
///
/// # Errors
/// As [`write_whole`], and `AlreadyExists` if the path exists, which is then left unchanged.
pub fn write_new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let temporary = TemporaryFile::write(path, bytes, mode)?;
    // Unlike a rename, a hard link never replaces its target.
    match retry_while_held(|| fs::hard_link(&temporary.0, path)) {
        Ok(()) => {}
        // On a file system without hard links, such as a USB stick's, the check and the rename are not atomic.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && !is_there(path)? => {
            retry_while_held(|| fs::rename(&temporary.0, path))?;
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(error),
        Err(_) => return Err(io::ErrorKind::AlreadyExists.into()),
    }
    cut::after(Step::Renamed);
    drop(temporary);
    sync_directory(parent(path))?;
    remove_stale_temporaries(path);
    Ok(())
}

/// Creates `directory` atomically: fills a staging directory beside it, then renames that. A power cut leaves all of it
/// or nothing. Returns `false`, and changes nothing, if the path is occupied, for example by a non-empty directory or a
/// mount point.
///
/// # Errors
/// The staging directory cannot be created or filled.
pub fn make_whole<E: From<io::Error>>(
    directory: &Path,
    fill: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<bool, E> {
    let staged = StagingDirectory(temporary_path(directory)?);
    make_private_subdirectory(&staged.0)?;
    if directory.is_dir() {
        // The empty directory was created for some user, so its replacement keeps that owner.
        system::inherit_directory_owner(&staged.0, directory)?;
    }
    cut::after(Step::Made);
    fill(&staged.0)?;
    sync_directory(&staged.0)?;
    if system::replace_empty_directory(&staged.0, directory).is_err() {
        return Ok(false);
    }
    cut::after(Step::Renamed);
    std::mem::forget(staged);
    sync_directory(parent(directory))?;
    remove_stale_temporaries(directory);
    Ok(true)
}

/// Removes stale temporary files left by interrupted writes of `path`, because they may hold secrets. A failed removal
/// is retried by the next write.
fn remove_stale_temporaries(path: &Path) {
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else { return };
    let Ok(entries) = fs::read_dir(parent(path)) else { return };
    for entry in entries.flatten() {
        let other = entry.file_name();
        let other = other.to_str().and_then(|other| other.strip_prefix(name)?.strip_prefix('.'));
        let is_temporary = other.and_then(|rest| rest.strip_suffix(".tmp")).is_some_and(is_random_suffix);
        let is_stale = |metadata: &fs::Metadata| {
            #[expect(
                clippy::disallowed_methods,
                reason = "compared with a time that the file system has set"
            )]
            let age = metadata.modified().ok().and_then(|at| SystemTime::now().duration_since(at).ok());
            age.is_some_and(|age| age >= STALE_AFTER)
        };
        let Some(metadata) = entry.metadata().ok().filter(|metadata| is_temporary && is_stale(metadata))
        else {
            continue;
        };
        let removed =
            if metadata.is_dir() { fs::remove_dir_all(entry.path()) } else { fs::remove_file(entry.path()) };
        if let Err(error) = removed {
            tracing::debug!(path = %entry.path().display(), %error, "cannot remove a temporary file");
        }
    }
}

fn is_random_suffix(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether `path` exists. A broken symlink counts.
///
/// # Errors
/// The check fails, for example because another user owns the directory. The path may still exist.
pub fn is_there(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Reads a file of at most `bytes_max` bytes. Returns `None` if it does not exist.
///
/// # Errors
/// The file cannot be read, or is too long ([`io::ErrorKind::FileTooLarge`]).
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    file.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length <= bytes_max) {
        Ok(Some(bytes))
    } else {
        Err(io::Error::new(io::ErrorKind::FileTooLarge, "the file exceeds its size limit"))
    }
}

/// Renames a damaged file to `NAME.damaged`, so that it can be recreated and still be inspected. Only the latest
/// damaged file is kept.
///
/// # Errors
/// The rename fails.
pub fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    name.push(".damaged");
    let aside = parent(path).join(name);
    retry_while_held(|| fs::rename(path, &aside))?;
    Ok(aside)
}

/// Creates a directory and its missing parents, accessible only to this process's user. An existing directory is left
/// unchanged.
///
/// # Errors
/// A directory cannot be created.
pub fn make_private_directory(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> =
        path.ancestors().filter(|ancestor| !ancestor.as_os_str().is_empty() && !ancestor.exists()).collect();
    system::create_private_directories(path)?;
    missing.into_iter().try_for_each(|created| sync_directory(parent(created)))
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Syncs a directory, so that its entries survive a power cut.
///
/// # Errors
/// The directory cannot be opened, or the disk fails.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    system::sync_directory(path)
}

/// Ignores the error of a file system that lacks or forbids the operation, as many SMB shares do.
fn unless_unsupported(result: io::Result<()>) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match result {
        Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => Ok(()),
        result => result,
    }
}

/// Returns a unique temporary path beside `path`.
fn temporary_path(path: &Path) -> io::Result<PathBuf> {
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    name.push(format!(".{:016x}.tmp", rand::random::<u64>()));
    Ok(parent(path).join(name))
}

/// An incomplete directory, removed on drop.
struct StagingDirectory(PathBuf);

impl Drop for StagingDirectory {
    fn drop(&mut self) {
        if !cut::has_happened() {
            drop(retry_while_held(|| fs::remove_dir_all(&self.0)));
        }
    }
}

/// A fully written file under a temporary name, which is unlinked on drop.
struct TemporaryFile(PathBuf);

impl TemporaryFile {
    /// Writes and syncs the file beside `path`, under a unique name.
    fn write(path: &Path, bytes: &[u8], mode: u32) -> io::Result<Self> {
        let temporary = temporary_path(path)?;
        let created = system::create_new(&temporary, mode)?;
        let temporary = Self(temporary);
        // Declared last, so that a failure closes the file before it is removed. Windows cannot remove it earlier.
        let mut file = created;
        cut::after(Step::Made);
        system::protect_new_file(&file, &temporary.0, mode)?;
        system::ignore_umask(&file, mode)?;
        let (half, rest) = bytes.split_at(bytes.len() / 2);
        file.write_all(half)?;
        cut::after(Step::HalfWritten);
        file.write_all(rest)?;
        cut::after(Step::Written);
        file.sync_all()?;
        cut::after(Step::Synced);
        Ok(temporary)
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // After a rename there is nothing to remove, and after a failure nothing better to do.
        if !cut::has_happened() {
            drop(retry_while_held(|| fs::remove_file(&self.0)));
        }
    }
}
