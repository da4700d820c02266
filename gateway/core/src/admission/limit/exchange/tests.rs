//! Three gateways in virtual time, over a network that delays, loses and repeats reports.

use std::{iter::once, num::NonZeroU32};

use governor::clock::FakeRelativeClock;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;
use crate::admission::limit::{ClientKey, DEBT_MAX, NAMES_PER_ADDRESS, quota};

const GATEWAYS: usize = 3;
const STEP: Duration = Duration::from_millis(5);
const STEPS_PER_SECOND: usize = 200;
const STEPS_PER_EXCHANGE: usize = 50;
const PRESS: ClientKey = ClientKey::Key([1; 8]);

struct InFlight {
    from: usize,
    to: usize,
    report: UsageReport,
    requested: Instant,
    arrives: Instant,
}

struct Simulation {
    rate: usize,
    burst: usize,
    clock: FakeRelativeClock,
    now: Instant,
    steps: usize,
    limiters: Vec<Limiter<FakeRelativeClock>>,
    exchanges: Vec<Exchange>,
    in_flight: Vec<InFlight>,
    /// Gateways reach those on the same side.
    sides: [u8; GATEWAYS],
    /// Share of the reports of every second round that are lost.
    loss: f64,
    latency_max: Duration,
    rng: StdRng,
}

impl Simulation {
    /// Creates gateways that have each other's baseline.
    fn new(rate: usize, burst: usize, seed: u64) -> Self {
        let now = tokio::time::Instant::now().into_std();
        let mut simulation = Self {
            rate,
            burst,
            clock: FakeRelativeClock::default(),
            now,
            steps: 0,
            limiters: Vec::new(),
            exchanges: (0..GATEWAYS).map(|_| Exchange::new(1, now)).collect(),
            in_flight: Vec::new(),
            sides: [0; GATEWAYS],
            loss: 0.5,
            latency_max: Duration::from_millis(100),
            rng: StdRng::seed_from_u64(seed),
        };
        simulation.limiters = (0..GATEWAYS).map(|_| simulation.limiter()).collect();
        simulation.idle(2);
        simulation
    }

    fn limiter(&self) -> Limiter<FakeRelativeClock> {
        let number = |n: usize| NonZeroU32::new(n.try_into().unwrap()).unwrap();
        let quota = quota(number(self.rate), Some(number(self.burst)));
        Limiter::with_clock(Limit::Client, quota, 100_000, self.clock.clone())
    }

    fn collect(&mut self, at: usize) -> &mut Exchange {
        self.exchanges[at].collect(once(&self.limiters[at]), self.now);
        &mut self.exchanges[at]
    }

    fn step(&mut self) {
        self.clock.advance(STEP);
        self.now += STEP;
        self.steps += 1;
        for to in 0..GATEWAYS {
            if (self.steps + 13 * to).is_multiple_of(STEPS_PER_EXCHANGE) {
                self.fetch(to);
            }
        }
        let now = self.now;
        let arrived: Vec<_> = self.in_flight.extract_if(.., |flight| flight.arrives <= now).collect();
        for InFlight { from, to, report, requested, .. } in arrived {
            self.collect(to);
            let peer = NodeId::from_bytes([from.try_into().unwrap(); 16]);
            self.exchanges[to].receive(peer, &report, |_, _| Some(&self.limiters[to]), requested, now);
        }
    }

    fn fetch(&mut self, to: usize) {
        self.collect(to);
        for from in (0..GATEWAYS).filter(|from| *from != to) {
            let is_lost =
                (self.steps / STEPS_PER_EXCHANGE).is_multiple_of(2) && self.rng.random_bool(self.loss);
            if is_lost || self.sides[from] != self.sides[to] {
                continue;
            }
            let report = self.collect(from).report([0; 4]);
            for _copy in 0..self.rng.random_range(1..=2) {
                let arrives = self.now + self.latency_max.mul_f64(self.rng.random());
                self.in_flight.push(InFlight {
                    from,
                    to,
                    report: report.clone(),
                    requested: self.now,
                    arrives,
                });
            }
        }
    }

    fn idle(&mut self, seconds: usize) {
        (0..seconds * STEPS_PER_SECOND).for_each(|_| self.step());
    }

    /// Sends as much as these gateways admit, and returns the count for each second.
    fn flood(&mut self, gateways: &[usize], seconds: usize) -> Vec<usize> {
        let mut admitted = vec![0; seconds];
        for step in 0..seconds * STEPS_PER_SECOND {
            self.step();
            for at in gateways {
                while self.limiters[*at].charge(PRESS, 1).is_ok() {
                    admitted[step / STEPS_PER_SECOND] += 1;
                }
            }
        }
        admitted
    }

    /// Asserts the documented bound for `gateways` in every span of whole seconds, and that the rate is reached.
    fn assert_bound(&self, admitted: &[usize], gateways: usize) {
        let excess = gateways * (self.burst + self.rate);
        for seconds in 1..=admitted.len() {
            let most = admitted.windows(seconds).map(|span| span.iter().sum::<usize>()).max().unwrap();
            assert!(most <= self.rate * seconds + excess, "{most} in {seconds} s: {admitted:?}");
        }
        assert!(self.rate * admitted.len() <= admitted.iter().sum::<usize>() + excess, "{admitted:?}");
    }
}

#[test]
fn a_flood_at_three_gateways_gets_the_limit_once() {
    for (seed, (rate, burst)) in (0..).zip([(100, 100), (100, 1), (1, 20), (1000, 50), (10, 300)]) {
        let mut cluster = Simulation::new(rate, burst, seed);
        let admitted = cluster.flood(&[0, 1, 2], 120);
        cluster.assert_bound(&admitted, GATEWAYS);
    }
}

