//! The queue and the pacer on a simulated cable.

use lineside_testing::seeds;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{queue::Slice, rate::Rate, responses::Arrival, *};

const IMAGE: usize = 5_000_000;
const TENSOR: usize = 602_112;
const TIMEOUT: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_micros(500);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A queue in front of a cable that delivers slices in order.
struct Cable {
    queue: Queue,
    rate: Rate,
    now: Instant,
    on_the_way: VecDeque<(Instant, Slice)>,
    deadlines: BTreeMap<Ticket, Instant>,
    /// The slices of this transfer are kept back.
    stalled: Option<(Ticket, Vec<Slice>)>,
    granted: Vec<(Ticket, Instant)>,
    delivered: Vec<Ticket>,
    late: usize,
    shed: Vec<Ticket>,
}

impl Cable {
    fn unmeasured(rate: Rate) -> Self {
        Self {
            queue: Queue::default(),
            rate,
            now: Instant::now(),
            on_the_way: VecDeque::new(),
            deadlines: BTreeMap::new(),
            stalled: None,
            granted: Vec::new(),
            delivered: Vec::new(),
            late: 0,
            shed: Vec::new(),
        }
    }

    fn new(rate: Rate) -> Self {
        let mut cable = Self::unmeasured(rate);
        let first = cable.send(IMAGE, 0).unwrap();
        cable.until_delivered(first);
        cable.delivered.clear();
        cable
    }

    fn offer(&mut self, demand: Demand, timeout: Duration) -> Option<Ticket> {
        let demand = Demand { deadline: Some(self.now + timeout), ..demand };
        let is_admitted = self.queue.forecast(&demand, self.now).late_by.is_none();
        let ticket = is_admitted.then(|| self.queue.enqueue(demand, self.now))?;
        self.deadlines.insert(ticket, self.now + timeout);
        Some(ticket)
    }

    fn send(&mut self, bytes: usize, caller: u64) -> Option<Ticket> {
        self.offer(Demand { bytes, caller, ..Demand::default() }, TIMEOUT)
    }

    fn part(&mut self) -> Ticket {
        self.offer(Demand { bytes: 1_000_000, is_line: true, ..Demand::default() }, ms(500)).unwrap()
    }

    fn step(&mut self) {
        self.now += STEP;
        while let Some(&(_, slice)) = self.on_the_way.front().filter(|(at, _)| *at <= self.now) {
            self.on_the_way.pop_front();
            self.queue.acknowledge(slice, self.now);
            if slice.is_last {
                self.delivered.push(slice.ticket);
                self.late += usize::from(self.deadlines[&slice.ticket] < self.now);
            }
        }
        self.shed.extend(self.queue.sweep(self.now).into_iter().map(|(ticket, _)| ticket));
        while let Some((ticket, decision)) = self.queue.poll(self.now) {
            match (decision, &mut self.stalled) {
                (Decision::Reject(_), _) => self.shed.push(ticket),
                (Decision::Send(slice), Some((stalled, kept))) if *stalled == ticket => kept.push(slice),
                (Decision::Send(slice), _) => {
                    let start = self.on_the_way.back().map_or(self.now, |(at, _)| *at);
                    self.on_the_way.push_back((start + self.rate.time_for(slice.bytes), slice));
                    self.granted.push((ticket, self.now));
                }
            }
        }
    }

    fn pass(&mut self, time: Duration) {
        (0..time.as_micros() / STEP.as_micros()).for_each(|_| self.step());
    }

    fn until_delivered(&mut self, ticket: Ticket) -> Duration {
        let start = self.now;
        while !self.delivered.contains(&ticket) {
            assert!(self.now < start + 6 * TIMEOUT, "it is never delivered");
            self.step();
        }
        self.now - start
    }

    /// Offers `bytes` of a partial payload in each step.
    fn stream(&mut self, ticket: Ticket, bytes: usize, steps: usize) {
        let mut pending = 0;
        for _ in 0..steps {
            pending = if self.queue.offer(ticket, pending + bytes) { 0 } else { pending + bytes };
            self.step();
        }
    }

    fn open(&mut self, bytes: usize) -> Option<Ticket> {
        self.queue.open(Demand { bytes, ..Demand::default() }, self.now)
    }

