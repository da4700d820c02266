//! CA rotation, which must not lock out any member.

use std::time::Duration;

use lineside_certs::{
    Authority, AuthorityError, JoinRefusal, Lifetimes, Revoke, Subject, TokenState, Trust, TrustDecision,
    peer_identity, provider, server_name_of,
};
use lineside_wire::{Role, SignedTrust, TrustList};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{
    EndEntityCert, ExpirationPolicy, KeyUsage, OwnedCertRevocationList, RevocationOptionsBuilder,
    UnknownStatusPolicy, anchor_from_trusted_cert,
};

use super::test_ca::{TestCa, certificates, chain, holder, join_params, key, request};

/// Verifies a chain as a member with this trust list would.
fn verify(chain: &[CertificateDer<'_>], list: &TrustList, ca: &TestCa) -> Result<(), webpki::Error> {
    let roots: Vec<_> =
        list.authorities.iter().map(|one| CertificateDer::from(one.certificate.to_vec())).collect();
    let anchors: Vec<_> = roots.iter().map(|root| anchor_from_trusted_cert(root).unwrap()).collect();
    let crls: Vec<_> = list
        .authorities
        .iter()
        .map(|one| OwnedCertRevocationList::from_der(&one.crl).unwrap().into())
        .collect();
    let crls: Vec<&webpki::CertRevocationList<'_>> = crls.iter().collect();
    // A member has no CRL for a generation that it does not know yet.
    let revocation = RevocationOptionsBuilder::new(&crls)
        .unwrap()
        .with_status_policy(UnknownStatusPolicy::Allow)
        .with_expiration_policy(ExpirationPolicy::Ignore)
        .build();
    let leaf = EndEntityCert::try_from(&chain[0]).unwrap();
    let now = UnixTime::since_unix_epoch(ca.now.duration_since(std::time::SystemTime::UNIX_EPOCH).unwrap());
    let algorithms = provider().signature_verification_algorithms.all;
    leaf.verify_for_usage(
        algorithms,
        &anchors,
        &chain[1..],
        now,
        KeyUsage::server_auth(),
        Some(revocation),
        None,
    )?;
    let member = peer_identity(chain).unwrap();
    let name = ServerName::try_from(server_name_of(member.node, member.cluster)).unwrap();
    leaf.verify_is_valid_for_subject_name(&name)
}

#[test]
fn members_of_both_generations_meet_while_a_rotation_runs() {
    let ca = TestCa::new();
    let old_list = ca.list();
    let old = ca.authority.issue(&Subject::new(Role::Node, "press"), ca.now).unwrap();
    let rotation = ca.authority.rotation_start(ca.now).unwrap();
    assert_eq!((rotation.issuing, rotation.retiring, rotation.waiting.len()), (2, Some(1), 1));
    let new = ca.authority.issue(&Subject::new(Role::Node, "weld"), ca.now).unwrap();
    let new_list = ca.list();

    let old_chain = chain(&old.certificate);
    let new_chain = chain(&new.certificate);
    assert_eq!((old_chain.len(), new_chain.len(), chain(&new.authority).len()), (1, 2, 2));
    for (chain, list) in
        [(&new_chain, &old_list), (&new_chain, &new_list), (&old_chain, &old_list), (&old_chain, &new_list)]
    {
        verify(chain, list, &ca).unwrap();
    }
    assert!(
        verify(&new_chain[..1], &old_list, &ca).is_err(),
        "without the cross certificate it is a stranger"
    );
    assert_eq!(peer_identity(&new_chain).unwrap().generation, 2);

    // Both generations sign the list, so a member that trusts only the old one accepts it.
    let before = Trust::own(old.trust.as_ref().unwrap()).unwrap();
    let after = before.succeed(&ca.authority.trust().unwrap()).unwrap();
    assert_eq!(
        (after.issuing(), after.judge(&peer_identity(&new_chain).unwrap())),
        (2, TrustDecision::Trusted)
    );
}

#[test]
fn certificates_of_either_generation_can_be_revoked_while_a_rotation_runs() {
    let ca = TestCa::new();
    let old = ca.authority.issue(&Subject::new(Role::Node, "press"), ca.now).unwrap();
    ca.authority.rotation_start(ca.now).unwrap();
    let new = ca.authority.issue(&Subject::new(Role::Node, "weld"), ca.now).unwrap();
    for issued in [&old, &new] {
        let chain = chain(&issued.certificate);
        verify(&chain, &ca.list(), &ca).unwrap();
        let serial = peer_identity(&chain).unwrap().serial;
        ca.authority.revoke(&Revoke::Serial(serial), ca.now).unwrap();
        assert_eq!(verify(&chain, &ca.list(), &ca), Err(webpki::Error::CertRevoked));
    }
}

#[test]
fn a_rotation_is_over_when_it_is_finished_and_the_old_key_is_gone() {
    let ca = TestCa::new();
    let press = ca.member(Role::Node, "press");
    let token = ca.token(Role::Node);
    let old = ca.authority.fingerprint();
    let members = ca.authority.trust().unwrap();
    ca.authority.rotation_start(ca.now).unwrap();
    assert!(matches!(
        ca.authority.rotation_start(ca.now),
        Err(AuthorityError::Rotating { retiring: 1, issuing: 2 })
    ));
    let overlap = Trust::own(&members).unwrap().succeed(&ca.authority.trust().unwrap()).unwrap();
    let press = holder(&ca.renew(&press).unwrap());
    assert_eq!(press.generation, 2);
    assert!(ca.authority.rotation(ca.now).unwrap().waiting.is_empty());
    assert_ne!(ca.authority.fingerprint(), old);
    let fresh = ca.token(Role::Node);
    assert_eq!(*fresh.authority(), ca.authority.fingerprint());

    let rotation = ca.authority.rotation_finish(ca.now).unwrap();
    assert_eq!((rotation.issuing, rotation.retiring), (2, None));
    for gone in ["ca-g1.key", "ca-g1.pem", "cross-g2.pem"] {
        assert!(!ca.file(gone).exists(), "{gone} is still there");
    }
    // The power failed before the key was removed.
    std::fs::write(ca.file("ca-g1.key"), "a key").unwrap();
    assert!(matches!(ca.authority.rotation_finish(ca.now), Err(AuthorityError::NotRotating(2))));
    assert!(!ca.file("ca-g1.key").exists());
    let after = overlap.succeed(&ca.authority.trust().unwrap()).unwrap();
    assert_eq!(after.judge(&press), TrustDecision::Trusted);
    assert!(matches!(ca.join(&join_params(&token, Role::Node, &request(&key()))), Err(JoinRefusal::Used)));
    let states: Vec<_> = ca.authority.tokens(ca.now).unwrap().iter().map(|row| row.state).collect();
    assert_eq!(states, [TokenState::Open, TokenState::Revoked]);
    let enrolled = ca.join(&join_params(&fresh, Role::Node, &request(&key()))).unwrap();
    assert_eq!(certificates(&enrolled).len(), 1);
    verify(&certificates(&enrolled), &ca.list(), &ca).unwrap();
    assert!(ca.reopened().is_current());
}

#[test]
fn another_process_follows_a_rotation() {
    let ca = TestCa::new();
    let other_process = ca.reopened();
    let version = other_process.disk_version();
    ca.authority.rotation_start(ca.now).unwrap();
    assert_ne!(other_process.disk_version(), version);
    other_process.trust().unwrap();
    assert_eq!(other_process.fingerprint(), ca.authority.fingerprint());
    let issued = other_process.issue(&Subject::new(Role::Node, "weld"), ca.now).unwrap();
    assert_eq!(chain(&issued.certificate).len(), 2);
    other_process.join_certificates(Subject::new(Role::Node, "weld").node, ca.now).unwrap();
    ca.authority.rotation_finish(ca.now).unwrap();
    let issued = other_process.issue(&Subject::new(Role::Node, "drill"), ca.now).unwrap();
    assert_eq!((chain(&issued.certificate).len(), chain(&issued.authority).len()), (1, 1));
}

#[test]
fn a_copy_that_a_rotation_left_behind_says_so_and_signs_nothing() {
    let ca = TestCa::new();
    let copy = ca.copy();
    ca.authority.rotation_start(ca.now).unwrap();
    let published: SignedTrust = ca.authority.trust().unwrap();
    assert!(copy.authority.is_current());
    assert!(copy.authority.merge(&published, copy.now).unwrap());
    assert!(!copy.authority.is_current() && !copy.reopened().is_current());
    assert_eq!(copy.authority.trust().unwrap(), published);
    let refused = copy.authority.issue(&Subject::new(Role::Node, "weld"), copy.now);
    assert!(matches!(refused, Err(AuthorityError::LeftBehind { issuing: 2 })));
    // A revocation that the copy made before merging the rotation is preserved.
    let late = TestCa::new();
    let behind = late.copy();
    let press = behind.member(Role::Node, "press");
    behind.authority.revoke(&Revoke::Node(press.node), behind.now).unwrap();
    late.authority.rotation_start(late.now).unwrap();
    assert!(behind.authority.merge(&late.authority.trust().unwrap(), behind.now).unwrap());
    assert!(late.authority.merge(&behind.authority.trust().unwrap(), late.now).unwrap());
    let trust = Trust::own(&late.authority.trust().unwrap()).unwrap();
    assert_eq!((trust.judge(&press), trust.issuing()), (TrustDecision::Revoked, 2));
    assert!(late.authority.is_current());
}

#[test]
fn a_second_holder_finishes_a_rotation_along_with_the_first() {
    let ca = TestCa::new();
    ca.authority.rotation_start(ca.now).unwrap();
    let copy = ca.copy();
    ca.authority.rotation_finish(ca.now).unwrap();
    assert!(copy.authority.merge(&ca.authority.trust().unwrap(), copy.now).unwrap());
    assert!(copy.authority.is_current() && !copy.file("ca-g1.key").exists());
    assert_eq!(copy.authority.rotation(copy.now).unwrap().retiring, None);
}

#[test]
fn lifetimes_are_as_ordered_and_never_beyond_the_authoritys() {
    let ca = TestCa::new();
    let hour = Duration::from_secs(3600);
    let short = Lifetimes { member: 2 * hour, client: 3 * hour, admin: hour, ..Lifetimes::default() };
    let authority: Authority = ca.reopened().with_lifetimes(short);
    let ends = |authority: &Authority, role, now| {
        let issued = authority.issue(&Subject::new(role, "x"), now).unwrap();
        peer_identity(&chain(&issued.certificate)).unwrap().not_after
    };
    let left = ends(&authority, Role::Node, ca.now).duration_since(ca.now).unwrap();
    assert!(hour < left && left <= 2 * hour, "{left:?}");
    let late = ca.authority.not_after() - hour;
    assert_eq!(ends(&ca.authority, Role::Node, late), ca.authority.not_after());
    let refused = ca.authority.issue(&Subject::new(Role::Node, "x"), ca.authority.not_after());
    assert!(matches!(refused, Err(AuthorityError::Expired(_))));
}
