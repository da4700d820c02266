//! Reads stored data to find damage: all of it for `verify`, and a rotating share in each backup.

use std::{
    collections::{BTreeSet, HashSet},
    io,
    path::{Path, PathBuf},
};

use crate::{
    BackupError, Destination, Progress, Scratch, Summary,
    destination::Manifest,
    error::{Result, if_whole},
    extract::{check_path, restorable},
    index::Index,
    layout,
    packs::PackReader,
};

/// Backups within which all older data is read once: half of those that stay by default.
const ROUNDS: u64 = 7;

/// Up to this size, each backup reads all of it.
const ALWAYS_READ_BYTES: u64 = 64 << 20;

/// Most lost files that `verify` names for one backup.
const NAMED_MAX: usize = 10;

/// Reads all that each backup has, and returns its summary or what is wrong with it. `scratch` is a free path. The next
/// backup copies again what is damaged.
///
/// # Errors
/// There is no backup.
pub fn verify(destination: &Destination, scratch: &Path) -> Result<Vec<(u64, Result<Summary>)>> {
    let (numbers, mut checked) = (destination.numbers()?.into_iter(), HashSet::new());
    let mut results = Vec::from_iter(
        numbers.map(|number| (number, verify_one(destination, number, scratch, &mut checked))),
    );
    // One that the retention has deleted meanwhile is not damaged.
    let numbers = destination.numbers()?;
    results.retain(|(number, result)| result.is_ok() || numbers.contains(number));
    Ok(results)
}

/// `checked` has the packs that an earlier backup found whole. A later one uses no chunk of them that it did not.
fn verify_one(
    destination: &Destination,
    number: u64,
    scratch: &Path,
    checked: &mut HashSet<u64>,
) -> Result<Summary> {
    let (manifest, scratch) = (restorable(destination, number)?, Scratch::new(scratch.to_owned())?);
    let mut packs = PackReader::new(destination, &manifest.mirrored);
    let (mut lost, mut count, mut damaged) = (Vec::new(), 0, HashSet::new());
    Index::load(&mut packs, &manifest.index, scratch.path())?.for_each(|path, entry| {
        destination.progress.advance(0);
        check_path(path)?;
        let mut is_lost = false;
        for chunk in entry.chunks.iter().filter(|chunk| !checked.contains(&chunk.pack)) {
            let faults = packs.faults;
            is_lost |= if_whole(packs.copy(&[*chunk], &mut io::sink(), path))?.is_none();
            damaged.extend((faults < packs.faults).then_some(chunk.pack));
        }
        count += usize::from(is_lost);
        lost.extend((is_lost && count <= NAMED_MAX).then(|| path.display().to_string()));
        Ok(())
    })?;
    checked.extend(manifest.packs.keys().filter(|pack| !damaged.contains(pack)));
    let mut damage = destination.take_damage();
    damage.truncate(NAMED_MAX);
    let loss = match count {
        0 if damage.is_empty() => return Ok(manifest.summary),
        0 => "its second copy is whole".to_owned(),
        1..=NAMED_MAX => format!("it has lost {}", lost.join(", ")),
        _ => format!("it has lost {count} files, among them {}", lost.join(", ")),
    };
    Err(BackupError::Damaged(format!("{}; {loss}", damage.join(", "))))
}

/// Returns the backups that have the newest good copy of something at or below the `wanted` paths. It reads each copy.
pub(crate) fn last_copies(
    destination: &Destination,
    mut wanted: BTreeSet<PathBuf>,
    scratch: &Path,
) -> Result<Vec<u64>> {
    let mut needed = Vec::new();
    for number in destination.numbers()?.into_iter().rev() {
        if wanted.is_empty() {
            break;
        }
        if let Some(left) = if_whole(without_copy(destination, number, &wanted, scratch))?.flatten() {
            needed.push(number);
            wanted = left;
        }
    }
    Ok(needed)
}

/// Returns what a backup has no good copy of among the `wanted` paths, or `None` if it has none at all.
fn without_copy(
    destination: &Destination,
    number: u64,
    wanted: &BTreeSet<PathBuf>,
    scratch: &Path,
) -> Result<Option<BTreeSet<PathBuf>>> {
    let wanted_as = |path: &Path| path.ancestors().find_map(|up| wanted.get(up));
    let gaps = destination.gaps(number, scratch)?.into_iter().filter(|gap| !gap.has_copy);
    let mut left: BTreeSet<_> = gaps.map(|gap| gap.path).filter(|path| wanted_as(path).is_some()).collect();
    let (manifest, scratch) = (destination.manifest(number)?, Scratch::new(scratch.to_owned())?);
    let (mut packs, mut found) = (PackReader::new(destination, &manifest.mirrored), BTreeSet::new());
    Index::load(&mut packs, &manifest.index, scratch.path())?.for_each(|path, entry| {
        destination.progress.advance(0);
        let (item, is_vital) = (wanted_as(path), layout::is_vital(path));
        if entry.stamp.is_some() && (item.is_some() || is_vital) {
            match packs.copy(&entry.chunks, &mut io::sink(), path) {
                Ok(()) => found.extend(item.cloned()),
                // Without a vital file, nothing of this backup is restored.
                Err(BackupError::Damaged(_)) if !is_vital => left.extend([path.to_owned()]),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    })?;
    left.extend(wanted.difference(&found).cloned());
    Ok((!found.is_empty()).then_some(left))
}

/// Reads the packs of a backup whose turn it is. The reader marks those that are damaged.
pub(crate) fn check_share(
    index: &Index,
    manifest: &Manifest,
    packs: &mut PackReader<'_>,
    progress: &Progress,
) -> Result<()> {
    let Summary { number, bytes, .. } = manifest.summary;
    index.for_each(|path, entry| {
        progress.advance(0);
        // The ids of packs are random.
        let mut due = entry
            .chunks
            .iter()
            .filter(|chunk| bytes <= ALWAYS_READ_BYTES || chunk.pack % ROUNDS == number % ROUNDS);
        due.try_for_each(|chunk| if_whole(packs.copy(&[*chunk], &mut io::sink(), path)).map(drop))
    })
}
