//! What each policy promises.

use proptest::prelude::*;

use super::*;

pub(super) const POLICIES: [Policy; 5] = [
    Policy::LeastLoad,
    Policy::RoundRobin,
    Policy::WeightedRoundRobin,
    Policy::PowerOfTwo,
    Policy::Rendezvous,
];

impl Fixture {
    pub(super) fn by(policy: Policy, nodes: impl IntoIterator<Item = Candidate>) -> Self {
        let now = tokio::time::Instant::now().into_std();
        let settings = Balancing { policy, ..Balancing::default() };
        let balancer = Balancer::new(settings, &mut StdRng::seed_from_u64(7), now);
        let fixture = Self { balancer, nodes: nodes.into_iter().collect(), now };
        fixture.balancer.update(fixture.nodes.clone(), now);
        fixture
    }

    fn lease_by(&self, affinity: Option<&str>) -> Lease {
        self.balancer.lease_for(affinity, Wanted::Model(&add(), None), &[], self.now).unwrap()
    }

    /// How many of so many calls, all in flight at once, each node gets.
    fn spread(&self, calls: usize) -> BTreeMap<String, usize> {
        let leases: Vec<_> = (0..calls).map(|_| self.lease()).collect();
        let mut spread: BTreeMap<_, _> = self.nodes.iter().map(|node| (node.name.to_string(), 0)).collect();
        leases.iter().for_each(|lease| *spread.get_mut(&name(lease)).unwrap() += 1);
        spread
    }
}

/// A node that says what it can do.
fn able(name: &str, slots: u32, call_us: u32) -> Candidate {
    let load = LoadReport { running: 0, queued: 0, slots, limit: 0, call_us };
    Candidate { slots, load: Some(load), ..node(name) }
}

#[test]
fn one_after_the_other_whatever_they_have_to_do() {
    let fixture =
        Fixture::by(Policy::RoundRobin, [able("glue", 9, 100), able("press", 1, 0), able("weld", 2, 9_000)]);
    let _held: Vec<_> = (0..5).map(|_| fixture.lease_of("weld")).collect();
    let spread = fixture.spread(30);
    assert!(spread.values().all(|count| (9..=11).contains(count)), "{spread:?}");
}

#[test]
fn another_policy_begins_at_once_and_without_debts() {
    let nodes = [able("glue", 2, 1_000), able("press", 2, 1_000), able("weld", 1, 9_000_000)];
    let fixture = Fixture::by(Policy::WeightedRoundRobin, nodes);
    drop(fixture.spread(200));
    fixture.balancer.set(Balancing { policy: Policy::RoundRobin, ..Balancing::default() });
    let spread = fixture.spread(30);
    assert!(spread.values().all(|count| (9..=11).contains(count)), "{spread:?}");
}

#[test]
fn one_after_the_other_by_what_each_can_do_and_is_to_do() {
    let nodes = [able("glue", 4, 1_000), able("press", 4, 2_000), able("weld", 1, 1_000)];
    let mut fixture = Fixture::by(Policy::WeightedRoundRobin, nodes);
    assert_eq!(
        fixture.spread(70),
        [("glue", 40), ("press", 20), ("weld", 10)].map(|(n, c)| (n.to_owned(), c)).into()
    );
    fixture.change("glue", |node| node.weight = 50);
    let spread = fixture.spread(50);
    assert!(spread["glue"].abs_diff(20) <= 1 && spread["press"].abs_diff(20) <= 1, "{spread:?}");
}

#[test]
fn half_the_weight_gives_the_shares_that_the_manual_states() {
    let nodes = || [able("press", 2, 1_000), Candidate { weight: 50, ..able("weld", 2, 1_000) }];
    let one_by_one =
        |policy| Fixture::by(policy, nodes()).send(30).iter().filter(|name| *name == "weld").count();
    assert_eq!(one_by_one(Policy::LeastLoad), 0);
    assert_eq!(one_by_one(Policy::RoundRobin), 15);
    assert!(one_by_one(Policy::WeightedRoundRobin).abs_diff(10) <= 1);

    let at_once = Fixture::by(Policy::LeastLoad, nodes()).spread(30);
    assert!(at_once["weld"].abs_diff(10) <= 1, "{at_once:?}");
}

