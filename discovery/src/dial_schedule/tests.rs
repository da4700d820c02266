use proptest::prelude::*;
use rand::SeedableRng;

use super::*;
use crate::test_support::node;

const OWN: u8 = 1;

fn address(n: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n], 7443))
}

/// A schedule with a clock, and a cluster of which some members are there.
struct TestSchedule {
    schedule: DialSchedule,
    start: Instant,
    now: Instant,
    active: BTreeSet<NodeId>,
}

impl TestSchedule {
    fn new() -> Self {
        let now = Instant::now();
        let schedule = DialSchedule::new(node(OWN), address(OWN), StdRng::seed_from_u64(7));
        Self { schedule, start: now, now, active: BTreeSet::new() }
    }

    fn dial(&mut self) -> Option<Dial> {
        self.schedule.next_dial(|node| self.active.contains(&node), self.now)
    }

    fn dials(&mut self) -> Vec<Dial> {
        std::iter::from_fn(|| self.dial()).collect()
    }

    fn end(&mut self, dial: Dial, answer: DialResponse) -> DialOutcome {
        self.schedule.finish_dial(dial, answer, self.now)
    }

    /// The moments at which something was dialled, in seconds, when nobody ever answers.
    fn moments(&mut self, within: u64) -> Vec<f64> {
        let mut moments = Vec::new();
        let end = self.now + Duration::from_secs(within);
        while self.now <= end {
            for dial in self.dials() {
                moments.push((self.now - self.start).as_secs_f64());
                self.end(dial, DialResponse::Unreachable);
            }
            let Some(wake) = self.schedule.next_wake(|node| self.active.contains(&node)) else { break };
            assert!(self.now < wake, "it turns without rest");
            self.now = wake;
        }
        moments
    }

    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }
}

fn intervals(moments: &[f64]) -> Vec<f64> {
    moments.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[test]
fn who_is_alone_tries_a_seed_at_once_and_then_less_often() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.add_seeds(&[address(2)], cluster.now);
    let moments = cluster.moments(60);
    assert!(moments[0].abs() < f64::EPSILON);
    let intervals = intervals(&moments);
    for (interval, wanted) in intervals.iter().zip([1.0, 2.0, 5.0, 10.0, 10.0, 10.0]) {
        assert!((wanted * 0.8..=wanted * 1.2).contains(interval), "{intervals:?}");
    }
}

#[test]
fn the_first_round_has_every_source_in_it() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.add_seeds(&[address(10), address(11)], cluster.now);
    cluster.schedule.set_remembered((20..30).map(|n| (node(n), address(n))), cluster.now);
    (40..50).for_each(|n| assert!(cluster.schedule.set_hint(node(n), &[address(n)], cluster.now)));
    let first = cluster.dials();
    assert_eq!(first.len(), DIALS_MAX);
    assert_eq!(first[0], Dial { address: address(20), expect: Some(node(20)) });
    assert_eq!(first[1], Dial { address: address(10), expect: None });
    assert_eq!(first[2], Dial { address: address(40), expect: Some(node(40)) });
}

#[test]
fn four_dials_are_on_their_way_at_most_and_the_next_when_one_has_ended() {
    let mut cluster = TestSchedule::new();
    (2..=250).for_each(|n| assert!(cluster.schedule.set_hint(node(n), &[address(n)], cluster.now)));
    let mut in_flight = cluster.dials();
    assert_eq!((DIALS_MAX, in_flight.len()), (4, 4));
    let wake = |cluster: &TestSchedule| cluster.schedule.next_wake(|node| cluster.active.contains(&node));
    for _ in 0..20 {
        cluster.pass(60);
        assert_eq!((cluster.dial(), wake(&cluster)), (None, None), "only an end makes room");
        cluster.end(in_flight.remove(0), DialResponse::Unreachable);
        assert!(wake(&cluster).is_some());
        in_flight.extend(cluster.dials());
        assert_eq!(in_flight.len(), DIALS_MAX);
    }
}

#[test]
fn a_flood_of_false_hints_does_not_hold_up_the_seeds() {
    let mut cluster = TestSchedule::new();
    (2..=250).for_each(|n| assert!(cluster.schedule.set_hint(node(n), &[address(n)], cluster.now)));
    cluster.dials();
    cluster.schedule.add_seeds(&[SocketAddr::from(([10, 1, 1, 1], 7443))], cluster.now);
    let in_flight = *cluster.schedule.in_flight.first().unwrap();
    cluster.end(in_flight, DialResponse::Unreachable);
    assert_eq!(cluster.dial().map(|dial| dial.expect), Some(None));
}

