//! Which of two versions gets a call.

use super::*;

/// `old` serves version 1, and `new` version 2.
fn fixture(change: impl Fn(&mut crate::Served)) -> Fixture {
    let mut fixture = Fixture::with(["old", "new"]);
    fixture.change("new", |node| {
        let Serves::Models(models) = &mut node.serves else { unreachable!() };
        (models[0].version, models[0].default) = (ModelVersion(2), Some(ModelVersion(2)));
        change(&mut models[0]);
    });
    fixture
}

#[test]
fn a_predecessor_gets_calls_only_while_its_successor_cannot_take_them() {
    let mut fixture = fixture(|_| ());
    assert!(fixture.send(50).iter().all(|name| name == "new"));
    assert_eq!(name(&fixture.lease()), "new");
    assert_eq!(name(&fixture.lease()), "new", "a queue is no reason");
    fixture.pass(Duration::from_secs(3));
    fixture.change("new", |node| node.load = Some(LoadReport { queued: 3, limit: 4, ..load(1) }));
    assert_eq!(name(&fixture.lease()), "old", "the successor is full");
    fixture.change("new", |node| (node.load, node.standing) = (Some(load(0)), Standing::Down));
    assert_eq!(fixture.send(1), ["old"]);
}

#[test]
fn a_successor_that_loads_on_demand_is_preferred_to_a_loaded_predecessor() {
    let fixture = fixture(|new| (new.state, new.on_demand) = (ModelState::Unavailable, true));
    let lease = fixture.lease();
    assert_eq!((name(&lease).as_str(), lease.is_load_optional), ("new", false));
}

#[test]
fn a_withdrawn_version_gets_no_call_beside_its_replacement() {
    let fixture = fixture(|new| (new.is_withdrawn, new.default) = (true, None));
    assert!(fixture.send(50).iter().all(|name| name == "old"));
    let named = fixture.balancer.lease(Wanted::Model(&add(), Some(ModelVersion(2))), &[], fixture.now);
    assert!(named.is_err());
}
