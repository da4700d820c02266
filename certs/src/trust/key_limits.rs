//! The revisions of API keys in a trust list. Pure.

use std::collections::BTreeMap;

use lineside_wire::{KeyLimit, KeyRevision};
use serde::Deserialize;

use super::{DEPTH_MAX, TrustError};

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
