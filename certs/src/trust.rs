//! Verified trust lists: the CAs that this process trusts, and their revocations.
//!
//! A list comes from the local disk ([`Trust::own`]) or from a peer ([`Trust::succeed`]). A peer's list must be signed
//! by a CA that is already trusted, and nothing in it may be older than the current list. So a peer can only relay what
//! the CA signed, and replaying an old list has no effect.

mod clients;
mod crl;
mod revisions;

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::signature;
use lineside_wire::{
    API_KEY_PATTERN_BYTES_MAX, API_KEY_PATTERNS_MAX, API_KEYS_MAX, API_KEYS_REVOKED_MAX, AUTHORITIES_MAX,
    ApiKey, ClusterId, ContentHash, ModelName, NodeId, REVOKED_MAX, RevokedApiKey, SignedTrust, TrustList,
    TrustStamp, TrustedAuthority,
};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use serde::Deserialize as _;

pub use self::clients::{ListedClient, UnknownPolicy};
pub(crate) use self::revisions::Revisions;
use crate::{
    PeerIdentity, Refusal,
    chain::is_trusted_client,
    names::{generation_of, parse_cluster_uri},
    pem,
    x509::{ParsedCertificate, sha256},
};

/// The maximum size of a trust list's document, in bytes. Two CAs with the maximum number of revocations take half of
/// it, and the maximum number of API keys most of the rest.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// The maximum nesting depth of a trust list's document. A valid one has six levels.
const DEPTH_MAX: usize = 8;

/// A verified trust list. It is immutable, and is replaced as a whole by a newer one.
#[derive(Clone, Debug)]
pub struct Trust {
    pub(crate) cluster: ClusterId,
    pub(crate) stamp: TrustStamp,
    pub(crate) issuing: u32,
    pub(crate) roots: Vec<Root>,
    pub(crate) revoked_nodes: BTreeSet<NodeId>,
    /// The API keys that are not revoked.
    pub(crate) keys: Vec<ApiKey>,
    pub(crate) revoked_keys: BTreeMap<[u8; 8], RevokedApiKey>,
    /// The newest known revisions of the clients. They are applied to `keys`.
    pub(crate) revisions: Revisions,
    pub(crate) signed: Option<SignedTrust>,
}

/// A trusted CA and its revocations.
#[derive(Clone, Debug)]
pub(crate) struct Root {
    pub(crate) generation: u32,
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) crl: Option<CertificateRevocationListDer<'static>>,
    pub(crate) crl_number: u64,
    /// The revoked serial numbers, in lower-case hexadecimal as in [`PeerIdentity::serial`].
    pub(crate) revoked: BTreeSet<String>,
    public_key: Vec<u8>,
}

/// The result of checking a peer against a trust list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrustDecision {
    /// The peer is trusted.
    Trusted,
    /// The peer's certificate or node id was revoked.
    Revoked,
    /// The peer's certificate is from a retired or foreign CA.
    UnknownAuthority,
}

impl TrustDecision {
    /// Returns the reason to report to a rejected peer, or `None` if the peer is trusted.
    #[must_use]
    pub const fn refusal(self) -> Option<Refusal> {
        match self {
            Self::Trusted => None,
            Self::Revoked => Some(Refusal::Revoked),
            Self::UnknownAuthority => Some(Refusal::RetiredAuthority),
        }
    }
}

