//! Loads ONNX Runtime into this process, once and from one file.

use std::{
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};

use ort::{environment::Environment, logging::LogLevel, session::builder::SessionBuilder};
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use super::{allocator, guarded, pools::shared_pool};

/// Why ONNX Runtime cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LibraryError {
    /// The file is not ONNX Runtime, or is too old.
    #[error("{0}")]
    Unusable(String),
    /// The process has already loaded another library, and can hold only one.
    #[error("this process already uses {}", .0.display())]
    AnotherInUse(PathBuf),
}

/// ONNX Runtime, loaded into this process.
#[derive(Clone)]
pub struct OnnxRuntime {
    pub(super) environment: Environment,
    /// The library's name, version and commit.
    pub(super) name: Arc<str>,
}

/// ONNX Runtime allows one environment per process and cannot be unloaded.
static LOADED: Mutex<Option<(PathBuf, OnnxRuntime)>> = Mutex::new(None);

impl OnnxRuntime {
    /// Loads the library, or returns it if this process has already loaded it from that path.
    pub fn load(library: &Path) -> Result<Self, LibraryError> {
        Self::load_with_pool(library, NonZeroUsize::MIN)
    }

    /// Like [`Self::load`], with `threads` threads in the pool that wide sessions share. Only the first load sets the
    /// pool's size.
    pub fn load_with_pool(library: &Path, threads: NonZeroUsize) -> Result<Self, LibraryError> {
        let unusable = |text: String| LibraryError::Unusable(text);
        let library = std::path::absolute(library).map_err(|error| unusable(error.to_string()))?;
        let mut loaded = LOADED.lock();
        if let Some((from, runtime)) = &*loaded {
            return if *from == library {
                Ok(runtime.clone())
            } else {
                Err(LibraryError::AnotherInUse(from.clone()))
            };
        }
        let environment = guarded(|| {
            let builder = ort::init_from(&library).map_err(|error| error.to_string())?;
            let builder = builder.with_name("lineside").with_telemetry(false).with_logger(Arc::new(log));
            let built = shared_pool(threads).and_then(|pool| builder.with_global_thread_pool(pool).build());
            let built = built.and_then(|environment| allocator::register(&environment).map(|()| environment));
            built.map_err(|error| error.message().to_owned())
        })
        .unwrap_or_else(|why| Err(why.to_string()))
        .map_err(unusable)?;
        environment.set_log_level(LogLevel::Warning);
        let file = std::fs::canonicalize(&library).unwrap_or_else(|_| library.clone());
        let name: Arc<str> = display_name(&file, guarded(ort::info).unwrap_or_default()).into();
        info!(library = %library.display(), version = %name, "ONNX Runtime loaded");
        let runtime = Self { environment, name };
        *loaded = Some((library, runtime.clone()));
        Ok(runtime)
    }

    /// Returns a builder for a session that does not use the shared pool.
    pub(super) fn session_builder(&self) -> ort::Result<SessionBuilder> {
        Ok(ort::session::Session::builder(&self.environment)?.with_independent_thread_pool()?)
    }
}

/// Returns the library's display name, such as `onnxruntime 1.32.0 (2b3b5ea4)`.
///
/// The version comes from the file name, or else from the build's branch. The commit distinguishes two builds of one
/// version, which must not share measurements or compiled models.
fn display_name(file: &Path, build: &str) -> String {
    let name = file.file_name().map(|name| name.to_string_lossy()).unwrap_or_default();
    let in_name = name.split_once(".so.").map(|(_, version)| version);
    let branch = field(build, "git-branch=").and_then(|branch| branch.strip_prefix("rel-"));
    let version = in_name.filter(|version| version.contains('.')).or(branch).unwrap_or("of unknown version");
    match field(build, "git-commit-id=") {
        Some(commit) => format!("onnxruntime {version} ({commit})"),
        None => format!("onnxruntime {version}"),
    }
}

/// Returns a field of `ORT Build Info: git-branch=rel-1.32.0, git-commit-id=2b3b5ea4, build type=Release, ...`.
fn field<'a>(build: &'a str, key: &str) -> Option<&'a str> {
    let (_, rest) = build.split_once(key)?;
    let value = rest.split([',', ' ']).next().unwrap_or(rest);
    Some(value).filter(|value| !value.is_empty() && value.len() < 64)
}

/// Forwards ONNX Runtime's log lines. Failures are also returned as errors, so the lines only add detail.
fn log(level: LogLevel, category: &str, _id: &str, at: &str, message: &str) {
    match level {
        LogLevel::Fatal => warn!(category, at, message, "ONNX Runtime"),
        LogLevel::Error | LogLevel::Warning | LogLevel::Info | LogLevel::Verbose => {
            debug!(category, at, message, "ONNX Runtime");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_library_name_has_its_version_and_commit() {
        let build = "ORT Build Info: git-branch=rel-1.19.0, git-commit-id=26250ae, build type=Release, cmake cxx flags: /W";
        let name = |file: &str, build| display_name(Path::new(file), build);
        assert_eq!(name("/lib/libonnxruntime.so.1.19.2", build), "onnxruntime 1.19.2 (26250ae)");
        assert_eq!(name("/lib/onnxruntime.dll", build), "onnxruntime 1.19.0 (26250ae)");
        let head = "ORT Build Info: git-branch=HEAD, git-commit-id=, build type=Release";
        assert_eq!(name("/lib/libonnxruntime.so.1", head), "onnxruntime of unknown version");
    }
}
