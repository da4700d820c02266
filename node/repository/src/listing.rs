//! Lists the models and versions of the repository from its directory entries, without opening model files.

pub(crate) mod contents;
pub(crate) mod files;
pub(crate) mod model_file;
pub(crate) mod rejected_entry;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    fs::{self, DirEntry},
    io,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use crate::{
    LoadError,
    export::Export,
    foreign::{Foreign, is_gguf, is_model, is_wasm},
    format::{GOLDEN, has_model_file, is_pipeline, wasm_module_in},
    language_model::{graph_in, language_model_error},
    layout::{LINK_OUTSIDE, Layout, MODEL_FILE, MODELS_MAX, is_module_directory, layout, sole_gguf_in},
    settings::{TaskSchema, settings_place},
};
use contents::{ModelListing, Place, Scan};
use rejected_entry::RejectedEntry;

/// The maximum number of versions of one model that are listed, so that a directory given by mistake cannot exhaust
/// memory. The highest ones are kept.
const LISTED_VERSIONS_MAX: usize = 100_000;

/// The maximum number of companion files that are tracked for a single-file model. Models with external data have a few
/// hundred.
const COMPANIONS_MAX: usize = 4096;

/// The maximum number of rejected entries that are reported individually.
const REJECTED_MAX: usize = 256;

/// Lists the repository. If it holds more than [`MODELS_MAX`] models, the `known` ones take precedence.
pub fn read(repository: &Path, known: &BTreeSet<ModelName>, schema: TaskSchema) -> io::Result<Scan> {
    let root = fs::canonicalize(repository)?;
    let Candidates { directories, files, settings, foreign, omitted } = candidates(&root, known)?;
    let mut scan = Scan { place: directory_identity(&fs::metadata(&root)?), root, schema, ..Scan::default() };
    directories.iter().for_each(|name| scan.add_directory(Path::new(name)));
    files.into_iter().for_each(|name| scan.add_file(PathBuf::from(name)));
    let folders = directories.iter().filter(|name| version_of(&name.to_string_lossy()).is_err());
    for name in folders.filter_map(|name| name_of(Path::new(name)).ok()) {
        scan.add_pipeline(&name);
    }
    for file in settings {
        match name_of(&file.with_extension("")) {
            Ok(name) => scan.add_pipeline(&name),
            Err(reason) if is_pipeline(&scan.root, &file) => scan.reject(file, reason.to_string()),
            Err(_) => {}
        }
    }
    for (name, model, kind) in foreign {
        // Beside a model of the same name, the file is that model's source.
        if !scan.models.contains_key(model.as_str()) {
            scan.reject(PathBuf::from(name), format!("it is {kind}"));
        }
    }
    if omitted > 0 {
        let reason = format!(
            "the repository holds {omitted} more models than the {MODELS_MAX} that a node lists: they are not served; move some \
             to another repository"
        );
        scan.refused.push(RejectedEntry { path: PathBuf::from("."), reason });
    }
    scan.add_companions()?;
    for name in scan.names() {
        scan.read_settings(&name);
    }
    Ok(scan)
}

/// Returns the names of possible models, without reading any subdirectory.
pub fn names(repository: &Path) -> io::Result<BTreeSet<ModelName>> {
    let Candidates { directories, files, .. } = candidates(repository, &BTreeSet::new())?;
    let names = directories.iter().chain(&files).map(|name| name.to_string_lossy());
    Ok(names.filter_map(|name| stem(&name).parse().ok()).collect())
}

#[cfg(unix)]
fn directory_identity(metadata: &fs::Metadata) -> Place {
    use std::os::unix::fs::MetadataExt as _;
    Place { device: metadata.dev(), inode: metadata.ino() }
}

#[cfg(not(unix))]
fn directory_identity(_metadata: &fs::Metadata) -> Place {
    Place::default()
}

/// The relevant entries at the repository's root, sorted by name so that scans are deterministic.
struct Candidates {
    directories: Vec<OsString>,
    /// Model files. Those with the lower-case extension `.onnx` come first.
    files: Vec<OsString>,
    /// `NAME.toml`: the settings of a model, or a pipeline.
    settings: BTreeSet<PathBuf>,
    /// Files in other formats, each with the name that its model would have.
    foreign: BTreeSet<(OsString, String, Foreign)>,
    /// The number of directories and model files beyond the limit.
    omitted: usize,
}

