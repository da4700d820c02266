//! What is closed to other users, and what is not.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use crate::PRIVATE_DIRECTORY_MODE;

/// The permissions of whoever is not the owner.
pub(crate) const OTHERS: u32 = 0o077;

/// Why a file or directory is not safe to use.
#[derive(Debug, thiserror::Error)]
pub enum Unsafe {
    /// Others can read a secret.
    #[error("{path} can be read by others (mode {mode:03o}); run: chmod 600 {path}", path = .path.display())]
    SecretReadable {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// Others can look into a directory of secrets, or replace what is in it.
    #[error("{path} is open to others (mode {mode:03o}); run: chmod 700 {path}", path = .path.display())]
    DirectoryOpen {
        /// The directory.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// It cannot be told.
    #[error("the permissions of {} cannot be read: {source}", path.display())]
    Unknown {
        /// The file or directory.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// Checks that only the owner can read a secret.
///
/// # Errors
/// It is not so, or it cannot be told.
pub fn check_secret(path: &Path) -> Result<(), Unsafe> {
    match mode(path)? {
        mode if mode & OTHERS != 0 => Err(Unsafe::SecretReadable { path: path.to_owned(), mode }),
        _ => Ok(()),
    }
}

/// Checks that only the owner can enter a directory.
///
/// # Errors
/// As [`check_secret`].
pub fn check_directory(path: &Path) -> Result<(), Unsafe> {
    match mode(path)? {
        mode if mode & OTHERS != 0 => Err(Unsafe::DirectoryOpen { path: path.to_owned(), mode }),
        _ => Ok(()),
    }
}

/// Closes a directory to others, as `mkdir` and package managers leave one open, if it is this user's and
/// there is nothing in it yet that they could have put there or read. True when it did.
///
/// # Errors
/// That cannot be told or done; a directory that is not there is no error.
pub fn tighten_if_empty(path: &Path) -> io::Result<bool> {
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        metadata => metadata?,
    };
    let closed = metadata.permissions().mode() & OTHERS == 0;
    if !metadata.is_dir() || closed || !is_empty(path)? {
        return Ok(false);
    }
    // The one that is open from here on: the name may lead elsewhere by now.
    let directory = File::open(path)?;
    let metadata = directory.metadata()?;
    if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return Ok(false);
    }
    directory.set_permissions(Permissions::from_mode(PRIVATE_DIRECTORY_MODE))?;
    if is_empty(path)? {
        return Ok(true);
    }
    // Somebody was faster: what they put there is as it was found, to be refused.
    directory.set_permissions(metadata.permissions())?;
    Ok(false)
}

fn is_empty(path: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(path)?.next().is_none())
}

fn mode(path: &Path) -> Result<u32, Unsafe> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(metadata.permissions().mode() & 0o777),
        Err(source) => Err(Unsafe::Unknown { path: path.to_owned(), source }),
    }
}
