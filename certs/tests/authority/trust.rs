//! Revocations, and their merging between two CA hosts.

use std::time::Duration;

use lineside_certs::{AuthorityError, Revoke, Trust, TrustDecision, TrustError};
use lineside_wire::{NodeId, Role, SignedTrust};

use super::test_ca::{TestCa, list};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn trust(ca: &TestCa) -> Trust {
    Trust::own(&ca.authority.trust().unwrap()).unwrap()
}

fn crl_has(ca: &TestCa, at: usize, serial: &str) -> bool {
    let list = ca.list();
    let crl = webpki::BorrowedCertRevocationList::from_der(&list.authorities[at].crl).unwrap();
    let crl = webpki::CertRevocationList::from(crl);
    let bytes: Vec<u8> =
        (0..serial.len()).step_by(2).map(|at| u8::from_str_radix(&serial[at..at + 2], 16).unwrap()).collect();
    crl.find_serial(&bytes).unwrap().is_some()
}

#[test]
fn there_is_a_list_from_the_beginning_and_each_revocation_makes_a_newer_one() {
    let ca = TestCa::new();
    let press = ca.member(Role::Node, "press");
    let weld = ca.member(Role::Node, "weld");
    let first = trust(&ca);
    assert_eq!((first.stamp().number, first.judge(&press)), (1, TrustDecision::Trusted));

    let ended = ca.authority.revoke(&Revoke::Serial(press.serial.to_uppercase()), ca.now).unwrap();
    assert_eq!(ended.iter().map(|row| &row.serial).collect::<Vec<_>>(), [&press.serial]);
    let second = first.succeed(&ca.authority.trust().unwrap()).unwrap();
    assert_eq!((second.judge(&press), second.judge(&weld)), (TrustDecision::Revoked, TrustDecision::Trusted));
    assert!(crl_has(&ca, 0, &press.serial) && !crl_has(&ca, 0, &weld.serial));

    let again = ca.member(Role::Node, "weld again");
    let renewed = ca.renew(&again).unwrap();
    let ended = ca.authority.revoke(&Revoke::Node(again.node), ca.now).unwrap();
    assert_eq!(ended.len(), 2, "the certificate and its renewed form");
    let third = second.succeed(&ca.authority.trust().unwrap()).unwrap();
    assert_eq!(third.judge(&super::test_ca::holder(&renewed)), TrustDecision::Revoked);
    assert!(matches!(third.succeed(&ca.authority.trust().unwrap()), Err(TrustError::SameNumber(3))));
    assert!(matches!(third.succeed(second.signed().unwrap()), Err(TrustError::Older { .. })));
    let events: Vec<_> = ca.audit_log().iter().map(|line| line["event"].to_string()).collect();
    assert!(events.iter().any(|event| event.contains("node_revoked")), "{events:?}");
}

#[test]
fn revoking_twice_changes_nothing_and_strangers_can_be_revoked() {
    let ca = TestCa::new();
    let press = ca.member(Role::Node, "press");
    ca.authority.revoke(&Revoke::Node(press.node), ca.now).unwrap();
    let number = ca.list().number;
    assert!(ca.authority.revoke(&Revoke::Node(press.node), ca.now).unwrap().is_empty());
    assert!(ca.authority.revoke(&Revoke::Serial(press.serial), ca.now).unwrap().is_empty());
    assert_eq!(ca.list().number, number);
    assert!(ca.authority.revoke(&Revoke::Serial("4a0f".to_owned()), ca.now).unwrap().is_empty());
    ca.authority.revoke(&Revoke::Node(NodeId::from_bytes([9; 16])), ca.now).unwrap();
    assert!(crl_has(&ca, 0, "4a0f"));
    assert_eq!(ca.list().number, number + 2);
    let refused = ca.authority.revoke(&Revoke::Serial("press".to_owned()), ca.now);
    assert!(matches!(refused, Err(AuthorityError::Serial(_))));
}

