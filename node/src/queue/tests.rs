//! Tests of admission, shedding and the delay estimate.

use lineside_wire::Priority;
use proptest::prelude::*;

use super::{model_queue::BATCH_SCALE, *};
use crate::batcher::BatchRules;

const LONG: AdmissionRequest = AdmissionRequest {
    remaining: Duration::from_secs(60),
    queue_timeout: None,
    priority: CallPriority { client: Priority::Normal, requested: 0 },
    caller: Caller::ONE,
    ahead: None,
};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn within(remaining: Duration) -> AdmissionRequest {
    AdmissionRequest { remaining, ..LONG }
}

fn model_queue(sessions: usize) -> Arc<ModelQueue> {
    Arc::new(ModelQueue::new(sessions, usize::MAX, BatchRules::default()))
}

fn queues(sessions: usize, max: usize) -> (Arc<Queue>, Arc<ModelQueue>) {
    (queue(sessions, max), model_queue(sessions))
}

fn queue(sessions: usize, max: usize) -> Arc<Queue> {
    Arc::new(Queue::new(sessions, max, false))
}

/// Requests admission at an arbitrary time.
fn admit(
    queue: &Arc<Queue>,
    model_queue: &Arc<ModelQueue>,
    request: AdmissionRequest,
) -> Result<Permit, Rejection> {
    queue.admit(model_queue, request, Instant::now())
}

fn begin<'a>(permits: impl IntoIterator<Item = &'a mut Permit>) {
    Permit::start_batch(permits, Instant::now());
}

/// Returns the running calls, queued calls, slots and limit.
fn counts(load: LoadReport) -> [u32; 4] {
    [load.running, load.queued, load.slots, load.limit]
}

#[test]
fn sessions_fill_first_then_the_queue_then_nobody() {
    let (queue, model_queue) = queues(2, 1);
    let mut held: Vec<_> = (0..3).map(|_| admit(&queue, &model_queue, LONG).unwrap()).collect();
    assert_eq!(counts(queue.load())[..3], [2, 1, 2]);
    assert!(matches!(admit(&queue, &model_queue, LONG), Err(Rejection::Full { .. })));

    drop(held.remove(0));
    begin([&mut held[1]]);
    assert_eq!(counts(queue.load())[..3], [2, 0, 2]);
    assert_eq!(held[1].finish().running, 1);
    assert!(admit(&queue, &model_queue, LONG).is_ok());
}

#[test]
fn who_takes_the_session_of_a_call_on_its_way_runs_and_the_other_one_waits() {
    let (queue, model_queue) = queues(2, 8);
    let mut held: Vec<_> = (0..4).map(|_| admit(&queue, &model_queue, LONG).unwrap()).collect();
    begin([&mut held[0]]);
    // The third has an earlier deadline, and reaches the second session before the second call does.
    begin([&mut held[2]]);
    assert_eq!(counts(queue.load())[..2], [2, 2], "there are two sessions");
    assert!(
        admit(&queue, &model_queue, LONG).is_ok_and(|permit| queue.load().queued == 3 && permit.level() == 0)
    );

    assert_eq!(counts(held[0].finish())[..2], [2, 1], "a session is kept for the second again");
    begin([&mut held[1]]);
    assert_eq!(counts(queue.load())[..2], [2, 1]);
    held.into_iter().for_each(drop);
    assert_eq!(counts(queue.load())[..2], [0, 0]);
    assert!(model_queue.is_idle());
}

#[test]
fn the_queue_is_the_whole_nodes() {
    let (queue, weld) = queues(1, 1);
    let press = model_queue(1);
    let _held = [&weld, &weld, &press].map(|model_queue| admit(&queue, model_queue, LONG).unwrap());
    assert!(matches!(admit(&queue, &press, LONG), Err(Rejection::Full { .. })));
}

