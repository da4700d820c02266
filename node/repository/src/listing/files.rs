//! The paths from which one version is loaded.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    export::{Export, folder_of_graph},
    format::ModelFormat,
    layout::{MODEL_FILE, WASM_FILE},
    load_check::CheckedFiles,
    settings::{Folder, SettingError, Settings, Source, TaskSchema},
};

/// A version that can be loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The repository that it lies in: the node's, or that of a copy.
    pub repository: PathBuf,
    /// Where the model really lies.
    pub model: PathBuf,
    /// Where its settings would lie, within the repository.
    pub settings: PathBuf,
    /// Where somebody is asked whether it may be loaded.
    pub checked: Option<CheckedFiles>,
}

impl Files {
    /// Checks that the files with the graph's weights belong to the version, so that they are signed and travel with it.
    ///
    /// # Errors
    /// One is taken for the file of another graph or framework.
    pub fn check_weights(&self, weights: &[PathBuf]) -> Result<(), String> {
        let folder = folder_of_graph(&self.repository, &self.model);
        let place = folder.strip_prefix(&self.repository).ok();
        let place = place.filter(|_| !weights.is_empty() && folder != self.repository);
        let Some(Ok(Some(export))) = place.map(|place| Export::of_version(&self.repository, place)) else {
            return Ok(());
        };
        let is_included = |file: &&PathBuf| {
            export.graph_directory().join(file).ancestors().all(|path| export.includes(path))
        };
        weights.iter().find(|file| !is_included(file)).map_or(Ok(()), |file| {
            Err(format!(
                "its weights are in {}, which is taken for a file of another model and is not copied to other nodes: \
                 put the graph as {MODEL_FILE} into a numbered directory, with its weights and other files beside it",
                file.display()
            ))
        })
    }

    pub fn format(&self) -> ModelFormat {
        ModelFormat::of(&self.model)
    }

    /// Checks that the version is one kind of model, and that its settings are for that kind.
    pub(crate) fn check_format(&self, schema: TaskSchema) -> Result<(), String> {
        let format = self.format();
        let model = self.model.strip_prefix(&self.repository).unwrap_or(&self.model);
        let directory = model.parent().filter(|directory| *directory != Path::new(""));
        let module = directory.map(|directory| directory.join(WASM_FILE));
        let model = model.display();
        if let Some(module) = module.filter(|module| self.repository.join(module).exists())
            && format == ModelFormat::Onnx
        {
            return Err(format!(
                "there are both {model} and {}, and a version is one model: give each a name of its own, and join \
                 them in a pipeline",
                module.display()
            ));
        }
        // The load says what is wrong with settings that cannot be read.
        let Ok((source, settings)) = Source::read(&self.repository, &self.settings, schema) else {
            return Ok(());
        };
        let wrong = |key, reason: String| Err(source.tell(&SettingError::new(key, reason)));
        match format {
            ModelFormat::Onnx | ModelFormat::Wasm if settings.steps.is_some() => wrong(
                "steps",
                format!(
                    "a pipeline has no model file of its own, and there is {model}: give that a name of its own, and \
                     use it in a step"
                ),
            ),
            ModelFormat::Onnx if settings.wasm.is_some() => {
                wrong("wasm", format!("this section is for a {WASM_FILE}, and the model is {model}"))
            }
            ModelFormat::Wasm if settings.wasm.is_none() => Err(format!(
                "{model} needs a section [wasm] with its inputs and outputs in {}: see docs/guides/webassembly.md",
                self.settings.display()
            )),
            ModelFormat::Onnx | ModelFormat::Wasm | ModelFormat::Pipeline => Ok(()),
        }
    }

    /// The files that tasks can read beside the model, by these settings.
    ///
    /// # Errors
    /// The repository is gone.
    pub fn folder(&self, settings: &Settings) -> io::Result<Folder> {
        Folder::of(&self.repository, &self.model, &self.settings, settings)
    }
}
