//! One of two members. `tests/plc` runs two of them with the PLC's program.

use super::*;

const ABLE: Condition =
    Condition { fitness: Fitness::Able, hash: 7, hand_over: false, is_confirmed: false, permission: None };
const PERMITTED: Condition = Condition { permission: Some(true), ..ABLE };
const LEAVING: Condition = Condition { permission: Some(false), hand_over: true, ..ABLE };

fn member(condition: Condition) -> TestStation {
    let TestStation { machine, now } = TestStation::new();
    let mut station = TestStation { machine: machine.with_standby(condition), now };
    // The first makes a permitted member active, and the second gives it the camera.
    station.handle(Input::Condition(condition));
    station.handle(Input::Condition(condition));
    station
}

fn poll(station: &mut TestStation, trigger: bool, selected: bool) -> Vec<Output> {
    let (trigger, selected) = (Some(trigger), Some(selected));
    station.handle(Input::Signals(PlcSignals { trigger, acknowledge: false, part: numbered(7), selected }))
}

fn is_switched(outputs: &[Output]) -> bool {
    matches!(outputs, [Output::Finished(Finished { outcome: Outcome::Error(ErrorCode::Switched), .. })])
}

#[test]
fn member_inspects_only_while_it_is_selected() {
    let mut station = member(ABLE);
    poll(&mut station, false, false);
    assert_eq!(station.seen(), (false, false, 0, 0));
    assert_eq!(poll(&mut station, true, false), []);

    poll(&mut station, false, true);
    assert_eq!(station.seen(), (false, false, 0, 0), "it may not have the camera yet");
    station.handle(Input::Condition(ABLE));
    assert_eq!(station.seen(), (true, false, 0, 0));
    poll(&mut station, true, true);
    station.image(1);
    assert!(is_switched(&poll(&mut station, false, false)));
    assert_eq!(station.predict(1, PASS), []);
    assert_eq!(station.seen(), (false, false, 0, 0));
}

#[test]
fn selection_outlasts_a_reconnection_but_not_a_second_of_silence() {
    let mut station = member(ABLE);
    poll(&mut station, false, true);
    station.now += ms(999);
    station.handle(Input::PlcLost);
    assert!(station.machine.is_active());
    station.now += ms(1);
    station.handle(Input::Wake);
    assert!(!station.machine.is_active());
}

#[test]
fn offer_and_hash_follow_the_member() {
    for (input, offer, hash) in [
        (Input::Wake, Offer::Able, 7),
        (Input::Condition(Condition { fitness: Fitness::Starting, ..ABLE }), Offer::Able, 7),
        (
            Input::Condition(Condition { fitness: Fitness::Unable, is_confirmed: true, ..ABLE }),
            Offer::Unable,
            7,
        ),
        (Input::Condition(Condition { hash: 0, ..ABLE }), Offer::Unable, 0),
        (Input::Condition(Condition { hand_over: true, ..ABLE }), Offer::HandOver, 7),
        (Input::Condition(Condition { is_confirmed: true, ..ABLE }), Offer::Confirmed, 7),
        (Input::SecondWriter(true), Offer::Unable, 7),
        (Input::Stop, Offer::Unable, 7),
        (Input::Retire(8), Offer::Unable, 8),
        (Input::Retire(0), Offer::Unable, !7),
    ] {
        let mut station = member(ABLE);
        station.handle(input);
        let signals = station.machine.signals();
        assert_eq!((signals.offer, signals.hash), (offer, hash), "{input:?}");
    }
}

#[test]
fn server_hands_over_after_a_part_that_the_plc_had_already_begun() {
    let mut station = member(PERMITTED);
    station.plc(false, false, 0);
    station.handle(Input::Condition(LEAVING));
    assert_eq!(station.seen(), (false, false, 0, 0));
    station.now += ms(290);
    station.plc(true, false, 7);
    station.image(1);
    station.predict(1, PASS);
    assert_eq!(station.seen(), (false, false, 1, 7));
    station.plc(false, true, 7);
    assert_eq!((station.machine.is_active(), station.machine.signals().heartbeat), (false, 0));
}

#[test]
fn handover_does_not_wait_for_a_plc_that_is_gone() {
    let mut station = member(PERMITTED);
    station.trigger(7);
    station.handle(Input::Condition(LEAVING));
    station.now += ms(DEADLINE_MS + 600);
    station.handle(Input::Wake);
    assert!(!station.machine.is_active());
}

#[test]
fn lost_permission_ends_the_open_part_unless_the_member_hands_over() {
    let mut station = member(PERMITTED);
    station.handle(Input::Trigger);
    assert_eq!(station.handle(Input::Condition(LEAVING)), []);
    assert!(is_switched(&station.handle(Input::Condition(Condition { hand_over: false, ..LEAVING }))));
    assert_eq!(station.handle(Input::Trigger), []);
}
