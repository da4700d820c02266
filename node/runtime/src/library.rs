//! Finds the ONNX Runtime library, and installs it if there is none.
//!
//! The library is loaded at run time, so that one binary runs on every board and a machine can bring its own build.
//!
//! ```text
//! named path -> ORT_DYLIB_PATH -> beside the binary -> the cache -> Python's onnxruntime -> the system
//!                                                         ^
//!                             install: pip, by name, version and hash, then one file of the wheel
//! ```
//!
//! An explicit path is used or rejected, never replaced: a silent fallback would run models with a library that nobody
//! chose. In all other places, an unusable file is skipped, and the search records why.
//!
//! All functions here block, within stated limits. Call them before the async runtime starts.

mod error;
mod header;
mod install;
mod pin;
mod search;

use std::{
    fmt,
    path::{Path, PathBuf},
};

pub use error::{EnsureError, InstallError, NotFound, SearchedPlace};
pub use header::Unusable;
pub use lineside_install::CACHE_VARIABLE;
pub use lineside_install::InstallFailure;
pub use pin::{Build, VERSION};
pub(crate) use search::LIBRARY_VARIABLE;
pub use search::SearchPaths;

/// A library that this machine can load, judging by its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuntimeLibrary {
    /// The absolute path.
    pub path: PathBuf,
    /// How it was found.
    pub origin: Origin,
    /// The version in the file's name, or in the name of its symlink target.
    pub version: Option<String>,
    /// The places that were searched without success before this one.
    pub searched: Vec<SearchedPlace>,
}

/// Where a library was found. The variants are in search order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// Named on the command line or in the settings.
    Named,
    /// Named by the variable [`LIBRARY_VARIABLE`].
    Variable,
    /// In the directory of the running binary.
    BesideBinary,
    /// In Lineside's cache, where [`install()`] puts it.
    Cache,
    /// In the package `onnxruntime` of the machine's Python.
    Python,
    /// In a library directory of the system.
    System,
}

impl Origin {
    /// Returns a one-word name for machine-readable output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Named => "named",
            Self::Variable => "variable",
            Self::BesideBinary => "binary",
            Self::Cache => "cache",
            Self::Python => "python",
            Self::System => "system",
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Named => "the path in --onnxruntime or node.onnxruntime",
            Self::Variable => LIBRARY_VARIABLE,
            Self::BesideBinary => "beside the binary",
            Self::Cache => "the cache",
            Self::Python => "Python's onnxruntime",
            Self::System => "the system",
        })
    }
}

/// Searches this process's paths for the library. `explicit` is the path from the flag or the setting.
///
/// # Errors
/// The explicit path is unusable, or no library was found. The error lists the places that were searched.
pub fn find(explicit: Option<&Path>) -> Result<RuntimeLibrary, NotFound> {
    SearchPaths::of_process(explicit).find()
}

/// Installs the pinned library in this user's cache, unless it is already there, and returns its path. `from` is a
/// local copy of the wheel, for offline installation.
///
/// Several processes may call this concurrently: one installs, and the others wait and use its result.
///
/// # Errors
/// Nothing was changed: the installation is atomic.
pub fn install(
    build: Build,
    from: Option<&Path>,
    progress: &mut dyn FnMut(&str),
) -> Result<PathBuf, InstallError> {
    SearchPaths::of_process(None).install(build, from, progress)
}

/// Selects which build in this user's cache later searches find.
///
/// # Errors
/// The cache cannot be written.
pub fn select(build: Build) -> Result<(), InstallError> {
    SearchPaths::of_process(None).select(build)
}

/// Finds the library, or installs it if there is none.
///
/// # Errors
/// An explicit path is unusable, in which case nothing is installed. Or no library was found, and the installation
/// failed.
pub fn ensure(
    explicit: Option<&Path>,
    progress: &mut dyn FnMut(&str),
) -> Result<RuntimeLibrary, EnsureError> {
    SearchPaths::of_process(explicit).ensure(progress)
}
