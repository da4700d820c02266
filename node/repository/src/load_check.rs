//! Asks somebody else whether a version may be loaded at all, and sees that what is opened is what was checked.
//!
//! Between the two, its files can be overwritten. Hashing them again would not show it: who exchanges a file can put the
//! old one back. So each file has a mark, with the time of its last change that the system itself keeps and no program sets.

use std::{
    collections::BTreeMap,
    fmt, fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use crossbeam_channel::{Receiver, Sender, bounded};
use lineside_wire::ModelName;

use crate::{VersionFiles, layout::VersionId, listing::contents::Scan};

/// The clock by which the system dates changes moves on at least this often.
const CLOCK_TICK: Duration = Duration::from_millis(20);

type Check = dyn Fn(&ModelName, &BTreeMap<String, PathBuf>) -> Result<(), String> + Send + Sync;

/// Says of the files of a version whether they may be loaded; the error is for the person who put them there.
#[derive(Clone)]
pub struct LoadCheck {
    check: Arc<Check>,
    repeat: Sender<()>,
    repeats: Receiver<()>,
}

impl LoadCheck {
    /// Asks this before each load, with a model's name and all files of the version by the path that each has for every
    /// member. It may take as long as reading them does.
    pub fn new(
        check: impl Fn(&ModelName, &BTreeMap<String, PathBuf>) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        // One is enough: whoever hears it checks everything that was refused.
        let (repeat, repeats) = bounded(1);
        Self { check: Arc::new(check), repeat, repeats }
    }

    /// It may say something else now: what was refused is checked again.
    pub fn repeat(&self) {
        let _full = self.repeat.try_send(());
    }

    pub const fn repeats(&self) -> &Receiver<()> {
        &self.repeats
    }

    /// Checks the files of a version.
    ///
    /// # Errors
    /// It may not be loaded.
    pub fn of(&self, scan: &Scan, id: &VersionId) -> Result<CheckedFiles, String> {
        let place = VersionPlace { scan: scan.only(id), id: id.clone() };
        let seal = place.checked(self)?;
        Ok(CheckedFiles(Arc::new(CheckState { check: self.clone(), place, seal: Mutex::new((0, seal)) })))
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

/// The files of a version that may be loaded. Whoever opens them begins with [`Self::begin`], and asks at the end whether they
/// were all the time what was checked.
#[derive(Clone)]
pub struct CheckedFiles(Arc<CheckState>);

struct CheckState {
    check: LoadCheck,
    place: VersionPlace,
    /// The last one, and how many there were before it.
    seal: Mutex<(u64, Seal)>,
}

impl CheckedFiles {
    /// Begins to open them.
    pub fn begin(&self) -> OpenAttempt {
        let number = self.0.seal.lock().unwrap_or_else(PoisonError::into_inner).0;
        OpenAttempt { files: self.clone(), number }
    }
}

/// Files that are being opened. Several sessions may do so at one time, and each has the seal that it began with: what another
/// one has checked meanwhile says nothing about what was opened before.
pub struct OpenAttempt {
    files: CheckedFiles,
    number: u64,
}

impl OpenAttempt {
    /// Whether nothing has changed since they were checked, so that what was opened is what was checked. Where something
    /// has, they are checked again, for the next time that they are opened.
    ///
    /// # Errors
    /// They may be loaded no longer.
    pub fn is_as_checked(&self) -> Result<bool, String> {
        let CheckState { check, place, seal } = &*self.files.0;
        let mut last = seal.lock().unwrap_or_else(PoisonError::into_inner);
        let (number, seal) = &mut *last;
        if place.list().is_ok_and(|listed| seal.holds(&listed)) {
            return Ok(*number == self.number);
        }
        *seal = place.checked(check)?;
        *number += 1;
        Ok(false)
    }

    /// The same for whoever cannot open them again at once.
    ///
    /// # Errors
    /// What was opened must not be used.
    pub fn confirm(&self) -> Result<(), String> {
        if self.is_as_checked()? { Ok(()) } else { Err(CHANGED.to_owned()) }
    }
}

/// Of files that were written to between their check and their use.
pub const CHANGED: &str =
    "its files were changed while they were loaded: they are loaded again once they stop changing";

impl fmt::Debug for CheckedFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CheckedFiles").field(&self.0.place.id).finish()
    }
}

impl PartialEq for CheckedFiles {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for CheckedFiles {}

/// Where a version lies.
struct VersionPlace {
    /// Of this version alone; nobody has looked at its files.
    scan: Scan,
    id: VersionId,
}

impl VersionPlace {
    /// The files that lie there now.
    fn list(&self) -> Result<VersionFiles, String> {
        let mut scan = self.scan.clone();
        scan.look_at(&self.id.name, [self.id.version]);
        let files = scan.version_files(&self.id);
        files.ok_or_else(|| "one of its files is outside the repository, and cannot be checked".to_owned())
    }

    /// Has them checked. Their seal is from before, so that it does not hold where they change meanwhile.
    fn checked(&self, check: &LoadCheck) -> Result<Seal, String> {
        let listed = self.list()?;
        let files = listed.with_weights();
        let marks = marks(files.values());
        // What changes from now on has another time than what was just written.
        thread::sleep(CLOCK_TICK);
        (check.check)(&self.id.name, &files)?;
        Ok(Seal { listed, marks })
    }
}

/// The files of a version at one moment.
struct Seal {
    listed: VersionFiles,
    /// Also of weights that only the model's file names.
    marks: BTreeMap<PathBuf, Option<Mark>>,
}

impl Seal {
    fn holds(&self, now: &VersionFiles) -> bool {
        self.listed == *now && marks(self.marks.keys()) == self.marks
    }
}

/// Detects that files were written, replaced or removed since they were first added.
#[derive(Debug, Default)]
pub struct ChangeDetector(BTreeMap<PathBuf, Option<Mark>>);

impl ChangeDetector {
    pub fn add(&mut self, files: &[impl AsRef<Path>]) {
        for (file, mark) in marks(files.iter()) {
            self.0.entry(file).or_insert(mark);
        }
    }

    pub fn has_changed(&self) -> bool {
        marks(self.0.keys()) != self.0
    }

    /// Forgets the changes so far.
    pub fn reset(&mut self) {
        self.0 = marks(self.0.keys());
    }
}

/// One file at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    device: u64,
    inode: u64,
    bytes: u64,
    /// Seconds and nanoseconds.
    changed: (i64, i64),
}

fn marks(files: impl Iterator<Item = impl AsRef<Path>>) -> BTreeMap<PathBuf, Option<Mark>> {
    let of = |path: &Path| {
        let metadata = fs::metadata(path).ok()?;
        Some(Mark {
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
    fn what_one_session_has_checked_says_nothing_about_what_another_one_opened() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("press.onnx");
        fs::write(&file, "signed").unwrap();
        let check = LoadCheck::new(|_, files| {
            let text = fs::read_to_string(&files["version/model.onnx"]).unwrap();
            if text.starts_with("signed") { Ok(()) } else { Err("nobody has signed it".to_owned()) }
        });
        let id = VersionId { name: "press".parse().unwrap(), version: ModelVersion::ONLY };
        let files = check.of(&read(home.path(), &BTreeSet::new(), &[]).unwrap(), &id).unwrap();
        assert_eq!(files.begin().is_as_checked(), Ok(true));

        let (first, second) = (files.begin(), files.begin());
        // The second one opens this.
        fs::write(&file, "a stranger's").unwrap();
        fs::write(&file, "signed anew").unwrap();
        assert_eq!(first.is_as_checked(), Ok(false), "it has the new file checked");
        assert_eq!(second.is_as_checked(), Ok(false), "and that was not what the second one opened");
        assert_eq!(files.begin().is_as_checked(), Ok(true));
    }
}
