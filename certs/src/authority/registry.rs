//! The CA's persistent state.
//!
//! The registry only decides: it takes the time as an argument, and uses no disk, clock or key. The caller signs and
//! writes the result (see [`Draft`](super::transaction::Draft)). The state is one JSON file, so that a change, such as
//! consuming a token and recording its certificate, is atomic.

mod keys;
mod merge;
mod newer;
mod revocations;
mod rotation;
mod tokens;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, SystemTime},
};

use lineside_wire::{
    ApiKey, ClusterId, NodeId, RevokedApiKey, Role, SignedTrust, TrustSignature, time::unix_seconds,
};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

pub(super) use keys::ListedKeys;
pub(super) use merge::{Merged, RemoteAuthority, RemoteList};
pub(super) use revocations::Revoked;
pub(super) use tokens::{Certificate, NewToken, TokenRefusal, Used};

use super::IssuedRow;
use crate::{
    encoding::{base64, hex},
    trust::Revisions,
};

/// The maximum number of open tokens, which lets a whole cluster join at once.
pub(crate) const OPEN_TOKENS_MAX: usize = 256;
/// The maximum number of retained tokens that are used, revoked or expired. The oldest is evicted first, and then
/// counts as unknown.
const CLOSED_TOKENS_MAX: usize = 1024;
/// The maximum number of certificate records: forty per member of the largest cluster. Expired client certificates are
/// evicted first, then other expired ones, then the oldest. Revoking a node id does not depend on these records.
const ISSUED_MAX: usize = 10_000;
/// How many of a node's newest certificates are retained after they expire. A node may return with an older one than
/// the last issued, if a response was lost or its disk was full.
const EXPIRED_EACH_MAX: usize = 4;
/// How long expired entries are retained, in seconds, for operators to inspect and to allow for clock skew.
const DAY: u64 = 24 * 3600;
/// The age in seconds at which an unchanged trust list is re-signed, well before its CRLs go stale. The age is checked
/// whenever a certificate is issued.
const TRUST_AGE_MAX: u64 = 7 * DAY;
/// The version of the file format.
const LAYOUT: u32 = 1;

/// The CA's records of certificates, tokens, API keys and revocations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Registry {
    layout: u32,
    pub(super) cluster: ClusterId,
    /// The cluster's display name.
    pub(super) name: String,
    /// The CA generations, oldest first. The last one issues certificates, and any before it is being retired.
    pub(super) generations: Vec<Generation>,
    /// The current trust list.
    pub(super) trust: PublishedList,
    revoked_nodes: BTreeMap<NodeId, u64>,
    revoked_serials: BTreeMap<String, RevokedSerial>,
    tokens: Vec<tokens::Entry>,
    issued: VecDeque<IssuedRow>,
    /// The API keys, in order of creation. Omitted from the file while there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    keys: Vec<keys::Entry>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    revoked_keys: Vec<keys::RevokedEntry>,
    /// The revisions of clients. They are stored only in `trust`.
    #[serde(skip)]
    revisions: Revisions,
    /// How long after its expiry a certificate can be renewed, in seconds. This is a setting, so it is not stored.
    #[serde(skip)]
    renewable_for: u64,
}

/// A generation of the CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Generation {
    /// Counts from 1.
    pub(super) number: u32,
    /// The SHA-256 of the CA's SPKI.
    #[serde(with = "hex")]
    pub(super) fingerprint: [u8; 32],
    /// The number of the newest CRL, which equals that of the trust list it was signed for.
    pub(super) crl_number: u64,
    /// Whether this host has the private key. It lacks the key of a generation that another CA host created.
    pub(super) held: bool,
}