    fn longest_silence(&self, of: Ticket) -> Duration {
        let times: Vec<_> =
            self.granted.iter().filter(|(ticket, _)| *ticket == of).map(|(_, at)| *at).collect();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
    }

    /// Offers 1.5 times what the cable carries, and returns the share of it that was delivered.
    fn overload(&mut self, time: Duration) -> f64 {
        let (each, before, end) = (self.rate.time_for(TENSOR), self.delivered.len(), self.now + time);
        while self.now < end {
            self.offer(Demand { bytes: TENSOR, ..Demand::default() }, ms(2_000));
            self.pass(each * 2 / 3);
        }
        (self.delivered.len() - before) as f64 * each.as_secs_f64() / time.as_secs_f64()
    }
}

#[test]
fn a_burst_is_delivered_in_order_and_what_does_not_fit_is_rejected_at_once() {
    let mut cable = Cable::new(Rate::FAST_ETHERNET);
    let admitted: Vec<_> = (0..32).filter_map(|_| cable.send(IMAGE, 0)).collect();
    assert!(cable.until_delivered(admitted[0]) < ms(430));
    cable.pass(TIMEOUT);
    assert_eq!((admitted.len(), cable.late), (22, 0));
    assert_eq!(cable.delivered, admitted);
}

#[test]
fn a_burst_on_an_unmeasured_link_is_shed_before_it_times_out() {
    let mut cable = Cable::unmeasured(Rate::FAST_ETHERNET);
    assert!((0..32).all(|_| cable.send(IMAGE, 0).is_some()));
    cable.pass(TIMEOUT);
    assert_eq!((cable.delivered.len(), cable.shed.len(), cable.late), (23, 9, 0));
}

#[test]
fn an_overloaded_link_stays_full_and_punctual_while_its_speed_changes() {
    let mut cable = Cable::new(Rate::GIGABIT);
    for rate in [Rate::GIGABIT, Rate::FAST_ETHERNET, Rate::GIGABIT] {
        cable.rate = rate;
        let late = cable.late;
        let share = cable.overload(TIMEOUT);
        assert!(share > 0.98 && cable.late - late <= 8, "{share}, {} late at {rate:?}", cable.late - late);
        assert!(cable.queue.meter.rate().unwrap().0.abs_diff(rate.0) < rate.0 / 50);
    }
}

#[test]
fn a_slow_moment_sheds_nothing() {
    let mut cable = Cable::unmeasured(Rate(Rate::FAST_ETHERNET.0 / 20));
    assert!((0..18).all(|_| cable.send(IMAGE, 0).is_some()));
    cable.pass(ms(100));
    cable.rate = Rate::FAST_ETHERNET;
    cable.pass(TIMEOUT);
    assert_eq!((cable.delivered.len(), cable.shed.len(), cable.late), (18, 0, 0));
}

#[test]
fn callers_take_turns() {
    let mut cable = Cable::new(Rate::FAST_ETHERNET);
    let [a1, a2, a3, b1, b2] = [1, 1, 1, 2, 2].map(|caller| cable.send(IMAGE, caller).unwrap());
    cable.until_delivered(a3);
    assert_eq!(cable.delivered, [a1, b1, a2, b2, a3]);

    while cable.send(IMAGE, 1).is_some() {}
    assert!(cable.send(IMAGE, 2).is_some(), "one caller's flood does not shut out another");
}

#[test]
fn a_transfer_overtakes_any_that_is_four_times_as_long_and_cannot_starve_it() {
    for seed in seeds(20) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let short_bytes = 2_f64.powf(rng.random_range(15.0..22.0)) as usize;
        let long_bytes = (short_bytes * rng.random_range(5..16)).max(1 << 20);
        let mut cable = Cable::new(Rate::FAST_ETHERNET);
        let [short_alone, long_alone] = [short_bytes, long_bytes].map(|bytes| cable.rate.time_for(bytes));
        let (long, began) = (cable.send(long_bytes, 1).unwrap(), cable.now);
        cable.pass(ms(5));
        let forecast =
            cable.queue.forecast(&Demand { bytes: short_bytes, ..Demand::default() }, cable.now).time;
        while !cable.delivered.contains(&long) {
            let short = cable.send(short_bytes, rng.random_range(1..3)).unwrap();
            let took = cable.until_delivered(short);
            // Nothing overtakes what is in the window.
            assert!(took < 3 * short_alone + ms(60), "seed {seed}: {short_bytes} bytes took {took:?}");
        }
        assert!((short_alone..3 * short_alone).contains(&forecast), "seed {seed}: {forecast:?}");
        assert!(cable.now - began < 2 * (long_alone + short_alone) + ms(100), "seed {seed}");
    }
}