/// The reason why a trust list is rejected. The current list stays in effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrustError {
    /// The list is malformed or has invalid contents.
    #[error("the trust list is damaged ({0}): have it sent again, or restore the file")]
    Damaged(String),
    /// The list belongs to another cluster.
    #[error("the trust list is for the cluster {found}, but this machine belongs to {own}")]
    OtherCluster {
        /// The list's cluster.
        found: ClusterId,
        /// The local cluster.
        own: ClusterId,
    },
    /// The list is older than the current one.
    #[error("trust list version {number} is older than the current version {known}")]
    Older {
        /// The rejected list's number.
        number: u64,
        /// The current list's number.
        known: u64,
    },
    /// The list has the same number as the current one. If the contents differ, two CA hosts made concurrent changes,
    /// which they will merge and publish under a higher number.
    #[error("trust list version {0} is already in effect")]
    SameNumber(u64),
    /// No trusted CA has signed the list.
    #[error(
        "no CA that this machine trusts has signed the trust list: it was changed in transit, or this \
         machine missed a whole CA rotation and has to join again"
    )]
    NotSigned,
    /// The list is newer, but contains an older certificate revocation list (CRL), which would undo a revocation.
    #[error(
        "the trust list has the revocation list {number} of the CA g{generation}, older than the current {known}: \
         revocations cannot be undone"
    )]
    OlderCrl {
        /// The CA generation that issued the CRL.
        generation: u32,
        /// The rejected CRL's number.
        number: u64,
        /// The current CRL's number.
        known: u64,
    },
    /// The list has a different key for a known CA generation.
    #[error(
        "the trust list has a conflicting key for the CA g{0}: did two CA hosts each start a \
         rotation?"
    )]
    OtherAuthority(u32),
}

impl Trust {
    /// Trusts the given CAs, with no revocations and the number 0. An identity without a trust list uses this.
    ///
    /// # Errors
    /// A certificate is not a cluster's CA certificate, or the CAs belong to different clusters.
    pub fn bare(authorities: Vec<CertificateDer<'static>>) -> Result<Self, TrustError> {
        check_count(authorities.len())?;
        let mut cluster = None;
        let mut roots = Vec::new();
        for certificate in authorities {
            let (of, root) = Root::bare(certificate)?;
            match *cluster.get_or_insert(of) {
                own if own == of => roots.push(root),
                own => return Err(TrustError::OtherCluster { found: of, own }),
            }
        }
        roots.sort_by_key(|root| root.generation);
        check_order(&roots)?;
        let cluster = cluster.expect("there is at least one authority");
        let issuing = roots.last().map_or(0, |root| root.generation);
        let stamp = TrustStamp::default();
        let revoked_nodes = BTreeSet::new();
        let keys = Vec::new();
        let revoked_keys = BTreeMap::new();
        Ok(Self {
            cluster,
            stamp,
            issuing,
            roots,
            revoked_nodes,
            keys,
            revoked_keys,
            revisions: Revisions::default(),
            signed: None,
        })
    }

    /// Parses a list from a trusted source, such as the local disk or an enrolment.
    ///
    /// # Errors
    /// The list is damaged, or none of the CAs in it has signed it.
    pub fn own(signed: &SignedTrust) -> Result<Self, TrustError> {
        let list = decode(signed)?;
        let trust = Self::read(list, signed)?;
        if trust.has_signed(signed) { Ok(trust) } else { Err(TrustError::NotSigned) }
    }

    /// Verifies a list from a peer as the successor of this one.
    ///
    /// The new list must be for the same cluster, have a higher number, be signed by a currently trusted CA, and
    /// contain no CRL older than the current one. Revoked nodes stay revoked.
    ///
    /// # Errors
    /// A condition is not met. A list with the current number is a [`TrustError`] too.
    pub fn succeed(&self, signed: &SignedTrust) -> Result<Self, TrustError> {
        let list = decode(signed)?;
        if list.cluster != self.cluster {
            return Err(TrustError::OtherCluster { found: list.cluster, own: self.cluster });
        }
        match list.number.cmp(&self.stamp.number) {
            std::cmp::Ordering::Less => {
                return Err(TrustError::Older { number: list.number, known: self.stamp.number });
            }
            std::cmp::Ordering::Equal => return Err(TrustError::SameNumber(list.number)),
            std::cmp::Ordering::Greater => {}
        }
        // Verify the signature first, so that the certificates in an untrusted list are never parsed.
        if !self.has_signed(signed) {
            return Err(TrustError::NotSigned);
        }
        let mut next = Self::read(list, signed)?;
        for known in &self.roots {
            let Some(root) = next.root(known.generation) else { continue };
            if root.public_key != known.public_key {
                return Err(TrustError::OtherAuthority(known.generation));
            }
            if root.crl_number < known.crl_number {
                let generation = root.generation;
                let number = root.crl_number;
                return Err(TrustError::OlderCrl { generation, number, known: known.crl_number });
            }
        }
        // Node revocations are permanent. A list that lacks one comes from a stale copy of the CA.
        next.revoked_nodes.extend(&self.revoked_nodes);
        // API key revocations carry over too.
        next.revoked_keys.extend(self.revoked_keys.iter().map(|(id, revoked)| (*id, *revoked)));
        while next.revoked_keys.len() > API_KEYS_REVOKED_MAX {
            let oldest = next.revoked_keys.iter().min_by_key(|(_, revoked)| **revoked).map(|(id, _)| *id);
            oldest.and_then(|id| next.revoked_keys.remove(&id));
        }
        // So do the revisions of clients, which a stale copy of the CA would set back.
        next.revisions.merge(&self.revisions);
        next.update_clients();
        Ok(next)
    }