/// A signed trust list. It is stored because signing it again would produce different bytes under the same number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PublishedList {
    pub(super) number: u64,
    /// As in [`lineside_wire::TrustStamp`].
    pub(super) hash: u64,
    /// In seconds since 1970.
    pub(super) signed_at: u64,
    #[serde(with = "base64")]
    document: Vec<u8>,
    signatures: Vec<Signature>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Signature {
    generation: u32,
    #[serde(with = "base64")]
    signature: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RevokedSerial {
    /// The generation whose CRL lists the serial number. `None` for an unknown certificate, which every CRL lists.
    generation: Option<u32>,
    /// The time of revocation, in seconds since 1970.
    at: u64,
    /// An upper bound for the certificate's expiry time.
    ends: u64,
}

/// The next trust list, not signed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) number: u64,
    pub(super) signed_at: u64,
    pub(super) issuing: u32,
    /// Each generation, oldest first, with its revoked serial numbers and their revocation times.
    pub(super) authorities: Vec<(u32, Vec<(String, u64)>)>,
    pub(super) revoked_nodes: Vec<NodeId>,
    pub(super) keys: Vec<ApiKey>,
    pub(super) revoked_keys: Vec<RevokedApiKey>,
    pub(super) revisions: Revisions,
}

/// The trust list has reached its limit of revocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListFull;

impl PublishedList {
    pub(super) fn of(signed: &SignedTrust, number: u64, hash: u64, signed_at: u64) -> Self {
        let signatures = signed
            .signatures
            .iter()
            .map(|one| Signature { generation: one.generation, signature: one.signature.to_vec() });
        let document = signed.document.to_vec();
        Self { number, hash, signed_at, document, signatures: signatures.collect() }
    }

    pub(super) fn signed(&self) -> SignedTrust {
        let signatures = self.signatures.iter().map(|one| TrustSignature {
            generation: one.generation,
            signature: ByteBuf::from(one.signature.clone()),
        });
        SignedTrust { document: ByteBuf::from(self.document.clone()), signatures: signatures.collect() }
    }
}

impl Registry {
    /// Creates the registry of a new cluster, with its first generation. The caller must still sign a trust list.
    pub(super) fn new(cluster: ClusterId, name: &str, fingerprint: [u8; 32]) -> Self {
        Self {
            layout: LAYOUT,
            cluster,
            name: name.to_owned(),
            generations: vec![Generation { number: 1, fingerprint, crl_number: 0, held: true }],
            trust: PublishedList::default(),
            revoked_nodes: BTreeMap::new(),
            revoked_serials: BTreeMap::new(),
            tokens: Vec::new(),
            issued: VecDeque::new(),
            keys: Vec::new(),
            revoked_keys: Vec::new(),
            revisions: Revisions::default(),
            renewable_for: 0,
        }
    }

    /// Sets how long after their expiry certificates can be renewed, and so how long they and their revocations are
    /// retained.
    pub(super) fn renewable_for(self, time: Duration) -> Self {
        Self { renewable_for: time.as_secs(), ..self }
    }

    /// Parses and validates the output of [`Registry::to_json`].
    pub(super) fn from_json(text: &str) -> Result<Self, String> {
        let mut registry: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;
        // A damaged list is reported where it is verified.
        registry.revisions = Revisions::read(&registry.trust.document).unwrap_or_default();
        if registry.layout != LAYOUT {
            return Err(format!("its layout {} is not supported", registry.layout));
        }
        let in_order = registry.generations.is_sorted_by(|older, newer| older.number < newer.number);
        match (registry.generations.len(), in_order, registry.trust.number) {
            (1..=lineside_wire::AUTHORITIES_MAX, true, 1..) => Ok(registry),
            _ => Err("its generations or its trust list are invalid".to_owned()),
        }
    }

    pub(super) fn to_json(&self) -> String {
        let text = serde_json::to_string(self).expect("a registry holds text, numbers and lists only");
        text + "\n"
    }

    /// The generation that signs new certificates.
    pub(super) fn issuing(&self) -> &Generation {
        self.generations.last().expect("a registry has a generation: `from_json` has checked it")
    }

    /// The generation with this number, while it is trusted.
    pub(super) fn generation(&self, number: u32) -> Option<&Generation> {
        self.generations.iter().find(|generation| generation.number == number)
    }