#[test]
fn a_flood_at_one_gateway_gets_the_whole_limit() {
    let admitted = Simulation::new(100, 100, 0).flood(&[1], 20);
    assert_eq!(admitted[1..], [100; 19]);
}

#[test]
fn in_a_partition_each_side_admits_the_limit_and_the_excess_is_forgiven_afterwards() {
    for seconds in [5, 60] {
        let mut cluster = Simulation::new(100, 100, 0);
        cluster.sides = [0, 0, 1];
        let admitted = cluster.flood(&[0, 1], seconds);
        cluster.assert_bound(&admitted, 2);
        let both: usize = cluster.flood(&[0, 1, 2], seconds).iter().sum();
        assert!(both <= 2 * 100 * seconds + 3 * 200, "{both}");
        cluster.sides = [0, 1, 2];
        let alone = cluster.flood(&[0, 1, 2], 20);
        assert_eq!(alone[10..], [300; 10], "as without the setting");

        cluster.sides = [0; GATEWAYS];
        cluster.idle(2);
        let healed = cluster.flood(&[0, 1, 2], 60);
        cluster.assert_bound(&healed, GATEWAYS);
    }
}

#[test]
fn a_client_within_its_limit_is_never_rejected_whatever_the_network_does() {
    for seed in lineside_testing::seeds(40) {
        let (rate, burst) = [(100, 100), (100, 2), (1, 20), (1000, 50), (10, 300)][seed as usize % 5];
        let mut cluster = Simulation::new(rate, burst, seed);
        // The reference: one limiter that sees every request. The client sends all that it admits.
        let exact = cluster.limiter();
        let (mut at, mut sends) = (0, true);
        for _ in 0..60 * STEPS_PER_SECOND {
            cluster.step();
            let rng = &mut cluster.rng;
            if rng.random_bool(0.002) {
                cluster.sides = [0; GATEWAYS].map(|_| rng.random_range(0..2));
                cluster.latency_max = Duration::from_millis(rng.random_range(0..3000));
            }
            if rng.random_bool([0.002, 0.02, 1.0][seed as usize % 3]) {
                at = rng.random_range(0..GATEWAYS);
            }
            sends ^= rng.random_bool(if sends { 0.002 } else { 0.01 });
            let count = rng.random_range(1..=3);
            while sends && exact.charge(PRESS, count).is_ok() {
                assert!(cluster.limiters[at].charge(PRESS, count).is_ok(), "seed {seed}");
            }
        }
    }
}

#[test]
fn a_gateway_that_restarts_is_counted_again() {
    let mut cluster = Simulation::new(100, 100, 0);
    cluster.flood(&[0, 1, 2], 10);
    cluster.exchanges[2] = Exchange::new(2, cluster.now);
    cluster.limiters[2] = cluster.limiter();
    cluster.idle(2);
    let admitted = cluster.flood(&[0, 1, 2], 60);
    cluster.assert_bound(&admitted, GATEWAYS);
}

#[test]
fn reports_hold_only_the_busiest_clients_and_none_that_is_idle() {
    let mut cluster = Simulation::new(100, 100, 0);
    let mut admitted = Vec::new();
    for second in 0..15 {
        for client in 0..2 * USAGE_COUNTERS_MAX as u128 {
            cluster.limiters[0].charge(ClientKey::Address(second << 32 | client), 1).unwrap();
        }
        assert_eq!(cluster.collect(0).report([0; 4]).counters.len(), USAGE_COUNTERS_MAX);
        admitted.extend(cluster.flood(&[0, 1, 2], 1));
    }
    cluster.assert_bound(&admitted, GATEWAYS);
    cluster.idle(11);
    assert_eq!(cluster.collect(0).report([0; 4]).counters, []);
}

#[test]
fn an_absurd_report_costs_a_bounded_wait() {
    let mut cluster = Simulation::new(1, 1, 0);
    let (peer, now) = (NodeId::from_bytes([9; 16]), cluster.now);
    for sequence in 0..5 {
        let id = u128::from(u64::from_be_bytes([1; 8])).to_be_bytes().into();
        let press = UsageCounter { limit: 0, kind: 3, id, since: sequence, total: u64::MAX };
        let too_wide = UsageCounter { id: [0xff; 16].into(), ..press };
        let counters =
            vec![press, UsageCounter { limit: 9, ..press }, UsageCounter { kind: 9, ..press }, too_wide];
        let report = UsageReport { epoch: 1, sequence, settings: [0; 4], counters };
        cluster.exchanges[0].receive(peer, &report, |_, _| Some(&cluster.limiters[0]), now, now);
    }
    let interval = Duration::from_secs(1);
    assert_eq!(cluster.limiters[0].charge(PRESS, 1).unwrap_err().wait, DEBT_MAX + interval);
}

#[test]
fn names_that_other_gateways_report_give_an_address_no_further_quotas() {
    let mut cluster = Simulation::new(1, 100, 0);
    let name = |name| ClientKey::Name { name, address: 7 };
    (100..116).for_each(|other| assert!(cluster.limiters[1].charge(name(other), 1).is_ok()));
    cluster.idle(1);
    let admitted = (0..20).chain(100..116).filter(|one| cluster.limiters[0].charge(name(*one), 90).is_ok());
    assert_eq!(admitted.count(), NAMES_PER_ADDRESS as usize + 1);
}
