//! The folder of an ONNX model as it was exported or downloaded: where its graph is, and which files belong to it.
//!
//! ```text
//! model.onnx, or one *.onnx of any name     with its files beside it
//! onnx/model.onnx                           with its files one level up: a download from Hugging Face
//! weights/onnx/model.onnx                   anomalib
//! ```
//!
//! The first layout is the canonical one. Other members receive every folder in that layout, so that its manifest and
//! signature do not depend on the original layout.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use crate::{
    LoadError,
    foreign::{Foreign, is_gguf, is_model},
    language_model::{graph_in, language_model_error},
    layout::{CONFIG, MODEL_FILE, SETTINGS_FILES, onnx_name_in, sole_gguf_in},
};

/// The directories of a folder that are searched for graphs, in order of preference.
const GRAPH_DIRECTORIES: [&str; 3] = ["", "onnx", "weights/onnx"];

/// The maximum number of directory entries that are searched for graphs, so that a directory given by mistake cannot
/// stall a scan.
const ENTRIES_MAX: usize = 4096;

/// The maximum number of graphs that a message names.
const NAMED_MAX: usize = 8;

/// A folder with one ONNX graph to serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Export {
    /// The graph's path within the folder.
    pub(crate) graph: PathBuf,
    /// The graphs that are not served.
    others: Vec<PathBuf>,
    /// Whether transformers wrote the folder. Otherwise a `.safetensors` file may hold the graph's own weights.
    has_config: bool,
}

impl Export {
    /// Finds the graph of a folder. Returns `None` if it has none, or holds a language model. `shown` is the folder's
    /// name in messages.
    ///
    /// # Errors
    /// The folder has several graphs and none is `model.onnx`, or the model was never exported to ONNX.
    pub(crate) fn find(folder: &Path, shown: &Path) -> Result<Option<Self>, LoadError> {
        if graph_in(folder).is_some()
            || sole_gguf_in(folder).is_some()
            || language_model_error(folder).is_some()
        {
            return Ok(None);
        }
        let has_config = folder.join(CONFIG).is_file();
        let graphs: Vec<_> = GRAPH_DIRECTORIES.iter().flat_map(|within| graphs(folder, within)).collect();
        let is_usual = |graph: &&PathBuf| name_of(graph).eq_ignore_ascii_case(MODEL_FILE);
        let shown = shown.display();
        match (graphs.iter().find(is_usual), &graphs[..]) {
            (Some(graph), _) | (None, [graph]) => {
                let others = graphs.iter().filter(|other| *other != graph).cloned().collect();
                Ok(Some(Self { graph: graph.clone(), others, has_config }))
            }
            (None, []) if has_config && names(folder).iter().any(|name| is_checkpoint(name)) => {
                Err(LoadError::Files(format!(
                    "{shown} has PyTorch weights and no ONNX file: export it with `optimum-cli export onnx --model \
                 {shown} --task TASK NEW-FOLDER`, where TASK is one like image-classification or feature-extraction"
                )))
            }
            (None, []) => Ok(None),
            (None, _) => Err(LoadError::Files(format!("{shown} {}", ambiguity(&graphs)))),
        }
    }

    /// Like [`Self::find`], for the version at `version_path` in a repository. Also returns `None` for a numbered
    /// directory with `model.onnx`: all of its files belong to the model, because its stored hashes and signatures
    /// cover them all.
    pub(crate) fn of_version(root: &Path, version_path: &Path) -> Result<Option<Self>, LoadError> {
        let folder = root.join(version_path);
        let is_numbered = version_path.components().count() > 1;
        if !folder.is_dir()
            || (is_numbered && fs::symlink_metadata(folder.join(onnx_name_in(&folder))).is_ok())
        {
            return Ok(None);
        }
        Self::find(&folder, version_path)
    }