    /// Records a certificate that is about to be issued.
    pub(super) fn record(&mut self, row: IssuedRow, now: SystemTime) {
        if self.issued.len() >= ISSUED_MAX {
            self.prune_expired(now);
        }
        let now = seconds(now);
        while self.issued.len() >= ISSUED_MAX {
            let is_expired = |row: &IssuedRow| row.not_after.saturating_add(DAY) <= now;
            let of_client = self.issued.iter().position(|row| is_expired(row) && row.role == Role::Client);
            let victim = of_client.or_else(|| self.issued.iter().position(is_expired)).unwrap_or(0);
            self.issued.remove(victim);
        }
        self.issued.push_back(row);
    }

    /// The recorded certificates, newest first.
    pub(super) fn issued(&self) -> Vec<IssuedRow> {
        self.issued.iter().rev().cloned().collect()
    }

    /// Removes entries that expired at least a day ago and can no longer be renewed. Revoked nodes stay revoked.
    pub(super) fn prune_expired(&mut self, now: SystemTime) {
        let now = seconds(now);
        self.prune_issued(now);
        let retention = self.retention();
        // A node id stays revoked, which makes the serial numbers of its expired certificates redundant.
        let by_node = self.issued.iter().filter(|row| self.revoked_nodes.contains_key(&row.node));
        let by_node: BTreeSet<&str> = by_node.map(|row| row.serial.as_str()).collect();
        self.revoked_serials.retain(|serial, revoked| {
            let time = if by_node.contains(serial.as_str()) { DAY } else { retention };
            now < revoked.ends.saturating_add(time)
        });
        self.prune_tokens(now);
        self.prune_revoked_keys(now);
    }

    /// How long a revocation is retained after its certificate expires, in seconds.
    fn retention(&self) -> u64 {
        self.renewable_for.max(DAY)
    }

    /// Removes expired certificates, except those that renewal decisions need: each node's newest, and revoked ones.
    fn prune_issued(&mut self, now: u64) {
        let renewable_for = self.renewable_for;
        let mut of_node: BTreeMap<NodeId, usize> = BTreeMap::new();
        let stays = |row: &IssuedRow| {
            let newer = of_node.entry(row.node).or_default();
            *newer += 1;
            let is_renewable = row.role != Role::Admin && now < row.not_after.saturating_add(renewable_for);
            now < row.not_after.saturating_add(DAY)
                || is_renewable && (row.revoked.is_some() || *newer <= EXPIRED_EACH_MAX)
        };
        let newest_first: Vec<bool> = self.issued.iter().rev().map(stays).collect();
        let mut stay = newest_first.into_iter().rev();
        self.issued.retain(|_| stay.next().unwrap_or(true));
    }

    /// Returns whether the trust list needs re-signing, because it is old or was signed while the clock was ahead.
    pub(super) fn is_trust_old(&self, now: SystemTime) -> bool {
        let signed_at = self.trust.signed_at;
        let now = seconds(now);
        signed_at.saturating_add(TRUST_AGE_MAX) <= now || now.saturating_add(DAY) < signed_at
    }

    /// Plans the next trust list, with a number greater than both the current one and `above`.
    pub(super) fn plan(&self, above: u64, now: SystemTime) -> Plan {
        let keys = self.listed_keys(seconds(now));
        Plan {
            number: self.trust.number.max(above) + 1,
            signed_at: seconds(now),
            issuing: self.issuing().number,
            authorities: self
                .generations
                .iter()
                .map(|generation| (generation.number, self.serials_of(generation.number)))
                .collect(),
            revoked_nodes: self.revoked_nodes.keys().copied().collect(),
            keys: keys.live.into_values().collect(),
            revoked_keys: keys.revoked.into_values().collect(),
            revisions: keys.revisions,
        }
    }

    /// Makes a signed list the current one.
    ///
    /// # Panics
    /// The list's number is not greater than the current one. Numbers are never reused.
    pub(super) fn publish(&mut self, published: PublishedList) {
        assert!(self.trust.number < published.number, "trust lists are numbered upwards");
        for generation in self.generations.iter_mut().filter(|generation| generation.held) {
            generation.crl_number = published.number;
        }
        self.trust = published;
    }
}

/// Converts to whole seconds since 1970.
pub(super) fn seconds(at: SystemTime) -> u64 {
    unix_seconds(at)
}

#[cfg(test)]
mod tests;
