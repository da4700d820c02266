//! The directory with one member's backups.
//!
//! ```text
//! lineside-backup.json   the format, and the key under its passphrase
//! backups/NUMBER         a manifest, encrypted
//! packs/ID               chunks, each encrypted
//! lock                   held while a backup is made
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, OpenOptions, TryLockError},
    io::Read as _,
    num::NonZeroU32,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use lineside_certs::{DataKey, SealError};
use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::{ClusterId, ContentHash, NodeId};
use rustix::{fs::OFlags, io::Errno};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    BackupError, Progress, Sources,
    error::{At as _, Result, if_found},
};

const KEY_FILE: &str = "lineside-backup.json";
const MANIFESTS: &str = "backups";
const PACKS: &str = "packs";
const LOCK_FILE: &str = "lock";

/// The format that this release writes.
const FORMAT: u64 = 1;

/// Longest manifest or key file that is read. The manifest of a terabyte has a few megabytes.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// An opened destination.
pub struct Destination {
    directory: PathBuf,
    pub(crate) key: DataKey,
    pub(crate) progress: Progress,
}

/// What one backup is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Counts the backups of a destination, from 1.
    pub number: u64,
    /// When it began, in seconds since 1970.
    pub time: u64,
    /// The version of Lineside that made it.
    pub release: String,
    /// The member's name.
    pub name: String,
    /// The member's id.
    pub node: NodeId,
    /// The member's cluster.
    pub cluster: ClusterId,
    /// Whether it has the CA.
    pub has_ca: bool,
    /// The data directory that it was made of.
    pub data_dir: PathBuf,
    /// What it has from outside that directory.
    pub sources: Sources,
    /// How many files it has.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// What it added to the destination.
    pub copied_bytes: u64,
    /// What was left out, or is unusual.
    pub notes: Vec<String>,
}

/// A part of a file, and its place in a pack. The authentication tag binds it to that place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) pack: u64,
    pub(crate) offset: u32,
    /// With tag and nonce.
    pub(crate) bytes: u32,
    /// SHA-256 of its content, by which an unchanged chunk of a changed file is known. Write-once files need none.
    pub(crate) hash: Option<ContentHash>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) summary: Summary,
    pub(crate) index: Vec<Chunk>,
    /// The bytes that it uses of each pack.
    pub(crate) packs: BTreeMap<u64, u64>,
}

impl Destination {
    /// Opens a directory with backups.
    ///
    /// # Errors
    /// It has none, or the passphrase is wrong, or it is damaged or of a newer release.
    pub fn open(directory: &Path, passphrase: &str, progress: Progress) -> Result<Self> {
        let damaged = |why: &str| BackupError::Damaged(format!("{KEY_FILE} {why}"));
        let subdirectories = [MANIFESTS, PACKS].map(|name| directory.join(name));
        if let Some(link) = subdirectories.iter().find(|path| path.is_symlink()) {
            return Err(BackupError::Outside(link.clone()));
        }
        let Some(bytes) = read(&directory.join(KEY_FILE))? else {
            let is_used = subdirectories.iter().any(|path| path.exists());
            return Err(if is_used { damaged("is missing") } else { BackupError::Missing(directory.into()) });
        };
        let file: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        match file["format"].as_u64() {
            Some(FORMAT) => {}
            Some(format) if format > FORMAT => return Err(BackupError::Newer(format!("format {format}"))),
            Some(_) | None => return Err(damaged("cannot be parsed")),
        }
        let key = DataKey::open(&file["key"].to_string(), passphrase).map_err(|error| match error {
            SealError::Wrong => BackupError::WrongPassphrase,
            SealError::Newer => BackupError::Newer("by its key".to_owned()),
            SealError::Damaged(why) => damaged(&format!("has no usable key ({why})")),
        })?;
        progress.advance(0);
        Ok(Self { directory: directory.to_owned(), key, progress })
    }

    /// Whether a directory has been a destination, so that its passphrase is set.
    #[must_use]
    pub fn exists(directory: &Path) -> bool {
        directory.join(KEY_FILE).exists()
    }

    /// Makes an existing directory a destination.
    pub(crate) fn init(directory: &Path, passphrase: &str, progress: Progress) -> Result<Self> {
        let (key, sealed) = DataKey::create(passphrase).ok_or(BackupError::ShortPassphrase)?;
        let sealed: Value = serde_json::from_str(&sealed).expect("a sealed key is JSON");
        let (path, file) = (directory.join(KEY_FILE), json!({"format": FORMAT, "key": sealed}));
        progress.advance(0);
        disk::write_new(&path, format!("{file:#}\n").as_bytes(), SECRET_MODE).at(&path)?;
        Ok(Self { directory: directory.to_owned(), key, progress })
    }

