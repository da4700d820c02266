//! Changes on a local disk, as inotify reports them. Events only reduce latency: the scans find whatever they miss.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    io,
    mem::MaybeUninit,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use rustix::{
    fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags},
    io::Errno,
};
use tokio::io::{Interest, unix::AsyncFd};

use super::{source::is_ignored, watch::Writer};

/// Bytes of events that are read at once, which is a few hundred events.
const BUFFER_BYTES: usize = 16 << 10;

/// The events of a folder and its subfolders.
#[derive(Debug)]
pub(super) struct Events {
    inotify: AsyncFd<OwnedFd>,
    /// The subfolder of each watch descriptor, and whether the running scan has entered it.
    folders: Mutex<HashMap<i32, (PathBuf, bool)>>,
}

/// Events that were read together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The files that changed, each with the last known state of its writer.
    pub(super) files: HashMap<OsString, Option<Writer>>,
    /// A subfolder appeared, or events were lost.
    pub(super) needs_scan: bool,
}

impl Events {
    #[expect(
        deprecated,
        reason = "unsound only for a type that does not own its descriptor; its successor is unsafe"
    )]
    pub(super) fn new() -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        Ok(Self { inotify: AsyncFd::with_interest(inotify, Interest::READABLE)?, folders: Mutex::default() })
    }

    /// Watches a subfolder until a scan no longer enters it. Blocks on the disk.
    pub(super) fn watch(&self, directory: &Path, folder: &Path) -> io::Result<()> {
        let changes = WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::CLOSE_WRITE;
        let removals = WatchFlags::MOVE | WatchFlags::DELETE;
        // Without EXCL_UNLINK, writes to a file that has been replaced would be reported for its replacement.
        let flags = changes | removals | WatchFlags::ONLYDIR | WatchFlags::EXCL_UNLINK;
        let descriptor = inotify::add_watch(self.inotify.get_ref(), directory.join(folder), flags)?;
        self.folders.lock().insert(descriptor, (folder.to_owned(), true));
        Ok(())
    }

    /// Stops watching the subfolders that the scan has not entered.
    pub(super) fn end_scan(&self) {
        self.folders.lock().retain(|descriptor, (_, is_entered)| {
            if !*is_entered {
                // The kernel has already removed the watch of a deleted folder.
                let _gone = inotify::remove_watch(self.inotify.get_ref(), *descriptor);
            }
            std::mem::take(is_entered)
        });
    }

    /// Waits for events.
    pub(super) async fn next(&self) -> io::Result<Batch> {
        self.inotify.async_io(Interest::READABLE, |inotify| Ok(self.read(inotify)?)).await
    }

    fn read(&self, inotify: &OwnedFd) -> Result<Batch, Errno> {
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut reader = inotify::Reader::new(inotify, &mut buffer);
        let (mut batch, folders) = (Batch::default(), self.folders.lock());
        loop {
            let event = reader.next()?;
            let flags = event.events();
            let name = event.file_name().map(|name| OsStr::from_bytes(name.to_bytes()));
            match (folders.get(&event.wd()), name.filter(|name| !is_ignored(name))) {
                (Some(_), Some(_)) if flags.contains(ReadFlags::ISDIR) => {
                    batch.needs_scan |= flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO);
                }
                (Some((folder, _)), Some(name)) => {
                    let known = batch.files.entry(folder.join(name).into()).or_default();
                    *known = writer(flags).or(*known);
                }
                _ => batch.needs_scan |= flags.contains(ReadFlags::QUEUE_OVERFLOW),
            }
            if reader.is_buffer_empty() {
                return Ok(batch);
            }
        }
    }
}

fn writer(flags: ReadFlags) -> Option<Writer> {
    if flags.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::MOVED_TO) {
        Some(Writer::Closed)
    } else if flags.contains(ReadFlags::MODIFY) {
        Some(Writer::Open)
    } else {
        // A hard link is created and never closed.
        flags.contains(ReadFlags::CREATE).then_some(Writer::Unknown)
    }
}
