//! The directory with one member's backups.
//!
//! ```text
//! lineside-backup.json   the format, and the key under its passphrase
//! backups/NUMBER         a manifest, encrypted
//! packs/ID               chunks, each encrypted
//! *.copy                 the same bytes again
//! packs/ID.damaged       empty: no later backup relies on this pack
//! lock                   held while a backup is made
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::{self, File, OpenOptions, TryLockError},
    io::Read as _,
    net::SocketAddr,
    num::NonZeroU32,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use lineside_certs::{DataKey, SealError};
use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::{ClusterId, ContentHash, NodeId};
use parking_lot::Mutex;
use rustix::{fs::OFlags, io::Errno};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    BackupError, Gap, Progress, Sources,
    error::{At as _, Result, if_found, if_whole, read_at},
    index::Entry,
};

const KEY_FILE: &str = "lineside-backup.json";
const MANIFESTS: &str = "backups";
const PACKS: &str = "packs";
const COPY: &str = "copy";
const DAMAGED: &str = "damaged";
const LOCK_FILE: &str = "lock";

/// The format that this release writes.
const FORMAT: u64 = 1;

/// Longest manifest or key file that is read. The manifest of a terabyte has a few megabytes.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// An opened destination.
pub struct Destination {
    directory: PathBuf,
    pub(crate) key: DataKey,
    /// The contents that the key was read from.
    key_file: Vec<u8>,
    pub(crate) progress: Progress,
    /// The files that reads have found damaged, also where a second copy made up for it.
    damage: Mutex<BTreeSet<String>>,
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
    /// The packs that have a second copy.
    #[serde(default)]
    pub(crate) mirrored: BTreeSet<u64>,
    /// The index's vital entries, so that they do not depend on it.
    #[serde(default)]
    pub(crate) vital: Vec<(OsString, Entry)>,
    /// The destination's retention. Here it is authenticated, so no damage can shorten it.
    #[serde(default)]
    pub(crate) keep: Option<NonZeroU32>,
    /// Where the member listened.
    #[serde(default)]
    pub(crate) addresses: Vec<SocketAddr>,
    /// `None` if the backup stores no list: use [`Destination::gaps`].
    #[serde(default)]
    pub(crate) gaps: Option<Vec<Gap>>,
}

impl Destination {
    /// Opens a directory with backups.
    ///
    /// # Errors
    /// It has none, or the passphrase is wrong, or it is damaged or of a newer release.
    pub fn open(directory: &Path, passphrase: &str, progress: Progress) -> Result<Self> {
        let subdirectories = [MANIFESTS, PACKS].map(|name| directory.join(name));
        if let Some(link) = subdirectories.iter().find(|path| path.is_symlink()) {
            return Err(BackupError::Outside(link.clone()));
        }
        let files = copies(directory.join(KEY_FILE));
        if !disk::is_there(&files[0]).at(directory)?
            && files.iter().chain(&subdirectories).all(|path| !path.exists())
        {
            return Err(BackupError::Missing(directory.into()));
        }
        let (mut errors, mut tried) = (Vec::new(), None);
        for file in files {
            let opened = match read_expected(&file) {
                // Each attempt takes as long as a guess of the passphrase is meant to.
                Ok(bytes) if tried.replace(bytes.clone()).as_ref() == Some(&bytes) => break,
                read => read.and_then(|bytes| Ok((open_key(&bytes, passphrase)?, bytes))),
            };
            progress.advance(0);
            match opened {
                Ok((key, key_file)) => {
                    return Ok(Self {
                        directory: directory.to_owned(),
                        key,
                        key_file,
                        progress,
                        damage: Mutex::default(),
                    });
                }
                Err(error @ BackupError::Outside(_)) => return Err(error),
                // A changed bit can also look like another passphrase or a newer format.
                Err(error) => errors.push(error),
            }
        }
        errors.sort_by_key(|error| matches!(error, BackupError::Damaged(_)));
        Err(errors.remove(0))
    }

