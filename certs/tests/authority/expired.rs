//! Renewal of expired certificates.

use std::time::Duration;

use lineside_certs::{CertificateRequest, Identity, Lifetimes, RenewRefusal, Revoke, Subject, Trust};
use lineside_wire::{Enrolled, Role};

use super::test_ca::{EXPORTER, FROM, TestCa};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Issues an identity, including its private key.
fn machine(ca: &TestCa, role: Role, name: &str) -> Identity {
    Identity::of(&ca.authority.issue(&Subject::new(role, name), ca.now).unwrap()).unwrap()
}

/// Calls `enrol.renew` with a proof that is bound to `exporter`.
fn renew_with(
    ca: &TestCa,
    machine: &Identity,
    request: &CertificateRequest,
    exporter: [u8; 32],
) -> Result<Enrolled, RenewRefusal> {
    let params = request.renew_expired_params(machine, &exporter).unwrap();
    ca.authority.renew_expired(&params, &EXPORTER, FROM, ca.now)
}

fn renew(ca: &TestCa, machine: &Identity) -> Result<Identity, RenewRefusal> {
    let request = CertificateRequest::new();
    let answer = renew_with(ca, machine, &request, EXPORTER)?;
    Ok(Identity::of(&request.renew(machine, &answer).unwrap()).unwrap())
}

#[test]
fn a_machine_that_was_off_for_most_of_a_year_comes_back_as_the_one_that_it_was() {
    let mut ca = TestCa::new();
    let press = machine(&ca, Role::Node, "press");
    ca.advance(360 * DAY);
    press.check_validity(ca.now).unwrap_err();
    let back = renew(&ca, &press).unwrap();
    assert_eq!((back.node(), back.role(), back.name()), (press.node(), press.role(), press.name()));
    back.check_validity(ca.now).unwrap();
    let line = ca.last_line();
    assert_eq!(
        (&line["event"], &line["replaces"]),
        (&"certificate_renewed".into(), &press.holder().serial[..].into())
    );
}

#[test]
fn beyond_the_limit_and_where_there_is_none_it_joins_anew() {
    for (limit, off) in [(DAY * 365, DAY * 380), (Duration::ZERO, DAY * 15), (Duration::ZERO, DAY * 14)] {
        let mut ca = TestCa::new();
        let lifetimes = Lifetimes { renew_expired_within: limit, ..Lifetimes::default() };
        ca.authority = ca.reopened().with_lifetimes(lifetimes);
        let press = machine(&ca, Role::Node, "press");
        ca.advance(off);
        let refused = renew(&ca, &press).err().unwrap();
        assert!(refused.to_string().contains("join again"), "{refused}");
    }
}

#[test]
fn a_machine_that_was_revoked_is_shown_the_list_that_says_so_and_gets_nothing() {
    let mut ca = TestCa::new();
    let press = machine(&ca, Role::Node, "press");
    let weld = machine(&ca, Role::Node, "weld");
    ca.authority.revoke(&Revoke::Node(press.node()), ca.now).unwrap();
    ca.advance(20 * DAY);
    // This certificate has already expired.
    ca.authority.revoke(&Revoke::Serial(weld.holder().serial.clone()), ca.now).unwrap();
    ca.advance(200 * DAY);
    for machine in [&press, &weld] {
        let request = CertificateRequest::new();
        let answer = renew_with(&ca, machine, &request, EXPORTER).unwrap();
        assert!(answer.certificates.is_empty());
        let updated = machine.trust().succeed(&answer.trust).unwrap();
        assert!(
            machine.with_trust(updated).check_validity(ca.now).unwrap_err().to_string().contains("revoked")
        );
        assert_eq!(ca.last_line()["event"], "renewal_refused");
    }
}

#[test]
fn a_second_holder_of_the_key_renews_only_the_successor_of_what_it_knows() {
    let mut ca = TestCa::new();
    let known = ["press", "weld", "paint"].map(|name| machine(&ca, Role::Node, name));
    let mut other = ca.copy();
    ca.advance(DAY);
    let [press, weld, paint] = known.map(|machine| renew(&ca, &machine).unwrap());
    let stranger = machine(&ca, Role::Node, "lathe");
    ca.authority.revoke(&Revoke::Serial(weld.holder().serial.clone()), ca.now).unwrap();
    ca.authority.revoke(&Revoke::Node(paint.node()), ca.now).unwrap();
    other.advance(20 * DAY);
    other.authority.merge(&ca.authority.trust().unwrap(), other.now).unwrap();

    renew(&other, &press).unwrap();
    assert!(matches!(renew(&other, &press), Err(RenewRefusal::Unknown)), "it has a newer one");
    assert!(matches!(renew(&other, &stranger), Err(RenewRefusal::Unknown)));
    for revoked in [&weld, &paint] {
        let answer = renew_with(&other, revoked, &CertificateRequest::new(), EXPORTER).unwrap();
        assert!(answer.certificates.is_empty());
    }
}

