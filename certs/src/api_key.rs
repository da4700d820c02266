//! API keys, which HTTP clients present instead of a certificate.
//!
//! ```text
//! lsk_<id, 16 hexadecimal digits>_<secret, 32 bytes as base64url without padding>
//! ```
//!
//! The secret is long and random, so it cannot be recovered from its hash, which every member receives.

use std::{fmt, str::FromStr};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use lineside_wire::ApiKey;
use rand::RngExt as _;
use zeroize::Zeroizing;

use crate::x509::sha256;

/// The prefix of every API key.
pub const API_KEY_MARK: &str = "lsk_";

/// The length of the encoded secret: 32 bytes in base64url.
const SECRET_TEXT_BYTES: usize = 43;

/// The public id of an API key, written as 16 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ApiKeyId(pub [u8; 8]);

/// An API key including its secret. The secret is omitted from `Debug` output and zeroised on drop.
#[derive(Clone)]
pub struct WholeApiKey {
    pub(crate) id: ApiKeyId,
    pub(crate) secret: Zeroizing<[u8; 32]>,
}

/// The error for a malformed API key. It omits the input, which may contain most of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not an API key: expected {API_KEY_MARK}, 16 digits, _ and 43 characters; `lineside keys create` \
     makes one"
)]
pub struct InvalidApiKey;

/// The error for a malformed API key id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an API key id: it has 16 digits of 0-9 and a-f; `lineside keys list` shows them")]
pub struct InvalidApiKeyId(String);

impl WholeApiKey {
    /// Generates a random key, without registering it with a CA.
    #[must_use]
    pub fn random() -> Self {
        Self { id: ApiKeyId(rand::rng().random()), secret: Zeroizing::new(rand::rng().random()) }
    }

    /// The key's public id.
    #[must_use]
    pub const fn id(&self) -> ApiKeyId {
        self.id
    }

    /// The hash of the secret, which the cluster stores instead of the secret.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        let hashed = Zeroizing::new([&b"lineside api key v1\0"[..], &self.secret[..]].concat());
        sha256(&hashed)
    }

    /// Returns whether this key matches the trust list entry `known`. The hashes are compared in constant time.
    #[must_use]
    pub fn is(&self, known: &ApiKey) -> bool {
        self.id.0 == *known.id && verify_slices_are_equal(&self.hash(), &*known.hash).is_ok()
    }
}

impl FromStr for WholeApiKey {
    type Err = InvalidApiKey;

    fn from_str(text: &str) -> Result<Self, InvalidApiKey> {
        let (id, secret) =
            text.strip_prefix(API_KEY_MARK).and_then(|rest| rest.split_once('_')).ok_or(InvalidApiKey)?;
        let id = id.parse().map_err(|_| InvalidApiKey)?;
        if secret.len() != SECRET_TEXT_BYTES {
            return Err(InvalidApiKey);
        }
        // The decoder rounds its estimate of the output length up to a multiple of three.
        let mut buffer = Zeroizing::new([0; 33]);
        let length = URL_SAFE_NO_PAD.decode_slice(secret, &mut buffer[..]).map_err(|_| InvalidApiKey)?;
        let bytes = buffer[..length].try_into().map_err(|_| InvalidApiKey)?;
        Ok(Self { id, secret: Zeroizing::new(bytes) })
    }
}

/// Formats the key including its secret.
impl fmt::Display for WholeApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secret = Zeroizing::new(URL_SAFE_NO_PAD.encode(&self.secret[..]));
        write!(f, "{API_KEY_MARK}{}_{}", self.id, *secret)
    }
}

impl fmt::Debug for WholeApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WholeApiKey").field("id", &self.id).finish_non_exhaustive()
    }
}

impl fmt::Display for ApiKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl From<ApiKeyId> for String {
    fn from(id: ApiKeyId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for ApiKeyId {
    type Error = InvalidApiKeyId;

    fn try_from(text: String) -> Result<Self, InvalidApiKeyId> {
        text.parse()
    }
}

impl fmt::Debug for ApiKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ApiKeyId({self})")
    }
}

impl FromStr for ApiKeyId {
    type Err = InvalidApiKeyId;

    fn from_str(text: &str) -> Result<Self, InvalidApiKeyId> {
        let parsed = u64::from_str_radix(text, 16).ok().map(|number| Self(number.to_be_bytes()));
        // Accept only the canonical form: no sign, no upper case, all 16 digits.
        let parsed = parsed.filter(|id| id.to_string() == text);
        parsed.ok_or_else(|| InvalidApiKeyId(text.chars().take(40).collect()))
    }
}

#[cfg(test)]
mod tests {
    use serde_bytes::ByteArray;

    use super::*;

    fn whole(secret: u8) -> WholeApiKey {
        WholeApiKey { id: ApiKeyId([0x1a; 8]), secret: Zeroizing::new([secret; 32]) }
    }

    fn known(key: &WholeApiKey) -> ApiKey {
        ApiKey {
            id: ByteArray::new(key.id.0),
            hash: ByteArray::new(key.hash()),
            name: "press-7".to_owned(),
            models: vec!["*".to_owned()],
            methods: vec!["infer".to_owned()].into(),
            expires: None,
            rate: None,
            burst: None,
        }
    }

    #[test]
    fn a_key_reads_as_it_was_written_and_is_the_one_that_is_known() {
        let key = whole(7);
        let text = key.to_string();
        assert_eq!(text, format!("lsk_1a1a1a1a1a1a1a1a_{}c", "BwcH".repeat(10) + "Bw"));
        let read: WholeApiKey = text.parse().unwrap();
        assert!(read.is(&known(&key)) && !whole(8).is(&known(&key)));
        let other = WholeApiKey { id: ApiKeyId([2; 8]), ..whole(7) };
        assert!(!other.is(&known(&key)), "another id");
        assert!(!format!("{key:?}").contains("Bw"), "{key:?}");
    }

    #[test]
    fn what_differs_in_any_character_is_another_key_or_none() {
        let text = whole(7).to_string();
        for wrong in [
            "",
            "lsk_",
            "lsk_1a1a1a1a1a1a1a1a",
            &text[..text.len() - 1],
            &format!("{text}A"),
            &format!(" {text}"),
            &text.to_uppercase(),
            &text.replace("1a1a_", "1A1A_"),
            // Non-zero trailing bits.
            &format!("{}d", &text[..text.len() - 1]),
        ] {
            assert!(wrong.parse::<WholeApiKey>().is_err(), "{wrong:?} was taken for a key");
        }
    }
}