#[test]
fn the_first_transfer_of_its_size_is_rejected_if_others_would_make_it_late() {
    let mut cable = Cable::new(Rate::FAST_ETHERNET);
    (0..10).for_each(|_| assert!(cable.send(IMAGE, 0).is_some()));
    cable.pass(ms(300));
    // It takes 1.7 s alone, and twice that beside them.
    let demand = Demand { bytes: 20_000_000, ..Demand::default() };
    assert_eq!(cable.offer(demand, ms(3_000)), None);
    assert!(cable.offer(demand, ms(4_000)).is_some());
}

#[test]
fn an_overload_of_mixed_sizes_keeps_the_goodput() {
    for seed in seeds(5) {
        let (rng, mut cable) = (&mut StdRng::seed_from_u64(seed), Cable::new(Rate::FAST_ETHERNET));
        let (mut sizes, began, mut in_time) = (BTreeMap::new(), cable.now, 0);
        while cable.now < began + 6 * TIMEOUT {
            let bytes = 2_f64.powf(rng.random_range(17.0..23.0)) as usize;
            let demand = Demand { bytes, caller: rng.random_range(0..3), ..Demand::default() };
            sizes.extend(cable.offer(demand, ms(5_000)).map(|ticket| (ticket, bytes)));
            let next_at = cable.now + cable.rate.time_for(bytes) * 2 / 3;
            while cable.now < next_at {
                cable.step();
                let timely = cable.delivered.drain(..).filter(|ticket| cable.now <= cable.deadlines[ticket]);
                in_time += timely.map(|ticket| sizes[&ticket]).sum::<usize>();
            }
        }
        let goodput = cable.rate.time_for(in_time).div_duration_f64(cable.now - began);
        assert!(goodput > 0.9, "seed {seed}: {goodput}");
    }
}

#[test]
fn a_part_and_a_small_call_overtake_a_transfer_that_has_begun() {
    let mut cable = Cable::new(Rate::FAST_ETHERNET);
    let first = cable.part();
    let alone = cable.until_delivered(first);
    let large = cable.send(IMAGE, 0).unwrap();
    cable.pass(ms(50));
    let (small, part) = (cable.send(100_000, 0).unwrap(), cable.part());
    assert!(cable.until_delivered(part) < alone.mul_f64(1.2));
    cable.until_delivered(large);
    assert_eq!(cable.delivered, [first, part, small, large]);
}

#[test]
fn parts_do_not_shed_the_requests_that_still_fit_behind_them() {
    let mut cable = Cable::new(Rate::FAST_ETHERNET);
    assert!((0..18).all(|_| cable.send(IMAGE, 0).is_some()));
    cable.pass(ms(50));
    (0..5).for_each(|_| _ = cable.part());
    cable.pass(TIMEOUT);
    assert_eq!((cable.delivered.len(), cable.shed.len(), cable.late), (23, 0, 0));
}

#[test]
fn an_overtaken_transfer_keeps_moving_and_no_part_is_rejected() {
    let mut cable = Cable::new(Rate(1_175_000));
    let large = cable.send(IMAGE, 0).unwrap();
    cable.pass(ms(50));
    (0..20).for_each(|_| _ = cable.part());
    cable.until_delivered(large);
    assert!(cable.longest_silence(large) < ms(1_100));
    assert_eq!(cable.delivered.len(), 21);
}

#[test]
fn a_stalled_transfer_holds_up_no_other_and_both_keep_moving_when_it_resumes() {
    let mut cable = Cable::new(Rate::FAST_ETHERNET);
    let [stalled, second, third] =
        [30_000_000, 9_000_000, 30_000_000].map(|bytes| cable.send(bytes, 0).unwrap());
    cable.stalled = Some((stalled, Vec::new()));
    assert!(cable.until_delivered(second) < ms(1_100));
    for slice in cable.stalled.take().unwrap().1 {
        cable.queue.acknowledge(slice, cable.now);
    }
    cable.until_delivered(third);
    assert_eq!(cable.delivered, [second, stalled, third]);
    assert!(cable.longest_silence(third) < ms(1_100));
}

