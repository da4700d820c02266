//! The registry's API keys, which the trust list distributes to gateways.
//!
//! A key stays in trust lists until a day after it expires, and then only in the registry. A revocation is listed for
//! as long as the key would have been, so that a stale copy of the CA cannot reinstate the key.

use std::{collections::BTreeMap, collections::BTreeSet, time::SystemTime};

use lineside_wire::{
    API_KEYS_BYTES_MAX, API_KEYS_MAX, API_KEYS_REVOKED_MAX, ApiKey, ClientPolicy, ContentHash, KeyMethods,
    NodeId, RevokedApiKey,
};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use super::{DAY, Registry, seconds};
use crate::{
    ApiKeyId,
    authority::{ApiKeyRow, ApiKeyState, KeyGrant, StatedKey},
    encoding::hex,
    trust::Revisions,
};

/// A stored API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    #[serde(with = "hex")]
    id: [u8; 8],
    #[serde(with = "hex")]
    hash: [u8; 32],
    name: String,
    models: Vec<String>,
    methods: KeyMethods,
    /// The creation time in seconds since 1970, or `None` if another CA host created the key.
    created: Option<u64>,
    expires: Option<u64>,
    rate: Option<u32>,
    burst: Option<u32>,
}

/// A revoked API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RevokedEntry {
    #[serde(with = "hex")]
    id: [u8; 8],
    at: u64,
    ends: Option<u64>,
    /// The key's details, if this host has them.
    entry: Option<Entry>,
}

/// The API keys have reached their limit in number or size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::authority) struct TooManyKeys;

/// The live and revoked API keys of a trust list, by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::authority) struct ListedKeys {
    pub(in crate::authority) live: BTreeMap<[u8; 8], ApiKey>,
    pub(in crate::authority) revoked: BTreeMap<[u8; 8], RevokedApiKey>,
    pub(in crate::authority) revisions: Revisions,
}

impl Entry {
    fn new(key: &ApiKey, created: Option<u64>) -> Self {
        let ApiKey { id, hash, name, models, methods, expires, rate, burst } = key.clone();
        let id = id.into_array();
        let hash = hash.into_array();
        Self { id, hash, name, models, methods, created, expires, rate, burst }
    }

    fn bytes(&self) -> usize {
        bytes_of(&self.name, &self.models, &self.methods)
    }

    fn key(&self) -> ApiKey {
        let Self { id, hash, name, models, methods, created: _, expires, rate, burst } = self.clone();
        let id = ByteArray::new(id);
        let hash = ByteArray::new(hash);
        ApiKey { id, hash, name, models, methods, expires, rate, burst }
    }

    fn row(&self, revisions: &Revisions, state: ApiKeyState, now: u64) -> ApiKeyRow {
        let key = self.key();
        let previous =
            revisions.before_rotation(&key).filter(|key| state == ApiKeyState::Live && !key.is_over(now));
        ApiKeyRow {
            id: ApiKeyId(self.id),
            policy: revisions.policy_of(&key),
            name: key.name,
            created: self.created,
            expires: self.expires,
            previous_expires: previous.and_then(|key| key.expires),
            state,
        }
    }

    fn is_live(&self, now: u64) -> bool {
        self.expires.is_none_or(|end| now < end)
    }
}

impl RevokedEntry {
    const fn to_wire(&self) -> RevokedApiKey {
        RevokedApiKey { at: self.at, id: ByteArray::new(self.id), ends: self.ends }
    }
}

/// Returns whether the expiry time `ends` is so far in the past that trust lists omit the entry.
fn is_past(ends: Option<u64>, now: u64) -> bool {
    ends.is_some_and(|ends| ends.saturating_add(DAY) <= now)
}

/// The maximum encoded size of a key in bytes, excluding its name and patterns.
const KEY_BYTES: usize = 120;

/// The maximum encoding overhead of a string, in bytes.
const TEXT_BYTES: usize = 2;

/// Returns an upper bound for a key's encoded size in a trust list.
fn bytes_of(name: &str, models: &[String], methods: &KeyMethods) -> usize {
    let methods = &Vec::from(methods.clone());
    let patterns: usize = models.iter().chain(methods).map(|pattern| pattern.len() + TEXT_BYTES).sum();
    KEY_BYTES + name.len() + patterns
}

impl Registry {
    /// Adds a key. At the limit, expired keys are evicted first.
    pub(in crate::authority) fn add_key(&mut self, key: &ApiKey, now: SystemTime) -> Result<(), TooManyKeys> {
        let now = seconds(now);
        let mut keys = self.keys.clone();
        keys.push(Entry::new(key, Some(now)));
        if keys.len() > API_KEYS_MAX {
            keys.retain(|entry| !is_past(entry.expires, now));
        }
        self.check_room(&keys)?;
        self.keys = keys;
        Ok(())
    }

    /// Checks that the keys still fit in a trust list, after a client got a revision.
    pub(in crate::authority) fn check_key_room(&self) -> Result<(), TooManyKeys> {
        self.check_room(&self.keys)
    }