    /// Drops the clients that are revoked, and applies the revisions to the others.
    fn update_clients(&mut self) {
        let Self { keys, revoked_keys, revoked_nodes, revisions, .. } = self;
        keys.retain(|key| !revoked_keys.contains_key(&*key.id));
        let ids: BTreeSet<_> = keys.iter().map(|key| *key.id).collect();
        revisions.retain(|id| ids.contains(id), |node| revoked_nodes.contains(node));
        keys.iter_mut().for_each(|key| revisions.apply(key));
    }

    /// The list's number and hash, which members announce to each other.
    #[must_use]
    pub const fn stamp(&self) -> TrustStamp {
        self.stamp
    }

    /// The cluster id.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The CA generation that signs new certificates.
    #[must_use]
    pub const fn issuing(&self) -> u32 {
        self.issuing
    }

    /// Returns whether a CA of this cluster signed the model with this name and content hash. `signature` is the text
    /// of the signature file.
    #[must_use]
    pub fn has_signed_model(&self, name: &ModelName, contents: ContentHash, signature: &[u8]) -> bool {
        let signature = std::str::from_utf8(signature).ok().and_then(|text| hex::decode(text.trim()).ok());
        let bytes = signed_model(self.cluster(), name, contents);
        signature.is_some_and(|signature| self.roots.iter().any(|root| root.has_signed(&bytes, &signature)))
    }

    /// The API keys that are not revoked.
    #[must_use]
    pub fn keys(&self) -> &[ApiKey] {
        &self.keys
    }

    /// Returns whether the signed list lacks a revocation, or the update of a client, from an earlier list.
    ///
    /// Such a list comes from a stale copy of the CA that made changes in isolation, and should be sent the missing
    /// revocations.
    #[must_use]
    pub fn lacks_revocations(&self) -> bool {
        let Some(signed) = &self.signed else { return false };
        let Ok(list) = decode(signed) else { return false };
        if !Revisions::read(&signed.document).unwrap_or_default().covers(&self.revisions) {
            return true;
        }
        let nodes: BTreeSet<_> = list.revoked_nodes.into_iter().collect();
        let keys: BTreeSet<_> = list.revoked_keys.iter().map(|key| *key.id).collect();
        let is_reinstated = |id: &[u8; 8]| self.revoked_keys.contains_key(id) && !keys.contains(id);
        !self.revoked_nodes.is_subset(&nodes) || list.keys.iter().any(|key| is_reinstated(&key.id))
    }

    /// Returns whether this list lacks a revocation of its predecessor `previous`. That happens if another CA host
    /// signed `previous` during a partition, or if a revoked certificate has long expired.
    #[must_use]
    pub fn lacks_revocations_of(&self, previous: &Self) -> bool {
        let lacks_serials =
            |old: &Root| self.root(old.generation).is_some_and(|new| !old.revoked.is_subset(&new.revoked));
        self.lacks_revocations() || previous.roots.iter().any(lacks_serials)
    }

    /// How many certificates are revoked by their serial number.
    #[must_use]
    pub fn revoked_certificates(&self) -> usize {
        self.roots.iter().map(|root| root.revoked.len()).sum()
    }

    /// The signed list to forward to peers, or `None` for [`Trust::bare`].
    #[must_use]
    pub const fn signed(&self) -> Option<&SignedTrust> {
        self.signed.as_ref()
    }

