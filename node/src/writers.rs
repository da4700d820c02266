//! Follows which files of the repository are being written, by inotify's events.
//!
//! This sees the writers that [`OpenFiles`](lineside_node_repository::open_files::OpenFiles) does not: other users,
//! and processes outside a container. It misses one that has written nothing since the watch began.

use std::{
    collections::BTreeSet,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use notify::{
    Event, EventKind,
    event::{AccessKind, AccessMode, ModifyKind},
};
use parking_lot::Mutex;

/// The most files that are tracked. A copy has a few open at a time.
const FILES_MAX: usize = 4096;

/// The files that were written and not closed.
#[derive(Debug, Default)]
pub(crate) struct Writers(Mutex<BTreeSet<PathBuf>>);

impl Writers {
    pub(crate) fn record(&self, event: &Event) {
        // The event of a close may be among the lost ones.
        if event.need_rescan() {
            return self.clear();
        }
        let mut open = self.0.lock();
        for path in &event.paths {
            match event.kind {
                EventKind::Modify(ModifyKind::Data(_))
                    if open.len() < FILES_MAX && !open.contains(path) && was_written(path) =>
                {
                    open.insert(path.clone());
                }
                EventKind::Access(AccessKind::Close(AccessMode::Write))
                | EventKind::Modify(ModifyKind::Name(_))
                | EventKind::Remove(_) => open.retain(|file| !file.starts_with(path)),
                _ => {}
            }
        }
    }

    pub(crate) fn contains(&self, file: &Path) -> bool {
        self.0.lock().contains(file)
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// Tells a write from rsync setting the time of a closed file, which is the same event. Only a write sets both times.
fn was_written(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| (file.mtime(), file.mtime_nsec()) == (file.ctime(), file.ctime_nsec()))
}
