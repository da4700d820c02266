//! Reads files with a password, a key or certificates, as Windows and editors save them.
//!
//! No error quotes a file's content.

use std::{io, path::Path};

use crate::text::{self, NotText};

/// The largest file with one secret. Servers accept no longer header.
const SECRET_BYTES_MAX: u64 = 16 << 10;

/// The largest PEM file. A system's CA bundle has a quarter of a megabyte.
const PEM_BYTES_MAX: u64 = 16 << 20;

/// Why a secret cannot be read. The message is meant to follow the file's name.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// There is no such file.
    #[error("does not exist")]
    Missing,
    /// The file is inaccessible to this user, or too long.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The file is not text. Unlike [`NotText`], this quotes none of its bytes.
    #[error("is not text: save it as UTF-8")]
    NotText,
}

/// Reads a password or a token, without the trailing newline and blank lines. Spaces are kept, because they may be part
/// of a password.
///
/// # Errors
/// See [`SecretError`].
pub fn read(file: &Path) -> Result<String, SecretError> {
    let bytes = crate::read(file, SECRET_BYTES_MAX)?.ok_or(SecretError::Missing)?;
    let mut text = text::read(bytes).map_err(|_: NotText| SecretError::NotText)?;
    let last = text.trim_end().len();
    let end = text[last..].find('\n').map_or(text.len(), |at| last + at);
    text.truncate(end);
    Ok(text)
}

/// Reads a PEM file as UTF-8 without a byte order mark.
///
/// # Errors
/// The file does not exist, cannot be read, or is too long.
pub fn read_pem(file: &Path) -> io::Result<Vec<u8>> {
    let missing = || io::Error::new(io::ErrorKind::NotFound, "No such file or directory");
    let bytes = crate::read(file, PEM_BYTES_MAX)?.ok_or_else(missing)?;
    // The comments between the blocks may be in any encoding.
    Ok(text::read(&bytes).map_or(bytes, String::into_bytes))
}

/// Whether a file exists and holds nothing but a byte order mark and white space.
#[must_use]
pub fn is_empty(file: &Path) -> bool {
    // Opening a pipe would block.
    file.is_file() && read(file).is_ok_and(|text| text.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_with(bytes: &[u8]) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        file
    }

    #[test]
    fn a_secret_is_the_same_however_it_was_saved() {
        for (variant, bytes) in text::variants(" pä ss \n") {
            assert_eq!(read(file_with(&bytes).path()).unwrap(), " pä ss ", "{variant}");
            assert!(!is_empty(file_with(&bytes).path()), "{variant}");
        }
        for (variant, bytes) in text::variants("\n") {
            assert!(is_empty(file_with(&bytes).path()), "{variant}");
        }
    }

    #[test]
    fn pem_is_the_same_however_it_was_saved() {
        let pem = "-----BEGIN X-----\nAAAA\n-----END X-----";
        for (variant, bytes) in text::variants(&format!("{pem}\n")) {
            assert_eq!(
                read_pem(file_with(&bytes).path()).unwrap().trim_ascii_end(),
                pem.as_bytes(),
                "{variant}"
            );
        }
        assert_eq!(read_pem(file_with(b"# M\xfcller\n").path()).unwrap(), b"# M\xfcller\n");
    }

    #[test]
    fn an_error_says_why_and_quotes_nothing() {
        assert_eq!(
            read(file_with(b"p\xe4ss").path()).unwrap_err().to_string(),
            "is not text: save it as UTF-8"
        );
        assert!(matches!(read(Path::new("/no/such/file")), Err(SecretError::Missing)));
        assert!(matches!(read(file_with(&vec![b'x'; 17 << 10]).path()), Err(SecretError::Unreadable(_))));
        assert!(!is_empty(Path::new("/no/such/file")));
    }
}
