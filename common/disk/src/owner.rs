//! File ownership: a new file belongs to the owner of its directory, even if root writes it.
//!
//! A service runs as its own user, while its operator types `sudo lineside ...`. The service must keep access to the
//! files that such a command writes. On Windows, a new file belongs to the user who writes it.

use std::{
    fs::{File, OpenOptions},
    io,
    path::Path,
};

use crate::{make_private_directory, parent, sync_directory, system};

/// Opens a file for reading and appending, and creates it with `mode` if it does not exist.
///
/// # Errors
/// The file cannot be opened or created.
pub fn open_to_append(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    system::with_mode(&mut options, mode).read(true).append(true);
    match options.clone().create_new(true).open(path) {
        Ok(created) => {
            system::protect_new_file(&created, path, mode)?;
            Ok(created)
        }
        // `create` covers a file that was removed in the meantime.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => options.create(true).open(path),
        Err(error) => Err(error),
    }
}

/// Like [`make_private_directory`], but the new directory belongs to the owner of its parent.
///
/// # Errors
/// The directory cannot be created.
pub fn make_private_subdirectory(path: &Path) -> io::Result<()> {
    let parent_directory = parent(path);
    make_private_directory(parent_directory)?;
    match system::create_private_directory(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => return Ok(()),
        Err(error) => return Err(error),
    }
    system::inherit_directory_owner(path, parent_directory)?;
    sync_directory(parent_directory)
}
