//! The file with the ledgers of one kind: a line with the format's version and a checksum, then JSON.

use std::{collections::BTreeMap, io, path::Path};

use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::fnv1a;
use serde::{Deserialize, Serialize};

use super::ledger::{Day, Record};

/// The last word is the format's version.
const HEADER: &str = "lineside-budgets 1";

/// A ledger takes a few KB, and 350 KB with every limit of its record reached.
const BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Contents {
    /// The day on which an earlier file was found damaged.
    pub(super) lost: Option<Day>,
    pub(super) upstreams: BTreeMap<String, Record>,
}

/// Reads the file. One that cannot be used is replaced by an empty one, which marks the day `lost`.
pub(super) fn load(path: &Path, lost: Option<Day>) -> Contents {
    let error = match disk::read(path, BYTES_MAX) {
        Ok(None) => return Contents::default(),
        Ok(Some(bytes)) => match decode(&bytes) {
            Some(contents) => return contents,
            None => {
                // A copy, not a rename: after a crash, a missing file would look like an unused budget.
                let _for_inspection = disk::write_whole(&path.with_extension("damaged"), &bytes, SECRET_MODE);
                io::Error::other("it is damaged, or from a newer release")
            }
        },
        Err(error) => error,
    };
    tracing::warn!(file = %path.display(), %error, is_share_spent = lost.is_some(), "cannot read what was used of the budgets");
    let contents = Contents { lost, upstreams: BTreeMap::new() };
    if let Err(error) = store(path, &contents) {
        tracing::warn!(file = %path.display(), %error, "cannot replace the file of budgets");
    }
    contents
}

pub(super) fn store(path: &Path, contents: &Contents) -> io::Result<()> {
    if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
        disk::make_private_directory(directory)?;
    }
    disk::write_whole(path, &encode(contents)?, SECRET_MODE)
}

pub(super) fn encode(contents: &Contents) -> io::Result<Vec<u8>> {
    let json = serde_json::to_string(contents)?;
    Ok(format!("{}\n{json}", first_line(&json)).into_bytes())
}

pub(super) fn decode(bytes: &[u8]) -> Option<Contents> {
    let (first, json) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    (first == first_line(json)).then(|| serde_json::from_str(json).ok())?
}

/// The checksum is FNV-1a. Without it, a flipped bit in a number would go unnoticed.
fn first_line(json: &str) -> String {
    format!("{HEADER} {:016x}", fnv1a(json.as_bytes()))
}
