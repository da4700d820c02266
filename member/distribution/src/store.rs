//! Copies on the disk. Every call blocks.
//!
//! ```text
//! copies/weld.2.ab12cd34ef56/            a copy: a repository that holds this version and no other
//!     .copy.json                         what it is, and its manifest
//!     weld/2/model.onnx
//!     weld/model.toml
//! copies/weld.3.0123456789ab.part/       one that is being fetched; it gets its name when every piece is here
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

use crate::manifest::{Manifest, OF_VERSION, hash_of};

/// What a copy is, in its directory.
const LABEL_FILE: &str = ".copy.json";

/// Longest label that is read: the hashes of all pieces that a version can have.
const LABEL_BYTES_MAX: u64 = 8 << 20;

/// What the name of an unfinished copy ends in.
const PART: &str = ".part";

/// What a copy is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CopyLabel {
    /// As members tell of it.
    pub copy: ModelCopy,
    /// Its files.
    pub manifest: ModelManifest,
}

/// Why a copy cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// There is no room for it.
    #[error("it has {} MiB, and {} MiB are free for replicas", needed >> 20, free >> 20)]
    Full {
        /// Bytes that it needs.
        needed: u64,
        /// Bytes that there are for it.
        free: u64,
    },
    /// A piece is not what it should be.
    #[error("the received data does not match the list of files")]
    WrongBytes,
    /// The disk does not do it.
    #[error("{0}")]
    Disk(#[from] io::Error),
}

/// The directory of copies.
#[derive(Clone, Debug)]
pub struct Store {
    directory: PathBuf,
}

/// A copy that is whole.
#[derive(Clone, Debug)]
pub struct StoredCopy {
    /// What it is.
    pub copy: ModelCopy,
    /// Its files.
    pub manifest: Arc<Manifest>,
    /// The repository that holds it.
    pub repository: PathBuf,
}

impl StoredCopy {
    /// Where a file of its manifest lies.
    #[must_use]
    pub fn file(&self, path: &str) -> PathBuf {
        place(&self.repository, &self.copy, path)
    }
}

/// Where a file lies in the repository of a copy.
fn place(repository: &Path, copy: &ModelCopy, path: &str) -> PathBuf {
    let model = repository.join(copy.name.as_str());
    match path.strip_prefix(OF_VERSION) {
        Some(path) => model.join(copy.version.to_string()).join(path),
        None => model.join(path),
    }
}

impl Store {
    /// A directory of a person's own, such as a repository: nothing that lies there is looked at, or deleted.
    ///
    /// # Errors
    /// It cannot be made.
    pub fn within(directory: &Path) -> io::Result<Self> {
        disk::make_private_subdirectory(directory)?;
        Ok(Self { directory: fs::canonicalize(directory)? })
    }

