//! Validates a model's external weights files, which must be in its own directory.
//!
//! A model's file is untrusted: a path in it could make the node read any accessible file and leak its bytes as
//! outputs. So every rule is checked on the path and its metadata alone, and the files are opened for hashing only
//! after all of them have passed.

use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Component, Path, PathBuf},
};

use rustix::fs::OFlags;

use super::ScanError;
use crate::{digest::Sha256, graph::quoted_name};

/// The maximum number of external files of a model. Some exporters write one for each tensor.
pub(super) const FILES_MAX: usize = 16_384;

/// The limit on their total size, which exceeds the memory of any machine at a production line.
const BYTES_MAX: u64 = 256 << 30;

/// ONNX Runtime's internal location for weights in memory. In a file, it would make the runtime read an arbitrary
/// address.
const MEMORY_MARKER: &str = "_ORT_MEM_ADDR_";

/// A tensor's weights in another file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct External {
    /// The tensor's name, quoted for messages.
    pub(super) tensor: String,
    pub(super) location: String,
    pub(super) offset: u64,
    /// The size that the tensor needs or the length that it declares, whichever is larger.
    pub(super) bytes: u64,
}

impl External {
    /// Returns the offset at which the tensor ends.
    pub(super) fn end(&self) -> u64 {
        self.offset.saturating_add(self.bytes)
    }
}

/// A weights file that has passed the rules.
#[derive(Debug)]
pub(super) struct Weights {
    /// The path within the model's directory.
    pub(super) path: PathBuf,
    metadata: Metadata,
}

impl Weights {
    pub(super) fn bytes(&self) -> u64 {
        self.metadata.len()
    }

    /// Hashes the file.
    pub(super) fn hash(&self, directory: &Path) -> Result<String, ScanError> {
        let path = directory.join(&self.path);
        self.open(&path)
            .and_then(Sha256::of_file)
            .map_err(|error| ScanError::Unreadable { path: path.clone(), error })
    }

    /// Reads a small tensor of the file.
    pub(super) fn read(&self, directory: &Path, tensor: &External) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; tensor.bytes as usize];
        self.open(&directory.join(&self.path))?.get_ref().read_exact_at(&mut bytes, tensor.offset)?;
        Ok(bytes)
    }

    /// Opens the file, and fails if it is no longer the one that was validated.
    fn open(&self, path: &Path) -> io::Result<io::Take<File>> {
        // Do not block if the path has been replaced by a pipe.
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

/// Validates the files that a model references, without opening any.
///
/// # Errors
/// A rule is broken. The message addresses the user who supplied the model.
pub(super) fn validate<'a>(
    directory: &Path,
    externals: impl Iterator<Item = &'a External>,
) -> Result<Vec<Weights>, ScanError> {
    let mut found = Vec::new();
    let mut total = 0_u64;
    for external in externals {
        let weights = validate_file(directory, external)?;
        let file_bytes = weights.bytes();
        if file_bytes < external.end() {
            return Err(ScanError::Rule(format!(
                "the tensor {} needs {} bytes from byte {} of {}, which has {file_bytes}: copy the file again",
                external.tensor,
                external.bytes,
                external.offset,
                quoted_name(&external.location)
            )));
        }
        total = total.saturating_add(file_bytes);
        if total > BYTES_MAX {
            let text = format!("the files of the model's weights have more than {BYTES_MAX} bytes");
            return Err(ScanError::Rule(text));
        }
        found.push(weights);
    }
    Ok(found)
}

fn validate_file(directory: &Path, external: &External) -> Result<Weights, ScanError> {
    let subject = || {
        format!("the tensor {} loads its weights from {}", external.tensor, quoted_name(&external.location))
    };
    let reject = |why: &str| ScanError::Rule(format!("{}, {why}", subject()));
    let path = relative_path(&external.location).map_err(|why| reject(&why))?;
    let inaccessible = |error: &io::Error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => ScanError::Rule(format!(
            "{}, and there is no such file in {}: copy it there too",
            subject(),
            directory.display()
        )),
        _ => reject(&format!("which cannot be accessed: {error}")),
    };
    let mut at = directory.to_owned();
    let mut parts = path.components().peekable();
    while let Some(part) = parts.next() {
        at.push(part);
        // Reads the metadata without opening the file or following a symlink.
        let metadata = fs::symlink_metadata(&at).map_err(|error| inaccessible(&error))?;
        let kind = metadata.file_type();
        if kind.is_symlink() {
            return Err(reject(
                "which is reached through a symbolic link: copy the file itself beside the model",
            ));
        }
        if parts.peek().is_some() {
            continue;
        }
        if !kind.is_file() {
            return Err(reject("which is not a file"));
        }
        if metadata.nlink() != 1 {
            return Err(reject(
                "which is a hard link, and so may belong to another user: copy the file itself beside the model",
            ));
        }
        return Ok(Weights { path, metadata });
    }
    Err(reject("which names no file"))
}

/// Validates a location as a plain relative path within the model's directory.
fn relative_path(location: &str) -> Result<PathBuf, String> {
    const LOCATION_REMEDY: &str = "weights must be in the model's own directory; put the file there and export the \
        model with its plain name";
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
        return Err(format!("whose name has characters that are not allowed: {LOCATION_REMEDY}"));
    }
    let path = Path::new(location);
    let is_plain = |part: Component<'_>| matches!(part, Component::Normal(_));
    // `components` normalises away parts such as an inner `./`, but each file must have exactly one spelling here.
    let has_one_spelling = location.split('/').all(|part| !matches!(part, "" | "." | ".."));
    if path.components().all(is_plain) && has_one_spelling {
        Ok(path.to_owned())
    } else {
        Err(format!("which leads elsewhere: {LOCATION_REMEDY}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_relative_paths_are_accepted() {
        for location in ["weights.bin", "a/b.data", "model.onnx.data", "..weights", "weights..bin", "Läger 7"]
        {
            assert_eq!(relative_path(location).unwrap(), Path::new(location));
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
            assert!(relative_path(location).is_err(), "{location:?}");
        }
    }
}
