//! The validation run: the first load of a model, in a process of its own. Settings and messages call it a *trial*.
//!
//! ```text
//!   validate ── request, one line of JSON ──> child: limits itself, opens, warms up, measures ── report, one line ──> results
//!   the loader's thread                       `lineside_node::validation::child`                                      on disk
//! ```
//!
//! A model that makes ONNX Runtime abort, takes all memory or never ends takes only that process with it. The result is stored
//! under the model's hash, so that the next start need not run it again. A failure is not stored: the next machine, or the next
//! hour, may have the memory.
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

use lineside_node_repository::{Files, language_model::folder_of, scan::ScannedModel, settings::Settings};
use serde::{Deserialize, Serialize};

pub use messages::speak_of_memory;
pub(crate) use results::DIRECTORY;

use crate::{
    measure::{Measurement, RunTime},
    thread_choice::ThreadChoice,
    threads::cores,
};

/// Longest order and longest finding, in bytes: some paths; a handful of numbers and a reason.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// How models are tried before they are loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidationConfig {
    /// The program that runs `child`: usually this one.
    pub program: PathBuf,
    /// Its arguments.
    pub arguments: Vec<OsString>,
    /// Longest time for load, warm-up and measurement.
    pub time_max: Duration,
    /// Most memory of the trial that is its own, in bytes: what is read of files that are mapped does not count. Not for
    /// models that run on another device than the CPU, whose libraries map its memory too.
    pub memory_max: u64,
}

/// What a trial found out about a model that can be loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValidationResult {
    pub measured: Measurement,
    /// A run with the inputs of the warm-up, unless the model fails on them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunTime>,
    /// What the model took of memory, in bytes: one session of it, loaded and run.
    pub memory_bytes: u64,
    /// Of a language model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threads: Option<ThreadChoice>,
}

/// The model to validate, and the library to load it with.
pub struct ValidationTarget<'a> {
    pub library: &'a Path,
    /// Name and version of the library: what was found with one says nothing about another.
    pub library_name: &'a str,
    pub repository: &'a Path,
    pub files: &'a Files,
    pub settings: &'a Settings,
    pub scanned: &'a ScannedModel,
    /// Where findings are kept; `None` keeps none.
    pub kept: Option<&'a Path>,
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
    pub sha256: String,
    pub time_max: Duration,
    pub memory_max: u64,
}

/// The output of the child process.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValidationReport {
    /// The model can be loaded.
    Good(ValidationResult),
    /// It cannot, for the person who put it there.
    Bad(String),
}

/// Tries a model in a process of its own, or gives what was found before. Takes as long as the model takes to load, at
/// most [`ValidationConfig::time_max`]: never on the network's thread.
///
/// # Errors
/// Why it must not be loaded, for the person who put it there.
pub fn validate(
    config: &ValidationConfig,
    subject: &ValidationTarget<'_>,
) -> Result<ValidationResult, String> {
    let place = subject.kept.and_then(|directory| results::place(directory, subject, subject.settings));
    if let Some(tried) = place.as_deref().and_then(results::read) {
        return Ok(tried);
    }
    let order = ValidationRequest {
        library: subject.library.to_owned(),
        repository: subject.repository.to_owned(),
        model: subject.files.model.clone(),
        settings: subject.files.settings.clone(),
        cache: subject.kept.map(Path::to_owned),
        sha256: subject.scanned.sha256.clone(),
        time_max: config.time_max,
        memory_max: config.memory_max,
    };
    match parent::run(config, &order)? {
        ValidationReport::Good(tried) => {
            let is_provisional = tried.threads.as_ref().is_some_and(|threads| threads.is_provisional);
            if let Some(place) = place.filter(|_| !is_provisional) {
                results::write(&place, &tried);
            }
            Ok(tried)
        }
        ValidationReport::Bad(reason) if messages::speak_of_memory(&reason) => {
            Err(format!("{reason}; {}", messages::more_memory(config.memory_max)))
        }
        ValidationReport::Bad(reason) => Err(reason),
    }
}

/// What decides the findings of a trial, beside the model and the library.
fn decisive(model: &Path, settings: &Settings) -> String {
    let Settings { instances, batching, execution, warmup, generate, .. } = settings;
    if folder_of(model).is_some() {
        return format!("{:?} {:?} {execution:?} {}", generate.threads, generate.spinning, cores());
    }
    format!("{instances:?} {batching:?} {execution:?} {warmup:?}")
}
