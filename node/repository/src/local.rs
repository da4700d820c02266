//! Finds the files of a version to push: a local file or directory in one of the repository's layouts, or an upload
//! without a file name.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use crate::LoadError;
use crate::{
    ModelFormat, PipelineNeeds,
    layout::{GGUF_FILE, MODEL_FILE, SETTINGS_FILES, VersionId, WASM_FILE},
    listing::read,
};
use crate::{
    export::{Export, folder_of_graph},
    foreign::{Foreign, is_gguf, is_model, is_projector, is_wasm},
    format::{SHARED_PIPELINE, SIGNATURES, has_model_file, is_pipeline, pipeline_stamps, shared_files},
    language_model::{TEMPLATE, TOKENIZER, TOKENIZER_CONFIG, graph_in, language_model_error},
    layout::{DESCRIPTIONS, is_module_directory},
    scan::{analyze, head, scan_gguf},
    settings::{ModelLimits, TaskSchema},
};

/// The deepest directory nesting that a manifest allows. The limit also ends symlink cycles.
const LEVELS_MAX: usize = 6;

/// The files that a graph needs from its folder, besides the [`DESCRIPTIONS`].
const COMPANIONS: [&str; 7] = [
    TOKENIZER,
    TOKENIZER_CONFIG,
    TEMPLATE,
    "additional_chat_templates",
    "generation_config.json",
    "sentence_bert_config.json",
    "special_tokens_map.json",
];

/// The first bytes of a WebAssembly module.
const WASM_MAGIC: &[u8] = b"\0asm";

/// The start of the error message for an upload of an unsupported kind.
const EXPECTED: &str =
    "an ONNX file is expected, a GGUF file of llama.cpp, a WebAssembly module or a pipeline's model.toml";

/// A version that can be pushed to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalVersion {
    /// The model name derived from its path, if that is a valid name.
    pub name: Option<ModelName>,
    /// The version's files by their manifest paths.
    pub files: BTreeMap<String, PathBuf>,
}

fn name_of(path: &Path) -> Option<ModelName> {
    let name = |path: &Path| path.file_name()?.to_str().map(str::to_owned);
    // Hugging Face's cache: `models--OWNER--NAME/snapshots/HASH`.
    let cached =
        path.parent().filter(|above| above.ends_with("snapshots")).and_then(|above| name(above.parent()?));
    match cached.as_deref().and_then(|cached| cached.strip_prefix("models--")?.rsplit("--").next()) {
        Some(name) => name.parse().ok(),
        None => name(path)?.parse().ok(),
    }
}

/// Returns the `place` in the settings among a version's files. Invalid settings have none. Reads the disk.
#[must_use]
pub fn place_of(files: &BTreeMap<String, PathBuf>) -> String {
    let place = || {
        let bytes =
            fs::read(files.get("version/model.toml").or_else(|| files.get(SETTINGS_FILES[0]))?).ok()?;
        let table: toml::Table = lineside_disk::text::decode(&bytes, None).ok()?.parse().ok()?;
        Some(table.get("place")?.as_str()?.to_owned())
    };
    place().unwrap_or_default()
}

impl LocalVersion {
    /// Finds the files of the version at `path`: a model file, a version's directory, or a model's directory, whose
    /// newest version is taken.
    ///
    /// # Errors
    /// The path holds no usable model. The message says why.
    pub fn find(path: &Path, schema: TaskSchema) -> Result<Self, LoadError> {
        let unreadable =
            |error: std::io::Error| LoadError::Files(format!("{} cannot be read: {error}", path.display()));
        let real = fs::canonicalize(path).map_err(unreadable)?;
        if real.is_dir() {
            return Self::of_directory(&real, schema);
        }
        if ModelFormat::of(&real) == ModelFormat::Pipeline {
            return Self::of_pipeline(&real, schema);
        }
        let mut version = Self::of_file(&real, schema)?;
        version.add_descriptions(&std::path::absolute(path).map_err(unreadable)?).map_err(unreadable)?;
        Ok(version)
    }