#[test]
fn who_says_that_it_can_do_everything_draws_no_more_than_the_largest_node_there_can_be() {
    for policy in [Policy::LeastLoad, Policy::WeightedRoundRobin, Policy::PowerOfTwo, Policy::Rendezvous] {
        let honest = Candidate { weight: 1_000, ..able("weld", 256, 1_000) };
        let boasts = Candidate { weight: u16::MAX, ..able("press", u32::MAX, 1_000) };
        let fixture = Fixture::by(policy, [boasts, honest]);
        let leases: Vec<_> = (0..400)
            .map(|number| {
                let affinity = (policy == Policy::Rendezvous).then(|| format!("part {number}"));
                fixture.lease_by(affinity.as_deref())
            })
            .collect();
        let drawn = leases.iter().filter(|lease| name(lease) == "press").count();
        assert!((150..=250).contains(&drawn), "{policy:?}: {drawn} of 400");
    }
}

#[test]
fn turns_do_not_overflow_whatever_is_said_of_the_time_that_calls_take() {
    for reached in [u64::MAX >> 2, choose::VIRTUAL_TIME_MAX] {
        let slow = |name| Candidate { weight: 1, ..able(name, 1, u32::MAX) };
        let fixture = Fixture::by(Policy::WeightedRoundRobin, ["glue", "press"].map(slow));
        fixture.balancer.virtual_time.store(reached, Relaxed);
        let calls = 1_000;
        let glue = fixture.send(calls).iter().filter(|name| *name == "glue").count();
        assert_eq!(glue, calls / 2);
        assert!(fixture.balancer.virtual_time.load(Relaxed) < u64::MAX / 2);
    }
}

#[test]
fn who_was_away_does_not_get_all_that_it_missed() {
    let mut fixture = Fixture::by(Policy::RoundRobin, ["glue", "press"].map(node));
    fixture.change("press", |node| node.draining = true);
    fixture.spread(100);
    fixture.change("press", |node| node.draining = false);
    assert!(fixture.spread(10)["press"] <= 6);
}

#[test]
fn of_two_that_are_drawn_the_one_with_less_to_do() {
    let names: Vec<_> = (0..20).map(|i| format!("n{i:02}")).collect();
    let fixture = Fixture::by(Policy::PowerOfTwo, names.iter().map(|name| node(name)));
    let spread = fixture.spread(400);
    assert!(spread.values().all(|count| (15..=23).contains(count)), "{spread:?}");
    let fixture =
        Fixture::by(Policy::PowerOfTwo, [able("glue", 12, 0), able("press", 4, 0), able("weld", 4, 0)]);
    let spread = fixture.spread(400);
    assert!(spread["glue"].abs_diff(240) < 25, "{spread:?}");
}

#[test]
fn an_affinity_goes_to_one_node_under_every_policy_while_that_has_room() {
    for policy in POLICIES {
        let mut fixture = Fixture::by(policy, ["glue", "press", "weld"].map(node));
        let home = name(&fixture.lease_by(Some("belt 4")));
        let held: Vec<_> = (0..9).map(|_| fixture.lease_by(Some("belt 4"))).collect();
        assert!(held.iter().all(|lease| name(lease) == home), "{policy:?}");
        // It takes no more than nine.
        fixture.change(&home, |node| node.load = Some(LoadReport { limit: 9, ..load(0) }));
        let next = name(&fixture.lease_by(Some("belt 4")));
        assert_ne!(next, home);
        assert_eq!(name(&fixture.lease_by(Some("belt 4"))), next);
        drop(held);
        assert_eq!(name(&fixture.lease_by(Some("belt 4"))), home);
        fixture.lose(&home);
        assert_eq!(name(&fixture.lease_by(Some("belt 4"))), next, "who is ejected gives way, too");
    }
}

#[test]
fn without_an_affinity_rendezvous_goes_by_load() {
    let fixture = Fixture::by(Policy::Rendezvous, ["glue", "press", "weld"].map(node));
    assert!(fixture.spread(30).values().all(|count| *count == 10));
}