#[test]
fn a_model_has_its_own_bound_and_the_others_go_on() {
    let (queue, weld) = queues(1, 9);
    let press = Arc::new(ModelQueue::new(1, 1, BatchRules::default()));
    let _held =
        [&press, &press, &weld, &weld, &weld].map(|model_queue| admit(&queue, model_queue, LONG).unwrap());
    assert!(matches!(admit(&queue, &press, LONG), Err(Rejection::ModelFull { .. })));
    assert_eq!(queue.load().queued, 3);
    assert!(admit(&queue, &weld, LONG).is_ok());
}

#[test]
fn who_would_wait_too_long_is_told_how_long() {
    let (queue, model_queue) = queues(1, 9);
    model_queue.record_run(ms(100));
    let _running = admit(&queue, &model_queue, within(ms(50))).expect("an idle session tries every call");
    let _waiting = admit(&queue, &model_queue, within(ms(250))).unwrap();
    assert_eq!(
        admit(&queue, &model_queue, within(ms(250))).err(),
        Some(Rejection::TooLate { wait: ms(200) })
    );
    let hasty = AdmissionRequest { queue_timeout: Some(ms(150)), ..LONG };
    assert_eq!(admit(&queue, &model_queue, hasty).err(), Some(Rejection::TooLate { wait: ms(200) }));
    assert_eq!(queue.load().queued, 1);
}

#[test]
fn calls_that_run_together_wait_shorter_and_take_one_session() {
    let queue = queue(2, 99);
    let model_queue = Arc::new(ModelQueue::new(2, 99, BatchRules { max_size: 8, ..BatchRules::default() }));
    model_queue.record_run(ms(100));
    let mut running = [(); 2].map(|()| admit(&queue, &model_queue, LONG).unwrap());
    let _waiting: Vec<_> = (0..16).map(|_| admit(&queue, &model_queue, within(ms(200))).unwrap()).collect();
    assert_eq!(
        admit(&queue, &model_queue, within(ms(200))).err(),
        Some(Rejection::TooLate { wait: ms(200) })
    );
    drop(_waiting);

    // Both calls reserved a session, but run as one batch, which frees the other session.
    begin(&mut running);
    let mut third = admit(&queue, &model_queue, within(ms(1))).expect("an idle session");
    begin([&mut third]);
    assert_eq!(counts(queue.load())[..3], [3, 0, 2]);
    assert_eq!(model_queue.sessions_held.load(Ordering::Relaxed), 2);
}

#[test]
fn who_can_join_a_run_that_waits_for_others_is_not_refused() {
    let queue = queue(1, 9);
    let model_queue = Arc::new(ModelQueue::new(1, 9, BatchRules { max_size: 3, ..BatchRules::default() }));
    model_queue.record_run(ms(100));
    let mut run = vec![admit(&queue, &model_queue, LONG).unwrap()];
    for _ in 0..2 {
        assert!(admit(&queue, &model_queue, within(ms(99))).is_err(), "its run takes longer");
        run.push(admit(&queue, &model_queue, within(ms(100))).expect("there is room in the run that comes"));
    }
    assert_eq!(
        admit(&queue, &model_queue, within(ms(199))).err(),
        Some(Rejection::TooLate { wait: ms(100) })
    );
    begin(&mut run[..2]);
    assert_eq!(
        admit(&queue, &model_queue, within(ms(199))).err(),
        Some(Rejection::TooLate { wait: ms(100) }),
        "it has begun"
    );
    assert_eq!(counts(queue.load())[..3], [2, 1, 1]);
    drop(run);
    assert_eq!((model_queue.reserved.load(Ordering::Relaxed), model_queue.is_idle()), (0, true));
    drop(admit(&queue, &model_queue, LONG).unwrap());
    assert_eq!(
        (model_queue.reserved.load(Ordering::Relaxed), model_queue.is_idle()),
        (0, true),
        "gone before it began"
    );
}

