//! Runs an external check on a version before it is loaded, and verifies that the files that are opened are those that
//! were checked.
//!
//! The files can be overwritten between the check and the load. Hashing them again would not reveal that, because an
//! attacker can swap the original back. So each file's fingerprint includes its ctime, which no program can set.

use std::{
    collections::BTreeMap,
    fmt, fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use crossbeam_channel::{Receiver, Sender, bounded};
use lineside_wire::ModelName;
use parking_lot::Mutex;

use crate::{LoadError, VersionFiles, layout::VersionId, listing::contents::Scan};

/// An upper bound on the resolution of file timestamps.
const CLOCK_TICK: Duration = Duration::from_millis(20);

type Check = dyn Fn(&ModelName, &BTreeMap<String, PathBuf>) -> Result<(), LoadError> + Send + Sync;

/// Decides whether a version's files may be loaded. Its error addresses the user who supplied them.
#[derive(Clone)]
pub struct LoadCheck {
    check: Arc<Check>,
    repeat: Sender<()>,
    repeats: Receiver<()>,
}

impl LoadCheck {
    /// Calls `check` before each load, with the model's name and all files of the version by their manifest paths. It
    /// may take as long as reading the files does.
    pub fn new(
        check: impl Fn(&ModelName, &BTreeMap<String, PathBuf>) -> Result<(), LoadError> + Send + Sync + 'static,
    ) -> Self {
        // One pending signal is enough: its receiver rechecks everything that was rejected.
        let (repeat, repeats) = bounded(1);
        Self { check: Arc::new(check), repeat, repeats }
    }

    /// Signals that the check's result may have changed, so that rejected versions are checked again.
    pub fn repeat(&self) {
        let _full = self.repeat.try_send(());
    }

    pub const fn repeats(&self) -> &Receiver<()> {
        &self.repeats
    }

    /// Checks the files of a version.
    ///
    /// # Errors
    /// The version must not be loaded.
    pub fn of(&self, scan: &Scan, id: &VersionId) -> Result<CheckedFiles, LoadError> {
        let location = VersionLocation { scan: scan.only(id), id: id.clone() };
        let snapshot = location.run_check(self)?;
        Ok(CheckedFiles(Arc::new(CheckState {
            check: self.clone(),
            location,
            snapshot: Mutex::new((0, snapshot)),
        })))
    }
}

impl fmt::Debug for LoadCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoadCheck")
    }
}

impl PartialEq for LoadCheck {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.check, &other.check)
    }
}

impl Eq for LoadCheck {}

/// The files of a version that passed the check. Call [`Self::begin`] before opening them, and confirm afterwards that
/// they did not change.
#[derive(Clone)]
pub struct CheckedFiles(Arc<CheckState>);

struct CheckState {
    check: LoadCheck,
    location: VersionLocation,
    /// The number of earlier checks, and the snapshot of the latest one.
    snapshot: Mutex<(u64, CheckSnapshot)>,
}

impl CheckedFiles {
    /// Starts an attempt to open the files.
    pub fn begin(&self) -> OpenAttempt {
        let generation = self.0.snapshot.lock().0;
        OpenAttempt { files: self.clone(), generation }
    }
}

/// An attempt to open checked files. Several sessions may do so at once, and each remembers the check that it started
/// with: a later check by another session says nothing about files that were opened before it.
pub struct OpenAttempt {
    files: CheckedFiles,
    generation: u64,
}

impl OpenAttempt {
    /// Whether the files are unchanged since the check that this attempt started with. Changed files are checked again,
    /// for the next attempt.
    ///
    /// # Errors
    /// The changed files fail the check.
    pub fn is_as_checked(&self) -> Result<bool, LoadError> {
        let CheckState { check, location, snapshot } = &*self.files.0;
        let mut last = snapshot.lock();
        let (generation, snapshot) = &mut *last;
        if location.list().is_ok_and(|listed| snapshot.is_current(&listed)) {
            return Ok(*generation == self.generation);
        }
        *snapshot = location.run_check(check)?;
        *generation += 1;
        Ok(false)
    }

    /// Like [`Self::is_as_checked`], for a caller that cannot retry immediately.
    ///
    /// # Errors
    /// The opened files must not be used.
    pub fn confirm(&self) -> Result<(), LoadError> {
        if self.is_as_checked()? { Ok(()) } else { Err(LoadError::Changed) }
    }
}