#[test]
fn affinities_are_spread_by_what_each_can_do_and_come_back_step_by_step() {
    let mut fixture = Fixture::with(["glue", "press"]);
    fixture.change("glue", |node| node.slots = 3);
    let of_press = |fixture: &Fixture| {
        let keys = (0..2_000).map(|key| key.to_string());
        keys.filter(|key| name(&fixture.lease_by(Some(key))) == "press").collect::<Vec<_>>()
    };
    let all = of_press(&fixture);
    assert!((420..=580).contains(&all.len()), "{} of 2000", all.len());
    fixture.send(10);
    fixture.change("press", |node| node.epoch = 2);
    let some = of_press(&fixture);
    assert!((20..=100).contains(&some.len()) && some.iter().all(|key| all.contains(key)), "{}", some.len());
    fixture.pass(Duration::from_secs(10));
    assert_eq!(of_press(&fixture), all);
}

#[test]
fn a_node_is_not_given_more_than_it_takes_while_another_has_room() {
    for policy in POLICIES {
        let limited = |name: &str, limit| {
            let candidate = able(name, 8, 0);
            Candidate {
                load: candidate.load.map(|load| LoadReport { running: 2, limit, ..load }),
                ..candidate
            }
        };
        let fixture = Fixture::by(policy, [limited("press", 5), limited("weld", 50)]);
        let spread = fixture.spread(40);
        // Two of the five are another gateway's.
        assert!(spread["press"] <= 3 && 37 <= spread["weld"], "{policy:?}: {spread:?}");
        let _full: Vec<_> = (0..20).map(|_| fixture.lease()).collect();
        assert!(fixture.try_lease(&["weld"]).is_ok(), "when nobody else is left");
        let wanted = add();
        let with_room = fixture.balancer.lease_not_full(
            Wanted::Model(&wanted, None),
            &[id("weld")],
            CallShape::default(),
            fixture.now,
        );
        assert_eq!(with_room.map(drop), Err(NoLease::Exhausted), "who was sent away is not sent there");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn few_affinities_move_when_a_node_comes_or_goes(nodes in 2_u8..30, seed: u64) {
        let candidate = |i| Candidate { node: NodeId::from_bytes([i; 16]), ..node("n") };
        let with = Fixture::by(Policy::Rendezvous, (0..=nodes).map(candidate));
        let without = Fixture::by(Policy::Rendezvous, (0..nodes).map(candidate));
        let keys: Vec<_> = (0..200_u64).map(|key| (seed ^ key).to_string()).collect();
        let mut moved = 0_u32;
        for key in &keys {
            let (one, other) = (with.lease_by(Some(key)).node(), without.lease_by(Some(key)).node());
            prop_assert!(one == other || one == NodeId::from_bytes([nodes; 16]), "only to who has come");
            moved += u32::from(one != other);
        }
        let fair = 1.0 / f64::from(nodes + 1);
        prop_assert!(f64::from(moved) / 200.0 <= fair + 0.12, "{moved} of 200 with {nodes} nodes");
    }

    /// As many as there are callers in flight, each call as long as its node takes.
    #[test]
    fn shares_are_in_proportion_to_weights(weights in prop::collection::vec(20_u16..=100, 2..5), which in 0..3_usize) {
        let policy = [Policy::LeastLoad, Policy::WeightedRoundRobin, Policy::PowerOfTwo][which];
        let names = ["glue", "paint", "press", "weld"];
        let nodes = weights.iter().zip(names).map(|(weight, name)| Candidate { weight: *weight, ..able(name, 16, 0) });
        let fixture = Fixture::by(policy, nodes);
        let spread = fixture.spread(400);
        let total: u16 = weights.iter().sum();
        for (weight, name) in weights.iter().zip(names) {
            let fair = 400.0 * f64::from(*weight) / f64::from(total);
            let got = spread[name] as f64;
            prop_assert!((0.85 * fair - 3.0..=1.15 * fair + 3.0).contains(&got), "{policy:?} {spread:?} {weights:?}");
        }
    }
}

#[test]
fn every_policy_spreads_calls_over_two_hundred_peers() {
    let candidate = |number| node(&format!("n{number}"));
    for policy in POLICIES {
        let spread = Fixture::by(policy, (0..200_u8).map(candidate)).spread(1000);
        let used = spread.values().filter(|calls| **calls > 0).count();
        assert!(used >= 180 && spread.values().all(|calls| *calls <= 25), "{policy:?} {spread:?}");
    }
}