#[test]
fn how_many_fit_is_learned_from_runs_that_leave_calls_behind() {
    let model_queue = ModelQueue::new(1, 99, BatchRules { max_size: 16, ..BatchRules::default() });
    let batch_capacity = || model_queue.batch_capacity.load(Ordering::Relaxed) / BATCH_SCALE;
    (0..99).for_each(|_| model_queue.record_batch(1, false));
    assert_eq!(batch_capacity(), 16, "a run of one call with nobody waiting says nothing");
    (0..99).for_each(|_| model_queue.record_batch(2, true));
    assert_eq!(batch_capacity(), 2);
    (0..99).for_each(|_| model_queue.record_batch(1, true));
    assert_eq!(batch_capacity(), 1);
    (0..99).for_each(|_| model_queue.record_batch(5, false));
    assert_eq!(batch_capacity(), 5, "so many fit, whether or not more would have");
}

#[test]
fn urgent_calls_do_not_wait_for_those_behind_them() {
    let rules = BatchRules { levels: 2, default_priority: 2, ..BatchRules::default() };
    let queue = queue(1, 9);
    let model_queue = Arc::new(ModelQueue::new(1, 9, rules));
    model_queue.record_run(ms(100));
    let _held = [(); 4].map(|()| admit(&queue, &model_queue, LONG).unwrap());
    assert_eq!([0, 1, 2, 3, 255].map(|priority| model_queue.level(priority.into())), [3, 2, 3, 3, 3]);
    let urgent = AdmissionRequest { priority: 1.into(), ..within(ms(200)) };
    let _first = admit(&queue, &model_queue, urgent).expect("only the running one is before it");
    assert_eq!(admit(&queue, &model_queue, urgent).err(), Some(Rejection::TooLate { wait: ms(200) }));
    assert_eq!(
        admit(&queue, &model_queue, within(ms(500))).err(),
        Some(Rejection::TooLate { wait: ms(500) })
    );
}

#[test]
fn the_mean_follows_the_runs() {
    let model_queue = model_queue(1);
    model_queue.record_run(ms(1000));
    (0..60).for_each(|_| model_queue.record_run(ms(10)));
    let mean = || model_queue.run_us.load(Ordering::Relaxed);
    assert!((9_000..12_000).contains(&mean()), "{}", mean());
    let queue = queue(1, 1);
    let model_queue = Arc::new(model_queue);
    let permit = admit(&queue, &model_queue, LONG).unwrap();
    let before = model_queue.run_us.load(Ordering::Relaxed);
    permit.record_aborted_run(ms(1));
    assert_eq!(model_queue.run_us.load(Ordering::Relaxed), before, "stopped early, it says nothing");
    permit.record_aborted_run(ms(500));
    assert!(before < model_queue.run_us.load(Ordering::Relaxed));
}

#[test]
fn a_call_takes_its_part_of_the_run_that_answers_it() {
    let (queue, model_queue) = queues(2, 9);
    assert_eq!(queue.load().call_us, 0, "nothing has run");
    let permit = admit(&queue, &model_queue, LONG).unwrap();
    permit.record_run(ms(80), 8);
    assert_eq!(queue.load().call_us, 10_000);
    (0..200).for_each(|_| permit.record_run(ms(40), 1));
    assert!((39_000..=40_000).contains(&queue.load().call_us), "{}", queue.load().call_us);
    permit.record_run(ms(0), 8);
    assert!((19_000..=21_000).contains(&queue.load().call_us), "eight calls weigh half");
}

#[test]
fn what_is_taken_is_never_more_than_the_limit_says() {
    let queue = queue(2, 3);
    assert_eq!(counts(queue.load()), [0, 0, 2, 5]);
    let model_queue = Arc::new(ModelQueue::new(1, 9, batch_rules(4, 0)));
    let mut held: Vec<_> = (0..4).map(|_| admit(&queue, &model_queue, LONG).unwrap()).collect();
    assert_eq!(counts(queue.load()), [1, 3, 2, 5]);
    assert!(
        matches!(admit(&queue, &model_queue, LONG), Err(Rejection::Full { .. })),
        "a free slot makes no place beyond the queue"
    );
    begin(&mut held);
    assert_eq!(counts(queue.load()), [4, 0, 2, 7], "joined calls share one slot");
}