#[test]
fn who_has_company_leaves_remembered_members_and_reached_seeds_alone() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.add_seeds(&[address(2), address(3)], cluster.now);
    for dial in cluster.dials() {
        let answer = if dial.address == address(2) {
            DialResponse::Member(node(2))
        } else {
            DialResponse::Unreachable
        };
        cluster.end(dial, answer);
    }
    cluster.active.insert(node(2));
    cluster.schedule.set_alone(false);
    let moments = cluster.moments(400);
    let intervals = intervals(&moments);
    assert!((4..=8).contains(&moments.len()), "{moments:?}");
    assert!(intervals.iter().all(|interval| (48.0..=72.0).contains(interval)), "{intervals:?}");
}

#[test]
fn a_seed_and_a_remembered_member_that_went_away_are_dialled_for_days() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.add_seeds(&[address(2)], cluster.now);
    cluster.schedule.set_remembered([(node(3), address(3))], cluster.now);
    for dial in cluster.dials() {
        cluster.end(dial, DialResponse::Member(dial.expect.unwrap_or(node(2))));
    }
    cluster.schedule.set_alone(false);
    cluster.moments(3 * 86_400);
    cluster.pass(72);
    assert_eq!(cluster.dials().len(), 2);
}

#[test]
fn who_has_become_alone_begins_again() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.add_seeds(&[address(2)], cluster.now);
    cluster.schedule.set_remembered([(node(3), address(3))], cluster.now);
    for dial in cluster.dials() {
        cluster.end(dial, DialResponse::Member(node(dial.address.to_string().as_bytes()[7] - b'0')));
    }
    cluster.active.extend([node(2), node(3)]);
    cluster.schedule.set_alone(false);
    cluster.pass(100);
    assert_eq!(cluster.dials(), []);

    cluster.active.clear();
    cluster.schedule.set_alone(true);
    assert_eq!(cluster.dials().len(), 2);
}

#[test]
fn a_hint_is_dialled_whether_alone_or_not_unless_its_member_is_there() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.set_alone(false);
    cluster.active.insert(node(3));
    cluster.schedule.set_hint(node(2), &[address(2)], cluster.now);
    cluster.schedule.set_hint(node(3), &[address(3)], cluster.now);
    assert_eq!(cluster.dials(), [Dial { address: address(2), expect: Some(node(2)) }]);
}

#[test]
fn a_hint_that_leads_nowhere_is_tried_less_and_less() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.set_hint(node(2), &[address(2)], cluster.now);
    let intervals = intervals(&cluster.moments(400));
    for (interval, wanted) in intervals.iter().zip([5.0, 10.0, 20.0, 40.0, 60.0, 60.0]) {
        assert!((f64::max(5.0, wanted * 0.8)..=wanted * 1.2).contains(interval), "{intervals:?}");
    }
}

#[test]
fn where_somebody_else_was_nobody_is_looked_for_for_a_while() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.set_hint(node(2), &[address(2)], cluster.now);
    let dial = cluster.dial().unwrap();
    assert_eq!(cluster.end(dial, DialResponse::Member(node(3))), DialOutcome::WrongIdentity);
    let interval = cluster.schedule.next_wake(|_| false).unwrap() - cluster.now;
    assert!(interval >= QUARANTINE, "{interval:?}");
    // Named again, it stays in quarantine all the same.
    cluster.pass(10);
    cluster.schedule.set_hint(node(2), &[address(2)], cluster.now);
    assert_eq!(cluster.dials(), []);
    // A true claim about the same address does not suffer for the false one.
    cluster.schedule.set_hint(node(3), &[address(2)], cluster.now);
    assert_eq!(cluster.dials(), [Dial { address: address(2), expect: Some(node(3)) }]);
}

#[test]
fn any_member_is_accepted_where_a_remembered_one_was() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.set_remembered([(node(2), address(2))], cluster.now);
    let dial = cluster.dial().unwrap();
    assert_eq!(cluster.end(dial, DialResponse::Rejected), DialOutcome::WrongIdentity);
    let any = Dial { address: address(2), expect: None };
    assert_eq!(cluster.dials(), [any]);
    assert_eq!(cluster.end(any, DialResponse::Member(node(3))), DialOutcome::Reached);
}

