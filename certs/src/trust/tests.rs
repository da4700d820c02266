//! Tests of trust list validation, with hand-built CAs.

use std::time::SystemTime;

use lineside_wire::{Role, TrustSignature};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, RevokedCertParams, SanType, SerialNumber, SigningKey as _,
    string::Ia5String,
};
use rustls_pki_types::pem::PemObject as _;
use serde_bytes::{ByteArray, ByteBuf};

use super::*;
use crate::names::{authority_name, cluster_uri};

const CLUSTER: ClusterId = ClusterId::from_bytes([0xc1; 16]);
const PRESS: NodeId = NodeId::from_bytes([0x11; 16]);

/// One CA generation.
struct TestCa {
    generation: u32,
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    fn new(generation: u32) -> Self {
        Self::of(CLUSTER, generation, true)
    }

    fn of(cluster: ClusterId, generation: u32, is_authority: bool) -> Self {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let params = Self::params(cluster, generation, is_authority);
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Self { generation, certificate, issuer: Issuer::new(params, key) }
    }

    fn params(cluster: ClusterId, generation: u32, is_authority: bool) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, authority_name("floor", generation));
        params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(cluster_uri(cluster)).unwrap())];
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        if is_authority {
            params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Constrained(1));
        }
        params
    }

    fn crl(&self, number: u64, serials: &[u8]) -> Vec<u8> {
        let now: rcgen::CertificateParams = CertificateParams::default();
        let this_update = now.not_before;
        let next_update = now.not_after;
        let revoked = |serial: &u8| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&[*serial; 16]),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: SerialNumber::from(number),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap().der().to_vec()
    }

    fn entry(&self, crl_number: u64, serials: &[u8]) -> TrustedAuthority {
        TrustedAuthority {
            generation: self.generation,
            certificate: ByteBuf::from(self.certificate.to_vec()),
            crl: ByteBuf::from(self.crl(crl_number, serials)),
        }
    }
}

fn list(number: u64, authorities: Vec<TrustedAuthority>) -> TrustList {
    TrustList {
        cluster: CLUSTER,
        number,
        signed_at: 1_795_514_820,
        issuing: authorities.last().map_or(1, |one| one.generation),
        authorities,
        revoked_nodes: Vec::new(),
        keys: Vec::new(),
        revoked_keys: Vec::new(),
    }
}

fn sign(list: &TrustList, signers: &[&TestCa]) -> SignedTrust {
    sign_bytes(encode(list, &Revisions::default()), signers)
}

fn sign_bytes(document: Vec<u8>, signers: &[&TestCa]) -> SignedTrust {
    let bytes = signed_bytes(&document);
    let by = |ca: &&TestCa| TrustSignature {
        generation: ca.generation,
        signature: ByteBuf::from(ca.issuer.key().sign(&bytes).unwrap()),
    };
    SignedTrust { document: ByteBuf::from(document), signatures: signers.iter().map(by).collect() }
}

fn peer(generation: u32, serial: u8) -> PeerIdentity {
    PeerIdentity {
        cluster: CLUSTER,
        node: PRESS,
        role: Role::Node,
        name: "press".to_owned(),
        not_after: SystemTime::UNIX_EPOCH,
        serial: format!("{serial:02x}").repeat(16),
        generation,
    }
}

fn damage<T>(result: Result<T, TrustError>) -> String {
    match result {
        Err(TrustError::Damaged(reason)) => reason,
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("it was taken"),
    }
}

#[test]
fn a_newer_list_takes_the_place_of_the_one_before_and_says_who_is_out() {
    let ca = TestCa::new(1);
    let first = Trust::own(&sign(&list(1, vec![ca.entry(1, &[])]), &[&ca])).unwrap();
    assert_eq!(first.judge(&peer(1, 7)), TrustDecision::Trusted);
    let second = sign(&list(2, vec![ca.entry(2, &[7])]), &[&ca]);
    let second = first.succeed(&second).unwrap();
    assert_eq!((second.stamp().number, second.issuing()), (2, 1));
    assert_ne!(second.stamp().hash, first.stamp().hash);
    assert_eq!(second.judge(&peer(1, 7)), TrustDecision::Revoked);
    assert_eq!(second.judge(&peer(1, 8)), TrustDecision::Trusted);
    let third = TrustList { revoked_nodes: vec![PRESS], ..list(3, vec![ca.entry(2, &[7])]) };
    let third = second.succeed(&sign(&third, &[&ca])).unwrap();
    assert_eq!(third.judge(&peer(1, 8)), TrustDecision::Revoked, "whatever certificate it shows");
}

