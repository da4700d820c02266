//! A version's manifest: its files, their pieces, and one hash that identifies the whole content.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read as _},
    path::PathBuf,
};

use aws_lc_rs::digest::{Context, SHA256};
use lineside_wire::{ContentHash, ManifestFile, ModelManifest, PIECE_BYTES};

/// The maximum number of files of a version. Models with external weights have a few hundred.
const FILES_MAX: usize = 4096;

/// The maximum number of pieces of a version (48 GiB). Their hashes must fit in a response's document.
const PIECES_MAX: usize = 24 << 10;

/// The maximum length of a file's path in bytes, and its maximum number of components.
const PATH_BYTES_MAX: usize = 512;
const COMPONENTS_MAX: usize = 8;

/// The path prefix of a version's own files.
pub(crate) const VERSION_PREFIX: &str = "version/";

/// Why a manifest cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidManifest {
    /// The manifest's hash is not the requested one.
    #[error("the list of files is not the one that was requested")]
    OtherHash,
    /// A path is invalid, leaves the directory, or collides with another file's.
    #[error("the path {0:?} cannot be used")]
    Path(String),
    /// The manifest has no file in the version's directory.
    #[error("there is no file of the version itself")]
    Empty,
    /// The number of pieces does not fit the length of a file.
    #[error("the chunks of {0:?} do not match its length")]
    Pieces(String),
    /// The version exceeds the limit on files or on size.
    #[error("it has more than {FILES_MAX} files, or more than {} GiB: copy it by hand", (PIECES_MAX as u64 * PIECE_BYTES as u64) >> 30)]
    TooLarge,
}

/// A validated list of files: every path stays inside the model's directory, and the pieces match the files' lengths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    document: ModelManifest,
    hash: ContentHash,
    /// The index of each file's first piece.
    first_pieces: Vec<u32>,
    pieces: u32,
}

/// A part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// The file's path in the manifest.
    pub path: &'a str,
    /// The piece's offset in the file, in bytes.
    pub offset: u64,
    /// The piece's length.
    pub bytes: usize,
    /// The SHA-256 hash of the piece.
    pub hash: ContentHash,
}

impl Piece<'_> {
    /// Whether `bytes` have the piece's length and hash.
    #[must_use]
    pub fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.bytes && hash_of(bytes) == self.hash
    }
}

impl Manifest {
    /// Reads the files and hashes their pieces. Blocks until all of them are read.
    ///
    /// # Errors
    /// A file cannot be read or changed meanwhile, or the files exceed the limits.
    pub fn of_files(files: &BTreeMap<String, PathBuf>) -> io::Result<Self> {
        let mut document = ModelManifest::default();
        let mut buffer = vec![0; PIECE_BYTES as usize];
        let mut count = 0;
        for (path, disk_path) in files {
            let mut file = File::open(disk_path)?;
            let bytes = file.metadata()?.len();
            let mut pieces = Vec::new();
            let mut left = bytes;
            while left > 0 {
                let length = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
                file.read_exact(&mut buffer[..length])?;
                pieces.push(hash_of(&buffer[..length]));
                left -= length as u64;
                count += 1;
                if count > PIECES_MAX {
                    return Err(io::Error::other(InvalidManifest::TooLarge));
                }
            }
            document.files.push(ManifestFile { path: path.clone(), bytes, pieces });
        }
        Self::new(document).map_err(io::Error::other)
    }

    /// Validates a manifest from another member against the `expected` hash.
    ///
    /// # Errors
    /// The hash differs, or the list of files is invalid.
    pub fn received(document: ModelManifest, expected: ContentHash) -> Result<Self, InvalidManifest> {
        if hash_of_document(&document) != expected {
            return Err(InvalidManifest::OtherHash);
        }
        Self::new(document)
    }

    /// Validates a manifest that a client wants to push.
    ///
    /// # Errors
    /// The list of files is invalid.
    pub fn offered(document: ModelManifest) -> Result<Self, InvalidManifest> {
        Self::new(document)
    }

