//! The revisions of API keys in a trust list, and what gateways of earlier releases get in their place. Pure.

use std::collections::{BTreeMap, BTreeSet};

use lineside_wire::{API_KEYS_MAX, ApiKey, KeyLimit, KeyRevision};
use serde::Deserialize;

use super::{DEPTH_MAX, TrustError};

/// The number of replaced limits that keep a placeholder. Each adds about 110 bytes to every trust list.
const PLACEHOLDERS_MAX: usize = 32;

/// Revisions by the ids of their keys.
pub(crate) type KeyRevisions = BTreeMap<[u8; 8], KeyRevision>;

/// Decodes the revisions in the document of a trust list.
pub(crate) fn revisions_in(document: &[u8]) -> Result<KeyRevisions, TrustError> {
    #[derive(Deserialize)]
    struct Document {
        #[serde(default)]
        key_revisions: Vec<KeyRevision>,
    }
    let mut decoder = rmp_serde::Deserializer::from_read_ref(document);
    decoder.set_max_depth(DEPTH_MAX);
    let Document { key_revisions } =
        Document::deserialize(&mut decoder).map_err(|error| TrustError::Damaged(error.to_string()))?;
    if !key_revisions.iter().filter_map(|revision| revision.limit).all(KeyLimit::is_in_range) {
        return Err(TrustError::Damaged("the burst of an API key is too large for its rate".to_owned()));
    }
    Ok(key_revisions.into_iter().map(|revision| (*revision.id, revision)).collect())
}

/// Returns the newest revision of each of these keys, among all `sources`.
pub(crate) fn newest<const N: usize>(
    ids: impl Iterator<Item = [u8; 8]>,
    sources: [&KeyRevisions; N],
) -> KeyRevisions {
    ids.filter_map(|id| Some((id, *sources.iter().filter_map(|source| source.get(&id)).max()?))).collect()
}

/// Whether a key of a trust list is one of the [`placeholders`].
pub(crate) fn is_placeholder(key: &ApiKey) -> bool {
    key.expires == Some(0) && *key.hash == [0; 32]
}

/// Returns expired keys without a secret, which carry the limits that updates have replaced, newest first. `previous`
/// are the keys of the last list, and `keys` those of the next.
///
/// A gateway of 0.6.0 looks a limiter up by the limit that the key had when its WebSocket or gRPC stream was opened. If
/// no key has that limit any more, the connection gets the gateway's limit, which may be none.
pub(crate) fn placeholders(previous: &[ApiKey], keys: &[ApiKey]) -> Vec<ApiKey> {
    let limits: BTreeMap<_, _> = keys.iter().map(|key| (key.id, (key.rate, key.burst))).collect();
    let is_replaced = |old: &&ApiKey| {
        is_placeholder(old) || limits.get(&old.id).is_some_and(|limit| *limit != (old.rate, old.burst))
    };
    let placeholder = |old: &ApiKey| {
        let id = u64::from(old.rate?) << 32 | u64::from(old.burst.unwrap_or(0));
        Some(ApiKey {
            id: id.to_be_bytes().into(),
            hash: [0; 32].into(),
            name: String::new(),
            models: Vec::new(),
            methods: Vec::new(),
            expires: Some(0),
            ..old.clone()
        })
    };
    let mut seen = BTreeSet::new();
    let all = previous.iter().filter(is_replaced).filter_map(placeholder).filter(|key| seen.insert(key.id));
    all.take(PLACEHOLDERS_MAX.min(API_KEYS_MAX.saturating_sub(keys.len()))).collect()
}
