//! The names and limits of the repository's files.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use crate::foreign::{is_gguf, is_model, is_projector};

/// The file of a version.
pub(crate) const MODEL_FILE: &str = "model.onnx";

/// The same of a language model of llama.cpp, where its file had another name.
pub(crate) const GGUF_FILE: &str = "model.gguf";

/// The same of a WebAssembly module.
pub(crate) const WASM_FILE: &str = "model.wasm";

/// Files in a model's directory that belong to all of its versions.
pub(crate) const SETTINGS_FILES: [&str; 2] = ["model.toml", "config.pbtxt"];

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

/// How a version lies in the repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layout {
    /// `<name>/<version>/`
    Directory,
    /// `<name>.onnx`
    File,
}

/// The name of the model's file in a version's directory: `model.onnx` in any letter case.
pub(crate) fn name_in(directory: &Path) -> OsString {
    let usual = OsString::from(MODEL_FILE);
    if fs::symlink_metadata(directory.join(&usual)).is_ok() {
        return usual;
    }
    let mut names = fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.file_name());
    names.find(|name| name.eq_ignore_ascii_case(MODEL_FILE)).unwrap_or(usual)
}

pub(crate) const OUTSIDE: &str = "it is a link out of the repository: copy the file into the repository";

pub(crate) fn layout(place: &Path) -> Layout {
    match place.components().count() {
        1 => Layout::File,
        _ => Layout::Directory,
    }
}

pub(crate) const CONFIG: &str = "config.json";

/// Lists the steps of a model of Sentence Transformers.
pub(crate) const MODULES: &str = "modules.json";

/// Files whose names are the same for all models, and which describe exactly one.
pub(crate) const DESCRIPTIONS: [&str; 4] =
    [CONFIG, "preprocessor_config.json", MODULES, "config_sentence_transformers.json"];

/// Whether a directory is a step of Sentence Transformers, like `1_Pooling`, and so no version.
pub(crate) fn is_module(name: &str) -> bool {
    name.split_once('_').is_some_and(|(index, class)| {
        index.parse::<u8>().is_ok() && class.starts_with(|first: char| first.is_ascii_uppercase())
    })
}

/// Whether a path of the repository is a description at its top, where nothing says which model it describes.
pub(crate) fn is_unowned(path: &Path) -> bool {
    DESCRIPTIONS.iter().any(|name| path == Path::new(name))
}

/// The GGUF file in a folder that holds one, and no other model.
pub(crate) fn file_in(folder: &Path) -> Option<PathBuf> {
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
