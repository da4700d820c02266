//! A lone client that retries exactly after the reported wait, in virtual time: every limit, cost and order of charges,
//! at one gateway and at three that share their limits.

use std::time::Instant;

use governor::clock::FakeRelativeClock;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;

const SEEDS: u64 = 96;
const REQUESTS: usize = 60;
const MODELS: [&str; 2] = ["a", "bb"];

/// The order in which a protocol learns what a request costs.
#[derive(Clone, Copy, Debug)]
enum Protocol {
    HttpModelInPath,
    HttpModelInBody,
    GrpcOrQuic,
    GrpcStream,
    JsonRpc,
    WebSocket,
}

const PROTOCOLS: [Protocol; 6] = [
    Protocol::HttpModelInPath,
    Protocol::HttpModelInBody,
    Protocol::GrpcOrQuic,
    Protocol::GrpcStream,
    Protocol::JsonRpc,
    Protocol::WebSocket,
];

#[derive(Debug)]
struct Request {
    protocol: Protocol,
    bytes: u64,
    /// The model and the further items of each call. Only a batch has several.
    calls: Vec<(&'static str, u32)>,
}

impl Request {
    fn random(rng: &mut StdRng) -> Self {
        let protocol = PROTOCOLS[rng.random_range(0..PROTOCOLS.len())];
        let calls_max = if matches!(protocol, Protocol::JsonRpc | Protocol::WebSocket) { 5 } else { 1 };
        let items_max: u32 = if rng.random_bool(0.5) { 0 } else { 30 };
        let count: usize = rng.random_range(1..=calls_max);
        let calls = (0..count)
            .map(|_| (MODELS[rng.random_range(0..MODELS.len())], rng.random_range(0..=items_max)))
            .collect();
        Self { protocol, bytes: rng.random_range(1..4_000), calls }
    }

    /// The request's cost to the client limit, the byte limit and the first model's limit.
    fn costs(&self) -> [f64; 3] {
        let calls = self.calls.iter().map(|(_, items)| f64::from(*items + 1)).sum();
        let inferences = self.calls.iter().filter(|(model, _)| *model == MODELS[0]).count();
        [calls, self.bytes as f64, inferences as f64]
    }
}

struct Cluster {
    clock: FakeRelativeClock,
    now: Instant,
    exchanged_at: Instant,
    client: ClientKey,
    limits: Vec<Limits<FakeRelativeClock>>,
    exchanges: Vec<Exchange>,
}

impl Cluster {
    /// `quotas` are those of the client, its bytes and a model.
    fn new(gateways: usize, quotas: [Option<Quota>; 3], client: ClientKey) -> Self {
        let (clock, now) = (FakeRelativeClock::default(), tokio::time::Instant::now().into_std());
        let limiter = |limit, quota: Option<Quota>| {
            quota.map(|quota| Arc::new(Limiter::with_clock(limit, quota, CLIENTS_MAX, clock.clone())))
        };
        let limits = (0..gateways)
            .map(|_| Limits {
                client: limiter(Limit::Client, quotas[0]),
                bytes: limiter(Limit::ClientBytes, quotas[1]),
                model: limiter(Limit::Model, quotas[2]),
            })
            .collect();
        let exchanges = (0..gateways).map(|_| Exchange::new(1, now)).collect();
        let mut cluster = Self { clock, now, exchanged_at: now, client, limits, exchanges };
        cluster.exchange();
        // Every gateway starts with full buckets for the client and the models.
        let calls = MODELS.map(|model| (model, 0)).to_vec();
        let first = Request { protocol: Protocol::WebSocket, bytes: 1, calls };
        (0..gateways).for_each(|at| cluster.send(at, &first).unwrap());
        cluster.advance(Duration::from_secs(60));
        cluster
    }

    fn exchange(&mut self) {
        self.exchanged_at = self.now;
        if self.limits.len() == 1 {
            return;
        }
        let mut reports = Vec::new();
        for (limits, exchange) in self.limits.iter().zip(&mut self.exchanges) {
            exchange.collect(limits.all(), self.now);
            reports.push(exchange.report([0; 4]));
        }
        for (to, (limits, exchange)) in self.limits.iter().zip(&mut self.exchanges).enumerate() {
            for (from, report) in reports.iter().enumerate().filter(|(from, _)| *from != to) {
                let peer = NodeId::from_bytes([from.try_into().unwrap(); 16]);
                exchange.receive(peer, report, |limit, _| limits.get(limit), self.now, self.now);
            }
        }
    }

    /// Advances the clock. Only the first and the last exchange take place, since the others would report nothing.
    fn advance(&mut self, time: Duration) {
        let until_exchange = self.exchanged_at + EXCHANGE_INTERVAL - self.now;
        for step in [time.min(until_exchange), time.saturating_sub(until_exchange)] {
            self.clock.advance(step);
            self.now += step;
            if until_exchange <= time {
                self.exchange();
            }
        }
    }

