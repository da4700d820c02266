//! SHA-256, as hexadecimal digits: how a model's files, and what was found about them, are named.

use std::io::{self, Read};

use aws_lc_rs::digest::{Context, SHA256};

/// What is read of a file at once.
const CHUNK_BYTES: usize = 256 << 10;

/// A hash in the making.
#[derive(Clone)]
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Sha256 {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The hash in 64 hexadecimal digits.
    pub fn finish(self) -> String {
        hex::encode(self.0.finish())
    }

    /// The hash of all that can be read.
    pub(crate) fn of_file(mut file: impl Read) -> io::Result<String> {
        let mut hash = Self::default();
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            match file.read(&mut chunk) {
                Ok(0) => return Ok(hash.finish()),
                Ok(read) => hash.update(&chunk[..read]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The hash of these bytes.
    pub fn of(bytes: &[u8]) -> String {
        let mut hash = Self::default();
        hash.update(bytes);
        hash.finish()
    }
}

/// Whether a text has the form of a hash, and so can be a file's name.
pub fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_the_standard() {
        let hash = Sha256::of(b"abc");
        assert_eq!(hash, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert!(is_hash(&hash) && !is_hash("../ba7816bf") && !is_hash(&hash.to_uppercase()));
    }
}
