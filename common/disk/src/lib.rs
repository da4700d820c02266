//! Files as a member keeps them: written whole or not at all, closed to other users, and its owner's whoever writes.
//!
//! | a file is | by |
//! |---|---|
//! | after a power cut at any moment the old one or the new one | [`write_whole`], [`write_new`], [`make_whole`] |
//! | its directory's owner's, also when root wrote it | all of these, [`open_to_append`], [`make_private_subdirectory`] |
//! | kept for a person, when it is damaged and made anew | [`set_aside`] |
//! | nobody else's to read | [`check_secret`], [`check_directory`], [`tighten_if_empty`] |
//! | written beside a runtime that has other things to do | [`FileWorker`] |
//! | within the budget of its file system | [`Space`] |
//!
//! A directory of secrets is its owner's alone: not even who is a member, and since when, is for others to
//! list. Directories above the one that is asked about are not looked at: who can rename those is root's business.
//!
//! Beyond how [text] is written, this crate knows nothing of what is in the files. For Unix only.

pub mod cgroup;
pub mod cut;
mod owner;
mod private;
mod program;
pub mod secret;
mod space;
#[cfg(test)]
mod tests;
pub mod text;
pub mod toml_hint;
mod worker;

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use cut::Step;

pub use owner::{make_private_subdirectory, open_to_append};
pub use private::{Unsafe, check_directory, check_secret, tighten_if_empty};
pub use program::own_program;
pub use space::Space;
pub use worker::{FileWorkError, FileWorker};

/// How old an unfinished file is that nobody works on any more: a write takes well under a second.
const LEFT_BEHIND_AFTER: Duration = Duration::from_secs(3600);

/// For keys and other secrets.
pub const SECRET_MODE: u32 = 0o600;
/// For certificates and what everybody may read.
pub const PUBLIC_MODE: u32 = 0o644;
/// For directories that only their owner can enter.
const PRIVATE_DIRECTORY_MODE: u32 = 0o700;

/// Writes a file whole or not at all: also after a power cut there is the old content or the new.
///
/// The file has `mode` (permission bits, whatever the umask) and its owner, who is that of the directory, before it has
/// content.
///
/// # Errors
/// The directory cannot be written, or the disk is full; the old content is then still there. Nothing is left
/// behind but, after a power cut at worst, a file whose name ends in `.tmp`, which a later write removes.
pub fn write_whole(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let temporary = Temporary::write(path, bytes, mode)?;
    rename(&temporary.0, path)?;
    drop(temporary);
    clear_up_beside(path);
    Ok(())
}

/// Gives a file its name, in the place of whatever has it, and waits until that is on the disk.
///
/// # Errors
/// It cannot be renamed, or the disk fails.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    cut::after(Step::Renamed);
    sync_directory(parent(to))
}

/// As [`write_whole`], for a file that is not there yet: of two that write it at once, one wins and one is
/// told.
///
/// # Errors
/// As [`write_whole`], and `AlreadyExists` when something is there; it is then untouched.
pub fn write_new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let temporary = Temporary::write(path, bytes, mode)?;
    // A link, other than a rename, never replaces.
    match fs::hard_link(&temporary.0, path) {
        Ok(()) => {}
        // A file system without links, such as a USB stick's: the check and the rename are then two steps.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && !is_there(path)? => {
            fs::rename(&temporary.0, path)?;
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(error),
        Err(_) => return Err(io::ErrorKind::AlreadyExists.into()),
    }
    cut::after(Step::Renamed);
    drop(temporary);
    sync_directory(parent(path))?;
    clear_up_beside(path);
    Ok(())
}

