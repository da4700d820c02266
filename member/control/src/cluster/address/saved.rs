//! Persists known-good addresses, so that a cluster of multi-homed machines can restart without mDNS.

use std::{collections::BTreeMap, io, net::IpAddr, path::Path};

use lineside_disk::StateFile;
use lineside_mesh::PeerAddresses;
use lineside_wire::NodeId;
use serde::{Deserialize, Serialize};

/// The file name, relative to the state directory.
pub const FILE: &str = "addresses.json";

/// Enough for a full address book of IPv6 addresses.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The file's contents. If every machine has a single address, they are empty and no file is written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedAddresses {
    /// The local address that peers used last.
    pub own: Option<IpAddr>,
    pub members: BTreeMap<NodeId, PeerAddresses>,
}

impl SavedAddresses {
    /// Reads the file (blocking). An unreadable file counts as empty, since it holds only hints.
    pub(crate) fn read(path: &Path) -> Self {
        let read = StateFile::new(path, FILE_BYTES_MAX).read();
        read.unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "the saved addresses are damaged and ignored");
            None
        })
        .unwrap_or_default()
    }

    /// Writes the file (blocking).
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        StateFile::new(path, FILE_BYTES_MAX).write(self)
    }
}
