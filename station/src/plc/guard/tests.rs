use proptest::prelude::*;

use super::*;

const POLL: Duration = Duration::from_millis(10);
const ZEROS: StationWords = [0; 12];
/// What a station left that was killed after a NOK.
const LEFT: StationWords = [0, 0, 2, 77, 0, 998, 40_000, 500, 490, 9, 1, 0];
const SET_POINTS: StationWords = [1570, 1607, 1644, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// An idle station, which reads and then writes as the client does.
struct TestStation {
    guard: Guard,
    started: Instant,
    now: Instant,
    written: Option<StationSignals>,
}

impl TestStation {
    fn new() -> Self {
        let now = tokio::time::Instant::now().into_std();
        Self { guard: Guard::default(), started: now, now, written: None }
    }

    /// One that has been the only writer of the block for 3 s.
    fn running(block: &mut StationWords) -> Self {
        let mut station = Self::new();
        assert_eq!(station.run(3000, block).last(), Some(&Finding::Sole));
        station
    }

    fn poll(&mut self, block: &mut StationWords) -> Finding {
        self.now += POLL;
        let is_overwritten = self.guard.read(block, self.now);
        let heartbeat = ((self.now - self.started).as_millis() / 100) as u16;
        let signals = StationSignals { ready: true, heartbeat, ..StationSignals::default() };
        let signals = self.guard.filter(signals, None);
        if !self.guard.finding().may_write() {
            self.written = None;
        } else if self.written.replace(signals) != Some(signals) || is_overwritten {
            self.guard.write(&signals);
            *block = registers::station_words(&signals);
        }
        self.guard.finding()
    }

    /// Its findings in that time, without repetitions.
    fn run(&mut self, millis: u16, block: &mut StationWords) -> Vec<Finding> {
        findings(millis, |_| self.poll(block))
    }

    /// The same while another station runs too, and polls first.
    fn run_beside(&mut self, other: &mut Self, millis: u16, block: &mut StationWords) -> Vec<Finding> {
        findings(millis, |_| {
            other.poll(block);
            self.poll(block)
        })
    }

    fn delivers_ok(&self) -> bool {
        let ok = StationSignals { result: Some(Outcome::Ok), deadline: Some(self.now), ..Default::default() };
        let finding = self.guard.finding();
        finding.may_write()
            && finding != Finding::SecondWriter
            && self.guard.filter(ok, None).result.is_some()
    }
}

/// `poll` gets the time in milliseconds.
fn findings(millis: u16, poll: impl FnMut(u16) -> Finding) -> Vec<Finding> {
    let mut findings: Vec<_> = (0..millis).step_by(10).map(poll).collect();
    findings.dedup();
    findings
}

fn with_heartbeat(heartbeat: u16) -> StationWords {
    let mut words = ZEROS;
    words[HEARTBEAT_WORD] = heartbeat;
    words
}

#[test]
fn zeros_are_written_without_a_wait() {
    assert_eq!(TestStation::new().run(5000, &mut { ZEROS }), [Finding::Sole]);
}

#[test]
fn what_a_killed_station_left_is_written_after_five_beats() {
    let (mut station, mut block) = (TestStation::new(), LEFT);
    assert_eq!((station.run(500, &mut block), block), (vec![Finding::Watching], LEFT));
    assert_eq!(station.run(5000, &mut block), [Finding::Sole]);
}

#[test]
fn other_data_stays_until_it_is_cleared() {
    let (mut station, mut block) = (TestStation::new(), SET_POINTS);
    assert_eq!(
        (station.run(60_000, &mut block), block),
        (vec![Finding::ForeignData(SET_POINTS)], SET_POINTS)
    );
    assert_eq!(station.run(100, &mut { ZEROS }), [Finding::Sole]);
}

#[test]
fn one_value_that_no_station_writes_is_other_data() {
    for (at, value) in [(0, 2), (1, 2), (2, 4), (4, 256), (5, 32_768), (7, 503), (8, 492)] {
        let mut block = LEFT;
        block[at] = value;
        assert_eq!(TestStation::new().poll(&mut { block }), Finding::ForeignData(block));
    }
}

#[test]
fn block_that_became_other_data_is_not_written_after_a_reconnection() {
    let mut station = TestStation::running(&mut { ZEROS });
    station.guard.reconnect();
    assert_eq!(station.run(5000, &mut { SET_POINTS }), [Finding::ForeignData(SET_POINTS)]);
}

#[test]
fn second_station_leaves_the_first_alone() {
    let mut block = ZEROS;
    let (mut first, mut second) = (TestStation::running(&mut block), TestStation::new());
    assert_eq!(second.run_beside(&mut first, 5000, &mut block), [Finding::Watching, Finding::Taken]);
    assert_eq!(first.run_beside(&mut second, 5000, &mut block), [Finding::Sole]);
    assert_eq!(second.written, None);
}

#[test]
fn waiting_station_waits_as_long_again_as_the_other_ran_and_at_most_a_minute() {
    for (seconds, wait_ms) in [(1, 1000), (10, 10_000), (100, 60_000)] {
        let mut block = ZEROS;
        let (mut first, mut second) = (TestStation::running(&mut block), TestStation::new());
        (0..seconds).for_each(|_| drop(second.run_beside(&mut first, 1000, &mut block)));
        assert_eq!(second.run(wait_ms - 200, &mut block), [Finding::Taken]);
        assert_eq!(second.run(400, &mut block), [Finding::Taken, Finding::Sole]);
    }
}

#[test]
fn first_station_keeps_the_block_when_the_plc_restarts_and_the_second_connects_sooner() {
    let mut block = ZEROS;
    let (mut first, mut second) = (TestStation::running(&mut block), TestStation::new());
    second.run_beside(&mut first, 10_000, &mut block);
    block = ZEROS;
    for station in [&mut first, &mut second] {
        station.now += Duration::from_secs(120);
        station.guard.reconnect();
    }
    assert_eq!(second.run(2000, &mut block), [Finding::Taken]);
    assert_eq!(first.run_beside(&mut second, 30_000, &mut block), [Finding::Sole]);
}

#[test]
fn pause_of_the_watching_station_is_no_proof_that_a_heartbeat_has_stopped() {
    let mut station = TestStation::new();
    station.poll(&mut { LEFT });
    station.now += Duration::from_secs(10);
    assert_eq!(station.poll(&mut { LEFT }), Finding::Watching);
}

#[test]
fn after_a_pause_the_station_goes_on_at_once_unless_another_has_begun() {
    let mut block = ZEROS;
    let mut first = TestStation::running(&mut block);
    first.now += QUIET;
    assert!(!first.guard.is_settled(first.now));
    assert_eq!(first.run(200, &mut block), [Finding::Sole]);
    let mut second = TestStation::new();
    assert_eq!(second.run(1000, &mut block), [Finding::Watching, Finding::Sole]);
    first.now += QUIET;
    assert_eq!(first.run_beside(&mut second, 5000, &mut block), [Finding::Watching, Finding::Taken]);
    assert_eq!(first.run(1100, &mut block), [Finding::Taken, Finding::Sole]);
}

#[test]
fn second_writer_ends_every_ok_until_it_stops() {
    let mut block = ZEROS;
    let mut station = TestStation::running(&mut block);
    let seen = findings(5000, |millis| {
        if millis.is_multiple_of(100) {
            block[HEARTBEAT_WORD] = 7000 + millis / 100;
        }
        let finding = station.poll(&mut block);
        assert!(!station.delivers_ok());
        finding
    });
    assert_eq!(seen, [Finding::Suspect, Finding::SecondWriter]);
    assert_eq!(station.run(1100, &mut block), [Finding::SecondWriter, Finding::Sole]);
    assert!(station.delivers_ok());
}

#[test]
fn cleared_block_holds_back_nothing() {
    let mut station = TestStation::running(&mut { ZEROS });
    assert_eq!(findings(5000, |_| station.poll(&mut { ZEROS })), [Finding::Sole]);
}

#[test]
fn restored_values_only_delay_an_ok() {
    let mut station = TestStation::running(&mut { ZEROS });
    station.poll(&mut { ZEROS });
    assert_eq!((station.poll(&mut { LEFT }), station.delivers_ok()), (Finding::Suspect, false));
    let nok = StationSignals { result: Some(Outcome::Nok), ..StationSignals::default() };
    assert_eq!(station.guard.filter(nok, None), nok);
    // Also if the PLC restores them in every scan.
    assert_eq!(findings(5000, |_| station.poll(&mut { LEFT })), [Finding::Suspect, Finding::Sole]);
}

#[test]
fn plc_that_shows_a_write_late_is_no_second_writer() {
    let (mut station, mut memory) = (TestStation::new(), ZEROS);
    let mut shown = VecDeque::from([ZEROS; 35]);
    let seen = findings(10_000, |_| {
        let read = shown.pop_front().unwrap();
        let mut block = read;
        let finding = station.poll(&mut block);
        if block != read {
            memory = block;
        }
        shown.push_back(memory);
        finding
    });
    assert_eq!(seen, [Finding::Sole]);
}

#[test]
fn plc_that_copies_the_block_back_after_its_scan_is_no_second_writer() {
    let (mut station, mut block, mut copy) = (TestStation::new(), ZEROS, ZEROS);
    // It undoes the writes of the first 30 ms in every 70.
    let seen = findings(10_000, |millis| {
        match millis % 70 {
            0 => copy = block,
            30 => block = copy,
            _ => {}
        }
        station.poll(&mut block)
    });
    assert_eq!(seen, [Finding::Sole]);
}

#[test]
fn word_that_the_plc_changes_beside_the_own_heartbeat_is_no_other_data() {
    let mut block = ZEROS;
    let mut station = TestStation::running(&mut block);
    block[0] = 99;
    station.guard.reconnect();
    assert_eq!(station.poll(&mut block), Finding::Sole);
}

#[test]
fn other_memory_never_stops_a_station() {
    let memories: [fn(u16) -> StationWords; 5] = [
        |_| ZEROS,
        |_| SET_POINTS,
        |millis| with_heartbeat(900 + millis / 1000),
        |millis| with_heartbeat(900 + millis / 10 % 3),
        |millis| with_heartbeat(900 + millis),
    ];
    for memory in memories {
        let mut station = TestStation::new();
        station.poll(&mut { ZEROS });
        assert!(
            findings(3000, |millis| station.poll(&mut memory(millis))).iter().all(|seen| seen.may_write())
        );
        station.guard.reconnect();
        assert_eq!(findings(30_000, |millis| station.poll(&mut memory(3000 + millis))), [Finding::Unchecked]);
    }
}

#[test]
fn measured_value_is_other_data_and_no_heartbeat() {
    let mut station = TestStation::new();
    let seen = findings(5000, |millis| station.poll(&mut with_heartbeat(900 + millis / 10 % 2)));
    assert!(matches!(seen.last(), Some(Finding::ForeignData(_))), "{seen:?}");
}

#[test]
fn echo_ends_the_assumption_of_other_memory() {
    let (mut station, mut block) = (TestStation::new(), SET_POINTS);
    station.poll(&mut block);
    station.guard.assume_other_memory();
    assert_eq!(station.run(1000, &mut block), [Finding::Unchecked, Finding::Sole]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Both have read zeros. Their heartbeats may be a few polls or many beats apart.
    #[test]
    fn of_two_stations_that_begin_together_neither_gives_an_ok(lead in prop_oneof![1_u32..12, 1_u32..1000], is_swapped: bool) {
        let (mut first, mut second, mut block) = (TestStation::new(), TestStation::new(), ZEROS);
        first.now += POLL * lead;
        first.poll(&mut { ZEROS });
        second.poll(&mut block);
        if is_swapped {
            std::mem::swap(&mut first, &mut second);
        }
        first.run_beside(&mut second, 600, &mut block);
        for _ in 0..1000 {
            prop_assert_eq!([second.poll(&mut block), first.poll(&mut block)], [Finding::SecondWriter; 2]);
        }
        prop_assert_eq!(first.run(1100, &mut block), [Finding::SecondWriter, Finding::Sole]);
    }
}