    /// Wraps a settings or labels file, under the name that it has beside a graph. Returns `None` for any other file,
    /// including a pipeline.
    #[must_use]
    pub fn of_settings(path: &Path) -> Option<Self> {
        let real = fs::canonicalize(path).ok().filter(|real| real.is_file())?;
        let (directory, file) = (real.parent()?, real.file_name()?.to_str()?);
        let is_version =
            directory.file_name().is_some_and(|name| name.to_string_lossy().parse::<u64>().is_ok());
        // Any other directory may have the name of an unrelated model.
        let folder = if is_version { directory.parent()? } else { directory };
        let of_folder = name_of(folder).filter(|_| has_model_file(directory) || folder.join("1").is_dir());
        let (own, name) = match file.rsplit_once('.')? {
            (_, "toml") if is_pipeline(directory, Path::new(file)) => return None,
            ("model", "toml") | ("config", "pbtxt") | (_, "txt") => (file, of_folder),
            (stem, "toml") => (SETTINGS_FILES[0], stem.parse().ok()),
            _ => return None,
        };
        Some(Self { name, files: BTreeMap::from([(own.to_owned(), real.clone())]) })
    }

    /// Adds the files that describe a graph chosen from an exported or downloaded folder. Beside a graph with another
    /// name, such files could belong to any model, and are left out.
    fn add_descriptions(&mut self, graph: &Path) -> std::io::Result<()> {
        let folder = folder_of_graph(Path::new("/"), graph);
        let name = graph.file_name().unwrap_or_default().to_string_lossy();
        let is_of_folder = name == MODEL_FILE || (graph.parent() != Some(folder) && !is_gguf(graph));
        if !is_of_folder || !DESCRIPTIONS.iter().any(|name| folder.join(name).is_file()) {
            return Ok(());
        }
        let is_wanted = |path: &Path| {
            let first = path.iter().next().unwrap_or_default().to_string_lossy();
            is_module_directory(&first) || DESCRIPTIONS.iter().chain(&COMPANIONS).any(|name| *name == first)
        };
        for directory in [folder, graph.parent().unwrap_or(folder)] {
            add(&mut self.files, directory, Path::new(""), &is_wanted)?;
        }
        let settings = folder.join(SETTINGS_FILES[0]);
        if settings.is_file() && !self.files.values().any(|file| file.ends_with(SETTINGS_FILES[0])) {
            self.files.insert(SETTINGS_FILES[0].to_owned(), settings);
        }
        Ok(())
    }

    /// `weld.toml`, `weld/model.toml` or `weld/2/model.toml`.
    fn of_pipeline(path: &Path, schema: TaskSchema) -> Result<Self, LoadError> {
        let directory = path.parent().unwrap_or(path);
        let (root, name) = if path.ends_with(SETTINGS_FILES[0]) {
            if has_model_file(directory) {
                let directory = directory.display();
                return Err(LoadError::Files(format!(
                    "these are the settings of the model beside them: name {directory}"
                )));
            }
            let above = directory.parent().unwrap_or(directory);
            let is_version =
                directory.file_name().is_some_and(|name| name.to_string_lossy().parse::<u64>().is_ok());
            (above, name_of(if is_version { above } else { directory }))
        } else {
            (directory, name_of(&path.with_extension("")))
        };
        let file = path.trim_prefix(root);
        PipelineNeeds::read(root, file, schema)?;
        let files = shared_files(root, file, &pipeline_stamps(root, file));
        let files = files.ok_or_else(|| {
            LoadError::Files("one of its files is a link to another directory: copy it".to_owned())
        })?;
        Ok(Self { name, files })
    }

