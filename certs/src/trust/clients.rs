//! The clients of a trust list that have a policy: all API keys, and some certificates.

use lineside_wire::{ApiKey, ClientPolicy, Fault, FaultCode, NodeId};

use super::Trust;
use crate::PeerIdentity;

/// A client with its policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedClient {
    /// The key's id, or the holder's [`NodeId::client_id`].
    pub id: [u8; 8],
    /// The display name.
    pub name: String,
    /// Its rights and limits.
    pub policy: ClientPolicy,
    /// The key with its present secret, and with the one before a rotation. Empty for a certificate.
    pub keys: Vec<ApiKey>,
    /// The id in the certificate; `None` for a key.
    pub holder: Option<NodeId>,
}

/// The error for a certificate that was issued with a policy, which this member's trust list lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this member has not yet received the policy of this certificate: try again, or try another member")]
pub struct UnknownPolicy;

impl From<UnknownPolicy> for Fault {
    fn from(error: UnknownPolicy) -> Self {
        Self::new(FaultCode::Unreachable, error.to_string()).retry_after_ms(200)
    }
}

impl From<ApiKey> for ListedClient {
    fn from(key: ApiKey) -> Self {
        Self { id: *key.id, name: key.name.clone(), policy: (&key).into(), keys: vec![key], holder: None }
    }
}

impl Trust {
    /// Returns the clients that are not revoked. A gateway checks the expiry of keys itself.
    pub fn clients(&self) -> impl Iterator<Item = ListedClient> {
        let keys = self.keys.iter().map(|key| {
            let mut client = ListedClient { policy: self.revisions.policy_of(key), ..key.clone().into() };
            client.keys.extend(self.revisions.before_rotation(key));
            client
        });
        keys.chain(self.revisions.holders().map(|(node, name, policy)| ListedClient {
            id: node.client_id(),
            name: name.to_owned(),
            policy: policy.clone(),
            keys: Vec::new(),
            holder: Some(node),
        }))
    }

    /// Returns the policy of a certificate's holder, if it has one.
    ///
    /// # Errors
    /// It was issued with one, and this list is too old to have it.
    pub fn policy_of(&self, peer: &PeerIdentity) -> Result<Option<&ClientPolicy>, UnknownPolicy> {
        match self.revisions.policy_of_holder(peer.node) {
            None if peer.is_issued_with_policy() => Err(UnknownPolicy),
            policy => Ok(policy),
        }
    }
}