    /// Checks a connected peer and the chain that it presented, leaf first, against this list.
    ///
    /// The chain is verified again, since the handshake may have used an earlier list. The issuer's name is not enough:
    /// an attacker with a stolen CA key could name an intermediate after the next generation, and stay connected after
    /// the stolen CA is retired.
    #[must_use]
    pub fn judge_shown(&self, peer: &PeerIdentity, chain: &[CertificateDer<'_>]) -> TrustDecision {
        match self.judge(peer) {
            TrustDecision::Trusted if !is_trusted_client(self, chain) => TrustDecision::UnknownAuthority,
            verdict => verdict,
        }
    }

    /// Checks the fields of a peer's certificate against this list, without verifying its signature.
    ///
    /// A generation above the newest known one is accepted: during a rotation that has not reached this process yet, a
    /// known CA cross-signs the new generation.
    #[must_use]
    pub fn judge(&self, peer: &PeerIdentity) -> TrustDecision {
        let newest = self.roots.last().map_or(0, |root| root.generation);
        match self.root(peer.generation) {
            _ if peer.cluster != self.cluster => TrustDecision::UnknownAuthority,
            _ if self.revoked_nodes.contains(&peer.node) => TrustDecision::Revoked,
            Some(root) if root.revoked.contains(&peer.serial) => TrustDecision::Revoked,
            Some(_) => TrustDecision::Trusted,
            None if newest < peer.generation => TrustDecision::Trusted,
            None => TrustDecision::UnknownAuthority,
        }
    }

    /// The CA certificates in PEM, oldest first, as in `ca.pem`.
    #[must_use]
    pub fn authorities_pem(&self) -> String {
        pem::certificates(self.roots.iter().map(|root| &root.certificate))
    }

    /// Returns whether a node id is revoked.
    #[must_use]
    pub fn has_revoked(&self, node: NodeId) -> bool {
        self.revoked_nodes.contains(&node)
    }

    /// The fingerprint of the issuing CA, as in tokens: the SHA-256 of its SPKI.
    #[must_use]
    pub fn issuing_authority(&self) -> [u8; 32] {
        let newest = self.root(self.issuing).or(self.roots.last());
        let parsed = newest.and_then(|root| ParsedCertificate::of(&root.certificate).ok());
        parsed.map_or([0; 32], |parsed| parsed.spki_sha256)
    }

    /// When the issuing CA's certificate expires, in seconds since 1970.
    #[must_use]
    pub fn issuing_authority_expires(&self) -> Option<u64> {
        Some(ParsedCertificate::of(&self.root(self.issuing)?.certificate).ok()?.not_after)
    }

    /// Returns whether the CA with this fingerprint, as in tokens, is trusted.
    #[must_use]
    pub fn has_authority(&self, spki_sha256: &[u8; 32]) -> bool {
        let parsed = self.roots.iter().filter_map(|root| ParsedCertificate::of(&root.certificate).ok());
        parsed.map(|parsed| parsed.spki_sha256).any(|hash| hash == *spki_sha256)
    }

    /// Returns whether the CA with this fingerprint is in the list and has signed it. Being listed proves nothing,
    /// since a forged list can include any CA.
    pub(crate) fn is_signed_by(&self, spki_sha256: &[u8; 32]) -> bool {
        let Some(signed) = &self.signed else { return false };
        let has_fingerprint = |root: &&Root| {
            ParsedCertificate::of(&root.certificate).is_ok_and(|parsed| parsed.spki_sha256 == *spki_sha256)
        };
        let Some(root) = self.roots.iter().find(has_fingerprint) else { return false };
        let bytes = signed_bytes(&signed.document);
        signed.signatures.iter().any(|entry| root.has_signed(&bytes, &entry.signature))
    }

    /// Verifies a signature with the issuing CA's key.
    pub(crate) fn has_issuer_signed(&self, bytes: &[u8], signature: &[u8]) -> bool {
        self.root(self.issuing).is_some_and(|root| root.has_signed(bytes, signature))
    }

    fn root(&self, generation: u32) -> Option<&Root> {
        self.roots.iter().find(|root| root.generation == generation)
    }

    /// Returns whether one of this list's CAs has signed the list `signed`.
    fn has_signed(&self, signed: &SignedTrust) -> bool {
        let bytes = signed_bytes(&signed.document);
        signed.signatures.iter().any(|signature| {
            self.root(signature.generation).is_some_and(|root| root.has_signed(&bytes, &signature.signature))
        })
    }

    /// Validates the contents of a list. The caller verifies its signature.
    fn read(list: TrustList, signed: &SignedTrust) -> Result<Self, TrustError> {
        check_count(list.authorities.len())?;
        check_keys(&list)?;
        let cluster = list.cluster;
        let roots =
            list.authorities.into_iter().map(|ca| Root::read(ca, cluster)).collect::<Result<Vec<_>, _>>()?;
        check_order(&roots)?;
        if list.number == 0 {
            return Err(TrustError::Damaged("its version is 0".to_owned()));
        }
        if !roots.iter().any(|root| root.generation == list.issuing) {
            let text = format!("the signing CA g{} is not in it", list.issuing);
            return Err(TrustError::Damaged(text));
        }
        if list.revoked_nodes.len() > REVOKED_MAX {
            return Err(TrustError::Damaged(format!("it revokes more than {REVOKED_MAX} nodes")));
        }
        let stamp = TrustStamp { number: list.number, hash: hash(&signed.document) };
        let issuing = list.issuing;
        let revoked_nodes = list.revoked_nodes.into_iter().collect();
        let revoked_keys: BTreeMap<_, _> = list.revoked_keys.iter().map(|key| (*key.id, *key)).collect();
        let keys = list.keys.into_iter().filter(|key| !crate::migrate::is_placeholder_key(key)).collect();
        let (revisions, signed) = (Revisions::read(&signed.document)?, Some(signed.clone()));
        let mut trust =
            Self { cluster, stamp, issuing, roots, revoked_nodes, keys, revoked_keys, revisions, signed };
        trust.update_clients();
        Ok(trust)
    }
}

impl Root {
    /// Parses a CA certificate without a CRL.
    fn bare(certificate: CertificateDer<'static>) -> Result<(ClusterId, Self), TrustError> {
        let damaged = |text: &str| TrustError::Damaged(text.to_owned());
        let parsed =
            ParsedCertificate::of(&certificate).map_err(|error| TrustError::Damaged(error.to_string()))?;
        let cluster = parsed.only_uri().ok().and_then(parse_cluster_uri).filter(|_| parsed.is_authority);
        let cluster =
            cluster.ok_or_else(|| damaged("a certificate in it is not a cluster's CA certificate"))?;
        if !parsed.is_self_issued {
            return Err(damaged("the certificate of a CA in it was signed by another one"));
        }
        let generation = generation_of(&parsed.subject)
            .ok_or_else(|| damaged("a CA in it has no generation in its name"))?;
        let public_key = parsed.public_key;
        let crl = None;
        let crl_number = 0;
        let revoked = BTreeSet::new();
        Ok((cluster, Self { generation, certificate, crl, crl_number, revoked, public_key }))
    }

