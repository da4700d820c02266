//! A random key for bulk data, itself sealed with a passphrase, so that the passphrase is stretched only once.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use rand::RngExt as _;
use zeroize::Zeroizing;

use super::{CHARACTERS_MIN, SealError};

/// Encrypts and authenticates messages with AES-256-GCM.
pub struct DataKey(RandomizedNonceKey);

impl DataKey {
    /// The minimum length of a passphrase, in characters.
    pub const PASSPHRASE_CHARACTERS_MIN: usize = CHARACTERS_MIN;

    /// Creates a key, and returns it with its sealed form. `None` if the passphrase is too short.
    #[must_use]
    pub fn create(passphrase: &str) -> Option<(Self, String)> {
        if passphrase.chars().count() < CHARACTERS_MIN {
            return None;
        }
        let bytes = Zeroizing::new(rand::rng().random::<[u8; 32]>());
        let key = RandomizedNonceKey::new(&AES_256_GCM, &bytes[..]).expect("a key has 32 bytes");
        Some((Self(key), super::seal(&Zeroizing::new(hex::encode(&bytes[..])), passphrase)))
    }

    /// Decrypts a key that [`Self::create`] sealed.
    ///
    /// # Errors
    /// The passphrase is wrong, or the text is damaged or from a newer release.
    pub fn open(sealed: &str, passphrase: &str) -> Result<Self, SealError> {
        let bytes = hex::decode(&super::open_exactly(sealed, passphrase)?).ok().map(Zeroizing::new);
        let key = bytes.and_then(|bytes| RandomizedNonceKey::new(&AES_256_GCM, &bytes[..]).ok());
        key.map(Self).ok_or_else(|| SealError::Damaged("it holds no key".to_owned()))
    }

    /// Encrypts a message in place, and appends its tag and nonce. It decrypts only with the same `context`.
    pub fn encrypt(&self, context: &str, message: &mut Vec<u8>) {
        let nonce = self.0.seal_in_place_append_tag(Aad::from(context), message).expect("it fits in memory");
        message.extend_from_slice(nonce.as_ref().as_slice());
    }

    /// Reverses [`Self::encrypt`]. `None` if a byte, the key or the context differs.
    #[must_use]
    pub fn decrypt<'a>(&self, context: &str, message: &'a mut [u8]) -> Option<&'a [u8]> {
        let (sealed, nonce) = message.split_last_chunk_mut::<NONCE_LEN>()?;
        let plain = self.0.open_in_place(Nonce::from(&*nonce), Aad::from(context), sealed).ok()?;
        Some(&*plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_opens_only_unchanged_and_in_its_context() {
        assert!(DataKey::create("short").is_none());
        let (key, sealed) = DataKey::create("correct horse").unwrap();
        let mut message = b"a record".to_vec();
        key.encrypt("here", &mut message);

        assert_eq!(DataKey::open(&sealed, "another horse").err(), Some(SealError::Wrong));
        let key = DataKey::open(&sealed, "correct horse").unwrap();
        assert_eq!(key.decrypt("here", &mut message.clone()), Some(&b"a record"[..]));
        assert_eq!(key.decrypt("there", &mut message.clone()), None);
        for at in 0..message.len() {
            let mut changed = message.clone();
            changed[at] ^= 1;
            assert_eq!(key.decrypt("here", &mut changed), None);
            assert_eq!(key.decrypt("here", &mut message.clone()[..at]), None);
        }
    }
}
