//! Installs programs and libraries that Lineside does not bundle, from published wheels into a cache.
//!
//! ```text
//! Package (name, version, hashes) ─► pip fetches the wheel ─► Python unpacks its files ─► a rename makes them visible
//! ```
//!
//! The machine's pip configuration decides the source: its index, mirror, proxy and certificates apply. The content is
//! pinned: a file is discarded unless it has the hash that is compiled into this program.
//!
//! All functions block, each with a timeout. This crate does not know what a file is for: the caller supplies the check
//! that it is usable.

mod cache;
mod error;
mod install;
mod package;
mod process;
mod python;

pub use cache::{CACHE_VARIABLE, cache_directory};
pub use error::{InstallError, InstallFailure, NO_CACHE};
pub use install::{Check, install};
pub use package::{Package, PackageFile, Wheel};
pub use process::{ProcessOutput, RunError, run};
pub use python::{PythonError, find_python_package, last_line};
