//! Whom a file belongs to: whoever has the directory that it lies in, also when root writes it.
//!
//! A service runs as a user of its own, and its operator types `sudo lineside ...`. What that writes must not be taken
//! away from the service.

use std::{
    fs::{self, DirBuilder, File, Metadata, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown},
    path::Path,
};

use rustix::fs::OFlags;

use crate::{PRIVATE_DIRECTORY_MODE, make_private_directory, parent, private::OTHERS, sync_directory};

/// Gives what this process has just made to the owner and group of the directory that it lies in.
///
/// Only for what was made here: whoever may write there could have put a link to somebody else's file under any other
/// name.
pub(crate) fn hand_over(made: &File, directory: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let wanted = fs::metadata(directory)?;
    let who = |metadata: &Metadata| (metadata.uid(), metadata.gid());
    if who(&made.metadata()?) == who(&wanted) {
        return Ok(());
    }
    match fchown(made, Some(wanted.uid()), Some(wanted.gid())) {
        // A network file system on which root has no rights: nobody is shut out of a directory that is open to all.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && wanted.mode() & OTHERS != 0 => {
            Ok(())
        }
        result => result,
    }
}

/// Opens a file to read it and to write at its end; made with `mode` when it is not there.
///
/// # Errors
/// It cannot be opened or made.
pub fn open_to_append(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).append(true).mode(mode);
    match options.clone().create_new(true).open(path) {
        Ok(made) => {
            hand_over(&made, parent(path))?;
            Ok(made)
        }
        // With `create` for one that is removed in this moment.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => options.create(true).open(path),
        Err(error) => Err(error),
    }
}

/// As [`make_private_directory`], for a directory that is part of the one above it, and so belongs to its owner.
///
/// # Errors
/// It cannot be made.
pub fn make_private_subdirectory(path: &Path) -> io::Result<()> {
    let above = parent(path);
    make_private_directory(above)?;
    match DirBuilder::new().mode(PRIVATE_DIRECTORY_MODE).create(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => return Ok(()),
        Err(error) => return Err(error),
    }
    // The one that was made, and not where a link leads that took its place.
    let flags = OFlags::NOFOLLOW.bits().cast_signed();
    let made = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    hand_over(&made, above)?;
    sync_directory(above)
}
