//! Snapshots: private copies of the files that a version's sessions open.
//!
//! ONNX Runtime maps external weights, so rewriting them changes a live session, and truncating them raises SIGBUS. And a
//! session that is opened later, as after a crash, must get the same graph as the first.

use std::{
    env,
    fs::{self, File, Permissions},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use lineside_disk::Space;
use lineside_node_repository::LoadError;
use parking_lot::Mutex;
use rustix::{
    fs::{FsWord, Mode, OFlags, ioctl_ficlone, open, statfs},
    process::geteuid,
};
use tempfile::TempDir;

use crate::memory::{available_bytes, total_bytes};

const PREFIX: &str = "lineside-snapshot-";

/// Locked while its directory is in use, since several processes may share a location.
const LOCK: &str = "lock";

/// The parent of the snapshots. It is created once the lock is held.
const FILES: &str = "files";

const TMPFS_MAGIC: FsWord = 0x0102_1994;

/// This process's directory in each location.
static OPEN: Mutex<Vec<(PathBuf, Weak<LockedDirectory>)>> = Mutex::new(Vec::new());

/// Copies of some files of a repository, under their relative paths. They are deleted on drop, which leaves mappings valid.
#[derive(Debug)]
pub struct Snapshot {
    directory: TempDir,
    is_in_memory: bool,
    _parent: Arc<LockedDirectory>,
}

impl Snapshot {
    /// Copies `files`, which are below `repository`, to the first location with enough space: the model cache, the
    /// temporary directory or memory. The caller must check that they did not change meanwhile.
    ///
    /// # Errors
    /// Returns why each location failed.
    pub fn create(repository: &Path, files: &[PathBuf], cache: Option<&Path>) -> Result<Self, LoadError> {
        let mut failures = Vec::new();
        for location in locations(cache) {
            match Self::create_in(&location, repository, files) {
                Ok(snapshot) => return Ok(snapshot),
                Err(error) => failures.push(format!("{}: {error}", location.display())),
            }
        }
        Err(LoadError::Files(failures.join("; ")))
    }

    /// Creates an empty directory in the temporary one, for an optimised model. It is cleaned up as any snapshot is.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn empty() -> io::Result<Self> {
        Self::create_in(&env::temp_dir(), Path::new(""), &[])
    }

    /// Returns the directory that corresponds to the repository's root.
    pub fn root(&self) -> &Path {
        self.directory.path()
    }

    pub const fn is_in_memory(&self) -> bool {
        self.is_in_memory
    }

    fn create_in(location: &Path, repository: &Path, files: &[PathBuf]) -> io::Result<Self> {
        let parent = LockedDirectory::shared(location)?;
        let directory = TempDir::with_prefix_in("", parent.directory.path().join(FILES))?;
        let is_in_memory = statfs(location)?.f_type == TMPFS_MAGIC;
        let snapshot = Self { directory, is_in_memory, _parent: parent };
        for file in files {
            let relative = file.strip_prefix(repository).map_err(io::Error::other)?;
            snapshot.copy(file, &snapshot.root().join(relative))?;
        }
        Ok(snapshot)
    }

    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        // A pipe that took the file's place must not block the loader.
        let from = File::from(open(from, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?);
        to.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut to = File::create(to)?;
        if ioctl_ficlone(&to, &from).is_ok() {
            return Ok(());
        }
        let bytes = from.metadata()?.len();
        if self.free_bytes()? < bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        io::copy(&mut from.take(bytes), &mut to).map(drop)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let space @ Space { size, free, .. } = Space::of(self.directory.path())?;
        if !self.is_in_memory {
            return Ok(space.available());
        }
        // Runs may take half of the memory, and the load that follows takes several times the weights.
        let budget = (total_bytes().unwrap_or(0) / 4).saturating_sub(size.saturating_sub(free));
        Ok(free.min(budget).min(available_bytes().unwrap_or(0) / 4))
    }
}