    /// Whether a file or directory of the folder belongs to the model. Other graphs and other frameworks' weights do
    /// not.
    pub(crate) fn includes(&self, path: &Path) -> bool {
        let name = name_of(path);
        let directory = path.parent().unwrap_or(Path::new(""));
        let is_top = directory == Path::new("");
        if self.graph.starts_with(path) {
            return true;
        }
        // anomalib puts its results and each format of its weights beside `onnx/`.
        if self.graph.starts_with("weights")
            && (directory == Path::new("weights") || path == Path::new("images"))
        {
            return false;
        }
        // The modules of Sentence Transformers have weights of their own.
        if !is_top && directory != self.graph_directory() {
            return true;
        }
        // Settings in a subdirectory are ignored here, and must not take effect on other members.
        let is_unread = !is_top && SETTINGS_FILES.contains(&&*name);
        let is_foreign = match Foreign::by_name(&name) {
            Some((_, Foreign::SafeTensors)) => self.has_config,
            Some(_) => true,
            None => {
                is_checkpoint(&name)
                    || matches!(
                        &*name,
                        "onnx" | "openvino" | "coreml" | "flax_model.msgpack" | "rust_model.ot"
                    )
            }
        };
        !is_unread && !is_foreign && !self.is_of_other_graph(path, &name)
    }

    /// Whether a file is another graph, like `model_O3.onnx`, or its weights, like `model_O3.onnx_data`.
    fn is_of_other_graph(&self, path: &Path, name: &str) -> bool {
        let graph = name.find(".onnx").map(|at| path.with_file_name(&name[..at + ".onnx".len()]));
        is_model(name) || graph.is_some_and(|graph| self.others.contains(&graph))
    }

    /// Rewrites the manifest paths in `files` to the canonical layout. Files beside the graph move to the top, where
    /// they replace any file of the same name, which is never read.
    pub(crate) fn flatten(&self, files: &mut BTreeMap<String, PathBuf>) {
        let graph = format!("version/{}", self.graph.display());
        let directory = &graph[..graph.len() - name_of(&self.graph).len()];
        let (beside, rest) =
            std::mem::take(files).into_iter().partition(|(path, _)| path.starts_with(directory));
        *files = rest;
        for (path, file) in beside {
            let name = if path == graph { MODEL_FILE } else { &path[directory.len()..] };
            files.insert(format!("version/{name}"), file);
        }
    }

    pub(crate) fn graph_directory(&self) -> &Path {
        self.graph.parent().unwrap_or(Path::new(""))
    }
}

/// Returns the folder that a graph belongs to: the parent of `onnx/`, or else the graph's directory. That is never
/// `root` for a graph in a subdirectory.
pub fn folder_of_graph<'a>(root: &Path, graph: &'a Path) -> &'a Path {
    let directory = graph.parent().unwrap_or(graph);
    let above = GRAPH_DIRECTORIES.iter().rev().filter(|within| directory.ends_with(within));
    let mut above = above.filter_map(|within| directory.ancestors().nth(Path::new(within).iter().count()));
    above.find(|folder| folder.starts_with(root) && *folder != root).unwrap_or(directory)
}

/// Whether a file holds weights saved by transformers, whole or in shards.
fn is_checkpoint(name: &str) -> bool {
    name.starts_with("pytorch_model") || (name.starts_with("model") && name.contains(".safetensors"))
}

/// Explains why none of several graphs can be chosen. The text follows the folder's name.
fn ambiguity(graphs: &[PathBuf]) -> String {
    let has = |start: &str| graphs.iter().any(|graph| name_of(graph).starts_with(start));
    if has("encoder_model") && has("decoder") {
        return "holds an encoder-decoder model (encoder_model.onnx and a decoder), as for speech recognition or \
                translation, which is not supported: to run a graph on raw tensors, serve its file as a model of its own"
            .to_owned();
    }
    let named: Vec<_> = graphs.iter().take(NAMED_MAX).map(|graph| graph.display().to_string()).collect();
    format!(
        "holds {} models ({}{}) and no {MODEL_FILE}: rename the one to serve to {MODEL_FILE}, or push that file",
        graphs.len(),
        named.join(", "),
        if graphs.len() > NAMED_MAX { " and more" } else { "" }
    )
}

fn graphs(folder: &Path, within: &str) -> Vec<PathBuf> {
    let names = names(&folder.join(within)).into_iter().filter(|name| is_model(name) && !is_gguf(name));
    names.map(|name| Path::new(within).join(name)).collect()
}

/// Returns the sorted names in a directory, without hidden ones.
pub(crate) fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().take(ENTRIES_MAX);
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<_> = names.filter(|name| !name.starts_with('.')).collect();
    names.sort();
    names
}

fn name_of(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

#[cfg(test)]
mod tests;
