//! Stores the members' addresses beside the identity, so that a program also starts while its seeds are down.
//!
//! An address is only a hint: mutual TLS decides whether a member is there.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use lineside_disk::{FileWorker, StateFile};
use tracing::warn;

use super::connect::{REFRESH_INTERVAL, Shared, distinct_addresses};
use crate::Roster;

const FILE_NAME: &str = "members.json";

/// The read limit: several times the longest list of IPv6 addresses.
const FILE_BYTES_MAX: u64 = 16 << 10;

pub(super) struct MemberCache {
    path: PathBuf,
    /// Most recently seen first.
    addresses: Vec<SocketAddr>,
    worker: FileWorker,
}

impl MemberCache {
    /// Reads the cache in an identity directory. A missing or damaged one is empty.
    pub(super) fn load(directory: &Path) -> Self {
        let path = directory.join(FILE_NAME);
        let addresses = read(&path).unwrap_or_else(|error| {
            warn!(path = %path.display(), %error, "cannot read the cached members; using only the given addresses");
            Vec::new()
        });
        Self { path, addresses, worker: FileWorker::default() }
    }

    pub(super) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Follows the member list until the task is aborted. It is a separate task, so that a slow disk cannot delay a
    /// refresh.
    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            self.update(&shared.roster.load_full()).await;
        }
    }

    /// Writes the cache if the roster has a new address.
    pub(super) async fn update(&mut self, roster: &Roster) {
        // Older addresses stay, because a member that has just started may list only itself.
        let current = roster.rows().iter().map(|row| row.address);
        let merged = distinct_addresses(current.chain(self.addresses.iter().copied()));
        if merged.iter().all(|address| self.addresses.contains(address)) {
            return;
        }
        // Update even if the write fails, so that a read-only directory causes one warning for each change, not for
        // each refresh.
        self.addresses.clone_from(&merged);
        let path = self.path.clone();
        if let Err(error) =
            self.worker.run(move || write(&path, &merged).map_err(|error| error.to_string())).await
        {
            warn!(path = %self.path.display(), %error, "cannot cache the members for the next start");
        }
    }
}

fn read(path: &Path) -> io::Result<Vec<SocketAddr>> {
    Ok(StateFile::new(path, FILE_BYTES_MAX).read()?.unwrap_or_default())
}

fn write(path: &Path, addresses: &[SocketAddr]) -> io::Result<()> {
    StateFile::new(path, FILE_BYTES_MAX).write(&addresses)
}
