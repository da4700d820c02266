//! Joining with a token, and renewal.

use std::time::Duration;

use lineside_certs::{
    AuthorityError, CertificateSummary, JoinRefusal, RenewRefusal, Revoke, Subject, TOKEN_LIFETIME, TokenId,
    TokenOrder, TokenState, parse_member_uri,
};
use lineside_wire::{CSR_BYTES_MAX, JoinParams, RenewParams, Role};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PKCS_RSA_SHA256};
use serde_bytes::{ByteArray, ByteBuf};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::test_ca::{
    EXPORTER, FROM, TestCa, certificates, greedy_request, holder, join_params, key, request,
};

const DAY: Duration = Duration::from_secs(24 * 3600);

#[test]
fn whoever_asks_to_be_an_authority_gets_what_its_token_is_for() {
    let ca = TestCa::new();
    let token = ca.token(Role::Node);
    let key = key();
    let csr = greedy_request(&key, &ca.authority.cluster().to_string());
    let enrolled = ca.join(&join_params(&token, Role::Node, &csr)).unwrap();

    let [leaf] = &certificates(&enrolled)[..] else { panic!("one certificate, outside a rotation") };
    let (_, read) = X509Certificate::from_der(leaf).unwrap();
    assert!(!read.is_ca());
    assert!(!read.key_usage().unwrap().unwrap().value.key_cert_sign());
    let names = &read.subject_alternative_name().unwrap().unwrap().value.general_names;
    let uris: Vec<_> = names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        })
        .collect();
    let [uri] = uris[..] else { panic!("not one URI name: {uris:?}") };
    let (cluster, role, node) = parse_member_uri(uri).unwrap();
    assert_eq!((cluster, role), (ca.authority.cluster(), Role::Node));
    assert_ne!(node.to_string(), "ab".repeat(16), "the id is the authority's to choose");
    assert_eq!(names.len(), 3, "its own server name and that of any member");
    let lifetime = CertificateSummary::of_der(leaf).unwrap().expires_in(ca.now).unwrap();
    assert!(13 * DAY < lifetime && lifetime <= 14 * DAY, "{lifetime:?}");

    let audit_log = ca.audit_log();
    let line = audit_log.iter().find(|line| line["event"] == "certificate_issued").unwrap();
    assert_eq!((line["role"].as_str(), line["node"].as_str()), (Some("node"), Some(&*node.to_string())));
    let ignored = line["ignored"].to_string();
    assert!(ignored.contains("CA:true") && ignored.contains("/admin/"), "{ignored}");
    let used = ca.last_line();
    assert_eq!((used["event"].as_str(), used["from"].as_str()), (Some("token_used"), Some(FROM)));
}

#[test]
fn requests_that_cannot_be_used_are_refused_and_leave_the_token_open() {
    let ca = TestCa::new();
    let token = ca.token(Role::Node);
    let plain = |key: &KeyPair| CertificateParams::default().serialize_request(key).unwrap().der().to_vec();
    let mut changed = request(&key());
    let last = changed.len() - 1;
    changed[last] ^= 1;
    let wrong = [
        plain(&KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap()),
        plain(&KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap()),
        plain(&KeyPair::generate_for(&PKCS_ED25519).unwrap()),
        changed,
        vec![0x30; 1 << 20],
        vec![0x30; CSR_BYTES_MAX],
        Vec::new(),
    ];
    for csr in wrong {
        let refused = ca.join(&join_params(&token, Role::Node, &csr)).unwrap_err();
        assert!(matches!(refused, JoinRefusal::Request(_)), "{refused}");
        assert_eq!(ca.last_line()["event"], "token_refused");
    }
    let csr = request(&key());
    let nameless = JoinParams {
        name: "a/b".to_owned(),
        proof: ByteArray::new(token.proof(&EXPORTER, Role::Node, "a/b", &csr)),
        ..join_params(&token, Role::Node, &csr)
    };
    let refused = ca.join(&nameless).unwrap_err();
    assert!(matches!(refused, JoinRefusal::Request(_)), "{refused}");
    ca.join(&join_params(&token, Role::Node, &request(&key()))).unwrap();
}