#[test]
fn an_idle_link_takes_any_request_which_corrects_its_rate() {
    let mut cable = Cable::unmeasured(Rate(5_000_000));
    let demand = Demand { bytes: 64_000_000, ..Demand::default() };
    let slow = cable.send(demand.bytes, 0).unwrap();
    cable.until_delivered(slow);
    cable.rate = Rate::GIGABIT;
    let first = cable.offer(demand, ms(3_000)).unwrap();
    assert_eq!(cable.offer(demand, ms(3_000)), None);
    cable.until_delivered(first);
    assert!((0..3).all(|_| cable.offer(demand, ms(3_000)).is_some()));
}

#[test]
fn an_old_rate_repels_requests_until_one_probe_corrects_it() {
    for idle in [ms(300), rate::FRESH_FOR] {
        let mut cable = Cable::new(Rate(1_175_000));
        cable.rate = Rate::GIGABIT;
        cable.pass(idle);
        let time = |cable: &Cable| {
            cable.queue.forecast(&Demand { bytes: IMAGE, ..Demand::default() }, cable.now).time
        };
        assert!(ms(4_000) < time(&cable));
        let probe = cable.send(lineside_wire::timing::LINK_PROBE_BYTES, 0).unwrap();
        cable.until_delivered(probe);
        assert!(time(&cable) < ms(60), "{:?}", time(&cable));
    }
}

#[test]
fn a_rate_from_before_the_link_was_idle_rejects_nothing() {
    for (divisor, idle) in [(25, ms(5_000)), (25, ms(300)), (2, ms(5_000))] {
        let mut cable = Cable::new(Rate(Rate::FAST_ETHERNET.0 / divisor));
        (cable.rate, cable.late) = (Rate::FAST_ETHERNET, 0);
        cable.pass(idle);
        // A gateway's burst begins with uploads that it forwards.
        let partial = cable.open(TENSOR).unwrap();
        cable.stream(partial, 10_000, 10);
        for _ in 0..150 {
            assert!(cable.send(TENSOR, 0).is_some(), "after 1/{divisor} of the rate and {idle:?}");
            cable.pass(ms(1));
        }
        cable.pass(TIMEOUT);
        assert_eq!((cable.delivered.len(), cable.late), (150, 0));
    }
}

#[test]
fn one_pause_after_a_burst_on_an_idle_link_does_not_set_its_rate() {
    let (mut meter, start) = (rate::RateMeter::default(), Instant::now());
    meter.record(IMAGE, start, start + Rate::FAST_ETHERNET.time_for(IMAGE));
    let resumed = start + TIMEOUT;
    meter.record(TENSOR, resumed, resumed + ms(20));
    meter.record(16 << 10, resumed, resumed + ms(720));
    assert!(Rate::FAST_ETHERNET <= meter.rate().unwrap());
}

#[test]
fn every_transfer_ends_and_none_is_rejected_after_it_has_begun() {
    for seed in seeds(8) {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut cable, mut open) = (Cable::unmeasured(Rate::FAST_ETHERNET), Vec::new());
        for _ in 0..200 {
            let bytes = (16 << 10) + (rng.random_range(1..4_000) << rng.random_range(0..10));
            let (caller, is_line) = (rng.random_range(0..3), rng.random_bool(0.1));
            let timeout = ms(rng.random_range(0..2_000));
            open.extend(cable.offer(Demand { bytes, caller, is_line, ..Demand::default() }, timeout));
            cable.pass(ms(rng.random_range(0..10)));
            if rng.random_bool(0.1) && !open.is_empty() {
                cable.queue.remove(open.swap_remove(rng.random_range(0..open.len())));
            }
        }
        cable.pass(TIMEOUT);
        assert!(
            open.iter().all(|one| cable.delivered.contains(one) != cable.shed.contains(one)),
            "seed {seed}"
        );
        assert!(cable.granted.iter().all(|(ticket, _)| !cable.shed.contains(ticket)), "seed {seed}");
    }
}

