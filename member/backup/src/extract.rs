//! Writes the files of a backup, and leaves out what is damaged.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use lineside_disk::SECRET_MODE;
use rusqlite::Connection;

use crate::{
    BackupError, Destination, Gap, Scratch, Summary,
    destination::Manifest,
    error::{At as _, Result, if_found, if_whole},
    index::{Entry, Index},
    layout::{self, IMAGES, LEFTOVERS, MODELS, RECORDS},
    packs::PackReader,
};

/// Written data is synced at this size, so that waiting for it is never taken for a hung disk.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;

/// What [`salvage`] has written.
#[derive(Debug)]
#[non_exhaustive]
pub struct Salvaged {
    /// The backup.
    pub summary: Summary,
    /// What was left out: the damaged files, and what must not be used without them.
    pub lost: Vec<String>,
    /// The damaged files of the destination, also those whose second copy is whole.
    pub damage: Vec<String>,
    /// What the backup lacks, or has only from an earlier run.
    pub gaps: Vec<Gap>,
    /// What the member must not use because of a gap, and where it is now.
    pub leftovers: Vec<String>,
}

/// Writes the intact files of a backup into an empty directory, durably. `scratch` is a free path.
///
/// # Errors
/// The backup is missing or newer, a vital file is damaged, or the disk refuses. Some files may have been written.
pub fn salvage(destination: &Destination, number: u64, to: &Path, scratch: &Path) -> Result<Salvaged> {
    let (manifest, mut files) = (restorable(destination, number)?, Vec::new());
    let mut writer = Writer::new(destination, &manifest, to)?;
    writer.write_vital(&manifest, scratch)?;
    let (gaps, mut leftovers) = (destination.gaps(number, scratch)?, Vec::new());
    let scratch = Scratch::new(scratch.to_owned())?;
    let lost = if let Some(index) = if_whole(Index::load(&mut writer.packs, &manifest.index, scratch.path()))?
    {
        index.for_each(|name, entry| {
            destination.progress.advance(0);
            if !layout::is_vital(name) && if_whole(writer.write(name, entry))?.is_none() {
                fs::remove_file(to.join(name)).at(to)?;
                files.push(name.to_owned());
            }
            Ok(())
        })?;
        let lacking = Vec::from_iter(gaps.iter().filter(|gap| !gap.has_copy).map(|gap| gap.path.clone()));
        leftovers = set_aside(to, &lacking)?;
        if gaps.iter().any(|gap| gap.path == Path::new(RECORDS)) && to.join(RECORDS).exists() {
            leftovers.extend(set_aside_later_images(to, &index)?);
        }
        set_aside(to, &files)?
            .into_iter()
            .chain(files.iter().map(|name| name.display().to_string()))
            .collect()
    } else {
        vec!["all models, images, records and jobs, since their index is damaged".to_owned()]
    };
    rustix::fs::syncfs(&writer.root).at(to)?;
    Ok(Salvaged {
        summary: manifest.summary.clone(),
        lost,
        damage: destination.take_damage(),
        gaps,
        leftovers,
    })
}

/// Writes only the CA, the identity, the settings and the secrets, and does not wait for the disk.
///
/// # Errors
/// As [`salvage`].
pub fn extract_vital(destination: &Destination, number: u64, to: &Path, scratch: &Path) -> Result<()> {
    let manifest = destination.manifest(number)?;
    Writer::new(destination, &manifest, to)?.write_vital(&manifest, scratch)
}

struct Writer<'a> {
    packs: PackReader<'a>,
    to: &'a Path,
    root: File,
    unsynced: u64,
}

impl<'a> Writer<'a> {
    fn new(destination: &'a Destination, manifest: &'a Manifest, to: &'a Path) -> Result<Self> {
        Ok(Self {
            packs: PackReader::new(destination, &manifest.mirrored),
            to,
            root: File::open(to).at(to)?,
            unsynced: 0,
        })
    }

    fn write_vital(&mut self, manifest: &Manifest, scratch: &Path) -> Result<()> {
        if !manifest.vital.is_empty() {
            return manifest.vital.iter().try_for_each(|(name, entry)| self.write(Path::new(name), entry));
        }
        // The manifest may lack them, but the index has them.
        let scratch = Scratch::new(scratch.to_owned())?;
        let index = Index::load(&mut self.packs, &manifest.index, scratch.path())?;
        index.for_each(|name, entry| if layout::is_vital(name) { self.write(name, entry) } else { Ok(()) })
    }

