//! Scenario and property tests of the batcher.

use std::collections::{BTreeSet, HashMap};

use proptest::prelude::*;

use super::*;

/// A batcher of named requests, with a virtual clock.
struct Fixture {
    batcher: Batcher<String>,
    begun: Instant,
    now: Instant,
}

/// A builder for a request, with defaults.
#[derive(Clone)]
struct TestRequest {
    name: String,
    rows: u64,
    shape: Option<u64>,
    priority: u8,
    is_line: bool,
    /// The timeout in milliseconds.
    within: u64,
    sequence: Option<&'static str>,
}

fn request(name: &str) -> TestRequest {
    TestRequest {
        name: name.to_owned(),
        rows: 1,
        shape: Some(7),
        priority: 0,
        is_line: false,
        within: 60_000,
        sequence: None,
    }
}

impl TestRequest {
    fn rows(self, rows: u64) -> Self {
        Self { rows, ..self }
    }

    fn shape(self, shape: u64) -> Self {
        Self { shape: Some(shape), ..self }
    }

    fn alone(self) -> Self {
        Self { shape: None, ..self }
    }

    fn priority(self, priority: u8) -> Self {
        Self { priority, ..self }
    }

    fn line(self) -> Self {
        Self { is_line: true, ..self }
    }

    fn within(self, ms: u64) -> Self {
        Self { within: ms, ..self }
    }

    fn of(self, sequence: &'static str) -> Self {
        Self { sequence: Some(sequence), ..self }
    }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

impl Fixture {
    fn with(rules: BatchRules) -> Self {
        let begun = tokio::time::Instant::now().into_std();
        Self { batcher: Batcher::new(rules), begun, now: begun }
    }

    fn with_max_size(max_size: u64) -> Self {
        Self::with(BatchRules { max_size, ..BatchRules::default() })
    }

    fn push(&mut self, request: TestRequest) {
        let meta = RequestMeta {
            rows: request.rows,
            shape: request.shape.map(|shape| [shape].into()),
            priority: request.priority.into(),
            is_line: request.is_line,
            arrived: self.now,
            deadline: self.now + ms(request.within),
            sequence: request.sequence.map(SequenceId::named),
        };
        self.batcher.push(WaitingRequest { job: request.name, meta });
    }

    fn push_all(&mut self, names: &str) {
        names.split(' ').for_each(|name| self.push(request(name)));
    }

    fn advance(&mut self, time: u64) {
        self.now += ms(time);
    }

    /// Returns the names in the next batch; empty if none is due.
    fn run(&mut self) -> String {
        match self.batcher.take(self.now) {
            BatchDecision::Run(batch) => {
                batch.into_iter().map(|request| request.job).collect::<Vec<_>>().join(" ")
            }
            BatchDecision::WaitUntil(_) | BatchDecision::Idle => String::new(),
        }
    }

