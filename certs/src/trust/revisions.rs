//! What a trust list says about clients beyond their keys: changed limits, policies and rotated secrets. Pure.
//!
//! Each of the three is merged by itself, so that a change of a policy on one CA host cannot undo a rotation on another.

use std::collections::BTreeMap;

use lineside_wire::{ApiKey, ClientPolicy, KeyLimit, KeyRevision, NodeId, PolicyRevision, SecretRevision};
use serde::{Deserialize, Serialize};

use super::{DEPTH_MAX, TrustError};

/// The newest revisions, by the ids of their clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Revisions {
    limits: BTreeMap<[u8; 8], KeyRevision>,
    policies: BTreeMap<[u8; 8], PolicyRevision>,
    secrets: BTreeMap<[u8; 8], SecretRevision>,
}

/// The members of a trust list's document that hold [`Revisions`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Listed {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    key_revisions: Vec<KeyRevision>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    policies: Vec<PolicyRevision>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    secrets: Vec<SecretRevision>,
}

impl Revisions {
    /// Decodes the revisions in the document of a trust list.
    pub(crate) fn read(document: &[u8]) -> Result<Self, TrustError> {
        let mut decoder = rmp_serde::Deserializer::from_read_ref(document);
        decoder.set_max_depth(DEPTH_MAX);
        let Listed { key_revisions, policies, secrets } =
            Listed::deserialize(&mut decoder).map_err(|error| TrustError::Damaged(error.to_string()))?;
        let limits = key_revisions.iter().map(|it| it.limit).chain(policies.iter().map(|it| it.policy.limit));
        if !limits.flatten().all(KeyLimit::is_in_range) {
            return Err(TrustError::Damaged("the burst of a client is too large for its rate".to_owned()));
        }
        Ok(Self {
            limits: key_revisions.into_iter().map(|it| (*it.id, it)).collect(),
            policies: policies.into_iter().map(|it| (*it.id, it)).collect(),
            secrets: secrets.into_iter().map(|it| (*it.id, it)).collect(),
        })
    }

    pub(super) fn listed(&self) -> Listed {
        Listed {
            key_revisions: self.limits.values().copied().collect(),
            policies: self.policies.values().cloned().collect(),
            secrets: self.secrets.values().cloned().collect(),
        }
    }

    /// Takes each revision of `other` that is newer.
    pub(crate) fn merge(&mut self, other: &Self) {
        fn merge<T: Ord + Clone>(own: &mut BTreeMap<[u8; 8], T>, other: &BTreeMap<[u8; 8], T>) {
            for (id, revision) in other {
                if own.get(id) < Some(revision) {
                    own.insert(*id, revision.clone());
                }
            }
        }
        merge(&mut self.limits, &other.limits);
        merge(&mut self.policies, &other.policies);
        merge(&mut self.secrets, &other.secrets);
    }

    /// Whether `other` has no newer revision.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let mut merged = self.clone();
        merged.merge(other);
        merged == *self
    }

    /// Drops the revisions of keys that are gone, and of holders that are revoked.
    pub(crate) fn retain(
        &mut self,
        has_key: impl Fn(&[u8; 8]) -> bool,
        is_revoked: impl Fn(&NodeId) -> bool,
    ) {
        self.limits.retain(|id, _| has_key(id));
        self.secrets.retain(|id, _| has_key(id));
        self.policies
            .retain(|id, it| it.holder.as_ref().map_or_else(|| has_key(id), |(node, _)| !is_revoked(node)));
    }

    /// Returns the encoded size of a client's revisions.
    pub(crate) fn bytes(&self, id: [u8; 8]) -> usize {
        let all = (self.limits.get(&id), self.policies.get(&id), self.secrets.get(&id));
        if all == (None, None, None) {
            0
        } else {
            rmp_serde::to_vec_named(&all).map_or(0, |bytes| bytes.len())
        }
    }

    /// Brings the fields of a key up to date.
    pub(crate) fn apply(&self, key: &mut ApiKey) {
        let policy = self.policy_of(key);
        (key.rate, key.burst) = KeyLimit::to_whole(policy.limit);
        (key.models, key.methods) = (policy.models, policy.methods);
        if let Some(secret) = self.secrets.get(&*key.id) {
            (key.hash, key.expires) = (secret.hash, secret.expires);
        }
    }

    pub(crate) fn policy_of(&self, key: &ApiKey) -> ClientPolicy {
        let first = ClientPolicy::from(key);
        let limit = self.limits.get(&*key.id).map_or(first.limit, |revision| revision.limit);
        ClientPolicy {
            limit,
            ..self.policies.get(&*key.id).map_or(first, |revision| revision.policy.clone())
        }
    }

    /// Returns a key as it was before its last rotation, with the end of that secret.
    pub(crate) fn before_rotation(&self, key: &ApiKey) -> Option<ApiKey> {
        let secret = self.secrets.get(&*key.id)?;
        Some(ApiKey { hash: secret.previous_hash, expires: Some(secret.previous_expires), ..key.clone() })
    }

    /// Returns the id, the name and the policy of each certificate's holder that has a policy.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (NodeId, &str, &ClientPolicy)> {
        let all = self.policies.values();
        all.filter_map(|it| it.holder.as_ref().map(|(node, name)| (*node, name.as_str(), &it.policy)))
    }

    pub(crate) fn policy_of_holder(&self, node: NodeId) -> Option<&ClientPolicy> {
        let revision = self.policies.get(&node.client_id())?;
        revision.holder.as_ref().filter(|(holder, _)| *holder == node).map(|_| &revision.policy)
    }

    /// Revises what differs between a key's policy and `policy`. Times are in seconds since 1970.
    pub(crate) fn set_policy_of(&mut self, key: &ApiKey, policy: &ClientPolicy, now: u64) {
        let (id, before) = (key.id, self.policy_of(key));
        if before.limit != policy.limit {
            let revision = next(self.limits.get(&*id).map(|it| it.revision), now);
            self.limits.insert(*id, KeyRevision { id, revision, limit: policy.limit });
        }
        let policy = ClientPolicy { limit: None, ..policy.clone() };
        if policy != (ClientPolicy { limit: None, ..before }) {
            self.set_policy(*id, None, policy, now);
        }
    }

    pub(crate) fn set_policy(
        &mut self,
        id: [u8; 8],
        holder: Option<(NodeId, String)>,
        policy: ClientPolicy,
        now: u64,
    ) {
        let revision = next(self.policies.get(&id).map(|it| it.revision), now);
        self.policies.insert(id, PolicyRevision { id: id.into(), revision, holder, policy });
    }

    /// Gives `key` a new secret, and ends its present one at `previous_expires`.
    pub(crate) fn rotate(
        &mut self,
        key: &ApiKey,
        (hash, expires): ([u8; 32], Option<u64>),
        previous_expires: u64,
        now: u64,
    ) {
        let (id, hash, previous_hash) = (key.id, hash.into(), key.hash);
        let revision = next(self.secrets.get(&*id).map(|it| it.revision), now);
        self.secrets
            .insert(*id, SecretRevision { id, revision, hash, expires, previous_hash, previous_expires });
    }
}

/// Returns the number after `previous`. With a plain counter, a change at a restored CA would lose to the older ones that
/// its backup lacks.
fn next(previous: Option<u64>, now: u64) -> u64 {
    previous.map_or(now, |previous| previous.saturating_add(1).max(now))
}
