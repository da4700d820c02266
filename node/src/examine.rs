//! Checks a model repository without a node: which versions would serve, with which settings, and why others would not.
//!
//! Settings and files are always checked. With an [`Opening`], each version is also opened as on a node, and measured.
//! Nothing is served or written.

mod steps;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};

use lineside_node_repository as repository;
use lineside_node_repository::{
    Files, LoadError, ModelFormat, RejectedEntry, Scan, Signature, VersionId, gguf::GgufFacts, normalisation,
    policy, scan, settings::Settings,
};
use lineside_node_runtime::{
    backend::{Backend, OnnxRuntime},
    validation::ValidationConfig,
};
use lineside_node_tasks::{effective_settings, schema};
use lineside_wire::{EngineInfo, ModelName, ModelVersion, TaskInfo, TensorSpec};
use serde::Serialize;

use self::steps::OpenedSteps;
use crate::opening::{ModelOpener, compile_wasm, declared_tasks, read_settings};

/// How models are opened, to see whether they run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opening {
    /// ONNX Runtime's library.
    pub library: PathBuf,
    /// The configuration of validation runs. With `None`, models are opened only in this process, which they may crash.
    pub trial: Option<ValidationConfig>,
}

/// The result of examining a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Examination {
    /// The models, sorted by name.
    pub models: Vec<ExaminedModel>,
    /// The entries that are not models, with reasons.
    pub refused: Vec<NoModel>,
}

impl Examination {
    /// Returns whether every entry of the repository is usable.
    #[must_use]
    pub fn is_good(&self) -> bool {
        let is_bad = |version: &ExaminedVersion| version.outlook == Outlook::Unavailable;
        self.refused.is_empty() && !self.models.iter().any(|model| model.versions.iter().any(is_bad))
    }
}

/// A repository entry that is not a model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NoModel {
    /// The entry's path within the repository.
    pub path: PathBuf,
    /// What is wrong and what to do.
    pub reason: String,
}

/// A model as [`examine`] found it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExaminedModel {
    /// The model's name.
    pub name: ModelName,
    /// The path of the settings file within the repository, if there is one.
    pub source: Option<String>,
    /// The effective settings as TOML, with unset keys as comments. Empty if the settings are invalid.
    pub settings: String,
    /// Warnings about the settings.
    pub warnings: Vec<String>,
    /// The versions, in ascending order.
    pub versions: Vec<ExaminedVersion>,
}

/// A version of a model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExaminedVersion {
    /// The version number.
    pub version: ModelVersion,
    /// Whether a node would serve the version.
    pub outlook: Outlook,
    /// Why the version would not serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The metadata of the model file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileFacts>,
    /// Why it would withhold OK, if it was not opened.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// How a node would run the version, if it was opened. The warnings include those about the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub engine: Option<EngineInfo>,
    /// The model's inputs, if it was opened.
    pub inputs: Vec<TensorSpec>,
    /// The model's outputs, if it was opened.
    pub outputs: Vec<TensorSpec>,
    /// The model's tasks: as a node detects them if it was opened, otherwise as far as its files declare them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskInfo>,
    /// Why the version serves only raw tensors, and how to change that.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub task_rejection: String,
}

/// Whether a node would serve a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Outlook {
    /// The version passed all checks that were run.
    Ready,
    /// The version policy does not select the version.
    NotChosen,
    /// The version cannot serve.
    Unavailable,
}

impl Outlook {
    /// Returns the label for listings.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "READY",
            Self::NotChosen => "NOT CHOSEN",
            Self::Unavailable => "UNAVAILABLE",
        }
    }
}

/// The metadata that is read from a model's files without opening a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FileFacts {
    /// SHA-256 of the model's files.
    pub sha256: String,
    /// The total size of the model's files.
    pub bytes: u64,
    /// The external weight files.
    pub external: Vec<PathBuf>,
    /// Operator domains and their versions; ONNX's own is `ai.onnx`.
    pub opsets: Vec<(String, i64)>,
    /// The producer that the file names.
    pub producer: String,
    /// The GGUF metadata, for a language model in that format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gguf: Option<GgufFacts>,
}

