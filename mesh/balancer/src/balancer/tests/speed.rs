//! Unequal nodes: what the balancer learns of their speeds, and how it renews that.

use lineside_mesh::Forecast;
use lineside_wire::{RunReport, timing::ProbeAction};
use rand::RngExt as _;

use super::*;

const IMAGE: usize = 5_000_000;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// One gateway over nodes that serve `add` and `large`. A call of `large`, or of an image, takes 50 times as long.
struct Plant {
    fixture: Fixture,
    /// Each node's time for a small call of `add`.
    times: BTreeMap<String, Duration>,
    /// The time of a warm-up run, where that differs. `None` is a node that cannot probe.
    warm_ups: BTreeMap<String, Option<Duration>>,
    /// The time of an image on the link, where it matters.
    links: BTreeMap<String, Duration>,
    local: Option<NodeId>,
    is_line: bool,
    timeout: Duration,
    /// The nodes that were probed beside the calls: by a warm-up run, or else on their links.
    probed: Vec<(String, bool)>,
}

impl Plant {
    /// Nodes with their sessions and their times in milliseconds.
    fn new<const N: usize>(nodes: [(&str, u32, u64); N]) -> Self {
        let candidate = |(name, sessions, _): (&str, u32, u64)| {
            let candidate = crate::testing::node(name, sessions);
            let add = candidate.models()[0].clone();
            let large = crate::Served { name: "large".parse().unwrap(), ..add.clone() };
            Candidate { serves: Serves::Models(vec![add, large]), ..candidate }
        };
        Self {
            fixture: Fixture::new(nodes.map(candidate)),
            times: nodes.map(|(name, _, time)| (name.to_owned(), ms(time))).into(),
            warm_ups: BTreeMap::new(),
            links: BTreeMap::new(),
            local: None,
            is_line: false,
            timeout: ms(10_000),
            probed: Vec::new(),
        }
    }

    fn set_time(&mut self, name: &str, time: u64) {
        self.times.insert(name.to_owned(), ms(time));
    }

    fn probe(&mut self) {
        for probe in self.fixture.balancer.take_probes(self.fixture.now) {
            let probe = match probe {
                Probe::Model(probe) => probe,
                Probe::Link(to) => {
                    self.probed.push((name_of(to.node), false));
                    continue;
                }
            };
            let name = name_of(probe.to.node);
            let time = self.warm_ups.get(&name).copied().unwrap_or(Some(self.times[&name]));
            let factor = if probe.params.model == add() { 1 } else { 50 };
            let outcome =
                time.map_or(ProbeOutcome::Unsupported, |time| ProbeOutcome::Measured(time * factor));
            self.fixture.balancer.report_probe(&probe, outcome, ms(1_000), None, self.fixture.now);
            match probe.params.action {
                ProbeAction::Run => self.probed.push((name, true)),
                ProbeAction::Load => self.set_state(&name, ModelState::Ready),
                _ => {}
            }
        }
    }

    fn set_state(&mut self, name: &str, state: ModelState) {
        self.fixture.change(name, |node| {
            let Serves::Models(models) = &mut node.serves else { unreachable!() };
            (models[0].state, models[0].on_demand) = (state, true);
        });
    }

    fn lease(&mut self, model: &str, bytes: usize) -> Lease {
        self.probe();
        let forecast = |node| {
            let mut forecast = Forecast::default();
            forecast.time = self.links.get(&name_of(node)).copied().unwrap_or_default();
            forecast
        };
        let links = (bytes == IMAGE).then_some(&forecast as _);
        let shape = CallShape {
            size: SizeClass::of(bytes),
            links,
            time_left: Some(self.timeout),
            ..CallShape::default()
        };
        let (Fixture { balancer, now, .. }, model) = (&self.fixture, model.parse().unwrap());
        let wanted = Wanted::Model(&model, None);
        let lease = if self.is_line {
            balancer.lease_for_line(self.local, wanted, &[], shape, *now)
        } else {
            balancer.lease_preferring_local(|| self.local, None, wanted, &[], shape, *now)
        };
        lease.unwrap()
    }

