//! The addresses that worked, on disk: with them a cluster of machines with several interfaces restarts without mDNS.

use std::{collections::BTreeMap, io, net::IpAddr, path::Path};

use lineside_mesh::PeerAddresses;
use lineside_wire::NodeId;
use serde::{Deserialize, Serialize};

/// Below the state directory.
pub const FILE: &str = "addresses.json";

/// Room for a full address book of IPv6 addresses.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The file's contents. They are empty where every machine has one address, and then there is no file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedAddresses {
    /// The own address that peers used last.
    pub own: Option<IpAddr>,
    pub members: BTreeMap<NodeId, PeerAddresses>,
}

impl SavedAddresses {
    /// Blocks. A file that cannot be read counts as empty, since it holds only hints.
    pub(crate) fn read(path: &Path) -> Self {
        let read = lineside_disk::read(path, FILE_BYTES_MAX)
            .and_then(|bytes| bytes.map(|bytes| Ok(serde_json::from_slice(&bytes)?)).transpose());
        read.unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "the saved addresses are damaged and ignored");
            None
        })
        .unwrap_or_default()
    }

    /// Blocks.
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        lineside_disk::write_whole(path, &serde_json::to_vec(self)?, lineside_disk::SECRET_MODE)
    }
}
