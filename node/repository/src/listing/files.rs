//! The paths from which one version is loaded.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    LoadError,
    export::{Export, folder_of_graph},
    format::ModelFormat,
    layout::{MODEL_FILE, WASM_FILE},
    load_check::CheckedFiles,
    settings::{Folder, SettingError, Settings, Source, TaskSchema},
};

/// A version that can be loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The repository that holds the version: the node's, or a replica's.
    pub repository: PathBuf,
    /// The canonical path of the model's file.
    pub model: PathBuf,
    /// The path of its settings within the repository. The file may not exist.
    pub settings: PathBuf,
    /// The result of the load check, if one is configured.
    pub checked: Option<CheckedFiles>,
}

impl Files {
    /// Checks that the graph's external weights belong to the version, so that they are signed and distributed with it.
    ///
    /// # Errors
    /// A weights file is classified as belonging to another graph or framework.
    pub fn check_weights(&self, weights: &[PathBuf]) -> Result<(), LoadError> {
        let folder = folder_of_graph(&self.repository, &self.model);
        let version_path = folder.strip_prefix(&self.repository).ok();
        let version_path = version_path.filter(|_| !weights.is_empty() && folder != self.repository);
        let Some(Ok(Some(export))) = version_path.map(|path| Export::of_version(&self.repository, path))
        else {
            return Ok(());
        };
        let is_included = |file: &&PathBuf| {
            export.graph_directory().join(file).ancestors().all(|path| export.includes(path))
        };
        weights.iter().find(|file| !is_included(file)).map_or(Ok(()), |file| {
            Err(LoadError::Files(format!(
                "its weights are in {}, which is taken for a file of another model and is not copied to other nodes: \
                 put the graph as {MODEL_FILE} into a numbered directory, with its weights and other files beside it",
                file.display()
            )))
        })
    }

    pub fn format(&self) -> ModelFormat {
        ModelFormat::of(&self.model)
    }

    /// Checks that the version is one kind of model, and that its settings are for that kind.
    pub(crate) fn check_format(&self, schema: TaskSchema) -> Result<(), LoadError> {
        let format = self.format();
        let model = self.model.strip_prefix(&self.repository).unwrap_or(&self.model);
        let directory = model.parent().filter(|directory| *directory != Path::new(""));
        let module = directory.map(|directory| directory.join(WASM_FILE));
        let model = model.display();
        if let Some(module) = module.filter(|module| self.repository.join(module).exists())
            && format == ModelFormat::Onnx
        {
            return Err(LoadError::Rejected(format!(
                "there are both {model} and {}, and a version is one model: give each a name of its own, and join \
                 them in a pipeline",
                module.display()
            )));
        }
        // Invalid settings are reported when the model is loaded.
        let Ok((source, settings)) = Source::read(&self.repository, &self.settings, schema) else {
            return Ok(());
        };
        let setting_error =
            |key, reason: String| Err(LoadError::Rejected(source.tell(&SettingError::new(key, reason))));
        match format {
            ModelFormat::Onnx | ModelFormat::Wasm if settings.steps.is_some() => setting_error(
                "steps",
                format!(
                    "a pipeline has no model file of its own, and there is {model}: give that a name of its own, and \
                     use it in a step"
                ),
            ),
            ModelFormat::Onnx if settings.wasm.is_some() => {
                setting_error("wasm", format!("this section is for a {WASM_FILE}, and the model is {model}"))
            }
            ModelFormat::Wasm if settings.wasm.is_none() => Err(LoadError::Rejected(format!(
                "{model} needs a section [wasm] with its inputs and outputs in {}: see docs/guides/webassembly.md",
                self.settings.display()
            ))),
            ModelFormat::Onnx | ModelFormat::Wasm | ModelFormat::Pipeline => Ok(()),
        }
    }

    /// Returns the files beside the model that tasks can read under these settings.
    ///
    /// # Errors
    /// The repository is gone.
    pub fn folder(&self, settings: &Settings) -> io::Result<Folder> {
        Folder::of(&self.repository, &self.model, &self.settings, settings)
    }
}