fn batch_rules(max_size: u64, levels: u8) -> BatchRules {
    BatchRules { max_size, levels, default_priority: levels, ..BatchRules::default() }
}

/// Returns the filters for a call that has found the node's queue full, or else its model's.
fn filters(
    model_queue: &Arc<ModelQueue>,
    request: AdmissionRequest,
    is_node_full: bool,
) -> impl Iterator<Item = ShedFilter> {
    let wait = Duration::ZERO;
    ShedFilter::all(
        model_queue,
        request,
        if is_node_full { Rejection::Full { wait } } else { Rejection::ModelFull { wait } },
    )
}

/// Returns for each filter whether it would shed `permit`.
fn yields(permit: &Permit, shed_filters: impl Iterator<Item = ShedFilter>) -> Vec<bool> {
    shed_filters.map(|filter| permit.shed_rank(&filter).is_some()).collect()
}

#[test]
fn a_higher_priority_may_have_the_place_of_a_lower_one_and_of_no_other() {
    let queue = queue(1, 9);
    let [press, weld] = [0, 1].map(|_| Arc::new(ModelQueue::new(1, 9, batch_rules(1, 3))));
    let plain = model_queue(1);
    let request = |priority: u8| AdmissionRequest { priority: priority.into(), ..LONG };
    let _running = [&press, &weld, &plain].map(|model_queue| admit(&queue, model_queue, LONG).unwrap());
    let low = admit(&queue, &press, request(3)).unwrap();
    let middle = admit(&queue, &weld, request(2)).unwrap();
    let unranked = admit(&queue, &plain, LONG).unwrap();
    let by = |model_queue: &Arc<ModelQueue>, priority, full| {
        [&low, &middle, &unranked]
            .map(|permit| yields(permit, filters(model_queue, request(priority), full))[0])
    };
    assert_eq!(by(&press, 1, true), [true, true, false]);
    assert_eq!(by(&press, 2, true), [true, false, false]);
    assert_eq!(by(&press, 3, true), [false; 3]);
    assert_eq!(by(&press, 1, false), [true, false, false], "its own queue is full, not the node");
    assert_eq!(by(&plain, 1, true), [false; 3], "a model without priorities says nothing of others");
    let filter = filters(&weld, request(1), true).next().unwrap();
    assert!(filter.rank(&weld) < filter.rank(&press), "the lowest first");
    assert_eq!(filter.rank(&plain), None);
}

/// Runs a full queue with the real batcher. Each client offers so many calls per run, at random times. Returns the runs,
/// the rejections and the longest wait in runs of each.
fn contest(rules: &BatchRules, clients: [(CallPriority, f64); 3], seed: u64) -> [[usize; 3]; 3] {
    use rand::{RngExt as _, SeedableRng as _};

    use crate::batcher::{BatchDecision, Batcher, RequestMeta, WaitingRequest};
    let (queue, model_queue) = (queue(1, 32), Arc::new(ModelQueue::new(1, 32, rules.clone())));
    let (mut batcher, mut random) = (Batcher::new(rules.clone()), rand::rngs::StdRng::seed_from_u64(seed));
    let (now, mut counts) = (Instant::now().into_std(), [[0; 3]; 3]);
    let _session = admit(&queue, &model_queue, LONG).unwrap();
    for run in 0..2000 {
        for client in [0, 1, 2].repeat(8) {
            let (priority, rate) = clients[client];
            if !random.random_bool(rate / 8.0) {
                continue;
            }
            let request = AdmissionRequest {
                priority,
                caller: [Caller::ONE, Caller::OTHER, Caller::THIRD][client],
                ..LONG
            };
            let permit = admit(&queue, &model_queue, request).or_else(|rejection| {
                let rank = |filter| {
                    batcher.shed_by(|(_, _, permit): &(usize, usize, Permit), _| permit.shed_rank(&filter))
                };
                let victim =
                    ShedFilter::all(&model_queue, request, rejection).find_map(rank).ok_or(rejection)?.job.0;
                counts[victim][1] += 1;
                queue.admit_in_place(&model_queue, request, Instant::now())
            });
            let Ok(permit) = permit else {
                counts[client][1] += 1;
                continue;
            };
            let meta = RequestMeta {
                rows: 1,
                shape: None,
                priority,
                is_line: false,
                arrived: now,
                deadline: now,
                sequence: None,
            };
            batcher.push(WaitingRequest { job: (client, run, permit), meta });
        }
        if let BatchDecision::Run(batch) = batcher.take(now) {
            let (client, since, _) = batch[0].job;
            counts[client] = [counts[client][0] + 1, counts[client][1], counts[client][2].max(run - since)];
        }
    }
    counts
}

