//! Gateways with crashes, lost and repeated messages, partitions and changing days, from a seed.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use lineside_wire::{NodeId, Period};

use super::{
    BorrowResult, Host, Member, Usage,
    exchange::{Call, Exchange},
    ledger::{DAY, Day, Ledger, LedgerId, Now, Record, Revision, Snapshot},
    limits::{Holders, Terms},
};
use crate::config::BudgetConfig;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const LIMIT: Usage = Usage { requests: 300, bytes: 0, tokens: 4000, compute_us: 0 };
const ONE: Usage = Usage { requests: 1, bytes: 7, tokens: 0, compute_us: 0 };

/// What happens beside crashes and a bad network.
#[derive(Clone, Copy, PartialEq)]
enum Hazard {
    None,
    Settings,
    Clocks,
    Damage,
}

#[derive(Default)]
struct Machine {
    process: Option<Process>,
    disk: Option<Record>,
    is_damaged: bool,
    lost: Option<Day>,
    clock_ahead: Duration,
    side: u64,
}

struct Process {
    id: u64,
    exchange: Exchange,
    writing: Option<Snapshot>,
    /// Reservations and responses that wait for the disk.
    requests: Vec<(Revision, Day, Usage)>,
    responses: Vec<(Revision, Message)>,
}

#[derive(Clone)]
struct Message {
    caller: usize,
    process: u64,
    call: Call,
    result: Option<BorrowResult>,
}

struct Cluster {
    seed: u64,
    random: u64,
    start: Instant,
    elapsed: Duration,
    config: BudgetConfig,
    /// For a quota, the number of gateways that are known, which are all holders.
    known: Option<usize>,
    machines: [Machine; 4],
    network: Vec<Message>,
    sent: BTreeMap<Day, Usage>,
}

fn node(index: usize) -> NodeId {
    NodeId::from_bytes([index as u8; 16])
}

impl Cluster {
    fn new(seed: u64, is_quota: bool) -> Self {
        let holders = &NAMES[..seed as usize % 4];
        let config = BudgetConfig {
            requests_per_day: Some(LIMIT.requests),
            bytes_per_day: None,
            tokens_per_day: Some(LIMIT.tokens),
            budget_holders: holders.iter().map(|name| (*name).to_owned()).collect(),
        };
        let mut cluster = Self {
            seed,
            random: seed,
            start: tokio::time::Instant::now().into_std(),
            elapsed: Duration::ZERO,
            config,
            known: is_quota.then_some(NAMES.len()),
            machines: Default::default(),
            network: Vec::new(),
            sent: BTreeMap::new(),
        };
        cluster.heal();
        cluster
    }

    fn terms(&self) -> Terms {
        let terms = Terms::from(&self.config);
        let all = self.known.map(|known| Holders::All((0..known).map(|at| node(at).to_string()).collect()));
        Terms { holders: all.unwrap_or(terms.holders), ..terms }
    }

    /// SplitMix64.
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    fn now(&self, at: usize) -> Now {
        let wall = SystemTime::UNIX_EPOCH + DAY * 20_000 + self.elapsed + self.machines[at].clock_ahead;
        Now::new(Period::Day, wall, self.start + self.elapsed)
    }

    fn process(&mut self, at: usize) -> Option<&mut Process> {
        let now = self.now(at);
        let process = self.machines[at].process.as_mut()?;
        process.exchange.advance(now);
        Some(process)
    }

    fn start(&mut self, at: usize) {
        let (now, id, terms) = (self.now(at), self.below(u64::MAX), self.terms());
        let machine = &mut self.machines[at];
        if std::mem::take(&mut machine.is_damaged) {
            (machine.disk, machine.lost) = (None, Some(now.day));
        }
        let record = machine.disk.clone().unwrap_or_else(|| Record::new(LedgerId(id), now));
        let host = Host { node: node(at), name: NAMES[at].to_owned(), is_founder: at == 0 };
        let mut ledger = Ledger::new(record, Some(host), machine.lost, now);
        ledger.configure(terms);
        let mut exchange = Exchange::new(ledger);
        let member =
            |at: usize| Member { node: node(at), name: NAMES[at].into(), is_gateway: true, is_present: true };
        exchange.set_members((0..NAMES.len()).map(member).collect::<Arc<[_]>>(), true);
        machine.process = Some(Process { id, exchange, writing: None, requests: vec![], responses: vec![] });
    }

    fn crash(&mut self, at: usize) {
        let writing = self.machines[at].process.take().and_then(|process| process.writing);
        if let Some(snapshot) = writing.filter(|_| self.below(2) == 0) {
            self.machines[at].disk = Some(snapshot.record);
        }
    }

    fn request(&mut self, at: usize, amount: Usage) -> bool {
        let Some(process) = self.process(at) else { return false };
        match process.exchange.reserve(amount) {
            Some((day, Some(revision))) => process.requests.push((revision, day, amount)),
            Some((day, None)) => self.send(at, day, amount),
            None => return false,
        }
        true
    }