    fn new(document: ModelManifest) -> Result<Self, InvalidManifest> {
        if document.files.len() > FILES_MAX {
            return Err(InvalidManifest::TooLarge);
        }
        let mut paths = BTreeSet::new();
        let mut first_pieces = Vec::with_capacity(document.files.len());
        let mut count = 0_usize;
        for file in &document.files {
            // A path cannot be both a file and another file's directory.
            let has_file_as_parent = || {
                let mut above = file.path.match_indices('/').map(|(at, _)| &file.path[..at]);
                above.any(|above| paths.contains(above))
            };
            if !is_valid_path(&file.path) || has_file_as_parent() || !paths.insert(file.path.as_str()) {
                return Err(InvalidManifest::Path(file.path.chars().take(80).collect()));
            }
            if file.pieces.len() as u64 != file.bytes.div_ceil(u64::from(PIECE_BYTES)) {
                return Err(InvalidManifest::Pieces(file.path.clone()));
            }
            first_pieces.push(u32::try_from(count).unwrap_or(u32::MAX));
            count += file.pieces.len();
            if count > PIECES_MAX {
                return Err(InvalidManifest::TooLarge);
            }
        }
        let is_also_directory = |path: &&str| {
            let below = format!("{path}/");
            paths.range(below.as_str()..).next().is_some_and(|next| next.starts_with(&below))
        };
        if let Some(path) = paths.iter().find(|path| is_also_directory(path)) {
            return Err(InvalidManifest::Path((*path).to_owned()));
        }
        if !paths.iter().any(|path| path.starts_with(VERSION_PREFIX)) {
            return Err(InvalidManifest::Empty);
        }
        let hash = hash_of_document(&document);
        Ok(Self { document, hash, first_pieces, pieces: u32::try_from(count).unwrap_or(u32::MAX) })
    }

    /// Returns the hash that identifies this content.
    #[must_use]
    pub const fn hash(&self) -> ContentHash {
        self.hash
    }

    /// Returns the manifest in its wire format.
    #[must_use]
    pub const fn document(&self) -> &ModelManifest {
        &self.document
    }

    /// Returns the total size of the files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.document.files.iter().map(|file| file.bytes).sum()
    }

    /// Returns the number of pieces.
    #[must_use]
    pub const fn pieces(&self) -> u32 {
        self.pieces
    }

    /// Returns the piece with this index, counted across all files.
    #[must_use]
    pub fn piece(&self, number: u32) -> Option<Piece<'_>> {
        // An empty file starts at the same index as the next file. The piece belongs to the last such file.
        let at = self.first_pieces.partition_point(|first| *first <= number).checked_sub(1)?;
        let file = &self.document.files[at];
        let within = number - self.first_pieces[at];
        let hash = *file.pieces.get(within as usize)?;
        let offset = u64::from(within) * u64::from(PIECE_BYTES);
        let bytes = usize::try_from(file.bytes - offset).unwrap_or(usize::MAX).min(PIECE_BYTES as usize);
        Some(Piece { path: &file.path, offset, bytes, hash })
    }
}

/// Returns the SHA-256 hash of `bytes`.
pub(crate) fn hash_of(bytes: &[u8]) -> ContentHash {
    let mut context = Context::new(&SHA256);
    context.update(bytes);
    finish_hash(context)
}

