use super::{super::revision::tests::revision, *};

const PRESS: usize = 0;
const WELD: usize = 1;

/// Two members with equal hashes, of which press is active.
struct TestPair {
    sides: [Takeover; 2],
    conditions: [Condition; 2],
    is_running: [bool; 2],
    is_linked: bool,
    now: Instant,
}

fn side(mode: Mode, own: usize, now: Instant) -> Takeover {
    let names = ["press", "weld"];
    Takeover::new(mode, [names[own], names[1 - own]].map(str::to_owned), Stored::default(), now)
}

impl TestPair {
    fn start(mode: Mode) -> Self {
        let now = Instant::now();
        let condition = |is_primary| Condition {
            is_primary,
            is_inspecting: is_primary,
            hash: Some(1),
            ..Condition::default()
        };
        let mut pair = Self {
            sides: [PRESS, WELD].map(|own| side(mode, own, now)),
            conditions: [true, false].map(condition),
            is_running: [true; 2],
            is_linked: true,
            now,
        };
        assert_eq!(pair.after(10), [true, false]);
        pair
    }

    /// Advances by this many intervals, and returns which members are running and active.
    fn after(&mut self, intervals: u32) -> [bool; 2] {
        for _ in 0..intervals {
            self.now += INTERVAL;
            for own in [PRESS, WELD].into_iter().filter(|own| self.is_running[*own]) {
                let condition = &mut self.conditions[own];
                condition.time_ms += 100;
                if self.sides[own].mode == Mode::Heartbeat {
                    condition.is_inspecting = self.sides[own].own.is_active;
                }
                self.sides[own].step(condition.clone(), self.now);
                if self.is_linked && self.is_running[1 - own] {
                    let beat = self.sides[1 - own].own.clone();
                    self.sides[own].record_response(beat, self.now, self.now);
                }
            }
        }
        [PRESS, WELD].map(|own| self.is_running[own] && self.sides[own].own.is_active)
    }

    fn order(&mut self, own: usize, order: Order) {
        self.sides[own].order(order, self.now);
    }

    /// Loads this version of the model on a member, as if by a push whose counter equals the version.
    fn load(&mut self, own: usize, version: u32) {
        let condition = &mut self.conditions[own];
        (condition.hash, condition.revision) = (Some(version), revision([(1, 1), (version, version.into())]));
    }

    fn with_revisions(mode: Mode) -> Self {
        let mut pair = Self::start(mode);
        pair.load(PRESS, 1);
        pair.load(WELD, 1);
        pair.after(3);
        pair
    }

    fn causes(&self, own: usize) -> Vec<&str> {
        self.sides[own].own.switches.iter().map(|switch| switch.cause.as_str()).collect()
    }
}

#[test]
fn standby_takes_over_from_a_lost_member_and_stays() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.is_running[PRESS] = false;
    assert_eq!(pair.after(5), [false, false]);
    assert_eq!(pair.after(1), [false, true]);
    (pair.sides[PRESS], pair.is_running[PRESS]) = (side(Mode::Heartbeat, PRESS, pair.now), true);
    assert_eq!(pair.after(50), [false, true]);
    assert_eq!([pair.causes(PRESS), pair.causes(WELD)], [["press did not respond"]; 2]);
}

#[test]
fn after_its_own_freeze_or_restart_a_member_needs_contact_or_a_confirmation() {
    for (own, restarts) in [(PRESS, false), (PRESS, true), (WELD, false), (WELD, true)] {
        let mut pair = TestPair::start(Mode::Heartbeat);
        let (sent_at, queued) = (pair.now, pair.sides[1 - own].own.clone());
        pair.is_running[own] = false;
        pair.after(20);
        pair.is_running = [own == PRESS, own == WELD];
        if restarts {
            pair.sides[own] = side(Mode::Heartbeat, own, pair.now);
        }
        pair.sides[own].record_response(queued, sent_at, pair.now);
        assert_eq!(pair.after(50), [false, false], "{own} {restarts}");
        assert!(!pair.sides[own].is_served());
        pair.order(own, Order::Confirm);
        assert_eq!(pair.after(1), pair.is_running);
    }
}

