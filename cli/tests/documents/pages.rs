//! Finds and reads the repository's text files.

use std::{fs, path::Path};

/// Directories with build output or downloads, by name or by path.
const IGNORED: [&str; 4] = ["target", "node_modules", "__pycache__", "models/real"];

/// A text file of the repository.
pub(crate) struct Page {
    /// Path relative to the repository's root.
    pub(crate) path: String,
    pub(crate) text: String,
}

/// The repository's root directory.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is inside the repository")
}

/// Reads a file by its path relative to the root.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// All Markdown files, sorted by path.
pub(crate) fn markdown() -> Vec<Page> {
    with_extensions(&["md"])
}

/// All files with one of these extensions, sorted by path. The empty string selects files without an extension.
pub(crate) fn with_extensions(extensions: &[&str]) -> Vec<Page> {
    let mut pages = Vec::new();
    let mut directories = vec![root().to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).expect("a readable directory").flatten() {
            let file = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = file.strip_prefix(root()).expect("a path below the root").display().to_string();
            if name.starts_with('.') || IGNORED.iter().any(|ignored| *ignored == name || *ignored == path) {
                continue;
            }
            let extension = file.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                // Python's virtual environments hold other projects' documentation.
                if !file.join("pyvenv.cfg").exists() {
                    directories.push(file);
                }
            } else if extensions.contains(&extension)
                && let Ok(text) = fs::read_to_string(&file)
            {
                pages.push(Page { path, text });
            }
        }
    }
    pages.sort_by(|left, right| left.path.cmp(&right.path));
    pages
}
