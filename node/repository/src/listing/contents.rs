//! The result of listing the repository, and the files and stamps of each version.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use super::{files::Files, model_file::model_file, rejected_entry::RejectedEntry};
use crate::{
    LoadError,
    export::Export,
    format::{PipelineNeeds, has_model_file, pipeline_file, pipeline_stamps},
    layout::{LINK_OUTSIDE, Layout, MODEL_FILE, SETTINGS_FILES, VersionId, is_unowned, layout},
    policy,
    settings::{ENSEMBLE, Settings, Source, TaskSchema, Versions, files_of, settings_files, settings_place},
    stamps::Stamps,
};

/// A snapshot of the repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The canonical path of the repository.
    pub(crate) root: PathBuf,
    pub(crate) schema: TaskSchema,
    /// The listing of each model.
    pub models: BTreeMap<ModelName, ModelListing>,
    /// The entries that could not be listed as models.
    pub refused: Vec<RejectedEntry>,
    /// The identity of the directory that was read.
    pub place: Place,
    /// Replicas from other members, each in a separate repository.
    pub(crate) copies: BTreeMap<VersionId, Scan>,
    /// Whether the repository itself holds no model, not counting replicas.
    pub is_empty: bool,
}

/// The versions, settings and files of one model.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ModelListing {
    /// Each version's path within the repository, or the reason why it cannot be loaded.
    pub versions: BTreeMap<ModelVersion, Result<PathBuf, LoadError>>,
    /// The version policy, or `None` if the settings cannot be read.
    pub policy: Option<Versions>,
    /// The number of replicas, and the labels that their machines need.
    pub(crate) placement: (u16, String),
    /// The path, within the repository, of the settings that all versions share. The file may not exist.
    pub(crate) settings: PathBuf,
    /// The files that the model's settings refer to.
    pub(crate) named: Vec<String>,
    /// Files at the top of the repository whose names begin with the model's and a dot.
    pub(crate) files: Vec<OsString>,
    /// The stamps of the files that all versions share, for each layout.
    pub(crate) shared_stamps: BTreeMap<Layout, Stamps>,
    /// The stamps of the versions that [`Scan::look_at`] has stamped, to detect changes.
    pub(crate) stamps: BTreeMap<ModelVersion, Stamps>,
}

/// The identity of a directory, independent of its path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The file system. A different one under the same path means that something was mounted or unmounted.
    pub device: u64,
    pub(crate) inode: u64,
}

impl Scan {
    /// The names of all models.
    pub fn names(&self) -> BTreeSet<ModelName> {
        self.models.keys().cloned().collect()
    }

    /// Returns a model's version policy, or `None` if its settings cannot be read or it is gone.
    pub fn policy(&self, name: &ModelName) -> Option<&Versions> {
        self.models.get(name)?.policy.as_ref()
    }

    /// Returns a model's versions with their stamps, which are empty for a version that was not stamped.
    pub fn of(&self, name: &ModelName) -> BTreeMap<ModelVersion, Stamps> {
        let Some(listing) = self.models.get(name) else { return BTreeMap::new() };
        let stamps = |version| listing.stamps.get(version).cloned().unwrap_or_default();
        listing.versions.keys().map(|version| (*version, stamps(version))).collect()
    }

    /// Records the stamps of these versions, unless they are already recorded.
    pub fn look_at(&mut self, name: &ModelName, versions: impl IntoIterator<Item = ModelVersion>) {
        let Some(listing) = self.models.get_mut(name) else { return };
        for version in versions {
            if listing.stamps.contains_key(&version) {
                continue;
            }
            let id = VersionId { name: name.clone(), version };
            if let Some(copy) = self.copies.get_mut(&id) {
                copy.look_at(name, [version]);
                listing.stamps.insert(version, copy.stamps(&id).cloned().unwrap_or_default());
            } else if let Some(Ok(version_path)) = listing.versions.get(&version) {
                let version_path = version_path.clone();
                let stamps = listing.stamps_of(&self.root, name, &version_path);
                listing.stamps.insert(version, stamps);
            }
        }
    }