#[test]
fn a_high_client_is_never_rejected_for_others_and_a_low_one_keeps_a_share() {
    for (seed, levels) in lineside_testing::seeds(4).zip([0, 3].into_iter().cycle()) {
        let rules = BatchRules { levels, default_priority: levels, ..BatchRules::default() };
        // The others claim the highest priority of a request.
        let [high, normal, low] =
            Priority::ALL.map(|client| CallPriority { client, requested: (client != Priority::High).into() });
        let [[_, rejected, wait], _, [low_runs, ..]] =
            contest(&rules, [(high, 0.2), (normal, 2.0), (low, 1.0)], seed);
        assert!(
            rejected == 0 && wait <= 4 && low_runs >= 2000 / 20,
            "seed {seed}: {rejected} {wait} {low_runs}"
        );

        let runs = contest(&rules, [(high, 3.0), (normal, 1.0), (low, 1.0)], seed).map(|[runs, ..]| runs);
        assert!(runs[0] >= 1800 && runs[1..].iter().all(|runs| *runs >= 2000 / 40), "seed {seed}: {runs:?}");
    }
}

#[test]
fn a_call_can_lower_its_clients_priority_and_cannot_raise_it() {
    let level = |client, requested| BatchRules::default().level(CallPriority { client, requested });
    let levels = Priority::ALL.map(|client| [0, 1, 2, 3, 255].map(|requested| level(client, requested)));
    assert_eq!(levels, [[0, 0, 1, 2, 2], [1, 1, 1, 2, 2], [2; 5]]);
}

#[test]
fn who_floods_the_queue_gives_places_to_who_has_none() {
    let (queue, model_queue) = queues(1, 4);
    let of = |caller| AdmissionRequest { caller, ..LONG };
    let _running = admit(&queue, &model_queue, of(Caller::ONE)).unwrap();
    let mut flood: Vec<_> = (0..4).map(|_| admit(&queue, &model_queue, of(Caller::ONE)).unwrap()).collect();
    let second = of(Caller::OTHER);
    assert!(matches!(admit(&queue, &model_queue, second), Err(Rejection::Full { .. })));
    let shed_filters = || filters(&model_queue, second, false);
    assert_eq!(yields(&flood[3], shed_filters()), [false, true], "not by priority, but by share");
    assert_eq!(filters(&model_queue, of(Caller::ONE), false).count(), 1, "the flood has no claim");
    drop(flood.pop());
    let first = admit(&queue, &model_queue, second).unwrap();
    assert_eq!(
        yields(&first, filters(&model_queue, of(Caller::THIRD), false)),
        [false, false],
        "who has one keeps it"
    );
    drop(flood.pop());
    let _more = admit(&queue, &model_queue, second).unwrap();
    assert_eq!(filters(&model_queue, second, false).count(), 1, "two of four each: it has its share");
}

