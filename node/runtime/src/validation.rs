//! The validation run: the first load of a model, in a separate process. Settings and messages call it a *trial*.
//!
//! ```text
//!   validate ── request, one line of JSON ──> child: limits itself, opens, warms up, measures ── report, one line ──> results
//!   the loader's thread                       `lineside_node::validation::child`                                      on disk
//! ```
//!
//! A model that makes ONNX Runtime abort, exhausts the memory or never finishes affects only that process. The result
//! is cached under the model's hash, so that the next start need not repeat the run. A failure is not cached, since
//! there may be enough memory later or on another machine.
//!
//! Limits: [`ValidationConfig`], 64 KiB for a request or a report, the last 4 KiB of the child's log, 256 stored results.

mod messages;
mod parent;
mod results;

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_node_repository::{
    Files, LoadError, language_model::folder_of, scan::ScannedModel, settings::Settings,
};
use serde::{Deserialize, Serialize};

pub use messages::speak_of_memory;
pub(crate) use results::DIRECTORY;

use crate::{
    backend::Handover,
    measure::{Measurement, RunTime},
    thread_choice::ThreadChoice,
    threads::cores,
};

/// The size limit of a request or a report, in bytes. A request holds a few paths, and a report a few numbers and a
/// reason.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// About how many times its size a model takes in memory while its optimised copy is written.
const OPTIMISING_MEMORY_TIMES: u64 = 4;

/// The configuration of validation runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidationConfig {
    /// The program that runs `child`: usually this one.
    pub program: PathBuf,
    /// The program's arguments.
    pub arguments: Vec<OsString>,
    /// The timeout for load, warm-up and measurement together.
    pub time_max: Duration,
    /// The limit on the child's private memory, in bytes. Mapped files do not count. It does not apply to models on an
    /// accelerator, whose libraries also map the device's memory.
    pub memory_max: u64,
}

/// The measurements of a model that passed its validation run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValidationResult {
    pub measured: Measurement,
    /// The timing of a run with the warm-up inputs, unless the model fails on them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunTime>,
    /// The memory of one session after loading and running, in bytes.
    pub memory_bytes: u64,
    /// The thread configuration, for a language model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threads: Option<ThreadChoice>,
}

/// The model to validate, and the library to load it with.
pub struct ValidationTarget<'a> {
    pub library: &'a Path,
    /// The library's name and version. A result is valid only for the library that produced it.
    pub library_name: &'a str,
    pub repository: &'a Path,
    pub files: &'a Files,
    pub settings: &'a Settings,
    pub scanned: &'a ScannedModel,
    /// The cache directory for results. `None` disables caching.
    pub kept: Option<&'a Path>,
    /// An empty directory for the optimised model.
    pub handover: Option<&'a Path>,
}

/// The input of the child process.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ValidationRequest {
    pub library: PathBuf,
    pub repository: PathBuf,
    pub model: PathBuf,
    pub settings: PathBuf,
    pub cache: Option<PathBuf>,
    /// With [`Handover::Write`], the child does nothing else.
    pub handover: Option<Handover>,
    pub sha256: String,
    pub time_max: Duration,
    pub memory_max: u64,
}

/// The output of the child process.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValidationReport {
    /// The model can be loaded.
    Good(ValidationResult),
    /// The model cannot be loaded. The message is for the user who deployed it.
    Bad(String),
}

/// Validates a model in a child process, or returns the cached result. Blocks for the model's load time, up to
/// [`ValidationConfig::time_max`], so it must not be called on a network thread.
///
/// # Errors
/// Why the model must not be loaded, for the user who deployed it.
pub fn validate(
    config: &ValidationConfig,
    target: &ValidationTarget<'_>,
) -> Result<ValidationResult, LoadError> {
    let path = target.kept.and_then(|directory| results::path(directory, target, target.settings));
    if let Some(result) = path.as_deref().and_then(results::read) {
        return Ok(result);
    }
    let mut request = ValidationRequest {
        library: target.library.to_owned(),
        repository: target.repository.to_owned(),
        model: target.files.model.clone(),
        settings: target.files.settings.clone(),
        cache: target.kept.map(Path::to_owned),
        handover: None,
        sha256: target.scanned.sha256.clone(),
        time_max: config.time_max,
        memory_max: config.memory_max,
    };
    let fits = |_: &&Path| OPTIMISING_MEMORY_TIMES.saturating_mul(target.scanned.bytes) <= config.memory_max;
    if let Some(directory) = target.handover.filter(fits) {
        // Writing takes more memory than running, and a process keeps some of it, so another one measures.
        request.handover = Some(Handover::Write(directory.to_owned()));
        let begun = tokio::time::Instant::now();
        if let Err(error) = parent::run(config, &request)
            && config.time_max <= begun.elapsed()
        {
            return Err(error);
        }
        request.handover =
            Some(Handover::Read(directory.to_owned())).filter(|handover| handover.model().is_dir());
    }
    match parent::run(config, &request)? {
        ValidationReport::Good(mut result) => {
            if request.handover.is_some() {
                // Mapped weights count only once a run has read them.
                result.memory_bytes = result.memory_bytes.max(target.scanned.bytes);
            }
            let is_provisional = result.threads.as_ref().is_some_and(|threads| threads.is_provisional);
            if let Some(path) = path.filter(|_| !is_provisional) {
                results::write(&path, &result);
            }
            Ok(result)
        }
        ValidationReport::Bad(reason) if messages::speak_of_memory(&reason) => {
            Err(LoadError::Validation(format!("{reason}; {}", messages::memory_remedy(config.memory_max))))
        }
        ValidationReport::Bad(reason) => Err(LoadError::Validation(reason)),
    }
}

/// Returns the settings that affect a validation result, besides the model and the library.
fn relevant_settings(model: &Path, settings: &Settings) -> String {
    let Settings { instances, batching, execution, warmup, generate, .. } = settings;
    if folder_of(model).is_some() {
        return format!("{:?} {:?} {execution:?} {}", generate.threads, generate.spinning, cores());
    }
    format!("{instances:?} {batching:?} {execution:?} {warmup:?}")
}