fn candidates(root: &Path, known: &BTreeSet<ModelName>) -> io::Result<Candidates> {
    let is_known = |name: &str| known.contains(stem(name));
    let mut entries = BTreeSet::new();
    let mut settings = BTreeSet::new();
    let mut foreign = BTreeSet::new();
    let mut omitted = 0;
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let file = entry.file_name();
        let is_directory = is_directory(&entry);
        let name = file.to_string_lossy();
        if is_hidden(&file) {
            continue;
        }
        if is_directory || is_model(&name) || is_wasm(&name) {
            let is_unusual = !is_directory && !name.ends_with(".onnx");
            entries.insert((!is_known(&name), is_unusual, file.clone(), is_directory));
        } else if name.ends_with(".toml") {
            settings.insert(PathBuf::from(&file));
        } else if let Some((model, kind)) = Foreign::by_name(&name) {
            foreign.insert((file.clone(), model.to_owned(), kind));
        }
        if entries.len() > MODELS_MAX {
            entries.pop_last();
            omitted += 1;
        }
        if settings.len() > MODELS_MAX {
            settings.pop_last();
        }
        if foreign.len() > REJECTED_MAX {
            foreign.pop_last();
        }
    }
    let (directories, mut files): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(_, _, _, is_directory)| *is_directory);
    files.sort_by_key(|(_, is_unusual, ..)| *is_unusual);
    let names = |entries: Vec<(_, _, OsString, _)>| entries.into_iter().map(|(_, _, name, _)| name).collect();
    Ok(Candidates { directories: names(directories), files: names(files), settings, foreign, omitted })
}

/// Returns a file or directory name without a model's extension.
pub(crate) fn stem(name: &str) -> &str {
    if is_model(name) || is_wasm(name) { name.rsplit_once('.').map_or(name, |(stem, _)| stem) } else { name }
}

fn is_hidden(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}

/// Whether an entry is a directory. Only a symlink needs a further system call.
fn is_directory(entry: &DirEntry) -> bool {
    match entry.file_type() {
        Ok(kind) if kind.is_symlink() => entry.path().is_dir(),
        Ok(kind) => kind.is_dir(),
        Err(_) => false,
    }
}

impl Scan {
    /// Records the companion files of single-file models, such as `weld.toml` and `weld.onnx.data` for `weld.onnx`.
    fn add_companions(&mut self) -> io::Result<()> {
        let is_single = |found: &ModelListing| {
            found.versions.values().flatten().any(|version_path| layout(version_path) == Layout::File)
        };
        let singles = self.models.iter_mut().filter(|(_, found)| is_single(found));
        let mut singles: BTreeMap<&str, &mut ModelListing> =
            singles.map(|(name, found)| (name.as_str(), found)).collect();
        if singles.is_empty() {
            return Ok(());
        }
        for entry in fs::read_dir(&self.root)? {
            let file = entry?.file_name();
            let name = file.to_string_lossy();
            for (dot, _) in name.match_indices('.') {
                let owner = singles.get_mut(&name[..dot]);
                if let Some(found) = owner.filter(|found| found.files.len() < COMPANIONS_MAX) {
                    found.files.push(file.clone());
                }
            }
        }
        singles.into_values().for_each(|found| found.files.sort());
        Ok(())
    }

    fn add_file(&mut self, path: PathBuf) {
        let stem = path.with_extension("");
        match name_of(&stem) {
            // Beside a model of the same name, the GGUF file is that model's source.
            Ok(name) if is_gguf(&path) && self.has_version_1(&name) => {}
            Ok(name) => self.add(&name, ModelVersion::ONLY, Ok(path)),
            Err(reason) => self.reject(path, reason.to_string()),
        }
    }

