//! The names and limits of the repository's files.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use crate::foreign::{is_gguf, is_model, is_projector};

/// The ONNX file in a version's directory.
pub(crate) const MODEL_FILE: &str = "model.onnx";

/// The canonical name of a GGUF file in a version's directory.
pub(crate) const GGUF_FILE: &str = "model.gguf";

/// The canonical name of a WebAssembly module in a version's directory.
pub(crate) const WASM_FILE: &str = "model.wasm";

/// Files in a model's directory that belong to all of its versions.
pub(crate) const SETTINGS_FILES: [&str; 2] = ["model.toml", "config.pbtxt"];

/// The largest ONNX file. Protobuf, its encoding, is limited to 2 GiB.
pub const MODEL_BYTES_MAX: u64 = (2 << 30) - 1;

/// The maximum number of versions that a node serves, across all models. Each takes a session and a thread per core,
/// and a machine has memory for a few hundred.
pub const VERSIONS_MAX: usize = 1024;

/// The maximum number of models in a repository. Their list, with one entry each, must fit into one document between
/// members.
pub const MODELS_MAX: usize = 4096;

/// One version of a model, as it is named on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VersionId {
    pub name: ModelName,
    pub version: ModelVersion,
}

/// How a version is stored in the repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layout {
    /// `<name>/<version>/`
    Directory,
    /// `<name>.onnx`
    File,
}

/// Returns the name of `model.onnx` in a version's directory, in whatever case it is spelled there.
pub(crate) fn onnx_name_in(directory: &Path) -> OsString {
    let usual = OsString::from(MODEL_FILE);
    if fs::symlink_metadata(directory.join(&usual)).is_ok() {
        return usual;
    }
    let mut names = fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.file_name());
    names.find(|name| name.eq_ignore_ascii_case(MODEL_FILE)).unwrap_or(usual)
}

pub(crate) const LINK_OUTSIDE: &str = "it is a link out of the repository: copy the file into the repository";

pub(crate) fn layout(version_path: &Path) -> Layout {
    match version_path.components().count() {
        1 => Layout::File,
        _ => Layout::Directory,
    }
}

pub(crate) const CONFIG: &str = "config.json";

/// The file that lists the modules of a Sentence Transformers model.
pub(crate) const MODULES: &str = "modules.json";

/// Files that have the same name for every model, but describe exactly one.
pub(crate) const DESCRIPTIONS: [&str; 4] =
    [CONFIG, "preprocessor_config.json", MODULES, "config_sentence_transformers.json"];

/// Whether a directory is a Sentence Transformers module, like `1_Pooling`, rather than a version.
pub(crate) fn is_module_directory(name: &str) -> bool {
    name.split_once('_').is_some_and(|(index, class)| {
        index.parse::<u8>().is_ok() && class.starts_with(|first: char| first.is_ascii_uppercase())
    })
}

/// Whether `path` is one of the [`DESCRIPTIONS`] at the repository's root, where it belongs to no particular model.
pub(crate) fn is_unowned(path: &Path) -> bool {
    DESCRIPTIONS.iter().any(|name| path == Path::new(name))
}

/// Returns the name of a folder's GGUF file, if that is its only model.
pub(crate) fn sole_gguf_in(folder: &Path) -> Option<PathBuf> {
    let names = fs::read_dir(folder).ok()?.flatten().map(|entry| entry.file_name());
    let mut models = names.filter(|name| {
        let name = name.to_string_lossy();
        is_model(&name) && !name.starts_with('.') && !is_projector(&name)
    });
    match (models.next(), models.next()) {
        (Some(only), None) if is_gguf(&only) => Some(only.into()),
        _ => None,
    }
}
