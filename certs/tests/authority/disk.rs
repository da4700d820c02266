//! The CA's files: atomicity, permissions, locking and error messages.

use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt as _};

use lineside_certs::{Authority, AuthorityError, Revoke, Subject, TOKEN_LIFETIME, TokenOrder, TokenState};
use lineside_wire::{NodeId, Role};

use super::test_ca::{EXPORTER, FROM, TestCa, join_params, key, request};

#[test]
fn keys_and_the_registry_are_private() {
    let ca = TestCa::new();
    for name in ["registry.json", "ca-g1.key", "audit.jsonl", "lock"] {
        let mode = fs::metadata(ca.file(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    for name in ["registry.json", "ca-g1.key"] {
        fs::set_permissions(ca.file(name), fs::Permissions::from_mode(0o644)).unwrap();
        let text = Authority::load(&ca.directory()).unwrap_err().to_string();
        assert!(text.contains("chmod 600") && text.contains(name), "{text}");
        fs::set_permissions(ca.file(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
    Authority::load(&ca.directory()).unwrap();
}

#[test]
fn a_damaged_authority_is_named_and_never_replaced() {
    let ca = TestCa::new();
    for name in ["registry.json", "ca-g1.pem", "ca-g1.key"] {
        let good = fs::read(ca.file(name)).unwrap();
        for damaged in [&good[..good.len() / 2], &good[..0], &b"\xff\xfe"[..], &b"{}"[..]] {
            fs::write(ca.file(name), damaged).unwrap();
            let error = Authority::load(&ca.directory()).unwrap_err();
            assert!(
                matches!(error, AuthorityError::Damaged { .. } | AuthorityError::Locked(_)),
                "{name}: {error}"
            );
            let text = error.to_string();
            assert!(text.contains(name) && !text.contains('\n'), "{text}");
            assert!(ca.authority.create_token(&order(), ca.now).is_err() == (name == "registry.json"));
        }
        fs::remove_file(ca.file(name)).unwrap();
        let error = Authority::load(&ca.directory()).unwrap_err();
        assert!(matches!(error, AuthorityError::Incomplete(_)), "{name}: {error}");
        let created = Authority::create(&ca.directory(), "plant 2", ca.now);
        assert!(matches!(created, Err(AuthorityError::Exists(_))));
        if name == "registry.json" {
            lineside_certs::disk::write_new(&ca.file(name), &good, 0o600).unwrap();
        } else {
            fs::write(ca.file(name), good).unwrap();
            fs::set_permissions(ca.file(name), fs::Permissions::from_mode(0o600)).unwrap();
        }
    }
    assert_eq!(Authority::load(&ca.directory()).unwrap().cluster(), ca.authority.cluster());
}

#[test]
fn parts_of_two_authorities_do_not_make_one() {
    let ca = TestCa::new();
    let other = TestCa::new();
    for name in ["ca-g1.pem", "ca-g1.key", "registry.json"] {
        let own = fs::read(ca.file(name)).unwrap();
        fs::copy(other.file(name), ca.file(name)).unwrap();
        assert!(matches!(Authority::load(&ca.directory()), Err(AuthorityError::Damaged { .. })), "{name}");
        fs::write(ca.file(name), own).unwrap();
    }
    Authority::load(&ca.directory()).unwrap();
}

fn order() -> TokenOrder {
    TokenOrder { role: Role::Node, name: None, lifetime: TOKEN_LIFETIME, policy: None }
}

#[test]
fn what_two_processes_change_at_once_is_all_there_afterwards() {
    const EACH: usize = 12;
    let ca = TestCa::new();
    let other = ca.reopened();
    let work = |authority: &Authority, process: u8| {
        for turn in 0..EACH {
            let token = authority.create_token(&order(), ca.now).unwrap();
            let params = join_params(&token, Role::Node, &request(&key()));
            authority.join(&params, &EXPORTER, FROM, ca.now).unwrap();
            let node = NodeId::from_bytes([process * 100 + u8::try_from(turn).unwrap(); 16]);
            authority.revoke(&Revoke::Node(node), ca.now).unwrap();
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| work(&ca.authority, 0));
        scope.spawn(|| work(&other, 1));
    });
    let tokens = ca.authority.tokens(ca.now).unwrap();
    assert!(tokens.iter().all(|row| row.state == TokenState::Used));
    let serials: BTreeSet<_> = ca.authority.issued().unwrap().into_iter().map(|row| row.serial).collect();
    let list = ca.list();
    assert_eq!((tokens.len(), serials.len(), list.revoked_nodes.len()), (2 * EACH, 2 * EACH, 2 * EACH));
    assert_eq!(list.number, 1 + 2 * EACH as u64, "no number was used twice");
    let used = ca.audit_log().iter().filter(|line| line["event"] == "token_used").count();
    assert_eq!(used, 2 * EACH);
}

#[test]
fn of_two_that_use_one_token_at_once_one_joins() {
    let ca = TestCa::new();
    let other = ca.reopened();
    for _ in 0..5 {
        let token = ca.token(Role::Node);
        let join = |authority: &Authority| {
            let params = join_params(&token, Role::Node, &request(&key()));
            authority.join(&params, &EXPORTER, FROM, ca.now).is_ok()
        };
        let joined = std::thread::scope(|scope| {
            let left = scope.spawn(|| join(&ca.authority));
            let right = scope.spawn(|| join(&other));
            [left.join().unwrap(), right.join().unwrap()]
        });
        assert_eq!(joined.iter().filter(|joined| **joined).count(), 1);
    }
}

#[test]
fn without_a_diary_nothing_is_done() {
    let ca = TestCa::new();
    let token = ca.token(Role::Node);
    let audit_log = fs::read(ca.file("audit.jsonl")).unwrap();
    fs::remove_file(ca.file("audit.jsonl")).unwrap();
    fs::create_dir(ca.file("audit.jsonl")).unwrap();
    assert!(ca.join(&join_params(&token, Role::Node, &request(&key()))).is_err());
    assert!(ca.authority.revoke(&Revoke::Node(NodeId::from_bytes([9; 16])), ca.now).is_err());
    fs::remove_dir(ca.file("audit.jsonl")).unwrap();
    fs::write(ca.file("audit.jsonl"), audit_log).unwrap();
    assert_eq!(ca.authority.tokens(ca.now).unwrap()[0].state, TokenState::Open);
    assert!(ca.authority.issued().unwrap().is_empty() && ca.list().number == 1);
    ca.join(&join_params(&token, Role::Node, &request(&key()))).unwrap();
}

#[test]
fn a_passphrase_locks_the_key_until_it_is_taken_off() {
    let ca = TestCa::new();
    let directory = ca.directory();
    assert!(matches!(ca.authority.set_passphrase(Some("short")), Err(AuthorityError::WeakPassphrase)));
    assert!(!Authority::is_locked(&directory).unwrap());
    ca.authority.set_passphrase(Some("correct horse")).unwrap();
    assert!(Authority::is_locked(&directory).unwrap());
    assert!(!fs::read_to_string(ca.file("ca-g1.key")).unwrap().contains("PRIVATE KEY"));
    assert!(matches!(Authority::load(&directory), Err(AuthorityError::Locked(_))));
    assert!(matches!(Authority::unlock(&directory, "correct hors"), Err(AuthorityError::WrongPassphrase(_))));

    // The next generation's key uses the same passphrase.
    let other_process = Authority::unlock(&directory, "correct horse").unwrap();
    ca.authority.rotation_start(ca.now).unwrap();
    assert!(!fs::read_to_string(ca.file("ca-g2.key")).unwrap().contains("PRIVATE KEY"));
    other_process.issue(&Subject::new(Role::Node, "press"), ca.now).unwrap();
    assert_eq!(other_process.fingerprint(), ca.authority.fingerprint());

    other_process.set_passphrase(None).unwrap();
    assert!(!Authority::is_locked(&directory).unwrap());
    Authority::load(&directory).unwrap();
    let events: Vec<_> =
        ca.audit_log().iter().map(|line| line["event"].as_str().unwrap().to_owned()).collect();
    assert!(
        events.iter().any(|event| event == "passphrase_set")
            && events.last().unwrap() == "passphrase_removed"
    );
}

#[test]
fn a_change_of_the_passphrase_that_was_cut_off_leaves_one_that_opens_all() {
    let ca = TestCa::new();
    ca.authority.rotation_start(ca.now).unwrap();
    ca.authority.set_passphrase(Some("old passphrase")).unwrap();
    let old = fs::read(ca.file("ca-g2.key")).unwrap();
    ca.authority.set_passphrase(Some("new passphrase")).unwrap();
    // The power failed after the first of two renames.
    fs::rename(ca.file("ca-g2.key"), ca.file("ca-g2.key.next")).unwrap();
    lineside_certs::disk::write_new(&ca.file("ca-g2.key"), &old, 0o600).unwrap();
    Authority::unlock(&ca.directory(), "new passphrase").unwrap();
    let refused = Authority::unlock(&ca.directory(), "old passphrase");
    assert!(matches!(refused, Err(AuthorityError::WrongPassphrase(_))));
}

#[test]
fn an_authority_whose_passphrase_another_process_changed_begins_no_rotation() {
    let ca = TestCa::new();
    let other = ca.reopened();
    ca.authority.set_passphrase(Some("correct horse")).unwrap();
    assert!(matches!(other.rotation_start(ca.now), Err(AuthorityError::Locked(_))));
    other.issue(&Subject::new(Role::Node, "press"), ca.now).unwrap();
    // The other process cannot load the new key either, but can still read the trust list.
    ca.authority.rotation_start(ca.now).unwrap();
    assert_eq!(other.trust().unwrap(), ca.authority.trust().unwrap());
    let refused = other.issue(&Subject::new(Role::Node, "weld"), ca.now);
    assert!(matches!(refused, Err(AuthorityError::Locked(_))));
}
