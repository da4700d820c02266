//! What a listing of the repository found, and the files and stamps of each version.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use super::{files::Files, model_file::model_file, rejected_entry::RejectedEntry};
use crate::{
    export::Export,
    format::{PipelineNeeds, has_model_file, pipeline_file, pipeline_stamps},
    layout::{Layout, MODEL_FILE, OUTSIDE, SETTINGS_FILES, VersionId, is_unowned, layout},
    policy,
    settings::{ENSEMBLE, Settings, Source, TaskSchema, Versions, files_of, settings_files, settings_place},
    stamps::Stamps,
};

/// The repository as one look found it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The repository, as the system names it.
    pub(crate) root: PathBuf,
    pub(crate) schema: TaskSchema,
    /// What lies there of each model.
    pub models: BTreeMap<ModelName, ModelListing>,
    /// What has no name to be listed under.
    pub refused: Vec<RejectedEntry>,
    /// The file system and the directory that were read.
    pub place: Place,
    /// Versions that were copied here, each in a repository of its own.
    pub(crate) copies: BTreeMap<VersionId, Scan>,
    /// Whether a person has put no model there.
    pub is_empty: bool,
}

/// What lies there of one model.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ModelListing {
    /// Where each version lies within the repository, or why there is nothing to be loaded.
    pub versions: BTreeMap<ModelVersion, Result<PathBuf, String>>,
    /// Which versions serve; `None` where the settings cannot be read.
    pub policy: Option<Versions>,
    /// How many machines of a cluster have it, and their labels.
    pub(crate) placement: (u16, String),
    /// Where its settings lie, or would lie, within the repository: for all versions.
    pub(crate) settings: PathBuf,
    /// The files that its settings name.
    pub(crate) named: Vec<String>,
    /// Files at the top of the repository whose names begin with the model's and a dot.
    pub(crate) files: Vec<OsString>,
    /// What lies beside the versions and belongs to all of them: for those with a directory, and for a single file.
    pub(crate) beside: BTreeMap<Layout, Stamps>,
    /// How the files were of the versions that were looked at, to see whether they change.
    pub(crate) stamps: BTreeMap<ModelVersion, Stamps>,
}

/// A directory, whatever its path says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The file system. Another one under the same path is a mount that came or went.
    pub device: u64,
    pub(crate) inode: u64,
}

impl Scan {
    /// The names of all models.
    pub fn names(&self) -> BTreeSet<ModelName> {
        self.models.keys().cloned().collect()
    }

    /// Which versions of a model serve; `None` where its settings cannot be read, or it is gone.
    pub fn policy(&self, name: &ModelName) -> Option<&Versions> {
        self.models.get(name)?.policy.as_ref()
    }

    /// A model's versions, and how their files are where they were looked at.
    pub fn of(&self, name: &ModelName) -> BTreeMap<ModelVersion, Stamps> {
        let Some(found) = self.models.get(name) else { return BTreeMap::new() };
        let stamps = |version| found.stamps.get(version).cloned().unwrap_or_default();
        found.versions.keys().map(|version| (*version, stamps(version))).collect()
    }

    /// Looks how the files of these versions are, where that was not done yet.
    pub fn look_at(&mut self, name: &ModelName, versions: impl IntoIterator<Item = ModelVersion>) {
        let Some(found) = self.models.get_mut(name) else { return };
        for version in versions {
            if found.stamps.contains_key(&version) {
                continue;
            }
            let id = VersionId { name: name.clone(), version };
            if let Some(copy) = self.copies.get_mut(&id) {
                copy.look_at(name, [version]);
                found.stamps.insert(version, copy.stamps(&id).cloned().unwrap_or_default());
            } else if let Some(Ok(place)) = found.versions.get(&version) {
                let place = place.clone();
                let stamps = found.stamps_of(&self.root, name, &place);
                found.stamps.insert(version, stamps);
            }
        }
    }

    /// How the files of a version were, where they were looked at.
    pub fn stamps(&self, id: &VersionId) -> Option<&Stamps> {
        self.models.get(&id.name)?.stamps.get(&id.version)
    }

    /// The files of a version, as they are now.
    ///
    /// # Errors
    /// Why it cannot be loaded.
    pub fn files(&self, id: &VersionId) -> Result<Files, String> {
        let files = self.copies.get(id).unwrap_or(self).locate(id)?;
        files.check_format(self.schema)?;
        Ok(files)
    }

    /// The models of a version's steps; none where it is no pipeline, or its file cannot be read.
    pub fn step_models(&self, id: &VersionId) -> Vec<(ModelName, Option<ModelVersion>)> {
        let Self { root, models, schema, .. } = self.copies.get(id).unwrap_or(self);
        let needs = models.get(&id.name).and_then(|found| {
            let place = found.versions.get(&id.version)?.as_ref().ok()?;
            PipelineNeeds::read(root, &pipeline_file(root, place, &found.settings)?, schema).ok()
        });
        needs.map(|needs| needs.models).unwrap_or_default()
    }