#[test]
fn a_wrong_proof_is_refused_before_the_request_is_read() {
    let ca = TestCa::new();
    let token = ca.token(Role::Node);
    let good = join_params(&token, Role::Node, &request(&key()));
    let refused = |params: &JoinParams, exporter: &[u8; 32]| {
        let refused = ca.authority.join(params, exporter, FROM, ca.now).unwrap_err();
        assert!(matches!(refused, JoinRefusal::Unknown), "{refused}");
    };
    for bit in 0..8 {
        let flip = |bytes: &mut [u8]| bytes[usize::from(bit) % bytes.len()] ^= 1 << bit;
        let mut id = good.clone();
        let mut proof = good.clone();
        let mut exporter = EXPORTER;
        flip(&mut *id.token);
        flip(&mut *proof.proof);
        flip(&mut exporter);
        refused(&id, &EXPORTER);
        refused(&proof, &EXPORTER);
        refused(&good, &exporter);
        // If the CSR were parsed first, this would be rejected as an invalid request.
        refused(&JoinParams { csr: ByteBuf::from(vec![bit; 10]), ..good.clone() }, &EXPORTER);
    }
    refused(&JoinParams { role: Role::Gateway, ..good.clone() }, &EXPORTER);
    refused(&JoinParams { name: "press".to_owned(), ..good.clone() }, &EXPORTER);
    // Another CA's token is well-formed, but has a different secret.
    let stranger = TestCa::new().token(Role::Node);
    refused(&JoinParams { token: good.token, ..join_params(&stranger, Role::Node, &good.csr) }, &EXPORTER);
    let line = ca.last_line();
    assert_eq!((line["event"].as_str(), line["from"].as_str()), (Some("token_refused"), Some(FROM)));
    assert!(line["reason"].as_str().unwrap().contains("proof"), "{line}");
    ca.join(&good).unwrap();
}

#[test]
fn a_token_is_good_once_for_one_role_and_in_time() {
    let mut ca = TestCa::new();
    let late = ca.token(Role::Node);
    let used = ca.token(Role::Node);
    let other = join_params(&used, Role::Admin, &request(&key()));
    assert!(matches!(ca.join(&other), Err(JoinRefusal::OtherRole(Role::Node))));
    ca.join(&join_params(&used, Role::Node, &request(&key()))).unwrap();
    let again = join_params(&used, Role::Node, &request(&key()));
    assert!(matches!(ca.join(&again), Err(JoinRefusal::Used)));
    assert!(ca.last_line()["reason"].as_str().unwrap().contains("used"));

    ca.advance(TOKEN_LIFETIME);
    assert!(matches!(ca.join(&join_params(&late, Role::Node, &request(&key()))), Err(JoinRefusal::Expired)));
    assert!(matches!(ca.join(&again), Err(JoinRefusal::Used)), "used stays used");
    let states: Vec<_> = ca.authority.tokens(ca.now).unwrap().iter().map(|row| row.state).collect();
    assert_eq!(states, [TokenState::Used, TokenState::Expired]);
    ca.advance(DAY);
    assert!(ca.authority.tokens(ca.now).unwrap().is_empty());
}

#[test]
fn a_used_token_is_used_up_whatever_the_request_is_like() {
    let ca = TestCa::new();
    let token = ca.token(Role::Node);
    ca.join(&join_params(&token, Role::Node, &request(&key()))).unwrap();
    for csr in [b"".to_vec(), vec![0x30; CSR_BYTES_MAX + 1]] {
        assert!(matches!(ca.join(&join_params(&token, Role::Node, &csr)), Err(JoinRefusal::Used)));
    }
}

#[test]
fn a_stranger_cannot_push_out_of_the_diary_what_it_tells_of_others() {
    let mut ca = TestCa::new();
    let expired = ca.token(Role::Node);
    ca.advance(TOKEN_LIFETIME);
    let guess = join_params(&TestCa::new().token(Role::Node), Role::Node, b"");
    let lines = ca.audit_log().len();
    for _ in 0..100 {
        ca.join(&guess).unwrap_err();
    }
    assert_eq!(ca.audit_log().len() - lines, 60);
    // An attempt with a real token is still audited.
    ca.join(&join_params(&expired, Role::Node, b"")).unwrap_err();
    assert!(ca.last_line()["reason"].as_str().unwrap().contains("expired"));
    ca.advance(Duration::from_secs(3600));
    ca.join(&guess).unwrap_err();
    assert_eq!(ca.last_line()["left_out"], 40);
}

