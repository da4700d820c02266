//! Decides which files a pushed version inherits from the previous version: settings, labels and tokenizer. Pure.

use std::{collections::BTreeMap, path::Path};

use lineside_wire::{ManifestFile, ModelManifest};

use crate::manifest::VERSION_PREFIX;

const SETTINGS: [&str; 2] = ["model.toml", "config.pbtxt"];

/// A version with one of these describes itself, and another version's labels or tokenizer would contradict it.
const DESCRIPTIONS: [&str; 3] = ["tokenizer.json", "config.json", "genai_config.json"];

/// Extensions of settings, labels, vocabularies and chat templates. Weights and signatures belong to one version.
const EXTENSIONS: [&str; 12] =
    ["toml", "pbtxt", "txt", "json", "jinja", "model", "names", "labels", "csv", "tsv", "yaml", "yml"];

/// Strips the version's directory from a path. A file means the same inside and beside that directory.
fn strip_version_dir(path: &str) -> &str {
    path.trim_prefix(VERSION_PREFIX)
}

/// Whether a later version can inherit the file at this path of a manifest.
#[must_use]
pub fn is_inheritable(path: &str) -> bool {
    let extension = Path::new(path).extension().and_then(|extension| extension.to_str());
    let is_listed = extension.is_some_and(|extension| EXTENSIONS.contains(&&*extension.to_ascii_lowercase()));
    // Golden outputs are valid only for the weights that they came with.
    !strip_version_dir(path).starts_with("golden/") && (is_listed || strip_version_dir(path) == "labels")
}

/// Whether a version with these paths describes itself, as an exporter's folder does.
pub fn is_described<'a>(mut paths: impl Iterator<Item = &'a str>) -> bool {
    paths.any(|path| DESCRIPTIONS.contains(&strip_version_dir(path)) || path.ends_with(".gguf"))
}

/// Returns the files of `base` that a version with the paths `pushed` inherits.
#[must_use]
pub fn inherited<'a>(base: &'a ModelManifest, pushed: &[&str]) -> Vec<&'a ManifestFile> {
    let has = |names: &[&str]| pushed.iter().any(|path| names.contains(&strip_version_dir(path)));
    // The settings of one format mean nothing to another, and a pipeline's are the model itself.
    let is_module = pushed.iter().any(|path| strip_version_dir(path) == "model.wasm");
    let is_same_format = if base.has_graph() { !is_module } else { is_module && base.has_module() };
    if has(&SETTINGS) || !is_same_format {
        return Vec::new();
    }
    let is_described = is_described(pushed.iter().copied());
    let is_wanted = |path: &str| {
        is_inheritable(path)
            && !has(&[strip_version_dir(path)])
            && (!is_described || SETTINGS.contains(&strip_version_dir(path)))
    };
    base.files.iter().filter(|file| is_wanted(&file.path)).collect()
}

/// Replaces one of the settings or labels files among the `files` of a version, by its name.
///
/// # Errors
/// The version has no such file, so nothing would read it. This is not checked if `has_settings` is true: the new
/// settings that come with the file may name it.
pub fn replace_file<T>(
    files: &mut BTreeMap<String, T>,
    name: &str,
    file: T,
    has_settings: bool,
) -> Result<(), String> {
    let paths = [format!("{VERSION_PREFIX}{name}"), name.to_owned()];
    let known = paths.iter().find(|path| files.contains_key(*path));
    if known.is_none() && !has_settings && name != "labels.txt" {
        let names = Vec::from_iter(
            files.keys().filter(|path| is_inheritable(path)).map(|path| strip_version_dir(path)),
        );
        return Err(format!(
            "it has no file {name}: push it with a model.toml that names it, or replace one of {names:?}"
        ));
    }
    if SETTINGS.contains(&name) {
        files.retain(|path, _| {
            strip_version_dir(path) == name || !SETTINGS.contains(&strip_version_dir(path))
        });
    }
    files.insert(known.unwrap_or(&paths[0]).clone(), file);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inherits(pushed: &[&str]) -> Vec<String> {
        let paths = [
            "labels.txt",
            "model.toml",
            "tokenizer.json",
            "version/golden/good.json",
            "version/model.onnx",
            "version/model.onnx.data",
            "version/model.onnx.signature",
        ];
        let file = |path: &str| ManifestFile { path: path.to_owned(), bytes: 0, pieces: Vec::new() };
        let base = ModelManifest { files: paths.map(file).into(), is_legacy: None };
        inherited(&base, pushed).into_iter().map(|file| file.path.clone()).collect()
    }

    #[test]
    fn bare_file_inherits_settings_labels_and_tokenizer_but_no_weights() {
        assert_eq!(inherits(&["version/model.onnx"]), ["labels.txt", "model.toml", "tokenizer.json"]);
    }

    #[test]
    fn bare_file_inherits_the_descriptions_of_a_folder_and_a_folder_none() {
        let descriptions =
            ["1_Pooling/config.json", "config.json", "modules.json", "preprocessor_config.json"];
        let paths = descriptions.iter().chain(&["2_Dense/model.safetensors", "model.onnx"]);
        let file = |path| ManifestFile { path: format!("version/{path}"), bytes: 0, pieces: Vec::new() };
        let base = ModelManifest { files: paths.map(file).collect(), is_legacy: None };
        let bare = inherited(&base, &["version/model.onnx"]);
        assert!(bare.iter().map(|file| strip_version_dir(&file.path)).eq(descriptions));
        assert!(inherited(&base, &["version/model.onnx", "version/config.json"]).is_empty());
    }

    #[test]
    fn pushed_files_are_never_replaced_or_contradicted() {
        assert_eq!(inherits(&["version/model.onnx", "version/labels.txt"]), ["model.toml", "tokenizer.json"]);
        assert_eq!(inherits(&["version/model.gguf"]), ["model.toml"]);
        assert_eq!(inherits(&["version/model.onnx", "config.pbtxt"]), [""; 0]);
    }

    #[test]
    fn settings_are_inherited_only_within_a_format() {
        let files = ["version/model.onnx", "version/model.wasm", "version/model.toml"];
        for (before, pushed) in files.iter().flat_map(|before| files.map(|pushed| (*before, pushed))) {
            let file = |path: &str| ManifestFile { path: path.to_owned(), bytes: 0, pieces: Vec::new() };
            let base = ModelManifest { files: vec![file("model.toml"), file(before)], is_legacy: None };
            let inherits = before == pushed && pushed != files[2];
            assert_eq!(!inherited(&base, &[pushed]).is_empty(), inherits, "{pushed} after {before}");
        }
    }
}