#[test]
fn member_that_leads_alone_outlasts_its_own_freeze() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.is_running[WELD] = false;
    pair.after(10);
    pair.now += 10 * TIMEOUT;
    assert_eq!(pair.after(1), [true, false]);
}

#[test]
fn standby_that_missed_a_change_takes_over_only_when_it_has_it() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.conditions[PRESS].hash = Some(2);
    assert!((0..5).all(|_| pair.after(1) == [true, false]));
    assert!(pair.sides[WELD].own.obstacle(Some(&pair.conditions[PRESS])).unwrap().contains("differ"));
    pair.is_running[PRESS] = false;
    assert_eq!(pair.after(50), [false, false]);
    pair.conditions[WELD].hash = Some(2);
    assert_eq!(pair.after(1), [false, true]);
}

#[test]
fn standby_is_ready_for_a_change_only_when_it_would_take_over() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    for condition in &mut pair.conditions {
        condition.hash = Some(2);
    }
    pair.after(1);
    assert!(
        pair.sides[WELD]
            .own
            .failover_obstacle(&pair.conditions[PRESS])
            .unwrap()
            .contains("not yet confirmed")
    );
    pair.after(1);
    assert_eq!(pair.sides[WELD].own.failover_obstacle(&pair.conditions[PRESS]), None);
    pair.is_running[PRESS] = false;
    assert_eq!(pair.after(10), [false, true]);
}

#[test]
fn change_during_a_partition_counts_only_with_a_confirmation() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.is_linked = false;
    assert_eq!(pair.after(10), [true, true]);
    pair.conditions[PRESS].hash = Some(2);
    assert_eq!(pair.after(1), [false, true]);
    pair.order(PRESS, Order::Confirm);
    pair.after(1);
    pair.conditions[PRESS].hash = Some(3);
    assert_eq!(pair.after(200), [true, true]);
    pair.is_linked = true;
    assert_eq!(pair.after(3), [true, false]);
    assert!(!pair.sides[PRESS].own.is_confirmed);
}

#[test]
fn members_that_both_restarted_wait_for_equal_hashes() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.sides = [PRESS, WELD].map(|own| side(Mode::Heartbeat, own, pair.now));
    pair.conditions[WELD].hash = Some(2);
    assert_eq!(pair.after(50), [false, false]);
    pair.conditions[PRESS].hash = Some(2);
    assert_eq!(pair.after(5), [true, false]);
}

#[test]
fn planned_switch_leaves_no_gap_and_can_be_reversed() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    for (own, active) in [(PRESS, [false, true]), (WELD, [true, false])] {
        pair.order(own, Order::HandOver);
        assert!((0..10).all(|_| pair.after(1).contains(&true)));
        assert_eq!(pair.after(1), active);
    }
    assert_eq!(pair.causes(WELD), ["press handed over", "weld handed over"]);
}

#[test]
fn lasting_failure_switches_unless_both_are_broken() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.conditions.iter_mut().for_each(|condition| condition.problem = Some("no camera".to_owned()));
    assert!((0..50).all(|_| pair.after(1) == [true, false]));
    pair.conditions[WELD].problem = None;
    assert_eq!(pair.after(5), [false, true]);
    assert_eq!(pair.causes(WELD), ["press could not inspect: no camera"]);

    (pair.conditions[PRESS].problem, pair.conditions[WELD].problem) = (None, Some("restarting".to_owned()));
    assert_eq!(pair.after(5), [false, true]);
}

