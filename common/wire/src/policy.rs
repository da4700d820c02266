//! What a client may do and use, whether it has an API key or a certificate.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use crate::{ApiKey, KeyLimit, KeyMethods, NodeId, Priority, Quota, Rate, matches_pattern};

/// The rights and limits of one client. The default restricts nothing that a `*` allows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientPolicy {
    /// Models that it may use: names, or patterns with `*`.
    pub models: Vec<String>,
    /// Methods that it may call.
    pub methods: KeyMethods,
    /// Its own rate limit, instead of the gateway's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<KeyLimit>,
    /// Its quotas, sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<Quota>,
    /// The priority of its requests and jobs.
    #[serde(default, skip_serializing_if = "Priority::is_normal")]
    pub priority: Priority,
}

/// Changes to a [`ClientPolicy`]. `None` keeps a field, and `Some(None)` restores its default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of the policy")]
pub struct PolicyChange {
    pub models: Option<Vec<String>>,
    pub methods: Option<Vec<String>>,
    pub local_only: Option<bool>,
    pub rate: Option<Option<Rate>>,
    pub burst: Option<Option<NonZeroU32>>,
    pub quotas: Option<Vec<Quota>>,
    pub priority: Option<Priority>,
}

/// The policy of a certificate, or of a key whose [`ApiKey`] cannot hold it or was updated. The greater of two wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyRevision {
    /// The key's id, or the [`NodeId::client_id`] of the certificate's holder.
    pub id: ByteArray<8>,
    /// As in [`KeyRevision`](crate::KeyRevision).
    pub revision: u64,
    /// The id and the name in the certificate; `None` for a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<(NodeId, String)>,
    /// The policy. That of a key has no limit, which its [`KeyRevision`](crate::KeyRevision) has.
    pub policy: ClientPolicy,
}

/// The secrets of a key that was rotated. The greater of two wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretRevision {
    /// The key's id.
    pub id: ByteArray<8>,
    /// As in [`KeyRevision`](crate::KeyRevision).
    pub revision: u64,
    /// Replaces [`ApiKey::hash`].
    pub hash: ByteArray<32>,
    /// Replaces [`ApiKey::expires`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    /// The hash of the secret before.
    pub previous_hash: ByteArray<32>,
    /// When that secret expires, in seconds since 1970.
    pub previous_expires: u64,
}

impl Default for ClientPolicy {
    fn default() -> Self {
        let all = || vec!["*".to_owned()];
        Self {
            models: all(),
            methods: all().into(),
            limit: None,
            quotas: Vec::new(),
            priority: Priority::Normal,
        }
    }
}

impl From<&ApiKey> for ClientPolicy {
    fn from(key: &ApiKey) -> Self {
        let limit = KeyLimit::of_whole(key.rate, key.burst);
        Self { models: key.models.clone(), methods: key.methods.clone(), limit, ..Self::default() }
    }
}

impl ClientPolicy {
    /// Whether the client may use `model`.
    #[must_use]
    pub fn may_use(&self, model: &str) -> bool {
        self.models.iter().any(|pattern| matches_pattern(pattern, model))
    }

    /// Whether the client is limited to some models.
    #[must_use]
    pub fn is_scoped(&self) -> bool {
        !self.models.iter().any(|pattern| !pattern.is_empty() && pattern.bytes().all(|byte| byte == b'*'))
    }

    /// Whether the client has a rate or a quota, which only a gateway can count.
    #[must_use]
    pub const fn needs_gateway(&self) -> bool {
        self.limit.is_some() || !self.quotas.is_empty()
    }

    /// Returns the policy after `change`.
    ///
    /// # Errors
    /// It would have a burst without a rate, or two quotas of one kind.
    pub fn changed(mut self, change: PolicyChange) -> Result<Self, String> {
        let PolicyChange { models, methods, local_only, rate, burst, quotas, priority } = change;
        self.models = models.unwrap_or(self.models);
        let local_only = local_only.unwrap_or(self.methods.local_only);
        self.methods = methods.unwrap_or(self.methods.patterns).into();
        self.methods.local_only |= local_only;
        self.limit = match (rate.unwrap_or(self.limit.map(|limit| limit.rate)), burst) {
            (None, Some(Some(_))) => return Err("a burst requires a rate of the client's own".to_owned()),
            (rate, _) => {
                rate.map(|rate| KeyLimit::new(rate, burst.unwrap_or(self.limit.and_then(|it| it.burst))))
            }
        };
        self.quotas = quotas.unwrap_or(self.quotas);
        self.quotas.sort();
        if let Some([one, other]) = self.quotas.array_windows().find(|[one, other]| one.is_like(other)) {
            return Err(format!("the quotas {one} and {other} limit the same: give one of them"));
        }
        self.priority = priority.unwrap_or(self.priority);
        Ok(self)
    }