/// Why a repository cannot be examined.
#[derive(Debug, thiserror::Error)]
pub enum ExamineError {
    /// The directory cannot be read.
    #[error("the model repository {} cannot be read: {error}", path.display())]
    Repository {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// The file is not a usable ONNX Runtime library.
    #[error("{} is not a usable ONNX Runtime: {reason}", path.display())]
    Library {
        /// The file.
        path: PathBuf,
        /// The error from loading the library.
        reason: String,
    },
}

/// Examines the repository in `models`. With `opening`, also opens and measures the versions that would serve.
///
/// Blocks while it reads all files and, with `opening`, loads and runs the models one after another.
///
/// # Errors
/// The repository or the library is unusable. An unusable model is reported in the result.
pub fn examine(models: &Path, opening: Option<&Opening>) -> Result<Examination, ExamineError> {
    let opener = opening.map(|opening| opener(models, opening)).transpose()?;
    examine_repository(models, opener.as_ref(), None)
}

/// Like [`examine`], but only for the model or rejected entry called `name`.
///
/// # Errors
/// As [`examine`].
pub fn examine_one(
    models: &Path,
    name: &str,
    opening: Option<&Opening>,
) -> Result<Examination, ExamineError> {
    let opener = opening.map(|opening| opener(models, opening)).transpose()?;
    examine_repository(models, opener.as_ref(), Some(name))
}

fn opener(models: &Path, opening: &Opening) -> Result<ModelOpener, ExamineError> {
    let Opening { library, trial } = opening.clone();
    let engine = OnnxRuntime::load(&library)
        .map_err(|error| ExamineError::Library { path: library.clone(), reason: error.to_string() })?;
    // One session suffices for a check, and nothing is cached.
    let sessions = NonZeroUsize::MIN;
    let engine: Arc<dyn Backend> = Arc::new(engine);
    Ok(ModelOpener {
        engine,
        repository: models.to_owned(),
        library,
        sessions,
        trial,
        schema_trial: None,
        cache: None,
        line: Arc::default(),
        legacy_models: Arc::default(),
    })
}

fn examine_repository(
    models: &Path,
    opener: Option<&ModelOpener>,
    only: Option<&str>,
) -> Result<Examination, ExamineError> {
    let unreadable = |error| ExamineError::Repository { path: models.to_owned(), error };
    let scan = repository::read(models, &BTreeSet::new(), schema()).map_err(unreadable)?;
    let wanted = scan.models.iter().filter(|(name, _)| only.is_none_or(|only| only == name.as_str()));
    let examined = wanted.map(|(name, found)| {
        let files = |version: &ModelVersion| scan.files(&VersionId { name: name.clone(), version: *version });
        let versions = found.versions.keys().map(|version| (*version, files(version))).collect();
        model(models, Examiner { scan: &scan, opener, name }, &versions)
    });
    let models = examined.collect();
    let is_of = |path: &Path, only: &str| {
        let first = path.components().next().map(|first| Path::new(first.as_os_str()));
        first.is_some_and(|first| {
            first == Path::new(only) || first.file_stem().is_some_and(|stem| stem == only)
        })
    };
    let rejected =
        scan.refused.into_iter().filter(|refused| only.is_none_or(|only| is_of(&refused.path, only)));
    let refused = rejected.map(|RejectedEntry { path, reason }| NoModel { path, reason }).collect();
    Ok(Examination { models, refused })
}

/// The context for examining one model.
#[derive(Clone, Copy)]
struct Examiner<'a> {
    scan: &'a Scan,
    opener: Option<&'a ModelOpener>,
    name: &'a ModelName,
}

fn model(
    root: &Path,
    examiner: Examiner<'_>,
    versions: &BTreeMap<ModelVersion, Result<Files, LoadError>>,
) -> ExaminedModel {
    let name = examiner.name.clone();
    // All versions share the settings, except that each version of a pipeline is its own file.
    let pipeline =
        versions.values().flatten().next_back().filter(|files| files.format() == ModelFormat::Pipeline);
    let place = pipeline.or_else(|| versions.values().flatten().next()).map(|files| &files.settings);
    let read = place.map_or_else(|| Ok(Default::default()), |place| read_settings(root, place));
    let (mut source, settings) = match read {
        Ok(read) => read,
        Err(reason) => {
            let bad = |(number, files): (&ModelVersion, &Result<Files, LoadError>)| {
                unavailable(*number, files.as_ref().err().unwrap_or(&reason).to_string())
            };
            return ExaminedModel {
                name,
                source: None,
                settings: String::new(),
                warnings: Vec::new(),
                versions: versions.iter().map(bad).collect(),
            };
        }
    };
    let newest = versions.values().flatten().next_back();
    source.warn(newest.map(Files::unread).unwrap_or_default());
    ExaminedModel {
        name,
        source: source.path().map(str::to_owned),
        // Most default keys do not apply to pipelines and WebAssembly models, and their own keys would be missing.
        settings: if settings.steps.is_some() || settings.wasm.is_some() {
            source.text().to_owned()
        } else {
            effective_settings(&settings)
        },
        warnings: source.warnings().to_vec(),
        versions: examine_versions(examiner, &settings, versions),
    }
}

