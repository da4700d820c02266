//! Files that a model names for its weights: in its own directory, and nowhere else.
//!
//! A model's file is a stranger's word, and a path in it could make the node read any file that it can read, and give
//! its bytes away as outputs. So every rule is looked at by name and by what the system says about the name, and only
//! when all files keep all rules is the first one opened, to be hashed.

use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Component, Path, PathBuf},
};

use rustix::fs::OFlags;

use super::ScanError;
use crate::{digest::Sha256, graph::shown};

/// Most files of a model: some exporters write one for each tensor.
pub(super) const FILES_MAX: usize = 16_384;

/// Most bytes of them together: more than the memory of any machine that stands beside a line.
const BYTES_MAX: u64 = 256 << 30;

/// What ONNX Runtime itself writes as the location of weights that lie in memory. In a file it would be an address to
/// read from.
const MEMORY_MARKER: &str = "_ORT_MEM_ADDR_";

/// A tensor's weights in another file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct External {
    /// The tensor, as a message shows it.
    pub(super) tensor: String,
    pub(super) location: String,
    pub(super) offset: u64,
    /// As many as the tensor needs, or the file says that it takes.
    pub(super) bytes: u64,
}

impl External {
    /// Where in the file it ends.
    pub(super) fn end(&self) -> u64 {
        self.offset.saturating_add(self.bytes)
    }
}

/// A file that keeps the rules.
#[derive(Debug)]
pub(super) struct Weights {
    /// Within the model's directory.
    pub(super) path: PathBuf,
    metadata: Metadata,
}

impl Weights {
    pub(super) fn bytes(&self) -> u64 {
        self.metadata.len()
    }

    /// Reads the file for its hash.
    pub(super) fn hash(&self, directory: &Path) -> Result<String, ScanError> {
        let path = directory.join(&self.path);
        self.open(&path)
            .and_then(Sha256::of_file)
            .map_err(|error| ScanError::Unreadable { path: path.clone(), error })
    }

    /// Opens the file that was looked at, or none: whatever took its place meanwhile was not.
    fn open(&self, path: &Path) -> io::Result<io::Take<File>> {
        // A pipe that took its place is not waited for.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
        let before = &self.metadata;
        let now = file.metadata()?;
        let is_same = (before.dev(), before.ino(), before.len()) == (now.dev(), now.ino(), now.len());
        if is_same && now.is_file() && now.nlink() == 1 {
            Ok(file.take(self.bytes()))
        } else {
            Err(io::Error::other("it was replaced while it was being checked; load the model again"))
        }
    }
}

/// Looks at the files that a model wants, without opening one.
///
/// # Errors
/// A rule is broken, in words for the person who put the model there.
pub(super) fn look<'a>(
    directory: &Path,
    wanted: impl Iterator<Item = &'a External>,
) -> Result<Vec<Weights>, ScanError> {
    let mut found = Vec::new();
    let mut total = 0_u64;
    for external in wanted {
        let weights = look_at(directory, external)?;
        let holds = weights.bytes();
        if holds < external.end() {
            return Err(ScanError::Rule(format!(
                "the tensor {} needs {} bytes from byte {} of {}, which has {holds}: copy the file again",
                external.tensor,
                external.bytes,
                external.offset,
                shown(&external.location)
            )));
        }
        total = total.saturating_add(holds);
        if total > BYTES_MAX {
            let text = format!("the files of the model's weights have more than {BYTES_MAX} bytes");
            return Err(ScanError::Rule(text));
        }
        found.push(weights);
    }
    Ok(found)
}

fn look_at(directory: &Path, external: &External) -> Result<Weights, ScanError> {
    let wants =
        || format!("the tensor {} loads its weights from {}", external.tensor, shown(&external.location));
    let refused = |why: &str| ScanError::Rule(format!("{}, {why}", wants()));
    let path = inside(&external.location).map_err(|why| refused(&why))?;
    let unseen = |error: &io::Error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => ScanError::Rule(format!(
            "{}, and there is no such file in {}: copy it there too",
            wants(),
            directory.display()
        )),
        _ => refused(&format!("which cannot be accessed: {error}")),
    };
    let mut at = directory.to_owned();
    let mut parts = path.components().peekable();
    while let Some(part) = parts.next() {
        at.push(part);
        // Says what is at a name without opening it, and without following a link.
        let metadata = fs::symlink_metadata(&at).map_err(|error| unseen(&error))?;
        let kind = metadata.file_type();
        if kind.is_symlink() {
            return Err(refused(
                "which is reached through a symbolic link: copy the file itself beside the model",
            ));
        }
        if parts.peek().is_some() {
            continue;
        }
        if !kind.is_file() {
            return Err(refused("which is not a file"));
        }
        if metadata.nlink() != 1 {
            return Err(refused(
                "which is a hard link, and so may belong to another user: copy the file itself beside the model",
            ));
        }
        return Ok(Weights { path, metadata });
    }
    Err(refused("which names no file"))
}

/// The path that a location means within the model's directory.
fn inside(location: &str) -> Result<PathBuf, String> {
    const BESIDE: &str = "weights must be in the model's own directory; put the file there and export the model \
        with its plain name";
    if location.contains(MEMORY_MARKER) {
        return Err(
            "which is an address in memory, not a file: the model tries to read memory that it does not own"
                .to_owned(),
        );
    }
    if location.is_empty() {
        return Err("which names no file".to_owned());
    }
    if location.chars().any(|c| c == '\\' || c.is_control()) {
        return Err(format!("whose name has characters that are not allowed: {BESIDE}"));
    }
    let path = Path::new(location);
    let is_plain = |part: Component<'_>| matches!(part, Component::Normal(_));
    // `components` passes over what changes nothing, such as `./` in the middle; here a name has one spelling.
    let has_one_spelling = location.split('/').all(|part| !matches!(part, "" | "." | ".."));
    if path.components().all(is_plain) && has_one_spelling {
        Ok(path.to_owned())
    } else {
        Err(format!("which leads elsewhere: {BESIDE}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_names_are_inside() {
        for location in ["weights.bin", "a/b.data", "model.onnx.data", "..weights", "weights..bin", "Läger 7"]
        {
            assert_eq!(inside(location).unwrap(), Path::new(location));
        }
        for location in [
            "",
            "/etc/passwd",
            "..",
            "../w",
            "a/../w",
            "a/..",
            "./w",
            "a//w",
            "a/",
            "//w",
            "a\\..\\w",
            "..\\w",
            "a\0b",
            "C:\\w",
            "a/_ORT_MEM_ADDR_/b",
            "*/_ORT_MEM_ADDR_/*",
            ".",
        ] {
            assert!(inside(location).is_err(), "{location:?}");
        }
    }
}