    /// Ends a call after it ran for `took` in a batch of `batch`.
    fn finish(&mut self, mut lease: Lease, bytes: usize, took: Duration, batch: u32) {
        self.fixture.pass(took.min(self.timeout));
        if self.timeout < took {
            return self.fixture.report(lease, Outcome::Expired);
        }
        let report = RunReport {
            node: lease.node(),
            load: load(0),
            queue_us: 0,
            model_load_us: 0,
            run_us: micros(took),
            attempts: 1,
            batch,
        };
        self.fixture.balancer.record_response(&mut lease, (bytes, 1), (bytes, &report), self.fixture.now);
        self.fixture.report(lease, Outcome::Answered { load: Some(load(0)), took });
    }

    /// Makes a call, pauses for 100 ms, and returns its node.
    fn call(&mut self, model: &str, bytes: usize) -> String {
        let lease = self.lease(model, bytes);
        let name = name(&lease);
        let factor = if model == "large" || bytes == IMAGE { 50 } else { 1 };
        self.finish(lease, bytes, self.times[&name] * factor, 1);
        self.fixture.pass(ms(100));
        name
    }

    /// Makes small calls of `add` for a while, and counts those of `name` and of all.
    fn work(&mut self, seconds: u64, name: &str) -> (usize, usize) {
        let (end, mut nodes) = (self.fixture.now + ms(1_000 * seconds), Vec::new());
        while self.fixture.now < end {
            nodes.push(self.call("add", 8));
        }
        (nodes.iter().filter(|node| *node == name).count(), nodes.len())
    }

    fn gets_all(&mut self, seconds: u64, name: &str) -> bool {
        let (own, all) = self.work(seconds, name);
        own == all
    }

    /// Returns the nodes of calls that come at once.
    fn burst(&mut self, count: usize) -> Vec<String> {
        let leases: Vec<_> = (0..count).map(|_| self.lease("add", 8)).collect();
        leases.iter().map(name).collect()
    }
}

#[test]
fn the_first_call_goes_to_the_fast_node_whatever_the_sessions_and_whichever_is_local() {
    let mut plant = Plant::new([("box", 16, 100), ("server", 1, 20)]);
    plant.local = Some(id("box"));
    let lease = plant.lease("add", 8);
    let times = [lease.predictions.chosen, lease.predictions.runner_up.unwrap()]
        .map(|time| (name_of(time.node), time.total_us / 1_000));
    assert_eq!(times, [("server".to_owned(), 20), ("box".to_owned(), 100)]);
    drop(lease);
    assert!(plant.gets_all(120, "server"));
}

#[test]
fn calls_wait_for_the_fast_node_until_the_slow_one_is_sooner() {
    let mut plant = Plant::new([("box", 1, 110), ("server", 1, 20)]);
    plant.work(3, "server");
    assert_eq!(plant.burst(3), ["server"; 3]);
    let on_box = plant.burst(65).iter().filter(|name| *name == "box").count();
    assert!((9..=13).contains(&on_box), "{on_box} of 65");
}

#[test]
fn nodes_within_the_noise_take_turns_and_the_local_one_wins_their_tie() {
    let mut plant = Plant::new([("press", 2, 100), ("weld", 2, 104)]);
    let (press, all) = plant.work(60, "press");
    assert!(press.abs_diff(all / 2) <= 1, "{press} of {all}");
    plant.local = Some(id("weld"));
    assert!(plant.gets_all(60, "weld"));
}

#[test]
fn neither_a_large_model_nor_a_large_request_nor_one_disturbed_run_makes_a_node_slow() {
    let mut plant = Plant::new([("box", 2, 40), ("server", 2, 10)]);
    plant.work(3, "server");
    for (model, bytes) in [("large", 8), ("add", IMAGE)] {
        assert_eq!([(); 3].map(|()| plant.call(model, bytes)), ["server"; 3]);
        assert_eq!(plant.lease("add", 8).predictions.chosen.run_us / 500, 20);
    }
    let disturbed = plant.lease("add", 8);
    plant.finish(disturbed, 8, ms(900), 1);
    assert!(plant.gets_all(3, "server"));
}

