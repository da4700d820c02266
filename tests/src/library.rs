//! The ONNX Runtime library for all members of all stories.

use std::path::{Path, PathBuf};

use lineside_node::runtime;
use lineside_testing::Prerequisite;

/// The library that this machine has, or that is installed now, once.
///
/// # Panics
/// There is none and it cannot be installed: the text says what to do by hand.
pub fn library() -> &'static Path {
    static LIBRARY: Prerequisite<PathBuf> = Prerequisite::new(|| {
        #[expect(clippy::print_stderr, reason = "a story that waits for a download says so")]
        let found = runtime::ensure(None, &mut |line| eprintln!("{line}"));
        found
            .map(|found| found.path)
            .map_err(|error| format!("{error}\n  why: {}\n  fix: {}", error.why(), error.remedy()))
    });
    LIBRARY.get()
}
