//! Finds a version's model file, and checks that it can be opened.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    LoadError,
    export::Export,
    foreign::is_gguf,
    format::wasm_module_in,
    language_model::graph_in,
    layout::{LINK_OUTSIDE, Layout, MODEL_BYTES_MAX, layout, onnx_name_in, sole_gguf_in},
    listing::describe_contents,
};

/// Returns the expected path, within the repository, of the model file of the version at `version_path`. It may not
/// exist.
fn expected_file(root: &Path, version_path: &Path) -> Result<PathBuf, LoadError> {
    let directory = root.join(version_path);
    let graph =
        Export::of_version(root, version_path)?.map(|export| export.graph).or_else(|| graph_in(&directory));
    let module = || wasm_module_in(&directory).filter(|_| !directory.join(onnx_name_in(&directory)).exists());
    Ok(match (graph, sole_gguf_in(&directory)) {
        (Some(graph), _) => version_path.join(graph),
        (None, Some(file)) => version_path.join(file),
        (None, None) => match (module(), layout(version_path)) {
            (Some(module), _) => version_path.join(module),
            (None, Layout::Directory) => version_path.join(onnx_name_in(&directory)),
            (None, Layout::File) => version_path.to_owned(),
        },
    })
}

/// Returns the canonical path of a version's model file. `pipeline` is that file if the version is a pipeline.
pub(crate) fn model_file(
    root: &Path,
    version_path: &Path,
    pipeline: Option<&Path>,
) -> Result<PathBuf, LoadError> {
    let file = pipeline.map_or_else(|| expected_file(root, version_path), |file| Ok(file.to_owned()))?;
    let unreadable = |error: io::Error| format!("{} cannot be read: {error}", version_path.display());
    let real = match fs::canonicalize(root.join(&file)) {
        Ok(real) => real,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let hint = file.parent().and_then(|directory| describe_contents(&root.join(directory)));
            let hint = hint.filter(|_| layout(version_path) == Layout::Directory);
            return Err(match hint {
                Some(hint) => LoadError::Files(format!("there is no {}: {hint}", file.display())),
                None => LoadError::Files(format!("there is no {}", file.display())),
            });
        }
        Err(error) => return Err(LoadError::Files(unreadable(error))),
    };
    if !real.starts_with(root) {
        return Err(LoadError::Files(LINK_OUTSIDE.to_owned()));
    }
    let metadata = fs::metadata(&real).map_err(unreadable).map_err(LoadError::Files)?;
    match metadata.len() {
        _ if !metadata.is_file() => {
            Err(LoadError::Files(format!("{} cannot be read: it is not a file", version_path.display())))
        }
        0 => Err(LoadError::Files("the file is empty: copy the model again".to_owned())),
        bytes if bytes > MODEL_BYTES_MAX && !is_gguf(&file) => Err(LoadError::Files(format!(
            "the file has {bytes} bytes: at most {MODEL_BYTES_MAX} are allowed; keep the weights of large models \
             in files beside it"
        ))),
        _ => Ok(real),
    }
}
