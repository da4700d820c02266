use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use lineside_wire::{API_KEYS_MAX, API_KEYS_REVOKED_MAX, REVOKED_MAX, Role};
use proptest::prelude::*;
use serde_bytes::ByteArray;

use super::*;
use crate::{ApiKeyId, ApiKeyState, TokenId, TokenState, x509::since_1970};

/// A cluster's registry, with unsigned trust lists.
struct TestCa {
    registry: Registry,
    /// Gives the same list a different hash on each CA host.
    host: u64,
    now: u64,
}

impl TestCa {
    fn new() -> Self {
        let mut ca = Self {
            registry: Registry::new(ClusterId::from_bytes([1; 16]), "plant", [1; 32]),
            host: 0,
            now: 1_000,
        };
        ca.publish(0);
        ca
    }

    fn now(&self) -> SystemTime {
        since_1970(self.now)
    }

    fn publish(&mut self, above: u64) {
        let plan = self.registry.plan(above, self.now());
        let mut hasher = DefaultHasher::new();
        (format!("{plan:?}"), self.host).hash(&mut hasher);
        let hash = hasher.finish();
        let published = PublishedList {
            number: plan.number,
            hash,
            signed_at: plan.signed_at,
            ..PublishedList::default()
        };
        self.registry.publish(published);
    }

    fn token(&mut self, id: u8, lifetime: u64) -> bool {
        let token = NewToken {
            policy: None,
            id: TokenId([id; 8]),
            key: [id; 32],
            role: Role::Node,
            name: None,
            expires: self.now + lifetime,
        };
        self.registry.add_token(token, self.now()).is_ok()
    }

    /// Joins as a transaction does, and returns the serial number in the response.
    fn join(&mut self, id: u8, key: u8) -> Option<String> {
        let token = TokenId([id; 8]);
        self.registry.admit(token, Role::Node, self.now()).ok()?;
        if let Some(used) = self.registry.previous_use(token, &[key; 32]).ok()? {
            return Some(used.serial.clone());
        }
        let row = self.issue(u64::from(id) << 32 | self.now, 100_000);
        let node = row.node;
        let serial = row.serial.clone();
        let used = Used { at: self.now, node, key: [key; 32], serial, certificates: Vec::new() };
        self.registry.use_token(token, used).ok()?;
        Some(row.serial)
    }

    fn issue(&mut self, what: u64, lifetime: u64) -> IssuedRow {
        let node = NodeId::from_bytes((what as u128).to_be_bytes());
        let row = IssuedRow {
            serial: format!("40{what:030x}"),
            node,
            role: Role::Node,
            name: "press".to_owned(),
            generation: self.registry.issuing().number,
            issued: self.now,
            not_after: self.now + lifetime,
            revoked: None,
        };
        self.registry.record(row.clone(), self.now());
        row
    }

    /// Creates an API key. Returns `false` at the limit.
    fn make_key(&mut self, id: u64, expires: Option<u64>) -> bool {
        let key = ApiKey {
            id: ByteArray::new(id.to_be_bytes()),
            hash: ByteArray::new([1; 32]),
            name: "press-7".to_owned(),
            models: vec!["*".to_owned()],
            methods: vec!["infer".to_owned()].into(),
            expires,
            rate: None,
            burst: None,
        };
        self.registry.add_key(&key, self.now()).is_ok()
    }

    /// Creates an API key and publishes a trust list.
    fn key(&mut self, id: u64, expires: Option<u64>) -> bool {
        let made = self.make_key(id, expires);
        if made {
            self.publish(0);
        }
        made
    }

    fn revoke_key(&mut self, id: u64) -> bool {
        let revoked = self.registry.revoke_key(ApiKeyId(id.to_be_bytes()), self.now()).is_some();
        if revoked {
            self.publish(0);
        }
        revoked
    }

    /// The ids of the live keys in the current list.
    fn live(&self) -> Vec<u64> {
        let remote = self.remote();
        remote.keys.live.keys().map(|id| u64::from_be_bytes(*id)).collect()
    }

