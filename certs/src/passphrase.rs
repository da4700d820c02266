//! Encrypts a key with a passphrase, so that a stolen disk does not reveal it.
//!
//! Argon2id (RFC 9106) derives an AES-256-GCM key from the passphrase. Every file has its own salt, so each derived key
//! encrypts only one message.

mod data_key;
mod file;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::encoding::base64;

pub use data_key::DataKey;
pub use file::{PassphraseFileError, read_passphrase};

/// The minimum length of a passphrase, in characters. A shorter one is soon brute-forced, even at [`MEMORY_KIB`] per
/// guess.
pub(crate) const CHARACTERS_MIN: usize = 8;

/// The format identifier and version at the start of every sealed file.
const FORMAT: &str = "lineside sealed key 1";
/// [`FORMAT`] without the version.
const FORMAT_PREFIX: &str = "lineside sealed key ";
/// The Argon2 memory cost. This is the second recommendation of RFC 9106, which also suits a board with 512 MiB.
const MEMORY_KIB: u32 = 64 * 1024;
/// The Argon2 time cost.
const PASSES: u32 = 3;
/// The highest memory cost accepted from a file, so that a corrupt value cannot exhaust even a small machine.
const MEMORY_KIB_MAX: u32 = 4 * MEMORY_KIB;
/// The highest time cost accepted from a file.
const PASSES_MAX: u32 = 4 * PASSES;

/// Why a sealed key cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// The sealed key is malformed.
    #[error("{0}")]
    Damaged(String),
    /// A newer release sealed the key.
    #[error("it was sealed by a newer release")]
    Newer,
    /// The passphrase is wrong, or the data was modified. The two cases are indistinguishable.
    #[error("the passphrase is wrong")]
    Wrong,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SealedKey {
    format: String,
    memory_kib: u32,
    passes: u32,
    #[serde(with = "base64")]
    salt: Vec<u8>,
    #[serde(with = "base64")]
    nonce: Vec<u8>,
    #[serde(with = "base64")]
    sealed: Vec<u8>,
}

/// Whether the content of a key file is sealed.
pub(crate) fn is_sealed(content: &str) -> bool {
    content.trim_start().starts_with('{')
}

/// Encrypts `secret`, and returns the contents of its file.
pub(crate) fn seal(secret: &str, passphrase: &str) -> String {
    let salt: [u8; 16] = rand::rng().random();
    let key = derive(passphrase, &salt, MEMORY_KIB, PASSES).expect("our own settings are possible");
    // Allocate the final size, since a reallocation would leave a copy of the secret behind.
    let mut sealed = Vec::with_capacity(secret.len() + AES_256_GCM.tag_len());
    sealed.extend_from_slice(secret.as_bytes());
    let nonce = key
        .seal_in_place_append_tag(associated_data(MEMORY_KIB, PASSES), &mut sealed)
        .expect("a key is short");
    let file = SealedKey {
        format: FORMAT.to_owned(),
        memory_kib: MEMORY_KIB,
        passes: PASSES,
        salt: salt.to_vec(),
        nonce: nonce.as_ref().to_vec(),
        sealed,
    };
    serde_json::to_string_pretty(&file).expect("text and numbers can be written") + "\n"
}

/// Decrypts the output of [`seal`].
pub(crate) fn open(content: &str, passphrase: &str) -> Result<Zeroizing<String>, SealError> {
    match open_exactly(content, passphrase) {
        Err(SealError::Wrong) => open_exactly(content, &crate::migrate::with_byte_order_mark(passphrase)),
        opened => opened,
    }
}

fn open_exactly(content: &str, passphrase: &str) -> Result<Zeroizing<String>, SealError> {
    let damaged = |text: &str| SealError::Damaged(text.to_owned());
    if is_newer(content) {
        return Err(SealError::Newer);
    }
    let file: SealedKey =
        serde_json::from_str(content).map_err(|error| SealError::Damaged(error.to_string()))?;
    if file.format != FORMAT {
        return Err(damaged("it was encrypted with an unknown algorithm"));
    }
    if file.memory_kib > MEMORY_KIB_MAX || file.passes > PASSES_MAX {
        return Err(damaged("its key derivation cost is too high"));
    }
    let nonce: [u8; NONCE_LEN] =
        file.nonce.try_into().map_err(|_| damaged("its nonce has the wrong length"))?;
    let key = derive(passphrase, &file.salt, file.memory_kib, file.passes)
        .ok_or_else(|| damaged("its cost or its salt is invalid"))?;
    let mut sealed = Zeroizing::new(file.sealed);
    let opened = key
        .open_in_place(Nonce::from(&nonce), associated_data(file.memory_kib, file.passes), &mut sealed)
        .map_err(|_| SealError::Wrong)?;
    let text = std::str::from_utf8(opened).map_err(|_| damaged("it holds no text"))?;
    Ok(Zeroizing::new(text.to_owned()))
}

/// Returns whether the file has a newer format version, in which case its other fields may have any form.
fn is_newer(content: &str) -> bool {
    let file = serde_json::from_str::<serde_json::Value>(content).unwrap_or_default();
    let layout = file["format"].as_str().and_then(|format| format.strip_prefix(FORMAT_PREFIX)?.parse().ok());
    layout.is_some_and(|layout: u32| layout > 1)
}

/// Binds the ciphertext to its format and key derivation parameters.
fn associated_data(memory_kib: u32, passes: u32) -> Aad<String> {
    Aad::from(format!("{FORMAT} argon2id {memory_kib} {passes}"))
}

fn derive(passphrase: &str, salt: &[u8], memory_kib: u32, passes: u32) -> Option<RandomizedNonceKey> {
    let params = Params::new(memory_kib, passes, 1, None).ok()?;
    let mut key = Zeroizing::new([0; 32]);
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(passphrase.as_bytes(), salt, &mut key[..])
        .ok()?;
    RandomizedNonceKey::new(&AES_256_GCM, &key[..]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_a_release_sealed_with_a_byte_order_mark_opens_without_it() {
        let file = seal("the key", "\u{feff}correct horse");
        assert_eq!(open(&file, "correct horse").unwrap().as_str(), "the key");
    }

    #[test]
    fn what_was_sealed_opens_with_its_passphrase_alone() {
        let file = seal("the key", "correct horse");
        assert!(is_sealed(&file) && !file.contains("the key"));
        assert_eq!(open(&file, "correct horse").unwrap().as_str(), "the key");
        assert_eq!(open(&file, "correct hors").unwrap_err(), SealError::Wrong);
        let cheaper = file.replace("65536", "65535");
        assert_eq!(open(&cheaper, "correct horse").unwrap_err(), SealError::Wrong);
    }

    #[test]
    fn a_damaged_file_says_so_and_costs_nothing() {
        let file = seal("the key", "correct horse");
        for wrong in [
            String::new(),
            "{}".to_owned(),
            file[..file.len() / 2].to_owned(),
            file.replace("65536", "4294967295"),
            file.replace("65536", "262145"),
            file.replace("\"passes\": 3", "\"passes\": 13"),
            file.replace("\"passes\": 3", "\"passes\": 0"),
            file.replace("\"passes\": 3", "\"passes\": 4000000000"),
            file.replace(FORMAT, "another"),
        ] {
            assert!(matches!(open(&wrong, "correct horse"), Err(SealError::Damaged(_))), "{wrong}");
        }
        let later = r#"{"format": "lineside sealed key 2", "hardware": "tpm"}"#;
        assert_eq!(open(later, "correct horse").unwrap_err(), SealError::Newer);
    }
}