/// This process's directory in a location. Its snapshots share it, since a lock for each would exhaust file descriptors.
#[derive(Debug)]
struct LockedDirectory {
    _locks: [File; 2],
    directory: TempDir,
}

impl LockedDirectory {
    fn shared(location: &Path) -> io::Result<Arc<Self>> {
        let mut open = OPEN.lock();
        // A user may have emptied the cache.
        open.retain(|(_, known)| known.upgrade().is_some_and(|known| known.directory.path().exists()));
        if let Some(known) = open.iter().find_map(|(at, known)| known.upgrade().filter(|_| at == location)) {
            return Ok(known);
        }
        remove_stale(location);
        fs::create_dir_all(location)?;
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(location)?;
        // Lock both: NFS shares only file locks, and systemd-tmpfiles skips everything below a locked directory.
        let locks = [File::create(directory.path().join(LOCK))?, File::open(directory.path())?];
        locks.iter().try_for_each(File::lock)?;
        fs::create_dir(directory.path().join(FILES))?;
        let created = Arc::new(Self { _locks: locks, directory });
        open.push((location.to_owned(), Arc::downgrade(&created)));
        Ok(created)
    }
}

/// Deletes all snapshots of this process, which is about to exit without running destructors.
pub fn remove_own_snapshots() {
    // A load that holds the lock may hang on its disk, and must not delay the exit.
    let Some(open) = OPEN.try_lock() else { return };
    for known in open.iter().filter_map(|(_, known)| known.upgrade()) {
        drop(fs::remove_dir_all(known.directory.path()));
    }
}

/// Deletes the snapshots that crashed processes of this user left in the model cache, the temporary directory and memory.
pub fn remove_stale_snapshots(cache: Option<&Path>) {
    locations(cache).for_each(|location| remove_stale(&location));
}

fn remove_stale(location: &Path) {
    for entry in fs::read_dir(location).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_stale = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
            // If the `files` directory is missing, its creator may be about to lock it.
            && path.join(FILES).exists()
            && File::create(path.join(LOCK)).is_ok_and(|lock| lock.try_lock().is_ok());
        if is_stale {
            // The next start tries again.
            drop(fs::remove_dir_all(path));
        }
    }
}

fn locations(cache: Option<&Path>) -> impl Iterator<Item = PathBuf> {
    cache.map(|cache| cache.join("snapshots")).into_iter().chain([env::temp_dir(), "/dev/shm".into()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repository() -> (TempDir, [PathBuf; 1]) {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("weights");
        fs::write(&file, "old").unwrap();
        (home, [file])
    }

    #[test]
    fn an_unusable_cache_falls_back_to_the_next_location() {
        let (home, files) = repository();
        let snapshot = Snapshot::create(home.path(), &files, Some(&files[0])).unwrap();
        fs::write(&files[0], "new").unwrap();
        assert_eq!(fs::read(snapshot.root().join("weights")).unwrap(), b"old");
    }

    #[test]
    fn memory_holds_only_what_fits_its_budget() {
        let (home, files) = repository();
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let create = || Snapshot::create_in(memory.path(), home.path(), &files);
        assert!(create().unwrap().is_in_memory());
        File::create(&files[0]).unwrap().set_len(total_bytes().unwrap() / 4 + 1).unwrap();
        assert_eq!(create().unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read_dir(memory.path()).unwrap().count(), 0);
    }

    #[test]
    fn only_snapshots_without_a_process_are_removed() {
        let (home, files) = repository();
        let live = Snapshot::create(home.path(), &files, Some(home.path())).unwrap();
        let [stale, foreign] = ["lineside-snapshot-crashed", "notes"].map(|name| {
            let directory = home.path().join("snapshots").join(name);
            fs::create_dir_all(directory.join(FILES)).unwrap();
            directory
        });
        remove_stale_snapshots(Some(home.path()));
        assert_eq!([live.root(), &stale, &foreign].map(Path::exists), [true, false, true]);
    }
}