    /// Validates a CA's entry in a trust list, including its CRL.
    fn read(entry: TrustedAuthority, cluster: ClusterId) -> Result<Self, TrustError> {
        let (found, root) = Self::bare(entry.certificate.into_vec().into())?;
        if found != cluster {
            return Err(TrustError::OtherCluster { found, own: cluster });
        }
        if root.generation != entry.generation {
            let text = format!("g{} is called g{} in its certificate", entry.generation, root.generation);
            return Err(TrustError::Damaged(text));
        }
        let der = entry.crl.into_vec();
        let crl = crl::read(&der, &root.certificate).map_err(|reason| {
            TrustError::Damaged(format!("the revocation list of g{}: {reason}", root.generation))
        })?;
        if !root.has_signed(&crl.signed, &crl.signature) {
            let text = format!("the revocation list of g{} is not signed by it", root.generation);
            return Err(TrustError::Damaged(text));
        }
        Ok(Self { crl: Some(der.into()), crl_number: crl.number, revoked: crl.serials, ..root })
    }

    /// Verifies a signature with this CA's key.
    fn has_signed(&self, bytes: &[u8], signature: &[u8]) -> bool {
        let key = signature::UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_ASN1, &self.public_key);
        key.verify(bytes, signature).is_ok()
    }
}

