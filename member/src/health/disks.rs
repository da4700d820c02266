//! Measures the file systems that a member's stores are on.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use lineside_diagnosis::capacity;
use lineside_disk::Space;
use lineside_wire::Diagnostic;

use crate::config::Config;

/// One file system, under the first of the member's directories that is on it.
pub(super) struct Disk {
    /// The directory's role, which is the label of its metrics.
    pub(super) name: &'static str,
    pub(super) space: Space,
    directory: PathBuf,
    device: u64,
    /// The size of its largest database, which a backup's snapshot needs once more.
    snapshot: u64,
}

impl Disk {
    pub(super) fn diagnostic(&self) -> Option<Diagnostic> {
        let Space { free, reserve, .. } = self.space;
        // Records leave the whole headroom, so a disk that they alone have filled does not warn.
        capacity::disk(&self.directory, free, reserve + self.snapshot + self.space.headroom() / 2, reserve)
    }
}

/// Measures each file system once. `jobs_percent` is an explicit `jobs.disk_free_percent`. It blocks.
pub(super) fn measure(config: &Config, jobs_percent: Option<u64>) -> Vec<Disk> {
    let data_dir = config.data_dir();
    // Any of these may be a mount, or a link to another disk.
    let stores = ["records", "jobs", "copies"].map(|name| (name, data_dir.join(name)));
    let cache = config.model_cache().map(|cache| ("cache", cache));
    let mut disks = Vec::<Disk>::new();
    for (name, directory) in [("data", data_dir)].into_iter().chain(stores).chain(cache) {
        let (Ok(metadata), Ok(space)) = (fs::metadata(&directory), Space::of(&directory)) else { continue };
        let (device, snapshot) = (metadata.dev(), database_bytes(&directory, name));
        let space = space.with_reserve_percent_min(jobs_percent.filter(|_| name == "jobs").unwrap_or(0));
        if let Some(known) = disks.iter_mut().find(|disk| disk.device == device) {
            known.space.reserve = known.space.reserve.max(space.reserve);
            known.snapshot = known.snapshot.max(snapshot);
        } else if space.size > 0 {
            disks.push(Disk { name, space, directory, device, snapshot });
        }
    }
    disks
}

fn database_bytes(directory: &Path, store: &str) -> u64 {
    fs::metadata(directory.join(format!("{store}.db"))).map_or(0, |file| file.len())
}