#[test]
fn what_is_over_leaves_the_list_and_a_revoked_node_never_does() {
    let mut ca = TestCa::new();
    let press = ca.member(Role::Node, "press");
    ca.authority.revoke(&Revoke::Node(press.node), ca.now).unwrap();
    assert!(crl_has(&ca, 0, &press.serial));
    ca.advance(15 * DAY + Duration::from_secs(60));
    // Issuing a certificate re-signs a list of this age.
    let number = ca.list().number;
    let weld = ca.member(Role::Node, "weld");
    ca.authority.revoke(&Revoke::Node(weld.node), ca.now).unwrap();
    assert!(number + 1 < ca.list().number);
    assert!(!crl_has(&ca, 0, &press.serial) && crl_has(&ca, 0, &weld.serial));
    assert_eq!(trust(&ca).judge(&press), TrustDecision::Revoked);
}

/// Merges each host's list into the other, until neither changes.
fn converge(left: &TestCa, right: &TestCa) {
    for _ in 0..6 {
        let of_left = left.authority.trust().unwrap();
        let of_right = right.authority.trust().unwrap();
        let left_changed = left.authority.merge(&of_right, left.now).unwrap();
        let right_changed = right.authority.merge(&of_left, right.now).unwrap();
        if !left_changed && !right_changed {
            assert_eq!(left.authority.trust().unwrap(), right.authority.trust().unwrap());
            return;
        }
    }
    panic!("two holders answer each other for ever");
}

#[test]
fn two_holders_of_one_key_come_to_one_list() {
    let left = TestCa::new();
    let press = left.member(Role::Node, "press");
    let weld = left.member(Role::Node, "weld");
    let right = left.copy();
    left.authority.revoke(&Revoke::Node(press.node), left.now).unwrap();
    right.authority.revoke(&Revoke::Serial(weld.serial.clone()), right.now).unwrap();
    assert_eq!(left.list().number, right.list().number);
    converge(&left, &right);
    for ca in [&left, &right] {
        assert_eq!(
            (trust(ca).judge(&press), trust(ca).judge(&weld)),
            (TrustDecision::Revoked, TrustDecision::Revoked)
        );
        assert!(crl_has(ca, 0, &press.serial) && crl_has(ca, 0, &weld.serial));
    }
    // One host revokes a certificate that only the other has a record of.
    let drill = left.member(Role::Node, "drill");
    right.authority.revoke(&Revoke::Serial(drill.serial.clone()), right.now).unwrap();
    converge(&left, &right);
    assert!(left.authority.issued().unwrap()[0].revoked.is_some());
    assert!(left.renew(&drill).is_err());
}

#[test]
fn of_two_lists_that_say_the_same_one_wins() {
    let left = TestCa::new();
    let press = left.member(Role::Node, "press");
    let right = left.copy();
    for ca in [&left, &right] {
        ca.authority.revoke(&Revoke::Node(press.node), ca.now).unwrap();
    }
    assert_ne!(left.authority.trust().unwrap(), right.authority.trust().unwrap(), "signatures differ");
    converge(&left, &right);
}

#[test]
fn a_list_that_is_behind_changes_nothing_and_one_that_is_ahead_is_taken() {
    let left = TestCa::new();
    let right = left.copy();
    let old = left.authority.trust().unwrap();
    left.authority.revoke(&Revoke::Node(NodeId::from_bytes([9; 16])), left.now).unwrap();
    assert!(!left.authority.merge(&old, left.now).unwrap());
    let new = left.authority.trust().unwrap();
    assert!(right.authority.merge(&new, right.now).unwrap());
    assert_eq!(right.authority.trust().unwrap(), new);
    assert!(!right.authority.merge(&new, right.now).unwrap());
}

#[test]
fn nobody_elses_list_is_taken() {
    let ca = TestCa::new();
    let stranger = TestCa::new();
    let theirs = stranger.authority.trust().unwrap();
    assert!(matches!(ca.authority.merge(&theirs, ca.now), Err(AuthorityError::Trust(_))));
    let mut changed = list(&ca.authority.trust().unwrap());
    changed.number += 1;
    let forged = SignedTrust {
        document: rmp_serde::to_vec_named(&changed).unwrap().into(),
        signatures: ca.authority.trust().unwrap().signatures,
    };
    let refused = ca.authority.merge(&forged, ca.now);
    assert!(matches!(refused, Err(AuthorityError::Trust(TrustError::NotSigned))));
    assert_eq!(ca.list().number, 1);
}