#[test]
fn a_call_is_rejected_if_the_responses_ahead_of_its_own_fill_its_timeout() {
    let (mut responses, since) = (Responses::default(), Instant::now());
    let now = since + Rate::FAST_ETHERNET.time_for(IMAGE);
    responses.arrivals.record(Arrival { bytes: IMAGE, frame_bytes: IMAGE, since }, now);
    let mut is_rejected = |ahead, now| {
        (0..ahead).for_each(|_| responses.expect(IMAGE));
        let demand = Demand { response_bytes: IMAGE, deadline: Some(now + TIMEOUT), ..Demand::default() };
        let small = Demand { response_bytes: 200_000, deadline: Some(now + ms(1_000)), ..demand };
        assert_eq!(responses.extend(Forecast::default(), &small, now).late_by, None, "it overtakes them");
        let is_rejected = responses.extend(Forecast::default(), &demand, now).late_by.is_some();
        (0..ahead).for_each(|_| responses.forget(IMAGE));
        is_rejected
    };
    assert_eq!(
        [is_rejected(10, now), is_rejected(30, now), is_rejected(30, now + ms(500))],
        [false, true, false]
    );
}

#[test]
fn a_model_gets_half_of_the_cable_between_calls_and_a_twelfth_beside_a_payload() {
    let (mut pacer, start) = (Pacer::default(), Instant::now());
    let pause = |pacer: &mut Pacer, now| pacer.on_read(117_500, now).map(|until| (until - now).as_millis());
    assert_eq!(pause(&mut pacer, start), None);
    pacer.last_call_at = Some(start);
    assert_eq!(pause(&mut pacer, start), Some(20), "an unmeasured cable counts as 100 Mbit/s");

    let (bytes, now) = (Rate::GIGABIT.0 as usize, start + ms(1_000));
    pacer.payloads.record(Arrival { bytes, frame_bytes: bytes, since: start }, now);
    assert_eq!(
        [ms(0), ms(100), TIMEOUT].map(|after| pause(&mut pacer, now + after)),
        [Some(12), Some(2), None]
    );
}

#[test]
fn a_partial_payload_gets_only_the_time_that_complete_ones_leave() {
    let mut cable = Cable::new(Rate::FAST_ETHERNET);
    let demand = Demand { bytes: IMAGE, ..Demand::default() };
    let alone = cable.queue.forecast(&demand, cable.now).time;
    let partial = cable.open(4 * IMAGE).unwrap();
    cable.stream(partial, 3 * IMAGE, 1);
    assert_eq!(cable.queue.forecast(&demand, cable.now).time, alone);
    let complete = cable.send(IMAGE, 0).unwrap();
    assert!(cable.until_delivered(complete) < alone + ms(30));
    assert_eq!(cable.granted.last().unwrap().0, partial);
}

#[test]
fn a_slow_source_measures_a_new_link_once_and_then_leaves_its_rate_alone() {
    let mut cable = Cable::unmeasured(Rate::FAST_ETHERNET);
    let partial = cable.open(4 * IMAGE).unwrap();
    cable.stream(partial, 500, 1_000);
    let rate = cable.queue.meter.rate().unwrap();
    assert!(rate.0.abs_diff(cable.rate.0) < cable.rate.0 / 20, "{rate:?}");
    cable.stream(partial, 500, 20_000);
    assert_eq!(cable.queue.meter.rate(), Some(rate));
}

#[test]
fn partial_payloads_are_bounded_in_number_and_bytes_until_they_are_closed_and_delivered() {
    for (bytes, count) in [(TENSOR, 32), (64 << 20, 4)] {
        let mut cable = Cable::new(Rate::FAST_ETHERNET);
        let tickets: Vec<_> = (0..200).filter_map(|_| cable.open(bytes)).collect();
        assert_eq!(tickets.len(), count);
        cable.stream(tickets[0], TENSOR - 1, 1);
        cable.queue.close(tickets[0], 0);
        assert_eq!((cable.open(bytes), cable.queue.unsent()), (None, 0));
        cable.pass(ms(100));
        assert!(cable.open(bytes).is_some());
    }
}