impl fmt::Debug for CheckedFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CheckedFiles").field(&self.0.location.id).finish()
    }
}

impl PartialEq for CheckedFiles {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for CheckedFiles {}

/// The location of a version.
struct VersionLocation {
    /// A scan of only this version, without stamps.
    scan: Scan,
    id: VersionId,
}

impl VersionLocation {
    /// Lists the version's current files.
    fn list(&self) -> Result<VersionFiles, LoadError> {
        let mut scan = self.scan.clone();
        scan.look_at(&self.id.name, [self.id.version]);
        let files = scan.version_files(&self.id);
        files.ok_or_else(|| {
            LoadError::Files("one of its files is outside the repository, and cannot be checked".to_owned())
        })
    }

    /// Runs the check. The snapshot is taken first, so that any change during the check invalidates it.
    fn run_check(&self, check: &LoadCheck) -> Result<CheckSnapshot, LoadError> {
        let listed = self.list()?;
        let files = listed.with_weights();
        let fingerprints = fingerprints(files.values());
        // Wait, so that any later change gets a different ctime from the latest write.
        thread::sleep(CLOCK_TICK);
        (check.check)(&self.id.name, &files)?;
        Ok(CheckSnapshot { listed, fingerprints })
    }
}

/// The state of a version's files just before a check.
struct CheckSnapshot {
    listed: VersionFiles,
    /// Includes external weights, which only the model's file names.
    fingerprints: BTreeMap<PathBuf, Option<Fingerprint>>,
}

impl CheckSnapshot {
    fn is_current(&self, now: &VersionFiles) -> bool {
        self.listed == *now && fingerprints(self.fingerprints.keys()) == self.fingerprints
    }
}

/// Detects that files were written, replaced or removed since they were first added.
#[derive(Debug, Default)]
pub struct ChangeDetector(BTreeMap<PathBuf, Option<Fingerprint>>);

impl ChangeDetector {
    pub fn add(&mut self, files: &[impl AsRef<Path>]) {
        for (file, fingerprint) in fingerprints(files.iter()) {
            self.0.entry(file).or_insert(fingerprint);
        }
    }

    pub fn has_changed(&self) -> bool {
        fingerprints(self.0.keys()) != self.0
    }

    /// Forgets the changes so far.
    pub fn reset(&mut self) {
        self.0 = fingerprints(self.0.keys());
    }
}

/// The identity, size and ctime of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fingerprint {
    device: u64,
    inode: u64,
    bytes: u64,
    /// The ctime, in seconds and nanoseconds.
    changed: (i64, i64),
}

fn fingerprints(files: impl Iterator<Item = impl AsRef<Path>>) -> BTreeMap<PathBuf, Option<Fingerprint>> {
    let of = |path: &Path| {
        let metadata = fs::metadata(path).ok()?;
        Some(Fingerprint {
            device: metadata.dev(),
            inode: metadata.ino(),
            bytes: metadata.len(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        })
    };
    files.map(|path| (path.as_ref().to_owned(), of(path.as_ref()))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use lineside_wire::ModelVersion;

    use super::*;
    use crate::read;

    #[test]
    fn recheck_by_one_session_does_not_validate_what_another_opened() {
        let repository = tempfile::tempdir().unwrap();
        let file = repository.path().join("press.onnx");
        fs::write(&file, "signed").unwrap();
        let check = LoadCheck::new(|_, files| {
            let text = fs::read_to_string(&files["version/model.onnx"]).unwrap();
            if text.starts_with("signed") {
                Ok(())
            } else {
                Err(LoadError::Rejected("nobody has signed it".to_owned()))
            }
        });
        let id = VersionId { name: "press".parse().unwrap(), version: ModelVersion::ONLY };
        let files = check.of(&read(repository.path(), &BTreeSet::new(), &[]).unwrap(), &id).unwrap();
        assert_eq!(files.begin().is_as_checked(), Ok(true));

        let (first, second) = (files.begin(), files.begin());
        // The second session opens this content.
        fs::write(&file, "a stranger's").unwrap();
        fs::write(&file, "signed anew").unwrap();
        assert_eq!(first.is_as_checked(), Ok(false), "it has the new file checked");
        assert_eq!(second.is_as_checked(), Ok(false), "and that was not what the second one opened");
        assert_eq!(files.begin().is_as_checked(), Ok(true));
    }
}
