//! `records/owners.json`: the node ids that have owned a record store.
//!
//! The file is stored with the records. A member that was restored, or that joined again, can thus tell the cluster
//! that the records of its former id are not missing. An equal name would not prove that.

use std::{io, path::Path};

use lineside_disk::StateFile;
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
    let file = StateFile::new(directory.join(FILE), FILE_BYTES_MAX);
    // A damaged file proves nothing, so the records of former ids count as missing.
    let mut owners: Vec<NodeId> = file.read_or_reset()?;
    if !owners.contains(&node) {
        owners.insert(0, node);
        owners.truncate(OWNERS_MAX);
        file.write(&owners)?;
    }
    Ok(owners)
}