    /// Finds the files of a version of this repository, whether or not they fit each other.
    pub(crate) fn locate(&self, id: &VersionId) -> Result<Files, String> {
        let found = self.models.get(&id.name);
        let found = found.and_then(|found| Some((found, found.versions.get(&id.version)?)));
        let (found, place) = found.ok_or_else(|| "it is gone".to_owned())?;
        let place = place.as_ref().map_err(String::clone)?;
        let pipeline = pipeline_file(&self.root, place, &found.settings);
        let model = model_file(&self.root, place, pipeline.as_deref());
        let settings =
            pipeline.or_else(|| self.own_settings(place)).unwrap_or_else(|| found.settings.clone());
        let model = model.map_err(|reason| self.with_settings_error(place, &settings, reason))?;
        Ok(Files { repository: self.root.clone(), model, settings, checked: None })
    }

    /// Adds the error of its settings to why a directory has no model: they may have been meant as the model.
    pub(super) fn with_settings_error(&self, place: &Path, settings: &Path, reason: String) -> String {
        let directory = self.root.join(place);
        if reason == OUTSIDE || !directory.is_dir() || has_model_file(&directory) {
            return reason;
        }
        match Source::read(&self.root, settings, self.schema) {
            Err(error) if error.ends_with(ENSEMBLE) => error,
            Err(error) => format!("{reason}; also {error}"),
            Ok(_) => reason,
        }
    }

    /// The settings of the version that lies there alone, which go before those of the model: whoever goes back to it has them
    /// back, too.
    pub(crate) fn own_settings(&self, place: &Path) -> Option<PathBuf> {
        let own = place.join(SETTINGS_FILES[0]);
        fs::symlink_metadata(self.root.join(&own)).is_ok().then_some(own)
    }

    /// Whether nothing has changed since an earlier look. Files count that both have looked at.
    pub fn is_as(&self, before: &Self) -> bool {
        let same = |(now, then): (&ModelListing, &ModelListing)| {
            let mut looked =
                now.stamps.iter().filter_map(|(version, now)| Some((now, then.stamps.get(version)?)));
            now.versions == then.versions
                && now.policy == then.policy
                && now.settings == then.settings
                && looked.all(|(now, then)| now == then)
        };
        self.models.keys().eq(before.models.keys())
            && self.models.values().zip(before.models.values()).all(same)
    }

    /// Reads a model's settings for what they say of versions and other files.
    pub(super) fn read_settings(&mut self, name: &ModelName) {
        let Some(found) = self.models.get_mut(name) else { return };
        if !found.versions.values().any(Result::is_ok) {
            return;
        }
        found.settings = settings_place(&self.root, name);
        // A pipeline has no settings but its own file, so the newest version says which ones serve.
        let newest = found.versions.values().flatten().next_back();
        let pipeline = newest.and_then(|place| pipeline_file(&self.root, place, &found.settings));
        let read = |file: &Path| Source::read(&self.root, file, self.schema).ok();
        let own = pipeline.and_then(|file| read(&file));
        let shared = read(&found.settings);
        let says_versions = |(_, own): &(Source, Settings)| own.versions != Versions::default();
        // The load says what is wrong with settings that cannot be read.
        let Some((_, settings)) = own.filter(says_versions).or(shared) else { return };
        found.named = files_of(&settings);
        found.placement = (settings.copies, settings.place.clone());
        for version in policy::named(&settings.versions) {
            let place = Path::new(name.as_str()).join(version.to_string());
            // One may be there that was not listed, among very many.
            found.versions.entry(version).or_insert_with(|| {
                if self.root.join(&place).is_dir() {
                    return Ok(place);
                }
                Err(format!(
                    "the settings of {name} name version {version}, and there is no {name}/{version}/{MODEL_FILE}"
                ))
            });
        }
        found.policy = Some(settings.versions);
    }
}

impl ModelListing {
    /// How the files of the version at `place` are.
    fn stamps_of(&mut self, root: &Path, name: &ModelName, place: &Path) -> Stamps {
        if let Some(file) = pipeline_file(root, place, &self.settings) {
            return pipeline_stamps(root, &file);
        }
        let Ok(Some(export)) = Export::of_version(root, place) else {
            return self.beside(root, name, place).with_directory(root, place, &|_| true);
        };
        let beside = match layout(place) {
            Layout::Directory => self.beside(root, name, place).clone(),
            // Of the files at the top of the repository, a folder has only its settings and what they name.
            Layout::File => {
                let named = self.named.iter().map(|file| self.settings.with_file_name(file));
                let named = named.filter(|file| !is_unowned(file));
                let files: Vec<_> = named.chain([self.settings.clone()]).collect();
                Stamps::default().with_files(root, files.iter().map(PathBuf::as_path))
            }
        };
        beside.with_directory(root, place, &|path| export.includes(path))
    }

    /// How the files were that lie beside a version: looked at once for all versions.
    fn beside(&mut self, root: &Path, name: &ModelName, place: &Path) -> &Stamps {
        let Self { files, named, settings, .. } = self;
        self.beside.entry(layout(place)).or_insert_with(|| {
            // What the settings name lies beside them, or in the model's directory.
            let named = named.iter().flat_map(|file| {
                [settings.with_file_name(file), Path::new(name.as_str()).join(file), PathBuf::from(file)]
            });
            let named = named.filter(|file| !is_unowned(file));
            let common: Vec<PathBuf> = named.chain(settings_files(settings)).collect();
            let common = common.iter().map(PathBuf::as_path);
            match layout(place) {
                Layout::Directory => {
                    Stamps::beside_directories(root, Path::new(name.as_str())).with_files(root, common)
                }
                Layout::File => Stamps::default().with_files(root, files.iter().map(Path::new).chain(common)),
            }
        })
    }
}