    fn of_file(path: &Path, schema: TaskSchema) -> Result<Self, LoadError> {
        let is_of_a_version = [MODEL_FILE, GGUF_FILE, WASM_FILE].iter().any(|name| path.ends_with(name));
        if let Some(version) =
            path.parent().filter(|_| is_of_a_version).and_then(|version| Self::of_version(version, schema))
        {
            return Ok(version);
        }
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        let name: Option<ModelName> = stem.parse().ok();
        let directory = path.parent().unwrap_or(Path::new("."));
        // If the name does not reveal the format, as in other programs' caches, the first bytes do.
        let is_language_model = is_gguf(path) || Foreign::by_bytes(&head(path)) == Some(Foreign::Gguf);
        let scanned = if is_language_model {
            scan_gguf(path)
        } else {
            analyze(path, &ModelLimits::default()).map(|(scanned, _)| scanned)
        };
        let scanned = scanned.map_err(LoadError::files)?;
        let model_file = match ModelFormat::of(path) {
            _ if is_language_model => format!("version/{GGUF_FILE}"),
            ModelFormat::Wasm => format!("version/{WASM_FILE}"),
            ModelFormat::Onnx | ModelFormat::Pipeline => format!("version/{MODEL_FILE}"),
        };
        // Include its settings and labels, if they are beside it as in a repository.
        let mut files = name
            .as_ref()
            .filter(|_| {
                path.extension()
                    .is_some_and(|ending| ending == "onnx" || ending == "gguf" || ending == "wasm")
            })
            .and_then(|name| in_repository(directory, name, Some(ModelVersion::ONLY), schema))
            .filter(|files| files.get(&model_file).is_some_and(|model| model == path))
            .unwrap_or_default();
        files.insert(model_file, path.to_owned());
        // Add the signatures, in case the file's name differs from the model's.
        for extension in SIGNATURES {
            let signature = path.with_extension(extension);
            if signature.is_file() && !files.values().any(|file| *file == signature) {
                files.insert(format!("version/model.{extension}"), signature);
            }
        }
        for weights in &scanned.external {
            let place = directory.join(weights);
            files.retain(|_, file| *file != place);
            files.insert(format!("version/{}", weights.display()), place);
        }
        Ok(Self { name, files })
    }

    /// Reads a version's directory such as `weld/2`, with the model's settings in its parent.
    fn of_version(path: &Path, schema: TaskSchema) -> Option<Self> {
        let above = path.parent()?;
        let version = path.file_name()?.to_str()?.parse::<ModelVersion>().ok()?;
        let name = name_of(above)?;
        let files = in_repository(above.parent()?, &name, Some(version), schema)?;
        Some(Self { name: Some(name), files })
    }

    fn of_directory(path: &Path, schema: TaskSchema) -> Result<Self, LoadError> {
        if let Some(version) = Self::of_version(path, schema) {
            return Ok(version);
        }
        let above = path.parent().unwrap_or(path);
        let name = name_of(path);
        if let Some(files) = name.as_ref().and_then(|name| in_repository(above, name, None, schema)) {
            return Ok(Self { name, files });
        }
        let export = Export::find(path, path)?;
        let mut files = BTreeMap::new();
        add(&mut files, path, Path::new(""), &|file| {
            export.as_ref().is_none_or(|export| export.includes(file))
        })
        .map_err(|error| LoadError::Files(format!("{} cannot be read: {error}", path.display())))?;
        for beside in SETTINGS_FILES {
            if let Some(file) = files.remove(&format!("version/{beside}")) {
                files.insert(beside.to_owned(), file);
            }
        }
        if let Some(export) = export {
            export.flatten(&mut files);
        }
        let wanted = format!("version/{MODEL_FILE}");
        if !files.contains_key(&wanted) && graph_in(path).is_none() {
            files.retain(|path, _| !is_projector(path));
            let mut models: Vec<_> = files.keys().filter(|path| is_model(path)).cloned().collect();
            if models.is_empty() {
                models.extend(files.keys().filter(|path| is_wasm(path)).cloned());
            }
            let [model] = &models[..] else {
                if let Some(defect) = language_model_error(path) {
                    return Err(LoadError::Files(defect.to_string()));
                }
                let found = models.len();
                // This includes Triton's file, whose error explains how to convert an ensemble.
                if found == 0 && SETTINGS_FILES.iter().any(|name| files.contains_key(*name)) {
                    return Self::of_pipeline(&path.join(SETTINGS_FILES[0]), schema);
                }
                return Err(LoadError::Files(format!(
                    "{} holds {found} models, but one is expected: name its file, or the directory that holds \
                     {MODEL_FILE}",
                    path.display()
                )));
            };
            if !is_gguf(model) {
                let file = files.remove(model).unwrap_or_default();
                files.insert(if is_wasm(model) { format!("version/{WASM_FILE}") } else { wanted }, file);
            }
        }
        Ok(Self { name, files })
    }
}