    fn remote(&self) -> RemoteList {
        let plan = self.registry.plan(0, self.now());
        let authorities =
            plan.authorities.into_iter().zip(&self.registry.generations).map(|((number, revoked), one)| {
                let fingerprint = one.fingerprint;
                let crl_number = one.crl_number;
                RemoteAuthority { generation: number, fingerprint, crl_number, revoked }
            });
        RemoteList {
            published: self.registry.trust.clone(),
            authorities: authorities.collect(),
            nodes: plan.revoked_nodes.into_iter().collect(),
            keys: self.registry.listed_keys(self.now),
        }
    }

    fn merge(&mut self, remote: &RemoteList) -> Merged {
        let merged = self.registry.merge(remote, Duration::from_secs(100_000), self.now()).unwrap();
        if let Merged::Publish(above) = merged {
            self.publish(above);
        }
        merged
    }
}

#[test]
fn a_registry_reads_as_it_was_written() {
    let mut ca = TestCa::new();
    ca.token(1, 100);
    ca.join(1, 1).unwrap();
    ca.registry.begin_rotation([2; 32]);
    ca.registry.revoke_node(NodeId::from_bytes([9; 16]), ca.now()).unwrap();
    assert!(!ca.registry.to_json().contains("keys\""), "one without keys reads for releases that knew none");
    assert!(ca.key(1, None) && ca.key(2, Some(5_000)) && ca.revoke_key(2));
    assert_eq!(Registry::from_json(&ca.registry.to_json()).unwrap(), ca.registry);
}

#[test]
fn a_registry_that_says_more_or_less_than_it_can_is_refused() {
    let text = TestCa::new().registry.to_json();
    for wrong in [
        text.replace("\"layout\":1", "\"layout\":2"),
        text.replace("\"number\":1,\"hash\"", "\"number\":0,\"hash\""),
        text.replace("\"tokens\"", "\"coins\""),
        text[..text.len() - 3].to_owned(),
        text.clone() + "x",
    ] {
        assert!(Registry::from_json(&wrong).is_err(), "{wrong}");
    }
}

#[test]
fn open_tokens_have_a_bound_and_used_ones_make_room() {
    let mut ca = TestCa::new();
    for id in 0..=u8::MAX {
        assert!(ca.token(id, 100));
    }
    assert_eq!(usize::from(u8::MAX) + 1, OPEN_TOKENS_MAX);
    assert!(!ca.token(0, 100));
    assert!(ca.registry.revoke_token(TokenId([7; 8]), ca.now()));
    assert!(ca.token(7, 100));
    ca.now += 100;
    assert!(ca.token(8, 100), "expired ones do not count");
}

#[test]
fn a_token_made_by_a_clock_that_was_ahead_is_good_for_its_own_time_alone() {
    let mut ca = TestCa::new();
    ca.now += 30 * DAY;
    assert!(ca.token(1, 900));
    ca.now -= 30 * DAY;
    assert!(ca.token(2, 900));
    ca.now += 899;
    assert!(ca.registry.admit(TokenId([1; 8]), Role::Node, ca.now()).is_ok());
    ca.now += 1;
    assert_eq!(ca.registry.admit(TokenId([1; 8]), Role::Node, ca.now()), Err(TokenRefusal::Expired));
}

#[test]
fn closed_tokens_are_forgotten_oldest_first() {
    let mut ca = TestCa::new();
    for _ in 0..=CLOSED_TOKENS_MAX {
        assert!(ca.token(1, 100));
        assert!(ca.registry.revoke_token(TokenId([1; 8]), ca.now()));
    }
    assert!(ca.token(2, 100));
    let rows = ca.registry.token_rows(ca.now());
    assert_eq!((rows.len(), rows[0].state), (CLOSED_TOKENS_MAX + 1, TokenState::Open));
}

#[test]
fn certificates_that_are_over_are_forgotten_first() {
    let mut ca = TestCa::new();
    for what in 0..10 {
        ca.issue(what, 1);
    }
    ca.now += DAY + 1;
    for what in 10..ISSUED_MAX as u64 + 10 {
        ca.issue(what, 100);
    }
    let oldest = |ca: &TestCa| ca.registry.issued().pop().unwrap().serial;
    assert_eq!((ca.registry.issued().len(), oldest(&ca)), (ISSUED_MAX, format!("40{:030x}", 10)));
    ca.issue(1 << 40, 100);
    assert_eq!((ca.registry.issued().len(), oldest(&ca)), (ISSUED_MAX, format!("40{:030x}", 11)));
}

