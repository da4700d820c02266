mod camera_trigger;
mod per_part;
mod standby;

use std::time::{Duration, Instant};

use lineside_wire::Verdict;
use proptest::{collection::vec, prelude::*};

use super::*;

const DELAY_MS: u64 = 40;
const DEADLINE_MS: u64 = 250;
const PASS: Finding = Finding { verdict: Verdict::Ok, truncated: false, unsure: false, score: Some(0.9) };
const FAIL: Finding = Finding { verdict: Verdict::Nok, ..PASS };

struct TestStation {
    machine: Machine,
    now: Instant,
}

impl TestStation {
    /// A station that has not seen its PLC.
    fn new() -> Self {
        #[expect(clippy::disallowed_methods, reason = "any start will do")]
        let now = Instant::now();
        let timing = Timing { camera_delay: ms(DELAY_MS), deadline: ms(DEADLINE_MS), mode: Mode::Continuous };
        Self { machine: Machine::new(timing, now), now }
    }

    /// A station in its first inspection, of part 7, after the image.
    fn inferring() -> Self {
        let mut station = Self::new();
        station.trigger(7);
        station.image(1);
        station
    }

    fn handle(&mut self, input: Input) -> Vec<Output> {
        self.machine.handle(input, self.now)
    }

    fn plc(&mut self, trigger: bool, acknowledge: bool, part: u16) -> Vec<Output> {
        self.handle(Input::Signals(PlcSignals {
            trigger: Some(trigger),
            acknowledge,
            part: numbered(part),
            selected: None,
        }))
    }

    fn trigger(&mut self, part: u16) -> Vec<Output> {
        self.plc(false, false, part);
        self.plc(true, false, part)
    }

    fn image(&mut self, number: u64) -> Vec<Output> {
        self.now += ms(DELAY_MS);
        self.handle(Input::Image { number, arrived: self.now })
    }

    fn predict(&mut self, number: u64, finding: Finding) -> Vec<Output> {
        self.handle(Input::Prediction { number, finding })
    }

    /// Ready, busy, result and part number.
    fn seen(&self) -> (bool, bool, u16, u16) {
        let signals = self.machine.signals();
        (signals.ready, signals.busy, signals.result.map_or(0, Outcome::number), signals.part)
    }

    fn error(&self) -> Option<ErrorCode> {
        self.machine.signals().result?.error()
    }
}

