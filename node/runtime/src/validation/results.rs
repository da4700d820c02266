//! The results of validation runs on disk, so that a node that restarts need not validate every model again.

use std::{
    fs::{self},
    io,
    path::{Path, PathBuf},
    sync::Once,
    time::SystemTime,
};

use lineside_disk::StateFile;
use lineside_node_repository::{
    digest::{Sha256, is_hash},
    settings::Settings,
};
use tracing::warn;

use super::{LINE_BYTES_MAX, ValidationResult, ValidationTarget, relevant_settings};

/// The directory of the results, in the node's cache.
pub(crate) const DIRECTORY: &str = "trials";

/// The maximum number of cached results: four times as many versions as a node serves. The oldest are evicted.
const RESULTS_MAX: usize = 256;

/// Returns the path of a model's result, which is named after everything that the result depends on. `None` if the
/// model's files have no hash.
pub(super) fn path(cache: &Path, target: &ValidationTarget<'_>, settings: &Settings) -> Option<PathBuf> {
    let sha256 = &target.scanned.sha256;
    // Another version of Lineside may measure differently.
    let context =
        [target.library_name, env!("CARGO_PKG_VERSION"), &relevant_settings(&target.files.model, settings)]
            .join("\n");
    let context = Sha256::of(context.as_bytes());
    is_hash(sha256).then(|| cache.join(DIRECTORY).join(format!("{sha256}-{context}.json")))
}

/// Reads a cached result. A corrupt file counts as a miss, so the model is validated again and the file is rewritten.
pub(super) fn read(path: &Path) -> Option<ValidationResult> {
    StateFile::new(path, LINE_BYTES_MAX as u64).read().ok()?
}

/// Ensures that a full disk is logged once, not for each model.
static WARN_ONCE: Once = Once::new();

/// Caches a result. A failed write only costs the next start a validation run, so it does not prevent serving.
pub(super) fn write(path: &Path, result: &ValidationResult) {
    let outcome =
        write_atomically(path, result).and_then(|()| evict_oldest(path.parent().unwrap_or(Path::new("."))));
    if let Err(error) = outcome {
        WARN_ONCE.call_once(|| {
            let place = path.parent().unwrap_or(path).display();
            warn!(%place, %error, "validation results cannot be saved: each start validates the models \
                                   again");
        });
    }
}

fn write_atomically(path: &Path, result: &ValidationResult) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
    StateFile::new(path, LINE_BYTES_MAX as u64).write(result)
}

/// Evicts the oldest files beyond the limit, including those of interrupted writes.
fn evict_oldest(directory: &Path) -> io::Result<()> {
    let mut files: Vec<(SystemTime, PathBuf)> = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        files.push((entry.metadata()?.modified()?, entry.path()));
    }
    files.sort();
    let excess = files.len().saturating_sub(RESULTS_MAX);
    files.iter().take(excess).try_for_each(|(_, path)| fs::remove_file(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_bounded_and_a_corrupt_one_is_a_miss() {
        let home = tempfile::tempdir().unwrap();
        let path = |at: usize| home.path().join(DIRECTORY).join(format!("{at}.json"));
        let result = ValidationResult { memory_bytes: 7, ..ValidationResult::default() };
        for at in 0..RESULTS_MAX + 5 {
            write(&path(at), &result);
        }
        let left = fs::read_dir(home.path().join(DIRECTORY)).unwrap().count();
        assert_eq!((left, read(&path(RESULTS_MAX + 4))), (RESULTS_MAX, Some(result.clone())));

        fs::write(path(300), "{\"memory_by").unwrap();
        assert_eq!((read(&path(300)), read(&path(301))), (None, None));
        write(&path(300), &result);
        assert_eq!(read(&path(300)), Some(result));
    }
}
