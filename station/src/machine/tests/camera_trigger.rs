//! A camera whose every image is a part.

use super::*;

fn station() -> TestStation {
    let mut station = TestStation::new();
    let timing = Timing { camera_delay: Duration::ZERO, deadline: ms(DEADLINE_MS), mode: Mode::Trigger };
    station.machine = Machine::new(timing, station.now);
    station
}

impl TestStation {
    /// Passes a part whose image follows `lost` frames, and returns its running number.
    fn pass(&mut self, lost: u64) -> u16 {
        let outputs = self.handle(Input::PartImage { arrived: self.now, lost });
        let [Output::Infer { number, .. }] = outputs[..] else { panic!("{outputs:?}") };
        assert_eq!(self.seen(), (false, true, 0, 0));
        self.predict(number, PASS);
        let (ready, _, result, part) = self.seen();
        assert_eq!((ready, result), (true, 1));
        part
    }
}

#[test]
fn running_number_skips_lost_parts_and_zero() {
    let mut station = station();
    assert_eq!([0, 0, 2, 65_529, 0].map(|lost| station.pass(lost)), [1, 2, 5, 65_535, 1]);
    assert_eq!(
        station.machine.signals().counts,
        Counts { triggers: 5, ok: 5, missed: 65_531, ..Counts::default() }
    );
}

#[test]
fn plc_neither_triggers_nor_clears_a_result() {
    let mut station = station();
    station.pass(0);
    assert_eq!([station.trigger(7), station.plc(false, true, 7)], [[]; 2]);
    assert_eq!(station.seen(), (true, false, 1, 1));
}

#[test]
fn recipe_is_the_plcs_at_the_image_and_none_while_it_is_lost() {
    let mut station = station();
    station
        .handle(Input::Signals(PlcSignals { part: Part { recipe: 4, ..numbered(9) }, ..Default::default() }));
    assert_eq!((station.pass(0), station.machine.signals().recipe), (1, 4));
    station.handle(Input::PlcLost);
    assert_eq!((station.pass(0), station.machine.signals().recipe), (2, 0));
}

#[test]
fn image_during_an_inspection_fails_both_parts() {
    let mut station = station();
    let image = Input::PartImage { arrived: station.now, lost: 0 };
    station.handle(image);
    station.handle(image);
    assert_eq!(station.predict(1, PASS), []);
    assert_eq!((station.error(), station.seen().3), (Some(ErrorCode::MissedTrigger), 2));
}

#[test]
fn deadline_counts_from_the_images_arrival() {
    let mut station = station();
    let arrived = station.now;
    station.now += ms(DEADLINE_MS);
    let outputs = station.handle(Input::PartImage { arrived, lost: 0 });
    assert!(matches!(outputs[..], [Output::Finished(_)]), "{outputs:?}");
    assert_eq!(station.error(), Some(ErrorCode::NoImage));
}