fn api_key(id: u8, patterns: usize) -> ApiKey {
    ApiKey {
        id: ByteArray::new([id; 8]),
        hash: ByteArray::new([id; 32]),
        name: "press-7".to_owned(),
        models: vec!["*".to_owned(); patterns],
        methods: vec!["infer".to_owned()].into(),
        expires: None,
        rate: None,
        burst: None,
    }
}

#[test]
fn a_key_that_was_taken_back_stays_so_whatever_a_later_list_says() {
    let ca = TestCa::new(1);
    let signed_list = |number, keys: &[u8], revoked: &[u8]| {
        let revoked =
            revoked.iter().map(|id| RevokedApiKey { at: 7, id: ByteArray::new([*id; 8]), ends: None });
        let keys = keys.iter().map(|id| api_key(*id, 1)).collect();
        let list = list(number, vec![ca.entry(number, &[])]);
        sign(&TrustList { keys, revoked_keys: revoked.collect(), ..list }, &[&ca])
    };
    let ids = |trust: &Trust| trust.keys().iter().map(|key| key.id[0]).collect::<Vec<_>>();
    let first = Trust::own(&signed_list(1, &[1, 2], &[])).unwrap();
    assert_eq!(ids(&first), [1, 2]);
    let second = first.succeed(&signed_list(2, &[2], &[1])).unwrap();
    assert_eq!(ids(&second), [2]);
    // A stale copy of the CA signs a list without the revocation.
    let third = second.succeed(&signed_list(3, &[1, 2, 3], &[])).unwrap();
    assert_eq!(ids(&third), [2, 3]);
    assert!(third.lacks_revocations() && !second.lacks_revocations() && !first.lacks_revocations());
    assert_eq!(ids(&third.succeed(&signed_list(4, &[1, 2, 3], &[3])).unwrap()), [2]);
    // A revocation also overrides a key in the same list.
    assert_eq!(ids(&Trust::own(&signed_list(5, &[4, 5], &[5])).unwrap()), [4]);
}

#[test]
fn a_list_with_more_keys_than_there_can_be_is_damaged() {
    let ca = TestCa::new(1);
    let of = |list: TrustList| damage(Trust::own(&sign(&list, &[&ca])));
    let one = || list(1, vec![ca.entry(1, &[])]);
    assert!(of(TrustList { keys: vec![api_key(1, 1); API_KEYS_MAX + 1], ..one() }).contains("API keys"));
    assert!(of(TrustList { keys: vec![api_key(1, API_KEY_PATTERNS_MAX + 1)], ..one() }).contains("patterns"));
    let models = vec!["x".repeat(API_KEY_PATTERN_BYTES_MAX + 1)];
    let key = ApiKey { models, ..api_key(1, 1) };
    assert!(of(TrustList { keys: vec![key], ..one() }).contains("bytes in a pattern"));
    let gone = RevokedApiKey { at: 1, id: ByteArray::new([1; 8]), ends: None };
    let revoked_keys = vec![gone; API_KEYS_REVOKED_MAX + 1];
    assert!(of(TrustList { revoked_keys, ..one() }).contains("revoked API keys"));
}

#[test]
fn an_older_list_and_the_present_one_are_not_taken() {
    let ca = TestCa::new(1);
    let signed_list = |number| sign(&list(number, vec![ca.entry(number, &[])]), &[&ca]);
    let trust = Trust::own(&signed_list(5)).unwrap();
    assert_eq!(trust.succeed(&signed_list(4)).unwrap_err(), TrustError::Older { number: 4, known: 5 });
    assert_eq!(trust.succeed(&signed_list(5)).unwrap_err(), TrustError::SameNumber(5));
    assert!(trust.succeed(&signed_list(6)).is_ok());
}

