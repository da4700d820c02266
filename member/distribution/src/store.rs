//! Stores replicas on disk. Every call blocks.
//!
//! ```text
//! copies/weld.2.ab12cd34ef56/            a replica: a repository that holds only this version
//!     .copy.json                         its metadata and manifest
//!     weld/2/model.onnx
//!     weld/model.toml
//! copies/weld.3.0123456789ab.part/       a partial replica, which is renamed once it has every piece
//! ```

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::{ModelCopy, ModelManifest};
use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

use crate::manifest::{Manifest, VERSION_PREFIX, hash_of};

/// The metadata file in a replica's directory.
const METADATA_FILE: &str = ".copy.json";

/// The largest metadata file that is read. It fits the piece hashes of the largest possible version.
const METADATA_BYTES_MAX: u64 = 8 << 20;

/// The suffix of a partial replica's directory.
const PARTIAL_SUFFIX: &str = ".part";

/// The contents of a replica's metadata file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ReplicaMetadata {
    /// The replica, as members announce it.
    pub copy: ModelCopy,
    /// The replica's files.
    pub manifest: ModelManifest,
}

/// Why a replica cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk has too little free space.
    #[error("it has {} MiB, and {} MiB are free for replicas", needed >> 20, free >> 20)]
    Full {
        /// The replica's size, in bytes.
        needed: u64,
        /// The bytes that are available for replicas.
        free: u64,
    },
    /// A piece does not match the manifest.
    #[error("the received data does not match the list of files")]
    WrongBytes,
    /// A disk operation failed.
    #[error("{0}")]
    Disk(#[from] io::Error),
}

/// The directory of replicas.
#[derive(Clone, Debug)]
pub struct Store {
    directory: PathBuf,
}

/// A complete replica.
#[derive(Clone, Debug)]
pub struct StoredCopy {
    /// The replica's description.
    pub copy: ModelCopy,
    /// The replica's files.
    pub manifest: Arc<Manifest>,
    /// The repository that holds the replica.
    pub repository: PathBuf,
}

impl StoredCopy {
    /// Returns the location of one of the manifest's files.
    #[must_use]
    pub fn file(&self, path: &str) -> PathBuf {
        file_path(&self.repository, &self.copy, path)
    }
}

/// Returns the location of a file in a replica's repository.
fn file_path(repository: &Path, copy: &ModelCopy, path: &str) -> PathBuf {
    let model = repository.join(copy.name.as_str());
    match path.strip_prefix(VERSION_PREFIX) {
        Some(path) => model.join(copy.version.to_string()).join(path),
        None => model.join(path),
    }
}

