//! Lists and reads the files of a watched folder, without following links out of it.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs::{self, File, Metadata, OpenOptions, Permissions},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use aws_lc_rs::digest;
use bytes::Bytes;
use rustix::fs::OFlags;

use super::source::{Stamp, is_ignored};

/// The subfolders for files that have a result, and for those that have an error.
pub(super) const DONE: &str = "done";
pub(super) const FAILED: &str = "failed";

/// The maximum number of entries of a folder, results and subfolders included: each is checked in every scan.
pub(super) const ENTRIES_MAX: usize = 500_000;

/// The maximum number of levels of subfolders: enough for line, camera, year, month, day and hour.
pub(super) const DEPTH_MAX: usize = 8;

/// The largest file that is hashed although it is too large for a job: reading more could time out on a network drive.
const HASHED_BYTES_MAX: u64 = 256 << 20;

/// The result of a scan.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The regular files, results included.
    pub(super) files: HashMap<OsString, Stamp>,
    /// Subfolders that were not entered.
    pub(super) subfolders: Vec<OsString>,
    /// Links, which may lead out of the folder, and special files such as pipes, which may never end.
    pub(super) special: Vec<OsString>,
    /// Whether there were too many entries to list them all.
    pub(super) is_truncated: bool,
}

/// Lists a folder down to `depth_max` levels of subfolders. `enter` is called before each folder is read.
pub(super) fn list(
    directory: &Path,
    depth_max: usize,
    entries_max: usize,
    mut enter: impl FnMut(&Path),
) -> io::Result<Listing> {
    let mut listing = Listing::default();
    let mut folders = vec![(PathBuf::new(), 0)];
    let mut count = 0;
    while let Some((folder, depth)) = folders.pop() {
        enter(&folder);
        let entries = match fs::read_dir(directory.join(&folder)) {
            Ok(entries) => entries,
            Err(error) if depth == 0 => return Err(error),
            Err(_) => {
                listing.subfolders.push(folder.into());
                continue;
            }
        };
        for entry in entries {
            let entry = entry?;
            count += 1;
            if count > entries_max {
                return Ok(Listing { is_truncated: true, ..listing });
            }
            // The entry may have just been deleted, which is no reason to abort the listing.
            let Ok(metadata) = entry.metadata() else { continue };
            let own_name = entry.file_name();
            let name = folder.join(&own_name).into_os_string();
            let is_output = own_name == DONE || own_name == FAILED;
            if metadata.is_file() {
                listing.files.insert(name, Stamp::of(&metadata));
            } else if is_ignored(&name) || (depth == 0 && (is_output || own_name == "lost+found")) {
                // Ignored names, output folders and `lost+found` get no results, so they are not reported as skipped.
            } else if !metadata.is_dir() {
                listing.special.push(name);
            } else if depth < depth_max && !is_output {
                folders.push((name.into(), depth + 1));
            } else {
                listing.subfolders.push(name);
            }
        }
    }
    Ok(listing)
}