#[test]
fn an_old_revocation_list_inside_a_new_list_is_not_taken() {
    let ca = TestCa::new(1);
    let trust = Trust::own(&sign(&list(1, vec![ca.entry(9, &[7])]), &[&ca])).unwrap();
    let replayed = sign(&list(2, vec![ca.entry(8, &[])]), &[&ca]);
    let refused = trust.succeed(&replayed).unwrap_err();
    assert_eq!(refused, TrustError::OlderCrl { generation: 1, number: 8, known: 9 });
}

#[test]
fn a_list_of_another_cluster_or_signed_by_nobody_that_is_trusted_is_not_taken() {
    let ca = TestCa::new(1);
    let stranger = TestCa::new(1);
    let trust = Trust::bare(vec![ca.certificate.clone()]).unwrap();
    let next = list(1, vec![ca.entry(1, &[])]);
    for signed in [sign(&next, &[]), sign(&next, &[&stranger])] {
        assert_eq!(trust.succeed(&signed).unwrap_err(), TrustError::NotSigned);
        assert_eq!(Trust::own(&signed).unwrap_err(), TrustError::NotSigned);
    }
    // A foreign list is self-consistent, but no locally trusted CA has signed it.
    let foreign = sign(&list(1, vec![stranger.entry(1, &[])]), &[&stranger]);
    assert!(Trust::own(&foreign).is_ok());
    assert_eq!(trust.succeed(&foreign).unwrap_err(), TrustError::NotSigned);
    let elsewhere = ClusterId::from_bytes([0xc2; 16]);
    let other = TrustList { cluster: elsewhere, ..next };
    let refused = trust.succeed(&sign(&other, &[&ca])).unwrap_err();
    assert_eq!(refused, TrustError::OtherCluster { found: elsewhere, own: CLUSTER });
    assert!(Trust::own(&sign(&other, &[&ca])).is_err(), "the authority in it is another cluster's");
}

#[test]
fn a_rotation_is_followed_step_by_step_and_not_when_all_of_it_was_missed() {
    let old = TestCa::new(1);
    let new = TestCa::new(2);
    let first = Trust::own(&sign(&list(1, vec![old.entry(1, &[])]), &[&old])).unwrap();
    assert_eq!(
        first.judge(&peer(2, 1)),
        TrustDecision::Trusted,
        "the handshake has seen the old one vouch for it"
    );
    let both = sign(&list(2, vec![old.entry(1, &[]), new.entry(1, &[])]), &[&old, &new]);
    let during = first.succeed(&both).unwrap();
    assert_eq!(during.issuing(), 2);
    assert_eq!(during.judge(&peer(1, 1)), TrustDecision::Trusted);
    let after = sign(&list(3, vec![new.entry(1, &[])]), &[&new]);
    assert_eq!(first.succeed(&after).unwrap_err(), TrustError::NotSigned);
    let after = during.succeed(&after).unwrap();
    assert_eq!(after.judge(&peer(1, 1)), TrustDecision::UnknownAuthority);
    assert_eq!(after.judge(&peer(0, 1)), TrustDecision::UnknownAuthority);
    assert_eq!(after.judge(&peer(2, 1)), TrustDecision::Trusted);
}

#[test]
fn an_authority_keeps_its_key_for_as_long_as_it_is_trusted() {
    let old = TestCa::new(1);
    let first = TestCa::new(2);
    let second = TestCa::new(2);
    let both =
        |new: &TestCa, number| sign(&list(number, vec![old.entry(1, &[]), new.entry(1, &[])]), &[&old]);
    let trust = Trust::own(&both(&first, 2)).unwrap();
    assert_eq!(trust.succeed(&both(&second, 3)).unwrap_err(), TrustError::OtherAuthority(2));
}

#[test]
fn a_newer_list_that_forgets_a_revoked_node_does_not_let_it_back_in() {
    let ca = TestCa::new(1);
    let out = TrustList { revoked_nodes: vec![PRESS], ..list(5, vec![ca.entry(5, &[])]) };
    let trust = Trust::own(&sign(&out, &[&ca])).unwrap();
    // Signed by a copy of the CA that was offline when the node was revoked.
    let forgotten = sign(&list(6, vec![ca.entry(6, &[])]), &[&ca]);
    let next = trust.succeed(&forgotten).unwrap();
    assert_eq!((next.stamp().number, next.judge(&peer(1, 7))), (6, TrustDecision::Revoked));
}

