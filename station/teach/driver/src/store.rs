//! Keeps the images that taught each model, so that a later version can add to them.
//!
//! ```text
//!   DATA/teaching/images/SHA256    each image once
//!   DATA/teaching/SHA256.json      the set of the model whose file has this hash
//!   DATA/teaching/work/            while a command runs
//! ```
//!
//! A set is found by the model's content, so it also fits after a rollback, a new threshold or a push under another name.

use std::{
    collections::BTreeSet,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use lineside_node::Sha256;
use lineside_teach::Example;
use serde::{Deserialize, Serialize};

use crate::{Error, Progress, learn::Framing};

/// Largest image file: the most that a request can carry.
pub const IMAGE_BYTES_MAX: u64 = 64 << 20;

/// Largest file of a set: 2,000 images with the longest paths.
const SET_BYTES_MAX: u64 = 16 << 20;

const FORMAT: u32 = 1;

/// Where a backbone is that was uploaded in the web UI. No station has such a name.
pub fn uploaded_backbone(data_dir: &Path) -> PathBuf {
    data_dir.join("commissioning/.backbone")
}

/// Images show a plant's parts.
const FILE_MODE: u32 = 0o600;

/// What taught one model.
#[derive(Debug, Serialize, Deserialize)]
pub struct TeachingSet {
    format: u32,
    pub framing: Framing,
    pub images: Vec<Example>,
}

impl TeachingSet {
    pub const fn new(framing: Framing, images: Vec<Example>) -> Self {
        Self { format: FORMAT, framing, images }
    }
}

/// The directory, locked for one command.
pub struct Store {
    directory: PathBuf,
    work: PathBuf,
    _lock: File,
}

impl Store {
    /// Waits until no other command teaches.
    pub fn open(data_dir: &Path, progress: &mut Progress) -> Result<Self, Error> {
        let directory = data_dir.join("teaching");
        let mut open = || {
            lineside_disk::make_private_subdirectory(&directory)?;
            lineside_disk::make_private_subdirectory(&directory.join("images"))?;
            let lock = File::open(&directory)?;
            // Any other error is of a network file system that cannot lock a directory.
            if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
                progress.stage("waiting for another `lineside models teach` on this machine");
                lock.lock()?;
            }
            let store = Self { work: directory.join("work"), directory: directory.clone(), _lock: lock };
            // After Ctrl-C or a power cut.
            store.prune()?;
            lineside_disk::make_private_subdirectory(&store.work).map(|()| store)
        };
        open().map_err(|error| unwritable(&directory, &error))
    }

    /// A directory that is emptied at the end.
    pub fn work(&self) -> &Path {
        &self.work
    }

    /// Copies an image, and returns its hash. It stays only if a set that has it is saved.
    pub fn put(&self, image: &[u8]) -> Result<String, Error> {
        let sha256 = Sha256::of(image);
        let path = self.directory.join("images").join(&sha256);
        if !path.exists() {
            lineside_disk::write_whole(&path, image, FILE_MODE).map_err(|error| unwritable(&path, &error))?;
        }
        Ok(sha256)
    }

    /// Reads an image, or says why it cannot.
    pub fn image(&self, example: &Example) -> Result<Bytes, StoreError> {
        let path = self.directory.join("images").join(checked(&example.sha256)?);
        match lineside_disk::read(&path, IMAGE_BYTES_MAX) {
            Ok(image) => image
                .map(Bytes::from)
                .ok_or_else(|| StoreError::Missing("its copy has been deleted".to_owned())),
            Err(error) => Err(StoreError::Unreadable(format!("its copy cannot be read: {error}"))),
        }
    }

    pub fn save(&self, model_sha256: &str, set: &TeachingSet) -> Result<(), Error> {
        let path = self.directory.join(format!("{model_sha256}.json"));
        let json = serde_json::to_vec_pretty(set).expect("a set has only text keys");
        lineside_disk::write_whole(&path, &json, FILE_MODE).map_err(|error| unwritable(&path, &error))
    }

    /// The set of the model with this hash, or why there is none.
    pub fn load(&self, model_sha256: &str) -> Result<TeachingSet, StoreError> {
        read_set(&self.directory.join(format!("{}.json", checked(model_sha256)?)))
    }

    /// Deletes the working files, and the images that no set has.
    fn prune(&self) -> io::Result<()> {
        if self.work.exists() {
            fs::remove_dir_all(&self.work)?;
        }
        let mut used = BTreeSet::new();
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "json") {
                // Any image may belong to a set that is damaged, or of a newer release.
                let Ok(set) = read_set(&path) else { return Ok(()) };
                used.extend(set.images.into_iter().map(|image| image.sha256));
            }
        }
        for entry in fs::read_dir(self.directory.join("images"))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Only what `put` has written, whole or in part: the directory may be a link to one with other files.
            let is_own = name.split('.').next().is_some_and(|stem| checked(stem).is_ok());
            if is_own && !used.contains(&name) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // The next command tries again, and reports the error.
        let _left = self.prune();
    }
}