    /// Describes the rate limit for a person.
    #[must_use]
    pub fn limit_text(&self) -> String {
        self.limit.map_or("default".to_owned(), |limit| limit.to_string())
    }

    /// Describes the quotas for a person.
    #[must_use]
    pub fn quota_text(&self) -> String {
        let each: Vec<_> = self.quotas.iter().map(Quota::to_string).collect();
        if each.is_empty() { "none".to_owned() } else { each.join(", ") }
    }

    /// Describes what differs in `next`, such as `priority normal -> high`.
    #[must_use]
    pub fn difference(&self, next: &Self) -> String {
        let fields = |it: &Self| {
            [
                ("models", it.models.join(", ")),
                ("methods", it.methods.patterns.join(", ")),
                ("local-only", it.methods.local_only.to_string()),
                ("limit", it.limit_text()),
                ("quota", it.quota_text()),
                ("priority", it.priority.to_string()),
            ]
        };
        let changed = fields(self).into_iter().zip(fields(next)).filter(|(before, after)| before != after);
        let each: Vec<_> =
            changed.map(|((name, before), (_, after))| format!("{name} {before} -> {after}")).collect();
        if each.is_empty() { "nothing changes".to_owned() } else { each.join("; ") }
    }

    /// Returns the policy as JSON output shows it.
    #[must_use]
    pub fn describe(&self) -> impl Serialize {
        #[derive(Serialize)]
        struct Description<'a, L> {
            models: &'a [String],
            methods: &'a [String],
            local_only: bool,
            limit: Option<L>,
            quota: &'a [Quota],
            priority: Priority,
        }
        Description {
            models: &self.models,
            methods: &self.methods.patterns,
            local_only: self.methods.local_only,
            limit: self.limit.map(KeyLimit::describe),
            quota: &self.quotas,
            priority: self.priority,
        }
    }
}

impl NodeId {
    /// The id under which the policy of a certificate's holder is listed, among those of API keys.
    #[must_use]
    pub const fn client_id(&self) -> [u8; 8] {
        *self.as_bytes().first_chunk().expect("a node id has 16 bytes")
    }

    /// Whether the id's halves are equal, which marks a client that was given a policy when it joined.
    #[must_use]
    pub fn has_policy_mark(&self) -> bool {
        self.as_bytes().ends_with(&self.client_id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_what_it_does_not_name() {
        let (none, five) = (PolicyChange::default, Some(NonZeroU32::new(5)));
        let rate = |text: &str| Some(text.parse().ok());
        let first = PolicyChange { rate: rate("10"), burst: five, local_only: Some(true), ..none() };
        let current = ClientPolicy::default().changed(first).unwrap();
        let difference = |change| current.clone().changed(change).map(|next| current.difference(&next));
        assert_eq!(difference(none()).unwrap(), "nothing changes");
        assert_eq!(
            difference(PolicyChange { rate: rate("30/min"), ..none() }).unwrap(),
            "limit 10/s, burst 5 -> 30/min, burst 5"
        );
        assert_eq!(
            difference(PolicyChange { burst: Some(None), ..none() }).unwrap(),
            "limit 10/s, burst 5 -> 10/s, burst 10"
        );
        assert_eq!(
            difference(PolicyChange { rate: Some(None), ..none() }).unwrap(),
            "limit 10/s, burst 5 -> default"
        );
        assert_eq!(
            difference(PolicyChange { methods: Some(vec!["infer".into()]), ..none() }).unwrap(),
            "methods * -> infer"
        );
        assert!(difference(PolicyChange { rate: Some(None), burst: five, ..none() }).is_err());
        let quotas = ["1/day", "1/month", "2/day"].map(|quota| quota.parse().unwrap()).to_vec();
        assert!(
            difference(PolicyChange { quotas: Some(quotas), ..none() })
                .unwrap_err()
                .contains("limit the same")
        );
    }
}
