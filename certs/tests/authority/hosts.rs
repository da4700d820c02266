//! The CA's transfer to another member, and a CA that was restored.

use std::{fs, path::Path, time::Duration};

use lineside_certs::{
    Authority, AuthorityError, Identity, RenewRefusal, Revoke, Subject, TOKEN_LIFETIME, TokenOrder,
    TokenState, TransferError, Trust,
};
use lineside_wire::{NodeId, Role};

use super::test_ca::TestCa;

const STRANGER: NodeId = NodeId::from_bytes([9; 16]);

fn machine(ca: &TestCa, name: &str) -> Identity {
    Identity::of(&ca.authority.issue(&Subject::new(Role::Node, name), ca.now).unwrap()).unwrap()
}

fn trust(authority: &Authority) -> Trust {
    Trust::own(&authority.trust().unwrap()).unwrap()
}

fn send(ca: &TestCa, to: NodeId, directory: &Path) -> Result<bool, TransferError> {
    let transfer = ca.authority.export(to, "weld", ca.now).unwrap();
    Authority::import(directory, &transfer, (to, &trust(&ca.authority)), "admin press", ca.now)
}

#[test]
fn a_transfer_stays_encrypted_leaves_the_tokens_behind_and_is_audited_twice() {
    let (ca, home) = (TestCa::new(), tempfile::tempdir().unwrap());
    let (weld, directory) = (machine(&ca, "weld").node(), home.path().join("ca"));
    ca.token(Role::Node);
    ca.authority.set_passphrase(Some("correct horse")).unwrap();
    assert!(!send(&ca, weld, &directory).unwrap());
    assert!(matches!(Authority::load(&directory), Err(AuthorityError::Locked(_))));
    let second = Authority::unlock(&directory, "correct horse").unwrap();
    assert_eq!((second.fingerprint(), second.tokens(ca.now).unwrap().len()), (ca.authority.fingerprint(), 0));
    assert_eq!(ca.last_line()["event"], "ca_key_sent");
    let audit = fs::read_to_string(directory.join("audit.jsonl")).unwrap();
    assert!(audit.contains("ca_key_received") && audit.contains("admin press"), "{audit}");

    ca.authority.set_passphrase(None).unwrap();
    assert!(matches!(send(&ca, weld, &directory), Err(TransferError::Unencrypted)));
}

#[test]
fn a_transfer_that_is_redirected_changed_or_foreign_writes_nothing() {
    let (ca, home) = (TestCa::new(), tempfile::tempdir().unwrap());
    let (weld, directory) = (machine(&ca, "weld"), home.path().join("ca"));
    let import =
        |transfer: &[u8], own| Authority::import(&directory, transfer, (own, weld.trust()), "", ca.now);
    let good = ca.authority.export(weld.node(), "weld", ca.now).unwrap();
    assert!(matches!(import(&good, STRANGER), Err(TransferError::OtherNode(_))));
    let mut changed = good.clone();
    *changed.last_mut().unwrap() ^= 1;
    let foreign = TestCa::new().authority.export(weld.node(), "weld", ca.now).unwrap();
    for transfer in [changed, foreign, good[..good.len() / 2].to_vec(), Vec::new()] {
        assert!(matches!(import(&transfer, weld.node()), Err(TransferError::NotSigned)));
    }
    assert!(!directory.exists());
    ca.authority.revoke(&Revoke::Node(weld.node()), ca.now).unwrap();
    assert!(matches!(ca.authority.export(weld.node(), "weld", ca.now), Err(AuthorityError::RevokedNode(_))));
}

#[test]
fn the_new_key_reaches_a_host_without_undoing_its_own_changes() {
    let first = TestCa::new();
    let second = first.copy();
    let weld = machine(&second, "weld").node();
    second.authority.revoke(&Revoke::Node(STRANGER), second.now).unwrap();
    first.authority.rotation_start(first.now).unwrap();
    assert!(send(&first, weld, &second.directory()).unwrap(), "the first has not seen that revocation");
    let reopened = second.reopened();
    reopened.publish(second.now).unwrap();
    assert!(reopened.is_current() && reopened.generation() == 2 && trust(&reopened).has_revoked(STRANGER));
    assert!(reopened.issued().unwrap().iter().any(|row| row.node == weld));

    first.authority.rotation_finish(first.now).unwrap();
    send(&first, weld, &second.directory()).unwrap();
    assert!(!second.file("ca-g1.key").exists() && second.reopened().is_current());
}

