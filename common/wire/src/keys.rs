//! API keys, which authenticate HTTP clients that have no certificate.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use crate::{gateway_method, method};

/// The maximum number of keys in a cluster. They are included in the trust list, which must fit in a response.
pub const API_KEYS_MAX: usize = 1024;

/// The maximum encoded size of all keys and their revisions in a trust list, which must fit in a response even with the
/// maximum number of revocations.
///
/// This allows [`API_KEYS_MAX`] keys of 400 bytes each. A key with typical patterns takes about 180.
pub const API_KEYS_BYTES_MAX: usize = 400 << 10;

/// The maximum number of revoked keys on record. The oldest is dropped first: by then, no trust list contains it.
pub const API_KEYS_REVOKED_MAX: usize = 2048;

/// The maximum number of model or method patterns per key.
pub const API_KEY_PATTERNS_MAX: usize = 16;

/// The maximum length of a pattern, in bytes, which equals that of a model name.
pub const API_KEY_PATTERN_BYTES_MAX: usize = 128;

/// Methods that a key must list explicitly, because no `*` matches them.
///
/// So a key with full access to models, or one that predates these methods, can neither drain a machine nor enrol one.
pub const NAMED_METHODS: [&str; 13] = [
    method::MEMBER_CORDON,
    method::MEMBER_UNDRAIN,
    method::MEMBER_DRAIN,
    gateway_method::TOKENS_CREATE,
    gateway_method::REQUESTS_GET,
    method::UPSTREAMS_CHECK,
    API_KEY_PUSH,
    gateway_method::RECORDS,
    gateway_method::RECORDS_CORRECT,
    gateway_method::KEYS_MANAGE,
    gateway_method::JOBS_ALL,
    gateway_method::STATIONS_MANAGE,
    gateway_method::LOGS_READ,
];

/// The API key permission to push models over HTTP. It is not a callable method.
pub const API_KEY_PUSH: &str = "repository.push";

/// The entry of a stored list of methods that stands for [`KeyMethods::local_only`].
const LOCAL_ONLY: &str = "local-only";

/// What an API key may call. Trust lists and the CA's registry have it as one list of strings.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub struct KeyMethods {
    /// Names such as `infer`, or patterns with `*`.
    pub patterns: Vec<String>,
    /// Whether the key's requests and jobs must not be sent to an upstream.
    pub local_only: bool,
}

impl KeyMethods {
    /// Whether one of the patterns allows `method`.
    #[must_use]
    pub fn allows(&self, method: &str) -> bool {
        self.patterns.iter().any(|pattern| allows_method(pattern, method))
    }

    /// Returns the stored list, whose entries count against the limits of a trust list.
    pub fn entries(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().map(String::as_str).chain(self.local_only.then_some(LOCAL_ONLY))
    }
}

impl From<Vec<String>> for KeyMethods {
    fn from(mut patterns: Vec<String>) -> Self {
        let local_only = patterns.extract_if(.., |entry| entry == LOCAL_ONLY).count() > 0;
        Self { patterns, local_only }
    }
}

impl From<KeyMethods> for Vec<String> {
    fn from(methods: KeyMethods) -> Self {
        methods.entries().map(str::to_owned).collect()
    }
}

/// An API key, as stored on every gateway.
///
/// Keys are distributed in the [`TrustList`](crate::TrustList), so they are signed by the CA and reach every member
/// within seconds. This record holds no secret: the key itself is 256 random bits, of which only the hash is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The key's public id, used for lookup and display.
    pub id: ByteArray<8>,
    /// SHA-256 over `lineside api key v1`, a zero byte, and the key's 32 secret bytes.
    pub hash: ByteArray<32>,
    /// The key's display name.
    pub name: String,
    /// Models that the key may use: names, or patterns with `*`.
    pub models: Vec<String>,
    /// Methods that the key may use.
    pub methods: KeyMethods,
    /// When the key expires, in seconds since 1970; `None` if it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    /// The rate limit in whole requests per second, which overrides the gateway's. A
    /// [`KeyRevision`](crate::KeyRevision) has the exact one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
    /// The burst size, which overrides the gateway's. Requires `rate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
}