    /// Charges a request as its protocol does. The error is the shortest wait that is reported to the client.
    fn send(&self, at: usize, request: &Request) -> Result<(), Duration> {
        let limits = &self.limits[at];
        let charge = |batch: Option<&Batch>, cost: Cost<'_>| {
            let key = |name: &str, _: &dyn Fn(ClientKey) -> bool| ClientKey::Model(name.len() as u64);
            let charged = limits.charge(self.client, None, batch, cost, key, &mut Allowances::default());
            charged.map_err(|limited| limited.retry_after)
        };
        let (bytes, (model, items)) = (request.bytes, request.calls[0]);
        let (body, work) = (Cost::of_bytes(bytes), Cost { calls: 0, items, bytes: 0, model: Some(model) });
        let (stages, paid) = match request.protocol {
            Protocol::HttpModelInPath => {
                (vec![Cost { model: work.model, ..Cost::ONE }, body, Cost { model: None, ..work }], None)
            }
            Protocol::HttpModelInBody => (vec![Cost::ONE, body, work], None),
            Protocol::GrpcOrQuic => (vec![Cost::ONE, Cost { bytes, ..work }], None),
            Protocol::GrpcStream => (vec![Cost { calls: 1, bytes, ..work }], None),
            Protocol::JsonRpc => (vec![Cost::ONE, body], Some(1_u64)),
            Protocol::WebSocket => (vec![body], Some(0)),
        };
        stages.into_iter().try_for_each(|cost| charge(None, cost))?;
        let Some(paid) = paid else { return Ok(()) };
        let batch = (request.calls.len() > 1).then(|| Batch::new(self.client, paid));
        let waits = (0_u64..).zip(&request.calls).filter_map(|(index, &(model, items))| {
            let call = if index < paid { Ok(()) } else { charge(batch.as_ref(), Cost::ONE) };
            call.and_then(|()| charge(batch.as_ref(), Cost { items, model: Some(model), ..work })).err()
        });
        match waits.min() {
            None => Ok(()),
            Some(wait) if batch.is_some() => Err(wait.max(limits.promise(self.client, None, None, 0, None))),
            Some(wait) => Err(wait),
        }
    }
}

#[test]
fn a_lone_client_that_waits_as_told_is_served_and_gets_no_more_than_the_rate() {
    let mut limited = 0;
    for seed in lineside_testing::seeds(SEEDS) {
        let mut rng = StdRng::seed_from_u64(seed);
        let gateways = if seed.is_multiple_of(2) { 1 } else { 3 };
        let rates = [[0.1, 0.5, 2.5, 10.0], [1024.0, 1024.0, 2000.0, 3000.0], [0.2, 0.5, 1.0, 3.0]]
            .map(|rates: [f64; 4]| rates[rng.random_range(0..4_usize)]);
        let bursts = [NonZeroU32::new(rng.random_range(2..=20)), None, None];
        // Each combination of the three limits in turn.
        let is_set = |limit: usize| ((seed / 2 % 7 + 1) >> limit) & 1 == 1;
        let quotas = [0, 1, 2]
            .map(|limit: usize| quota_of_setting(rates[limit], bursts[limit]).filter(|_| is_set(limit)));
        let clients =
            [ClientKey::Key([1; 8]), ClientKey::Address(7), ClientKey::Name { name: 1, address: 7 }];
        let mut cluster = Cluster::new(gateways, quotas, clients[rng.random_range(0..clients.len())]);

        let start = cluster.now;
        let (mut served, mut largest, mut rejections) = ([0.0_f64; 3], [0.0_f64; 3], 0);
        for _ in 0..REQUESTS {
            let (at, request) = (rng.random_range(0..gateways), Request::random(&mut rng));
            if let Err(wait) = cluster.send(at, &request) {
                rejections += 1;
                cluster.advance(wait);
                assert_eq!(cluster.send(at, &request), Ok(()), "seed {seed}: {request:?} after {wait:?}");
            }
            let elapsed = (cluster.now - start).as_secs_f64();
            for (limit, cost) in request.costs().into_iter().enumerate() {
                let Some(quota) = quotas[limit] else { continue };
                served[limit] += cost;
                largest[limit] = largest[limit].max(cost);
                let (rate, burst, n) = (rates[limit], f64::from(quota.burst_size().get()), gateways as f64);
                let excess = match gateways {
                    1 => burst + largest[limit],
                    _ => (n + 1.0) * (burst + rate) + 2.0 * n * largest[limit],
                };
                assert!(
                    served[limit] <= rate * elapsed + excess + 1.0,
                    "seed {seed}: {served:?} in {elapsed} s"
                );
            }
            if rng.random_bool(0.2) {
                cluster.advance(Duration::from_millis(rng.random_range(0..500)));
            }
        }
        limited += u64::from(0 < rejections);
    }
    assert!(SEEDS * 9 / 10 < limited, "only {limited} clients were ever limited");
}
