//! Messages for trust lists, enrolment and certificate renewal.

use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};

use crate::{ApiKey, ClusterId, NodeId, RevokedApiKey, Role};

/// The maximum number of CAs in a cluster: the issuing CA and, during a rotation, its predecessor.
pub const AUTHORITIES_MAX: usize = 2;

/// The maximum number of revoked certificates, and of revoked nodes. A list of both fits in a response several times
/// over.
pub const REVOKED_MAX: usize = 4096;

/// The maximum size of a certificate signing request, in bytes. Lineside's own take about 300.
pub const CSR_BYTES_MAX: usize = 4096;

/// Identifies a version of the trust list. Members advertise it in greetings and gossip, and a member with a lower
/// number fetches the newer list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TrustStamp {
    /// The list's sequence number; 0 if no list is known.
    pub number: u64,
    /// The first eight bytes of the document's SHA-256, big-endian.
    pub hash: u64,
}

/// A cluster's CAs, API keys and revocations. It is distributed as the document of a [`SignedTrust`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustList {
    /// The cluster.
    pub cluster: ClusterId,
    /// The sequence number. A list is only replaced by one with a higher number.
    pub number: u64,
    /// When the list was signed, in seconds since 1970.
    pub signed_at: u64,
    /// Generation of the authority that signs new certificates. A member with an older one renews soon.
    pub issuing: u32,
    /// The authorities, oldest first: one, or two during a rotation.
    pub authorities: Vec<TrustedAuthority>,
    /// Revoked node ids, which are rejected whatever certificate they present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revoked_nodes: Vec<NodeId>,
    /// The API keys of HTTP clients, sorted by id. Any other key is rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<ApiKey>,
    /// Revoked API keys, for members whose list predates the revocation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revoked_keys: Vec<RevokedApiKey>,
}

/// A CA and its certificate revocation list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedAuthority {
    /// The CA's generation within the cluster, from 1. It also appears in the CA's name: `… CA g1`.
    pub generation: u32,
    /// The CA's certificate, DER.
    pub certificate: ByteBuf,
    /// The CA's newest certificate revocation list, DER.
    pub crl: ByteBuf,
}

/// A trust list with signatures. Result of `trust.get`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedTrust {
    /// The [`TrustList`] in MessagePack, exactly as it was signed.
    pub document: ByteBuf,
    /// One signature from each CA whose key still exists.
    pub signatures: Vec<TrustSignature>,
}

/// A signature over a trust list's document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustSignature {
    /// The generation of the signing CA.
    pub generation: u32,
    /// ECDSA P-256 with SHA-256, ASN.1, over `lineside trust list v1`, a zero byte, and the document.
    pub signature: ByteBuf,
}

/// The params of `enrol.join`, a method of the protocol `lineside-join/1`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinParams {
    /// The join token's public id.
    pub token: ByteArray<8>,
    /// The requested role, which must match the token's.
    pub role: Role,
    /// The joiner's display name. A name in the token takes precedence.
    pub name: String,
    /// A certificate request (PKCS #10, DER). Only its public key is used.
    pub csr: ByteBuf,
    /// HMAC-SHA-256 that proves knowledge of the token's secret, bound to this connection; see `docs/PROTOCOL.md`.
    pub proof: ByteArray<32>,
}

/// The params of `certs.renew`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewParams {
    /// A certificate request (PKCS #10, DER). Only its public key is used.
    pub csr: ByteBuf,
}

/// The params of `enrol.renew`, a method of the protocol `lineside-join/1`. It renews an expired certificate, which can
/// no longer authenticate a connection between members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewExpiredParams {
    /// The certificate, DER.
    pub certificate: ByteBuf,
    /// A certificate request (PKCS #10, DER) for a fresh key. Only its public key is used.
    pub csr: ByteBuf,
    /// A signature that proves possession of the certificate's key, bound to this connection; see `docs/PROTOCOL.md`.
    pub proof: ByteBuf,
}

/// The maximum number of names in an HTTPS certificate.
pub const WEB_NAMES_MAX: usize = 16;

/// The params of `certs.web`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebParams {
    /// A certificate request (PKCS #10, DER). Only its public key is used.
    pub csr: ByteBuf,
    /// IP addresses and DNS names that clients dial: 1 to [`WEB_NAMES_MAX`].
    pub names: Vec<String>,
}

/// The result of `enrol.join`, `enrol.renew`, `certs.renew` and `certs.web`: a certificate and the trust list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolled {
    /// The certificate in DER, followed during a rotation by the new CA's certificate, cross-signed by the old CA.
    /// Empty if the caller of `enrol.renew` is revoked, which `trust` then shows.
    pub certificates: Vec<ByteBuf>,
    /// The current trust list.
    pub trust: SignedTrust,
    /// The authority's clock, in seconds since 1970.
    pub now: u64,
}

#[cfg(test)]
mod tests;