#[test]
fn what_decides_whether_a_member_comes_back_is_remembered_for_the_limit() {
    let mut ca = TestCa::new();
    ca.registry = ca.registry.clone().renewable_for(Duration::from_secs(100 * DAY));
    let renewed: Vec<_> =
        (0..10).map(|what| IssuedRow { serial: format!("41{what}"), ..ca.issue(1, 100) }).collect();
    renewed.iter().for_each(|row| ca.registry.record(row.clone(), ca.now()));
    let admin = IssuedRow { role: Role::Admin, ..ca.issue(2, 100) };
    let stolen = ca.issue(3, 100);
    ca.registry.record(IssuedRow { serial: "42".to_owned(), ..admin.clone() }, ca.now());
    ca.registry.revoke_serial(&stolen.serial, Duration::ZERO, ca.now()).unwrap();
    let knows = |ca: &TestCa, row: &IssuedRow| ca.registry.find(row.node, &row.serial).is_some();

    ca.now += 90 * DAY;
    ca.registry.prune_expired(ca.now());
    let newest: Vec<bool> = renewed.iter().map(|row| knows(&ca, row)).collect();
    assert_eq!(newest, [vec![false; 6], vec![true; 4]].concat(), "an answer may have been lost");
    assert!(ca.registry.find(admin.node, "42").is_none(), "an admin's is never renewed");
    assert!(ca.registry.is_revoked(stolen.node, &stolen.serial), "nobody forgets that first");
    assert!(ca.registry.find(stolen.node, &stolen.serial).unwrap().revoked.is_some());

    ca.now += 10 * DAY + 100;
    ca.registry.prune_expired(ca.now());
    assert!(ca.registry.issued().is_empty() && !ca.registry.is_revoked(stolen.node, &stolen.serial));
}

#[test]
#[ignore = "a long run"]
fn revocations_have_a_bound_and_what_is_over_makes_room() {
    let mut ca = TestCa::new();
    for what in 0..REVOKED_MAX as u64 {
        let row = ca.issue(what, 100);
        ca.registry.revoke_serial(&row.serial, Duration::ZERO, ca.now()).unwrap();
    }
    let before = ca.registry.clone();
    let one_more = ca.registry.revoke_node(NodeId::from_bytes([9; 16]), ca.now());
    assert_eq!((one_more, ca.registry == before), (Err(ListFull), true));
    ca.now += DAY + 100;
    ca.registry.revoke_node(NodeId::from_bytes([9; 16]), ca.now()).unwrap();
}

#[test]
fn a_node_with_any_number_of_certificates_can_be_revoked_and_leaves_room_for_others() {
    let mut ca = TestCa::new();
    let node = NodeId::from_bytes([7; 16]);
    for what in 0..REVOKED_MAX as u64 + 10 {
        let row = IssuedRow { node, serial: format!("41{what:030x}"), ..ca.issue(what, 100) };
        ca.registry.record(row, ca.now());
    }
    let revoked = ca.registry.revoke_node(node, ca.now()).unwrap();
    assert_eq!(revoked.rows.len(), REVOKED_MAX + 10);
    assert!(revoked.rows.iter().all(|row| row.revoked.is_some()));
    let listed = ca.registry.serials_of(1);
    assert_eq!(listed.len(), REVOKED_MAX / 2 - 1);
    assert!(listed.iter().any(|(serial, _)| *serial == format!("41{:030x}", REVOKED_MAX + 9)), "the newest");
    ca.registry.revoke_node(NodeId::from_bytes([8; 16]), ca.now()).unwrap();
}

#[test]
fn a_node_waits_until_its_newest_certificate_is_of_the_new_generation() {
    let mut ca = TestCa::new();
    let press = ca.issue(1, 100);
    let weld = ca.issue(2, 100);
    ca.issue(3, 10);
    ca.registry.begin_rotation([2; 32]);
    ca.now += 10;
    ca.issue(1, 100);
    let waiting = ca.registry.rotation(ca.now()).waiting;
    assert_eq!(waiting.iter().collect::<Vec<_>>(), [&weld], "one renewed, one is over");
    ca.registry.revoke_node(weld.node, ca.now()).unwrap();
    assert!(ca.registry.rotation(ca.now()).waiting.is_empty());
    assert_eq!(press.generation, 1);
}

