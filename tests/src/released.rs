//! The executable of the release that rolling upgrades start from.

use std::{path::PathBuf, process::Command};

/// Version 0.7.0.
const COMMIT: &str = "54defd9";

/// Returns the release's `lineside` executable, from the folder that `LINESIDE_RELEASED` names.
///
/// # Panics
/// The executable is missing. The message says how to build it.
#[must_use]
pub fn released_binary() -> PathBuf {
    let mut find = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/released/binary"));
    let found = find.arg(COMMIT).output().expect("the script can be run");
    assert!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));
    String::from_utf8_lossy(&found.stdout).trim_end().into()
}