/// Returns the manifest path for a single-file model that was uploaded without a name. `head` is its first 512 bytes,
/// or the whole file if it is shorter.
///
/// # Errors
/// The file is not a model. The message says what it is, and what is expected.
pub fn received_path(head: &[u8]) -> Result<String, LoadError> {
    if head.starts_with(WASM_MAGIC) {
        return Ok(format!("version/{WASM_FILE}"));
    }
    // An ONNX file's first bytes can include a name, which may look like another format's magic number.
    let is_onnx = matches!(head, [8, 1..=64, ..]);
    match Foreign::by_bytes(head).filter(|_| !is_onnx) {
        Some(Foreign::Gguf) => Ok(format!("version/{GGUF_FILE}")),
        Some(kind) => Err(LoadError::Files(format!("{EXPECTED}, and this is {kind}"))),
        None if head.is_empty() => Err(LoadError::Files(format!("{EXPECTED}, but the file is empty"))),
        None if is_text(head) => Ok(SHARED_PIPELINE.to_owned()),
        None => Ok(format!("version/{MODEL_FILE}")),
    }
}

/// Returns the models of an uploaded pipeline's steps. `shared` is the result of [`received_path`]. The list is empty
/// for any other kind of upload.
///
/// # Errors
/// The file is text, but not a valid pipeline.
pub fn received_steps(shared: &str, file: &Path) -> Result<Vec<ModelName>, LoadError> {
    let (Some(directory), Some(name), SHARED_PIPELINE) = (file.parent(), file.file_name(), shared) else {
        return Ok(Vec::new());
    };
    let needs = PipelineNeeds::read(directory, Path::new(name), &[]).map_err(|error| {
        let error = error.to_string().replacen(&*name.to_string_lossy(), SETTINGS_FILES[0], 1);
        LoadError::Files(format!("{EXPECTED}, and this is text that is not a valid pipeline: {error}"))
    })?;
    Ok(needs.models.into_iter().map(|(name, _)| name).collect())
}