#[test]
fn a_peer_that_is_no_member_is_left_alone_for_a_while() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.add_seeds(&[address(2)], cluster.now);
    let dial = cluster.dial().unwrap();
    assert_eq!(cluster.end(dial, DialResponse::NoMember), DialOutcome::NoMember);
    assert!(cluster.schedule.next_wake(|_| false).unwrap() - cluster.now >= QUARANTINE);
}

#[test]
fn a_member_does_not_dial_itself_twice() {
    let mut cluster = TestSchedule::new();
    let other_name = SocketAddr::from(([127, 0, 0, 1], 7443));
    cluster.schedule.add_seeds(&[address(OWN), other_name], cluster.now);
    cluster.schedule.set_hint(node(OWN), &[address(OWN)], cluster.now);
    let dials = cluster.dials();
    assert_eq!(dials, [Dial { address: other_name, expect: None }]);
    assert_eq!(cluster.end(dials[0], DialResponse::Member(node(OWN))), DialOutcome::OwnAddress);
    assert_eq!(cluster.schedule.next_wake(|_| false), None);
}

#[test]
fn where_our_own_id_is_said_to_live_is_dialled_although_we_are_here() {
    let mut cluster = TestSchedule::new();
    cluster.active.insert(node(OWN));
    cluster.schedule.set_alone(false);
    cluster.schedule.set_hint(node(OWN), &[address(9)], cluster.now);
    let dial = Dial { address: address(9), expect: Some(node(OWN)) };
    assert_eq!(cluster.dials(), [dial]);
    assert_eq!(cluster.end(dial, DialResponse::Duplicate), DialOutcome::Duplicate);
    // Named again as often as it likes, it is dialled every five seconds.
    let mut dials = 0;
    for _ in 0..120 {
        cluster.pass(1);
        cluster.schedule.check_duplicates(&[address(9)], cluster.now);
        for dial in cluster.dials() {
            dials += 1;
            cluster.end(dial, DialResponse::Duplicate);
        }
    }
    assert!((20..=24).contains(&dials), "{dials} dials");
    // Nobody names it any more, and nobody is there.
    assert!(!cluster.moments(300).is_empty());
    assert!(cluster.schedule.candidates.is_empty());
}

#[test]
fn our_own_id_is_looked_for_at_few_places_at_once() {
    let mut cluster = TestSchedule::new();
    for _ in 0..60 {
        let many: Vec<_> = (10..250).map(address).collect();
        cluster.schedule.check_duplicates(&many, cluster.now);
        assert!(cluster.schedule.candidates.len() <= DUPLICATE_CHECKS_MAX);
        let dials = cluster.dials();
        assert!(dials.len() <= 1, "one after the other");
        for dial in dials {
            cluster.end(dial, DialResponse::Unreachable);
        }
        cluster.pass(1);
    }
}

#[test]
fn a_place_where_we_were_is_dialled_again_after_we_moved() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.add_seeds(&[address(9)], cluster.now);
    let dials = cluster.dials();
    assert_eq!(cluster.end(dials[0], DialResponse::Member(node(OWN))), DialOutcome::OwnAddress);
    cluster.pass(60);
    assert_eq!(cluster.dials(), []);
    cluster.schedule.set_own_address(address(77));
    assert_eq!(cluster.dials(), dials);
}

#[test]
fn a_member_with_two_addresses_is_dialled_at_one_of_them() {
    let mut cluster = TestSchedule::new();
    cluster.schedule.set_hint(node(2), &[address(2), address(3)], cluster.now);
    let dial = cluster.dial().unwrap();
    assert_eq!(cluster.dial(), None);
    cluster.end(dial, DialResponse::Member(node(2)));
    assert_eq!(cluster.dial(), None, "it is on its way into the cluster");
    cluster.pass(7);
    assert!(cluster.dial().is_some(), "it did not get there");
}