    /// Whether a directory has been a destination, so that its passphrase is set.
    #[must_use]
    pub fn exists(directory: &Path) -> bool {
        copies(directory.join(KEY_FILE)).iter().any(|file| file.exists())
    }

    /// Makes an existing directory a destination.
    pub(crate) fn init(directory: &Path, passphrase: &str, progress: Progress) -> Result<Self> {
        let (key, sealed) = DataKey::create(passphrase).ok_or(BackupError::ShortPassphrase)?;
        let sealed: Value = serde_json::from_str(&sealed).expect("a sealed key is JSON");
        let (path, file) = (directory.join(KEY_FILE), json!({"format": FORMAT, "key": sealed}));
        progress.advance(0);
        let key_file = format!("{file:#}\n").into_bytes();
        disk::write_new(&path, &key_file, SECRET_MODE).at(&path)?;
        Ok(Self { directory: directory.to_owned(), key, key_file, progress, damage: Mutex::default() })
    }

    /// Notes damage that a read has met.
    pub(crate) fn noted<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(BackupError::Damaged(what)) = &result {
            self.damage.lock().insert(what.clone());
        }
        result
    }

    /// Returns the damaged files that were met since the last call.
    pub(crate) fn take_damage(&self) -> Vec<String> {
        std::mem::take(&mut *self.damage.lock()).into_iter().collect()
    }

    /// Has the next backup copy a pack's files again. At a read-only destination that waits for its own check.
    pub(crate) fn mark_damaged(&self, pack: u64) {
        drop(File::create_new(self.pack_path(pack).with_added_extension(DAMAGED)));
    }

    pub(crate) fn is_marked_damaged(&self, pack: u64) -> bool {
        self.pack_path(pack).with_added_extension(DAMAGED).exists()
    }

    /// Notes which copies of the key file and of a manifest differ from the ones that were read.
    pub(crate) fn check_copies(&self, manifest: &Manifest) -> Result<()> {
        if manifest.mirrored.is_empty() {
            return Ok(());
        }
        let number = manifest.summary.number;
        let (bytes, _) = self.read_manifest(number)?;
        for (path, bytes) in
            [(self.directory.join(KEY_FILE), &self.key_file), (self.manifest_path(number), &bytes)]
        {
            for file in copies(path) {
                let read = read_expected(&file)
                    .and_then(|found| if found == *bytes { Ok(()) } else { Err(changed(&file)) });
                if_whole(self.noted(read))?;
            }
        }
        Ok(())
    }

    /// Writes the missing and damaged copies of the key file and of the manifests.
    pub(crate) fn repair_copies(&self) -> Result<()> {
        let repair = |path: PathBuf, bytes: &[u8]| {
            let mut wrong = copies(path)
                .into_iter()
                .filter(|file| !read_expected(file).is_ok_and(|found| found == bytes));
            wrong.try_for_each(|file| disk::write_whole(&file, bytes, SECRET_MODE).at(&file))
        };
        for number in self.list(MANIFESTS, 10, Self::manifest_path)? {
            if let Some((bytes, _)) = if_whole(self.read_manifest(number))? {
                repair(self.manifest_path(number), &bytes)?;
            }
        }
        repair(self.directory.join(KEY_FILE), &self.key_file)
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

    /// Where the member of a backup listened, as far as that is known.
    #[must_use]
    pub fn addresses(&self, number: u64) -> Vec<SocketAddr> {
        self.manifest(number).map(|manifest| manifest.addresses).unwrap_or_default()
    }

    pub(crate) fn manifest(&self, number: u64) -> Result<Manifest> {
        Ok(self.read_manifest(number)?.1)
    }

    /// Returns the first copy that is whole, as it is stored and decoded.
    fn read_manifest(&self, number: u64) -> Result<(Vec<u8>, Manifest)> {
        let decode = |file: &Path| {
            let stored = read_expected(file)?;
            self.progress.advance(0);
            let mut bytes = stored.clone();
            let json =
                self.key.decrypt(&format!("backup {number}"), &mut bytes).ok_or_else(|| changed(file))?;
            // It is authentic, so only another release can have written it differently.
            Ok((stored, serde_json::from_slice(json).map_err(|error| BackupError::Newer(error.to_string()))?))
        };
        let [first, second] = copies(self.manifest_path(number));
        match decode(&first) {
            Err(BackupError::Damaged(_)) if second.exists() => decode(&second),
            Err(BackupError::Damaged(_)) if !first.exists() => Err(BackupError::Missing(first)),
            decoded => decoded,
        }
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
        copies(path).iter().try_for_each(|file| disk::write_new(file, &bytes, SECRET_MODE).at(file))
    }

    /// Deletes what is older than the newest `keep` readable backups and not `spared`, and then the packs that no
    /// backup uses. The backups are added to `deleted`.
    pub(crate) fn prune(&self, keep: NonZeroU32, spared: &[u64], deleted: &mut Vec<u64>) -> Result<()> {
        let mut old = self.manifests()?;
        let mut readable = old.iter().rev().filter(|(_, manifest)| manifest.is_some());
        let oldest = readable.nth(keep.get() as usize - 1).map_or(0, |(number, _)| *number);
        let mut kept = old.split_off(&oldest);
        kept.extend(spared.iter().filter_map(|number| old.remove_entry(number)));
        for number in old.into_keys() {
            remove(self.manifest_path(number))?;
            deleted.push(number);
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
            remove(self.pack_path(pack))?;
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
            let mut name = PathBuf::from(entry.at(&path)?.file_name());
            if name.extension().is_some_and(|it| it == COPY || it == DAMAGED) {
                name.set_extension("");
            }
            let number = name.to_str().and_then(|name| u64::from_str_radix(name, radix).ok());
            numbers.extend(number.filter(|number| path_of(self, *number) == path.join(&name)));
        }
        numbers.sort_unstable();
        numbers.dedup();
        Ok(numbers)
    }
}