/// Whether all parent folders of the relative path `name` exist, and none is a symlink.
pub(super) fn is_reachable(directory: &Path, name: &OsStr) -> io::Result<bool> {
    for folder in Path::new(name).ancestors().skip(1).filter(|folder| !folder.as_os_str().is_empty()) {
        if !metadata(&directory.join(folder))?.is_some_and(|metadata| metadata.is_dir()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the stamp of the regular file with this name, if there is one.
pub(super) fn stamp(directory: &Path, name: &OsStr) -> io::Result<Option<Stamp>> {
    if !is_reachable(directory, name)? {
        return Ok(None);
    }
    Ok(metadata(&directory.join(name))?.filter(Metadata::is_file).as_ref().map(Stamp::of))
}

fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// A file that did not change while it was read.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) stamp: Stamp,
    /// The content, or `None` if the file is too large for a job.
    pub(super) bytes: Option<Bytes>,
    /// The hash, or `None` if the file is also too large to hash.
    pub(super) sha256: Option<String>,
}

/// Reads and hashes a file; `None` if it is gone or is being written.
pub(super) fn read(directory: &Path, name: &OsStr, bytes_max: usize) -> io::Result<Option<Snapshot>> {
    let Some((file, stamp)) = open(directory, name)? else { return Ok(None) };
    let is_kept = stamp.length <= bytes_max as u64;
    if !is_kept && stamp.length > HASHED_BYTES_MAX {
        return Ok(Some(Snapshot { stamp, bytes: None, sha256: None }));
    }
    let mut sha256 = digest::Context::new(&digest::SHA256);
    let chunk_bytes = if is_kept { stamp.length } else { 1 << 20 };
    let mut chunk = Vec::with_capacity(usize::try_from(chunk_bytes).unwrap_or_default());
    let mut length = 0;
    while length < stamp.length {
        chunk.clear();
        if (&file).take(chunk_bytes).read_to_end(&mut chunk)? == 0 {
            break;
        }
        sha256.update(&chunk);
        length += chunk.len() as u64;
    }
    let is_whole = length == stamp.length
        && (!is_kept || chunk.len() as u64 == length)
        && Stamp::of(&file.metadata()?) == stamp;
    let sha256 = Some(hex::encode(sha256.finish().as_ref()));
    Ok(is_whole.then(|| Snapshot { stamp, bytes: is_kept.then(|| chunk.into()), sha256 }))
}

/// Opens the regular file that has this name, if there is one.
pub(super) fn open(directory: &Path, name: &OsStr) -> io::Result<Option<(File, Stamp)>> {
    if stamp(directory, name)?.is_none() {
        return Ok(None);
    }
    // The file may have been replaced by a symlink or a pipe since the check.
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    match OpenOptions::new().read(true).custom_flags(flags).open(directory.join(name)) {
        Ok(file) => {
            let metadata = file.metadata()?;
            Ok(metadata.is_file().then(|| (file, Stamp::of(&metadata))))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Removes a file, if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Creates a subfolder and its parents, with the permissions of the watched folder.
pub(super) fn create_folders(directory: &Path, folder: &Path) -> io::Result<()> {
    let mut dir = directory.to_owned();
    for part in folder {
        dir.push(part);
        match fs::create_dir(&dir) {
            Ok(()) => set_mode(&dir, fs::metadata(directory)?.mode() & 0o777),
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            Err(_) => {}
        }
        // A symlink would redirect files and results out of the watched folder, where users would not find them.
        if !fs::symlink_metadata(&dir)?.is_dir() {
            return Err(io::Error::other(format!("{} is not a folder", dir.display())));
        }
    }
    Ok(())
}

/// Sets permissions so that the watched folder's users have access: a service's umask makes new files and folders
/// private.
pub(super) fn set_mode(path: &Path, mode: u32) {
    // Some file systems do not support permissions.
    if let Err(error) = fs::set_permissions(path, Permissions::from_mode(mode)) {
        tracing::debug!(path = %path.display(), %error, "cannot set permissions");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted<'a>(names: impl IntoIterator<Item = &'a OsString>) -> Vec<&'a str> {
        let mut names: Vec<_> = names.into_iter().map(|name| name.to_str().unwrap()).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn a_listing_stays_inside_its_limits_and_names_what_it_skips() {
        let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let dir = dir.path();
        for name in ["x", "a/x", "a/b/x", "a/done/x", "done/x", "failed/x", ".hidden/x"] {
            fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            fs::write(dir.join(name), "1").unwrap();
        }
        fs::write(outside.path().join("x"), "1").unwrap();
        std::os::unix::fs::symlink(outside.path(), dir.join("link")).unwrap();

        let flat = list(dir, 0, 99, |_| {}).unwrap();
        assert_eq!((sorted(flat.files.keys()), sorted(&flat.subfolders)), (vec!["x"], vec!["a"]));
        let deep = list(dir, 1, 99, |_| {}).unwrap();
        assert_eq!(sorted(deep.files.keys()), ["a/x", "x"]);
        assert_eq!((sorted(&deep.subfolders), sorted(&deep.special)), (vec!["a/b", "a/done"], vec!["link"]));
        assert!(!deep.is_truncated && list(dir, 1, 3, |_| {}).unwrap().is_truncated);
        assert!(read(dir, OsStr::new("link/x"), 9).unwrap().is_none());
    }

    #[test]
    fn a_file_is_hashed_even_if_it_is_too_large_for_a_job() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("x"), "abc").unwrap();
        // From FIPS 180-2.
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        for (bytes_max, bytes) in [(3, Some(&b"abc"[..])), (2, None)] {
            let file = read(dir.path(), OsStr::new("x"), bytes_max).unwrap().unwrap();
            assert_eq!((file.bytes.as_deref(), file.sha256.as_deref()), (bytes, Some(sha256)));
        }
    }
}