#[test]
fn a_response_is_expected_to_be_as_large_as_those_to_requests_of_its_size() {
    let mut plant = Plant::new([("press", 2, 10)]);
    plant.call("add", IMAGE);
    let expected = |bytes| plant.fixture.balancer.response_bytes(&add(), bytes);
    assert!(expected(100) <= 200, "{}", expected(100));
    assert_eq!([expected(IMAGE), expected(4 * IMAGE)], [IMAGE; 2]);
}

#[test]
fn an_image_crosses_a_link_only_if_the_faster_run_makes_up_for_it() {
    for (link, node) in [(43, "server"), (4_300, "box")] {
        let mut plant = Plant::new([("box", 2, 25), ("server", 2, 1)]);
        (plant.local, plant.links) = (Some(id("box")), [("server".to_owned(), ms(link))].into());
        plant.call("add", IMAGE);
        assert_eq!([(); 12].map(|()| plant.call("add", IMAGE)), [node; 12]);
    }
}

#[test]
fn a_link_that_was_slow_is_probed_without_a_request() {
    let mut plant = Plant::new([("box", 2, 2), ("server", 2, 1)]);
    plant.links = [("server".to_owned(), ms(1))].into();
    plant.warm_ups = [("box".to_owned(), None), ("server".to_owned(), None)].into();
    assert!((0..2).any(|_| plant.call("add", IMAGE) == "server"));
    plant.links = [("server".to_owned(), ms(4_300))].into();
    assert!((0..300).all(|_| plant.call("add", IMAGE) == "box"));
    let on_link = plant.probed.iter().filter(|probe| **probe == ("server".to_owned(), false)).count();
    assert_eq!(on_link, 5, "after 2, 6, 14, 30 and 50 of 60 seconds");
}

#[test]
fn a_station_alone_finds_a_recovered_node_within_half_a_minute_and_risks_no_part() {
    for slow_for in [1, 10, 600] {
        let mut plant = Plant::new([("box", 2, 100), ("server", 2, 20)]);
        (plant.is_line, plant.timeout) = (true, ms(500));
        plant.work(3, "server");
        // Too slow for the deadline, so that no part returns a run time.
        plant.set_time("server", 2_000);
        plant.work(4, "server");
        plant.probed.clear();
        assert!(plant.gets_all(slow_for, "box"));
        assert!(plant.probed.len() as u64 <= 4 + slow_for / 20, "{} in {slow_for} s", plant.probed.len());
        plant.set_time("server", 20);
        plant.work(25, "server");
        assert!(plant.gets_all(5, "server"), "after {slow_for} s");
    }
}

#[test]
fn a_node_without_warm_up_runs_is_probed_by_few_calls_and_by_none_that_would_be_late() {
    let mut plant = Plant::new([("box", 2, 500), ("server", 2, 20)]);
    plant.warm_ups.insert("box".to_owned(), None);
    plant.work(30, "box");
    let (probes, _) = plant.work(200, "box");
    assert!((9..=11).contains(&probes), "{probes}");
    plant.timeout = ms(600);
    assert!(plant.gets_all(200, "server"));
    plant.timeout = ms(10_000);
    plant.set_time("box", 4);
    plant.work(25, "box");
    assert!(plant.gets_all(1, "box"));
}