/// A revoked key. It stays in the trust list for as long as restoring a backup of the CA could reinstate the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RevokedApiKey {
    /// When the key was revoked, in seconds since 1970.
    pub at: u64,
    /// The key's public id.
    pub id: ByteArray<8>,
    /// When the key would have expired, in seconds since 1970; `None` if never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<u64>,
}

impl ApiKey {
    /// Whether the key has expired.
    #[must_use]
    pub fn is_over(&self, now: u64) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

/// Whether one of a key's method patterns allows `method`.
#[must_use]
pub fn allows_method(pattern: &str, method: &str) -> bool {
    if NAMED_METHODS.contains(&method) { pattern == method } else { matches_pattern(pattern, method) }
}

/// Whether `text` matches `pattern`, in which `*` matches zero or more characters and everything else is literal.
///
/// Runs in linear time: each literal between two stars is searched for once, starting where the previous one ended.
#[must_use]
pub fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(text) = text.strip_circumfix(first, last) else { return false };
    let mut left = Some(text);
    for piece in middle.split('*').filter(|piece| !piece.is_empty()) {
        left = left.and_then(|text| text.split_once(piece)).map(|(_, after)| after);
    }
    left.is_some()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A backtracking reference implementation of [`matches_pattern`].
    fn matches_naively(pattern: &[u8], text: &[u8]) -> bool {
        match pattern.split_first() {
            None => text.is_empty(),
            Some((b'*', rest)) => (0..=text.len()).any(|from| matches_naively(rest, &text[from..])),
            Some((byte, rest)) => {
                text.split_first().is_some_and(|(first, text)| first == byte && matches_naively(rest, text))
            }
        }
    }

    #[test]
    fn a_star_stands_for_anything_and_everything_else_for_itself() {
        for (pattern, text) in [
            ("*", ""),
            ("*", "weld"),
            ("weld", "weld"),
            ("defect*", "defect"),
            ("defect*", "defect-v2"),
            ("*v2", "defect-v2"),
            ("a*b*c", "a.b.b.c"),
            ("models.*", "models.list"),
        ] {
            assert!(matches_pattern(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [
            ("", "weld"),
            ("weld", "Weld"),
            ("a*a", "a"),
            ("a*b*c", "a.c"),
            ("weld", "weld2"),
            ("w?ld", "weld"),
        ] {
            assert!(!matches_pattern(pattern, text), "{pattern} {text}");
        }
    }

    #[test]
    fn what_changes_the_cluster_itself_has_to_be_named() {
        let key = |methods: &[&str]| ApiKey {
            id: ByteArray::new([1; 8]),
            hash: ByteArray::new([2; 32]),
            name: "press-7".to_owned(),
            models: vec!["*".to_owned()],
            methods: Vec::from_iter(methods.iter().map(|method| (*method).to_owned())).into(),
            expires: None,
            rate: None,
            burst: None,
        };
        let all = key(&["*", "member.*"]);
        assert!(
            all.methods.allows("models.unload")
                && NAMED_METHODS.iter().all(|method| !all.methods.allows(method))
        );
        let named = key(&["member.cordon"]);
        assert!(named.methods.allows("member.cordon") && !named.methods.allows("member.drain"));
    }

    #[test]
    fn a_pattern_made_to_be_slow_is_not() {
        let pattern = "a*".repeat(API_KEY_PATTERN_BYTES_MAX / 2) + "b";
        assert!(!matches_pattern(&pattern, &"a".repeat(1 << 20)));
    }

    proptest! {
        #[test]
        fn patterns_mean_what_trying_everything_finds(pattern in "[ab*]{0,8}", text in "[ab]{0,8}") {
            prop_assert_eq!(matches_pattern(&pattern, &text), matches_naively(pattern.as_bytes(), text.as_bytes()));
        }
    }
}
