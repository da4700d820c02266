//! The load: requests at a steady rate by every gateway and protocol, each with numbers of its own, whose answers are
//! checked.
//!
//! A caller knows both gateways. After a broken connection, or an answer that says that it may come again, it goes to
//! the other one while its time lasts, as the documentation tells callers to; the client library does so by itself.
//! Callers wait longer than the cluster may take, so that a request that was begun ends with an answer, a typed error, or
//! is lost: there is no fourth way.

mod jobs;
mod pipelines;
mod pure;
mod texts;
mod versions;
mod walker;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context as _;
use lineside_client::Client;
use lineside_util::backoff;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    changes,
    schedule::GATEWAYS,
    tally::{Promise, Tally, is_allowed},
};
use crate::{
    Http,
    ledger::{Ended, Ledger, Sums},
    question::{Input, ModelReply, Question, Sequence, Values, ask_http, ask_quic, ask_rpc},
};
use walker::Walker;

pub(super) use jobs::wait_for_replication;
pub use texts::Texts;
pub(super) use texts::{TEXT_MODEL, undisturbed};
pub(super) use versions::{PUSHED_MODEL, PUSHED_ONNX};

/// What each request may take, all repeats of its caller included.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// How much longer than the cluster a caller waits.
const GRACE: Duration = Duration::from_secs(3);
/// Rest before the same is asked again, doubled each time up to the largest.
const BACKOFF: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];

/// How often requests are sent that have become due.
const TICK: Duration = Duration::from_millis(5);
/// Most requests under way: below what a gateway takes, so that it is not the load that refuses itself.
const UNDER_WAY_MAX: usize = 512;
/// Most requests sent at one tick, after this process itself was held up.
const AT_ONCE_MAX: f64 = 64.0;
/// How much more there is in a burst.
const BURST_TIMES: f64 = 3.0;
/// How long after a burst the cluster may still say that it is full.
const BURST_WAKE: Duration = Duration::from_secs(2);
/// Callers with a sequence each.
const WALKERS: usize = 6;
/// Kept connections of callers, for each gateway.
const IDLE_MAX: usize = 64;

/// The model that some inputs end the process of.
pub(super) const DEADLY_MODEL: &str = "divide";

/// By which protocol a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    HttpBinary,
    HttpJson,
    Rpc,
    Quic,
}

