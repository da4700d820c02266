//! Lists the versions that an operator put into the repository, serving or not, for cluster-wide decisions about them.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use crate::{LoadError, digest::Sha256, format::pipeline_file, settings::TaskSchema};
use crate::{
    ModelFormat, PipelineNeeds, Stamps,
    layout::{Layout, VersionId, layout},
    listing::contents::Scan,
    read,
};

/// The largest settings file whose text is compared.
const SETTINGS_BYTES_MAX: u64 = 1 << 20;

/// A version in the repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepositoryVersion {
    /// The model's name.
    pub name: ModelName,
    /// The version number.
    pub version: ModelVersion,
    root: PathBuf,
    version_path: PathBuf,
    settings: PathBuf,
}

impl RepositoryVersion {
    /// Lists the versions in a repository, by name and number.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn list(repository: &Path, schema: TaskSchema) -> io::Result<Vec<Self>> {
        Ok(read(repository, &BTreeSet::new(), schema)?.repository_versions())
    }

    /// Returns the path of its file or directory.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.root.join(&self.version_path)
    }

    /// Returns the version's requirements, if it is a pipeline whose file can be read. Reads the disk.
    #[must_use]
    pub fn pipeline(&self) -> Option<PipelineNeeds> {
        // A pipeline has no task sections.
        PipelineNeeds::read(&self.root, &pipeline_file(&self.root, &self.version_path, &self.settings)?, &[])
            .ok()
    }

    /// Checks that a repository has this version, as one kind of model with settings of that kind. Reads the disk.
    ///
    /// # Errors
    /// The reason why no node could load it.
    pub fn check(
        repository: &Path,
        id: &VersionId,
        schema: TaskSchema,
    ) -> Result<Option<PipelineNeeds>, LoadError> {
        let files = read(repository, &BTreeSet::new(), schema).map_err(LoadError::files)?.files(id)?;
        let is_pipeline = files.format() == ModelFormat::Pipeline;
        is_pipeline.then(|| PipelineNeeds::read(&files.repository, &files.settings, schema)).transpose()
    }

    /// The `copies` and `place` in the settings of a repository's version, if it can be read. Reads the disk.
    #[must_use]
    pub fn placement(repository: &Path, id: &VersionId, schema: TaskSchema) -> Option<(u16, String)> {
        let mut scan = read(repository, &BTreeSet::new(), schema).ok()?;
        scan.look_at(&id.name, [id.version]);
        scan.version_files(id).map(|files| (files.copies, files.place))
    }

    /// Returns a digest that changes with the size or modification time of any of its own files. Reads the disk.
    #[must_use]
    pub fn stamp(&self) -> String {
        let Self { root, version_path, .. } = self;
        let file = Stamps::default().with_files(root, [version_path.as_path()].into_iter());
        file.with_directory(root, version_path, &|_| true).digest()
    }

    /// Returns a digest that changes with the files that all versions of the model share. Reads the disk.
    #[must_use]
    pub fn shared_stamp(&self) -> String {
        let settings = self.root.join(&self.settings);
        let beside = match layout(&self.version_path) {
            Layout::Directory => Stamps::beside_directories(&self.root, Path::new(self.name.as_str())),
            Layout::File => Stamps::default(),
        };
        // Settings are compared by their text, so that undoing an edit restores the stamp.
        let text = lineside_disk::read(&settings, SETTINGS_BYTES_MAX).ok().flatten().unwrap_or_default();
        Sha256::of(&[&text[..], beside.without(&settings).digest().as_bytes()].concat())
    }
}

impl Scan {
    /// Returns the versions that this scan found. Call it before [`Self::add_cluster`].
    pub fn repository_versions(&self) -> Vec<RepositoryVersion> {
        let versions = self.models.iter().flat_map(|(name, found)| {
            found.versions.iter().filter_map(move |(version, version_path)| {
                Some(RepositoryVersion {
                    name: name.clone(),
                    version: *version,
                    root: self.root.clone(),
                    version_path: version_path.clone().ok()?,
                    settings: found.settings.clone(),
                })
            })
        });
        versions.collect()
    }
}