#[test]
fn the_delays_of_a_slow_model_leave_a_quick_one_its_queue() {
    let (queue, [slow, quick]) = (Arc::new(Queue::new(1, 64, true)), [(); 2].map(|()| model_queue(1)));
    let mut now = Instant::now();
    for _ in 0..10 {
        let mut held: Vec<_> = std::iter::from_fn(|| queue.admit(&slow, LONG, now).ok()).collect();
        now += ms(5_000);
        Permit::start_batch(&mut held, now);
    }
    let flood: Vec<_> = std::iter::from_fn(|| queue.admit(&slow, LONG, now).ok()).collect();
    let neighbours: Vec<_> = std::iter::from_fn(|| queue.admit(&quick, LONG, now).ok()).collect();
    assert!(flood.len() < 5, "{}", flood.len());
    assert_eq!(flood.len() + neighbours.len(), 2 + 64);
}

proptest! {
    /// The oracle counts the queued calls of each model and caller.
    #[test]
    fn a_full_queue_takes_from_the_model_and_then_the_caller_with_the_most(
        max in 1_usize..12, arrivals in prop::collection::vec((0_usize..3, 0_usize..3), 0..80),
    ) {
        let (queue, models) = (queue(1, max), [(); 3].map(|()| model_queue(1)));
        let _running = models.each_ref().map(|model| admit(&queue, model, LONG).unwrap());
        let mut held: Vec<(usize, usize, Permit)> = Vec::new();
        for (model, caller) in arrivals {
            let request = AdmissionRequest { caller: [Caller::ONE, Caller::OTHER, Caller::THIRD][caller], ..LONG };
            if let Err(rejection) = admit(&queue, &models[model], request) {
                let count = |model, caller: Option<usize>| {
                    held.iter().filter(|it| it.0 == model && caller.is_none_or(|caller| it.1 == caller)).count()
                };
                let most_of_model = (0..3).map(|model| count(model, None)).max().unwrap();
                let most_of_caller = |model| (0..3).map(|caller| count(model, Some(caller))).max().unwrap();
                let victim = ShedFilter::all(&models[model], request, rejection).find_map(|filter| {
                    let rank = |at: usize| Some((filter.rank(&models[held[at].0])?, held[at].2.shed_rank(&filter)?, at));
                    (0..held.len()).filter_map(rank).max().map(|(.., at)| at)
                });
                let is_by_model = count(model, None) + 2 <= most_of_model;
                prop_assert_eq!(victim.is_some(), is_by_model || count(model, Some(caller)) + 2 <= most_of_caller(model));
                let Some(at) = victim else { continue };
                let (from_model, from_caller, _) = held[at];
                let is_right_model = if is_by_model { count(from_model, None) == most_of_model } else { from_model == model };
                prop_assert!(is_right_model && count(from_model, Some(from_caller)) == most_of_caller(from_model));
                held.remove(at);
            }
            held.push((model, caller, queue.admit_in_place(&models[model], request, Instant::now()).unwrap()));
            prop_assert!(held.len() <= max);
        }
    }
}

#[test]
fn a_limit_that_fell_refuses_and_never_an_idle_session() {
    let queue = Arc::new(Queue::new(1, 64, true));
    let model_queue = model_queue(1);
    model_queue.record_run(ms(100));
    let mut now = Instant::now();
    let request = within(ms(4_000));
    let mut held: std::collections::VecDeque<_> =
        std::iter::from_fn(|| queue.admit(&model_queue, request, now).ok()).collect();
    assert_eq!(held.len(), 40, "as many as can be answered in time");
    // One call starts for each that arrives, after twice the target delay.
    drop(held.pop_front());
    for _ in 0..100 {
        now += ms(100);
        let mut permit = held.pop_front().unwrap();
        Permit::start_batch([&mut permit], now);
        held.extend(queue.admit(&model_queue, request, now));
    }
    let load = queue.load();
    assert!((2..=20).contains(&load.limit) && held.len() == load.queued as usize, "{load:?}");
    held.clear();
    let held: Vec<_> = std::iter::from_fn(|| queue.admit(&model_queue, request, now).ok()).collect();
    assert_eq!(held.len(), load.limit as usize);
    drop(held);
    assert!(queue.admit(&model_queue, request, now).is_ok(), "an idle session takes every call");
}