#[test]
fn modbus_server_follows_the_plc_and_is_not_brought_back_during_a_switch() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.conditions[WELD].has_plc = true;
    assert_eq!(pair.after(5), [false, true]);
    pair.order(WELD, Order::HandOver);
    assert_eq!(pair.after(30), [true, false]);
    (pair.conditions[PRESS].has_plc, pair.conditions[WELD].has_plc) = (true, false);
    assert_eq!(pair.after(5), [true, false]);
    assert!(pair.sides[WELD].own.is_ready());
    assert_eq!(pair.causes(WELD), ["the PLC chose it", "weld handed over"]);
}

#[test]
fn switch_by_a_plc_gets_the_cause_that_is_heard_after_it() {
    let mut pair = TestPair::start(Mode::Plc);
    pair.conditions[WELD].is_inspecting = true;
    pair.after(1);
    pair.conditions[PRESS].is_inspecting = false;
    pair.conditions[PRESS].problem = Some("no camera".to_owned());
    assert_eq!(pair.after(5), [false, true]);
    assert_eq!(pair.causes(PRESS), ["press could not inspect: no camera"]);
    assert_eq!([PRESS, WELD].map(|own| pair.sides[own].takeovers), [0, 1]);
}

#[test]
fn outdated_member_takes_no_confirmation_also_after_a_restart() {
    for mode in [Mode::Heartbeat, Mode::Plc] {
        let mut pair = TestPair::with_revisions(mode);
        pair.load(PRESS, 2);
        pair.after(3);
        assert!(pair.sides[PRESS].confirms_revision());
        pair.is_running[PRESS] = false;
        let stored = pair.sides[WELD].stored();
        pair.sides[WELD] = Takeover::new(mode, stored.members.clone(), stored, pair.now);
        pair.after(10);
        pair.order(WELD, Order::Confirm);
        assert_eq!(pair.after(10), [false, false]);
        let input = pair.sides[WELD].input(None);
        assert_eq!((input.is_confirmed, input.problem.is_some()), (false, mode == Mode::Plc));
    }
}

#[test]
fn newer_standby_takes_over_from_a_member_that_lags() {
    let mut pair = TestPair::with_revisions(Mode::Heartbeat);
    pair.load(WELD, 2);
    assert_eq!(pair.after(40), [true, false]);
    assert!(!pair.sides[WELD].confirms_revision());
    assert!((0..20).all(|_| pair.after(1).contains(&true)));
    assert_eq!(pair.after(1), [false, true]);
    assert!(pair.sides[WELD].confirms_revision());
}

#[test]
fn newer_standby_is_offered_to_the_plc_only_while_it_knows_the_hash_of_the_other() {
    let mut pair = TestPair::with_revisions(Mode::Plc);
    pair.is_linked = false;
    pair.load(WELD, 2);
    for (hash, is_offered) in [(1, true), (1, true), (1, true), (3, false), (1, false)] {
        pair.after(20);
        pair.sides[WELD].see_peer_hash(hash, pair.now);
        assert_eq!(pair.sides[WELD].input(None).is_confirmed, is_offered);
    }
}

#[test]
fn survivor_outlasts_its_camera_while_triggers_reach_it() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.is_running[WELD] = false;
    pair.after(10);
    pair.conditions[PRESS].connectivity.frames += 1;
    for _ in 0..5 {
        assert_eq!(pair.after(50), [true, false]);
        pair.conditions[PRESS].connectivity.is_camera_down = true;
        pair.conditions[PRESS].connectivity.triggers += 1;
    }
    assert_eq!(pair.after(110), [false, false]);
    assert!(pair.sides[PRESS].stored().is_isolated);
}

/// Returns a pair whose `press` was confirmed alone, and has paused since its camera is off.
fn confirmed_survivor_without_camera() -> TestPair {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.is_running[WELD] = false;
    pair.after(10);
    pair.order(PRESS, Order::Confirm);
    pair.conditions[PRESS].connectivity.frames += 1;
    assert_eq!(pair.after(1), [true, false]);
    pair.conditions[PRESS].connectivity.is_camera_down = true;
    assert_eq!(pair.after(6000), [false, false]);
    pair
}

