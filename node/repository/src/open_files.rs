//! Finds the files that processes have open for writing. Such a file may have its full length and half of its content.

use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    os::unix::fs::MetadataExt as _,
    path::Path,
};

/// The owner's write permission, which a link in `/proc/PID/fd` has if its descriptor can write.
const WRITABLE: u32 = 0o200;

/// The files that are open for writing, by device and inode.
#[derive(Debug)]
pub struct OpenFiles(BTreeSet<(u64, u64)>);

impl OpenFiles {
    /// Lists those of the processes that this one may inspect: its user's, or for root all, in its PID namespace.
    /// `directory` limits the search, since any other file may be on a network drive that hangs.
    #[must_use]
    pub fn below(directory: &Path) -> Self {
        let entries =
            |path: &Path| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let links = entries(Path::new("/proc")).flat_map(|process| entries(&process.join("fd")));
        let writing = links.filter(|link| {
            fs::read_link(link).is_ok_and(|target| target.starts_with(directory))
                && fs::symlink_metadata(link).is_ok_and(|link| link.mode() & WRITABLE != 0)
        });
        Self(writing.filter_map(|link| fs::metadata(link).ok()).map(|file| identity(&file)).collect())
    }

    /// Whether this file was open for writing.
    #[must_use]
    pub fn contains(&self, file: &Path) -> bool {
        !self.0.is_empty() && fs::metadata(file).is_ok_and(|file| self.0.contains(&identity(&file)))
    }
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_writer_counts_and_only_until_it_closes() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let file = root.join("model.onnx");
        let writer = fs::File::create(&file).unwrap();
        let _reader = fs::File::open(&file).unwrap();
        assert!(OpenFiles::below(&root).contains(&file));
        drop(writer);
        // A child that another test has just forked holds the descriptor until it executes.
        assert!((0..1000).any(|_| !OpenFiles::below(&root).contains(&file)));
    }
}
