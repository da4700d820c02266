//! Creation, distribution and revocation of API keys.

use std::{fs, time::Duration};

use lineside_certs::{
    API_KEY_LIFETIME, ApiKeyOrder, ApiKeyState, Authority, AuthorityError, Trust, WholeApiKey,
};
use lineside_wire::ClientPolicy;

use super::test_ca::TestCa;

fn order(name: &str) -> ApiKeyOrder {
    ApiKeyOrder {
        name: name.to_owned(),
        lifetime: Some(API_KEY_LIFETIME),
        policy: ClientPolicy {
            models: vec!["defect*".to_owned()],
            methods: vec!["infer".to_owned()].into(),
            limit: "5".parse().ok().map(|rate| lineside_wire::KeyLimit::new(rate, None)),
            ..ClientPolicy::default()
        },
    }
}

/// The CA's current trust list, as loaded by a member that had no earlier one.
fn published_trust(ca: &TestCa) -> Trust {
    Trust::own(&ca.authority.trust().unwrap()).unwrap()
}

fn published_keys(ca: &TestCa) -> Vec<lineside_wire::ApiKey> {
    published_trust(ca).keys().to_vec()
}

#[test]
fn a_key_is_told_to_every_gateway_without_its_secret_and_gone_when_it_is_taken_back() {
    let ca = TestCa::new();
    let before = ca.list().number;
    let key = ca.authority.create_key("anna", &order("press-7"), ca.now).unwrap();
    let line = ca.last_line();
    assert_eq!((line["event"].as_str(), line["name"].as_str()), (Some("api_key_created"), Some("press-7")));
    assert_eq!(line["key"], key.id().to_string());
    assert_eq!(line["trust"], before + 1);
    let known = published_keys(&ca);
    let read: WholeApiKey = key.to_string().parse().unwrap();
    assert!(known.len() == 1 && read.is(&known[0]) && known[0].models == ["defect*"]);
    assert!(known[0].rate == Some(5));
    let secret = key.to_string().splitn(3, '_').nth(2).unwrap().to_owned();
    assert_eq!(secret.len(), 43, "all of it: base64url may hold the separator");
    for file in ["registry.json", "audit.jsonl"] {
        assert!(!fs::read_to_string(ca.file(file)).unwrap().contains(&secret), "{file}");
    }

    let row = ca.reopened().revoke_key(key.id(), ca.now).unwrap().unwrap();
    assert_eq!((row.name.as_str(), row.state), ("press-7", ApiKeyState::Revoked));
    assert!(published_keys(&ca).is_empty() && ca.list().number == before + 2);
    assert_eq!(ca.last_line()["event"], "api_key_revoked");
    assert_eq!(ca.authority.revoke_key(key.id(), ca.now).unwrap(), None);
    assert_eq!(ca.list().number, before + 2, "nothing to tell");
}

#[test]
fn an_order_that_could_do_nothing_is_refused_and_nothing_is_told() {
    let ca = TestCa::new();
    let before = ca.list().number;
    let with = |change: fn(&mut ApiKeyOrder)| {
        let mut order = order("press-7");
        change(&mut order);
        ca.authority.create_key("anna", &order, ca.now).unwrap_err()
    };
    let text = |change| match with(change) {
        AuthorityError::ApiKey(text) => text,
        other => panic!("{other}"),
    };
    assert!(matches!(with(|order| order.name = "a/b".to_owned()), AuthorityError::InvalidName(_)));
    assert!(text(|order| order.policy.models.clear()).contains("0 models"));
    assert!(text(|order| order.policy.models = vec!["*".to_owned(); 17]).contains("17 models"));
    assert!(text(|order| order.policy.models = vec!["../x".to_owned()]).contains("../x"));
    assert!(text(|order| order.policy.models = vec!["x".repeat(129)]).contains("pattern"));
    assert!(text(|order| order.policy.methods = vec!["infr".to_owned()].into()).contains("models.list"));
    assert!(text(|order| order.policy.methods = vec!["x*".to_owned()].into()).contains("no method"));
    assert!(text(|order| order.lifetime = Some(Duration::ZERO)).contains("1 s"));
    assert!(text(|order| order.lifetime = Some(Duration::MAX)).contains("days"));
    assert_eq!((ca.list().number, ca.authority.keys(ca.now).unwrap().len()), (before, 0));
}

