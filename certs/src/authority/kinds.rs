//! The parameter and result types of CA operations.

use std::{sync::Arc, time::Duration};

pub use lineside_wire::API_KEY_PUSH;
use lineside_wire::{ClientPolicy, KeyLimit, NAMED_METHODS, NodeId, Role, SignedTrust, method};
use rand::RngExt as _;
use zeroize::Zeroizing;

use crate::peer::LOCAL_ADMIN_RANDOM_BYTES;
use crate::{ApiKeyId, TokenId};

/// The subject of a certificate.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The holder's role.
    pub role: Role,
    /// The holder's id. A new machine gets a random one, and a known machine keeps its own.
    pub node: NodeId,
    /// The holder's display name.
    pub name: String,
}

impl Subject {
    /// Creates a subject with a random node id.
    #[must_use]
    pub fn new(role: Role, name: impl Into<String>) -> Self {
        Self { role, node: NodeId::from_bytes(rand::rng().random()), name: name.into() }
    }

    /// Creates a client that has a policy from the start. Both halves of its id are equal, so a member whose trust list
    /// lacks the policy can tell it from a client without one.
    #[must_use]
    pub fn with_policy(name: impl Into<String>) -> Self {
        let half = u128::from(rand::random::<u64>());
        Self {
            role: Role::Client,
            node: NodeId::from_bytes((half << 64 | half).to_be_bytes()),
            name: name.into(),
        }
    }

    /// Creates the admin for a command that has opened the CA in the data directory of `member`. Only the CA chooses
    /// ids, so the id proves where the command runs: see [`PeerIdentity::is_of_member`](crate::PeerIdentity::is_of_member).
    #[must_use]
    pub fn local_admin(member: NodeId, name: impl Into<String>) -> Self {
        let mut node = *member.as_bytes();
        node[..LOCAL_ADMIN_RANDOM_BYTES].copy_from_slice(&rand::random::<[u8; LOCAL_ADMIN_RANDOM_BYTES]>());
        Self { role: Role::Admin, node: NodeId::from_bytes(node), name: name.into() }
    }
}

/// An issued certificate with its private key and the CA certificates.
pub struct Issued {
    /// The certificate, PEM.
    pub certificate: String,
    /// The private key, PEM. It is zeroised on drop.
    pub key: Zeroizing<String>,
    /// The CA certificates, PEM.
    pub authority: String,
    /// The cluster's trust list.
    pub trust: Option<SignedTrust>,
}

/// The options of a new join token.
#[derive(Clone, Debug)]
pub struct TokenOrder {
    /// The role that the token grants: node, gateway or client.
    pub role: Role,
    /// The joiner's name, or `None` to let the joiner choose.
    pub name: Option<String>,
    /// How long the token is valid, at most [`TOKEN_LIFETIME_MAX`].
    pub lifetime: Duration,
    /// The policy of the client that joins. Without one it has all the rights of its role.
    pub policy: Option<ClientPolicy>,
}

/// The default lifetime of a token.
pub const TOKEN_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// The maximum lifetime of a token.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The state of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenState {
    /// The token can be used.
    Open,
    /// The token was used.
    Used,
    /// The token expired unused.
    Expired,
    /// The token was revoked.
    Revoked,
}

/// The CA's record of a token, without the secret.
#[derive(Clone, Debug, serde::Serialize)]
pub struct TokenRow {
    /// The token's public id.
    #[serde(serialize_with = "serialize_text")]
    pub id: TokenId,
    /// The role that the token grants.
    pub role: Role,
    /// The joiner's name, if it is fixed.
    pub name: Option<String>,
    /// The expiry time, in seconds since 1970.
    pub expires: u64,
    /// The token's state.
    pub state: TokenState,
    /// The node that joined with the token.
    pub used_by: Option<NodeId>,
}

fn serialize_text<T: std::fmt::Display, S: serde::Serializer>(
    id: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(id)
}

/// The options of a new API key.
#[derive(Clone, Debug)]
pub struct ApiKeyOrder {
    /// The display name, which no live key may have.
    pub name: String,
    /// Its rights and limits. The methods are entries of [`API_KEY_METHODS`], or patterns that match at least one.
    pub policy: ClientPolicy,
    /// How long the key is valid, at most [`API_KEY_LIFETIME_MAX`]. With `None`, it is valid until revoked.
    pub lifetime: Option<Duration>,
}

/// The options of an API key's rotation.
#[derive(Clone, Copy, Debug)]
pub struct KeyRotation {
    /// How long the present secret stays valid.
    pub grace: Duration,
    /// The new lifetime, as in [`ApiKeyOrder`]. `None` keeps the key's expiry.
    pub lifetime: Option<Option<Duration>>,
}

/// The methods that an API key can be granted.
///
/// A gateway authorises some as a group, so that each implies the others: `models.list` and `models.get`, the three
/// cluster methods, and cordoning and uncordoning a machine.
pub const API_KEY_METHODS: [&str; PATTERN_METHODS.len() + NAMED_METHODS.len()] = {
    let mut all = [""; _];
    let (by_pattern, by_name) = all.split_at_mut(PATTERN_METHODS.len());
    by_pattern.copy_from_slice(&PATTERN_METHODS);
    by_name.copy_from_slice(&NAMED_METHODS);
    all
};

