//! To which node a session belongs, and what moves it.

use proptest::prelude::*;

use super::*;

const SESSION: &str = "belt 4";

impl Fixture {
    fn try_lease_of(&self, session: &str, tried: &[NodeId]) -> Result<Lease, NoLease> {
        self.balancer.lease_owner(session, Wanted::Model(&add(), None), tried, Default::default(), self.now)
    }

    /// Which node a session's next call goes to.
    fn home(&self, session: &str) -> String {
        name(&self.try_lease_of(session, &[]).unwrap())
    }

    /// The nodes in the order of a session.
    fn order(&self, session: &str) -> Vec<String> {
        let mut tried = Vec::new();
        let next = || {
            let lease = self.try_lease_of(session, &tried).ok()?;
            tried.push(lease.node());
            Some(name(&lease))
        };
        std::iter::from_fn(next).collect()
    }

    fn lose_of(&mut self, session: &str) -> String {
        let lease = self.try_lease_of(session, &[]).unwrap();
        let lost = name(&lease);
        self.pass(Duration::from_millis(1));
        self.report(lease, Outcome::Failed);
        lost
    }
}

#[test]
fn a_session_stays_with_its_node_whatever_that_has_to_do() {
    let fixture = Fixture::with(["glue", "press", "weld"]);
    let home = fixture.home(SESSION);
    let leases: Vec<_> = (0..50).map(|_| fixture.try_lease_of(SESSION, &[]).unwrap()).collect();
    assert!(leases.iter().all(|lease| name(lease) == home));
    let full = fixture.lease_of(&home);
    fixture.report(full, Outcome::Full { load: Some(load(99)), retry_after: None });
    assert_eq!(fixture.home(SESSION), home);
    // Others go round it.
    assert!(!fixture.send(4).contains(&home));
}

#[test]
fn gateways_agree_without_a_word() {
    let one = Fixture::with(["glue", "paint", "press", "weld"]);
    let mut other = Fixture::with(["weld", "press", "glue", "paint"]);
    other.change("press", |node| (node.slots, node.load) = (64, None));
    other.change("glue", |node| node.standing = Standing::Suspect);
    for number in 0..100 {
        let session = format!("belt {number}");
        assert_eq!(one.order(&session), other.order(&session));
    }
}

#[test]
fn the_order_of_a_session_is_the_same_in_every_release() {
    // Written down once: gateways of two releases must not tear a session apart.
    let fixture = Fixture::with(["glue", "paint", "press", "weld"]);
    let homes: Vec<_> = ["", "1", "2", "belt 4", "Läger"].map(|session| fixture.home(session)).into();
    assert_eq!(homes, ["glue", "glue", "weld", "paint", "glue"]);
}

#[test]
fn a_node_that_is_ejected_or_leaves_gives_way_to_the_next_and_takes_its_sessions_again() {
    let mut fixture = Fixture::with(["glue", "press", "weld"]);
    let order = fixture.order(SESSION);
    assert_eq!(fixture.lose_of(SESSION), order[0]);
    assert_eq!(fixture.home(SESSION), order[1]);
    fixture.pass(Duration::from_secs(3));
    let probe = fixture.try_lease_of(SESSION, &[]).unwrap();
    assert_eq!((name(&probe), fixture.home(SESSION)), (order[0].clone(), order[1].clone()));
    fixture.answer(probe);
    assert_eq!(fixture.home(SESSION), order[0]);

    fixture.change(&order[0], |node| node.draining = true);
    fixture.change(&order[1], |node| node.standing = Standing::Down);
    assert_eq!(fixture.home(SESSION), order[2]);
}

#[test]
fn who_was_passed_over_because_it_is_ejected_is_named() {
    let mut fixture = Fixture::with(["press", "weld"]);
    let home = fixture.lose_of(SESSION);
    let next = fixture.try_lease_of(SESSION, &[]).unwrap();
    let reason = format!("{home} is ejected after a failed call");
    assert_eq!(fixture.try_lease_of(SESSION, &[next.node()]).unwrap_err(), NoLease::NotServing { reason });
    let all = [id("press"), id("weld")];
    assert_eq!(fixture.try_lease_of(SESSION, &all).unwrap_err(), NoLease::Exhausted);
    // The only one that is left is asked although it is ejected.
    fixture.change(&name(&next), |node| node.standing = Standing::Down);
    assert_eq!(fixture.home(SESSION), home);
}

#[test]
fn a_session_begins_where_its_model_is_loaded_and_else_where_a_call_loads_it() {
    let mut fixture = Fixture::with(["glue", "press", "weld"]);
    let order = fixture.order(SESSION);
    let unload = |node: &mut Candidate| {
        let Serves::Models(models) = &mut node.serves else { unreachable!() };
        (models[0].state, models[0].on_demand) = (ModelState::Unavailable, true);
    };
    fixture.change(&order[0], unload);
    assert_eq!(fixture.order(SESSION), [&order[1], &order[2], &order[0]].map(String::clone));
    order[1..].iter().for_each(|name| fixture.change(name, unload));
    assert_eq!(fixture.order(SESSION), order);
}

#[test]
fn sessions_are_spread_over_the_nodes() {
    let fixture = Fixture::with(["glue", "paint", "press", "weld"]);
    let mut share = BTreeMap::<String, usize>::new();
    for number in 0..4_000 {
        *share.entry(fixture.home(&number.to_string())).or_default() += 1;
    }
    assert!(share.len() == 4 && share.values().all(|count| (850..1_150).contains(count)), "{share:?}");
}

proptest! {
    #[test]
    fn only_the_sessions_of_a_node_that_comes_or_goes_move(
        ids in prop::collection::btree_set(any::<[u8; 16]>(), 2..9),
        which: prop::sample::Index,
        sessions in prop::collection::vec(".{0,12}", 1..20),
    ) {
        let nodes: Vec<_> = ids.into_iter().map(|id| Candidate { node: NodeId::from_bytes(id), ..node("n") }).collect();
        let comes_and_goes = nodes[which.index(nodes.len())].node;
        let with = Fixture::new(nodes.clone());
        let without = Fixture::new(nodes.into_iter().filter(|node| node.node != comes_and_goes));
        for session in sessions {
            let order = |fixture: &Fixture| {
                let mut tried = Vec::new();
                while let Ok(lease) = fixture.try_lease_of(&session, &tried) {
                    tried.push(lease.node());
                }
                tried
            };
            let mut stays = order(&with);
            stays.retain(|node| *node != comes_and_goes);
            prop_assert_eq!(stays, order(&without));
        }
    }
}
