//! `records/owners.json`: the node ids that have owned a record store.
//!
//! The file is stored with the records. A member that was restored, or that joined again, can thus tell the cluster
//! that the records of its former id are not missing. An equal name would not prove that.

use std::{io, path::Path};

use lineside_wire::NodeId;

const FILE: &str = "owners.json";

/// The maximum number of owners of a store. Each new identity adds one, and the oldest are dropped.
const OWNERS_MAX: usize = 16;

/// The largest file that is read. It fits [`OWNERS_MAX`] ids.
const FILE_BYTES_MAX: u64 = 4096;

/// Records that the store in `directory` holds the records of `node`, and returns all its owners. Blocks.
///
/// # Errors
/// The file cannot be read or written.
pub fn add_owner(directory: &Path, node: NodeId) -> io::Result<Vec<NodeId>> {
    let path = directory.join(FILE);
    let bytes = lineside_disk::read(&path, FILE_BYTES_MAX)?.unwrap_or_default();
    // A damaged file proves nothing, so the records of former ids count as missing.
    let mut owners: Vec<NodeId> = serde_json::from_slice(&bytes).unwrap_or_default();
    if !owners.contains(&node) {
        owners.insert(0, node);
        owners.truncate(OWNERS_MAX);
        lineside_disk::write_whole(&path, &serde_json::to_vec(&owners)?, lineside_disk::SECRET_MODE)?;
    }
    Ok(owners)
}