    fn send(&mut self, at: usize, day: Day, reserved: Usage) {
        let used = Usage { tokens: self.below(reserved.tokens + 1), ..reserved };
        self.process(at).unwrap().exchange.ledger.settle(day, reserved, used);
        let sent = self.sent.entry(day).or_default();
        *sent = *sent + used.limited(&Terms::from(&self.config).limits);
        assert!(sent.fits(LIMIT), "seed {}: {sent:?} on {day:?}", self.seed);
    }

    /// Begins a write or ends one, and releases what waited for it.
    fn write(&mut self, at: usize) {
        let Some(process) = self.process(at) else { return };
        let ledger = &mut process.exchange.ledger;
        let written = process.writing.take().inspect(|snapshot| ledger.mark_saved(snapshot));
        if ledger.needs_save() {
            process.writing = ledger.snapshot();
        }
        let requests: Vec<_> = process.requests.extract_if(.., |one| ledger.is_saved(one.0)).collect();
        let responses: Vec<_> = process.responses.extract_if(.., |one| ledger.is_saved(one.0)).collect();
        if let Some(snapshot) = written {
            self.machines[at].disk = Some(snapshot.record);
        }
        self.network.extend(responses.into_iter().map(|(_, message)| message));
        requests.into_iter().for_each(|(_, day, amount)| self.send(at, day, amount));
    }

    fn poll(&mut self, caller: usize) {
        let now = self.now(caller).instant;
        let Some(Process { id, exchange, .. }) = self.process(caller) else { return };
        let (process, calls) = (*id, exchange.poll(now));
        self.network.extend(calls.into_iter().map(|call| Message { caller, process, call, result: None }));
    }

    fn deliver(&mut self, message: Message, is_lost: bool) {
        let lender = usize::from(message.call.to.as_bytes()[0]);
        let is_lost = is_lost || self.machines[lender].side != self.machines[message.caller].side;
        let now = self.now(lender).instant;
        if let Some(process) = self.process(lender).filter(|_| !is_lost && message.result.is_none()) {
            let (result, revision) = process.exchange.lend(&message.call.params, now);
            process.responses.push((revision, Message { result: Some(result), ..message }));
        } else if let Some(caller) = self.process(message.caller).filter(|one| one.id == message.process) {
            caller.exchange.finish(&message.call, message.result.filter(|_| !is_lost));
        }
    }

    fn step(&mut self, hazard: Hazard) {
        let at = self.below(4) as usize;
        let pause = Duration::from_millis(self.below(40));
        self.elapsed += pause;
        match self.below(1000) {
            0..250 => {
                let tokens = self.below(60);
                self.request(at, Usage { tokens, ..ONE });
            }
            250..500 => self.write(at),
            500..650 => self.poll(at),
            650..950 if !self.network.is_empty() => {
                let index = self.below(self.network.len() as u64) as usize;
                let is_repeated = self.below(10) == 0;
                let message =
                    if is_repeated { self.network[index].clone() } else { self.network.swap_remove(index) };
                let is_lost = self.below(10) == 0;
                self.deliver(message, is_lost);
            }
            950..955 => self.stop(at),
            955..980 if self.machines[at].process.is_none() => self.start(at),
            980..985 => self.machines[at].side = self.below(3) / 2,
            985..989 => self.disturb(at, hazard),
            989..1000 => self.reload(at),
            _ => {}
        }
    }

    /// A crash. The calls that the machine was serving time out.
    fn stop(&mut self, at: usize) {
        let served = self.machines[at].process.as_mut().map(|one| std::mem::take(&mut one.responses));
        self.crash(at);
        served.into_iter().flatten().for_each(|(_, message)| self.deliver(message, true));
    }

    fn disturb(&mut self, at: usize, hazard: Hazard) {
        match hazard {
            Hazard::None => {}
            Hazard::Settings => {
                let (holders, lower) = (self.below(16), self.below(2) * self.below(LIMIT.requests));
                let chosen = NAMES.iter().enumerate().filter(|(index, _)| holders >> index & 1 == 1);
                self.config.budget_holders = chosen.map(|(_, name)| (*name).to_owned()).collect();
                // No list returns: a holder that was off meanwhile and is cut off now could not know of the change.
                self.config.budget_holders.push(format!("gone-{}", self.random));
                self.config.requests_per_day = Some(LIMIT.requests - lower);
            }
            Hazard::Clocks => self.machines[at].clock_ahead = DAY * [0, 0, 1, 400][self.below(4) as usize],
            Hazard::Damage => {
                self.stop(at);
                self.machines[at].is_damaged = true;
            }
        }
    }

    fn reload(&mut self, at: usize) {
        let config = self.terms();
        if let Some(process) = self.process(at) {
            process.exchange.ledger.configure(config);
        }
    }