/// Opens a file of a destination, which must not be a link.
pub(crate) fn open_file(path: &Path) -> Result<File> {
    match OpenOptions::new().read(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path) {
        Err(error) if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) => {
            Err(BackupError::Outside(path.to_owned()))
        }
        file => read_at(if_found(file), path)?
            .ok_or_else(|| BackupError::Damaged(format!("{} is missing", path.display()))),
    }
}

/// A file and its second copy.
pub(crate) fn copies(path: PathBuf) -> [PathBuf; 2] {
    let second = path.with_added_extension(COPY);
    [path, second]
}

pub(crate) fn changed(path: &Path) -> BackupError {
    BackupError::Damaged(format!("{} was changed", path.display()))
}

fn remove(path: PathBuf) -> Result<()> {
    let mut files = [path.with_added_extension(DAMAGED)].into_iter().chain(copies(path));
    files.try_for_each(|file| if_found(fs::remove_file(&file)).map(drop).at(&file))
}

fn open_key(bytes: &[u8], passphrase: &str) -> Result<DataKey> {
    let damaged = |why: &str| BackupError::Damaged(format!("{KEY_FILE} {why}"));
    let file: Value = serde_json::from_slice(bytes).unwrap_or_default();
    match file["format"].as_u64() {
        Some(FORMAT) => {}
        Some(format) if format > FORMAT => return Err(BackupError::Newer(format!("format {format}"))),
        Some(_) | None => return Err(damaged("cannot be parsed")),
    }
    DataKey::open(&file["key"].to_string(), passphrase).map_err(|error| match error {
        SealError::Wrong => BackupError::WrongPassphrase,
        SealError::Newer => BackupError::Newer("by its key".to_owned()),
        SealError::Damaged(why) => damaged(&format!("has no usable key ({why})")),
    })
}

fn read_expected(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    read_at(open_file(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes), path)?;
    Ok(bytes)
}
