//! Finds the gaps of a backup that a release up to 0.6.0 made. Its manifest has no list of them, only notes.

use std::path::Path;

use super::{CANNOT, Gap, KEPT, NOT_KEPT, date};
use crate::{
    Destination, Scratch,
    destination::Manifest,
    error::{Result, if_whole},
    index::Index,
    layout::{IMAGES, RECORDS},
    packs::PackReader,
};

/// Returns the gaps that the notes name, and the one that the index shows. `scratch` is a free path.
pub(super) fn gaps(
    destination: &Destination,
    number: u64,
    manifest: &Manifest,
    scratch: &Path,
) -> Result<Vec<Gap>> {
    let (mut gaps, scratch) = (stated(manifest), Scratch::new(scratch.to_owned())?);
    let mut packs = PackReader::new(destination, &manifest.mirrored);
    let Some(index) = if_whole(Index::load(&mut packs, &manifest.index, scratch.path()))? else {
        return Ok(gaps);
    };
    let records = Path::new(RECORDS);
    let is_stated = gaps.iter().any(|gap| gap.path == records);
    if !is_stated && !index.has_files(records)? && index.has_files(Path::new(IMAGES))? {
        gaps.push(Gap::new(records, "it is missing or empty", false));
    }
    date(&mut gaps, destination, number.saturating_sub(1), &index)?;
    Ok(gaps)
}

/// The gaps that a manifest lists, or else those that its notes name.
pub(super) fn stated(manifest: &Manifest) -> Vec<Gap> {
    let noted = || manifest.summary.notes.iter().filter_map(|note| from_note(note)).collect();
    manifest.gaps.clone().unwrap_or_else(noted)
}

fn from_note(note: &str) -> Option<Gap> {
    let (path, rest) = note.split_once(CANNOT)?;
    let (why, copy) = rest.rsplit_once("): ")?;
    [KEPT, NOT_KEPT].contains(&copy).then(|| Gap::new(Path::new(path), why, copy == KEPT))
}