#[test]
fn nodes_of_an_earlier_release_are_compared_with_new_ones_by_requests() {
    for (old, fastest) in [(500, "server"), (5, "old")] {
        let mut plant = Plant::new([("old", 4, old), ("box", 1, 100), ("server", 1, 20)]);
        plant.warm_ups.insert("old".to_owned(), None);
        let drain = |plant: &mut Plant, draining| {
            ["box", "server"]
                .into_iter()
                .for_each(|name| plant.fixture.change(name, |node| node.draining = draining));
        };
        drain(&mut plant, true);
        assert!(plant.gets_all(30, "old"));
        drain(&mut plant, false);
        plant.work(60, fastest);
        let (own, all) = plant.work(60, fastest);
        assert!(all - own <= 3, "{own} of {all} on {fastest}");
        let times = plant.fixture.balancer.predictions(
            Wanted::Model(&add(), None),
            CallShape::default(),
            plant.fixture.now,
        );
        for time in times {
            let ratio = f64::from(time.run_us) / 1e6 / plant.times[&name_of(time.node)].as_secs_f64();
            assert!((0.7..1.4).contains(&ratio), "{time:?}");
        }
    }
}

#[test]
fn a_warm_up_run_that_requests_contradict_is_soon_distrusted() {
    let mut plant = Plant::new([("box", 2, 200), ("server", 2, 20)]);
    (plant.is_line, plant.warm_ups) = (true, [("box".to_owned(), Some(ms(20)))].into());
    let (on_box, all) = plant.work(240, "box");
    assert!(on_box <= 6, "{on_box} of {all}");
}

#[test]
fn equal_nodes_stay_equal_although_one_run_in_five_is_long() {
    let (mut plant, mut rng) = (Plant::new([("press", 1, 20), ("weld", 1, 20)]), StdRng::seed_from_u64(1));
    let mut queued = 0;
    for _ in 0..1_000 {
        let [first, second] = [(); 2].map(|()| plant.lease("add", 8));
        queued += usize::from(first.node() == second.node());
        for lease in [first, second] {
            plant.finish(lease, 8, ms(if rng.random_ratio(1, 5) { 200 } else { 20 }), 1);
        }
    }
    assert!(queued <= 10, "{queued}");
}

#[test]
fn a_model_that_hangs_leaves_its_node_and_is_named_while_the_other_one_stays() {
    let mut plant = Plant::new([("box", 2, 8), ("server", 2, 2)]);
    plant.timeout = ms(1_000);
    plant.work(10, "server");
    let mut lost = 0;
    for _ in 0..100 {
        let lease = plant.lease("add", 8);
        let hangs = name(&lease) == "server";
        lost += usize::from(hangs);
        plant.finish(lease, 8, ms(if hangs { 4_000 } else { 8 }), 1);
        assert_eq!(plant.call("large", 8), "server");
    }
    assert!(lost <= 8, "{lost}");
    let failing = plant.fixture.balancer.failing_models(plant.fixture.now);
    assert_eq!(Vec::from_iter(failing.iter().map(|it| (&it.model, &*it.node))), [(&add(), "server")]);
}

#[test]
fn a_node_that_batches_takes_a_longer_queue() {
    let share = |batch| {
        let mut plant = Plant::new([("press", 1, 20), ("weld", 1, 20)]);
        plant.work(3, "press");
        for _ in 0..60 {
            let lease = plant.lease("add", 8);
            let batch = if name(&lease) == "press" { batch } else { 1 };
            plant.finish(lease, 8, ms(20), batch);
        }
        plant.burst(90).iter().filter(|name| *name == "press").count()
    };
    assert_eq!(share(1), 45);
    assert!(75 <= share(8), "{}", share(8));
}

#[test]
fn a_slowdown_that_only_batches_have_shown_expires_too() {
    let mut plant = Plant::new([("box", 1, 60), ("server", 1, 20)]);
    plant.work(3, "server");
    while plant.burst(1) == ["server"] {
        let lease = plant.lease("add", 8);
        plant.finish(lease, 8, ms(1_000), 2);
    }
    plant.work(5, "server");
    assert!(plant.gets_all(1, "server"));
}