    /// Adds a model's settings file as version 1 if it is a pipeline, unless the model's existing versions use that
    /// file.
    fn add_pipeline(&mut self, name: &ModelName) {
        let listing = self.models.get(name);
        let mut versions = listing.into_iter().flat_map(|found| &found.versions);
        let lowest =
            versions.find_map(|(version, version_path)| Some((*version, version_path.as_ref().ok()?)));
        let is_taken = lowest.is_some_and(|(version, version_path)| {
            version <= ModelVersion::ONLY || self.own_settings(version_path).is_none()
        });
        let file = || settings_place(&self.root, name);
        if is_taken || !is_pipeline(&self.root, &file()) || has_model_file(&self.root.join(name.as_str())) {
            return;
        }
        let file = file();
        if listing.is_none() && self.models.len() >= MODELS_MAX {
            return self.reject(file, format!("a node lists at most {MODELS_MAX} models"));
        }
        self.add(name, ModelVersion::ONLY, Ok(file));
    }

    /// Adds the versions in a model's directory. A directory without any is listed as version 1, with the error.
    fn add_directory(&mut self, path: &Path) {
        // A language model in its original folder, whose subdirectories are not versions.
        if let Ok(name) = name_of(path)
            && graph_in(&self.root.join(path)).is_some()
        {
            return self.add(&name, ModelVersion::ONLY, Ok(path.to_owned()));
        }
        let (name, listed) = match (name_of(path), Directories::read(&self.root, path)) {
            (Ok(name), Ok(listed)) if listed.is_export => {
                return self.add(&name, ModelVersion::ONLY, Ok(path.to_owned()));
            }
            (Ok(name), Ok(listed)) => (name, listed),
            // The directory may hold just a GGUF file.
            (Ok(name), Err(reason)) => {
                let version_path = sole_gguf_in(&self.root.join(path)).map(|_| path.to_owned());
                let settings = settings_place(&self.root, &name);
                let version_path =
                    version_path.ok_or_else(|| self.with_settings_error(path, &settings, reason.to_string()));
                return self.add(&name, ModelVersion::ONLY, version_path.map_err(LoadError::Files));
            }
            (Err(reason), Ok(Directories { versions, .. })) => {
                let first = versions.into_values().next().unwrap_or_default();
                return self.reject(path.join(first).components().collect(), reason.to_string());
            }
            (Err(reason), Err(_)) => return self.reject(path.to_owned(), reason.to_string()),
        };
        for (version, directory) in listed.versions {
            self.add(&name, version, Ok(path.join(directory)));
        }
        for (other, reason) in listed.others {
            if other != GOLDEN || !is_pipeline(&self.root, &settings_place(&self.root, &name)) {
                self.reject(path.join(other), reason);
            }
        }
    }

    fn has_version_1(&self, name: &ModelName) -> bool {
        let versions = self.models.get(name).map(|found| &found.versions);
        versions.is_some_and(|versions| versions.get(&ModelVersion::ONLY).is_some_and(Result::is_ok))
    }

    fn add(&mut self, name: &ModelName, version: ModelVersion, version_path: Result<PathBuf, LoadError>) {
        let found: &mut ModelListing = self.models.entry(name.clone()).or_default();
        let Some(Ok(existing)) = found.versions.get(&version) else {
            found.versions.insert(version, version_path);
            return;
        };
        let reason = format!("{name} version {version} appears twice: {} is used", existing.display());
        if let Ok(version_path) = version_path {
            self.reject(version_path, reason);
        }
    }

    fn reject(&mut self, path: PathBuf, reason: String) {
        if self.refused.len() < REJECTED_MAX {
            self.refused.push(RejectedEntry { path, reason });
        }
    }
}

/// The directories in a model's directory.
#[derive(Default)]
struct Directories {
    /// The directory name of each version, which may have leading zeros.
    versions: BTreeMap<ModelVersion, OsString>,
    /// The directories that are not versions, each with the reason.
    others: BTreeMap<OsString, String>,
    /// Whether the directory has no versions, and is itself the folder of a model.
    is_export: bool,
}