#[test]
fn a_list_is_the_word_of_the_authority_that_signed_it_and_of_no_other_in_it() {
    let ca = TestCa::new(1);
    let other = TestCa::new(2);
    let spki = |of: &TestCa| ParsedCertificate::of(&of.certificate).unwrap().spki_sha256;
    let both = list(1, vec![ca.entry(1, &[]), other.entry(1, &[])]);
    // The forged list has the cluster's public CA certificate, and is signed by an added CA.
    let forged = Trust::own(&sign(&both, &[&other])).unwrap();
    assert!(forged.has_authority(&spki(&ca)) && !forged.is_signed_by(&spki(&ca)));
    let bogus = TrustSignature { generation: 1, signature: ByteBuf::from(vec![0; 70]) };
    let mut signed = sign(&both, &[&other]);
    signed.signatures.push(bogus);
    assert!(!Trust::own(&signed).unwrap().is_signed_by(&spki(&ca)));
    assert!(Trust::own(&sign(&both, &[&other, &ca])).unwrap().is_signed_by(&spki(&ca)));
    assert!(!forged.is_signed_by(&[0; 32]));
    assert!(!Trust::bare(vec![ca.certificate.clone()]).unwrap().is_signed_by(&spki(&ca)));
}

#[test]
fn whoever_a_stolen_authority_vouched_for_goes_with_it_whatever_he_calls_himself() {
    let (stolen, new, thief) = (TestCa::new(1), TestCa::new(2), TestCa::new(2));
    let during = list(2, vec![stolen.entry(1, &[]), new.entry(1, &[])]);
    let during = Trust::own(&sign(&during, &[&stolen, &new])).unwrap();
    let after = during.succeed(&sign(&list(3, vec![new.entry(2, &[])]), &[&new])).unwrap();
    let chain_from = |by: &TestCa| {
        let uri = crate::names::member_uri(CLUSTER, Role::Node, PRESS);
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(uri).unwrap())];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = params.signed_by(&key, &by.issuer).unwrap();
        let cross = TestCa::params(CLUSTER, 2, true).signed_by(by.issuer.key(), &stolen.issuer).unwrap();
        vec![CertificateDer::from(leaf), CertificateDer::from(cross)]
    };
    for (by, then) in [(&new, TrustDecision::Trusted), (&thief, TrustDecision::UnknownAuthority)] {
        let chain = chain_from(by);
        let peer = crate::peer_identity(&chain).unwrap();
        assert_eq!(peer.generation, 2);
        assert_eq!(
            during.judge_shown(&peer, &chain),
            TrustDecision::Trusted,
            "for as long as the stolen one is"
        );
        assert_eq!(after.judge_shown(&peer, &chain), then);
    }
}

#[test]
fn a_revocation_list_has_to_be_its_authoritys_own() {
    let ca = TestCa::new(1);
    let stranger = TestCa::new(1);
    let next = TestCa::new(2);
    let with = |crl: Vec<u8>| TrustedAuthority { crl: ByteBuf::from(crl), ..ca.entry(1, &[]) };
    let own = |crl| Trust::own(&sign(&list(1, vec![with(crl)]), &[&ca]));
    assert!(damage(own(stranger.crl(1, &[]))).contains("not signed"));
    assert!(damage(own(next.crl(1, &[]))).contains("another CA"));
    assert!(damage(own(Vec::new())).contains("revocation list of g1"));
    assert!(damage(own([ca.crl(1, &[]), vec![0]].concat())).contains("1 bytes follow"));
    let mut longest = ca.crl(1, &[]);
    longest.truncate(longest.len() - 1);
    damage(own(longest));
}

