//! The identity that a certificate asserts.

use std::time::SystemTime;

use lineside_wire::{ClusterId, NodeId, Role};
use rustls_pki_types::CertificateDer;

use crate::{
    names::{generation_of, parse_member_uri},
    x509::{ParsedCertificate, PeerIdentityError, since_1970},
};

/// The holder of a certificate. It is authenticated if the certificate comes from a completed handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The holder's cluster.
    pub cluster: ClusterId,
    /// The holder's node id.
    pub node: NodeId,
    /// The holder's role.
    pub role: Role,
    /// The holder's display name. It is unique only by convention, so never base a decision on it.
    pub name: String,
    /// The certificate's expiry time.
    pub not_after: SystemTime,
    /// The certificate's serial number, in lower-case hexadecimal.
    pub serial: String,
    /// The CA generation in the issuer's name, or 0 if the name has none.
    pub generation: u32,
}

/// The random bytes at the start of a local admin's id, where short ids differ. The rest is that of its member's id.
pub(crate) const LOCAL_ADMIN_RANDOM_BYTES: usize = 8;

impl PeerIdentity {
    /// Whether the holder [was given a policy](crate::Subject::with_policy) when it joined.
    #[must_use]
    pub fn is_issued_with_policy(&self) -> bool {
        self.role == Role::Client && self.node.has_policy_mark()
    }

    /// Whether only a process with access to the data directory of `member` can have this identity: it is the member's
    /// own, or that of its [local admin](crate::Subject::local_admin).
    #[must_use]
    pub fn is_of_member(&self, member: NodeId) -> bool {
        let shared_from = if self.role == Role::Admin { LOCAL_ADMIN_RANDOM_BYTES } else { 0 };
        self.node.as_bytes()[shared_from..] == member.as_bytes()[shared_from..]
    }
}

/// Extracts the holder from a chain's leaf certificate. Does not verify the chain, which is the handshake's task.
///
/// # Errors
/// The certificate does not identify a member.
pub fn peer_identity(chain: &[CertificateDer<'_>]) -> Result<PeerIdentity, PeerIdentityError> {
    let leaf = chain.first().ok_or(PeerIdentityError::NoCertificate)?;
    holder(&ParsedCertificate::of(leaf)?)
}

/// Extracts the holder from a parsed certificate.
pub(crate) fn holder(parsed: &ParsedCertificate) -> Result<PeerIdentity, PeerIdentityError> {
    let (cluster, role, node) = parse_member_uri(parsed.only_uri()?)?;
    let not_after = since_1970(parsed.not_after);
    let generation = generation_of(&parsed.issuer).unwrap_or(0);
    let name = parsed.subject.clone();
    let serial = parsed.serial.clone();
    Ok(PeerIdentity { cluster, node, role, name, not_after, serial, generation })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, SanType, SerialNumber};

    use super::*;

    const URI: &str = "spiffe://c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1/node/dededededededededededededededede";

    /// Creates a self-signed certificate with these URI names.
    fn certificate(uris: &[&str]) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["press.example".to_owned()]).unwrap();
        params.subject_alt_names.extend(uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().into()
    }

    #[test]
    fn one_member_name_makes_a_member() {
        let seen = peer_identity(&[certificate(&[URI])]).unwrap();
        assert_eq!((seen.role, seen.node), (Role::Node, NodeId::from_bytes([0xde; 16])));
    }

    #[test]
    fn a_member_has_a_serial_number_and_the_generation_that_its_issuers_name_says() {
        let key = KeyPair::generate().unwrap();
        let issued_by = |issuer: &str| {
            let mut issuer_params = CertificateParams::default();
            issuer_params.distinguished_name.push(DnType::CommonName, issuer);
            let issuer = Issuer::new(issuer_params, KeyPair::generate().unwrap());
            let mut params = CertificateParams::default();
            params.subject_alt_names = vec![SanType::URI(URI.try_into().unwrap())];
            params.serial_number = Some(SerialNumber::from_slice(&[0x0a, 0xbc]));
            peer_identity(&[params.signed_by(&key, &issuer).unwrap().into()]).unwrap()
        };
        let seen = issued_by("plant CA g12");
        assert_eq!((seen.serial.as_str(), seen.generation), ("0abc", 12));
        for other in
            ["plant", "plant CA g", "plant CA g0", "plant CA g01", "plant CA g-1", "plant CA g4294967296"]
        {
            assert_eq!(issued_by(other).generation, 0, "{other}");
        }
        assert_eq!(issued_by("CA g1 CA g2").generation, 2);
    }

    #[test]
    fn none_or_several_names_make_no_member() {
        assert_eq!(peer_identity(&[certificate(&[])]), Err(PeerIdentityError::UriCount(0)));
        assert_eq!(peer_identity(&[certificate(&[URI, URI])]), Err(PeerIdentityError::UriCount(2)));
        let beside = certificate(&[URI, "https://example.org"]);
        assert_eq!(peer_identity(&[beside]), Err(PeerIdentityError::UriCount(2)));
    }

    #[test]
    fn a_role_that_does_not_exist_makes_no_member() {
        let root = URI.replace("node", "root");
        assert_eq!(peer_identity(&[certificate(&[&root])]), Err(PeerIdentityError::NotAMember(root)));
    }

    #[test]
    fn bytes_that_are_no_certificate_are_an_error() {
        assert_eq!(peer_identity(&[]), Err(PeerIdentityError::NoCertificate));
        let good = certificate(&[URI]);
        let longer = CertificateDer::from([good.as_ref(), b"x"].concat());
        let shorter = CertificateDer::from(good[..good.len() - 1].to_vec());
        for wrong in [longer, shorter, CertificateDer::from(vec![0x30, 0x03, 1, 2, 3]), vec![].into()] {
            assert!(matches!(peer_identity(&[wrong]), Err(PeerIdentityError::Unreadable(_))));
        }
    }

    #[test]
    fn no_byte_of_a_certificate_can_make_reading_it_panic() {
        let good = certificate(&[URI]);
        for at in 0..good.len() {
            for flip in [0x01, 0x80, 0xff] {
                let mut bytes = good.to_vec();
                bytes[at] ^= flip;
                drop(peer_identity(&[bytes.into()]));
            }
        }
    }
}