#[test]
fn an_answer_that_was_lost_is_given_again_to_the_same_key_alone() {
    let mut ca = TestCa::new();
    let token = ca.token(Role::Gateway);
    let key = key();
    let first = ca.join(&join_params(&token, Role::Gateway, &request(&key))).unwrap();
    let issued = ca.authority.issued().unwrap().len();
    // The new CSR has a different signature, so the retry is recognised by its key.
    let again =
        ca.reopened().join(&join_params(&token, Role::Gateway, &request(&key)), &EXPORTER, FROM, ca.now);
    assert_eq!(again.unwrap().certificates, first.certificates);
    assert_eq!(ca.authority.issued().unwrap().len(), issued, "nothing new was issued");
    assert_eq!(ca.last_line()["event"], "token_answered_again");
    ca.authority.revoke(&Revoke::Node(holder(&first).node), ca.now).unwrap();
    assert!(matches!(ca.join(&join_params(&token, Role::Gateway, &request(&key))), Err(JoinRefusal::Used)));
    ca.advance(TOKEN_LIFETIME);
    assert!(ca.join(&join_params(&token, Role::Gateway, &request(&key))).is_err());
}

#[test]
fn tokens_outlive_a_restart_and_their_secret_is_not_on_the_disk() {
    let ca = TestCa::new();
    let order = TokenOrder {
        role: Role::Node,
        name: Some("press".to_owned()),
        lifetime: TOKEN_LIFETIME,
        policy: None,
    };
    let token = ca.authority.create_token(&order, ca.now).unwrap();
    let reopened = ca.reopened();
    let row = reopened.tokens(ca.now).unwrap().remove(0);
    assert_eq!((row.id, row.state, row.used_by), (token.id(), TokenState::Open, None));
    let enrolled =
        reopened.join(&join_params(&token, Role::Node, &request(&key())), &EXPORTER, FROM, ca.now).unwrap();
    assert_eq!(holder(&enrolled).name, "press", "a name in the token outranks the joiner's");
    assert_eq!(ca.authority.tokens(ca.now).unwrap()[0].used_by, Some(holder(&enrolled).node));

    let secret = token.to_string().rsplit_once('.').unwrap().1.to_owned();
    for name in ["registry.json", "audit.jsonl"] {
        assert!(!std::fs::read_to_string(ca.file(name)).unwrap().contains(&secret), "{name} has a secret");
    }
}

#[test]
fn a_token_that_was_taken_back_opens_nothing() {
    let ca = TestCa::new();
    let token = ca.token(Role::Client);
    assert!(ca.authority.revoke_token(token.id(), ca.now).unwrap());
    assert!(!ca.authority.revoke_token(token.id(), ca.now).unwrap());
    assert!(!ca.authority.revoke_token(TokenId([0; 8]), ca.now).unwrap());
    assert!(matches!(ca.join(&join_params(&token, Role::Client, &request(&key()))), Err(JoinRefusal::Used)));
}

#[test]
fn there_are_tokens_that_nobody_makes() {
    let ca = TestCa::new();
    let order = |role, name: Option<&str>, seconds| TokenOrder {
        role,
        name: name.map(str::to_owned),
        lifetime: Duration::from_secs(seconds),
        policy: None,
    };
    let make = |order| ca.authority.create_token(&order, ca.now).unwrap_err();
    assert!(matches!(make(order(Role::Admin, None, 60)), AuthorityError::TokenRole(Role::Admin)));
    assert!(matches!(make(order(Role::Node, None, 0)), AuthorityError::TokenLifetime(_)));
    assert!(matches!(make(order(Role::Node, None, 24 * 3600 + 1)), AuthorityError::TokenLifetime(_)));
    assert!(matches!(make(order(Role::Node, Some("a/b"), 60)), AuthorityError::InvalidName(_)));
}

#[test]
fn a_renewed_certificate_is_the_same_members() {
    let mut ca = TestCa::new();
    let press = ca.member(Role::Node, "press");
    ca.advance(7 * DAY);
    let renewed = holder(&ca.renew(&press).unwrap());
    assert_eq!((renewed.node, renewed.role, &renewed.name), (press.node, press.role, &press.name));
    assert!(press.not_after < renewed.not_after && press.serial != renewed.serial);
    let line = ca.last_line();
    assert_eq!(line["event"], "certificate_renewed");
    assert_eq!(
        (line["serial"].as_str(), line["replaces"].as_str()),
        (Some(&*renewed.serial), Some(&*press.serial))
    );
}

