//! The model repository: everything that is known of a model from its files, before a backend opens it.
//!
//! ```text
//! <models>/<name>/<version>/model.onnx      several versions of a model
//! <models>/<name>/model.toml                their settings, if there are any, or Triton's config.pbtxt
//! <models>/<name>/<version>/model.toml      those of one version, in the place of the others
//! <models>/<name>/onnx/model.onnx           version 1, in the folder that it was downloaded or exported as; also below a
//!                                           version (see `export`)
//! <models>/<name>.onnx                      version 1 of a model
//! <models>/<name>.gguf                      version 1 of a language model in a file of llama.cpp; also below its name or a
//!                                           version, under any name, where it is the only model
//! <models>/<name>/genai_config.json         version 1 of a language model, in the folder that it came in: as ONNX Runtime
//!                                           GenAI has it, or with config.json as on Hugging Face; also below a version
//! <models>/<name>.toml                      their settings, where the directory has none
//! <models>/<name>/<version>/model.wasm      a WebAssembly module; also <name>/model.wasm and <name>.wasm
//! <models>/<name>/<version>/model.toml      with steps and no model's file: a pipeline; also <name>/model.toml and
//!                                           <name>.toml, as version 1 (see `format`)
//! ```
//!
//! However its versions lie, a model has one place of settings ([`settings_place`]).
//!
//! [`read`] lists the directories. Of a version that is kept and does not serve, only the name of its directory is read:
//! [`Scan::look_at`] and [`Scan::files`] look at the files of those that matter. Nothing that a person put there is passed
//! over in silence, but for hidden files and files of other kinds at the top (a README).
//!
//! ```text
//!   read ──> policy ────────> load_check ──> settings ──────> scan ─────────> gguf, language_model
//!   what is  which versions   may they be    model.toml,      is the file     a folder that can
//!   there    serve            loaded?        config.pbtxt     safe to open?   generate text
//! ```
//!
//! **Invariants:** no link leads out of the repository, and no file that a model names for its weights lies outside its own
//! directory. Nothing here runs a model or loads a library. This crate knows no task kind: it is given their sections as a
//! [`TaskSchema`].

#![expect(missing_docs, reason = "internal to the node: a comment that repeats a name is left out")]

pub mod digest;
mod export;
pub mod foreign;
mod format;
pub mod gguf;
pub mod language_model;
mod listing;
pub mod load_check;
mod local;
pub mod policy;
pub mod protobuf;
mod replicas;
pub mod scan;
pub mod settings;
mod signature;
mod stamps;
mod truncate;
mod unread;
mod versions;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs, io,
    path::{Component, Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

pub use export::folder_of_graph;
pub use format::{ModelFormat, PipelineNeeds};
pub use listing::{names, read};
pub use local::{LocalVersion, received_path, received_steps};
pub use replicas::{ClusterModels, REMOVED, Replica, VersionFiles, WithheldVersion};
pub use signature::Signature;
pub use stamps::Stamps;
pub use truncate::clipped;
pub use versions::RepositoryVersion;

use export::{DESCRIPTIONS, Export};
use foreign::{Foreign, is_gguf};
use format::{has_model_file, module_in, pipeline_file, pipeline_stamps};
use language_model::graph_in;
use listing::lies_there;
use load_check::CheckedFiles;
use settings::{ENSEMBLE, Settings, Source, TaskSchema, Versions, settings_files, settings_place};

/// The file of a version.
const MODEL_FILE: &str = "model.onnx";

/// The same of a language model of llama.cpp, where its file had another name.
const GGUF_FILE: &str = "model.gguf";

/// The same of a WebAssembly module.
const WASM_FILE: &str = "model.wasm";

/// Files in a model's directory that belong to all of its versions.
const SETTINGS_FILES: [&str; 2] = ["model.toml", "config.pbtxt"];

/// Largest model file, in bytes: protobuf, which ONNX is written in, ends at 2 GiB.
pub const MODEL_BYTES_MAX: u64 = (2 << 30) - 1;

/// Most versions that a node serves, of all models together. Each takes a session and a thread per core; a machine has
/// memory for some hundreds.
pub const VERSIONS_MAX: usize = 1024;

/// Most models of a repository: a list of them, with a line for each, must fit a document between members.
pub const MODELS_MAX: usize = 4096;

/// One version of a model, as it is named on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VersionId {
    pub name: ModelName,
    pub version: ModelVersion,
}

/// Something in the repository that is no model, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct RefusedEntry {
    /// Its path within the repository.
    pub path: PathBuf,
    /// What is wrong and what to do.
    pub reason: String,
}

impl RefusedEntry {
    /// The name under which it is listed among the models; `None` for what is said of the whole repository.
    pub fn listed_as(&self) -> Option<ModelName> {
        let Some(Component::Normal(first)) = self.path.components().next() else { return None };
        let first = first.to_string_lossy();
        let stem = match Foreign::by_name(&first) {
            Some((stem, _)) => stem,
            None => first.strip_suffix(".toml").unwrap_or_else(|| listing::stem(&first)),
        };
        Self::name_for(stem).or_else(|| "unnamed".parse().ok())
    }