/// Whether a file starts as text. An ONNX file always has control characters near its start. Windows may write UTF-16.
fn is_text(head: &[u8]) -> bool {
    matches!(head, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
        || !head.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
}

/// Returns the files of a version, by default the newest, or `None` if they are not laid out as in a repository.
fn in_repository(
    repository: &Path,
    name: &ModelName,
    version: Option<ModelVersion>,
    schema: TaskSchema,
) -> Option<BTreeMap<String, PathBuf>> {
    let mut scan = read(repository, &BTreeSet::new(), schema).ok()?;
    let versions = scan.of(name);
    let version = version.or_else(|| versions.into_keys().next_back())?;
    let id = VersionId { name: name.clone(), version };
    // Invalid settings are included, so that the push is rejected because of them.
    scan.locate(&id).ok()?;
    scan.look_at(name, [version]);
    Some(scan.version_files(&id)?.files)
}

/// Adds the `wanted` files below `within` in a folder, except hidden ones. Follows symlinks, because a download cache
/// consists of them.
fn add(
    files: &mut BTreeMap<String, PathBuf>,
    folder: &Path,
    within: &Path,
    wanted: &dyn Fn(&Path) -> bool,
) -> std::io::Result<()> {
    for entry in fs::read_dir(folder.join(within))? {
        let name = entry?.file_name();
        let path = within.join(&name);
        if name.to_str().is_none_or(|name| name.starts_with('.')) || !wanted(&path) {
            continue;
        }
        let file = folder.join(&path);
        if !file.is_dir() {
            files.insert(format!("version/{}", path.display()), file);
        } else if path.iter().count() <= LEVELS_MAX {
            add(files, folder, &path, wanted)?;
        } else {
            return Err(std::io::Error::other(format!(
                "{} is more than {LEVELS_MAX} levels deep",
                path.display()
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(root: &Path, path: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x").unwrap();
    }

    fn found(path: &Path) -> (String, Vec<String>) {
        let LocalVersion { name, files } = LocalVersion::find(path, &[]).unwrap();
        (name.map(|name| name.to_string()).unwrap_or_default(), files.into_keys().collect())
    }

    #[test]
    fn directory_may_be_a_model_a_version_or_an_export() {
        let root = tempfile::tempdir().unwrap();
        for file in
            ["weld/1/model.onnx", "weld/2/model.onnx", "weld/model.toml", "export/net.onnx", "export/w.bin"]
        {
            put(root.path(), file);
        }
        let files = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let weld = ("weld".to_owned(), files(&["model.toml", "version/model.onnx"]));
        assert_eq!(found(&root.path().join("weld")), weld);
        assert_eq!(found(&root.path().join("weld/1")), weld);
        let export = ("export".to_owned(), files(&["version/model.onnx", "version/w.bin"]));
        assert_eq!(found(&root.path().join("export")), export);
        put(root.path(), "export/other.onnx");
        let error = LocalVersion::find(&root.path().join("export"), &[]).unwrap_err();
        assert!(error.to_string().contains("holds 2 models"), "{error}");
    }

    #[test]
    fn file_is_pushed_with_its_settings_and_an_invalid_one_is_rejected() {
        let models = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../models/repository/add/1/model.onnx");
        let root = tempfile::tempdir().unwrap();
        fs::copy(models, root.path().join("press.onnx")).unwrap();
        put(root.path(), "press.toml");
        let press = ("press".to_owned(), vec!["model.toml".to_owned(), "version/model.onnx".to_owned()]);
        assert_eq!(found(&root.path().join("press.onnx")), press);
        put(root.path(), "weld.onnx");
        assert!(LocalVersion::find(&root.path().join("weld.onnx"), &[]).is_err());
    }

    #[test]
    fn a_language_model_keeps_its_kind_whatever_its_file_is_called() {
        let models = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../models/test/spell/spell.gguf");
        let root = tempfile::tempdir().unwrap();
        for name in ["talk.gguf", "sha256-4f6e", "talk.bin"] {
            let file = root.path().join(name);
            fs::copy(&models, &file).unwrap();
            assert_eq!(found(&file).1, ["version/model.gguf"], "{name}");
        }
    }

    #[test]
    fn upload_is_recognised_by_its_first_bytes_or_rejected_with_a_reason() {
        assert_eq!(received_path(b"GGUF\x03\0\0\0").unwrap(), "version/model.gguf");
        for onnx in
            [&b"\x08\x08\x12\x07pytorch"[..], b"\x08\x08\x12\x09ORTModule", b"\x12\x04mine\x3a\x90\x01"]
        {
            assert_eq!(received_path(onnx).unwrap(), "version/model.onnx", "{onnx:?}");
        }
        let tar = [&[b'x'; 257][..], b"ustar"].concat();
        for (other, words) in [
            (&b"PK\x03\x04\x14\0"[..], "an archive"),
            (&tar, "an archive"),
            (b"\x40\0\0\0\0\0\0\0{\"w\":{}}", "weights without their network"),
            (b"<html>", "a web page"),
            (b"", "the file is empty"),
        ] {
            let error = received_path(other).unwrap_err();
            assert!(
                error.to_string().contains(words)
                    && error.to_string().starts_with("an ONNX file is expected"),
                "{error}"
            );
        }
    }
}
