//! What a backup lacks, or has only from an earlier run.

mod migrate;

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    Destination,
    error::Result,
    index::Index,
    layout::{JOBS, RECORDS},
};

/// Most gaps that a backup lists one by one. One more stands for the directory that has all the others.
const GAPS_MAX: usize = 20;

/// The parts of a gap's note.
const CANNOT: &str = " cannot be backed up (";
const KEPT: &str = "its last good copy is kept";
const NOT_KEPT: &str = "this backup has no good copy";

/// A file or directory that a backup could not copy. A backup with a gap is *incomplete*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Gap {
    /// Its path in the data directory.
    pub path: PathBuf,
    /// Why it was not copied.
    pub why: String,
    /// Whether the backup has the copy that an earlier one made.
    pub has_copy: bool,
    /// When that copy was made, in seconds since 1970, if that is known.
    pub copy_time: Option<u64>,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = if self.path.as_os_str().is_empty() { Path::new(".") } else { &self.path };
        let copy = if self.has_copy { KEPT } else { NOT_KEPT };
        write!(f, "{}{CANNOT}{}): {copy}", path.display(), self.why)
    }
}

impl Gap {
    fn new(path: &Path, why: &str, has_copy: bool) -> Self {
        // JSON has no other paths than UTF-8.
        Self {
            path: path.to_string_lossy().into_owned().into(),
            why: why.to_owned(),
            has_copy,
            copy_time: None,
        }
    }
}

impl Destination {
    /// What a backup lacks, or has only from an earlier run. `scratch` is a free path.
    ///
    /// # Errors
    /// Its manifest is missing or damaged, or the disk refuses.
    pub fn gaps(&self, number: u64, scratch: &Path) -> Result<Vec<Gap>> {
        let manifest = self.manifest(number)?;
        match manifest.gaps {
            Some(gaps) => Ok(gaps),
            None => migrate::gaps(self, number, &manifest, scratch),
        }
    }
}

/// Lists the paths that a capture has found `damaged`, the least nested first.
pub(crate) fn list(damaged: &BTreeMap<PathBuf, (String, bool)>) -> Vec<Gap> {
    let mut gaps = Vec::from_iter(damaged.iter().map(|(path, (why, is_kept))| Gap::new(path, why, *is_kept)));
    gaps.sort_by_key(|gap| gap.path.iter().count());
    if gaps.len() > GAPS_MAX + 1 {
        let rest = gaps.split_off(GAPS_MAX);
        let common = rest[0].path.ancestors().find(|up| rest.iter().all(|gap| gap.path.starts_with(up)));
        let why = format!("{} more of its files, the first with: {}", rest.len(), rest[0].why);
        gaps.push(Gap::new(common.unwrap_or(Path::new("")), &why, rest.iter().all(|gap| gap.has_copy)));
    }
    gaps
}

/// Sets the times of the copies in `index` that were taken over from the backup `base`.
pub(crate) fn date(gaps: &mut [Gap], destination: &Destination, base: u64, index: &Index) -> Result<()> {
    for gap in gaps.iter_mut().filter(|gap| gap.has_copy) {
        // The file of a database is a snapshot, so it has its time also once the backup that took it is deleted.
        let is_snapshot = [RECORDS, JOBS].map(Path::new).contains(&gap.path.as_path());
        let stamp = index.get(&gap.path)?.and_then(|entry| entry.stamp).filter(|_| is_snapshot);
        let written = stamp.and_then(|stamp| u64::try_from(stamp.modified.0).ok());
        gap.copy_time = copy_time(destination, base, &gap.path).or(written);
    }
    Ok(())
}

/// When the oldest part of `path` in the backup `number` was copied.
fn copy_time(destination: &Destination, number: u64, path: &Path) -> Option<u64> {
    for number in (1..=number).rev() {
        let manifest = destination.manifest(number).ok()?;
        let overlaps = |gap: &Gap| path.starts_with(&gap.path) || gap.path.starts_with(path);
        match migrate::stated(&manifest).into_iter().filter(overlaps).map(|gap| gap.copy_time).min() {
            None => return Some(manifest.summary.time),
            Some(time) if manifest.gaps.is_some() => return time,
            // A note has no time, so the backup before has to tell.
            Some(_) => {}
        }
    }
    None
}
