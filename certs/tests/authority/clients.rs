//! Clients that are read from one CA and stated to another.

use std::time::Duration;

use lineside_certs::{ApiKeyOrder, Clients, KeyRotation, StatedKey, Trust, WholeApiKey};
use lineside_wire::{ClientPolicy, KeyLimit, time::unix_seconds};

use super::test_ca::TestCa;

fn create(ca: &TestCa, name: &str) -> WholeApiKey {
    let limit = Some(KeyLimit::new("100/min".parse().unwrap(), None));
    let policy =
        ClientPolicy { limit, quotas: vec!["requests=5/day".parse().unwrap()], ..ClientPolicy::default() };
    let order = ApiKeyOrder { name: name.to_owned(), policy, lifetime: Some(Duration::from_secs(9000)) };
    ca.authority.create_key("anna", &order, ca.now).unwrap()
}

fn works(ca: &TestCa, key: &WholeApiKey) -> bool {
    let trust = Trust::own(&ca.authority.trust().unwrap()).unwrap();
    trust
        .clients()
        .flat_map(|client| client.keys)
        .any(|known| key.is(&known) && !known.is_over(unix_seconds(ca.now)))
}

fn apply(ca: &TestCa, keys: &[StatedKey]) -> Result<u64, String> {
    let clients = Clients { keys: keys.to_vec(), certificates: Vec::new() };
    ca.authority.apply_clients("ci", &clients, false, ca.now).map_err(|error| error.to_string())
}

fn keys(ca: &TestCa) -> Vec<StatedKey> {
    ca.authority.clients(ca.now).unwrap().keys
}

#[test]
fn keys_work_at_another_ca_as_they_did_and_a_revoked_one_never_returns() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let [shop, leaked] = ["shop", "leaked"].map(|name| create(&old, name));
    let before = keys(&old);
    let rotation = KeyRotation { grace: Duration::from_secs(3000), lifetime: None };
    let rotated = old.authority.rotate_key("anna", shop.id(), rotation, old.now).unwrap();
    old.authority.revoke_key(leaked.id(), old.now).unwrap();

    let exported = old.authority.clients(old.now).unwrap();
    let number = new.list().number;
    assert_eq!(new.authority.apply_clients("ci", &exported, true, new.now).unwrap(), number);
    assert_eq!(keys(&new), []);
    assert_eq!([(); 2].map(|()| apply(&new, &exported.keys)), [Ok(number + 1), Ok(number + 1)]);
    assert_eq!(keys(&new)[0], exported.keys[0]);
    assert_eq!([&shop, &rotated, &leaked].map(|key| works(&new, key)), [true, true, false]);

    assert!(apply(&new, &before).unwrap_err().contains("never returns"));
    assert!(works(&new, &rotated), "all of them change, or none");
    apply(&new, &before[..1]).unwrap();
    assert_eq!([&shop, &rotated].map(|key| works(&new, key)), [true, false]);
    assert_eq!(new.last_line()["event"], "api_key_rotated");
}

#[test]
fn a_name_passes_only_from_a_key_that_is_revoked() {
    let (ca, other) = (TestCa::new(), TestCa::new());
    let (first, second) = (create(&ca, "shop"), create(&other, "shop"));
    let [own, new] = [&ca, &other].map(|ca| keys(ca).remove(0));
    assert!(apply(&ca, std::slice::from_ref(&new)).unwrap_err().contains("shop"));
    assert!(
        apply(&ca, &[StatedKey { name: "lab".to_owned(), ..own.clone() }])
            .unwrap_err()
            .contains("cannot change")
    );
    apply(&ca, &[new, StatedKey { grant: None, ..own }]).unwrap();
    assert_eq!([&first, &second].map(|key| works(&ca, key)), [false, true]);
}
