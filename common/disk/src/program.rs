//! The file of this program, for the child processes that run it again.

use std::{io, path::PathBuf};

/// The file of what runs here, also when an update has put another one in its place.
///
/// # Errors
/// The system does not tell.
pub fn own_program() -> io::Result<PathBuf> {
    let own = PathBuf::from("/proc/self/exe");
    if own.exists() { Ok(own) } else { std::env::current_exe() }
}
