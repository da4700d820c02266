//! Signatures of pushed settings: any member can relay a revision, only an administrator can write one.
//!
//! A revision outlives its administrator's certificate, which lasts a day, so expiry is not checked and no clock is
//! read. Revocation is checked, and so is the CA: after a rotation, revisions need a signature under the new one.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use lineside_wire::{ClusterId, RevisionHeader, Role, SettingsRevision};
use rustls::SignatureScheme;
use rustls_pki_types::CertificateDer;

use crate::{
    Identity, PeerIdentity, Trust, TrustDecision,
    chain::CHAIN_MAX,
    peer::holder,
    x509::{ParsedCertificate, sha256},
};

/// The reason why a revision is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRevision {
    /// The signature does not match, or is not an administrator's.
    #[error("no administrator has signed it")]
    NotSigned,
    /// The administrator's certificate or id is revoked.
    #[error("its administrator is revoked")]
    Revoked,
    /// The administrator's certificate is from a retired or foreign CA.
    #[error("its administrator's CA is not trusted")]
    UnknownAuthority,
}

impl Identity {
    /// Signs a revision, replacing any earlier signature. Returns `None` unless this identity is an administrator's.
    #[must_use]
    pub fn sign_revision(&self, revision: SettingsRevision) -> Option<SettingsRevision> {
        if self.role() == Role::Admin { sign(self, revision) } else { None }
    }
}

impl Trust {
    /// Verifies that an administrator of this cluster signed a revision, and returns that administrator.
    ///
    /// # Errors
    /// The signature is wrong, or the signer is not trusted.
    pub fn verify_revision(&self, revision: &SettingsRevision) -> Result<PeerIdentity, InvalidRevision> {
        let header = &revision.header;
        let chain: Vec<_> = header.certificates.iter().map(|der| CertificateDer::from(&der[..])).collect();
        let leaf = chain.first().filter(|_| chain.len() <= CHAIN_MAX);
        let parsed =
            leaf.and_then(|leaf| ParsedCertificate::of(leaf).ok()).ok_or(InvalidRevision::NotSigned)?;
        let signer = holder(&parsed).ok().filter(|signer| signer.role == Role::Admin);
        let signer = signer.ok_or(InvalidRevision::NotSigned)?;
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &parsed.public_key);
        let signed = signed_bytes(signer.cluster, revision);
        key.verify(&signed, &header.signature).map_err(|_| InvalidRevision::NotSigned)?;
        match self.judge_shown(&signer, &chain) {
            TrustDecision::Trusted => Ok(signer),
            TrustDecision::Revoked => Err(InvalidRevision::Revoked),
            TrustDecision::UnknownAuthority => Err(InvalidRevision::UnknownAuthority),
        }
    }
}

/// Computes the digest by which members compare their revisions; 0 for none.
#[must_use]
pub fn revisions_digest(revisions: &[SettingsRevision]) -> u32 {
    if revisions.is_empty() {
        return 0;
    }
    let signatures: Vec<_> = revisions.iter().map(|revision| &revision.header.signature[..]).collect();
    let [a, b, c, d, ..] = sha256(&signatures.concat());
    u32::from_be_bytes([a, b, c, d])
}

fn sign(identity: &Identity, mut revision: SettingsRevision) -> Option<SettingsRevision> {
    let certified = identity.certified();
    let signer = certified.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256])?;
    revision.header.signature = signer.sign(&signed_bytes(identity.cluster(), &revision)).ok()?.into();
    revision.header.certificates = certified.cert.iter().map(|der| der.to_vec().into()).collect();
    Some(revision)
}

/// The bytes that are signed. The prefix is unique to settings, and MessagePack delimits the fields.
fn signed_bytes(cluster: ClusterId, SettingsRevision { header, text }: &SettingsRevision) -> Vec<u8> {
    let RevisionHeader { id, to, delivered, certificates: _, signature: _ } = header;
    let fields = (cluster, id.counter, id.id, to, delivered, text);
    let fields = rmp_serde::to_vec(&fields).expect("our own types are serializable");
    [b"lineside settings v1\0", &fields[..]].concat()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use lineside_wire::{NodeId, RevisionId, wall_clock};

    use super::*;
    use crate::{Authority, Revoke, Subject};

    fn revision() -> SettingsRevision {
        let id = RevisionId { counter: 1, id: 7 };
        SettingsRevision::unsigned(id, Some("line=4".to_owned()), "[gateway]\nburst = 9\n".to_owned())
    }

    fn identity(authority: &Authority, role: Role, now: SystemTime) -> Identity {
        Identity::of(&authority.issue(&Subject::new(role, "office"), now).unwrap()).unwrap()
    }

    fn verify(authority: &Authority, revision: &SettingsRevision) -> Result<(), InvalidRevision> {
        Trust::own(&authority.trust().unwrap()).unwrap().verify_revision(revision).map(drop)
    }

    #[test]
    fn only_an_unchanged_revision_of_an_own_administrator_is_valid() {
        let (home, now) = (tempfile::tempdir().unwrap(), wall_clock());
        let authority = Authority::create(&home.path().join("own"), "own", now).unwrap();
        let signed = identity(&authority, Role::Admin, now).sign_revision(revision()).unwrap();
        assert_eq!(verify(&authority, &signed), Ok(()));
        let changes: [fn(&mut SettingsRevision); 6] = [
            |revision| revision.text.push('\n'),
            |revision| revision.header.to = None,
            |revision| revision.header.id.counter += 1,
            |revision| revision.header.id.id += 1,
            |revision| revision.header.delivered.push(NodeId::from_bytes([1; 16])),
            |revision| revision.header.certificates.clear(),
        ];
        for change in changes {
            let mut changed = signed.clone();
            change(&mut changed);
            assert_eq!(verify(&authority, &changed), Err(InvalidRevision::NotSigned));
        }
        let by_node = sign(&identity(&authority, Role::Node, now), revision()).unwrap();
        assert_eq!(verify(&authority, &by_node), Err(InvalidRevision::NotSigned));
        let other = Authority::create(&home.path().join("other"), "other", now).unwrap();
        assert_eq!(verify(&other, &signed), Err(InvalidRevision::UnknownAuthority));
    }

    #[test]
    fn a_revision_outlives_its_certificate_but_not_a_revocation_or_its_ca() {
        let (home, now) = (tempfile::tempdir().unwrap(), wall_clock());
        let last_week = now - Duration::from_secs(7 * 86_400);
        let authority = Authority::create(&home.path().join("own"), "own", last_week).unwrap();
        let expired = identity(&authority, Role::Admin, last_week).sign_revision(revision()).unwrap();
        assert_eq!(verify(&authority, &expired), Ok(()));

        let admin = identity(&authority, Role::Admin, now);
        authority.revoke(&Revoke::Node(admin.node()), now).unwrap();
        let revoked = admin.sign_revision(revision()).unwrap();
        assert_eq!(verify(&authority, &revoked), Err(InvalidRevision::Revoked));

        authority.rotation_start(now).unwrap();
        assert_eq!(verify(&authority, &expired), Ok(()));
        let renewed = identity(&authority, Role::Admin, now).sign_revision(expired.clone()).unwrap();
        authority.rotation_finish(now).unwrap();
        assert_eq!(verify(&authority, &expired), Err(InvalidRevision::UnknownAuthority));
        assert_eq!(verify(&authority, &renewed), Ok(()));
    }
}