    fn write(&mut self, name: &Path, entry: &Entry) -> Result<()> {
        check_path(name)?;
        let path = self.to.join(name);
        let Some(stamp) = entry.stamp else { return create_directory(&path) };
        create_directory(path.parent().unwrap_or(self.to))?;
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(SECRET_MODE).open(&path).at(&path)?;
        for chunk in &entry.chunks {
            self.packs.copy(&[*chunk], &mut file, &path)?;
            self.unsynced += u64::from(chunk.bytes);
            if self.unsynced >= UNSYNCED_BYTES_MAX {
                rustix::fs::syncfs(&self.root).at(self.to)?;
                self.unsynced = 0;
            }
        }
        file.set_permissions(Permissions::from_mode(stamp.mode)).at(&path)?;
        // A model whose time has changed counts as put there anew, also after its rollback.
        let (seconds, nanoseconds) = stamp.modified;
        let since = Duration::new(seconds.try_into().unwrap_or(0), nanoseconds.try_into().unwrap_or(0));
        file.set_modified(UNIX_EPOCH + since).at(&path)
    }
}

/// Moves what depends on a `lost` file out of the member's way, and names it.
fn set_aside(root: &Path, lost: &[PathBuf]) -> Result<Vec<String>> {
    let mut moved = Vec::new();
    for top in [MODELS, "copies", "records", "jobs"].map(Path::new) {
        for entry in if_found(fs::read_dir(root.join(top))).at(root)?.into_iter().flatten() {
            let name = top.join(entry.at(root)?.file_name());
            if lost.iter().any(|file| layout::depends_on(&name, file)) {
                let aside = leftover_path(root, &name);
                move_within(root, &name, &aside)?;
                moved.push(format!("{} (what is left of it is in {})", name.display(), aside.display()));
            }
        }
    }
    Ok(moved)
}

/// Moves the images that are newer than the records' database, and names them. The member would delete them.
fn set_aside_later_images(root: &Path, index: &Index) -> Result<Option<String>> {
    let sql = "SELECT coalesce(max(sequence), 0) FROM records";
    let last: i64 = Connection::open(root.join(RECORDS))?.query_row(sql, (), |row| row.get(0))?;
    let (aside, mut count) = (leftover_path(root, Path::new(IMAGES)), 0_u64);
    index.for_each(|name, entry| {
        let sequence = name.file_stem().and_then(|stem| stem.to_str()?.parse::<i64>().ok());
        let is_later = entry.stamp.is_some() && sequence > Some(last);
        if let Ok(below) = name.strip_prefix(IMAGES)
            && is_later
            && root.join(name).exists()
        {
            move_within(root, name, &aside.join(below))?;
            count += 1;
        }
        Ok(())
    })?;
    Ok((count > 0).then(|| format!("{count} images without a record (they are in {})", aside.display())))
}

/// A free path for what is left of `name`. An earlier restore may have left the same.
fn leftover_path(root: &Path, name: &Path) -> PathBuf {
    let first = Path::new(LEFTOVERS).join(name);
    let (mut path, mut number) = (first.clone(), 1_u32);
    while root.join(&path).exists() {
        number += 1;
        path = first.with_added_extension(number.to_string());
    }
    path
}

fn move_within(root: &Path, from: &Path, to: &Path) -> Result<()> {
    let to = root.join(to);
    create_directory(to.parent().unwrap_or(root))?;
    fs::rename(root.join(from), &to).at(&to)
}

/// Returns the manifest of a backup that this release can restore. The destination's notes of damage begin anew.
pub(crate) fn restorable(destination: &Destination, number: u64) -> Result<Manifest> {
    let manifest = destination.manifest(number)?;
    // Its databases and settings may have formats that only show at the start.
    if version(&manifest.summary.release) > version(env!("CARGO_PKG_VERSION")) {
        return Err(BackupError::Newer(manifest.summary.release));
    }
    destination.take_damage();
    destination.check_copies(&manifest)?;
    Ok(manifest)
}

pub(crate) fn check_path(name: &Path) -> Result<()> {
    if layout::is_inside(name) { Ok(()) } else { Err(BackupError::Outside(name.to_owned())) }
}

fn create_directory(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).at(path)
}

fn version(release: &str) -> Vec<u64> {
    release.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}