/// Examines the versions in descending order, since the next one may be the fallback for one that cannot serve.
fn examine_versions(
    examiner: Examiner<'_>,
    settings: &Settings,
    versions: &BTreeMap<ModelVersion, Result<Files, LoadError>>,
) -> Vec<ExaminedVersion> {
    let mut present: BTreeSet<_> = versions.keys().copied().collect();
    let mut examined = Vec::new();
    for (number, files) in versions.iter().rev() {
        let is_chosen = policy::chosen(&present, &settings.versions).contains(number);
        let mut version = match files {
            Ok(files) => examine_version(examiner, settings, *number, files, is_chosen),
            Err(reason) => unavailable(*number, reason.to_string()),
        };
        match version.outlook {
            Outlook::NotChosen => {
                version.reason = Some(format!("its settings choose {}", policy::words(&settings.versions)));
            }
            Outlook::Unavailable if policy::falls_back(&settings.versions) => drop(present.remove(number)),
            Outlook::Unavailable | Outlook::Ready => {}
        }
        examined.push(version);
    }
    examined.reverse();
    examined
}

fn unavailable(version: ModelVersion, reason: String) -> ExaminedVersion {
    ExaminedVersion {
        version,
        outlook: Outlook::Unavailable,
        reason: Some(reason),
        file: None,
        warnings: Vec::new(),
        engine: None,
        inputs: Vec::new(),
        outputs: Vec::new(),
        tasks: Vec::new(),
        task_rejection: String::new(),
    }
}

fn examine_version(
    Examiner { scan: repository, opener, name }: Examiner<'_>,
    settings: &Settings,
    number: ModelVersion,
    files: &Files,
    is_chosen: bool,
) -> ExaminedVersion {
    let scanned = match opener {
        Some(opener) => opener.engine.analyze(&files.model, &settings.limits),
        None => scan::analyze(&files.model, &settings.limits),
    };
    let (scanned, analysis) = match scanned {
        Ok(scanned) => scanned,
        Err(rejected) => return unavailable(number, rejected.to_string()),
    };
    if let Err(reason) = files.check_weights(&scanned.external) {
        return unavailable(number, reason.to_string());
    }
    let (declared, warnings) = match is_chosen.then(|| check_graphless(repository, files)).transpose() {
        Ok(declared) => declared.unwrap_or_default(),
        Err(reason) => return unavailable(number, reason.to_string()),
    };
    let tasks = (is_chosen && opener.is_none())
        .then(|| declared_tasks(files, &scanned, &analysis))
        .flatten()
        .unwrap_or_default();
    let facts = FileFacts {
        sha256: scanned.sha256,
        bytes: scanned.bytes,
        external: scanned.external,
        opsets: scanned.domains,
        producer: scanned.producer,
        gguf: scanned.gguf,
    };
    let mut version = ExaminedVersion {
        version: number,
        outlook: if is_chosen { Outlook::Ready } else { Outlook::NotChosen },
        reason: None,
        file: Some(facts),
        warnings: if opener.is_none() { [warnings, tasks.doubts()].concat() } else { Vec::new() },
        engine: None,
        inputs: declared.inputs,
        outputs: declared.outputs,
        tasks: tasks.info(),
        task_rejection: tasks.rejection().to_owned(),
    };
    if let Err(error) = normalisation::check(&version.tasks) {
        let reason = read_settings(&files.repository, &files.settings).map(|(source, _)| source.tell(&error));
        (version.outlook, version.reason) =
            (Outlook::Unavailable, Some(reason.unwrap_or_else(|reason| reason.to_string())));
    }
    let Some(opener) = opener.filter(|_| is_chosen) else { return version };
    let opened = OpenedSteps::new(repository, opener).and_then(|steps| {
        // The rest is dropped before `steps`, which waits for the models that a pipeline holds.
        opener.open(name.as_str(), files, &steps).map(|ready| (ready.signature, ready.info))
    });
    match opened {
        Ok((signature, info)) => {
            version.inputs = signature.inputs;
            version.outputs = signature.outputs;
            version.tasks.clone_from(&info.tasks);
            version.task_rejection.clone_from(&info.task_rejection);
            version.engine = Some(info);
        }
        Err(reason) => (version.outlook, version.reason) = (Outlook::Unavailable, Some(reason.to_string())),
    }
    version
}

/// Checks a pipeline or a WebAssembly module as far as that needs no ONNX Runtime. Returns a module's signature, and a
/// pipeline's warnings.
fn check_graphless(repository: &Scan, files: &Files) -> Result<(Signature, Vec<String>), LoadError> {
    let source = || read_settings(&files.repository, &files.settings).map(|(source, _)| source);
    match files.format() {
        ModelFormat::Onnx => Ok(Default::default()),
        ModelFormat::Wasm => compile_wasm(files, &source()?).map(|module| (module.signature, Vec::new())),
        ModelFormat::Pipeline => {
            steps::check(repository, &source()?).map(|warnings| (Signature::default(), warnings))
        }
    }
}

#[cfg(test)]
mod tests;
