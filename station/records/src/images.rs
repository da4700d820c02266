//! The image files: `images/DIRECTORY/SEQUENCE.EXTENSION`.
//!
//! A file is on the disk before its row is committed, and is removed after its row is deleted. Rows have consecutive
//! sequence numbers, so a file is an orphan exactly if its number is outside their range.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use crate::ImageInfo;

const RECORDS_PER_DIRECTORY: u64 = 1000;
/// The usual block of a file system.
const BLOCK_BYTES: u64 = 4096;

#[derive(Clone, Debug)]
pub(crate) struct Images {
    root: PathBuf,
}

/// A file that a power cut could still damage.
#[must_use]
pub(crate) struct Unsynced {
    file: File,
    path: PathBuf,
}

impl Unsynced {
    /// Makes its content durable.
    pub(crate) fn sync(self) -> io::Result<()> {
        self.file.sync_data().inspect_err(|_| self.remove())
    }

    /// If even this fails, the file goes with its neighbours.
    fn remove(&self) {
        drop(fs::remove_file(&self.path));
    }
}

/// What a file of this length takes on the disk.
pub(crate) const fn size_on_disk(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

impl Images {
    pub(crate) fn new(store: &Path) -> Self {
        Self { root: store.join("images") }
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        lineside_disk::make_private_subdirectory(&self.root)
    }

    pub(crate) fn is_empty(&self) -> bool {
        !fs::read_dir(&self.root).is_ok_and(|mut entries| entries.next().is_some())
    }

    pub(crate) fn space(&self) -> io::Result<lineside_disk::Space> {
        lineside_disk::Space::of(&self.root)
    }

    /// Has the file system commit, which is when Btrfs frees the blocks of deleted files.
    pub(crate) fn sync_file_system(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.root)?)?)
    }

    /// Writes a file, and has the kernel begin to store it. See [`Unsynced::sync`] and [`Self::sync_names`].
    pub(crate) fn write(&self, sequence: u64, info: &ImageInfo, image: &[u8]) -> io::Result<Unsynced> {
        let directory = self.directory(sequence / RECORDS_PER_DIRECTORY);
        if !directory.is_dir() {
            lineside_disk::make_private_subdirectory(&directory)?;
        }
        let path = self.path(sequence, info);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(lineside_disk::SECRET_MODE);
        let mut written = Unsynced { file: options.open(&path)?, path };
        written.file.write_all(image).inspect_err(|_| written.remove())?;
        // This starts the writeback, so that the first sync of a group commits the journal for all. It is only advice.
        let _ = rustix::fs::fadvise(&written.file, 0, None, rustix::fs::Advice::DontNeed);
        Ok(written)
    }

    /// Makes the names of these records' files durable.
    pub(crate) fn sync_names(&self, sequences: &Range<u64>) -> io::Result<()> {
        let mut numbers = sequences.start / RECORDS_PER_DIRECTORY..=sequences.end / RECORDS_PER_DIRECTORY;
        numbers.try_for_each(|number| unless_missing(lineside_disk::sync_directory(&self.directory(number))))
    }

    /// `None` if the file is gone or has another length.
    pub(crate) fn read(&self, sequence: u64, info: &ImageInfo) -> io::Result<Option<Vec<u8>>> {
        let image = lineside_disk::read(&self.path(sequence, info), info.bytes)?;
        Ok(image.filter(|image| image.len() as u64 == info.bytes))
    }

    /// Removes the file of a row that no longer names it. After a crash before this, it goes with its row.
    pub(crate) fn remove(&self, sequence: u64, info: &ImageInfo) -> io::Result<()> {
        unless_missing(fs::remove_file(self.path(sequence, info)))
    }

    /// Removes the files of all records but the kept ones. A directory within `unread` is not read, and names that the
    /// store does not use are left alone.
    pub(crate) fn retain(&self, unread: &Range<u64>, is_kept: impl Fn(&u64) -> bool) -> io::Result<()> {
        for (number, directory) in numbered(&self.root)? {
            let first = number.saturating_mul(RECORDS_PER_DIRECTORY);
            let last = first.saturating_add(RECORDS_PER_DIRECTORY - 1);
            if (unread.contains(&first) && unread.contains(&last)) || !directory.is_dir() {
                continue;
            }
            for (sequence, file) in numbered(&directory)? {
                if !is_kept(&sequence) {
                    unless_missing(fs::remove_file(file))?;
                }
            }
            // It stays if anything is left in it.
            drop(fs::remove_dir(directory));
        }
        Ok(())
    }

    fn directory(&self, number: u64) -> PathBuf {
        self.root.join(number.to_string())
    }

    fn path(&self, sequence: u64, info: &ImageInfo) -> PathBuf {
        self.directory(sequence / RECORDS_PER_DIRECTORY).join(format!("{sequence}.{}", info.extension()))
    }
}

/// The entries whose name is a number, with or without an extension.
fn numbered(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) => return unless_missing(Err(error)).map(|()| found),
    };
    for entry in entries {
        let path = entry?.path();
        if let Some(number) = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()) {
            found.push((number, path));
        }
    }
    Ok(found)
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