#[test]
fn too_many_hints_are_refused_unless_one_of_them_proved_false() {
    let mut cluster = TestSchedule::new();
    let id = |n: usize| NodeId::from_bytes((n as u128 + 1000).to_be_bytes());
    let place = |n: usize| SocketAddr::from(([10, 1, (n / 250) as u8, (n % 250) as u8], 7443));
    let admitted =
        (0..2 * HINTS_MAX).filter(|n| cluster.schedule.set_hint(id(*n), &[place(*n)], cluster.now)).count();
    assert_eq!(admitted, HINTS_MAX);
    let dial = cluster.dial().unwrap();
    cluster.end(dial, DialResponse::Unreachable);
    assert!(cluster.schedule.set_hint(id(9999), &[place(999)], cluster.now));
    assert!(!cluster.schedule.set_hint(id(9998), &[place(998)], cluster.now));
    // What mDNS no longer knows makes room too.
    cluster.schedule.remove_hint(id(9999));
    assert!(cluster.schedule.set_hint(id(9998), &[place(998)], cluster.now));
}

#[derive(Clone, Debug)]
enum Step {
    Hint(u8, Vec<u8>),
    Gone(u8),
    Remember(Vec<u8>),
    Seed(u8),
    Active(u8, bool),
    End(usize, u8),
    Pass(u16),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let n = 0..12_u8;
    let step = prop_oneof![
        (n.clone(), prop::collection::vec(n.clone(), 0..12)).prop_map(|(node, at)| Step::Hint(node, at)),
        n.clone().prop_map(Step::Gone),
        prop::collection::vec(n.clone(), 0..12).prop_map(Step::Remember),
        n.clone().prop_map(Step::Seed),
        (n.clone(), any::<bool>()).prop_map(|(node, active)| Step::Active(node, active)),
        (0..DIALS_MAX, n).prop_map(|(which, answer)| Step::End(which, answer)),
        (0..8000_u16).prop_map(Step::Pass),
    ];
    prop::collection::vec(step, 0..120)
}

proptest! {
    #[test]
    fn whatever_is_told_the_limits_hold(steps in steps()) {
        let mut cluster = TestSchedule::new();
        let mut in_flight: Vec<Dial> = Vec::new();
        let mut hint_dials: BTreeMap<SocketAddr, Instant> = BTreeMap::new();
        let mut seeds = BTreeSet::new();
        let mut remembered = BTreeSet::new();
        for step in steps {
            match step {
                Step::Hint(n, at) => {
                    let at: Vec<_> = at.into_iter().map(address).collect();
                    cluster.schedule.set_hint(node(n), &at, cluster.now);
                }
                Step::Gone(n) => cluster.schedule.remove_hint(node(n)),
                Step::Remember(all) => {
                    remembered = all.iter().copied().map(address).collect();
                    cluster.schedule.set_remembered(all.into_iter().map(|n| (node(n), address(n))), cluster.now);
                }
                Step::Seed(n) => {
                    seeds.insert(address(n));
                    cluster.schedule.add_seeds(&[address(n)], cluster.now);
                }
                Step::Active(n, true) => drop(cluster.active.insert(node(n))),
                Step::Active(n, false) => drop(cluster.active.remove(&node(n))),
                Step::End(which, n) if which < in_flight.len() => {
                    let dial = in_flight.swap_remove(which);
                    let answer = match n {
                        0 => DialResponse::Unreachable,
                        11 => DialResponse::NoMember,
                        10 => DialResponse::Duplicate,
                        n => DialResponse::Member(node(n)),
                    };
                    cluster.end(dial, answer);
                }
                Step::End(..) => {}
                Step::Pass(ms) => cluster.now += Duration::from_millis(ms.into()),
            }
            let alone = cluster.active.is_empty();
            cluster.schedule.set_alone(alone);
            for dial in cluster.dials() {
                let there = |n: NodeId| n != node(OWN) && cluster.active.contains(&n);
                prop_assert!(!dial.expect.is_some_and(there));
                prop_assert!(dial.address != address(OWN));
                prop_assert!(in_flight.iter().all(|other| other.address != dial.address));
                let by_hint = !seeds.contains(&dial.address) && !remembered.contains(&dial.address);
                if let Some(last) = hint_dials.insert(dial.address, cluster.now).filter(|_| by_hint) {
                    prop_assert!(HINT_INTERVAL_MIN <= cluster.now - last, "{dial:?} again after {:?}", cluster.now - last);
                }
                in_flight.push(dial);
            }
            prop_assert!(in_flight.len() <= DIALS_MAX);
            prop_assert!(cluster.schedule.candidates.len() <= 12 * HINT_ADDRESSES_MAX + 12 + 12 + DIALS_MAX);
            if let Some(wake) = cluster.schedule.next_wake(|node| cluster.active.contains(&node)) {
                prop_assert!(cluster.now < wake, "it turns without rest");
            }
        }
    }
}
