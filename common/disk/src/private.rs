//! Checks that files and directories are inaccessible to other users.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::system;

/// Why a file or directory is not safe to use.
#[derive(Debug, thiserror::Error)]
pub enum Unsafe {
    /// Others can read a secret.
    #[error("{} can be read by others{}", .path.display(), system::remedy(.path, *.mode, false))]
    SecretReadable {
        /// The file.
        path: PathBuf,
        /// Its permission bits. Windows has none, and reports 0o777.
        mode: u32,
    },
    /// Others can list a directory of secrets, or replace its files.
    #[error("{} is open to others{}", .path.display(), system::remedy(.path, *.mode, true))]
    DirectoryOpen {
        /// The directory.
        path: PathBuf,
        /// Its permission bits. Windows has none, and reports 0o777.
        mode: u32,
    },
    /// The permissions cannot be read.
    #[error("the permissions of {} cannot be read: {source}", path.display())]
    Unknown {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// Checks that only the owner can read a secret.
///
/// # Errors
/// Other users have access, or the permissions cannot be read.
pub fn check_secret(path: &Path) -> Result<(), Unsafe> {
    match open_mode(path)? {
        Some(mode) => Err(Unsafe::SecretReadable { path: path.to_owned(), mode }),
        None => Ok(()),
    }
}

/// Checks that only the owner can enter a directory.
///
/// # Errors
/// As [`check_secret`].
pub fn check_directory(path: &Path) -> Result<(), Unsafe> {
    match open_mode(path)? {
        Some(mode) => Err(Unsafe::DirectoryOpen { path: path.to_owned(), mode }),
        None => Ok(()),
    }
}

/// Restricts a directory to its owner, because `mkdir` and package managers leave it open. Does so only if this user
/// owns it and it is empty, so that others cannot have planted or read a file. Returns whether it changed the mode.
///
/// # Errors
/// The directory cannot be inspected or changed. A missing directory is not an error.
pub fn tighten_if_empty(path: &Path) -> io::Result<bool> {
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        metadata => metadata?,
    };
    if !metadata.is_dir() || system::mode_if_open(path)?.is_none() || !is_empty(path)? {
        return Ok(false);
    }
    system::tighten(path, || is_empty(path))
}

fn is_empty(path: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(path)?.next().is_none())
}

fn open_mode(path: &Path) -> Result<Option<u32>, Unsafe> {
    system::mode_if_open(path).map_err(|source| Unsafe::Unknown { path: path.to_owned(), source })
}