    /// Returns the end of the batch delay, in milliseconds since the start.
    fn waits_until(&mut self) -> Option<u64> {
        match self.batcher.take(self.now) {
            BatchDecision::WaitUntil(until) => {
                u64::try_from(until.duration_since(self.begun).as_millis()).ok()
            }
            BatchDecision::Run(batch) => panic!("{batch:?}"),
            BatchDecision::Idle => None,
        }
    }
}

#[test]
fn what_came_while_the_session_was_busy_runs_together() {
    let mut fixture = Fixture::with_max_size(4);
    assert_eq!(fixture.waits_until(), None);
    fixture.push_all("a b c d e");
    assert_eq!((fixture.run(), fixture.run(), fixture.run()), ("a b c d".into(), "e".into(), String::new()));
}

#[test]
fn an_inspection_runs_first_and_alone_without_a_batch_delay() {
    let mut fixture =
        Fixture::with(BatchRules { max_size: 4, max_delay: ms(50), levels: 3, ..BatchRules::default() });
    fixture.push(request("urgent").priority(1).within(200));
    fixture.push(request("part").priority(3).line());
    assert_eq!((fixture.run(), fixture.waits_until()), ("part".into(), Some(50)));
}

#[test]
fn no_inspection_waits_for_the_batch_delay_of_another_request() {
    let mut fixture = Fixture::with(BatchRules { max_size: 4, max_delay: ms(50), ..BatchRules::default() });
    fixture.push_all("other");
    for _ in 0..2 * LINE_RUNS_MAX {
        fixture.push(request("part").line());
        assert_eq!(fixture.run(), "part");
    }
}

#[test]
fn the_turn_of_the_oldest_request_delays_no_inspection() {
    let mut fixture = Fixture::with_max_size(1);
    for _ in 0..2 * OLDEST_EVERY {
        fixture.push_all("other other");
        fixture.push(request("part").line());
        assert_eq!((fixture.run(), fixture.run()), ("part".into(), "other".into()));
    }
}

#[test]
fn inspections_without_a_gap_leave_every_sixteenth_run_to_other_requests() {
    let mut fixture = Fixture::with_max_size(1);
    fixture.push_all("a b");
    (0..40).for_each(|_| fixture.push(request("part").line()));
    let others: Vec<_> = (1..=42).map(|at| (at, fixture.run())).filter(|(_, name)| name != "part").collect();
    assert_eq!(others, [(16, "a".to_owned()), (32, "b".to_owned())]);
}

#[test]
fn a_model_that_joins_nothing_runs_one_after_the_other() {
    let mut fixture = Fixture::with_max_size(1);
    fixture.push_all("a b");
    assert_eq!((fixture.run(), fixture.run()), ("a".into(), "b".into()));
}

#[test]
fn shapes_are_never_mixed_and_each_keeps_its_order() {
    let mut fixture = Fixture::with_max_size(8);
    for (name, shape) in [("a", 1), ("b", 2), ("c", 1), ("d", 2)] {
        fixture.push(request(name).shape(shape));
    }
    fixture.push(request("e").alone());
    assert_eq!((fixture.run(), fixture.run(), fixture.run()), ("a c".into(), "b d".into(), "e".into()));
}

#[test]
fn rows_count_and_one_that_does_not_fit_leads_the_next_run() {
    let mut fixture = Fixture::with_max_size(8);
    for (name, rows) in [("a", 5), ("big", 4), ("b", 2), ("c", 1), ("d", 1)] {
        fixture.push(request(name).rows(rows));
    }
    assert_eq!((fixture.run(), fixture.run()), ("a b c".into(), "big d".into()));
    fixture.push(request("huge").rows(9));
    fixture.push(request("full").rows(8));
    fixture.push_all("e");
    assert_eq!((fixture.run(), fixture.run(), fixture.run()), ("huge".into(), "full".into(), "e".into()));
}

#[test]
fn the_highest_priority_leads_and_lower_ones_fill_its_run() {
    let rules = BatchRules { max_size: 2, levels: 3, default_priority: 2, ..BatchRules::default() };
    let mut fixture = Fixture::with(rules);
    for (name, priority) in [("low", 3), ("none", 0), ("beyond", 9), ("high", 1), ("middle", 2)] {
        fixture.push(request(name).priority(priority));
    }
    assert_eq!(
        (fixture.run(), fixture.run(), fixture.run()),
        ("high none".into(), "beyond middle".into(), "low".into())
    );
}

#[test]
fn without_levels_a_request_can_only_yield_and_without_a_default_the_lowest_is_it() {
    let mut fixture = Fixture::with_max_size(1);
    for (name, priority) in [("low", 9), ("a", 0), ("b", 1)] {
        fixture.push(request(name).priority(priority));
    }
    assert_eq!((fixture.run(), fixture.run(), fixture.run()), ("a".into(), "b".into(), "low".into()));
    let mut fixture = Fixture::with(BatchRules { levels: 2, ..BatchRules::default() });
    fixture.push_all("none");
    fixture.push(request("second").priority(2));
    fixture.push(request("first").priority(1));
    assert_eq!(
        (fixture.run(), fixture.run(), fixture.run()),
        ("first".into(), "none".into(), "second".into())
    );
}

#[test]
fn within_a_priority_the_earlier_deadline_goes_first() {
    let mut fixture = Fixture::with_max_size(2);
    for (name, within) in [("patient", 900), ("hurried", 20), ("usual", 300), ("usual too", 300)] {
        fixture.push(request(name).within(within));
    }
    assert_eq!(fixture.batcher.next_deadline(), Some(fixture.begun + ms(20)));
    assert_eq!((fixture.run(), fixture.run()), ("hurried usual".into(), "usual too patient".into()));
    assert_eq!(fixture.batcher.next_deadline(), None);
}

#[test]
fn with_a_delay_a_request_waits_for_others_and_not_a_moment_longer() {
    let mut fixture = Fixture::with(BatchRules { max_size: 3, max_delay: ms(10), ..BatchRules::default() });
    fixture.push_all("a");
    fixture.advance(4);
    fixture.push_all("b");
    assert_eq!(fixture.waits_until(), Some(10), "it is the first one's delay");
    fixture.advance(6);
    assert_eq!(fixture.run(), "a b");

    fixture.push_all("c d e f");
    assert_eq!(fixture.run(), "c d e", "a full run does not wait");
    assert_eq!(fixture.waits_until(), Some(20));
    fixture.push(request("g").rows(3));
    assert_eq!(fixture.run(), "g", "nor does one that fills it alone");
    fixture.push(request("h").rows(2));
    assert_eq!(fixture.run(), "f h");
    fixture.push(request("i").rows(2));
    fixture.push(request("j").rows(2));
    assert_eq!(fixture.run(), "i", "for the next there is no room, so nothing is won by waiting");
}

#[test]
fn who_has_little_time_does_not_spend_it_on_others() {
    let mut fixture = Fixture::with(BatchRules { max_size: 3, max_delay: ms(100), ..BatchRules::default() });
    fixture.push(request("short").within(10));
    assert_eq!(fixture.waits_until(), Some(5));
    fixture.advance(5);
    assert_eq!(fixture.run(), "short");
}

#[test]
fn nobody_waits_for_the_sake_of_another_kind() {
    let mut fixture =
        Fixture::with(BatchRules { max_size: 2, max_delay: ms(10), levels: 2, ..BatchRules::default() });
    fixture.push(request("b").shape(2).priority(2));
    fixture.advance(3);
    fixture.push(request("a").shape(1).priority(1));
    assert_eq!(fixture.waits_until(), Some(10));
    fixture.push(request("c").alone().priority(2));
    assert_eq!(fixture.run(), "c", "what runs alone waits for nobody");
    fixture.push(request("d").shape(3).priority(2));
    fixture.push(request("e").shape(3).priority(2));
    assert_eq!(fixture.run(), "d e", "a full run goes, though others lead");
    fixture.advance(7);
    assert_eq!(fixture.run(), "b", "its delay is over, though another leads");
    fixture.advance(3);
    assert_eq!(fixture.run(), "a");
}

#[test]
fn a_preferred_size_is_made_as_soon_as_it_can_be() {
    let rules =
        BatchRules { max_size: 16, max_delay: ms(10), preferred: vec![8, 4, 99], ..BatchRules::default() };
    let mut fixture = Fixture::with(rules);
    fixture.push_all("a b c");
    assert_eq!(fixture.waits_until(), Some(10));
    fixture.push_all("d e f");
    assert_eq!(fixture.run(), "a b c d", "the largest that can be made");
    assert_eq!(fixture.waits_until(), Some(10));
    fixture.advance(10);
    assert_eq!(fixture.run(), "e f", "the delay is over: what is there runs");
    fixture.push_all("g h i j k l m n o");
    assert_eq!(fixture.run(), "g h i j k l m n");
    fixture.push(request("p").rows(2));
    fixture.push(request("q").rows(9));
    assert_eq!(fixture.run(), "q", "more than is preferred runs alone");
    fixture.push(request("r").rows(6));
    assert_eq!(fixture.run(), "o p", "a third has no room, so nothing is won by waiting");
}

#[test]
fn without_a_delay_preferred_sizes_are_only_a_choice() {
    let mut fixture = Fixture::with(BatchRules { max_size: 16, preferred: vec![4], ..BatchRules::default() });
    fixture.push_all("a b c d e f");
    assert_eq!((fixture.run(), fixture.run()), ("a b c d".into(), "e f".into()));
}

#[test]
fn a_sequence_runs_one_request_at_a_time_in_the_order_of_arrival() {
    let mut fixture = Fixture::with_max_size(8);
    fixture.push(request("a1").of("a").within(900));
    fixture.push(request("a2").of("a").within(20));
    fixture.push(request("b1").of("b").within(500));
    fixture.push_all("c d");
    assert_eq!(fixture.batcher.next_deadline(), Some(fixture.begun + ms(20)));
    assert_eq!((fixture.run(), fixture.run(), fixture.run()), ("b1".into(), "a1".into(), "c d".into()));
    assert_eq!((fixture.run(), fixture.batcher.len()), (String::new(), 1));
    fixture.batcher.advance_sequence(&SequenceId::named("b"));
    assert_eq!(fixture.run(), "");
    fixture.batcher.advance_sequence(&SequenceId::named("a"));
    assert_eq!(fixture.run(), "a2");
    fixture.batcher.advance_sequence(&SequenceId::named("a"));
    fixture.push(request("a3").of("a"));
    assert_eq!(fixture.run(), "a3");
}

#[test]
fn a_request_that_is_taken_out_makes_way_for_the_next_of_its_sequence() {
    let mut fixture = Fixture::with_max_size(8);
    for name in ["a1", "a2", "a3", "a4"] {
        fixture.push(request(name).of("a"));
    }
    fixture.push_all("b c");
    let out = fixture.batcher.remove(|job, _| ["c", "a3", "a1"].contains(&job.as_str()));
    assert_eq!(out.into_iter().map(|request| request.job).collect::<Vec<_>>(), ["a1", "a3", "c"]);
    assert_eq!(fixture.batcher.len(), 3);
    assert_eq!((fixture.run(), fixture.run(), fixture.run()), ("a2".into(), "b".into(), String::new()));
    fixture.batcher.advance_sequence(&SequenceId::named("a"));
    assert_eq!(fixture.run(), "a4");
}

#[test]
fn rules_can_tighten_while_requests_wait() {
    let mut fixture = Fixture::with(BatchRules {
        max_size: 8,
        max_delay: ms(10),
        preferred: vec![6],
        ..BatchRules::default()
    });
    fixture.push_all("a b c d e");
    assert_eq!(fixture.waits_until(), Some(10));
    fixture.batcher.limit_batch_size(2);
    assert_eq!(fixture.run(), "a b");
    fixture.batcher.limit_batch_size(0);
    fixture.batcher.disable_delay();
    assert_eq!((fixture.run(), fixture.run(), fixture.run()), ("c".into(), "d".into(), "e".into()));
    assert_eq!(fixture.batcher.rules().max_size, 1);
}

#[test]
fn what_needs_no_place_in_the_line_is_seen() {
    let fixture = Fixture::with(BatchRules { max_size: 8, max_delay: ms(1), ..BatchRules::default() });
    let meta = |request: TestRequest| {
        let mut of = Fixture::with_max_size(2);
        of.push(request);
        let BatchDecision::Run(mut batch) = of.batcher.take(of.now) else { panic!("nothing waits") };
        batch.remove(0).meta
    };
    assert!(fixture.batcher.can_bypass(&meta(request("a").alone())));
    assert!(!fixture.batcher.can_bypass(&meta(request("a"))), "it may wait for others");
    assert!(!fixture.batcher.can_bypass(&meta(request("a").of("a"))), "others of its sequence must see it");
    let mut fixture = Fixture::with_max_size(8);
    assert!(fixture.batcher.can_bypass(&meta(request("a"))));
    fixture.push_all("b");
    assert!(!fixture.batcher.can_bypass(&meta(request("a"))));
}

#[test]
fn a_steady_stream_of_the_urgent_starves_nobody() {
    let mut fixture =
        Fixture::with(BatchRules { max_size: 2, levels: 2, default_priority: 1, ..BatchRules::default() });
    fixture.push_all("a b c");
    fixture.push(request("last").priority(2).rows(2));
    let runs = (1..).find(|_| {
        fixture.push_all("x y");
        fixture.run() == "last"
    });
    assert_eq!(runs, Some(OLDEST_EVERY as usize), "when the eldest's turn comes");
}

#[test]
fn ten_thousand_wait_and_run_in_order_without_a_search() {
    for kinds in [1, 5_000] {
        let rules = BatchRules { max_size: 4, max_delay: ms(5), levels: 3, ..BatchRules::default() };
        let mut fixture = Fixture::with(rules);
        // Backwards, so that the order of arrival does not help.
        for number in (0..10_000_u64).rev() {
            fixture.push(request(&number.to_string()).within(1_000 + number).shape(number % kinds));
        }
        fixture.advance(60_000);
        let mut run = 0;
        let mut first = Vec::new();
        while let BatchDecision::Run(batch) = fixture.batcher.take(fixture.now) {
            run += batch.len();
            first.push(batch[0].job.parse::<u64>().unwrap());
        }
        assert_eq!(run, 10_000);
        let of_the_eldest = |at: usize| at as u32 % OLDEST_EVERY == OLDEST_EVERY - 1;
        let led: Vec<_> = (0..first.len()).filter(|at| !of_the_eldest(*at)).map(|at| first[at]).collect();
        assert!(led.is_sorted(), "{kinds} kinds");
    }
}

/// An operation on a batcher.
#[derive(Clone, Debug)]
enum Event {
    Comes { rows: u64, shape: Option<u64>, priority: u8, within: u64, sequence: Option<u8> },
    Passes(u64),
    Takes,
    Ends(prop::sample::Index),
    Removed { every: u32, of: u32 },
}

fn event() -> impl Strategy<Value = Event> {
    let comes =
        (1_u64..7, prop::option::of(0_u64..3), 0_u8..5, 1_u64..200, prop::option::weighted(0.2, 0_u8..3));
    prop_oneof![
        6 => comes.prop_map(|(rows, shape, priority, within, sequence)| {
            Event::Comes { rows, shape, priority, within, sequence }
        }),
        1 => (0_u64..20).prop_map(Event::Passes),
        4 => Just(Event::Takes),
        2 => any::<prop::sample::Index>().prop_map(Event::Ends),
        1 => (2_u32..9, 0_u32..2).prop_map(|(every, of)| Event::Removed { every, of }),
    ]
}

/// A reference model of the batcher.
#[derive(Default)]
struct Reference {
    waiting: BTreeMap<u32, RequestMeta>,
    running: BTreeSet<Arc<SequenceId>>,
}

impl Reference {
    /// Returns the ready requests in scheduling order.
    fn order(&self, rules: &BatchRules) -> Vec<u32> {
        let mut first_of: HashMap<Arc<SequenceId>, u32> = HashMap::new();
        for (number, meta) in &self.waiting {
            if let Some(sequence) = &meta.sequence {
                first_of.entry(Arc::clone(sequence)).or_insert(*number);
            }
        }
        let may = |(number, meta): &(&u32, &RequestMeta)| match &meta.sequence {
            None => true,
            Some(sequence) => !self.running.contains(sequence) && first_of[sequence] == **number,
        };
        let mut order: Vec<_> = self.waiting.iter().filter(may).collect();
        order.sort_by_key(|(number, meta)| (rules.level(meta.priority), meta.deadline, **number));
        order.into_iter().map(|(number, _)| *number).collect()
    }

