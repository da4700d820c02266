//! Passphrase files, which commands and members read by the same rules.

use std::{fs::File, io, io::Read as _, path::Path};

use zeroize::Zeroizing;

use crate::disk::{self, Unsafe};

/// The maximum file size, in bytes. A larger file is assumed to be the wrong file.
const BYTES_MAX: usize = 4096;

/// Why the passphrase in a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PassphraseFileError {
    /// The file is missing or cannot be read.
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// Other users can read the file.
    #[error(transparent)]
    Unsafe(#[from] Unsafe),
    /// The file is too long to be a passphrase.
    #[error("it is longer than {BYTES_MAX} bytes")]
    TooLong,
    /// The file is not valid UTF-8.
    #[error("it is not UTF-8 text")]
    NoText,
    /// The file is empty.
    #[error("it is empty")]
    Empty,
}

/// Reads a passphrase from a file that only its owner can read. Only trailing line breaks are removed.
///
/// # Errors
/// The file cannot be used. The error never includes its contents.
pub fn read_passphrase(file: &Path) -> Result<Zeroizing<String>, PassphraseFileError> {
    // Open first: for a missing file, this gives a clearer error than the permission check.
    let opened = File::open(file)?;
    disk::check_secret(file)?;
    // Allocate the maximum size, since a reallocation would leave a copy of the secret behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(BYTES_MAX + 1));
    opened.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > BYTES_MAX {
        return Err(PassphraseFileError::TooLong);
    }
    let text = lineside_disk::text::decode(&bytes, None);
    let text = Zeroizing::new(text.map_err(|_| PassphraseFileError::NoText)?.into_owned());
    // Trim less than from a password: a key that was encrypted with this exact text must stay readable.
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(PassphraseFileError::Empty),
        passphrase => Ok(Zeroizing::new(passphrase.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    fn read(text: &[u8], mode: u32) -> Result<Zeroizing<String>, PassphraseFileError> {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("passphrase");
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        read_passphrase(&file)
    }

    #[test]
    fn a_passphrase_is_the_text_of_its_file_without_the_end_of_the_line() {
        for text in ["four plain short words", "four plain short words\n", "four plain short words\r\n\n"] {
            assert_eq!(*read(text.as_bytes(), 0o600).unwrap(), "four plain short words");
        }
        assert_eq!(*read(b"\xef\xbb\xbfword\r\n", 0o600).unwrap(), "word");
        assert_eq!(*read(b"\xff\xfeo\0k\0\r\0\n\0", 0o600).unwrap(), "ok");
        assert_eq!(*read(b"two\nlines\n", 0o400).unwrap(), "two\nlines");
        assert_eq!(read(&[b'x'; BYTES_MAX], 0o600).unwrap().len(), BYTES_MAX);
    }

    #[test]
    fn what_cannot_be_a_passphrase_is_refused_with_the_reason() {
        let refused = |text: &[u8], mode| read(text, mode).unwrap_err().to_string();
        assert!(refused(&[b'x'; BYTES_MAX + 1], 0o600).contains("longer"));
        assert!(refused(&[0xff, 0xfd], 0o600).contains("not UTF-8"));
        assert!(refused(b"\r\n", 0o600).contains("empty"));
        assert!(refused(b"four plain short words", 0o640).contains("chmod 600"));
        let missing = read_passphrase(Path::new("/no/such/file")).unwrap_err();
        assert!(matches!(missing, PassphraseFileError::Unreadable(_)), "{missing}");
    }
}