/// Fills a new directory beside `directory`, and gives it that name when it is whole: after a power cut there is nothing
/// or all. `false`: something is in the way, such as a directory that is not empty or a mount; nothing was changed.
///
/// # Errors
/// It cannot be made or filled.
pub fn make_whole<E: From<io::Error>>(
    directory: &Path,
    fill: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<bool, E> {
    let staged = Staged(unfinished(directory)?);
    make_private_subdirectory(&staged.0)?;
    if directory.is_dir() {
        // It was made for somebody: whoever has the empty one has the new one.
        owner::hand_over(&File::open(&staged.0)?, directory)?;
    }
    cut::after(Step::Made);
    fill(&staged.0)?;
    sync_directory(&staged.0)?;
    // Only a directory that is empty is replaced.
    if fs::rename(&staged.0, directory).is_err() {
        return Ok(false);
    }
    cut::after(Step::Renamed);
    std::mem::forget(staged);
    sync_directory(parent(directory))?;
    clear_up_beside(directory);
    Ok(true)
}

/// Removes what writes of `path` that were cut off long ago have left behind: it may have secrets in it. What cannot be
/// removed is left to the next time.
fn clear_up_beside(path: &Path) {
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else { return };
    let Ok(entries) = fs::read_dir(parent(path)) else { return };
    for entry in entries.flatten() {
        let other = entry.file_name();
        let other = other.to_str().and_then(|other| other.strip_prefix(name)?.strip_prefix('.'));
        let is_unfinished = other.and_then(|rest| rest.strip_suffix(".tmp")).is_some_and(is_mark);
        let old = |metadata: &fs::Metadata| {
            #[expect(
                clippy::disallowed_methods,
                reason = "compared with a time that the file system has set"
            )]
            let since = metadata.modified().ok().and_then(|at| SystemTime::now().duration_since(at).ok());
            since.is_some_and(|since| since >= LEFT_BEHIND_AFTER)
        };
        let Some(metadata) = entry.metadata().ok().filter(|metadata| is_unfinished && old(metadata)) else {
            continue;
        };
        let removed =
            if metadata.is_dir() { fs::remove_dir_all(entry.path()) } else { fs::remove_file(entry.path()) };
        if let Err(error) = removed {
            tracing::debug!(path = %entry.path().display(), %error, "cannot remove a temporary file");
        }
    }
}

fn is_mark(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether something has this name, a broken link included.
///
/// # Errors
/// That cannot be known, for example because the directory belongs to another user: not the same as "no".
pub fn is_there(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Reads a file of at most `bytes_max` bytes; `None` when there is none.
///
/// # Errors
/// It cannot be read, or is longer ([`io::ErrorKind::FileTooLarge`]).
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match File::open(path) {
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

/// Gives a damaged file another name, `NAME.damaged`, so that a new one can be made and a person can still look at it. Only
/// the last one is kept.
///
/// # Errors
/// It cannot be renamed.
pub fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    name.push(".damaged");
    let aside = parent(path).join(name);
    fs::rename(path, &aside)?;
    Ok(aside)
}

/// Makes a directory, and its parents, that only the owner can enter: this process's user. One that exists is left as it
/// is.
///
/// # Errors
/// It cannot be made.
pub fn make_private_directory(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> =
        path.ancestors().filter(|above| !above.as_os_str().is_empty() && !above.exists()).collect();
    DirBuilder::new().recursive(true).mode(PRIVATE_DIRECTORY_MODE).create(path)?;
    missing.into_iter().try_for_each(|made| sync_directory(parent(made)))
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Makes sure that the names in a directory outlive a power cut.
///
/// # Errors
/// The directory cannot be opened, or the disk fails.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    unless_unsupported(File::open(path)?.sync_all())
}

/// Forgives a file system that has no such operation, or forbids it, as many SMB shares do.
fn unless_unsupported(result: io::Result<()>) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match result {
        Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => Ok(()),
        result => result,
    }
}

/// A name beside `path` that nobody else uses.
fn unfinished(path: &Path) -> io::Result<PathBuf> {
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    name.push(format!(".{:016x}.tmp", rand::random::<u64>()));
    Ok(parent(path).join(name))
}

/// A directory that is not whole yet; gone when this is.
struct Staged(PathBuf);

impl Drop for Staged {
    fn drop(&mut self) {
        if !cut::is_dead() {
            drop(fs::remove_dir_all(&self.0));
        }
    }
}

/// A finished file under another name; the name is gone when this is.
struct Temporary(PathBuf);

impl Temporary {
    /// Writes it beside `path`, under a name that nobody else uses.
    fn write(path: &Path, bytes: &[u8], mode: u32) -> io::Result<Self> {
        let temporary = unfinished(path)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        let temporary = Self(temporary);
        cut::after(Step::Made);
        owner::hand_over(&file, parent(path))?;
        // Before the first byte: the mode at creation is the umask's to narrow. So a failure leaves it no more open.
        unless_unsupported(file.set_permissions(Permissions::from_mode(mode)))?;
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

impl Drop for Temporary {
    fn drop(&mut self) {
        // After a rename there is nothing to remove, and after a failure nothing better to do.
        if !cut::is_dead() {
            drop(fs::remove_file(&self.0));
        }
    }
}