    /// Keeps other machines from writing here until the file is dropped.
    pub(crate) fn lock(&self) -> Result<File> {
        let path = self.directory.join(LOCK_FILE);
        if path.is_symlink() {
            return Err(BackupError::Outside(path));
        }
        let file = disk::open_to_append(&path, SECRET_MODE).at(&path)?;
        // Any other error is of a network file system without locks.
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(BackupError::Busy);
        }
        for path in [MANIFESTS, PACKS].map(|name| self.directory.join(name)) {
            disk::make_private_subdirectory(&path).at(&path)?;
        }
        Ok(file)
    }

    /// The numbers of the backups, the oldest first. There is at least one.
    ///
    /// # Errors
    /// There is none, or the directory cannot be read.
    pub fn numbers(&self) -> Result<Vec<u64>> {
        let numbers = self.list(MANIFESTS, 10, Self::manifest_path)?;
        if numbers.is_empty() { Err(BackupError::Missing(self.directory.clone())) } else { Ok(numbers) }
    }

    /// Describes one backup.
    ///
    /// # Errors
    /// Its manifest is missing or damaged.
    pub fn summary(&self, number: u64) -> Result<Summary> {
        Ok(self.manifest(number)?.summary)
    }

    pub(crate) fn manifest(&self, number: u64) -> Result<Manifest> {
        let path = self.manifest_path(number);
        let mut bytes = read(&path)?.ok_or_else(|| BackupError::Missing(path.clone()))?;
        self.progress.advance(0);
        let json = self.key.decrypt(&format!("backup {number}"), &mut bytes);
        let json = json.ok_or_else(|| BackupError::Damaged(format!("{} was changed", path.display())))?;
        // It is authentic, so only another release can have written it differently.
        serde_json::from_slice(json).map_err(|error| BackupError::Newer(error.to_string()))
    }

    /// Every backup by its number, with `None` for a damaged manifest.
    pub(crate) fn manifests(&self) -> Result<BTreeMap<u64, Option<Manifest>>> {
        let read = |number| match self.manifest(number) {
            Err(BackupError::Damaged(_)) => Ok((number, None)),
            manifest => manifest.map(|manifest| (number, Some(manifest))),
        };
        self.list(MANIFESTS, 10, Self::manifest_path)?.into_iter().map(read).collect()
    }

    /// Makes a backup exist, whose packs are written and synced.
    pub(crate) fn commit(&self, manifest: &Manifest) -> Result<()> {
        let (number, packs) = (manifest.summary.number, self.directory.join(PACKS));
        disk::sync_directory(&packs).at(&packs)?;
        let path = self.manifest_path(number);
        let mut bytes = serde_json::to_vec(manifest).at(&path)?;
        self.key.encrypt(&format!("backup {number}"), &mut bytes);
        disk::write_new(&path, &bytes, SECRET_MODE).at(&path)
    }

    /// Deletes what is older than the newest `keep` readable backups, and then the packs that no backup uses.
    pub(crate) fn prune(&self, keep: NonZeroU32) -> Result<()> {
        let mut old = self.manifests()?;
        let mut readable = old.iter().rev().filter(|(_, manifest)| manifest.is_some());
        let oldest = readable.nth(keep.get() as usize - 1).map_or(0, |(number, _)| *number);
        let kept = old.split_off(&oldest);
        for number in old.into_keys() {
            let path = self.manifest_path(number);
            fs::remove_file(&path).at(&path)?;
            self.progress.advance(0);
        }
        // After a power cut, no manifest may be back without its packs.
        let manifests = self.directory.join(MANIFESTS);
        disk::sync_directory(&manifests).at(&manifests)?;
        // Nobody knows the packs of a damaged manifest, of which there may be a good copy. They stay as long as it does.
        let Some(manifests) = kept.into_values().collect::<Option<Vec<_>>>() else {
            return Ok(());
        };
        let used: BTreeSet<_> =
            manifests.into_iter().flat_map(|manifest| manifest.packs.into_keys()).collect();
        for pack in self.list(PACKS, 16, Self::pack_path)?.into_iter().filter(|pack| !used.contains(pack)) {
            let path = self.pack_path(pack);
            if_found(fs::remove_file(&path)).at(&path)?;
            self.progress.advance(0);
        }
        Ok(())
    }

    pub(crate) fn pack_path(&self, pack: u64) -> PathBuf {
        self.directory.join(PACKS).join(format!("{pack:016x}"))
    }

    fn manifest_path(&self, number: u64) -> PathBuf {
        self.directory.join(MANIFESTS).join(format!("{number:06}"))
    }

    /// The numbers of the files in a subdirectory, sorted. A name that `path_of` does not give is somebody else's.
    fn list(&self, name: &str, radix: u32, path_of: fn(&Self, u64) -> PathBuf) -> Result<Vec<u64>> {
        let (path, mut numbers) = (self.directory.join(name), Vec::new());
        for entry in if_found(fs::read_dir(&path)).at(&path)?.into_iter().flatten() {
            let name = entry.at(&path)?.file_name();
            let number = name.to_str().and_then(|name| u64::from_str_radix(name, radix).ok());
            numbers.extend(number.filter(|number| path_of(self, *number) == path.join(&name)));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }
}

/// Opens a file of a destination, which must not be a link.
pub(crate) fn open_file(path: &Path) -> Result<Option<File>> {
    match OpenOptions::new().read(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path) {
        Err(error) if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) => {
            Err(BackupError::Outside(path.to_owned()))
        }
        file => if_found(file).at(path),
    }
}

fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    let Some(file) = open_file(path)? else { return Ok(None) };
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).at(path)?;
    Ok(Some(bytes))
}