#[test]
fn confirmed_survivor_resumes_once_its_camera_has_been_back_for_thirty_seconds() {
    let mut pair = confirmed_survivor_without_camera();
    for (intervals, is_down) in [(290, false), (1, true), (290, false)] {
        pair.conditions[PRESS].connectivity.is_camera_down = is_down;
        assert!((0..intervals).all(|_| pair.after(1) == [false, false]));
    }
    assert_eq!(pair.after(20), [true, false]);
    assert!(pair.sides[PRESS].stored().alone.is_some_and(|alone| alone.is_forced));
}

#[test]
fn confirmed_survivor_that_awaits_its_camera_resumes_at_once_when_confirmed_again() {
    let mut pair = confirmed_survivor_without_camera();
    pair.conditions[PRESS].connectivity.is_camera_down = false;
    pair.after(1);
    pair.order(PRESS, Order::Confirm);
    assert!((0..400).all(|_| pair.after(1) == [true, false]));
}

#[test]
fn confirmed_survivor_that_also_loses_its_link_does_not_resume() {
    let mut pair = confirmed_survivor_without_camera();
    pair.conditions[PRESS].connectivity.is_link_down = true;
    pair.after(60);
    let seen = &mut pair.conditions[PRESS].connectivity;
    (seen.is_link_down, seen.is_camera_down) = (false, false);
    assert_eq!(pair.after(600), [false, false]);
}

#[test]
fn errors_of_both_members_cause_one_switch_in_ten_minutes() {
    let mut pair = TestPair::with_revisions(Mode::Heartbeat);
    for (intervals, switches) in [(5900, 1), (200, 2), (5000, 2)] {
        for _ in 0..intervals {
            let active = pair.after(1);
            for (condition, is_active) in pair.conditions.iter_mut().zip(active) {
                condition.errors_in_a_row = if is_active { condition.errors_in_a_row + 1 } else { 0 };
            }
        }
        assert_eq!(pair.causes(PRESS).len(), switches);
    }
}

#[test]
fn member_that_cannot_record_hands_over_only_to_one_that_can() {
    let mut pair = TestPair::with_revisions(Mode::Heartbeat);
    pair.conditions.iter_mut().for_each(|condition| condition.cannot_record = true);
    assert_eq!(pair.after(100), [true, false]);
    pair.conditions[WELD].cannot_record = false;
    assert_eq!(pair.after(60), [false, true]);
    assert_eq!(pair.causes(WELD), ["press handed over, since it could not record"]);
    pair.conditions[WELD].counts[1] += 1;
    pair.after(300);
    assert_eq!(pair.sides[PRESS].own.failover_obstacle(&pair.conditions[WELD]), None);
}

#[test]
fn survivor_outlasts_its_camera_while_a_plc_polls_it() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.is_running[WELD] = false;
    pair.after(10);
    pair.conditions[PRESS].connectivity.frames += 1;
    pair.after(1);
    (pair.conditions[PRESS].connectivity.is_camera_down, pair.conditions[PRESS].has_plc) = (true, true);
    assert_eq!(pair.after(600), [true, false]);
    pair.conditions[PRESS].has_plc = false;
    assert_eq!(pair.after(110), [false, false]);
}

#[test]
fn survivor_pauses_without_its_link_and_resumes_after_at_most_five_seconds() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.is_running[WELD] = false;
    pair.after(10);
    for (intervals, resumes) in [(1, true), (50, true), (50, true), (55, false), (1, false)] {
        pair.conditions[PRESS].connectivity.is_link_down = true;
        assert!((0..intervals).all(|_| pair.after(1) == [false, false]));
        pair.conditions[PRESS].connectivity.is_link_down = false;
        assert_eq!(pair.after(1), [resumes, false], "{intervals}");
    }
    assert_eq!(pair.after(100), [false, false]);
    assert!(pair.causes(PRESS).is_empty());
}