/// A queued call begins while another holds the only session.
#[test]
fn an_overtaken_call_counts_as_queued() {
    let rules = BatchRules { levels: 0, default_priority: 0, max_size: 4, ..BatchRules::default() };
    let queue = queue(1, 1);
    let model_queue = Arc::new(ModelQueue::new(1, 1, rules));
    let mut held: Vec<Permit> = Vec::new();
    for _ in 0..2 {
        held.extend(admit(&queue, &model_queue, AdmissionRequest { priority: 0.into(), ..LONG }));
    }
    begin(held[1..].iter_mut());
    let load = queue.load();
    assert_eq!((load.running, load.queued), (1, 1));
    held.clear();
    assert!(queue.is_idle());
}

/// An operation on the permits.
#[derive(Clone, Debug)]
enum Event {
    Arrives { priority: u8 },
    Ends { at: prop::sample::Index },
    Responds { at: prop::sample::Index },
    Begins { from: prop::sample::Index, count: usize },
}

fn event() -> impl Strategy<Value = Event> {
    let at = any::<prop::sample::Index>;
    prop_oneof![
        2 => (0_u8..4).prop_map(|priority| Event::Arrives { priority }),
        1 => at().prop_map(|at| Event::Ends { at }),
        1 => at().prop_map(|at| Event::Responds { at }),
        1 => (at(), 1_usize..4).prop_map(|(from, count)| Event::Begins { from, count }),
    ]
}

proptest! {
    #[test]
    fn places_never_leak_and_never_exceed_their_number(
        sessions in 1_usize..4, max in 1_usize..5, own_max in 1_usize..5, levels in 0_u8..3,
        events in prop::collection::vec(event(), 0..80),
    ) {
        let rules = BatchRules { levels, default_priority: levels, max_size: 4, ..BatchRules::default() };
        let queue = queue(sessions, max);
        let model_queue = Arc::new(ModelQueue::new(sessions, own_max, rules));
        let mut held: Vec<Permit> = Vec::new();
        for event in events {
            match event {
                Event::Arrives { priority } => {
                    held.extend(admit(&queue, &model_queue, AdmissionRequest { priority: priority.into(), ..LONG }));
                }
                _ if held.is_empty() => {}
                Event::Ends { at } => drop(held.remove(at.index(held.len()))),
                Event::Responds { at } => _ = { let at = at.index(held.len()); held[at].finish() },
                Event::Begins { from, count } => {
                    let from = from.index(held.len());
                    begin(held[from..].iter_mut().take(count));
                }
            }
            let load = queue.load();
            let count = |which: fn(&State) -> bool| held.iter().filter(|permit| which(&permit.state)).count();
            let queued = count(|state| *state == State::Queued);
            let reserved = count(|state| *state == State::Reserved);
            let overtaken = count(|state| state.holds_session()).saturating_sub(sessions);
            prop_assert_eq!(load.queued as usize, queued + overtaken);
            let running = reserved + count(|state| matches!(state, State::Running { .. }));
            prop_assert_eq!(load.running as usize, running - overtaken);
            prop_assert_eq!(model_queue.reserved.load(Ordering::Relaxed), reserved);
            prop_assert_eq!(queue.is_idle(), held.is_empty());
            prop_assert!(queued <= max.min(own_max));
            prop_assert_eq!(model_queue.queued_total(), queued);
            let holding = count(|state| state.holds_session());
            prop_assert_eq!(model_queue.sessions_held.load(Ordering::Relaxed), holding);
            prop_assert!(BATCH_SCALE <= model_queue.batch_capacity.load(Ordering::Relaxed));
        }
        held.clear();
        prop_assert!(queue.is_idle());
        prop_assert_eq!((model_queue.queued_total(), model_queue.sessions_held.load(Ordering::Relaxed)), (0, 0));
    }
}
