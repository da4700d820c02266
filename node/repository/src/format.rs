//! Model formats other than a graph: a pipeline, whose settings file is the model, and a WebAssembly module.
//!
//! Other members receive every pipeline as `version/model.toml`, so that its manifest and signature do not depend on
//! its location.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};
use toml::de::DeTable;

use crate::{
    LoadError, Stamps,
    export::{Export, names},
    foreign::{ends_with, is_model, is_wasm},
    language_model::graph_in,
    layout::{SETTINGS_FILES, WASM_FILE},
    settings::{Source, TaskSchema, settings_text},
};

/// The directory of golden test cases, beside a pipeline's file.
pub(crate) const GOLDEN: &str = "golden";

/// The extensions of the signature files beside a model's file.
pub(crate) const SIGNATURES: [&str; 2] = ["onnx.signature", "inherited.onnx.signature"];

/// The path of a pipeline's file in a manifest.
pub(crate) const SHARED_PIPELINE: &str = "version/model.toml";

/// The format of a version, which determines what runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelFormat {
    /// ONNX Runtime, also for GGUF files and language models.
    Onnx,
    /// The WebAssembly interpreter.
    Wasm,
    /// The models of its steps.
    Pipeline,
}

impl ModelFormat {
    /// Determines the format from the name of a model's file.
    pub fn of(model: &Path) -> Self {
        let name = model.file_name().unwrap_or_default().to_string_lossy();
        if is_wasm(&name) {
            Self::Wasm
        } else if ends_with(&name, ".toml") {
            Self::Pipeline
        } else {
            Self::Onnx
        }
    }
}

/// A pipeline's requirements for the machines that run it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PipelineNeeds {
    /// The models of its steps, each with the version that it pins.
    pub models: Vec<(ModelName, Option<ModelVersion>)>,
}

impl PipelineNeeds {
    /// Reads a pipeline's file with the parser that a load uses.
    pub(crate) fn read(root: &Path, file: &Path, schema: TaskSchema) -> Result<Self, LoadError> {
        let (_, settings) = Source::read(root, file, schema)?;
        if settings.steps.is_none() {
            return Err(LoadError::Files(format!(
                "{} has no [[steps]], so it is not a pipeline",
                file.display()
            )));
        }
        Ok(Self { models: settings.step_models() })
    }
}

/// Whether a settings file is meant as a pipeline. An invalid one counts too, so that loading it reports the faulty
/// line and the loaded version keeps serving.
pub(crate) fn is_pipeline(root: &Path, file: &Path) -> bool {
    let Some(text) = settings_text(root, file) else { return false };
    match DeTable::parse(&text) {
        Ok(document) => ["steps", "step"].into_iter().any(|key| document.get_ref().contains_key(key)),
        Err(_) => text.contains("steps"),
    }
}

/// Returns the pipeline file of the version at `version_path`, if it is a pipeline. `shared` is the settings file that
/// all versions of the model share.
pub(crate) fn pipeline_file(root: &Path, version_path: &Path, shared: &Path) -> Option<PathBuf> {
    let directory = root.join(version_path);
    if !directory.is_dir() {
        return (ModelFormat::of(version_path) == ModelFormat::Pipeline).then(|| version_path.to_owned());
    }
    if has_model_file(&directory) {
        return None;
    }
    let own = version_path.join(SETTINGS_FILES[0]);
    let file = if fs::symlink_metadata(root.join(&own)).is_ok() { own } else { shared.to_owned() };
    is_pipeline(root, &file).then_some(file)
}

/// Whether a directory holds a graph or a module, usable or not.
pub(crate) fn has_model_file(directory: &Path) -> bool {
    names(directory).iter().any(|name| is_model(name) || is_wasm(name))
        || graph_in(directory).is_some()
        || Export::find(directory, directory).is_ok_and(|export| export.is_some())
}

/// Finds the module in a directory: `model.wasm`, or else the only one.
pub(crate) fn wasm_module_in(directory: &Path) -> Option<PathBuf> {
    let modules: Vec<_> = names(directory).into_iter().filter(|name| is_wasm(name)).collect();
    match (modules.iter().find(|name| name.eq_ignore_ascii_case(WASM_FILE)), &modules[..]) {
        (Some(module), _) | (None, [module]) => Some(module.into()),
        (None, _) => None,
    }
}

/// Returns the stamps of a pipeline's file, its signatures and its golden test cases.
pub(crate) fn pipeline_stamps(root: &Path, file: &Path) -> Stamps {
    let signatures = SIGNATURES.map(|extension| file.with_extension(extension));
    let stamps = Stamps::default().with_files(root, signatures.iter().map(PathBuf::as_path).chain([file]));
    // At the repository's root, the neighbouring files belong to other models.
    match file.parent().filter(|directory| *directory != Path::new("")) {
        Some(directory) => stamps.with_directory(root, directory, &|path| path.starts_with(GOLDEN)),
        None => stamps,
    }
}

/// Maps the manifest path of each stamped file to its real path. Returns `None` if one is outside `root` or is not a
/// file.
pub(crate) fn shared_files(root: &Path, file: &Path, stamps: &Stamps) -> Option<BTreeMap<String, PathBuf>> {
    let file = root.join(file);
    let shared = |path: &Path| {
        let real = fs::canonicalize(path).ok().filter(|real| real.starts_with(root) && real.is_file())?;
        let within = path.strip_prefix(file.parent()?).ok()?.to_str()?;
        Some((if path == file { SHARED_PIPELINE.to_owned() } else { format!("version/{within}") }, real))
    };
    stamps.paths().map(shared).collect()
}

#[cfg(test)]
mod tests;
