//! The results of validation runs on disk, so that a node that restarts need not validate every model again.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Once,
    time::SystemTime,
};

use lineside_disk::{self as disk, SECRET_MODE};
use lineside_node_repository::{
    digest::{Sha256, is_hash},
    settings::Settings,
};
use tracing::warn;

use super::{LINE_BYTES_MAX, ValidationResult, ValidationTarget, decisive};

/// The directory of the findings, in the node's cache.
pub(crate) const DIRECTORY: &str = "trials";

/// Most findings. Four times as many versions as a node serves; beyond, the oldest goes.
const RESULTS_MAX: usize = 256;

/// Where the finding about a model lies: named by what it holds for. `None` when the model's files have no hash.
pub(super) fn place(cache: &Path, subject: &ValidationTarget<'_>, settings: &Settings) -> Option<PathBuf> {
    let sha256 = &subject.scanned.sha256;
    // Another version of Lineside may measure otherwise.
    let about = [subject.library_name, env!("CARGO_PKG_VERSION"), &decisive(&subject.files.model, settings)]
        .join("\n");
    let about = Sha256::of(about.as_bytes());
    is_hash(sha256).then(|| cache.join(DIRECTORY).join(format!("{sha256}-{about}.json")))
}

/// What was found before. A file that is damaged counts as none: the model is tried again, and the file written anew.
pub(super) fn read(place: &Path) -> Option<ValidationResult> {
    let mut bytes = Vec::new();
    File::open(place).ok()?.take(LINE_BYTES_MAX as u64).read_to_end(&mut bytes).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// So that a full disk is told of once, and not with each model.
static TOLD: Once = Once::new();

/// Keeps a finding. A disk that takes none costs the next start a trial, and is no reason not to serve.
pub(super) fn write(place: &Path, tried: &ValidationResult) {
    let kept = write_whole(place, tried).and_then(|()| thin_out(place.parent().unwrap_or(Path::new("."))));
    if let Err(error) = kept {
        TOLD.call_once(|| {
            let place = place.parent().unwrap_or(place).display();
            warn!(%place, %error, "validation results cannot be saved: each start validates the models \
                                   again");
        });
    }
}

fn write_whole(place: &Path, tried: &ValidationResult) -> io::Result<()> {
    fs::create_dir_all(place.parent().unwrap_or(Path::new(".")))?;
    disk::write_whole(place, &serde_json::to_vec(tried)?, SECRET_MODE)
}

/// Removes the oldest files beyond the limit, those of a write that was cut off too.
fn thin_out(directory: &Path) -> io::Result<()> {
    let mut files: Vec<(SystemTime, PathBuf)> = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        files.push((entry.metadata()?.modified()?, entry.path()));
    }
    files.sort();
    let beyond = files.len().saturating_sub(RESULTS_MAX);
    files.iter().take(beyond).try_for_each(|(_, path)| fs::remove_file(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_few_whole_and_read_again() {
        let home = tempfile::tempdir().unwrap();
        let place = |at: usize| home.path().join(DIRECTORY).join(format!("{at}.json"));
        let tried = ValidationResult { memory_bytes: 7, ..ValidationResult::default() };
        for at in 0..RESULTS_MAX + 5 {
            write(&place(at), &tried);
        }
        let left = fs::read_dir(home.path().join(DIRECTORY)).unwrap().count();
        assert_eq!((left, read(&place(RESULTS_MAX + 4))), (RESULTS_MAX, Some(tried.clone())));

        fs::write(place(300), "{\"memory_by").unwrap();
        assert_eq!((read(&place(300)), read(&place(301))), (None, None));
        write(&place(300), &tried);
        assert_eq!(read(&place(300)), Some(tried));
    }
}