impl Store {
    /// Opens a user's directory, such as a repository, without reading or deleting its contents.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn within(directory: &Path) -> io::Result<Self> {
        disk::make_private_subdirectory(directory)?;
        Ok(Self { directory: fs::canonicalize(directory)? })
    }

    /// Opens the directory of this member's replicas, and lists them. An unreadable replica is skipped, and the next
    /// fetch of the same content replaces it.
    ///
    /// # Errors
    /// The directory cannot be created or read.
    pub fn open(directory: &Path) -> io::Result<(Self, Vec<StoredCopy>)> {
        disk::make_private_subdirectory(directory)?;
        let directory = &fs::canonicalize(directory)?;
        let mut copies = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let is_part = path.extension().is_some_and(|suffix| suffix == &PARTIAL_SUFFIX[1..]);
            if is_part || !path.is_dir() {
                continue;
            }
            match read_metadata(&path) {
                Ok((copy, manifest)) => {
                    copies.push(StoredCopy { copy, manifest: Arc::new(manifest), repository: path });
                }
                Err(error) => {
                    tracing::warn!(copy = %path.display(), %error, "a replica of a model cannot be read: it \
                        is fetched again");
                }
            }
        }
        Ok((Self { directory: directory.to_owned() }, copies))
    }

    /// Returns the store's directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn replica_path(&self, copy: &ModelCopy, suffix: &str) -> PathBuf {
        self.directory.join(format!("{}.{}.{}{suffix}", copy.name, copy.version, copy.manifest.short()))
    }

    /// Creates a partial replica, or resumes an existing one.
    ///
    /// # Errors
    /// The disk has too little free space, or a disk operation fails.
    pub fn begin(&self, copy: &ModelCopy, manifest: Manifest) -> Result<PartialCopy, StoreError> {
        let directory = self.replica_path(copy, PARTIAL_SUFFIX);
        let is_new = !directory.is_dir();
        let partial = PartialCopy {
            is_new,
            copy: copy.clone(),
            manifest: Arc::new(manifest),
            final_directory: self.replica_path(copy, ""),
            directory,
        };
        if is_new {
            let needed = partial.manifest.bytes();
            let free = self.free_bytes()?;
            if free < needed {
                return Err(StoreError::Full { needed, free });
            }
        }
        partial.make_files().inspect_err(|_| partial.abandon())?;
        Ok(partial)
    }

    /// Returns the bytes that are available for replicas.
    ///
    /// # Errors
    /// The free space cannot be queried.
    pub fn free_bytes(&self) -> io::Result<u64> {
        Ok(disk::Space::of(&self.directory)?.available())
    }

    /// Deletes a replica. It is renamed first, so that a half-deleted replica is never mistaken for a complete one.
    ///
    /// # Errors
    /// The replica cannot be renamed or deleted.
    pub fn discard(&self, copy: &ModelCopy) -> io::Result<()> {
        let part = self.replica_path(copy, PARTIAL_SUFFIX);
        drop(fs::remove_dir_all(&part));
        match fs::rename(self.replica_path(copy, ""), &part) {
            Ok(()) => fs::remove_dir_all(&part),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes the partial replicas that are not in `wanted`.
    pub fn clear_up(&self, wanted: &[&ModelCopy]) {
        let wanted: Vec<_> = wanted.iter().map(|copy| self.replica_path(copy, PARTIAL_SUFFIX)).collect();
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_part = |path: &PathBuf| path.extension().is_some_and(|suffix| suffix == &PARTIAL_SUFFIX[1..]);
        for path in entries.filter(|path| is_part(path) && !wanted.contains(path)) {
            drop(fs::remove_dir_all(path));
        }
    }
}

fn read_metadata(directory: &Path) -> io::Result<(ModelCopy, Manifest)> {
    let bytes = disk::read(&directory.join(METADATA_FILE), METADATA_BYTES_MAX)?;
    let bytes = bytes.ok_or_else(|| io::Error::other("its metadata file is missing"))?;
    let ReplicaMetadata { copy, manifest } = serde_json::from_slice(&bytes).map_err(io::Error::other)?;
    let manifest = Manifest::received(manifest, copy.manifest).map_err(io::Error::other)?;
    for file in &manifest.document().files {
        let length = fs::metadata(file_path(directory, &copy, &file.path))?.len();
        if length != file.bytes {
            return Err(io::Error::other(format!("{} has an unexpected length", file.path)));
        }
    }
    Ok((copy, manifest))
}

/// A replica that still lacks pieces. Several threads can write and read its pieces.
#[derive(Clone, Debug)]
pub struct PartialCopy {
    /// Whether the directory was newly created, and so has no pieces from an earlier fetch.
    is_new: bool,
    /// The replica's description.
    pub copy: ModelCopy,
    /// The replica's files.
    pub manifest: Arc<Manifest>,
    directory: PathBuf,
    final_directory: PathBuf,
}

impl PartialCopy {
    fn make_files(&self) -> io::Result<()> {
        disk::make_private_subdirectory(&self.directory)?;
        for file in &self.manifest.document().files {
            let path = file_path(&self.directory, &self.copy, &file.path);
            let parent = path.parent().unwrap_or(&self.directory);
            if !parent.is_dir() {
                fs::create_dir_all(parent)?;
            }
            let open =
                OpenOptions::new().write(true).create(true).truncate(false).mode(SECRET_MODE).open(&path)?;
            if open.metadata()?.len() == file.bytes {
                continue;
            }
            open.set_len(0)?;
            // Preallocate, so that a full disk fails the fetch at its start, and not near its end.
            if file.bytes > 0 && fallocate(&open, FallocateFlags::empty(), 0, file.bytes).is_err() {
                open.set_len(file.bytes)?;
            }
        }
        Ok(())
    }

    /// Returns the repository that holds the replica until it is finished.
    #[must_use]
    pub fn repository(&self) -> &Path {
        &self.directory
    }

    /// Returns which pieces are stored, by verifying the data of an interrupted fetch.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn here(&self) -> io::Result<Vec<bool>> {
        (0..self.manifest.pieces()).map(|number| Ok(!self.is_new && self.has(number)?)).collect()
    }

    /// Whether a piece is stored and matches its hash.
    ///
    /// # Errors
    /// The piece cannot be read.
    pub fn has(&self, number: u32) -> io::Result<bool> {
        let wanted = self.manifest.piece(number).map(|piece| piece.hash);
        Ok(wanted == Some(hash_of(&self.read(number)?)))
    }

    /// Reads a piece without verifying it.
    ///
    /// # Errors
    /// The piece cannot be read, or does not exist.
    pub fn read(&self, number: u32) -> io::Result<Vec<u8>> {
        read_piece(&self.manifest, number, |path| file_path(&self.directory, &self.copy, path))
    }

    /// Verifies a piece and writes it.
    ///
    /// # Errors
    /// The piece does not match the manifest, or the write fails.
    pub fn write(&self, number: u32, bytes: &[u8]) -> Result<(), StoreError> {
        let piece = self.manifest.piece(number).ok_or(StoreError::WrongBytes)?;
        if !piece.matches(bytes) {
            return Err(StoreError::WrongBytes);
        }
        let path = file_path(&self.directory, &self.copy, piece.path);
        let file = OpenOptions::new().write(true).open(path)?;
        file.write_all_at(bytes, piece.offset)?;
        // Sync each piece. One large sync at the end would block the disk for long, and with it every call that writes.
        file.sync_data()?;
        Ok(())
    }

    /// Renames the replica to its final name, durably across a power cut. Every piece must be stored.
    ///
    /// # Errors
    /// A disk operation fails. The pieces are kept.
    pub fn finish(&self) -> io::Result<StoredCopy> {
        let Self { copy, manifest, directory, final_directory, .. } = self;
        disk::sync_tree(directory)?;
        let copy = ModelCopy { partial: false, ..copy.clone() };
        let metadata = ReplicaMetadata { copy: copy.clone(), manifest: manifest.document().clone() };
        let metadata = serde_json::to_vec(&metadata).map_err(io::Error::other)?;
        disk::write_whole(&directory.join(METADATA_FILE), &metadata, SECRET_MODE)?;
        // Remove any older, damaged replica of the same content.
        drop(fs::remove_dir_all(final_directory));
        disk::rename(directory, final_directory)?;
        Ok(StoredCopy { copy, manifest: Arc::clone(manifest), repository: final_directory.clone() })
    }

    /// Deletes the partial replica.
    pub fn abandon(&self) {
        drop(fs::remove_dir_all(&self.directory));
    }
}