fn check_keys(list: &TrustList) -> Result<(), TrustError> {
    let patterns = |key: &ApiKey| key.models.len().max(key.methods.entries().count());
    let most = list.keys.iter().map(patterns).max().unwrap_or_default();
    let each =
        list.keys.iter().flat_map(|key| key.models.iter().map(String::as_str).chain(key.methods.entries()));
    let longest = each.map(str::len).max().unwrap_or_default();
    for (what, count, max) in [
        ("API keys", list.keys.len(), API_KEYS_MAX),
        ("revoked API keys", list.revoked_keys.len(), API_KEYS_REVOKED_MAX),
        ("patterns of an API key", most, API_KEY_PATTERNS_MAX),
        ("bytes in a pattern of an API key", longest, API_KEY_PATTERN_BYTES_MAX),
    ] {
        if max < count {
            return Err(TrustError::Damaged(format!("it has {count} {what}, but the limit is {max}")));
        }
    }
    Ok(())
}

fn check_count(authorities: usize) -> Result<(), TrustError> {
    match authorities {
        1..=AUTHORITIES_MAX => Ok(()),
        other => {
            Err(TrustError::Damaged(format!("it has {other} CAs, but must have 1 to {AUTHORITIES_MAX}")))
        }
    }
}

fn check_order(roots: &[Root]) -> Result<(), TrustError> {
    if roots.is_sorted_by(|older, newer| older.generation < newer.generation) {
        Ok(())
    } else {
        Err(TrustError::Damaged("its CAs are not ordered by age".to_owned()))
    }
}

/// Decodes a list's document. Rejects trailing bytes.
pub(crate) fn decode(signed: &SignedTrust) -> Result<TrustList, TrustError> {
    if signed.document.len() > DOCUMENT_BYTES_MAX {
        return Err(TrustError::Damaged(format!("it is longer than {DOCUMENT_BYTES_MAX} bytes")));
    }
    if signed.signatures.len() > AUTHORITIES_MAX {
        return Err(TrustError::Damaged(format!("it has more than {AUTHORITIES_MAX} signatures")));
    }
    let mut rest = &signed.document[..];
    let mut decoder = rmp_serde::Deserializer::new(&mut rest);
    decoder.set_max_depth(DEPTH_MAX);
    let list =
        TrustList::deserialize(&mut decoder).map_err(|error| TrustError::Damaged(error.to_string()))?;
    match rest.len() {
        0 => Ok(list),
        more => Err(TrustError::Damaged(format!("{more} bytes follow it"))),
    }
}

/// The first eight bytes of a document's SHA-256.
fn hash(document: &[u8]) -> u64 {
    u64::from_be_bytes(*sha256(document).first_chunk().expect("SHA-256 has 32 bytes"))
}

/// The bytes that a CA signs for a model. The prefix differs from a trust list's, so the signatures are not
/// interchangeable.
pub(crate) fn signed_model(cluster: ClusterId, name: &ModelName, contents: ContentHash) -> Vec<u8> {
    format!("lineside model v1\0{cluster}\0{name}\0{contents}").into_bytes()
}

/// The bytes that a CA signs for a trust list's document.
pub(crate) fn signed_bytes(document: &[u8]) -> Vec<u8> {
    [b"lineside trust list v1\0", document].concat()
}

/// Encodes a list as the document that is signed.
pub(crate) fn encode(list: &TrustList, revisions: &Revisions) -> Vec<u8> {
    #[derive(serde::Serialize)]
    struct Document<'a> {
        #[serde(flatten)]
        list: &'a TrustList,
        #[serde(flatten)]
        revisions: revisions::Listed,
    }
    rmp_serde::to_vec_named(&Document { list, revisions: revisions.listed() })
        .expect("a trust list can be written")
}

#[cfg(test)]
mod tests;
