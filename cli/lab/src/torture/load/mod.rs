//! The load: requests at a steady rate through every gateway and protocol. Each has unique inputs, and its response is
//! checked.
//!
//! A caller knows both gateways. After a broken connection or a retryable error, it retries at the other one until its
//! deadline, as the documentation advises; the client library does so by itself. Callers wait longer than the cluster
//! may take, so every request ends in one of three ways: with a response, with a typed error, or lost.

mod jobs;
mod pipelines;
mod sequences;
mod stateless;
mod texts;
mod versions;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context as _;
use lineside_client::Client;
use lineside_wire::backoff;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    changes,
    schedule::GATEWAYS,
    tally::{Guarantee, Tally, is_allowed},
};
use crate::{
    Http,
    inference::{Inference, Input, ModelReply, Sequence, Values, infer_http, infer_quic, infer_rpc},
    ledger::{Ended, Ledger, Sums},
};
use parking_lot::{Mutex, MutexGuard};
use sequences::SequenceCaller;

pub(super) use jobs::wait_for_replication;
pub use texts::Texts;
pub(super) use texts::{TEXT_MODEL, reference_text};
pub(super) use versions::{PUSHED_MODEL, PUSHED_ONNX};

/// The deadline of each request, including its caller's retries.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// How long a caller keeps waiting after the deadline.
const GRACE: Duration = Duration::from_secs(3);
/// The first and the longest retry backoff. It doubles with each retry.
const BACKOFF: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];

/// How often due requests are sent.
const TICK: Duration = Duration::from_millis(5);
/// The maximum number of requests in flight: below a gateway's limit, so that the load alone causes no rejections.
const IN_FLIGHT_MAX: usize = 512;
/// The maximum number of requests that are sent in one tick, after this process itself has stalled.
const CATCH_UP_MAX: f64 = 64.0;
/// The factor by which a burst multiplies the rate.
const BURST_FACTOR: f64 = 3.0;
/// How long after a burst the cluster may still reject requests as busy.
const BURST_COOLDOWN: Duration = Duration::from_secs(2);
/// The number of callers that each run a sequence.
const SEQUENCE_CALLERS: usize = 6;
/// The maximum number of idle keep-alive connections for each gateway.
const IDLE_MAX: usize = 64;

/// The model whose process crashes on certain inputs.
pub(super) const CRASHING_MODEL: &str = "divide";

/// The protocol of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    HttpBinary,
    HttpJson,
    Rpc,
    Quic,
}

impl Protocol {
    const ALL: [Self; 4] = [Self::HttpBinary, Self::HttpJson, Self::Rpc, Self::Quic];

    const fn as_str(self) -> &'static str {
        match self {
            Self::HttpBinary => "HTTP binary",
            Self::HttpJson => "HTTP JSON",
            Self::Rpc => "JSON-RPC",
            Self::Quic => "QUIC",
        }
    }
}

/// The state that all callers share.
pub(super) struct Shared {
    ledger: Ledger,
    tally: Mutex<Tally>,
    /// The gateways' HTTP addresses.
    gateways: Vec<SocketAddr>,
    /// The idle connections, each with its gateway's index.
    idle: Mutex<Vec<(usize, Http)>>,
    client: Client,
    /// The nodes' names by their id.
    names: BTreeMap<String, String>,
    /// Requests per second, outside bursts.
    rate: f64,
    bursting: AtomicBool,
    burst_ended: Mutex<Option<Instant>>,
    hanging_up: AtomicBool,
    answers: AtomicU64,
    /// The number of generations in flight. `text_wanted` asks their callers to start more.
    texts_running: AtomicUsize,
    text_wanted: Notify,
    /// How often each gateway was killed.
    gateway_deaths: [AtomicU64; GATEWAYS.len()],
    stopping: CancellationToken,
}

/// The clients and parameters of the load.
pub(super) struct Options {
    /// The gateways' HTTP addresses.
    pub(super) gateways: Vec<SocketAddr>,
    pub(super) client: Client,
    /// Pushes and removes models.
    pub(super) admin: Client,
    /// The nodes' names by their id.
    pub(super) names: BTreeMap<String, String>,
    /// Requests per second, outside bursts.
    pub(super) rate: u32,
    pub(super) seed: u64,
    pub(super) length: Duration,
    /// The reference text, which the language model generates without faults.
    pub(super) text: String,
}

