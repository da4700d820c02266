//! Updates of policies and rotations of API keys, across CA hosts, restores and releases.

use std::{collections::BTreeMap, fs, iter, time::Duration};

use lineside_certs::{
    ApiKeyId, ApiKeyOrder, AuthorityError, KeyRotation, Subject, Trust, UnknownPolicy, WholeApiKey,
};
use lineside_wire::{ApiKey, ClientPolicy, KeyLimit, Priority, Role};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::test_ca::TestCa;

/// The policy of a key that may run all models, at the gateway's rate if `rate` is none.
fn limit(rate: &str) -> ClientPolicy {
    let limit = rate.parse().ok().map(|rate| KeyLimit::new(rate, None));
    ClientPolicy { methods: vec!["infer".to_owned()].into(), limit, ..ClientPolicy::default() }
}

fn new_name() -> String {
    format!("shop-{}", rand::random::<u64>())
}

fn create(ca: &TestCa, rate: &str) -> ApiKeyId {
    let order = ApiKeyOrder { name: new_name(), policy: limit(rate), lifetime: None };
    ca.authority.create_key("anna", &order, ca.now).unwrap().id()
}

fn trust(ca: &TestCa) -> Trust {
    Trust::own(&ca.authority.trust().unwrap()).unwrap()
}

fn limits(trust: &Trust) -> BTreeMap<ApiKeyId, ClientPolicy> {
    trust.clients().map(|client| (ApiKeyId(client.id), client.policy)).collect()
}

#[test]
fn an_update_changes_only_the_limit_and_is_audited() {
    let ca = TestCa::new();
    let id = create(&ca, "10");
    let before = trust(&ca).keys()[0].clone();
    ca.reopened().update_key("carl", id, &limit("30/min"), ca.now).unwrap();
    let line = ca.last_line();
    let seen = ["event", "from", "reason"].map(|field| line[field].as_str().unwrap());
    assert_eq!(seen, ["api_key_updated", "carl", "limit 10/s, burst 10 -> 30/min, burst 1"]);
    assert_eq!(trust(&ca).keys(), [ApiKey { rate: Some(1), ..before }]);

    // The limit outlasts a restart and further lists, and the registry's format stays.
    ca.reopened().rotation_start(ca.now).unwrap();
    assert_eq!(limits(&Trust::own(&ca.reopened().trust().unwrap()).unwrap())[&id], limit("30/min"));
    assert!(!fs::read_to_string(ca.file("registry.json")).unwrap().contains("revision"));
}

#[test]
fn a_revoked_key_and_a_burst_that_overflows_are_rejected() {
    let ca = TestCa::new();
    let id = create(&ca, "10");
    let huge = Some(KeyLimit::new("1/day".parse().unwrap(), 1_000_000.try_into().ok()));
    assert!(
        ca.authority
            .update_key("anna", id, &ClientPolicy { limit: huge, ..limit("") }, ca.now)
            .unwrap_err()
            .to_string()
            .contains("century")
    );
    ca.authority.revoke_key(id, ca.now).unwrap();
    assert!(
        ca.authority.update_key("anna", id, &limit(""), ca.now).unwrap_err().to_string().contains("revoked")
    );
}

#[test]
fn a_member_keeps_a_limit_that_a_restored_ca_lacks_and_returns_it() {
    let ca = TestCa::new();
    let id = create(&ca, "10");
    let restored = ca.copy();
    ca.authority.update_key("anna", id, &limit("30/min"), ca.now).unwrap();
    let member = trust(&ca);
    (0..2).for_each(|_| _ = create(&restored, ""));
    let stale = member.succeed(&restored.authority.trust().unwrap()).unwrap();
    assert!(limits(&stale)[&id] == limit("30/min") && stale.lacks_revocations_of(&member));

    restored.authority.merge_revocations(member.signed().unwrap(), ca.now).unwrap();
    assert_eq!(limits(&trust(&restored))[&id], limit("30/min"));
    assert!(!stale.succeed(&restored.authority.trust().unwrap()).unwrap().lacks_revocations());
}

#[test]
fn hosts_and_restores_converge_on_the_last_update_unless_the_key_is_revoked() {
    for seed in lineside_testing::seeds(6) {
        let mut random = StdRng::seed_from_u64(seed);
        let first = TestCa::new();
        let ids = ["10", "0.5", ""].map(|rate| create(&first, rate));
        let (mut expected, mut now) = (limits(&trust(&first)), first.now);
        let mut hosts = vec![first.copy(), first];
        for step in 1..20 {
            now += Duration::from_secs(60);
            let [at, other] = [0; 2].map(|_| random.random_range(0..hosts.len()));
            let (host, id) = (&hosts[at].authority, ids[random.random_range(0..3)]);
            match random.random_range(0..16) {
                0 => {
                    host.revoke_key(id, now).unwrap();
                    expected.remove(&id);
                }
                // A backup that is restored at some later time is a host that has heard nothing since.
                1 | 2 => hosts.push(hosts[at].copy()),
                3..7 => drop(host.merge(&hosts[other].authority.trust().unwrap(), now).unwrap()),
                _ => {
                    let (models, quotas) =
                        (vec![format!("m{step}")], vec![format!("{step}/day").parse().unwrap()]);
                    let new = ClientPolicy { models, quotas, ..limit(&format!("{step}/h")) };
                    let is_updated = host.update_key("anna", id, &new, now).is_ok();
                    assert!(is_updated || !expected.contains_key(&id), "seed {seed}");
                    expected.entry(id).and_modify(|limit| *limit = new);
                }
            }
        }
        let exchange = || {
            let pairs = hosts.iter().flat_map(|to| hosts.iter().map(move |from| (to, from)));
            pairs
                .filter(|(to, from)| to.authority.merge(&from.authority.trust().unwrap(), now).unwrap())
                .count()
        };
        assert!((0..6).any(|_| exchange() == 0), "seed {seed}: the hosts keep publishing");
        assert!(hosts.iter().all(|host| limits(&trust(host)) == expected), "seed {seed}");
    }
}