    /// Returns the stamps of a version, if [`Self::look_at`] has recorded them.
    pub fn stamps(&self, id: &VersionId) -> Option<&Stamps> {
        self.models.get(&id.name)?.stamps.get(&id.version)
    }

    /// Locates the current files of a version.
    ///
    /// # Errors
    /// The reason why the version cannot be loaded.
    pub fn files(&self, id: &VersionId) -> Result<Files, LoadError> {
        let files = self.copies.get(id).unwrap_or(self).locate(id)?;
        files.check_format(self.schema)?;
        Ok(files)
    }

    /// Reads the settings of a version. Returns `None` if they are invalid, which its load reports.
    pub fn settings(&self, id: &VersionId) -> Option<Settings> {
        let files = self.copies.get(id).unwrap_or(self).locate(id).ok()?;
        Some(Source::read(&files.repository, &files.settings, self.schema).ok()?.1)
    }

    /// Whether a version is a replica, rather than a file of the repository.
    pub fn is_replica(&self, id: &VersionId) -> bool {
        self.copies.contains_key(id)
    }

    /// Returns the models of a pipeline's steps. Empty if the version is not a pipeline, or its file cannot be read.
    pub fn step_models(&self, id: &VersionId) -> Vec<(ModelName, Option<ModelVersion>)> {
        let Self { root, models, schema, .. } = self.copies.get(id).unwrap_or(self);
        let needs = models.get(&id.name).and_then(|listing| {
            let version_path = listing.versions.get(&id.version)?.as_ref().ok()?;
            PipelineNeeds::read(root, &pipeline_file(root, version_path, &listing.settings)?, schema).ok()
        });
        needs.map(|needs| needs.models).unwrap_or_default()
    }

    /// Finds the files of a version of this repository, whether or not they fit each other.
    pub(crate) fn locate(&self, id: &VersionId) -> Result<Files, LoadError> {
        let listing = self.models.get(&id.name);
        let listing = listing.and_then(|listing| Some((listing, listing.versions.get(&id.version)?)));
        let (listing, version_path) = listing.ok_or_else(|| LoadError::Files("it is gone".to_owned()))?;
        let version_path = version_path.as_ref().map_err(Clone::clone)?;
        let pipeline = pipeline_file(&self.root, version_path, &listing.settings);
        let model = model_file(&self.root, version_path, pipeline.as_deref());
        let settings =
            pipeline.or_else(|| self.own_settings(version_path)).unwrap_or_else(|| listing.settings.clone());
        let model = model.map_err(|reason| {
            LoadError::Files(self.with_settings_error(version_path, &settings, reason.to_string()))
        })?;
        Ok(Files { repository: self.root.clone(), model, settings, checked: None })
    }

    /// Appends any settings error to the reason why a directory has no model, because the settings may be meant as a
    /// pipeline.
    pub(super) fn with_settings_error(&self, version_path: &Path, settings: &Path, reason: String) -> String {
        let directory = self.root.join(version_path);
        if reason == LINK_OUTSIDE || !directory.is_dir() || has_model_file(&directory) {
            return reason;
        }
        match Source::read(&self.root, settings, self.schema) {
            Err(error) if error.to_string().ends_with(ENSEMBLE) => error.to_string(),
            Err(error) => format!("{reason}; also {error}"),
            Ok(_) => reason,
        }
    }

    /// Returns the version's own settings file, if it has one. It overrides the model's, so a rollback restores the
    /// settings too.
    pub(crate) fn own_settings(&self, version_path: &Path) -> Option<PathBuf> {
        let own = version_path.join(SETTINGS_FILES[0]);
        fs::symlink_metadata(self.root.join(&own)).is_ok().then_some(own)
    }