    /// Checks a batch, and removes its requests.
    fn runs(&mut self, rules: &BatchRules, batch: &[WaitingRequest<u32>]) {
        let order = self.order(rules);
        let at = |number: u32| order.iter().position(|other| *other == number).expect("it may run");
        let places: Vec<_> = batch.iter().map(|waiting| at(waiting.job)).collect();
        assert!(places[1..].is_sorted(), "those that join come in order: {places:?}");
        let eldest = order.iter().min().copied();
        let leads = places[0] == 0 || Some(batch[0].job) == eldest;
        assert!(leads || !rules.max_delay.is_zero(), "{places:?}");
        if batch.len() > 1 {
            let rows: u64 = batch.iter().map(|waiting| waiting.meta.rows).sum();
            assert!(rows <= rules.max_size, "{rows} rows");
            assert!(batch.iter().all(|waiting| waiting.meta.shape == batch[0].meta.shape));
            assert!(
                batch.iter().all(|waiting| waiting.meta.shape.is_some() && waiting.meta.sequence.is_none())
            );
        }
        for waiting in batch {
            self.waiting.remove(&waiting.job).expect("it waited");
            self.running.extend(waiting.meta.sequence.clone());
        }
    }
}

#[test]
fn the_newest_of_the_highest_rank_gives_way_and_no_sequence_does() {
    let mut fixture =
        Fixture::with(BatchRules { max_size: 4, levels: 3, default_priority: 3, ..BatchRules::default() });
    for request in
        [request("old").within(9), request("new"), request("urgent").priority(1), request("step").of("s")]
    {
        fixture.push(request);
    }
    let mut gives = |lowest: u8| {
        let rank = |_: &String, meta: &RequestMeta| {
            let level = if meta.priority.requested == 0 { 3 } else { meta.priority.requested };
            (lowest <= level).then_some(usize::from(level))
        };
        fixture.batcher.shed_by(rank).map(|waiting| waiting.job)
    };
    assert_eq!(gives(2).as_deref(), Some("new"));
    assert_eq!(gives(2).as_deref(), Some("old"));
    assert_eq!(gives(2), None, "what belongs to a sequence stays");
    assert_eq!(gives(1).as_deref(), Some("urgent"));
    assert_eq!(fixture.batcher.len(), 1);
    assert!(fixture.batcher.by_shape.is_empty() && fixture.batcher.by_level.len() == 1);
}

proptest! {
    #[test]
    fn no_request_is_lost_or_doubled_or_out_of_order(
        max_size in 1_u64..9, delay in prop_oneof![Just(0_u64), 1_u64..30],
        preferred in prop::collection::vec(1_u64..9, 0..3), levels in 0_u8..4,
        events in prop::collection::vec(event(), 0..200),
    ) {
        let rules = BatchRules { max_size, max_delay: ms(delay), preferred, levels, default_priority: 1 };
        let mut batcher: Batcher<u32> = Batcher::new(rules.clone());
        let (mut reference, mut now) = (Reference::default(), tokio::time::Instant::now().into_std());
        let mut number = 0_u32;
        for event in events {
            match event {
                Event::Comes { rows, shape, priority, within, sequence } => {
                    let meta = RequestMeta {
                        rows, shape: shape.map(|shape| [shape].into()), priority: priority.into(), is_line: false, arrived: now,
                        deadline: now + ms(within), sequence: sequence.map(|name| SequenceId::named(&name.to_string())),
                    };
                    reference.waiting.insert(number, meta.clone());
                    batcher.push(WaitingRequest { job: number, meta });
                    number += 1;
                }
                Event::Passes(time) => now += ms(time),
                Event::Takes => match batcher.take(now) {
                    BatchDecision::Run(batch) => reference.runs(&rules, &batch),
                    BatchDecision::WaitUntil(until) => {
                        prop_assert!(now < until && 0 < delay);
                        let latest = reference.waiting.values().map(|meta| meta.arrived + ms(delay)).max();
                        prop_assert!(until <= latest.unwrap());
                    }
                    BatchDecision::Idle => prop_assert!(reference.order(&rules).is_empty()),
                },
                Event::Ends(which) if !reference.running.is_empty() => {
                    let ended = Arc::clone(reference.running.iter().nth(which.index(reference.running.len())).unwrap());
                    reference.running.remove(&ended);
                    batcher.advance_sequence(&ended);
                }
                Event::Ends(_) => {}
                Event::Removed { every, of } => {
                    let out = batcher.remove(|job, _| job % every == of);
                    let expected: Vec<u32> =
                        reference.waiting.keys().copied().filter(|job| job % every == of).collect();
                    let out: Vec<u32> = out.into_iter().map(|waiting| waiting.job).collect();
                    prop_assert_eq!(&out, &expected);
                    reference.waiting.retain(|job, _| job % every != of);
                }
            }
            prop_assert_eq!(batcher.len(), reference.waiting.len());
            let deadline = reference.waiting.values().map(|meta| meta.deadline).min();
            prop_assert_eq!(batcher.next_deadline(), deadline);
        }
        // Every request runs eventually.
        now += ms(1_000);
        while !reference.waiting.is_empty() {
            for ended in std::mem::take(&mut reference.running) {
                batcher.advance_sequence(&ended);
            }
            match batcher.take(now) {
                BatchDecision::Run(batch) => reference.runs(&rules, &batch),
                other => prop_assert!(false, "{:?}", other),
            }
        }
        prop_assert!(batcher.ready.is_empty() && batcher.by_level.is_empty() && batcher.by_shape.is_empty());
        prop_assert!(batcher.by_delay_end.is_empty() && batcher.dirty_shapes.is_empty());
    }

    #[test]
    fn no_stream_of_requests_starves_one(
        max_size in 1_u64..5, ahead in 0_usize..20, level in 0_u8..3, rows in 1_u64..7,
        stream in prop::collection::vec((1_u64..7, 0_u64..2, 1_u8..3, 1_u64..50), 1..8),
    ) {
        let mut batcher = Batcher::new(BatchRules { max_size, levels: 3, ..BatchRules::default() });
        let now = tokio::time::Instant::now().into_std();
        let push = |batcher: &mut Batcher<u32>, job, (rows, shape, priority, within): (u64, u64, u8, u64)| {
            let meta = RequestMeta {
                rows, shape: Some([shape].into()), priority: priority.into(), is_line: false, arrived: now, deadline: now + ms(within),
                sequence: None,
            };
            batcher.push(WaitingRequest { job, meta });
        };
        (0..ahead).for_each(|_| push(&mut batcher, 0, (1, 0, 1, 1)));
        push(&mut batcher, 1, (rows, 0, level, 1_000_000));
        // Requests arrive faster than they run.
        let bound = OLDEST_EVERY as usize * (ahead + 1);
        let run = (0..bound).find(|at| {
            (0..=max_size as usize).for_each(|next| push(&mut batcher, 2, stream[(at + next) % stream.len()]));
            let BatchDecision::Run(batch) = batcher.take(now) else { panic!("something waits") };
            batch.iter().any(|waiting| waiting.job == 1)
        });
        prop_assert!(run.is_some());
    }
}
