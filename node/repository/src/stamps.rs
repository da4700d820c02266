//! Detects changes to the files of a version.
//!
//! A file's *stamp* is its timestamps, size and inode. That costs one system call per file, where a hash would read
//! gigabytes. The only change that goes undetected is a rewrite with the same size within one clock tick.

use std::{
    collections::BTreeMap,
    fs::{self, Metadata},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use lineside_wire::time::since_epoch;

use crate::{digest::Sha256, layout::is_module_directory};

/// The maximum number of files of a version that are stamped, and the depth limit below its directory. Models with
/// external data have a few hundred files.
const FILES_MAX: usize = 4096;
const DEPTH_MAX: usize = 4;

/// The stamps of a version's files at one moment. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stamps(Arc<BTreeMap<PathBuf, Stamp>>);

/// The size, inode and timestamps of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    modified_ns: u128,
    bytes: u64,
    inode: u64,
    /// The ctime, which no program can set. `cp -p` and `rsync --inplace` preserve all the other fields.
    changed: (i64, i64),
}

impl Stamps {
    /// Stamps the files that a model's versions share: settings, labels, a tokenizer and its modules.
    pub(super) fn beside_directories(root: &Path, name: &Path) -> Self {
        let mut stamps = BTreeMap::new();
        add_directory(&mut stamps, root, &root.join(name), 0, &|_| true);
        for entry in fs::read_dir(root.join(name)).into_iter().flatten().flatten() {
            let is_inside = || metadata_within(root, &entry.path()).is_some_and(|metadata| metadata.is_dir());
            if entry.file_name().to_str().is_some_and(is_module_directory) && is_inside() {
                add_directory(&mut stamps, root, &entry.path(), 0, &|_| true);
            }
        }
        Self(Arc::new(stamps))
    }

    /// Returns these stamps plus those of `files`, which are relative to `root`.
    pub(super) fn with_files<'a>(&self, root: &Path, files: impl Iterator<Item = &'a Path>) -> Self {
        let mut stamps = BTreeMap::clone(&self.0);
        for path in files.map(|file| root.join(file)) {
            if let Some(metadata) = metadata_within(root, &path).filter(|metadata| !metadata.is_dir()) {
                stamps.insert(path, Stamp::of(&metadata));
            }
        }
        Self(Arc::new(stamps))
    }

    /// Returns these stamps plus those of the `wanted` files below `relative_path`, if that is a directory.
    pub(super) fn with_directory(
        &self,
        root: &Path,
        relative_path: &Path,
        wanted: &dyn Fn(&Path) -> bool,
    ) -> Self {
        let mut stamps = BTreeMap::clone(&self.0);
        let directory = root.join(relative_path);
        let wanted = |path: &Path| path.strip_prefix(&directory).is_ok_and(wanted);
        add_directory(&mut stamps, root, &directory, DEPTH_MAX, &wanted);
        Self(Arc::new(stamps))
    }

    /// Returns these stamps without that of `file`.
    pub(super) fn without(&self, file: &Path) -> Self {
        let mut stamps = BTreeMap::clone(&self.0);
        stamps.remove(file);
        Self(Arc::new(stamps))
    }

    /// Returns the paths of the stamped files.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.keys().map(PathBuf::as_path)
    }

    /// Hashes the files' paths, modification times and sizes, so that they can be compared after a restart.
    pub fn digest(&self) -> String {
        let mut hash = Sha256::default();
        for (path, Stamp { modified_ns, bytes, .. }) in self.0.iter() {
            hash.update(path.as_os_str().as_encoded_bytes());
            hash.update(&modified_ns.to_le_bytes());
            hash.update(&bytes.to_le_bytes());
        }
        hash.finish()
    }

    /// Whether no file has changed since it was stamped. Reads the disk.
    pub fn are_current(&self) -> bool {
        self.0.iter().all(|(path, stamp)| {
            // A link that leads out of the repository was stamped itself.
            [fs::metadata(path), fs::symlink_metadata(path)]
                .iter()
                .flatten()
                .any(|now| Stamp::of(now) == *stamp)
        })
    }

    /// The size of all files together.
    pub fn bytes(&self) -> u64 {
        self.0.values().map(|stamp| stamp.bytes).fold(0, u64::saturating_add)
    }

    /// Whether any file was modified within `time` before `now`. Timestamps in the future are ignored.
    pub fn were_written_within(&self, time: Duration, now: SystemTime) -> bool {
        let now = since_epoch(now).as_nanos();
        let ages = self.0.values().filter_map(|stamp| now.checked_sub(stamp.modified_ns));
        ages.into_iter().any(|age| age < time.as_nanos())
    }
}

/// Stamps the files of a directory, and of its subdirectories up to `depth` levels down.
fn add_directory(
    stamps: &mut BTreeMap<PathBuf, Stamp>,
    root: &Path,
    directory: &Path,
    depth: usize,
    wanted: &dyn Fn(&Path) -> bool,
) {
    // An unreadable directory has no stamps. Loading the model reports the error.
    let Ok(entries) = fs::read_dir(directory) else { return };
    for entry in entries.flatten() {
        let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
        // Copy programs write hidden files first, and rename them once they are complete.
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        // A model may have thousands of version directories, so they are skipped without a system call.
        if is_hidden || (is_directory && depth == 0) || stamps.len() >= FILES_MAX || !wanted(&entry.path()) {
            continue;
        }
        match metadata_within(root, &entry.path()) {
            Some(metadata) if !metadata.is_dir() => {
                stamps.insert(entry.path(), Stamp::of(&metadata));
            }
            Some(_) if depth > 0 => add_directory(stamps, root, &entry.path(), depth - 1, wanted),
            Some(_) | None => {}
        }
    }
}