    /// Whether nothing has changed since an earlier scan. Stamps are compared only for versions that both scans have
    /// stamped.
    pub fn is_as(&self, before: &Self) -> bool {
        let same = |(now, then): (&ModelListing, &ModelListing)| {
            let mut stamp_pairs =
                now.stamps.iter().filter_map(|(version, now)| Some((now, then.stamps.get(version)?)));
            now.versions == then.versions
                && now.policy == then.policy
                && now.settings == then.settings
                && stamp_pairs.all(|(now, then)| now == then)
        };
        self.models.keys().eq(before.models.keys())
            && self.models.values().zip(before.models.values()).all(same)
    }

    /// Reads a model's version policy, placement and referenced files from its settings.
    pub(super) fn read_settings(&mut self, name: &ModelName) {
        let Some(listing) = self.models.get_mut(name) else { return };
        if !listing.versions.values().any(Result::is_ok) {
            return;
        }
        listing.settings = settings_place(&self.root, name);
        // A pipeline's only settings are its own file, so the newest version determines the version policy.
        let newest = listing.versions.values().flatten().next_back();
        let pipeline =
            newest.and_then(|version_path| pipeline_file(&self.root, version_path, &listing.settings));
        let read = |file: &Path| Source::read(&self.root, file, self.schema).ok();
        let own = pipeline.and_then(|file| read(&file));
        let shared = read(&listing.settings);
        let has_version_policy = |(_, own): &(Source, Settings)| own.versions != Versions::default();
        // Invalid settings are reported when the model is loaded.
        let Some((_, settings)) = own.filter(has_version_policy).or(shared) else { return };
        listing.named = files_of(&settings);
        listing.placement = (settings.copies, settings.place.clone());
        for version in policy::named(&settings.versions) {
            let version_path = Path::new(name.as_str()).join(version.to_string());
            // The version may exist without being listed, if the model has very many.
            listing.versions.entry(version).or_insert_with(|| {
                if self.root.join(&version_path).is_dir() {
                    return Ok(version_path);
                }
                Err(LoadError::Files(format!(
                    "the settings of {name} name version {version}, and there is no {name}/{version}/{MODEL_FILE}"
                )))
            });
        }
        listing.policy = Some(settings.versions);
    }
}

impl ModelListing {
    /// Computes the stamps of the version at `version_path`.
    fn stamps_of(&mut self, root: &Path, name: &ModelName, version_path: &Path) -> Stamps {
        if let Some(file) = pipeline_file(root, version_path, &self.settings) {
            return pipeline_stamps(root, &file);
        }
        let Ok(Some(export)) = Export::of_version(root, version_path) else {
            return self
                .shared_stamps(root, name, version_path)
                .with_directory(root, version_path, &|_| true);
        };
        let shared_stamps = match layout(version_path) {
            Layout::Directory => self.shared_stamps(root, name, version_path).clone(),
            // Among the files at the repository's root, only its settings and the files they name belong to a folder.
            Layout::File => {
                let named = self.named.iter().map(|file| self.settings.with_file_name(file));
                let named = named.filter(|file| !is_unowned(file));
                let files: Vec<_> = named.chain([self.settings.clone()]).collect();
                Stamps::default().with_files(root, files.iter().map(PathBuf::as_path))
            }
        };
        shared_stamps.with_directory(root, version_path, &|path| export.includes(path))
    }

    /// Returns the stamps of the files that versions share, computed once for each layout.
    fn shared_stamps(&mut self, root: &Path, name: &ModelName, version_path: &Path) -> &Stamps {
        let Self { files, named, settings, .. } = self;
        self.shared_stamps.entry(layout(version_path)).or_insert_with(|| {
            // Files that the settings name are beside them, or in the model's directory.
            let named = named.iter().flat_map(|file| {
                [settings.with_file_name(file), Path::new(name.as_str()).join(file), PathBuf::from(file)]
            });
            let named = named.filter(|file| !is_unowned(file));
            let common: Vec<PathBuf> = named.chain(settings_files(settings)).collect();
            let common = common.iter().map(PathBuf::as_path);
            match layout(version_path) {
                Layout::Directory => {
                    Stamps::beside_directories(root, Path::new(name.as_str())).with_files(root, common)
                }
                Layout::File => Stamps::default().with_files(root, files.iter().map(Path::new).chain(common)),
            }
        })
    }
}
