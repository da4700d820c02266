//! Permissions, ownership, directories and locks on Linux and macOS.

use std::{
    fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions},
    hash::Hash,
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::Path,
    time::Duration,
};

use rustix::fs::OFlags;

use crate::{NON_OWNER_BITS, parent, unless_unsupported};

/// How long to wait for the lock of [`open_lock`]. No process holds it for longer than a few writes.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The mode for directories that only their owner can enter.
const PRIVATE_DIRECTORY_MODE: u32 = 0o700;

/// Opens a file for reading. On Windows, waits while another program holds it.
///
/// # Errors
/// As [`File::open`].
pub fn open(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Opens what processes lock to take turns in `directory`: the directory itself, or on Windows a file in it.
///
/// # Errors
/// The directory cannot be opened.
pub fn open_lock(directory: &Path) -> io::Result<File> {
    File::open(directory)
}

/// Runs a file operation. On Windows, repeats it while another program holds the file.
///
/// # Errors
/// Those of `operation`.
pub fn retry_while_held<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    operation()
}

/// Returns a value that changes when a file is written or replaced, and on Unix also with its permissions.
#[must_use]
pub fn change_stamp(file: &Metadata) -> impl Hash + use<> {
    (file.ino(), file.len(), file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec())
}

pub(crate) fn with_mode(options: &mut OpenOptions, mode: u32) -> &mut OpenOptions {
    options.mode(mode)
}

pub(crate) fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)
}

/// Gives a file that this process has just created to the owner of its directory.
pub(crate) fn protect_new_file(created: &File, path: &Path, _mode: u32) -> io::Result<()> {
    inherit_owner(created, parent(path))
}

/// Sets the mode that the umask may have narrowed at creation. A failure cannot leave the file more permissive.
pub(crate) fn ignore_umask(created: &File, mode: u32) -> io::Result<()> {
    unless_unsupported(created.set_permissions(Permissions::from_mode(mode)))
}

pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(PRIVATE_DIRECTORY_MODE).create(path)
}

pub(crate) fn create_private_directories(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(PRIVATE_DIRECTORY_MODE).create(path)
}

/// Gives a directory that this process has just created to the owner of `other`.
pub(crate) fn inherit_directory_owner(created: &Path, other: &Path) -> io::Result<()> {
    // Do not follow a symlink that may have replaced the new directory.
    let flags = OFlags::NOFOLLOW.bits().cast_signed();
    inherit_owner(&OpenOptions::new().read(true).custom_flags(flags).open(created)?, other)
}

/// Renames a directory. Fails if `to` is anything but an empty directory.
pub(crate) fn replace_empty_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

pub(crate) fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    unless_unsupported(File::open(path)?.sync_all())
}

/// Returns the permission bits, if they give other users any access.
pub(crate) fn mode_if_open(path: &Path) -> io::Result<Option<u32>> {
    let mode = fs::metadata(path)?.permissions().mode() & 0o777;
    Ok((mode & NON_OWNER_BITS != 0).then_some(mode))
}

/// Returns the end of the message about a path that is open to others.
pub(crate) fn remedy(path: &Path, mode: u32, is_directory: bool) -> String {
    format!(" (mode {mode:03o}); run: chmod {} {}", if is_directory { 700 } else { 600 }, path.display())
}

/// Makes a directory private, if this user owns it and it is still empty afterwards.
pub(crate) fn tighten(path: &Path, is_empty: impl Fn() -> io::Result<bool>) -> io::Result<bool> {
    // Use the open handle from here on: the path may have been replaced in the meantime.
    let directory = File::open(path)?;
    let metadata = directory.metadata()?;
    if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return Ok(false);
    }
    directory.set_permissions(Permissions::from_mode(PRIVATE_DIRECTORY_MODE))?;
    if is_empty()? {
        return Ok(true);
    }
    // Someone added a file in the meantime. Restore the mode, so that the directory is rejected.
    directory.set_permissions(metadata.permissions())?;
    Ok(false)
}

/// Returns the size of the file system of `path`, and the bytes that an unprivileged process can still write.
pub(crate) fn size_and_free(path: &Path) -> io::Result<[u64; 2]> {
    let volume = rustix::fs::statvfs(path)?;
    Ok([volume.f_blocks, volume.f_bavail].map(|blocks| blocks.saturating_mul(volume.f_frsize)))
}

/// Gives a newly created file or directory the owner and group of `directory`.
///
/// Use it only on what this process has just created. Any other entry could be a link to another user's file, planted
/// by someone with write access to the directory.
fn inherit_owner(created: &File, directory: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let wanted = fs::metadata(directory)?;
    let owner_of = |metadata: &Metadata| (metadata.uid(), metadata.gid());
    if owner_of(&created.metadata()?) == owner_of(&wanted) {
        return Ok(());
    }
    match fchown(created, Some(wanted.uid()), Some(wanted.gid())) {
        // On a network file system, root may have no rights. That locks nobody out if the directory is open to all.
        Err(error)
            if error.kind() == io::ErrorKind::PermissionDenied && wanted.mode() & NON_OWNER_BITS != 0 =>
        {
            Ok(())
        }
        result => result,
    }
}
