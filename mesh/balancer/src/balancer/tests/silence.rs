//! A peer that lets calls wait without a sign: new calls go elsewhere, long before QUIC knows whether it is gone.

use super::*;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Has this node answer calls that each take so long.
fn serve(fixture: &mut Fixture, name: &str, took: Duration, calls: usize) {
    for _ in 0..calls {
        let lease = fixture.lease_of(name);
        fixture.pass(took);
        fixture.report(lease, Outcome::Answered { load: Some(load(0)), took });
    }
}

#[test]
fn new_calls_avoid_a_node_that_holds_one_and_gives_no_sign() {
    let mut fixture = Fixture::with(["press", "weld"]);
    fixture.change("press", |node| node.slots = 64);
    serve(&mut fixture, "press", ms(3), 20);
    let _stuck = fixture.lease_of("press");
    // With 63 of its 64 slots free it would be the first choice.
    let _waiting: Vec<_> = (0..3).map(|_| fixture.lease_of("weld")).collect();
    assert_eq!(name(&fixture.lease()), "press");
    fixture.pass(ms(150));
    let weld = fixture.lease_of("weld");
    fixture.answer(weld);
    assert_eq!(fixture.send(5), ["weld"; 5]);
    // When nobody else is left, it is asked all the same.
    assert_eq!(name(&fixture.try_lease(&["weld"]).unwrap()), "press");
}

#[test]
fn any_sign_of_life_ends_the_silence() {
    let mut fixture = Fixture::with(["press", "weld"]);
    fixture.change("press", |node| node.slots = 64);
    serve(&mut fixture, "press", ms(3), 20);
    let _long = fixture.lease_of("press");
    let short = fixture.lease_of("press");
    fixture.pass(ms(150));
    assert_eq!(fixture.send(1), ["weld"]);
    fixture.report(short, Outcome::Heard);
    let _waiting = fixture.lease_of("weld");
    assert_eq!(fixture.send(3), ["press"; 3]);
}

#[test]
fn a_node_without_calls_is_not_silent_however_long_it_was_quiet() {
    let mut fixture = Fixture::with(["press", "weld"]);
    serve(&mut fixture, "press", ms(3), 20);
    serve(&mut fixture, "weld", ms(3), 20);
    fixture.pass(Duration::from_secs(60));
    // Neither is its next call, in its first moment.
    let first = fixture.lease();
    let second = fixture.lease();
    assert_ne!(first.node(), second.node());
}

#[test]
fn a_slow_model_is_not_taken_for_a_lost_node() {
    let mut fixture = Fixture::with(["press", "weld"]);
    fixture.change("press", |node| node.slots = 4);
    serve(&mut fixture, "press", ms(500), 20);
    serve(&mut fixture, "weld", ms(500), 20);
    let _held = fixture.lease_of("press");
    let _other = fixture.lease_of("weld");
    fixture.pass(ms(900));
    assert_eq!(name(&fixture.lease()), "press", "three of its slots are free");
    fixture.pass(ms(1_000));
    // Both are silent now, and the one with room is asked.
    assert_eq!(name(&fixture.lease()), "press");
    let weld = fixture.lease_of("weld");
    fixture.report(weld, Outcome::Heard);
    assert_eq!(name(&fixture.lease()), "weld");
}

#[test]
fn a_node_that_never_answered_has_a_second_to_show_what_it_can() {
    let mut fixture = Fixture::with(["press", "weld"]);
    fixture.change("press", |node| node.slots = 64);
    let _held = fixture.lease_of("press");
    let _other = fixture.lease_of("weld");
    fixture.pass(ms(900));
    assert_eq!(name(&fixture.lease()), "press");
    fixture.pass(ms(200));
    let weld = fixture.lease_of("weld");
    fixture.answer(weld);
    assert_eq!(name(&fixture.lease()), "weld");
}