/// Reads a piece. `place` maps a path in the manifest to the file's location.
///
/// # Errors
/// The piece cannot be read, or does not exist.
pub fn read_piece(
    manifest: &Manifest,
    number: u32,
    place: impl FnOnce(&str) -> PathBuf,
) -> io::Result<Vec<u8>> {
    let piece = manifest.piece(number).ok_or(io::ErrorKind::InvalidInput)?;
    let mut bytes = vec![0; piece.bytes];
    File::open(place(piece.path))?.read_exact_at(&mut bytes, piece.offset)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use lineside_wire::PIECE_BYTES;

    use super::*;
    use crate::plan::tests::copy;

    struct Fixture {
        _directory: tempfile::TempDir,
        files: BTreeMap<String, PathBuf>,
        manifest: Manifest,
        copies: PathBuf,
    }

    impl Fixture {
        /// Creates a model with three pieces of external weights.
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let source = directory.path().join("source");
            fs::create_dir(&source).unwrap();
            let weights: Vec<u8> = (0..2 * PIECE_BYTES + 77).map(|n| (n / 1000) as u8).collect();
            let mut files = BTreeMap::new();
            for (path, bytes) in
                [("version/model.onnx", &b"a model"[..]), ("version/w.bin", &weights), ("model.toml", b"")]
            {
                let place = source.join(path.replace('/', "-"));
                fs::write(&place, bytes).unwrap();
                files.insert(path.to_owned(), place);
            }
            let manifest = Manifest::of_files(&files).unwrap();
            Self { files, manifest, copies: directory.path().join("copies"), _directory: directory }
        }

        fn copy(&self) -> ModelCopy {
            ModelCopy { manifest: self.manifest.hash(), ..copy("weld", 2, "", "press", 1) }
        }

        fn piece(&self, number: u32) -> Vec<u8> {
            read_piece(&self.manifest, number, |path| self.files[path].clone()).unwrap()
        }
    }

    #[test]
    fn replica_is_listed_only_when_complete() {
        let fixture = Fixture::new();
        let (store, copies) = Store::open(&fixture.copies).unwrap();
        assert!(copies.is_empty());
        let partial = store.begin(&fixture.copy(), fixture.manifest.clone()).unwrap();
        for number in [0, 2] {
            partial.write(number, &fixture.piece(number)).unwrap();
        }
        assert!(matches!(partial.write(1, &fixture.piece(2)), Err(StoreError::WrongBytes)));
        assert!(Store::open(&fixture.copies).unwrap().1.is_empty());

        // The pieces from before an interruption are reused.
        let partial = store.begin(&fixture.copy(), fixture.manifest.clone()).unwrap();
        assert_eq!(partial.here().unwrap(), [true, false, true, false]);
        for number in [1, 3] {
            partial.write(number, &fixture.piece(number)).unwrap();
        }
        let stored = partial.finish().unwrap();
        assert_eq!(fs::read(stored.repository.join("weld/2/model.onnx")).unwrap(), b"a model");
        assert!(stored.repository.join("weld/model.toml").is_file());
        let copies = Store::open(&fixture.copies).unwrap().1;
        assert_eq!((copies.len(), copies[0].manifest.hash()), (1, fixture.manifest.hash()));
        store.discard(&fixture.copy()).unwrap();
        assert_eq!(fs::read_dir(&fixture.copies).unwrap().count(), 0);
    }

    #[test]
    fn unrelated_files_in_the_store_are_kept() {
        let fixture = Fixture::new();
        let letters = fixture.copies.join("letters");
        fs::create_dir_all(&letters).unwrap();
        fs::write(letters.join("one"), "dear").unwrap();
        let store = Store::within(&fixture.copies).unwrap();
        let partial = store.begin(&fixture.copy(), fixture.manifest.clone()).unwrap();
        (0..fixture.manifest.pieces())
            .for_each(|number| partial.write(number, &fixture.piece(number)).unwrap());
        partial.finish().unwrap();
        assert_eq!(Store::open(&fixture.copies).unwrap().1.len(), 1);
        assert_eq!(fs::read(letters.join("one")).unwrap(), b"dear");
    }

    #[test]
    fn damaged_replica_is_not_listed() {
        let fixture = Fixture::new();
        let (store, _) = Store::open(&fixture.copies).unwrap();
        let partial = store.begin(&fixture.copy(), fixture.manifest.clone()).unwrap();
        (0..fixture.manifest.pieces())
            .for_each(|number| partial.write(number, &fixture.piece(number)).unwrap());
        let stored = partial.finish().unwrap();
        fs::write(stored.file("version/w.bin"), "short").unwrap();
        assert!(Store::open(&fixture.copies).unwrap().1.is_empty());
    }
}