/// Returns a file's metadata. A symlink that leads out of the repository is not followed.
fn metadata_within(root: &Path, path: &Path) -> Option<Metadata> {
    let metadata = fs::symlink_metadata(path).ok()?;
    let leads_inside = || fs::canonicalize(path).is_ok_and(|real| real.starts_with(root));
    if metadata.is_symlink() && leads_inside() { fs::metadata(path).ok() } else { Some(metadata) }
}

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        let modified = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Self {
            modified_ns: modified.unwrap_or_default().as_nanos(),
            bytes: metadata.len(),
            inode: inode(metadata),
            changed: changed(metadata),
        }
    }
}

#[cfg(unix)]
fn inode(metadata: &Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::ino(metadata)
}

#[cfg(unix)]
fn changed(metadata: &Metadata) -> (i64, i64) {
    use std::os::unix::fs::MetadataExt as _;
    (metadata.ctime(), metadata.ctime_nsec())
}

#[cfg(not(unix))]
fn changed(_metadata: &Metadata) -> (i64, i64) {
    (0, 0)
}

#[cfg(not(unix))]
fn inode(_metadata: &Metadata) -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use lineside_wire::{ModelVersion, wall_clock};

    use super::*;
    use crate::settings::{TaskSchema, TaskSection};
    use crate::{layout::VersionId, read};

    /// A task that reads `labels.txt`.
    const TASKS: TaskSchema =
        &[TaskSection { name: "predict", check: |_| Ok(vec!["labels.txt".to_owned()]) }];

    struct TestRepository(tempfile::TempDir);

    impl TestRepository {
        fn put(&self, path: &str, text: &str) {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        fn of(&self, name: &str, version: u64) -> Stamps {
            let mut scan = read(self.0.path(), &BTreeSet::new(), TASKS).unwrap();
            let id = VersionId { name: name.parse().unwrap(), version: ModelVersion(version) };
            scan.look_at(&id.name, [id.version]);
            scan.stamps(&id).unwrap().clone()
        }
    }

    #[test]
    fn recent_write_is_detected_by_its_time() {
        let repository = TestRepository(tempfile::tempdir().unwrap());
        repository.put("weld/1/model.onnx", "x");
        let stamps = repository.of("weld", 1);
        let now = wall_clock();
        let second = Duration::from_secs(1);
        assert!(stamps.were_written_within(600 * second, now));
        assert!(!stamps.were_written_within(second, now + 600 * second));
        assert!(!stamps.were_written_within(second, now - 600 * second), "a clock that was set back");
    }

    #[test]
    fn version_stamps_cover_its_directory_and_the_shared_files() {
        let repository = TestRepository(tempfile::tempdir().unwrap());
        repository.put("weld/1/model.onnx", "x");
        repository.put("weld/2/model.onnx", "x");
        let first = repository.of("weld", 1);
        assert_eq!(first, repository.of("weld", 1));
        for (path, text) in [
            ("weld/1/model.onnx", "longer"),
            ("weld/1/data/weights.bin", "w"),
            ("weld/model.toml", "# new"),
            ("weld/labels.txt", "good"),
        ] {
            let before = (repository.of("weld", 1), repository.of("weld", 2));
            repository.put(path, text);
            assert_ne!(repository.of("weld", 1), before.0, "{path}");
            assert_eq!(repository.of("weld", 2) == before.1, path.starts_with("weld/1/"), "{path}");
        }
        let before = repository.of("weld", 1);
        repository.put("weld/1/.model.onnx.part", "half");
        repository.put("press.onnx", "x");
        assert_eq!(repository.of("weld", 1), before, "of no concern to it");
    }

    #[test]
    fn single_file_stamps_cover_its_companions_and_referenced_files() {
        let repository = TestRepository(tempfile::tempdir().unwrap());
        repository.put("press.onnx", "x");
        repository.put("press2.onnx", "x");
        repository.put("README.md", "x");
        repository.put("press.toml", "[predict]\nsize = [8, 8]\nlabels_file = \"labels.txt\"\n");
        let before = repository.of("press", 1);
        repository.put("press2.onnx", "other");
        repository.put("README.md", "other");
        assert_eq!(repository.of("press", 1), before);
        for path in ["labels.txt", "press.onnx.data", "press.toml"] {
            let before = repository.of("press", 1);
            repository.put(path, "new");
            assert_ne!(repository.of("press", 1), before, "{path}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn no_link_out_of_the_repository_is_followed() {
        let repository = TestRepository(tempfile::tempdir().unwrap());
        let outside = tempfile::tempdir().unwrap();
        repository.put("weld/1/model.onnx", "x");
        fs::write(outside.path().join("secret"), "x").unwrap();
        let at = repository.0.path().join("weld/1");
        std::os::unix::fs::symlink(outside.path().join("secret"), at.join("file")).unwrap();
        std::os::unix::fs::symlink(outside.path(), at.join("directory")).unwrap();
        let before = repository.of("weld", 1);
        assert_eq!(before.0.len(), 3, "the model and the two links themselves");
        fs::write(outside.path().join("secret"), "longer").unwrap();
        assert_eq!(repository.of("weld", 1), before);
    }
}