/// The running load.
pub(super) struct Load {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

impl Load {
    pub(super) fn start(options: Options) -> Self {
        let Options { gateways, client, admin, names, rate, seed, length, text } = options;
        let shared = Arc::new(Shared {
            ledger: Ledger::new(),
            tally: Mutex::default(),
            gateways,
            idle: Mutex::default(),
            client,
            names,
            rate: f64::from(rate),
            bursting: AtomicBool::new(false),
            burst_ended: Mutex::new(None),
            hanging_up: AtomicBool::new(false),
            answers: AtomicU64::new(0),
            texts_running: AtomicUsize::new(0),
            text_wanted: Notify::new(),
            gateway_deaths: Default::default(),
            stopping: CancellationToken::new(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&shared).pace());
        for index in 0..SEQUENCE_CALLERS {
            tasks.spawn(SequenceCaller::new(Arc::clone(&shared), index, seed).run());
        }
        tasks.spawn(stateless::hang_up(Arc::clone(&shared)));
        tasks.spawn(jobs::run(Arc::clone(&shared)));
        tasks.spawn(texts::run(Arc::clone(&shared), text.into()));
        tasks.spawn(versions::run(Arc::clone(&shared), admin, changes::draw(seed, length)));
        Self { shared, tasks }
    }

    /// Returns the callers' shared state.
    pub(super) const fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Stops the load, waits for the requests in flight, and returns the results.
    pub(super) async fn finish(mut self) -> (Sums, Tally, Vec<String>) {
        self.shared.stopping.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("a caller does not panic");
        }
        let sums = self.shared.ledger.sums(Instant::now());
        let tally = std::mem::take(&mut *self.shared.tally());
        (sums, tally, self.shared.ledger.complaints())
    }
}

impl Shared {
    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock()
    }

    pub(super) const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Counts the correct responses so far.
    pub(super) fn answers(&self) -> u64 {
        self.answers.load(Relaxed)
    }

    /// Begins or ends a burst.
    pub(super) fn burst(&self, on: bool) {
        self.bursting.store(on, Relaxed);
        if !on {
            *self.burst_ended.lock() = Some(Instant::now());
        }
    }

    /// Starts or stops the callers that disconnect in mid-request.
    pub(super) fn hang_up(&self, on: bool) {
        self.hanging_up.store(on, Relaxed);
    }

    /// Records that a member was killed. A gateway's death ends the generations that it was streaming over HTTP.
    pub(super) fn record_kill(&self, member: &str) {
        let gateway = GATEWAYS.iter().position(|name| *name == member);
        gateway.into_iter().for_each(|gateway| _ = self.gateway_deaths[gateway].fetch_add(1, Relaxed));
    }

    /// Whether a burst is active, or has just ended.
    fn is_overloaded(&self) -> bool {
        let ended = *self.burst_ended.lock();
        self.bursting.load(Relaxed) || ended.is_some_and(|ended| Instant::now() < ended + BURST_COOLDOWN)
    }

    /// Requests a division that overflows. It is a separate sequence, so that it is not retried on another node if its
    /// node crashes.
    pub(super) async fn send_crash_input(&self) -> anyhow::Result<ModelReply> {
        let input = |name, value| Input { name, values: Values::Int64(vec![value]) };
        let inference = Inference {
            model: CRASHING_MODEL,
            inputs: vec![input("a", i64::MIN), input("b", -1)],
            output: "quotient",
            sequence: Some(Sequence { id: CRASHING_MODEL.to_owned(), start: true, end: true }),
        };
        self.send(Protocol::HttpJson, 0, &inference, DEADLINE, DEADLINE + GRACE).await
    }