    /// Revisions count toward the size of the keys, which bounds that of a trust list.
    fn check_room(&self, keys: &[Entry]) -> Result<(), TooManyKeys> {
        let of_keys = keys.iter().map(|entry| entry.bytes() + self.revisions.bytes(entry.id));
        let holders = self.revisions.holders().filter(|(node, ..)| !self.is_node_revoked(*node));
        let bytes: usize =
            of_keys.chain(holders.map(|(node, ..)| self.revisions.bytes(node.client_id()))).sum();
        if keys.len() <= API_KEYS_MAX && bytes <= API_KEYS_BYTES_MAX { Ok(()) } else { Err(TooManyKeys) }
    }

    /// Whether a key that has not expired has this name.
    pub(in crate::authority) fn has_live_key(&self, name: &str, now: SystemTime) -> bool {
        self.keys.iter().any(|entry| entry.name == name && entry.is_live(seconds(now)))
    }

    /// Revises a key that has not expired. Returns it as it was, or `None` if there is no such key.
    pub(in crate::authority) fn revise_key(
        &mut self,
        id: ApiKeyId,
        now: SystemTime,
        revise: impl FnOnce(&mut Revisions, &ApiKey),
    ) -> Option<ApiKeyRow> {
        let entry = self.keys.iter().find(|entry| entry.id == id.0 && entry.is_live(seconds(now)))?;
        let before = entry.row(&self.revisions, ApiKeyState::Live, seconds(now));
        self.revise_any_key(id, revise);
        Some(before)
    }

    /// Revises a key, even one that has expired.
    pub(in crate::authority) fn revise_any_key(
        &mut self,
        id: ApiKeyId,
        revise: impl FnOnce(&mut Revisions, &ApiKey),
    ) {
        let Some(entry) = self.keys.iter_mut().find(|entry| entry.id == id.0) else { return };
        let mut key = entry.key();
        revise(&mut self.revisions, &key);
        self.revisions.apply(&mut key);
        *entry = Entry::new(&key, entry.created);
    }

    /// Lists the keys and the revocations, oldest first.
    pub(in crate::authority) fn stated_keys(&self, now: u64) -> Vec<StatedKey> {
        let granted = self.keys.iter().map(|entry| {
            let key = entry.key();
            let previous = self.revisions.before_rotation(&key).filter(|old| !old.is_over(now));
            let grant = KeyGrant {
                hash: ContentHash::from_bytes(entry.hash),
                previous: previous.and_then(|old| Some((ContentHash::from_bytes(*old.hash), old.expires?))),
                policy: self.revisions.policy_of(&key),
            };
            StatedKey { id: ApiKeyId(entry.id), name: key.name, expires: entry.expires, grant: Some(grant) }
        });
        let revoked = self.revoked_keys.iter().map(|RevokedEntry { id, ends, entry, .. }| {
            let name = entry.as_ref().map(|entry| entry.name.clone()).unwrap_or_default();
            StatedKey { id: ApiKeyId(*id), name, expires: *ends, grant: None }
        });
        granted.chain(revoked).collect()
    }

    /// Records the revocation of a key that this CA does not have, so that nothing can bring it here.
    pub(in crate::authority) fn revoke_unknown_key(&mut self, id: ApiKeyId, ends: Option<u64>, now: u64) {
        self.revoked_keys.push(RevokedEntry { id: id.0, at: now, ends, entry: None });
    }

    /// Sets the policy of a certificate's holder, and returns the one before.
    pub(in crate::authority) fn set_holder_policy(
        &mut self,
        (node, name): (NodeId, String),
        policy: ClientPolicy,
        now: SystemTime,
    ) -> ClientPolicy {
        let before = self.revisions.policy_of_holder(node).cloned().unwrap_or_default();
        self.revisions.set_policy(node.client_id(), Some((node, name)), policy, seconds(now));
        before
    }

    fn apply_revisions(&mut self) {
        for entry in &mut self.keys {
            let mut key = entry.key();
            self.revisions.apply(&mut key);
            *entry = Entry::new(&key, entry.created);
        }
    }

    /// Revokes a key, or removes an expired one. Returns `None` if no key has this id.
    pub(in crate::authority) fn revoke_key(&mut self, id: ApiKeyId, now: SystemTime) -> Option<ApiKeyRow> {
        let at = self.keys.iter().position(|entry| entry.id == id.0)?;
        let entry = self.keys.remove(at);
        let row = entry.row(&self.revisions, ApiKeyState::Revoked, seconds(now));
        let id = entry.id;
        let ends = entry.expires;
        self.revoked_keys.push(RevokedEntry { id, at: seconds(now), ends, entry: Some(entry) });
        self.prune_revoked_keys(seconds(now));
        Some(row)
    }

    /// Lists the keys, newest first, followed by those revoked within the last day.
    pub(in crate::authority) fn key_rows(&self, now: SystemTime) -> Vec<ApiKeyRow> {
        let now = seconds(now);
        let live = self.keys.iter().rev().map(|entry| {
            entry.row(
                &self.revisions,
                if entry.is_live(now) { ApiKeyState::Live } else { ApiKeyState::Expired },
                now,
            )
        });
        let revoked =
            self.revoked_keys.iter().rev().filter(|revocation| now < revocation.at.saturating_add(DAY));
        live.chain(revoked.filter_map(|revocation| {
            Some(revocation.entry.as_ref()?.row(&self.revisions, ApiKeyState::Revoked, now))
        }))
        .collect()
    }