#[test]
fn a_local_only_key_stays_so_through_another_holder_and_a_rotation() {
    let ca = TestCa::new();
    let elsewhere = ca.copy();
    let local = |methods: usize| ApiKeyOrder {
        policy: ClientPolicy {
            methods: [vec!["infer".to_owned(); methods], vec!["local-only".to_owned()]].concat().into(),
            ..order("press-7").policy
        },
        ..order("press-7")
    };
    for methods in [0, 16] {
        let error = ca.authority.create_key("anna", &local(methods), ca.now).unwrap_err().to_string();
        assert!(error.contains("needs 1 to 15"), "{error}");
    }
    ca.authority.create_key("anna", &local(15), ca.now).unwrap();
    elsewhere.authority.merge(&ca.authority.trust().unwrap(), ca.now).unwrap();
    elsewhere.authority.rotation_start(ca.now).unwrap();
    assert!(
        matches!(&elsewhere.list().keys[..], [key] if key.methods.local_only && key.methods.allows("infer"))
    );
}

#[test]
fn a_key_of_an_encrypted_authority_needs_its_passphrase() {
    let ca = TestCa::new();
    ca.authority.set_passphrase(Some("correct horse")).unwrap();
    assert!(matches!(Authority::load(&ca.directory()), Err(AuthorityError::Locked(_))));
    let unlocked = Authority::unlock(&ca.directory(), "correct horse").unwrap();
    unlocked.create_key("anna", &order("press-7"), ca.now).unwrap();
    assert_eq!(published_keys(&ca).len(), 1);
}

#[test]
fn a_copy_that_made_changes_alone_does_not_bring_a_key_back_once_it_hears_of_it() {
    let ca = TestCa::new();
    let gone = order("gone");
    let gone = ca.authority.create_key("anna", &gone, ca.now).unwrap();
    let elsewhere = ca.copy();
    let member = Trust::own(&ca.authority.trust().unwrap()).unwrap();
    ca.authority.revoke_key(gone.id(), ca.now).unwrap();
    let member = member.succeed(&ca.authority.trust().unwrap()).unwrap();
    assert!(member.keys().is_empty());
    // The stale copy publishes until its list has the higher number.
    for name in ["kept-1", "kept-2", "kept-3"] {
        elsewhere.authority.create_key("anna", &order(name), ca.now).unwrap();
    }
    let stale = member.succeed(&elsewhere.authority.trust().unwrap()).unwrap();
    assert!(stale.keys().iter().all(|key| key.name.starts_with("kept")) && stale.lacks_revocations());
    // A member that starts with that list accepts the revoked key, until the copy merges the earlier list.
    assert!(published_trust(&elsewhere).keys().iter().any(|key| key.name == "gone"));
    elsewhere.authority.merge(member.signed().unwrap(), ca.now).unwrap();
    let repaired = stale.succeed(&elsewhere.authority.trust().unwrap()).unwrap();
    assert!(!repaired.lacks_revocations() && repaired.keys().len() == 3);
    assert!(published_trust(&elsewhere).keys().iter().all(|key| key.name.starts_with("kept")));
}

#[test]
fn two_machines_with_the_key_come_to_one_list_of_keys() {
    let ca = TestCa::new();
    let old = ca.authority.create_key("anna", &order("old"), ca.now).unwrap();
    let elsewhere = ca.copy();
    let copy = &elsewhere.authority;
    ca.authority.revoke_key(old.id(), ca.now).unwrap();
    copy.create_key("anna", &order("of the copy"), ca.now).unwrap();
    let ours = ca.authority.trust().unwrap();
    let theirs = copy.trust().unwrap();
    assert!(ca.authority.merge(&theirs, ca.now).unwrap());
    copy.merge(&ours, ca.now).unwrap();
    for _ in 0..3 {
        ca.authority.merge(&copy.trust().unwrap(), ca.now).unwrap();
        copy.merge(&ca.authority.trust().unwrap(), ca.now).unwrap();
    }
    assert_eq!(ca.authority.trust().unwrap(), copy.trust().unwrap());
    assert_eq!(published_keys(&ca).iter().map(|key| key.name.as_str()).collect::<Vec<_>>(), ["of the copy"]);
}