    /// A name that a model can have and that a person recognises, where enough of the letters are ASCII's.
    fn name_for(text: &str) -> Option<ModelName> {
        let legal = |letter: char| match letter {
            'ä' => "ae".to_owned(),
            'ö' => "oe".to_owned(),
            'ü' => "ue".to_owned(),
            'Ä' => "Ae".to_owned(),
            'Ö' => "Oe".to_owned(),
            'Ü' => "Ue".to_owned(),
            'ß' => "ss".to_owned(),
            letter if letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_') => letter.to_string(),
            _ => "-".to_owned(),
        };
        let name: String = text.chars().map(legal).collect();
        let name = name.trim_start_matches('.').trim_matches('-');
        name[..name.len().min(ModelName::BYTES_MAX)].parse().ok()
    }
}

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

/// The repository as one look found it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The repository, as the system names it.
    root: PathBuf,
    schema: TaskSchema,
    /// What lies there of each model.
    pub models: BTreeMap<ModelName, ModelListing>,
    /// What has no name to be listed under.
    pub refused: Vec<RefusedEntry>,
    /// The file system and the directory that were read.
    pub place: Place,
    /// Versions that were copied here, each in a repository of its own.
    copies: BTreeMap<VersionId, Scan>,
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
    placement: (u16, String),
    /// Where its settings lie, or would lie, within the repository: for all versions.
    settings: PathBuf,
    /// The files that its settings name.
    named: Vec<String>,
    /// Files at the top of the repository whose names begin with the model's and a dot.
    files: Vec<OsString>,
    /// What lies beside the versions and belongs to all of them: for those with a directory, and for a single file.
    beside: BTreeMap<Layout, Stamps>,
    /// How the files were of the versions that were looked at, to see whether they change.
    stamps: BTreeMap<ModelVersion, Stamps>,
}

/// How a version lies in the repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Layout {
    /// `<name>/<version>/`
    Directory,
    /// `<name>.onnx`
    File,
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
    fn locate(&self, id: &VersionId) -> Result<Files, String> {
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
    fn with_settings_error(&self, place: &Path, settings: &Path, reason: String) -> String {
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
    fn own_settings(&self, place: &Path) -> Option<PathBuf> {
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
    fn read_settings(&mut self, name: &ModelName) {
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

/// Whether a path of the repository is a description at its top, where nothing says which model it describes.
fn is_unowned(path: &Path) -> bool {
    DESCRIPTIONS.iter().any(|name| path == Path::new(name))
}

/// The files that settings name, or that are looked for without being named.
fn files_of(settings: &Settings) -> Vec<String> {
    let outputs = settings.declared.iter().flat_map(|declared| &declared.outputs);
    let declared = outputs.filter_map(|output| output.labels_file.clone());
    settings.task_files.iter().cloned().chain(declared).collect()
}

/// The model's file of the version at `place`, within the repository. It may not exist.
fn expected_file(root: &Path, place: &Path) -> Result<PathBuf, String> {
    let directory = root.join(place);
    let graph = Export::of_version(root, place)?.map(|export| export.graph).or_else(|| graph_in(&directory));
    let module = || module_in(&directory).filter(|_| !directory.join(name_in(&directory)).exists());
    Ok(match (graph, gguf::file_in(&directory)) {
        (Some(graph), _) => place.join(graph),
        (None, Some(file)) => place.join(file),
        (None, None) => match (module(), layout(place)) {
            (Some(module), _) => place.join(module),
            (None, Layout::Directory) => place.join(name_in(&directory)),
            (None, Layout::File) => place.to_owned(),
        },
    })
}

/// Where the model of a version really lies. `pipeline` is its file, if it is one.
fn model_file(root: &Path, place: &Path, pipeline: Option<&Path>) -> Result<PathBuf, String> {
    let file = pipeline.map_or_else(|| expected_file(root, place), |file| Ok(file.to_owned()))?;
    let unreadable = |error: io::Error| format!("{} cannot be read: {error}", place.display());
    let real = match fs::canonicalize(root.join(&file)) {
        Ok(real) => real,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let hint = file.parent().and_then(|directory| lies_there(&root.join(directory)));
            let hint = hint.filter(|_| layout(place) == Layout::Directory);
            return Err(match hint {
                Some(hint) => format!("there is no {}: {hint}", file.display()),
                None => format!("there is no {}", file.display()),
            });
        }
        Err(error) => return Err(unreadable(error)),
    };
    if !real.starts_with(root) {
        return Err(OUTSIDE.to_owned());
    }
    let metadata = fs::metadata(&real).map_err(unreadable)?;
    match metadata.len() {
        _ if !metadata.is_file() => Err(format!("{} cannot be read: it is no file", place.display())),
        0 => Err("the file is empty: copy the model again".to_owned()),
        bytes if bytes > MODEL_BYTES_MAX && !is_gguf(&file) => Err(format!(
            "the file has {bytes} bytes: at most {MODEL_BYTES_MAX} are read; keep the weights of large models in files \
             beside it"
        )),
        _ => Ok(real),
    }
}

/// The name of the model's file in a version's directory: `model.onnx` in any letter case.
fn name_in(directory: &Path) -> OsString {
    let usual = OsString::from(MODEL_FILE);
    if fs::symlink_metadata(directory.join(&usual)).is_ok() {
        return usual;
    }
    let mut names = fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.file_name());
    names.find(|name| name.eq_ignore_ascii_case(MODEL_FILE)).unwrap_or(usual)
}

const OUTSIDE: &str = "it is a link out of the repository: copy the file into the repository";

fn layout(place: &Path) -> Layout {
    match place.components().count() {
        1 => Layout::File,
        _ => Layout::Directory,
    }
}

#[cfg(test)]
mod tests;