#[test]
fn what_a_list_must_not_hold_is_named() {
    let (old, new, third) = (TestCa::new(1), TestCa::new(2), TestCa::new(3));
    let of = |list: &TrustList| damage(Trust::own(&sign(list, &[&old])));
    let one = list(1, vec![old.entry(1, &[])]);
    assert!(of(&list(1, Vec::new())).contains("0 CAs"));
    let three = vec![old.entry(1, &[]), new.entry(1, &[]), third.entry(1, &[])];
    assert!(of(&list(1, three)).contains("3 CAs"));
    assert!(of(&list(1, vec![new.entry(1, &[]), old.entry(1, &[])])).contains("order"));
    assert!(of(&list(1, vec![old.entry(1, &[]), old.entry(1, &[])])).contains("order"));
    assert!(of(&TrustList { issuing: 2, ..one.clone() }).contains("g2"));
    assert!(of(&TrustList { number: 0, ..one.clone() }).contains("version is 0"));
    assert!(of(&TrustList { revoked_nodes: vec![PRESS; REVOKED_MAX + 1], ..one.clone() }).contains("nodes"));
    let misnamed = TrustedAuthority { generation: 4, ..old.entry(1, &[]) };
    assert!(of(&list(1, vec![misnamed])).contains("g4"));
    let no_authority = TestCa::of(CLUSTER, 1, false);
    assert!(of(&list(1, vec![no_authority.entry(1, &[])])).contains("not a cluster's CA"));
    let full: Vec<u8> = vec![7; REVOKED_MAX + 1];
    assert!(of(&list(1, vec![old.entry(1, &full)])).contains("more than 4096"));
}

#[test]
fn bytes_behind_a_list_and_bytes_without_end_are_refused() {
    let ca = TestCa::new(1);
    let document = encode(&list(1, vec![ca.entry(1, &[])]), &Revisions::default());
    let own = |document| damage(Trust::own(&sign_bytes(document, &[&ca])));
    assert!(own([document.clone(), vec![0xc0]].concat()).contains("1 bytes follow"));
    assert!(own(vec![0; DOCUMENT_BYTES_MAX + 1]).contains("longer"));
    for bomb in [vec![0x91; 60_000], vec![0xdd, 0xff, 0xff, 0xff, 0xff], vec![0xc1], Vec::new()] {
        own(bomb);
    }
    let mut signatures = sign_bytes(document, &[&ca, &ca]);
    signatures.signatures.push(signatures.signatures[0].clone());
    assert!(damage(Trust::own(&signatures)).contains("signatures"));
}

#[test]
fn no_changed_byte_passes_and_none_makes_reading_panic() {
    let ca = TestCa::new(1);
    let trust = Trust::bare(vec![ca.certificate.clone()]).unwrap();
    let signed = sign(&list(1, vec![ca.entry(1, &[7])]), &[&ca]);
    for at in 0..signed.document.len() {
        let mut changed = signed.clone();
        changed.document[at] ^= 0x41;
        assert!(trust.succeed(&changed).is_err(), "byte {at}");
        drop(Trust::own(&sign_bytes(changed.document.to_vec(), &[&ca])));
    }
}

#[test]
fn authorities_alone_are_trusted_with_nothing_revoked_until_a_list_comes() {
    let old = TestCa::new(1);
    let new = TestCa::new(2);
    let trust = Trust::bare(vec![new.certificate.clone(), old.certificate.clone()]).unwrap();
    assert_eq!((trust.cluster(), trust.issuing(), trust.stamp()), (CLUSTER, 2, TrustStamp::default()));
    assert!(trust.signed().is_none());
    assert_eq!(trust.judge(&peer(1, 7)), TrustDecision::Trusted);
    let pem = trust.authorities_pem();
    let again: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().unwrap();
    assert_eq!(again, [old.certificate.clone(), new.certificate]);
    let stranger = TestCa::of(ClusterId::from_bytes([0xc2; 16]), 2, true);
    let mixed = Trust::bare(vec![old.certificate.clone(), stranger.certificate]);
    assert!(matches!(mixed, Err(TrustError::OtherCluster { .. })));
    damage(Trust::bare(Vec::new()));
    damage(Trust::bare(vec![old.certificate.clone(), old.certificate]));
    damage(Trust::bare(vec![CertificateDer::from(vec![0x30, 0])]));
}