    fn heal(&mut self) {
        for at in 0..4 {
            self.machines[at].side = 0;
            if self.machines[at].process.is_none() {
                self.start(at);
            }
        }
        self.settle_down();
    }

    /// A few seconds without faults.
    fn settle_down(&mut self) {
        for _ in 0..4 {
            self.elapsed += Duration::from_secs(1);
            for at in 0..4 {
                self.poll(at);
                std::mem::take(&mut self.network)
                    .into_iter()
                    .for_each(|message| self.deliver(message, false));
                (0..8).for_each(|at| self.write(at % 4));
            }
        }
    }

    /// Sends requests through one gateway until the cluster has nothing left, and returns the day's total.
    fn drain(&mut self, at: usize) -> u64 {
        loop {
            while self.request(at, ONE) {}
            let now = self.now(at).instant;
            self.process(at).unwrap().exchange.add_demand(ONE, now);
            self.settle_down();
            self.process(at).unwrap().exchange.remove_demand(ONE);
            if !self.request(at, ONE) {
                return self.sent.get(&self.now(at).day).map_or(0, |sent| sent.requests);
            }
        }
    }

    fn next_day(&mut self) {
        (0..4).for_each(|at| self.reload(at));
        self.elapsed += self.now(0).until_midnight;
    }
}

#[test]
fn no_day_exceeds_the_limit_and_a_calm_day_reaches_it() {
    let of_upstreams = [Hazard::None, Hazard::Settings, Hazard::Clocks, Hazard::Damage].map(|it| (it, false));
    for (hazard, is_quota) in of_upstreams.into_iter().chain([(Hazard::None, true), (Hazard::Clocks, true)]) {
        for seed in lineside_testing::seeds(24) {
            let mut cluster = Cluster::new(seed, is_quota);
            for _ in 0..3 {
                (0..3000).for_each(|_| cluster.step(hazard));
                cluster.next_day();
            }
            if hazard == Hazard::Settings {
                cluster.config.requests_per_day = Some(LIMIT.requests);
                cluster.config.budget_holders = vec!["b".to_owned(), "d".to_owned()];
            }
            cluster.machines.iter_mut().for_each(|machine| machine.clock_ahead = Duration::ZERO);
            cluster.heal();
            for _ in 0..2 {
                cluster.next_day();
                cluster.settle_down();
            }
            assert_eq!(cluster.drain(seed as usize / 4 % 4), LIMIT.requests, "seed {seed}");
        }
    }
}

#[test]
fn a_day_of_crashes_and_lost_messages_loses_little() {
    for seed in 0..40 {
        let mut cluster = Cluster::new(seed, seed % 5 == 0);
        (0..800).for_each(|_| cluster.step(Hazard::None));
        cluster.heal();
        let sent = cluster.drain(3);
        assert!(sent >= LIMIT.requests * 9 / 10, "seed {seed}: {sent}");
    }
}

#[test]
fn gateways_that_join_or_return_within_a_period_neither_add_to_a_quota_nor_strand_it() {
    for seed in 0..30 {
        let mut cluster = Cluster::new(seed, true);
        (1..4).for_each(|at| cluster.stop(at));
        cluster.known = Some(1 + seed as usize % 3);
        cluster.next_day();
        cluster.settle_down();
        assert_eq!(cluster.drain(0), LIMIT.requests / (1 + seed % 3));

        cluster.known = Some(4);
        cluster.reload(0);
        cluster.heal();
        (0..800).for_each(|_| cluster.step(Hazard::None));
        cluster.heal();
        let sent = cluster.drain(3);
        assert!(sent >= LIMIT.requests * 9 / 10, "seed {seed}: {sent}");
        cluster.next_day();
        cluster.settle_down();
        assert_eq!(cluster.drain(2), LIMIT.requests, "seed {seed}");
    }
}

#[test]
fn a_month_begins_on_its_first_day_and_ends_with_its_last() {
    let at = |text: &str| {
        SystemTime::UNIX_EPOCH + Duration::from_millis(lineside_wire::time::parse(text).unwrap())
    };
    let instant = tokio::time::Instant::now().into_std();
    for (now, first, end) in [
        ("2028-02-29T23:59:59Z", "2028-02-01T00:00:00Z", "2028-03-01T00:00:00Z"),
        ("2027-02-01T00:00:00Z", "2027-02-01T00:00:00Z", "2027-03-01T00:00:00Z"),
        ("2027-12-15T06:00:00Z", "2027-12-01T00:00:00Z", "2028-01-01T00:00:00Z"),
    ] {
        let month = Now::new(Period::Month, at(now), instant);
        assert_eq!(
            (month.day, at(now) + month.until_midnight),
            (Now::new(Period::Day, at(first), instant).day, at(end))
        );
    }
}