fn finish_hash(context: Context) -> ContentHash {
    let digest = context.finish();
    ContentHash::from_bytes(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Hashes each file in order: the path's length, the path, the file's length and the hashes of its pieces. Lengths are
/// big-endian `u64`.
fn hash_of_document(document: &ModelManifest) -> ContentHash {
    let mut context = Context::new(&SHA256);
    for ManifestFile { path, bytes, pieces } in &document.files {
        context.update(&(path.len() as u64).to_be_bytes());
        context.update(path.as_bytes());
        context.update(&bytes.to_be_bytes());
        for piece in pieces {
            context.update(piece.as_bytes());
        }
    }
    finish_hash(context)
}

/// Whether a path is relative, stays inside its base directory, and has no hidden component.
fn is_valid_path(path: &str) -> bool {
    let is_name = |part: &str| {
        !part.is_empty() && !part.starts_with('.') && !part.contains(['\\', '\0']) && part.len() <= 255
    };
    path.len() <= PATH_BYTES_MAX && path.split('/').count() <= COMPONENTS_MAX && path.split('/').all(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(files: &[(&str, u64)]) -> ModelManifest {
        let file = |(path, bytes): &(&str, u64)| ManifestFile {
            path: (*path).to_owned(),
            bytes: *bytes,
            pieces: (0..bytes.div_ceil(u64::from(PIECE_BYTES))).map(|n| hash_of(&n.to_be_bytes())).collect(),
        };
        ModelManifest { files: files.iter().map(file).collect(), is_legacy: None }
    }

    #[test]
    fn pieces_are_counted_over_all_files() {
        let long = 2 * u64::from(PIECE_BYTES) + 5;
        let files = [("model.toml", 0), ("version/a.bin", long), ("version/model.onnx", 7)];
        let manifest = Manifest::new(document(&files)).unwrap();
        assert_eq!((manifest.pieces(), manifest.bytes()), (4, long + 7));
        let piece = |number| manifest.piece(number).map(|piece| (piece.path, piece.offset, piece.bytes));
        assert_eq!(piece(0), Some(("version/a.bin", 0, PIECE_BYTES as usize)));
        assert_eq!(piece(2), Some(("version/a.bin", long - 5, 5)));
        assert_eq!(piece(3), Some(("version/model.onnx", 0, 7)));
        assert_eq!(piece(4), None);
    }

    #[test]
    fn invalid_manifest_is_rejected() {
        for path in [
            "",
            "/etc/passwd",
            "../x",
            "version/../../x",
            "version//x",
            "version/.hidden",
            "a\\b",
            "version/",
            "a\0",
        ] {
            let wrong = document(&[("version/model.onnx", 1), (path, 1)]);
            assert!(matches!(Manifest::new(wrong), Err(InvalidManifest::Path(_))), "{path:?} was taken");
        }
        for both in [["version/a", "version/a/b"], ["version/a/b", "version/a"], ["version/a", "version/a"]] {
            let wrong = document(&both.map(|path| (path, 1)));
            assert!(matches!(Manifest::new(wrong), Err(InvalidManifest::Path(_))), "{both:?}");
        }
        assert_eq!(Manifest::new(document(&[("model.toml", 1)])), Err(InvalidManifest::Empty));
        let mut short = document(&[("version/model.onnx", 1)]);
        short.files[0].pieces.clear();
        assert!(matches!(Manifest::new(short), Err(InvalidManifest::Pieces(_))));
    }

    #[test]
    fn every_change_of_a_file_gives_another_hash() {
        let home = tempfile::tempdir().unwrap();
        let disk_path = home.path().join("x");
        let of = |text: &str, path: &str| {
            std::fs::write(&disk_path, text).unwrap();
            Manifest::of_files(&BTreeMap::from([(path.to_owned(), disk_path.clone())])).unwrap()
        };
        let first = of("abc", "version/model.onnx");
        assert_eq!(first.piece(0).unwrap().hash, hash_of(b"abc"));
        assert_ne!(of("abd", "version/model.onnx").hash(), first.hash());
        assert_ne!(of("abc", "version/model.onnx.data").hash(), first.hash());
        let received = |hash| Manifest::received(first.document().clone(), hash);
        assert_eq!(received(first.hash()), Ok(first.clone()));
        assert_eq!(received(hash_of(b"")), Err(InvalidManifest::OtherHash));
    }
}