#[test]
fn revisions_count_toward_the_size_of_the_keys() {
    let ca = TestCa::new();
    let add = |patterns: usize| {
        let (models, methods) = (vec!["m".repeat(128); patterns], vec!["infer".to_owned()]);
        let order = ApiKeyOrder {
            name: new_name(),
            lifetime: None,
            policy: ClientPolicy { models, methods: methods.into(), ..ClientPolicy::default() },
        };
        ca.authority.create_key("anna", &order, ca.now).ok().map(|key| key.id())
    };
    let ids: Vec<_> = [16, 1].into_iter().flat_map(|patterns| iter::from_fn(move || add(patterns))).collect();
    let update = |id: &ApiKeyId| {
        let policy = ClientPolicy { limit: limit("30/min").limit, ..limits(&trust(&ca))[id].clone() };
        ca.authority.update_key("anna", *id, &policy, ca.now)
    };
    // Less than one key's room is left.
    let rejected =
        ids.iter().take(5).find(|id| matches!(update(id), Err(AuthorityError::TooManyKeys))).unwrap();
    assert_eq!(limits(&trust(&ca))[rejected].limit, None);
    ca.authority.revoke_key(ids[5], ca.now).unwrap();
    update(rejected).unwrap();
}

fn accepts(trust: &Trust, key: &WholeApiKey, now: std::time::SystemTime) -> bool {
    let now = lineside_wire::time::unix_seconds(now);
    trust.clients().flat_map(|client| client.keys).any(|known| key.is(&known) && !known.is_over(now))
}

#[test]
fn a_rotation_ends_the_old_secret_in_time_and_outlasts_a_later_update_at_a_stale_host() {
    let (ca, hour) = (TestCa::new(), Duration::from_secs(3600));
    let order = ApiKeyOrder { name: "shop".to_owned(), policy: limit("10"), lifetime: Some(2 * hour) };
    let old = ca.authority.create_key("anna", &order, ca.now).unwrap();
    assert!(matches!(ca.authority.create_key("anna", &order, ca.now), Err(AuthorityError::KeyNameTaken(_))));
    let stale = ca.copy();
    let rotation = KeyRotation { grace: hour, lifetime: Some(Some(9 * hour)) };
    let new = ca.authority.rotate_key("anna", old.id(), rotation, ca.now).unwrap();
    assert_eq!((new.id(), &ca.last_line()["event"]), (old.id(), &"api_key_rotated".into()));

    let high = ClientPolicy { priority: Priority::High, ..limit("10") };
    stale.authority.update_key("carl", old.id(), &high, ca.now + hour / 2).unwrap();
    stale.authority.merge(&ca.authority.trust().unwrap(), ca.now + hour / 2).unwrap();
    let merged = trust(&stale);
    let accepted =
        [0, 1, 8, 9].map(|hours| [&old, &new].map(|key| accepts(&merged, key, ca.now + hours * hour)));
    assert_eq!(accepted, [[true, true], [false, true], [false, true], [false, false]]);
    assert_eq!(limits(&merged)[&old.id()], high);
    // Its name is free once it has expired.
    ca.authority.create_key("anna", &order, ca.now + 9 * hour).unwrap();
}

#[test]
fn a_certificate_that_was_issued_with_a_policy_has_no_rights_where_that_is_unknown() {
    let ca = TestCa::new();
    let holder = |subject: &Subject| {
        let issued = ca.authority.issue(subject, ca.now).unwrap();
        lineside_certs::Identity::of(&issued).unwrap().holder().clone()
    };
    let [bound, free, node] =
        [Subject::with_policy("mes"), Subject::new(Role::Client, "erp"), Subject::new(Role::Node, "weld")]
            .map(|subject| holder(&subject));
    let before = trust(&ca);
    assert_eq!((before.policy_of(&bound), before.policy_of(&free)), (Err(UnknownPolicy), Ok(None)));

    let update = |peer: &lineside_certs::PeerIdentity, policy: &ClientPolicy| {
        ca.reopened()
            .update_holder("anna", (peer.node, peer.name.clone()), policy, ca.now)
            .map_err(|it| it.to_string())
    };
    update(&bound, &limit("5")).unwrap();
    assert_eq!(trust(&ca).policy_of(&bound), Ok(Some(&limit("5"))));
    assert!(update(&node, &limit("5")).unwrap_err().contains("only a client"));
    let wider = ClientPolicy { methods: vec!["keys.manage".to_owned()].into(), ..limit("") };
    assert!(update(&free, &wider).unwrap_err().contains("no method \"keys.manage\""));
    ca.authority.revoke(&lineside_certs::Revoke::Node(bound.node), ca.now).unwrap();
    assert_eq!(trust(&ca).clients().count(), 0);
}