    /// Opens the directory of this member's copies, and lists them. What cannot be read is passed over: the next copy of the
    /// same content takes its place.
    ///
    /// # Errors
    /// It cannot be made or read.
    pub fn open(directory: &Path) -> io::Result<(Self, Vec<StoredCopy>)> {
        disk::make_private_subdirectory(directory)?;
        let directory = &fs::canonicalize(directory)?;
        let mut copies = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let is_part = path.extension().is_some_and(|ending| ending == &PART[1..]);
            if is_part || !path.is_dir() {
                continue;
            }
            match read_label(&path) {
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

    /// The directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn name(&self, copy: &ModelCopy, ending: &str) -> PathBuf {
        self.directory.join(format!("{}.{}.{}{ending}", copy.name, copy.version, copy.manifest.short()))
    }

    /// Begins a copy, or goes on with one that was begun before.
    ///
    /// # Errors
    /// There is no room, or the disk does not do it.
    pub fn begin(&self, copy: &ModelCopy, manifest: Manifest) -> Result<PartialCopy, StoreError> {
        let directory = self.name(copy, PART);
        let is_new = !directory.is_dir();
        let partial = PartialCopy {
            is_new,
            copy: copy.clone(),
            manifest: Arc::new(manifest),
            finished: self.name(copy, ""),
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

    /// Bytes that copies may still take.
    ///
    /// # Errors
    /// The system does not tell.
    pub fn free_bytes(&self) -> io::Result<u64> {
        Ok(disk::Space::of(&self.directory)?.available())
    }

    /// Deletes a copy. Under another name first: a half is never taken for a whole one.
    ///
    /// # Errors
    /// It cannot be deleted.
    pub fn discard(&self, copy: &ModelCopy) -> io::Result<()> {
        let part = self.name(copy, PART);
        drop(fs::remove_dir_all(&part));
        match fs::rename(self.name(copy, ""), &part) {
            Ok(()) => fs::remove_dir_all(&part),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes what was begun and is no longer wanted.
    pub fn clear_up(&self, wanted: &[&ModelCopy]) {
        let wanted: Vec<_> = wanted.iter().map(|copy| self.name(copy, PART)).collect();
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_part = |path: &PathBuf| path.extension().is_some_and(|ending| ending == &PART[1..]);
        for path in entries.filter(|path| is_part(path) && !wanted.contains(path)) {
            drop(fs::remove_dir_all(path));
        }
    }
}

fn read_label(directory: &Path) -> io::Result<(ModelCopy, Manifest)> {
    let bytes = disk::read(&directory.join(LABEL_FILE), LABEL_BYTES_MAX)?;
    let bytes = bytes.ok_or_else(|| io::Error::other("its metadata file is missing"))?;
    let CopyLabel { copy, manifest } = serde_json::from_slice(&bytes).map_err(io::Error::other)?;
    let manifest = Manifest::received(manifest, copy.manifest).map_err(io::Error::other)?;
    for file in &manifest.document().files {
        let length = fs::metadata(place(directory, &copy, &file.path))?.len();
        if length != file.bytes {
            return Err(io::Error::other(format!("{} has an unexpected length", file.path)));
        }
    }
    Ok((copy, manifest))
}

/// A copy of which pieces are missing. Its pieces can be written and read from several threads.
#[derive(Clone, Debug)]
pub struct PartialCopy {
    /// Whether nothing of it was here before.
    is_new: bool,
    /// What it will be.
    pub copy: ModelCopy,
    /// Its files.
    pub manifest: Arc<Manifest>,
    directory: PathBuf,
    finished: PathBuf,
}

impl PartialCopy {
    fn make_files(&self) -> io::Result<()> {
        disk::make_private_subdirectory(&self.directory)?;
        for file in &self.manifest.document().files {
            let path = place(&self.directory, &self.copy, &file.path);
            let above = path.parent().unwrap_or(&self.directory);
            if !above.is_dir() {
                fs::create_dir_all(above)?;
            }
            let open =
                OpenOptions::new().write(true).create(true).truncate(false).mode(SECRET_MODE).open(&path)?;
            if open.metadata()?.len() == file.bytes {
                continue;
            }
            open.set_len(0)?;
            // Taken now, so that the disk is full before the first byte has come, and not after the last but one.
            if file.bytes > 0 && fallocate(&open, FallocateFlags::empty(), 0, file.bytes).is_err() {
                open.set_len(file.bytes)?;
            }
        }
        Ok(())
    }

    /// The repository that holds it until it is finished.
    #[must_use]
    pub fn repository(&self) -> &Path {
        &self.directory
    }

    /// Which pieces are here. Reads what came before a break.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn here(&self) -> io::Result<Vec<bool>> {
        (0..self.manifest.pieces()).map(|number| Ok(!self.is_new && self.has(number)?)).collect()
    }

    /// Whether a piece is here, and right.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn has(&self, number: u32) -> io::Result<bool> {
        let wanted = self.manifest.piece(number).map(|piece| piece.hash);
        Ok(wanted == Some(hash_of(&self.read(number)?)))
    }

    /// Reads a piece as it is.
    ///
    /// # Errors
    /// It cannot be read, or there is none with this number.
    pub fn read(&self, number: u32) -> io::Result<Vec<u8>> {
        read_piece(&self.manifest, number, |path| place(&self.directory, &self.copy, path))
    }

    /// Writes a piece, if it is the right one.
    ///
    /// # Errors
    /// It is not, or the disk does not take it.
    pub fn write(&self, number: u32, bytes: &[u8]) -> Result<(), StoreError> {
        let piece = self.manifest.piece(number).ok_or(StoreError::WrongBytes)?;
        if !piece.matches(bytes) {
            return Err(StoreError::WrongBytes);
        }
        let path = place(&self.directory, &self.copy, piece.path);
        let file = OpenOptions::new().write(true).open(path)?;
        file.write_all_at(bytes, piece.offset)?;
        // All of it at once, at the end, would keep the disk busy for long, and with it every call that writes a byte.
        file.sync_data()?;
        Ok(())
    }

    /// Gives the copy its name: from here on it is there, also after a power cut. Every piece has to be here.
    ///
    /// # Errors
    /// The disk does not do it; the pieces stay.
    pub fn finish(&self) -> io::Result<StoredCopy> {
        let Self { copy, manifest, directory, finished, .. } = self;
        for file in &manifest.document().files {
            File::open(place(directory, copy, &file.path))?.sync_all()?;
        }
        let copy = ModelCopy { partial: false, ..copy.clone() };
        let label = CopyLabel { copy: copy.clone(), manifest: manifest.document().clone() };
        let label = serde_json::to_vec(&label).map_err(io::Error::other)?;
        disk::write_whole(&directory.join(LABEL_FILE), &label, SECRET_MODE)?;
        // An older copy of the same content that was damaged.
        drop(fs::remove_dir_all(finished));
        disk::rename(directory, finished)?;
        Ok(StoredCopy { copy, manifest: Arc::clone(manifest), repository: finished.clone() })
    }

    /// Deletes what there is of it.
    pub fn abandon(&self) {
        drop(fs::remove_dir_all(&self.directory));
    }
}

/// Reads a piece of files that lie wherever `place` says.
///
/// # Errors
/// It cannot be read, or there is none with this number.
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

    struct Home {
        _directory: tempfile::TempDir,
        files: BTreeMap<String, PathBuf>,
        manifest: Manifest,
        copies: PathBuf,
    }

    impl Home {
        /// A model with weights of three pieces beside it.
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
    fn a_copy_is_there_when_it_is_whole_and_not_before() {
        let home = Home::new();
        let (store, copies) = Store::open(&home.copies).unwrap();
        assert!(copies.is_empty());
        let partial = store.begin(&home.copy(), home.manifest.clone()).unwrap();
        for number in [0, 2] {
            partial.write(number, &home.piece(number)).unwrap();
        }
        assert!(matches!(partial.write(1, &home.piece(2)), Err(StoreError::WrongBytes)));
        assert!(Store::open(&home.copies).unwrap().1.is_empty());

        // After a break, what came before is still good.
        let partial = store.begin(&home.copy(), home.manifest.clone()).unwrap();
        assert_eq!(partial.here().unwrap(), [true, false, true, false]);
        for number in [1, 3] {
            partial.write(number, &home.piece(number)).unwrap();
        }
        let stored = partial.finish().unwrap();
        assert_eq!(fs::read(stored.repository.join("weld/2/model.onnx")).unwrap(), b"a model");
        assert!(stored.repository.join("weld/model.toml").is_file());
        let copies = Store::open(&home.copies).unwrap().1;
        assert_eq!((copies.len(), copies[0].manifest.hash()), (1, home.manifest.hash()));
        store.discard(&home.copy()).unwrap();
        assert_eq!(fs::read_dir(&home.copies).unwrap().count(), 0);
    }

    #[test]
    fn what_a_person_has_beside_a_copy_stays() {
        let home = Home::new();
        let letters = home.copies.join("letters");
        fs::create_dir_all(&letters).unwrap();
        fs::write(letters.join("one"), "dear").unwrap();
        let store = Store::within(&home.copies).unwrap();
        let partial = store.begin(&home.copy(), home.manifest.clone()).unwrap();
        (0..home.manifest.pieces()).for_each(|number| partial.write(number, &home.piece(number)).unwrap());
        partial.finish().unwrap();
        assert_eq!(Store::open(&home.copies).unwrap().1.len(), 1);
        assert_eq!(fs::read(letters.join("one")).unwrap(), b"dear");
    }

    #[test]
    fn a_damaged_copy_is_no_copy() {
        let home = Home::new();
        let (store, _) = Store::open(&home.copies).unwrap();
        let partial = store.begin(&home.copy(), home.manifest.clone()).unwrap();
        (0..home.manifest.pieces()).for_each(|number| partial.write(number, &home.piece(number)).unwrap());
        let stored = partial.finish().unwrap();
        fs::write(stored.file("version/w.bin"), "short").unwrap();
        assert!(Store::open(&home.copies).unwrap().1.is_empty());
    }
}