    /// Returns the keys for the next trust list.
    pub(super) fn listed_keys(&self, now: u64) -> ListedKeys {
        let live = self.keys.iter().filter(|entry| !is_past(entry.expires, now));
        let revoked = self.revoked_keys.iter().filter(|revocation| !is_past(revocation.ends, now));
        let (ids, mut revisions) =
            (BTreeSet::from_iter(live.clone().map(|entry| entry.id)), self.revisions.clone());
        revisions.retain(|id| ids.contains(id), |node| self.is_node_revoked(*node));
        ListedKeys {
            revisions,
            live: live.map(|entry| (entry.id, entry.key())).collect(),
            revoked: revoked.map(|revocation| (revocation.id, revocation.to_wire())).collect(),
        }
    }

    /// Merges the keys of another CA host's list. The result is the union, without the keys that either host revoked,
    /// and with the newest revision of each key.
    ///
    /// If the union exceeds the limits, the lowest ids are kept. That is arbitrary, but both hosts reach the same
    /// result, and the list's revocations are not delayed until an operator frees space.
    pub(super) fn add_keys(&mut self, remote: &ListedKeys, now: u64) {
        for (id, revoked) in &remote.revoked {
            if is_past(revoked.ends, now) || self.revoked_keys.iter().any(|revocation| revocation.id == *id) {
                continue;
            }
            let entry = self.keys.iter().find(|entry| entry.id == *id).cloned();
            self.revoked_keys.push(RevokedEntry { id: *id, at: revoked.at, ends: revoked.ends, entry });
        }
        let is_revoked = |id: &[u8; 8]| self.revoked_keys.iter().any(|revocation| revocation.id == *id);
        self.keys.retain(|entry| !is_revoked(&entry.id));
        for (id, key) in &remote.live {
            let known = self.keys.iter().any(|entry| entry.id == *id);
            if !known && !is_revoked(id) && !is_past(key.expires, now) {
                self.keys.push(Entry::new(key, None));
            }
        }
        self.revisions.merge(&remote.revisions);
        self.apply_revisions();
        self.prune_revoked_keys(now);
        self.enforce_key_limits(now);
    }

    /// Returns whether `remote` has all local keys, revisions and key revocations, and no key that was revoked locally.
    pub(super) fn has_same_keys(&self, remote: &ListedKeys, now: u64) -> bool {
        let ours = self.listed_keys(now);
        ours.live.keys().all(|id| remote.live.contains_key(id))
            && remote.revisions.covers(&ours.revisions)
            && ours.revoked.keys().all(|id| remote.revoked.contains_key(id))
            && remote.live.keys().all(|id| !ours.revoked.contains_key(id))
    }

    pub(super) fn prune_revoked_keys(&mut self, now: u64) {
        self.revoked_keys.retain(|revocation| !is_past(revocation.ends, now));
        let too_many = self.revoked_keys.len().saturating_sub(API_KEYS_REVOKED_MAX);
        if too_many > 0 {
            self.revoked_keys.sort_by_key(|revocation| (revocation.at, revocation.id));
            self.revoked_keys.drain(..too_many);
        }
    }

    fn enforce_key_limits(&mut self, now: u64) {
        let mut count = 0;
        let mut bytes = 0;
        let fits = |(id, key): (&[u8; 8], &ApiKey)| {
            count += 1;
            bytes += bytes_of(&key.name, &key.models, &key.methods) + self.revisions.bytes(*id);
            (count <= API_KEYS_MAX && bytes <= API_KEYS_BYTES_MAX).then_some(*id)
        };
        let kept: Vec<[u8; 8]> = self.listed_keys(now).live.iter().map_while(fits).collect();
        self.keys.retain(|entry| is_past(entry.expires, now) || kept.binary_search(&entry.id).is_ok());
        // Expired keys are retained only for display.
        if self.keys.len() > API_KEYS_MAX {
            self.keys.retain(|entry| !is_past(entry.expires, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_has_more_bytes_in_a_list_than_it_is_counted_with() {
        for (count, length) in [(1, 0), (1, 31), (16, 128), (1, 255)] {
            let text = "x".repeat(length);
            let patterns = vec!["y".repeat(length); count];
            let key = ApiKey {
                id: ByteArray::new([1; 8]),
                hash: ByteArray::new([2; 32]),
                name: text.clone(),
                models: patterns.clone(),
                methods: patterns.clone().into(),
                expires: Some(u64::MAX),
                rate: Some(u32::MAX),
                burst: Some(u32::MAX),
            };
            let written = rmp_serde::to_vec_named(&key).unwrap().len();
            let counted = bytes_of(&key.name, &key.models, &key.methods);
            assert!(written <= counted && counted <= written + 2 * count + 24, "{written} {counted}");
        }
    }
}