#[test]
fn a_key_is_in_force_until_a_day_after_its_end_and_listed_until_it_is_removed() {
    let mut ca = TestCa::new();
    let states =
        |ca: &TestCa| -> Vec<_> { ca.registry.key_rows(ca.now()).into_iter().map(|row| row.state).collect() };
    assert!(ca.key(1, Some(ca.now + 100)) && ca.key(2, None));
    ca.now += 100;
    assert_eq!((states(&ca), ca.live()), (vec![ApiKeyState::Live, ApiKeyState::Expired], vec![1, 2]));
    ca.now += DAY;
    assert_eq!((states(&ca).len(), ca.live()), (2, vec![2]));
    assert!(ca.revoke_key(1) && !ca.revoke_key(1) && ca.revoke_key(2));
    assert!(ca.live().is_empty());
    // A long-expired key needs no revocation entry, but a stale copy could always reinstate the other.
    assert_eq!(ca.remote().keys.revoked.len(), 1);
    assert_eq!(states(&ca), [ApiKeyState::Revoked], "the one that was in force");
    ca.now += DAY;
    assert!(states(&ca).is_empty());
}

#[test]
fn keys_have_a_bound_and_what_is_over_makes_room() {
    let mut ca = TestCa::new();
    for id in 0..API_KEYS_MAX as u64 {
        assert!(ca.make_key(id, (id == 7).then_some(ca.now + 10)));
    }
    assert!(!ca.make_key(1 << 40, None));
    ca.now += DAY + 10;
    assert!(ca.make_key(1 << 40, None) && !ca.make_key(1 << 41, None));
}

#[test]
fn a_key_can_be_taken_back_however_many_were_before() {
    let mut ca = TestCa::new();
    for id in 0..API_KEYS_REVOKED_MAX as u64 + 10 {
        ca.now += 1;
        assert!(ca.make_key(id, None));
        assert!(ca.registry.revoke_key(ApiKeyId(id.to_be_bytes()), ca.now()).is_some());
    }
    let gone = ca.remote().keys.revoked;
    assert_eq!(gone.len(), API_KEYS_REVOKED_MAX);
    assert_eq!(gone.keys().next(), Some(&10_u64.to_be_bytes()), "the oldest are forgotten first");
}

#[test]
fn keys_of_both_holders_stay_and_what_either_took_back_is_gone() {
    let mut one = TestCa::new();
    assert!(one.key(1, None) && one.key(2, None) && one.key(3, None));
    let mut two = TestCa { registry: one.registry.clone(), host: 1, now: one.now };
    assert!(one.revoke_key(1) && one.key(4, None));
    assert!(two.revoke_key(2) && two.key(5, None));
    // The lists have the same number, but different contents.
    assert_eq!(one.registry.trust.number, two.registry.trust.number);
    one.merge(&two.remote());
    two.merge(&one.remote());
    assert_eq!((one.live(), two.live()), (vec![3, 4, 5], vec![3, 4, 5]));
    assert_eq!(one.registry.trust, two.registry.trust);
    let rows = two.registry.key_rows(two.now());
    assert_eq!(rows.iter().filter(|row| row.state == ApiKeyState::Live).count(), 3);
    assert_eq!(rows.iter().find(|row| row.id.0 == 4_u64.to_be_bytes()).unwrap().created, None);
}

#[test]
fn a_copy_that_was_kept_for_a_year_does_not_bring_a_key_back() {
    let mut one = TestCa::new();
    assert!(one.key(1, None));
    let mut copy = TestCa { registry: one.registry.clone(), host: 1, now: one.now };
    assert!(one.revoke_key(1));
    (one.now, copy.now) = (one.now + 365 * DAY, copy.now + 365 * DAY);
    for id in 10..20 {
        assert!(copy.key(id, None));
    }
    one.merge(&copy.remote());
    copy.merge(&one.remote());
    assert!(!one.live().contains(&1) && one.live() == copy.live());
}

