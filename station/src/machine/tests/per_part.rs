//! A camera with a trigger wire of its own. Times are in milliseconds.

use proptest::{collection::vec, prelude::*};

use super::*;

const DEADLINE: i64 = DEADLINE_MS.cast_signed();

/// What a part causes, counted from the moment at which it passes the sensor.
#[derive(Clone, Debug)]
struct Part {
    /// Since the part before.
    gap: i64,
    triggers: Vec<i64>,
    images: Vec<i64>,
}

fn part(gap: i64, images: &[i64]) -> Part {
    Part { gap, triggers: vec![0], images: images.to_vec() }
}

/// For each result: the part that triggered, and the part whose image gave the verdict. Every image passes.
fn run(parts: &[Part]) -> Vec<(usize, Option<usize>)> {
    let (mut events, mut time) = (Vec::new(), DEADLINE);
    for (index, part) in parts.iter().enumerate() {
        time += part.gap;
        events.extend(part.triggers.iter().map(|after| (time + after, false, index)));
        events.extend(part.images.iter().map(|after| (time + after, true, index)));
    }
    events.sort_unstable();
    let mut station = TestStation::new();
    let timing = Timing { camera_delay: Duration::ZERO, deadline: ms(DEADLINE_MS), mode: Mode::PerPart };
    let start = station.now;
    station.machine = Machine::new(timing, start);
    let mut results = Vec::new();
    let mut collect = |outputs: Vec<Output>, shown: Option<usize>| {
        for output in outputs {
            if let Output::Finished(Finished { part, outcome, .. }) = output {
                results.push((usize::from(part.unwrap().number), shown.filter(|_| outcome == Outcome::Ok)));
            }
        }
    };
    for (time, is_image, index) in events {
        station.now = start + ms(time.cast_unsigned());
        let outputs = if is_image {
            station.handle(Input::PartImage { arrived: station.now, lost: 0 })
        } else {
            [station.plc(false, false, 0), station.plc(true, false, index as u16)].concat()
        };
        if let Some(&Output::Infer { number, .. }) = outputs.last() {
            collect(station.predict(number, PASS), Some(index));
        }
        collect(outputs, None);
    }
    collect(station.handle(Input::Stop), None);
    results
}

/// `+` for a part with its own verdict, `-` for an error, `!` for another part's verdict.
fn marks(parts: &[Part]) -> String {
    let mark = |(part, shown): (usize, Option<usize>)| {
        shown.map_or('-', |shown| if shown == part { '+' } else { '!' })
    };
    run(parts).into_iter().map(mark).collect()
}

#[test]
fn camera_that_is_early_or_late_for_every_part_passes_none() {
    assert_eq!(marks(&vec![part(100, &[20]); 5]), "+++++");
    assert_eq!(marks(&vec![part(100, &[-10]); 5]), "-----");
    assert_eq!(marks(&vec![part(300, &[330]); 5]), "-----");
}

#[test]
fn parts_are_errors_until_a_pause_longer_than_the_deadline() {
    let after_extra_image =
        |pause: i64| marks(&[part(0, &[20, 30]), part(30 + pause, &[20]), part(100, &[20])]);
    assert_eq!([after_extra_image(DEADLINE), after_extra_image(DEADLINE + 1)], ["+--", "+++"]);
    let after_missing_image =
        |pause: i64| marks(&[part(0, &[]), part(DEADLINE + pause, &[20]), part(100, &[20])]);
    assert_eq!([after_missing_image(DEADLINE), after_missing_image(DEADLINE + 1)], ["---", "-++"]);
}

#[test]
fn image_at_the_start_of_the_camera_costs_no_part() {
    assert_eq!(marks(&[part(0, &[-50, 20]), part(100, &[20])]), "++");
}

#[test]
fn second_image_during_the_inference_fails_the_part() {
    let mut station = TestStation::new();
    let timing = Timing { camera_delay: Duration::ZERO, deadline: ms(DEADLINE_MS), mode: Mode::PerPart };
    station.machine = Machine::new(timing, station.now);
    station.trigger(7);
    for _ in 0..2 {
        station.handle(Input::PartImage { arrived: station.now, lost: 0 });
    }
    station.predict(1, PASS);
    assert_eq!(station.error(), Some(ErrorCode::UnpairedImage));
}

/// Parts whose triggers and images are early, late, lost or doubled.
fn faulty(gaps: std::ops::Range<i64>, images: std::ops::Range<i64>) -> impl Strategy<Value = Vec<Part>> {
    let triggers =
        prop_oneof![6 => Just(vec![0]), 1 => Just(vec![]), 1 => (1_i64..20).prop_map(|again| vec![0, again])];
    let images = prop_oneof![2 => vec(0..DEADLINE, 1), 1 => vec(images, 0..3)];
    vec((gaps, triggers, images).prop_map(|(gap, triggers, images)| Part { gap, triggers, images }), 0..30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    /// The timings are those of `docs/reference/stations.md`.
    #[test]
    fn no_part_gets_another_parts_ok_within_the_timing_and_no_slip_outlasts_a_pause(
        any_fault in faulty(DEADLINE + 120..4 * DEADLINE, -100..DEADLINE + 120),
        late_or_lost in vec((DEADLINE + 1..3 * DEADLINE, vec(0..=2 * DEADLINE, 0..=1)), 0..30),
        outside in faulty(1..2 * DEADLINE, -DEADLINE..3 * DEADLINE),
    ) {
        let late_or_lost: Vec<_> = late_or_lost.iter().map(|(gap, images)| part(*gap, images)).collect();
        for parts in [any_fault, late_or_lost] {
            prop_assert!(!marks(&parts).contains('!'), "{}", marks(&parts));
        }
        let healthy = [part(4 * DEADLINE + 1, &[20]), part(50, &[20]), part(50, &[20])];
        let marks = marks(&[&outside[..], &healthy].concat());
        prop_assert!(marks.ends_with("+++"), "{marks}");
    }
}