/// The methods that a `*` can match.
const PATTERN_METHODS: [&str; 10] = [
    method::INFER,
    method::MODELS_LIST,
    method::MODELS_GET,
    method::MODELS_STATISTICS,
    method::MODELS_LOAD,
    method::MODELS_UNLOAD,
    method::CLUSTER_MEMBERS,
    method::CLUSTER_STATUS,
    method::CLUSTER_WATCH,
    API_KEY_LOGGING,
];

/// The entry of [`API_KEY_METHODS`] for viewing and changing what a gateway logs. It is not a method between members.
pub const API_KEY_LOGGING: &str = "logging";

/// The default lifetime of an API key. It is long because keys are embedded in programs and not renewed automatically.
pub const API_KEY_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
/// The maximum lifetime of an API key that expires, which equals the lifetime of a CA.
pub const API_KEY_LIFETIME_MAX: Duration = Duration::from_secs(3650 * 24 * 3600);

/// The state of an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ApiKeyState {
    /// The key can be used.
    Live,
    /// The key has expired.
    Expired,
    /// The key was revoked.
    Revoked,
}

/// The CA's record of an API key, without the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiKeyRow {
    /// The key's public id.
    pub id: ApiKeyId,
    /// The display name.
    pub name: String,
    /// Its rights and limits.
    pub policy: ClientPolicy,
    /// The creation time in seconds since 1970, or `None` if another CA host created the key.
    pub created: Option<u64>,
    /// The expiry time in seconds since 1970, or `None` if the key never expires.
    pub expires: Option<u64>,
    /// When the secret before the last rotation expires, while that is still valid.
    pub previous_expires: Option<u64>,
    /// The key's state.
    pub state: ApiKeyState,
}

impl ApiKeyRow {
    /// Returns the key as JSON output shows it.
    #[must_use]
    pub fn describe(&self) -> serde_json::Value {
        let Self { id, name, policy, created, expires, previous_expires, state } = self;
        let (rate, burst) = KeyLimit::to_whole(policy.limit);
        let mut key = serde_json::json!({
            "id": id.to_string(), "name": name, "created": created, "expires": expires,
            "previous_expires": previous_expires, "state": state, "rate": rate, "burst": burst,
        });
        if let (Some(key), serde_json::Value::Object(policy)) =
            (key.as_object_mut(), serde_json::json!(policy.describe()))
        {
            key.extend(policy);
        }
        if *state != ApiKeyState::Live {
            key["limit"] = serde_json::Value::Null;
        }
        key
    }
}

/// The CA's record of an issued certificate, which is retained for a limited time after expiry.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct IssuedRow {
    /// The serial number, in lower-case hexadecimal.
    pub serial: String,
    /// The holder's node id.
    pub node: NodeId,
    /// The holder's role.
    pub role: Role,
    /// The holder's name.
    pub name: String,
    /// The CA generation that signed the certificate.
    pub generation: u32,
    /// The time of issue, in seconds since 1970.
    pub issued: u64,
    /// The expiry time, in seconds since 1970.
    pub not_after: u64,
    /// The time of revocation, in seconds since 1970.
    pub revoked: Option<u64>,
}

/// What to revoke.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Revoke {
    /// Every certificate of a node, and the node id itself.
    Node(NodeId),
    /// One certificate, by its hexadecimal serial number.
    ///
    /// The node's other existing certificates stay valid until they expire, but are not renewed, since they may have
    /// been obtained with the revoked one.
    Serial(String),
}

/// The progress of a CA rotation.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Rotation {
    /// The generation that signs new certificates.
    pub issuing: u32,
    /// The generation that is being retired, or `None` if no rotation is in progress.
    pub retiring: Option<u32>,
    /// The nodes, gateways and clients whose newest unexpired, unrevoked certificate is from the retiring generation.
    pub waiting: Vec<IssuedRow>,
}

/// Certificate lifetimes. A member renews in the first half of its lifetime, so it tolerates a CA outage of the other
/// half.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetimes {
    /// The lifetime of node and gateway certificates.
    pub member: Duration,
    /// The lifetime of client certificates.
    pub client: Duration,
    /// The lifetime of admin certificates.
    pub admin: Duration,
    /// How long after its expiry a certificate can still be renewed. Zero disables this. The CA retains its records of
    /// certificates and revocations for the same time.
    pub renew_expired_within: Duration,
}

impl Default for Lifetimes {
    fn default() -> Self {
        let days = |days: u64| Duration::from_secs(days * 24 * 3600);
        Self { member: days(14), client: days(30), admin: days(1), renew_expired_within: days(365) }
    }
}

impl Lifetimes {
    pub(crate) const fn of(&self, role: Role) -> Duration {
        match role {
            Role::Node | Role::Gateway => self.member,
            Role::Client => self.client,
            Role::Admin => self.admin,
        }
    }

    /// The longest lifetime of any role, after which every existing certificate has expired.
    pub(crate) fn longest(&self) -> Duration {
        self.member.max(self.client).max(self.admin)
    }
}

/// The certificates that a CA host presents to joiners, indexed by the SHA-256 of their CA's SPKI.
///
/// There is one for each generation whose key the host has, followed by that generation's CA certificate.
#[derive(Clone, Debug, Default)]
pub struct JoinCertificates(pub(crate) Vec<([u8; 32], Arc<rustls::sign::CertifiedKey>)>);