#[test]
fn short_loss_of_a_link_makes_no_second_member_active() {
    for (own, active) in [(PRESS, [false, true]), (WELD, [true, false])] {
        let mut pair = TestPair::start(Mode::Heartbeat);
        (pair.is_linked, pair.conditions[own].connectivity.is_link_down) = (false, true);
        assert_eq!(pair.after(30), active);
        pair.conditions[own].connectivity.is_link_down = false;
        assert!((0..20).all(|_| pair.after(1) == active));
        pair.is_linked = true;
        assert!((0..50).all(|_| pair.after(1) == active));
    }
}

#[test]
fn only_a_confirmed_member_resumes_after_a_restart_without_its_link() {
    for is_confirmed in [false, true] {
        let mut pair = TestPair::start(Mode::Heartbeat);
        pair.is_running[WELD] = false;
        pair.after(10);
        pair.conditions[PRESS].connectivity.is_link_down = true;
        pair.after(10);
        if is_confirmed {
            pair.order(PRESS, Order::Confirm);
        }
        pair.after(1);
        let stored = pair.sides[PRESS].stored();
        pair.sides[PRESS] = Takeover::new(Mode::Heartbeat, stored.members.clone(), stored, pair.now);
        assert_eq!(pair.after(100), [is_confirmed, false]);
    }
}

#[test]
fn three_unplanned_switches_are_reported_by_both_for_ten_minutes() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    let flaps = |pair: &TestPair| pair.sides.each_ref().map(Takeover::is_flapping);
    for own in [PRESS, WELD, PRESS, WELD] {
        pair.order(own, Order::HandOver);
        pair.after(20);
    }
    for own in [PRESS, WELD, PRESS] {
        assert_eq!(flaps(&pair), [false; 2]);
        pair.conditions[own].problem = Some("no camera".to_owned());
        pair.after(20);
        pair.conditions[own].problem = None;
        pair.after(1);
    }
    pair.after(5900);
    assert_eq!(flaps(&pair), [true; 2]);
    pair.after(100);
    assert_eq!(flaps(&pair), [false; 2]);
}

#[test]
fn standby_that_cannot_write_is_not_ready_but_replaces_a_lost_member() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    pair.conditions[WELD].write_error = Some("no space left".to_owned());
    pair.after(1);
    let why = pair.sides[WELD].own.failover_obstacle(&pair.conditions[PRESS]).unwrap();
    assert!(why.starts_with("it cannot write to its data directory: no space left"), "{why}");
    pair.is_running[PRESS] = false;
    assert_eq!(pair.after(10), [false, true]);
}

#[test]
fn counts_date_from_the_earlier_start() {
    let mut pair = TestPair::start(Mode::Heartbeat);
    for (starts, since) in [([Some(7), Some(5)], 5), ([Some(7), None], 7)] {
        [pair.conditions[PRESS].counts_since_ms, pair.conditions[WELD].counts_since_ms] = starts;
        pair.after(2);
        assert_eq!(pair.sides[PRESS].counts_since_ms(), Some(since));
    }
}

#[test]
fn isolated_member_stays_inactive_beside_one_with_another_change() {
    let mut pair = TestPair::with_revisions(Mode::Heartbeat);
    pair.is_linked = false;
    pair.after(10);
    for own in [PRESS, WELD] {
        pair.order(own, Order::Confirm);
    }
    pair.conditions[PRESS].revision = revision([(3, 2), (1, 1)]);
    pair.conditions[PRESS].hash = Some(3);
    pair.load(WELD, 2);
    pair.after(1);
    pair.conditions[PRESS].connectivity.is_link_down = true;
    assert_eq!(pair.after(60), [false, true]);
    let stored = pair.sides[WELD].stored();
    pair.sides[WELD] = Takeover::new(Mode::Heartbeat, stored.members.clone(), stored, pair.now);
    pair.sides[WELD].step(pair.conditions[WELD].clone(), pair.now);
    (pair.is_linked, pair.conditions[PRESS].connectivity.is_link_down) = (true, false);
    assert!((0..20).all(|_| !pair.after(1)[PRESS]));
}
