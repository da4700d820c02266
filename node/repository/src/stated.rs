//! Reads a whole repository as the statement of what a cluster is to serve.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use crate::{
    LoadError, ModelFormat, PipelineNeeds, RejectedEntry, Scan, VersionId, policy, read,
    settings::{Source, TaskSchema, Versions},
};

/// A repository without an entry that a node would reject.
#[derive(Debug, Default)]
pub struct StatedRepository {
    scan: Scan,
    /// The files `NAME.toml` that are neither a pipeline nor the settings of a model here, by that name.
    pub loose_settings: BTreeMap<String, PathBuf>,
}

/// One version of a [`StatedRepository`].
#[derive(Clone, Debug)]
pub struct StatedVersion {
    /// Its files by their manifest paths.
    pub files: BTreeMap<String, PathBuf>,
    /// The models of its steps, each with the version that it pins. Empty unless it is a pipeline.
    pub steps: Vec<(ModelName, Option<ModelVersion>)>,
}

impl StatedRepository {
    /// Lists a repository.
    ///
    /// # Errors
    /// It cannot be read, or has an entry that is no model.
    pub fn read(repository: &Path, schema: TaskSchema) -> Result<Self, LoadError> {
        let scan = read(repository, &BTreeSet::new(), schema).map_err(LoadError::files)?;
        if let Some(RejectedEntry { path, reason }) = scan.refused.first() {
            return Err(LoadError::Files(format!("{}: {reason}", path.display())));
        }
        let mut loose_settings = BTreeMap::new();
        for entry in fs::read_dir(&scan.root).map_err(LoadError::files)? {
            let entry = entry.map_err(LoadError::files)?;
            let file = entry.file_name().to_string_lossy().into_owned();
            let name = file.strip_suffix(".toml").filter(|name| !name.starts_with('.'));
            let name = name.filter(|name| !scan.models.contains_key(*name));
            loose_settings.extend(name.map(|name| (name.to_owned(), entry.path())));
        }
        Ok(Self { scan, loose_settings })
    }

    /// Returns the versions of each model.
    #[must_use]
    pub fn versions(&self) -> BTreeMap<ModelName, BTreeSet<ModelVersion>> {
        let models = self.scan.models.iter();
        models.map(|(name, model)| (name.clone(), model.versions.keys().copied().collect())).collect()
    }

    /// Returns the versions that a model's `versions` selects, if it is not the default: clients call those by number.
    #[must_use]
    pub fn selected(&self, name: &ModelName) -> BTreeSet<ModelVersion> {
        let Some(model) = self.scan.models.get(name) else { return BTreeSet::new() };
        let policy = model.policy.as_ref().filter(|policy| **policy != Versions::default());
        policy
            .map(|policy| policy::chosen(&model.versions.keys().copied().collect(), policy))
            .unwrap_or_default()
    }

    /// Finds the files of a version, and checks its settings.
    ///
    /// # Errors
    /// The reason why no node could load it.
    pub fn version(&mut self, id: &VersionId) -> Result<StatedVersion, LoadError> {
        let (found, schema) = (self.scan.files(id)?, self.scan.schema);
        let steps = if found.format() == ModelFormat::Pipeline {
            PipelineNeeds::read(&found.repository, &found.settings, schema)?.models
        } else {
            Source::read(&found.repository, &found.settings, schema).map(|_| Vec::new())?
        };
        self.scan.look_at(&id.name, [id.version]);
        let outside =
            || LoadError::Files("one of its files is a link out of the repository: copy it".to_owned());
        Ok(StatedVersion { files: self.scan.version_files(id).ok_or_else(outside)?.with_weights(), steps })
    }
}