#[test]
fn revoked_ones_and_admins_are_not_renewed() {
    let ca = TestCa::new();
    let press = ca.member(Role::Node, "press");
    let weld = ca.member(Role::Node, "weld");
    let anna = ca.member(Role::Admin, "anna");
    ca.authority.revoke(&Revoke::Serial(press.serial.clone()), ca.now).unwrap();
    ca.authority.revoke(&Revoke::Node(weld.node), ca.now).unwrap();
    assert!(matches!(ca.renew(&press), Err(RenewRefusal::Revoked)));
    assert!(matches!(ca.renew(&weld), Err(RenewRefusal::Revoked)));
    assert!(matches!(ca.renew(&anna), Err(RenewRefusal::Role(Role::Admin))));
    assert_eq!(ca.last_line()["event"], "renewal_refused");
    let useless = RenewParams { csr: ByteBuf::from(b"x".to_vec()) };
    let gateway = ca.member(Role::Gateway, "gateway");
    let refused = ca.authority.renew(&gateway, &useless, ca.now);
    assert!(matches!(refused, Err(RenewRefusal::Request(_))));
}

#[test]
fn what_a_node_had_when_one_of_its_certificates_was_revoked_is_not_renewed() {
    let mut ca = TestCa::new();
    let first = ca.member(Role::Node, "press");
    ca.advance(6 * DAY);
    let stolen = holder(&ca.renew(&first).unwrap());
    // The thief renews before the revocation.
    let of_thief = holder(&ca.renew(&stolen).unwrap());
    ca.authority.revoke(&Revoke::Serial(stolen.serial.clone()), ca.now).unwrap();
    assert!(matches!(ca.renew(&stolen), Err(RenewRefusal::Revoked)));
    for kept in [&first, &of_thief] {
        assert!(matches!(ca.renew(kept), Err(RenewRefusal::InDoubt)));
    }
    // A certificate that an operator signs after the revocation can be renewed.
    ca.advance(Duration::from_secs(60));
    let subject = Subject { role: Role::Node, node: first.node, name: first.name.clone() };
    let signed = holder(&ca.authority.sign(&request(&key()), &subject, ca.now).unwrap());
    ca.renew(&signed).unwrap();
    ca.renew(&ca.member(Role::Node, "weld")).unwrap();
    ca.advance(14 * DAY);
    assert!(ca.renew(&signed).is_ok(), "and nothing is held against it for ever");
}

#[test]
fn a_node_that_asks_for_certificates_without_end_gets_some_and_can_be_revoked() {
    let mut ca = TestCa::new();
    let press = ca.member(Role::Node, "press");
    let renewed = (0..40).filter(|_| ca.renew(&press).is_ok()).count();
    assert_eq!(renewed, 31, "with the first one 32 in a day");
    assert!(matches!(ca.renew(&press), Err(RenewRefusal::TooOften { .. })));
    ca.renew(&ca.member(Role::Node, "weld")).unwrap();
    ca.advance(DAY);
    ca.renew(&press).unwrap();
    assert_eq!(ca.authority.revoke(&Revoke::Node(press.node), ca.now).unwrap().len(), 33);
}

#[test]
fn a_person_can_have_a_request_signed_but_not_for_a_revoked_node() {
    let ca = TestCa::new();
    let key = key();
    let subject = Subject::new(Role::Client, "plc");
    let csr = greedy_request(&key, &ca.authority.cluster().to_string());
    let signed = ca.authority.sign(&csr, &subject, ca.now).unwrap();
    assert_eq!((holder(&signed).node, holder(&signed).role), (subject.node, Role::Client));
    assert!(matches!(ca.authority.sign(b"", &subject, ca.now), Err(AuthorityError::Request(_))));
    ca.authority.revoke(&Revoke::Node(subject.node), ca.now).unwrap();
    let refused = ca.authority.sign(&csr, &subject, ca.now);
    assert!(matches!(refused, Err(AuthorityError::RevokedNode(node)) if node == subject.node));
}
