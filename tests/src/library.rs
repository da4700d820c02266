//! The ONNX Runtime library that all test members share.

use std::path::{Path, PathBuf};

use lineside_node::runtime;
use lineside_testing::Prerequisite;

/// Returns the path of this machine's ONNX Runtime library, and installs it first if it is missing.
///
/// # Panics
/// The library is missing and cannot be installed. The message says how to install it by hand.
pub fn library() -> &'static Path {
    static LIBRARY: Prerequisite<PathBuf> = Prerequisite::new(|| {
        let found = runtime::ensure(None, &mut |line| eprintln!("{line}"));
        found
            .map(|found| found.path)
            .map_err(|error| format!("{error}\n  why: {}\n  fix: {}", error.why(), error.remedy()))
    });
    LIBRARY.get()
}