#[test]
fn two_holders_with_too_many_keys_together_keep_the_same() {
    let mut one = TestCa::new();
    let mut two = TestCa { host: 1, ..TestCa::new() };
    for id in 0..API_KEYS_MAX as u64 {
        assert!(one.make_key(2 * id, None) && two.make_key(2 * id + 1, None));
    }
    one.publish(0);
    two.publish(0);
    for _ in 0..4 {
        let of_one = one.remote();
        let of_two = two.remote();
        one.merge(&of_two);
        two.merge(&of_one);
    }
    assert_eq!((one.live(), &one.registry.trust), (two.live(), &two.registry.trust));
    assert_eq!(one.live(), (0..API_KEYS_MAX as u64).collect::<Vec<_>>());
}

#[derive(Clone, Debug)]
enum Step {
    Token(u8, u64),
    Join(u8, u8),
    RevokeToken(u8),
    RevokeNode(u8),
    RevokeSerial(u8),
    Issue(u8),
    Key(u8),
    RevokeKey(u8),
    Rotate,
    Merge,
    Copy,
    Advance(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..6u8, 1..5_000u64).prop_map(|(id, lifetime)| Step::Token(id, lifetime)),
        (0..6u8, 0..3u8).prop_map(|(id, key)| Step::Join(id, key)),
        (0..6u8).prop_map(Step::RevokeToken),
        (0..6u8).prop_map(Step::RevokeNode),
        (0..6u8).prop_map(Step::RevokeSerial),
        (0..6u8).prop_map(Step::Issue),
        (0..6u8).prop_map(Step::Key),
        (0..6u8).prop_map(Step::RevokeKey),
        Just(Step::Rotate),
        Just(Step::Merge),
        Just(Step::Copy),
        (1..50_000u64).prop_map(Step::Advance),
    ]
}

/// Applies steps and records their results, to check later results against.
struct Harness {
    ca: TestCa,
    other: TestCa,
    made: u8,
    /// The newest token id in each slot. Ids are never reused.
    fresh: BTreeMap<u8, u8>,
    responses: BTreeMap<u8, (u8, String)>,
    nodes: Vec<NodeId>,
    /// The API keys that were created.
    keys: BTreeMap<u8, bool>,
    revoked_keys: Vec<u64>,
}

impl Harness {
    fn new() -> Self {
        let ca = TestCa::new();
        let other = TestCa::new();
        let fresh = BTreeMap::new();
        let responses = BTreeMap::new();
        let keys = BTreeMap::new();
        Self { ca, other, made: 0, fresh, responses, nodes: Vec::new(), keys, revoked_keys: Vec::new() }
    }