pub fn unwritable(path: &Path, error: &io::Error) -> Error {
    let remedy = "make room or correct the permissions; --data-dir and --to name other places";
    Error::new(format!("cannot write {}", path.display()), error, remedy)
}

/// Why a teaching set or one of its images cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The file is not there.
    #[error("{0}")]
    Missing(String),
    /// It cannot be read, is damaged, or is of a later release.
    #[error("{0}")]
    Unreadable(String),
}

fn read_set(path: &Path) -> Result<TeachingSet, StoreError> {
    let name = path.display();
    let json = lineside_disk::read(path, SET_BYTES_MAX)
        .map_err(|error| StoreError::Unreadable(format!("{name} cannot be read: {error}")))?;
    match serde_json::from_slice(
        &json.ok_or_else(|| StoreError::Missing(format!("there is no file {name}")))?,
    ) {
        Ok(set @ TeachingSet { format: FORMAT, .. }) => Ok(set),
        Ok(_) => Err(StoreError::Unreadable(format!("{name} was written by a newer release"))),
        Err(error) => Err(StoreError::Unreadable(format!("{name} is damaged: {error}"))),
    }
}

/// A hash from a file or a peer becomes part of a path.
fn checked(sha256: &str) -> Result<&str, StoreError> {
    let is_hash = sha256.len() == 64 && sha256.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then_some(sha256).ok_or_else(|| StoreError::Unreadable("its hash is not known".to_owned()))
}

#[cfg(test)]
mod tests {
    use lineside_teach::{Label, Origin};

    use super::*;

    struct Silent;

    impl crate::ProgressSink for Silent {
        fn count(&mut self, _: &str, _: usize, _: usize) {}
        fn stage(&mut self, _: &str) {}
        fn step(&mut self, _: &str) {}
    }

    #[test]
    fn only_images_of_saved_sets_stay_unless_a_set_is_damaged() {
        let home = tempfile::tempdir().unwrap();
        let open = || Store::open(home.path(), &mut Silent).unwrap();
        let put = |store: &Store, name: &str| {
            let sha256 = store.put(name.as_bytes()).unwrap();
            Example { name: name.to_owned(), sha256, label: Label::Good, origin: Origin::Folder }
        };
        let (store, model) = (open(), "a".repeat(64));
        let (taught, abandoned) = (put(&store, "taught"), put(&store, "abandoned"));
        let framing = Framing {
            bit_depth: None,
            station_region: None,
            region: None,
            image_size: None,
            size: 224,
            image_check: true,
        };
        store.save(&model, &TeachingSet::new(framing, vec![taught.clone()])).unwrap();
        let foreign = home.path().join("teaching/images/notes.txt");
        fs::write(&foreign, "").unwrap();
        drop(store);
        assert!(foreign.exists());

        let store = open();
        assert_eq!(store.image(&store.load(&model).unwrap().images[0]).unwrap(), "taught");
        assert!(store.image(&abandoned).is_err());
        fs::write(home.path().join(format!("teaching/{model}.json")), "{").unwrap();
        drop(store);

        let store = open();
        assert!(store.load(&model).unwrap_err().to_string().contains("damaged"));
        assert!(store.image(&taught).is_ok());
    }
}
