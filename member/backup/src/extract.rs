//! Reads backups: to check them, or to write one's files.

use std::{
    collections::HashSet,
    fs::{DirBuilder, File, OpenOptions, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use lineside_disk::SECRET_MODE;

use crate::{
    BackupError, Destination, Scratch, Summary,
    error::{At as _, Result},
    index::{Entry, Index},
    layout,
    packs::PackReader,
};

/// Written data is synced at this size, so that waiting for it is never taken for a hung disk.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;

/// Reads all that each backup has, and returns its summary or what is wrong with it. `scratch` is a free path.
///
/// # Errors
/// There is no backup.
pub fn verify(destination: &Destination, scratch: &Path) -> Result<Vec<(u64, Result<Summary>)>> {
    let (mut packs, mut checked) = (PackReader::new(destination), HashSet::new());
    let mut check = |path: &Path, entry: &Entry| -> Result<()> {
        for chunk in &entry.chunks {
            // Most chunks are shared with the backup before.
            if !checked.contains(&(chunk.pack, chunk.offset)) {
                packs.copy(&[*chunk], &mut io::sink(), path)?;
                checked.insert((chunk.pack, chunk.offset));
            }
        }
        Ok(())
    };
    let numbers = destination.numbers()?.into_iter();
    let mut results: Vec<_> =
        numbers.map(|number| (number, for_each(destination, number, scratch, &mut check))).collect();
    // One that the retention has deleted meanwhile is not damaged.
    let numbers = destination.numbers()?;
    results.retain(|(number, result)| result.is_ok() || numbers.contains(number));
    Ok(results)
}

/// Writes the files of a backup into an empty directory, durably. `scratch` is a free path.
///
/// # Errors
/// The backup is missing, damaged or newer, or the disk refuses. Some files may have been written.
pub fn extract(destination: &Destination, number: u64, to: &Path, scratch: &Path) -> Result<Summary> {
    let root = File::open(to).at(to)?;
    let (mut packs, mut unsynced) = (PackReader::new(destination), 0);
    let create_directory = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path).at(path);
    let summary = for_each(destination, number, scratch, &mut |name, entry| {
        let path = to.join(name);
        let Some(stamp) = entry.stamp else { return create_directory(&path) };
        create_directory(path.parent().unwrap_or(to))?;
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(SECRET_MODE).open(&path).at(&path)?;
        for chunk in &entry.chunks {
            packs.copy(&[*chunk], &mut file, &path)?;
            unsynced += u64::from(chunk.bytes);
            if unsynced >= UNSYNCED_BYTES_MAX {
                rustix::fs::syncfs(&root).at(to)?;
                unsynced = 0;
            }
        }
        file.set_permissions(Permissions::from_mode(stamp.mode)).at(&path)?;
        // A model whose time has changed counts as put there anew, also after its rollback.
        let (seconds, nanoseconds) = stamp.modified;
        let since = Duration::new(seconds.try_into().unwrap_or(0), nanoseconds.try_into().unwrap_or(0));
        file.set_modified(UNIX_EPOCH + since).at(&path)
    })?;
    rustix::fs::syncfs(&root).at(to)?;
    Ok(summary)
}

/// Visits the entries of a backup that this release can restore.
fn for_each(
    destination: &Destination,
    number: u64,
    scratch: &Path,
    visit: &mut dyn FnMut(&Path, &Entry) -> Result<()>,
) -> Result<Summary> {
    let manifest = destination.manifest(number)?;
    // Its databases and settings may have formats that only show at the start.
    if version(&manifest.summary.release) > version(env!("CARGO_PKG_VERSION")) {
        return Err(BackupError::Newer(manifest.summary.release));
    }
    let scratch = Scratch::new(scratch.to_owned())?;
    let index = Index::load(destination, &manifest.index, scratch.path())?;
    index.for_each(|path, entry| {
        destination.progress.advance(0);
        if layout::is_inside(path) { visit(path, entry) } else { Err(BackupError::Outside(path.to_owned())) }
    })?;
    Ok(manifest.summary)
}

fn version(release: &str) -> Vec<u64> {
    release.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}