    fn apply(&mut self, step: &Step) {
        let now = self.ca.now();
        match *step {
            Step::Token(slot, lifetime) if self.made < u8::MAX => {
                self.made += 1;
                self.fresh.insert(slot, self.made);
                self.ca.token(self.made, lifetime);
            }
            Step::Token(..) => {}
            Step::Join(slot, key) => {
                let Some(id) = self.fresh.get(&slot).copied() else { return };
                let Some(serial) = self.ca.join(id, key) else { return };
                let first = self.responses.entry(id).or_insert_with(|| (key, serial.clone()));
                assert_eq!(*first, (key, serial), "one token, one key, one certificate");
            }
            Step::RevokeToken(slot) => {
                let Some(id) = self.fresh.get(&slot) else { return };
                self.ca.registry.revoke_token(TokenId([*id; 8]), now);
            }
            Step::RevokeNode(what) => {
                let node = NodeId::from_bytes(u128::from(what).to_be_bytes());
                let revoked = self.ca.registry.revoke_node(node, now).unwrap();
                self.nodes.push(node);
                if revoked.changed {
                    self.ca.publish(0);
                }
            }
            Step::RevokeSerial(what) => {
                let serial = format!("40{what:030x}");
                if self.ca.registry.revoke_serial(&serial, Duration::from_secs(100_000), now).unwrap().changed
                {
                    self.ca.publish(0);
                }
            }
            Step::Issue(what) => drop(self.ca.issue(u64::from(what), 100_000)),
            Step::Key(slot) => {
                let key = self.keys.entry(slot).or_default();
                // A CA host never reuses an id.
                if !std::mem::replace(key, true) {
                    self.ca.key(u64::from(slot), None);
                }
            }
            Step::RevokeKey(slot) => {
                if self.ca.revoke_key(u64::from(slot)) {
                    self.revoked_keys.push(u64::from(slot));
                }
            }
            Step::Rotate => {
                match self.ca.registry.retiring() {
                    Some(_) => drop(self.ca.registry.finish_rotation(now)),
                    None => drop(self.ca.registry.begin_rotation([self.ca.now as u8; 32])),
                }
                self.ca.publish(0);
            }
            Step::Merge => {
                let remote = self.other.remote();
                // The transaction rejects a list from a conflicting rotation.
                let same = remote.authorities.iter().all(|remote| {
                    let ours = self.ca.registry.generation(remote.generation);
                    ours.is_none_or(|ours| ours.fingerprint == remote.fingerprint)
                });
                if same {
                    self.ca.merge(&remote);
                    let merged = self.ca.remote();
                    self.other.merge(&merged);
                }
            }
            Step::Copy => {
                self.other = TestCa { registry: self.ca.registry.clone(), host: 1, now: self.ca.now };
                // The copy revokes a node and publishes independently.
                let node = NodeId::from_bytes([self.ca.now as u8; 16]);
                let other_now = self.other.now();
                self.other.registry.revoke_node(node, other_now).unwrap();
                self.other.publish(0);
            }
            Step::Advance(time) => {
                self.ca.now += time;
                self.other.now = self.ca.now;
                let now = self.ca.now();
                self.ca.registry.prune_expired(now);
            }
        }
    }
}

proptest! {
    #[test]
    fn whatever_happens_numbers_grow_and_a_token_makes_one_member(steps in prop::collection::vec(step(), 1..60)) {
        let mut harness = Harness::new();
        let mut number = 0;
        for step in &steps {
            harness.apply(step);
            let registry = &harness.ca.registry;
            prop_assert!(number <= registry.trust.number, "{step:?} took the list back");
            number = registry.trust.number;
            prop_assert!(harness.nodes.iter().all(|node| registry.is_node_revoked(*node)));
            prop_assert!(harness.revoked_keys.iter().all(|key| !harness.ca.live().contains(key)), "{step:?}");
            prop_assert_eq!(&Registry::from_json(&registry.to_json()).unwrap(), registry);
        }
    }

    #[test]
    fn two_holders_agree_whatever_each_has_done(
        left in prop::collection::vec(step(), 0..20),
        right in prop::collection::vec(step(), 0..20),
    ) {
        let (mut one, mut two) = (Harness::new(), Harness::new());
        two.ca.host = 1;
        let only = |steps: Vec<Step>| steps.into_iter().filter(|step| {
            matches!(
                step,
                Step::RevokeNode(_) | Step::RevokeSerial(_) | Step::Issue(_) | Step::Key(_) | Step::RevokeKey(_)
            )
        });
        only(left).for_each(|step| one.apply(&step));
        // Two CA hosts never issue certificates with the same serial number.
        only(right).filter(|step| !matches!(step, Step::Issue(_))).for_each(|step| two.apply(&step));
        let mut quiet = false;
        for _ in 0..6 {
            let (of_one, of_two) = (one.ca.remote(), two.ca.remote());
            quiet = [one.ca.merge(&of_two), two.ca.merge(&of_one)] == [Merged::Nothing; 2];
            if quiet {
                break;
            }
        }
        prop_assert!(quiet, "they answer each other for ever");
        prop_assert_eq!(&one.ca.registry.trust, &two.ca.registry.trust);
        prop_assert_eq!(&one.ca.remote().nodes, &two.ca.remote().nodes);
        let gone = [&one.revoked_keys[..], &two.revoked_keys].concat();
        let mut made: Vec<u64> = one.keys.keys().chain(two.keys.keys()).map(|key| u64::from(*key)).collect();
        made.sort_unstable();
        made.dedup();
        made.retain(|key| !gone.contains(key));
        prop_assert_eq!(one.ca.live(), made.clone());
        prop_assert_eq!(two.ca.live(), made);
    }
}