#[test]
fn a_longer_limit_does_not_bring_back_a_certificate_whose_revocation_is_forgotten() {
    let mut ca = TestCa::new();
    let lifetimes = Lifetimes { renew_expired_within: Duration::ZERO, ..Lifetimes::default() };
    ca.authority = ca.reopened().with_lifetimes(lifetimes);
    let press = machine(&ca, Role::Node, "press");
    ca.authority.revoke(&Revoke::Serial(press.holder().serial.clone()), ca.now).unwrap();
    ca.advance(20 * DAY);
    // Any change prunes expired entries.
    machine(&ca, Role::Node, "weld");
    ca.authority = ca.reopened().with_lifetimes(Lifetimes::default());
    assert!(matches!(renew(&ca, &press), Err(RenewRefusal::Unknown)));
}

#[test]
fn what_another_holder_revoked_stays_revoked_after_its_end() {
    let mut ca = TestCa::new();
    let press = machine(&ca, Role::Node, "press");
    let mut other = ca.copy();
    // The first host is offline during the revocation, and merges a month later.
    other.authority.revoke(&Revoke::Serial(press.holder().serial.clone()), other.now).unwrap();
    ca.advance(30 * DAY);
    other.advance(30 * DAY);
    machine(&other, Role::Node, "weld");
    ca.authority.merge(&other.authority.trust().unwrap(), ca.now).unwrap();
    let answer = renew_with(&ca, &press, &CertificateRequest::new(), EXPORTER).unwrap();
    assert!(answer.certificates.is_empty());
}

#[test]
fn a_proof_is_good_for_one_connection_and_one_request() {
    let mut ca = TestCa::new();
    let press = machine(&ca, Role::Node, "press");
    let thief = machine(&ca, Role::Node, "thief");
    ca.advance(20 * DAY);
    let request = CertificateRequest::new();
    let relayed = renew_with(&ca, &press, &request, [8; 32]);
    assert!(matches!(relayed, Err(RenewRefusal::Unknown)));
    let good = request.renew_expired_params(&press, &EXPORTER).unwrap();
    let mut other_request = good.clone();
    other_request.csr = CertificateRequest::new().csr().to_vec().into();
    let mut of_another = good.clone();
    of_another.certificate = request.renew_expired_params(&thief, &EXPORTER).unwrap().certificate;
    for changed in [other_request, of_another] {
        let refused = ca.authority.renew_expired(&changed, &EXPORTER, FROM, ca.now);
        assert!(matches!(refused, Err(RenewRefusal::Unknown)));
    }
    let cluster = TestCa::new();
    assert!(matches!(renew(&cluster, &press), Err(RenewRefusal::Unknown)), "another cluster's");
    ca.authority.renew_expired(&good, &EXPORTER, FROM, ca.now).unwrap();
}

#[test]
fn nobody_has_an_administrators_certificate_renewed() {
    let mut ca = TestCa::new();
    let anna = machine(&ca, Role::Admin, "anna");
    ca.advance(DAY + Duration::from_secs(60));
    assert!(matches!(renew(&ca, &anna), Err(RenewRefusal::Role(Role::Admin))));
    ca.advance(2 * DAY);
    machine(&ca, Role::Node, "weld");
    assert!(matches!(renew(&ca, &anna), Err(RenewRefusal::Unknown)));
}

#[test]
fn what_was_signed_by_a_clock_that_was_ahead_is_replaced_by_one_that_ends_earlier() {
    let mut ca = TestCa::new();
    ca.advance(30 * DAY);
    let press = machine(&ca, Role::Node, "press");
    ca.now -= 30 * DAY;
    press.check_validity(ca.now).unwrap();
    let renewed = renew(&ca, &press).unwrap();
    assert!(renewed.not_after() < press.not_after() && renewed.not_before() < ca.now);
    assert!(Trust::own(&ca.authority.trust().unwrap()).unwrap().stamp().number != 0);
}
