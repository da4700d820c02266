//! Keeps a version from loading while one of its files is open for writing.

use std::{
    cell::OnceCell,
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use lineside_node_repository::{Scan, Stamps, VersionId, open_files::OpenFiles};

use super::Loader;

/// The reason that is listed for such a version.
pub(super) fn reason(file: &Path) -> String {
    format!("{} is open for writing: it is loaded once its writer closes it", file.display())
}

impl Loader {
    /// Checks the versions that should serve, and those that stand in for them, if their files have changed.
    pub(super) fn find_open_files(&mut self, scan: &mut Scan) {
        let open = OnceCell::new();
        let before = std::mem::take(&mut self.complete);
        for name in scan.names() {
            let mut checked = BTreeSet::new();
            while let Some(version) = self.chosen(scan, &name).difference(&checked).next().copied() {
                checked.insert(version);
                scan.look_at(&name, [version]);
                let id = VersionId { name: name.clone(), version };
                let Some(stamps) = scan.stamps(&id).filter(|_| !scan.is_replica(&id)) else { continue };
                let is_new = before.get(&id) != Some(stamps);
                match is_new.then(|| self.open_file(stamps, open.get_or_init(|| self.open_files()))).flatten()
                {
                    Some(file) => self.known_of(&name, version).open_file = Some(file),
                    None => drop(self.complete.insert(id, stamps.clone())),
                }
            }
        }
    }

    pub(super) fn open_files(&self) -> OpenFiles {
        OpenFiles::below(&self.context.opener.repository.canonicalize().unwrap_or_default())
    }

    /// Returns a file of a version that is open for writing.
    pub(super) fn open_file(&self, stamps: &Stamps, open: &OpenFiles) -> Option<PathBuf> {
        stamps.paths().find(|file| self.writers.contains(file) || open.contains(file)).map(Path::to_owned)
    }
}