    /// Sends requests on schedule, however long the earlier ones take.
    async fn pace(self: Arc<Self>) {
        let mut requests = JoinSet::new();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last = Instant::now();
        let mut due = 0.0;
        let mut number = 0_u64;
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.stopping.cancelled() => break,
            }
            while requests.try_join_next().is_some() {}
            let now = Instant::now();
            let factor = if self.bursting.load(Relaxed) { BURST_FACTOR } else { 1.0 };
            due = (due + now.duration_since(last).as_secs_f64() * self.rate * factor).min(CATCH_UP_MAX);
            last = now;
            while due >= 1.0 {
                due -= 1.0;
                if requests.len() < IN_FLIGHT_MAX {
                    requests.spawn(stateless::run_request(Arc::clone(&self), number));
                    number += 1;
                } else {
                    self.tally().unsent += 1;
                }
            }
        }
        while requests.join_next().await.is_some() {}
    }

    /// Makes one attempt through one gateway, and gives up after `within`.
    async fn send(
        &self,
        protocol: Protocol,
        gateway: usize,
        inference: &Inference,
        deadline: Duration,
        within: Duration,
    ) -> anyhow::Result<ModelReply> {
        let attempt = async {
            if protocol == Protocol::Quic {
                return infer_quic(&self.client, inference, deadline).await;
            }
            let mut caller = self.caller(gateway);
            let reply = match protocol {
                Protocol::HttpBinary => {
                    infer_http(&mut caller, inference, &inference.binary(), deadline).await
                }
                Protocol::HttpJson => infer_http(&mut caller, inference, &inference.json(), deadline).await,
                Protocol::Rpc | Protocol::Quic => infer_rpc(&mut caller, inference, deadline).await,
            };
            if reply.is_ok() {
                self.release(gateway, caller);
            }
            reply
        };
        timeout(within, attempt).await.context("no response in time").flatten()
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(usize, Http)>> {
        self.idle.lock()
    }

    /// Returns a connection to the idle pool.
    fn release(&self, gateway: usize, caller: Http) {
        let mut idle = self.idle();
        if idle.len() < IDLE_MAX * self.gateways.len() {
            idle.push((gateway, caller));
        }
    }

    fn caller(&self, gateway: usize) -> Http {
        let mut idle = self.idle();
        match idle.iter().rposition(|(of, _)| *of == gateway) {
            Some(index) => idle.swap_remove(index).1,
            None => Http::new(self.gateways[gateway]),
        }
    }

    fn name(&self, node: &str) -> String {
        self.names.get(node).map_or(node, String::as_str).to_owned()
    }
}

/// One request, across all its attempts.
struct Request<'a> {
    shared: &'a Shared,
    ticket: crate::ledger::Ticket,
    kind: &'static str,
    guarantee: Guarantee,
    begun: Instant,
    disturbed: bool,
    overloaded: bool,
    retries: u32,
}

impl<'a> Request<'a> {
    fn begin(shared: &'a Shared, kind: &'static str, guarantee: Guarantee) -> Self {
        let begun = Instant::now();
        let ticket = shared.ledger.begin(kind, begun);
        let disturbed = shared.tally().is_disturbed(begun);
        let overloaded = shared.is_overloaded();
        Self { shared, ticket, kind, guarantee, begun, disturbed, overloaded, retries: 0 }
    }

    /// Returns the time until the deadline.
    fn time_left(&self) -> Duration {
        DEADLINE.saturating_sub(self.begun.elapsed())
    }

    /// Sleeps before a retry. Returns `false` if no time is left for one.
    async fn back_off(&mut self) -> bool {
        let delay = backoff::exponential(BACKOFF[0], self.retries, BACKOFF[1]);
        if self.time_left() <= delay {
            return false;
        }
        if self.retries == 0 {
            self.shared.tally().repeated += 1;
        }
        self.retries += 1;
        tokio::time::sleep(delay).await;
        true
    }

    fn end(self, ended: Ended) {
        let now = Instant::now();
        let mut tally = self.shared.tally();
        match &ended {
            Ended::Answered { node } => {
                self.shared.answers.fetch_add(1, Relaxed);
                tally.record_correct(node, self.begun, self.disturbed, now);
            }
            Ended::Refused { code, .. } => {
                tally.record_failure(self.begun);
                if !is_allowed(self.guarantee, code, self.overloaded || self.shared.is_overloaded()) {
                    let took = now.duration_since(self.begun).as_secs_f64();
                    tally.forbid(code, format!("{}: {code} after {took:.1} s", self.kind));
                }
            }
            Ended::Wrong { .. } | Ended::Twice { .. } | Ended::Lost { .. } => {
                tally.record_failure(self.begun);
            }
        }
        drop(tally);
        self.ticket.end(ended, now);
    }
}