#[test]
fn a_model_with_a_full_queue_delays_another_only_by_the_cores_that_it_takes() {
    let mut plant = Plant::new([("box", 2, 60), ("server", 2, 10)]);
    let _queued: Vec<_> = (0..8).map(|_| plant.lease("large", 8)).collect();
    let PredictedTime { node, wait_us, run_us, .. } = plant.lease("add", 8).predictions.chosen;
    assert_eq!((node, wait_us, run_us / 500), (id("server"), 0, 30));
}

#[test]
fn another_gateways_queue_repels_a_call_of_its_own_model_but_not_of_a_quick_one() {
    let mut plant = Plant::new([("box", 2, 80), ("server", 2, 10)]);
    let flooded = LoadReport { running: 2, queued: 40, slots: 2, limit: 0, call_us: 500_000 };
    plant.fixture.change("server", |node| node.load = Some(flooded));
    assert_eq!(["add", "large"].map(|model| name(&plant.lease(model, 8))), ["server", "box"]);
}

#[test]
fn a_model_is_loaded_on_a_second_node_once_the_waits_have_cost_as_much() {
    let mut plant = Plant::new([("press", 1, 100), ("weld", 1, 100)]);
    plant.set_state("weld", ModelState::Unavailable);
    assert!(plant.gets_all(600, "press"));
    assert_eq!(plant.burst(2), ["press"; 2]);
    let pairs = (0..100).position(|_| plant.burst(2).contains(&"weld".to_owned()));
    assert!(pairs.is_some_and(|pairs| (10..30).contains(&pairs)), "{pairs:?}");
}

#[test]
fn a_machine_that_is_always_slower_is_no_outlier() {
    let mut plant = Plant::new([("box", 1, 500), ("press", 1, 20), ("weld", 1, 20)]);
    plant.fixture.balancer.set(Balancing { policy: Policy::RoundRobin, ..Balancing::default() });
    let (on_box, all) = plant.work(600, "box");
    assert!(on_box.abs_diff(all / 3) <= 1, "{on_box} of {all}");
    assert_eq!(plant.fixture.balancer.statistics(plant.fixture.now)[&id("box")].ejections, [0; 5]);
}

#[test]
fn a_generation_goes_to_the_node_with_the_shortest_time_per_token() {
    let mut fixture = Fixture::with(["box", "server"]);
    let shape = CallShape { size: SizeClass::TOKEN, ..CallShape::default() };
    let nodes = [(); 20].map(|()| {
        let wanted = Wanted::Model(&add(), None);
        let mut lease =
            fixture.balancer.lease_preferring_local(|| None, None, wanted, &[], shape, fixture.now).unwrap();
        let (node, took) = (name(&lease), ms(if name(&lease) == "box" { 100 } else { 10 }));
        fixture.pass(ms(2_000));
        fixture.balancer.record_generation(&mut lease, took, fixture.now);
        fixture.report(lease, Outcome::Answered { load: None, took });
        node
    });
    assert_eq!(nodes[10..], ["server"; 10]);
}

#[test]
fn absurd_reports_break_nothing_and_wear_off() {
    let mut plant = Plant::new([("box", 2, 100), ("server", 2, 20)]);
    for (run_us, batch, count) in
        [(u64::MAX, 1, u32::MAX), (1, u32::MAX, 0), (1, 0, 0), (u64::MAX, u32::MAX, 1)]
    {
        for _ in 0..10 {
            let mut lease = plant.lease("add", 8);
            plant.fixture.pass(ms(3_000));
            let load = LoadReport { running: count, queued: count, slots: count, limit: 0, call_us: count };
            let report = RunReport {
                node: lease.node(),
                load,
                queue_us: run_us,
                model_load_us: 0,
                run_us,
                attempts: 1,
                batch,
            };
            plant.fixture.balancer.record_response(
                &mut lease,
                (8, 0),
                (usize::MAX, &report),
                plant.fixture.now,
            );
            plant.fixture.report(lease, Outcome::Answered { load: Some(load), took: ms(3_000) });
        }
    }
    plant.work(60, "server");
    assert!(plant.gets_all(5, "server"));
}