impl Directories {
    fn read(root: &Path, path: &Path) -> Result<Self, LoadError> {
        let unreadable =
            |error: io::Error| LoadError::Files(format!("{} cannot be read: {error}", path.display()));
        let at = root.join(path);
        if !fs::canonicalize(&at).map_err(unreadable)?.starts_with(root) {
            return Err(LoadError::Files(LINK_OUTSIDE.to_owned()));
        }
        let mut found = Self::default();
        for entry in fs::read_dir(&at).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let name = entry.file_name();
            if !is_hidden(&name) && is_directory(&entry) && !name.to_str().is_some_and(is_module_directory) {
                found.add(name);
            }
        }
        // A language model needs no version directories, so report its own error instead.
        if found.versions.is_empty()
            && let Some(defect) = language_model_error(&at)
        {
            return Err(LoadError::Files(defect.to_string()));
        }
        // A numeric name denotes a version, and `NAME.onnx` is version 1 whatever `NAME/` holds.
        let is_file = |ending: &str| root.join(format!("{}.{ending}", path.display())).is_file();
        let is_folder = version_of(&path.to_string_lossy()).is_err() && !is_file("onnx") && !is_file("wasm");
        if found.versions.is_empty()
            && is_folder
            && (Export::find(&at, path)?.is_some() || wasm_module_in(&at).is_some())
        {
            return Ok(Self { is_export: true, ..Self::default() });
        }
        if found.versions.is_empty() && found.others.is_empty() {
            let path = path.display();
            let hint = describe_contents(&at).map(|hint| format!("; {hint}")).unwrap_or_default();
            // A model is rarely named by a number, so the repository's root is probably one model's directory.
            if version_of(&path.to_string()).is_ok() {
                return Err(LoadError::Files(format!(
                    "{} looks like the directory of one model, with {} as a version: use its parent directory as \
                     the repository",
                    root.display(),
                    path
                )));
            }
            return Err(LoadError::Files(format!(
                "{path} has no directory per version: put the model at {path}/1/{MODEL_FILE}{hint}"
            )));
        }
        Ok(found)
    }

    fn add(&mut self, name: OsString) {
        match version_of(&name.to_string_lossy()) {
            Ok(version) => self.add_version(version, name),
            Err(reason) => drop(self.others.insert(name, reason.to_string())),
        }
        if self.versions.len() > LISTED_VERSIONS_MAX {
            self.versions.pop_first();
        }
        if self.others.len() > REJECTED_MAX {
            self.others.pop_last();
        }
    }
}

impl Directories {
    /// Adds a version. If both `1` and `01` exist, `1` serves.
    fn add_version(&mut self, version: ModelVersion, name: OsString) {
        let is_canonical = |name: &OsStr| name.to_string_lossy() == version.to_string();
        let duplicate = match self.versions.get(&version) {
            Some(_) if !is_canonical(&name) => name,
            Some(_) | None => match self.versions.insert(version, name) {
                Some(other) => other,
                None => return,
            },
        };
        self.others.insert(duplicate, format!("version {version} appears twice: rename the directory"));
    }
}

/// Parses the name of a version's directory. Leading zeros are allowed, because they keep an alphabetical listing in
/// order.
fn version_of(name: &str) -> Result<ModelVersion, LoadError> {
    let digits = name.trim_start_matches('0');
    let number = if digits.is_empty() && !name.is_empty() { "0" } else { digits };
    number.parse().map_err(|_| {
        let digits: String = name.chars().filter(char::is_ascii_digit).take(9).collect();
        let example = if digits.is_empty() { "1" } else { &digits };
        LoadError::Files(format!(
            "{name:?} is not a model version, which is a whole number: rename the directory, for example to \
            {example}"
        ))
    })
}

fn name_of(path: &Path) -> Result<ModelName, LoadError> {
    let name = path.to_string_lossy();
    name.parse().map_err(|error| {
        LoadError::Files(match RejectedEntry::name_for(&name) {
            Some(legal) => format!("{error}; rename it, for example to {legal}"),
            None => format!("{error}; rename it"),
        })
    })
}

/// Describes what a directory holds instead of a model, and what to do about it.
pub(super) fn describe_contents(directory: &Path) -> Option<String> {
    if let Some(defect) = language_model_error(directory) {
        return Some(defect.to_string());
    }
    let files = fs::read_dir(directory).ok()?.flatten().take(COMPANIONS_MAX);
    let names: BTreeSet<_> = files.map(|file| file.file_name().to_string_lossy().into_owned()).collect();
    if names.iter().filter(|name| is_gguf(name)).count() > 1 {
        return Some("found several GGUF files, but expected one".to_owned());
    }
    if let Some(model) = names.iter().find(|name| is_model(name) || is_wasm(name)) {
        return Some(format!("found {model:?} instead"));
    }
    names.iter().find_map(|name| Some(format!("found {name:?}, which is {}", Foreign::by_name(name)?.1)))
}