#[test]
fn an_old_key_does_not_replace_that_of_a_rotation() {
    let first = TestCa::new();
    let second = first.copy();
    second.authority.rotation_start(second.now).unwrap();
    assert!(matches!(send(&first, STRANGER, &second.directory()), Err(TransferError::NotSigned)));
    assert_eq!(second.reopened().generation(), 2);
}

#[test]
fn an_offered_list_adds_its_revocations_once() {
    let first = TestCa::new();
    let press = machine(&first, "press");
    let lost = first.copy();
    lost.authority.revoke(&Revoke::Serial(press.holder().serial.clone()), lost.now).unwrap();
    for id in [1, 2] {
        first.authority.revoke(&Revoke::Node(NodeId::from_bytes([id; 16])), first.now).unwrap();
    }
    let (before, offered) = (trust(&lost.authority), lost.authority.trust().unwrap());
    let lacks = || before.succeed(&first.authority.trust().unwrap()).unwrap().lacks_revocations_of(&before);
    assert!(lacks());
    assert!(first.authority.merge_revocations(&offered, first.now).unwrap());
    assert!(!lacks() && !first.authority.merge_revocations(&offered, first.now).unwrap());
}

#[test]
fn a_restored_ca_signs_no_list_until_it_resumes_and_then_keeps_later_revocations() {
    let live = TestCa::new();
    let (old, weld) = (machine(&live, "press"), machine(&live, "weld"));
    live.token(Role::Node);
    let mut restored = live.copy();
    live.authority.revoke(&Revoke::Node(STRANGER), live.now).unwrap();
    assert_eq!(Authority::hold(&restored.directory(), old.node(), restored.now).unwrap(), [weld.node()]);
    assert_eq!(restored.authority.tokens(restored.now).unwrap()[0].state, TokenState::Revoked);

    // The list becomes old enough for a renewal to re-sign it.
    restored.advance(Duration::from_secs(8 * 24 * 3600));
    let (ca, now, newest) = (&restored.authority, restored.now, live.authority.trust().unwrap());
    restored.renew(weld.holder()).unwrap();
    let token = TokenOrder { role: Role::Node, name: None, lifetime: TOKEN_LIFETIME, policy: None };
    let errors = [
        ca.revoke(&Revoke::Node(weld.node()), now).err(),
        ca.create_token(&token, now).err(),
        ca.issue(&Subject::new(Role::Admin, "anna"), now).err(),
        ca.export(weld.node(), "weld", now).err(),
    ];
    assert!(errors.iter().all(|error| matches!(error, Some(AuthorityError::Held))), "{errors:?}");
    assert!(!ca.merge(&newest, now).unwrap() && restored.list().number == 1);

    assert!(ca.resume(Some(&newest), now).unwrap().contains(&old.node()));
    let list = trust(&live.authority).succeed(&ca.trust().unwrap()).unwrap();
    assert!(list.has_revoked(old.node()) && !list.lacks_revocations() && !ca.is_held());
}

#[test]
fn only_its_own_key_has_a_replaced_identity_revoked() {
    let ca = TestCa::new();
    let [old, new, thief] = ["press", "press", "thief"].map(|name| machine(&ca, name));
    let proof = old.replacement_proof(new.node()).unwrap();
    let mut forged = thief.replacement_proof(thief.node()).unwrap();
    forged.certificate.clone_from(&proof.certificate);
    for wrong in [&proof, &forged] {
        assert!(matches!(ca.authority.replace(thief.node(), wrong, ca.now), Err(RenewRefusal::Unknown)));
    }
    assert!(!trust(&ca.authority).has_revoked(old.node()));
    ca.authority.replace(new.node(), &proof, ca.now).unwrap();
    assert!(trust(&ca.authority).has_revoked(old.node()));

    ca.authority.revoke(&Revoke::Serial(new.holder().serial.clone()), ca.now).unwrap();
    let stolen = new.replacement_proof(thief.node()).unwrap();
    assert!(matches!(ca.authority.replace(thief.node(), &stolen, ca.now), Err(RenewRefusal::Revoked)));
}