impl Way {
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

/// What all callers share.
pub(super) struct Shared {
    ledger: Ledger,
    tally: Mutex<Tally>,
    /// The gateways' addresses for HTTP.
    gateways: Vec<SocketAddr>,
    /// Their connections that nobody uses now.
    idle: Mutex<Vec<(usize, Http)>>,
    client: Client,
    /// The nodes' names by their id.
    names: BTreeMap<String, String>,
    /// Requests in a second, in calm.
    rate: f64,
    bursting: AtomicBool,
    burst_ended: Mutex<Option<Instant>>,
    hanging_up: AtomicBool,
    answers: AtomicU64,
    /// Texts that are being written, and that more are wanted.
    texts_running: AtomicUsize,
    text_wanted: Notify,
    /// How often each gateway was killed.
    gateway_deaths: [AtomicU64; GATEWAYS.len()],
    enough: CancellationToken,
}

/// Who asks, and for what.
pub(super) struct Options {
    /// The gateways' addresses for HTTP.
    pub(super) gateways: Vec<SocketAddr>,
    pub(super) client: Client,
    /// Pushes and removes models.
    pub(super) admin: Client,
    /// The nodes' names by their id.
    pub(super) names: BTreeMap<String, String>,
    /// Requests in a second, in calm.
    pub(super) rate: u32,
    pub(super) seed: u64,
    pub(super) length: Duration,
    /// The text that the language model writes when nothing breaks.
    pub(super) text: String,
}

/// The load at work.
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
            enough: CancellationToken::new(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&shared).pace());
        for index in 0..WALKERS {
            tasks.spawn(Walker::new(Arc::clone(&shared), index, seed).walk());
        }
        tasks.spawn(pure::hang_up(Arc::clone(&shared)));
        tasks.spawn(jobs::hand_in(Arc::clone(&shared)));
        tasks.spawn(texts::ask(Arc::clone(&shared), text.into()));
        tasks.spawn(versions::change(Arc::clone(&shared), admin, changes::draw(seed, length)));
        Self { shared, tasks }
    }

    /// What the callers share.
    pub(super) const fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Ends it when every request that was begun has ended.
    pub(super) async fn finish(mut self) -> (Sums, Tally, Vec<String>) {
        self.shared.enough.cancel();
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
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Right answers so far.
    pub(super) fn answers(&self) -> u64 {
        self.answers.load(Relaxed)
    }

    /// Begins or ends a burst.
    pub(super) fn burst(&self, on: bool) {
        self.bursting.store(on, Relaxed);
        if !on {
            *self.burst_ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
    }

    /// Has callers hang up, or no longer.
    pub(super) fn hang_up(&self, on: bool) {
        self.hanging_up.store(on, Relaxed);
    }

    /// A member was killed. Where it is a gateway, the texts that it sent by HTTP ended with it.
    pub(super) fn killed(&self, member: &str) {
        let gateway = GATEWAYS.iter().position(|name| *name == member);
        gateway.into_iter().for_each(|gateway| _ = self.gateway_deaths[gateway].fetch_add(1, Relaxed));
    }

    /// Whether there is, or just was, more load than was planned for.
    fn is_overloaded(&self) -> bool {
        let ended = *self.burst_ended.lock().unwrap_or_else(PoisonError::into_inner);
        self.bursting.load(Relaxed) || ended.is_some_and(|ended| Instant::now() < ended + BURST_WAKE)
    }

    /// Asks for a division that has no quotient, in a sequence of its own: where its node dies of it, it is not tried
    /// on another.
    pub(super) async fn ask_deadly(&self) -> anyhow::Result<ModelReply> {
        let input = |name, value| Input { name, values: Values::Int64(vec![value]) };
        let question = Question {
            model: DEADLY_MODEL,
            inputs: vec![input("a", i64::MIN), input("b", -1)],
            output: "quotient",
            sequence: Some(Sequence { id: DEADLY_MODEL.to_owned(), start: true, end: true }),
        };
        self.ask(Way::HttpJson, 0, &question, DEADLINE, DEADLINE + GRACE).await
    }

    /// Sends requests when they are due, however long the earlier ones take.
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
                () = self.enough.cancelled() => break,
            }
            while requests.try_join_next().is_some() {}
            let now = Instant::now();
            let times = if self.bursting.load(Relaxed) { BURST_TIMES } else { 1.0 };
            due = (due + now.duration_since(last).as_secs_f64() * self.rate * times).min(AT_ONCE_MAX);
            last = now;
            while due >= 1.0 {
                due -= 1.0;
                if requests.len() < UNDER_WAY_MAX {
                    requests.spawn(pure::ask(Arc::clone(&self), number));
                    number += 1;
                } else {
                    self.tally().unsent += 1;
                }
            }
        }
        while requests.join_next().await.is_some() {}
    }

    /// Asks once, by one gateway. After `within` the caller no longer waits.
    async fn ask(
        &self,
        way: Way,
        gateway: usize,
        question: &Question,
        deadline: Duration,
        within: Duration,
    ) -> anyhow::Result<ModelReply> {
        let asked = async {
            if way == Way::Quic {
                return ask_quic(&self.client, question, deadline).await;
            }
            let mut caller = self.caller(gateway);
            let told = match way {
                Way::HttpBinary => ask_http(&mut caller, question, &question.binary(), deadline).await,
                Way::HttpJson => ask_http(&mut caller, question, &question.json(), deadline).await,
                Way::Rpc | Way::Quic => ask_rpc(&mut caller, question, deadline).await,
            };
            if told.is_ok() {
                self.keep(gateway, caller);
            }
            told
        };
        timeout(within, asked).await.context("no response in time").flatten()
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(usize, Http)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a connection for the next request.
    fn keep(&self, gateway: usize, caller: Http) {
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

/// One request from its beginning to its end.
struct Request<'a> {
    shared: &'a Shared,
    ticket: crate::ledger::Ticket,
    kind: &'static str,
    promise: Promise,
    begun: Instant,
    disturbed: bool,
    overloaded: bool,
    tries: u32,
}

impl<'a> Request<'a> {
    fn begin(shared: &'a Shared, kind: &'static str, promise: Promise) -> Self {
        let begun = Instant::now();
        let ticket = shared.ledger.begin(kind, begun);
        let disturbed = shared.tally().is_disturbed(begun);
        let overloaded = shared.is_overloaded();
        Self { shared, ticket, kind, promise, begun, disturbed, overloaded, tries: 0 }
    }

    /// What is left of its time.
    fn left(&self) -> Duration {
        DEADLINE.saturating_sub(self.begun.elapsed())
    }

    /// Rests before it is sent again; `false` when there is no time for that.
    async fn again(&mut self) -> bool {
        let rest = backoff::exponential(BACKOFF[0], self.tries, BACKOFF[1]);
        if self.left() <= rest {
            return false;
        }
        if self.tries == 0 {
            self.shared.tally().repeated += 1;
        }
        self.tries += 1;
        tokio::time::sleep(rest).await;
        true
    }

    fn end(self, ended: Ended) {
        let now = Instant::now();
        let mut tally = self.shared.tally();
        match &ended {
            Ended::Answered { node } => {
                self.shared.answers.fetch_add(1, Relaxed);
                tally.right(node, self.begun, self.disturbed, now);
            }
            Ended::Refused { code, .. } => {
                tally.not_right(self.begun);
                if !is_allowed(self.promise, code, self.overloaded || self.shared.is_overloaded()) {
                    let took = now.duration_since(self.begun).as_secs_f64();
                    tally.forbid(code, format!("{}: {code} after {took:.1} s", self.kind));
                }
            }
            Ended::Wrong { .. } | Ended::Twice { .. } | Ended::Lost { .. } => tally.not_right(self.begun),
        }
        drop(tally);
        self.ticket.end(ended, now);
    }
}