fn numbered(number: u16) -> Part {
    Part { number, ..Part::default() }
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn handshake_runs_from_ready_to_ready() {
    let mut station = TestStation::new();
    station.plc(false, false, 0);
    assert_eq!(station.seen(), (true, false, 0, 0));
    let start = station.now;
    let acquire = Output::Acquire { number: 1, not_before: start + ms(DELAY_MS) };
    assert_eq!(station.plc(true, false, 7), [acquire]);
    assert_eq!(station.seen(), (false, true, 0, 0));
    assert_eq!(
        station.image(1),
        [Output::Infer { number: 1, part: Some(numbered(7)), deadline: start + ms(DEADLINE_MS) }]
    );
    station.plc(true, false, 8);
    station.predict(1, PASS);
    assert_eq!(station.seen(), (false, false, 1, 7));
    station.plc(false, true, 8);
    assert_eq!(station.seen(), (false, false, 0, 0));
    station.plc(false, false, 8);
    assert_eq!(station.seen(), (true, false, 0, 0));
}

#[test]
fn no_part_is_ok_beside_a_second_writer() {
    let mut station = TestStation::inferring();
    station.predict(1, PASS);
    station.handle(Input::SecondWriter(true));
    assert_eq!(station.error(), Some(ErrorCode::SecondWriter));
    for (number, exists, finding, result) in [(2, true, PASS, 3), (3, true, FAIL, 2), (4, false, PASS, 1)] {
        station.handle(Input::SecondWriter(exists));
        station.trigger(8);
        station.image(number);
        station.predict(number, finding);
        assert_eq!(station.seen(), (false, false, result, 8));
    }
}

#[test]
fn trigger_clears_a_result_that_was_not_acknowledged() {
    let mut station = TestStation::inferring();
    station.predict(1, PASS);
    station.trigger(8);
    assert_eq!(station.seen(), (false, true, 0, 0));
}

#[test]
fn acknowledge_that_stays_high_clears_no_result() {
    let mut station = TestStation::inferring();
    station.plc(true, true, 7);
    station.predict(1, FAIL);
    station.plc(false, true, 7);
    assert_eq!(station.seen(), (false, false, 2, 7));
}

#[test]
fn trigger_that_is_high_at_a_start_or_reconnection_is_no_edge() {
    let mut station = TestStation::new();
    assert_eq!(station.plc(true, false, 7), []);
    for absence in [Input::PlcReconnected, Input::PlcLost] {
        station.plc(false, false, 7);
        station.handle(absence);
        assert_eq!(station.seen(), (false, false, 0, 0));
        assert_eq!(station.plc(true, false, 7), []);
    }
    assert_eq!(station.trigger(7).len(), 1);
}

#[test]
fn trigger_that_is_no_edge_never_meets_an_earlier_verdict() {
    for has_verdict in [true, false] {
        let mut station = TestStation::inferring();
        if has_verdict {
            station.predict(1, PASS);
        }
        station.plc(false, false, 7);
        station.handle(Input::PlcReconnected);
        station.plc(true, false, 8);
        station.predict(1, PASS);
        assert_eq!((station.error(), station.seen().3), (Some(ErrorCode::PlcLost), 7));
    }
}

#[test]
fn only_a_complete_and_sure_pass_is_ok() {
    for (finding, expected) in [
        (PASS, Outcome::Ok),
        (Finding { truncated: true, unsure: true, ..FAIL }, Outcome::Nok),
        (Finding { verdict: Verdict::None, ..PASS }, Outcome::Error(ErrorCode::NoVerdict)),
        (Finding { truncated: true, ..PASS }, Outcome::Error(ErrorCode::Truncated)),
        (Finding { unsure: true, ..PASS }, Outcome::Error(ErrorCode::Unsure)),
    ] {
        let mut station = TestStation::inferring();
        station.predict(1, finding);
        assert_eq!(station.machine.signals().result, Some(expected));
    }
}

#[test]
fn verdict_at_the_deadline_is_late_even_without_a_wake() {
    for (after, expected) in [(DEADLINE_MS - 1, None), (DEADLINE_MS, Some(ErrorCode::Deadline))] {
        let mut station = TestStation::inferring();
        station.now += ms(after - DELAY_MS);
        station.predict(1, PASS);
        assert_eq!(station.error(), expected);
    }
}

#[test]
fn wakes_raise_the_heartbeat_and_meet_the_deadline() {
    let mut station = TestStation::new();
    let start = station.now;
    station.trigger(7);
    while station.error().is_none() {
        station.now = station.machine.next_wake();
        station.handle(Input::Wake);
    }
    assert_eq!((station.error(), station.now - start), (Some(ErrorCode::NoImage), ms(DEADLINE_MS)));
    assert_eq!(station.machine.signals().heartbeat, 2);
}

#[test]
fn image_from_within_the_camera_delay_is_an_error() {
    let mut station = TestStation::new();
    station.trigger(7);
    station.now += ms(DELAY_MS);
    station.handle(Input::Image { number: 1, arrived: station.now - ms(1) });
    assert_eq!(station.error(), Some(ErrorCode::OldImage));
}

#[test]
fn second_edge_fails_both_parts() {
    let mut station = TestStation::inferring();
    let outputs = station.trigger(8);
    let [Output::Finished(first), Output::Finished(second)] = outputs[..] else { panic!("{outputs:?}") };
    let missed = Outcome::Error(ErrorCode::MissedTrigger);
    assert_eq!(
        [(first.part, first.outcome), (second.part, second.outcome)],
        [(Some(numbered(7)), missed), (Some(numbered(8)), missed)]
    );
    assert_eq!(station.predict(1, PASS), []);
    assert_eq!(station.seen(), (false, false, 3, 8));
    assert_eq!(station.machine.signals().counts, Counts { triggers: 2, errors: 2, missed: 1, ok: 0, nok: 0 });
}

#[test]
fn call_during_an_inspection_is_missed_and_disturbs_nothing() {
    let mut station = TestStation::inferring();
    assert_eq!(station.handle(Input::Trigger), []);
    station.predict(1, PASS);
    assert_eq!(station.machine.signals().counts, Counts { triggers: 1, ok: 1, missed: 1, errors: 0, nok: 0 });
}

#[test]
fn verdict_that_may_not_have_reached_the_plc_is_withdrawn() {
    for (input, code) in [
        (Input::PlcLost, ErrorCode::PlcLost),
        (Input::Undelivered, ErrorCode::Deadline),
        (Input::Stop, ErrorCode::Stopped),
    ] {
        let mut station = TestStation::inferring();
        station.predict(1, PASS);
        station.handle(input);
        assert_eq!((station.error(), station.seen().3), (Some(code), 7));
    }
}

#[test]
fn identifier_names_the_part_without_its_padding() {
    let name = |text: &[u8]| {
        let mut part = numbered(7);
        part.id[..text.len()].copy_from_slice(text);
        part.name()
    };
    assert_eq!([name(b""), name(b"  "), name(b"SN 1\r\n"), name(b"AB\0old")], ["7", "7", "SN 1", "AB"]);
    assert_eq!(name(b"01\x1d21\xe4"), r"01\x1d21\xe4");
    assert_eq!(name(&[0xff; PART_ID_CHARS_MAX]).len(), lineside_wire::PART_BYTES_MAX);
}

/// An event of a random run. `age` counts back from the newest inspection to the one that the event names.
#[derive(Clone, Copy, Debug)]
enum Event {
    Other(Input),
    Image { age: u64, buffered_ms: u64 },
    Prediction { age: u64, finding: Finding },
    Failure { age: u64 },
}

fn event() -> impl Strategy<Value = Event> {
    let age = || prop_oneof![4 => Just(0), 1 => 1_u64..3];
    let findings = vec![PASS, PASS, FAIL, Finding::default(), Finding { truncated: true, ..PASS }];
    let others = vec![Input::Trigger, Input::Wake, Input::PlcLost, Input::PlcReconnected, Input::Undelivered];
    let signals = any::<(bool, bool, u16)>().prop_map(|(trigger, acknowledge, part)| PlcSignals {
        trigger: Some(trigger),
        acknowledge,
        part: Part { recipe: !part, ..numbered(part) },
        selected: None,
    });
    prop_oneof![
        5 => signals.prop_map(|signals| Event::Other(Input::Signals(signals))),
        5 => (age(), 0_u64..30).prop_map(|(age, buffered_ms)| Event::Image { age, buffered_ms }),
        5 => (age(), prop::sample::select(findings)).prop_map(|(age, finding)| Event::Prediction { age, finding }),
        1 => age().prop_map(|age| Event::Failure { age }),
        2 => prop::sample::select(others).prop_map(Event::Other),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// The test keeps its own account, from the inputs, of whether the newest trigger has earned an OK.
    #[test]
    fn ok_needs_a_fresh_image_and_a_timely_pass_of_its_own_trigger(events in vec((0_u64..90, event()), 0..120)) {
        let mut station = TestStation::new();
        let (mut newest, mut triggered, mut level, mut part) = (0_u64, station.now, None, Part::default());
        let (mut has_image, mut has_earned_ok, mut finished) = (false, false, Vec::new());
        for (pause_ms, event) in events.into_iter().chain([(0, Event::Other(Input::Stop))]) {
            station.now += ms(pause_ms);
            let input = match event {
                Event::Other(input) => input,
                Event::Image { age, buffered_ms } => {
                    let arrived = station.now - ms(buffered_ms);
                    has_image |= age == 0 && triggered + ms(DELAY_MS) <= arrived;
                    Input::Image { number: newest.wrapping_sub(age), arrived }
                }
                Event::Prediction { age, finding } => {
                    let is_in_time = station.now < triggered + ms(DEADLINE_MS);
                    has_earned_ok |= age == 0 && has_image && finding == PASS && is_in_time;
                    Input::Prediction { number: newest.wrapping_sub(age), finding }
                }
                Event::Failure { age } => Input::Failure { number: newest.wrapping_sub(age), code: ErrorCode::Overloaded },
            };
            let edge = match input {
                Input::Signals(plc) => {
                    let before = std::mem::replace(&mut level, plc.trigger);
                    (before == Some(false) && level == Some(true)).then_some(plc.part)
                }
                Input::PlcLost | Input::PlcReconnected => { level = None; None }
                _ => None,
            };
            for output in station.handle(input) {
                if let Output::Finished(inspection) = output {
                    prop_assert!(inspection.outcome != Outcome::Ok || has_earned_ok);
                    finished.push(inspection.number);
                }
            }
            let signals = station.machine.signals();
            if !matches!(input, Input::Trigger) {
                prop_assert_eq!(signals.counts.triggers, newest + u64::from(edge.is_some()));
            }
            if signals.counts.triggers != newest {
                (newest, triggered, part) = (signals.counts.triggers, station.now, edge.unwrap_or_default());
                (has_image, has_earned_ok) = (false, false);
            }
            prop_assert!(signals.result != Some(Outcome::Ok) || has_earned_ok);
            prop_assert!(signals.result.is_none() || ((signals.part, signals.recipe) == (part.number, part.recipe) && !signals.ready && !signals.busy));
            prop_assert!(station.now < station.machine.next_wake());
        }
        prop_assert_eq!(finished, (1..=newest).collect::<Vec<_>>());
        let counts = station.machine.signals().counts;
        prop_assert_eq!(counts.ok + counts.nok + counts.errors, newest);
    }
}
