//! A load generator: closed-loop callers, a tally of their results, and a ledger of every call.

mod caller;
mod sequences;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use lineside_client::Client;
use lineside_lab::ledger::{Ended, Ledger, Sums};
use lineside_wire::NodeId;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{Addends, SumResponse, eventually};
use caller::{Caller, Failure};
use parking_lot::{Mutex, MutexGuard};

/// The pause between two calls of one caller. With a shorter one, the callers of concurrent tests saturate the cores
/// and starve the models' threads, which have a lower priority.
const PAUSE: Duration = Duration::from_millis(10);

/// The results of the calls so far.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Calls that were started.
    pub sent: u64,
    /// Correct responses.
    pub answered: u64,
    /// Descriptions of the errors and incorrect responses.
    pub failures: Vec<String>,
    /// Correct responses by node.
    pub by_node: BTreeMap<NodeId, u64>,
    /// Correct responses that took more than one attempt.
    pub retried: u64,
    /// The highest latency of a correct response.
    pub slowest: Duration,
}

impl Tally {
    /// Asserts that every call got a correct response.
    ///
    /// # Panics
    /// A call failed, got an incorrect response, or is still in flight.
    pub fn assert_nothing_lost(&self) {
        let lost = self.sent - self.answered;
        let Self { sent, failures, slowest, retried, .. } = self;
        assert!(
            lost == 0 && failures.is_empty(),
            "{lost} of {sent} lost, {retried} retried, the slowest answer took {slowest:?}: {failures:?}"
        );
    }

    /// Returns a node's fraction of the correct responses.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "a story has few calls")]
    pub fn share(&self, node: NodeId) -> f64 {
        self.by(node) as f64 / self.answered.max(1) as f64
    }

    /// Returns the number of correct responses from a node.
    #[must_use]
    pub fn by(&self, node: NodeId) -> u64 {
        self.by_node.get(&node).copied().unwrap_or(0)
    }

    /// Returns the results since an earlier tally. `slowest` still covers all calls.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let by_node = self.by_node.iter().map(|(node, count)| (*node, count - before.by(*node)));
        Self {
            sent: self.sent - before.sent,
            answered: self.answered - before.answered,
            failures: self.failures[before.failures.len()..].to_vec(),
            by_node: by_node.collect(),
            retried: self.retried - before.retried,
            slowest: self.slowest,
        }
    }

    fn record(&mut self, outcome: Result<SumResponse, Failure>, latency: Duration) {
        match outcome {
            Ok(SumResponse { is_correct: true, node, attempts }) => {
                self.answered += 1;
                *self.by_node.entry(node).or_default() += 1;
                self.retried += u64::from(attempts > 1);
                self.slowest = self.slowest.max(latency);
            }
            Ok(wrong) => self.failures.push(format!("a wrong sum: {wrong:?}")),
            Err(failure) => self.failures.push(failure.text),
        }
    }
}

/// Running callers, as tasks on the test's runtime.
pub struct Load {
    callers: JoinSet<()>,
    tally: Arc<Mutex<Tally>>,
    ledger: Ledger,
    stop: Arc<AtomicBool>,
}

fn locked(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock()
}

/// The load profile of one caller.
#[derive(Clone, Copy)]
struct LoadProfile {
    /// The approximate duration of a call of `slow-add`. With `None`, the caller uses `add`.
    duration: Option<Duration>,
    /// The pause between two calls.
    pause: Duration,
}

const DEFAULT_PROFILE: LoadProfile = LoadProfile { duration: None, pause: PAUSE };

impl Load {
    /// Starts callers of `add`: `http` callers with one connection each, and `quic` callers that share one client.
    #[must_use]
    pub fn of_adds(gateway: SocketAddr, http: usize, client: &Client, quic: usize) -> Self {
        let mut load = Self::new();
        (0..http).for_each(|_| load.add(Caller::http(gateway, None), DEFAULT_PROFILE));
        (0..quic).for_each(|_| load.add(Caller::Quic(client.clone()), DEFAULT_PROFILE));
        load
    }

    /// Starts HTTP callers of `slow-add`. Each call takes about this long.
    #[must_use]
    pub fn of_slow_adds(gateway: SocketAddr, callers: usize, about: Duration) -> Self {
        Self::of_slow_adds_at(&[gateway], callers, about)
    }

    /// Like [`Self::of_slow_adds`], with `callers` callers at each of several gateways.
    #[must_use]
    pub fn of_slow_adds_at(gateways: &[SocketAddr], callers: usize, about: Duration) -> Self {
        let mut load = Self::new();
        for gateway in gateways {
            let caller = || Caller::http(*gateway, None);
            (0..callers)
                .for_each(|_| load.add(caller(), LoadProfile { duration: Some(about), ..DEFAULT_PROFILE }));
        }
        load
    }

    /// Starts HTTP callers of `add` whose pauses give a total of about `rate` requests per second. Each request has the
    /// `deadline`, if one is given.
    #[must_use]
    pub fn per_second(rate: u32, gateway: SocketAddr, callers: u32, deadline: Option<Duration>) -> Self {
        let mut load = Self::new();
        let pause = Duration::from_secs(1) * callers / rate;
        (0..callers).for_each(|_| {
            load.add(Caller::http(gateway, deadline), LoadProfile { pause, ..DEFAULT_PROFILE });
        });
        load
    }

    /// Adds HTTP callers of `accumulate`. Each runs one sequence after another, and checks the result of every step.
    /// Their calls are recorded in the ledger but not in the tally, because a sequence fails when its node dies.
    #[must_use]
    pub fn and_sequences(mut self, gateway: SocketAddr, callers: u32) -> Self {
        for caller_index in 1..=callers {
            let ledger = self.ledger.clone();
            let stop = Arc::clone(&self.stop);
            self.callers.spawn(sequences::run(gateway, caller_index, ledger, stop));
        }
        self
    }

    fn new() -> Self {
        Self { callers: JoinSet::new(), tally: Arc::default(), ledger: Ledger::new(), stop: Arc::default() }
    }

    fn add(&mut self, mut caller: Caller, LoadProfile { duration, pause }: LoadProfile) {
        let tally = Arc::clone(&self.tally);
        let ledger = self.ledger.clone();
        let stop = Arc::clone(&self.stop);
        // The sums differ, so that a response to another call is detected. They are integers, so that they are exact.
        let caller_index = f32::from(u16::try_from(self.callers.len()).unwrap_or(u16::MAX));
        self.callers.spawn(async move {
            let mut number = 0_u16;
            while !stop.load(Ordering::Relaxed) {
                let addends = Addends::new(f32::from(number), 100_000.0 * caller_index);
                let addends = duration.map_or(addends, |about| addends.slowly(about));
                number = number.wrapping_add(1);
                locked(&tally).sent += 1;
                let ticket = ledger.begin("add", Instant::now());
                let outcome = caller.call(addends).await;
                let latency = ticket.end(ledger_outcome(&outcome), Instant::now());
                locked(&tally).record(outcome, latency);
                sleep(pause).await;
            }
        });
    }

    /// Returns the results of the calls so far.
    #[must_use]
    pub fn tally(&self) -> Tally {
        locked(&self.tally).clone()
    }

    /// Returns the ledger of all calls, including those of sequences.
    #[must_use]
    pub const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Waits until the tally satisfies `wanted`.
    pub async fn until(&self, what: &str, wanted: impl Fn(&Tally) -> bool) {
        eventually(what, async || {
            let tally = self.tally();
            if wanted(&tally) { Ok(()) } else { Err(format!("{tally:?}")) }
        })
        .await;
    }

    /// Waits until the ledger's totals satisfy `wanted`.
    pub async fn until_sums(&self, what: &str, wanted: impl Fn(&Sums) -> bool) {
        eventually(what, async || {
            let sums = self.ledger.sums(Instant::now());
            if wanted(&sums) { Ok(()) } else { Err(format!("{sums}\n{:?}", self.ledger.complaints())) }
        })
        .await;
    }

    /// Waits for `more` further correct responses.
    pub async fn answers(&self, more: u64) {
        let wanted = self.tally().answered + more;
        self.until(&format!("{more} more answers"), |tally| wanted <= tally.answered).await;
    }

    /// Waits for `more` further correct responses from one node.
    pub async fn answers_of(&self, node: NodeId, more: u64) {
        let wanted = self.tally().by(node) + more;
        self.until(&format!("{more} more answers of {node}"), |tally| wanted <= tally.by(node)).await;
    }

    /// Stops the callers, waits for the calls in flight, and returns the tally. Failed calls are allowed.
    ///
    /// # Panics
    /// A call never ended, a response was incorrect, or a step of a sequence ran twice.
    pub async fn end(mut self) -> Tally {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(joined) = self.callers.join_next().await {
            joined.expect("callers do not panic");
        }
        assert_eq!(self.ledger.open(), 0, "calls have not ended");
        let sums = self.ledger.sums(Instant::now());
        let violations = sums.wrong + sums.duplicates;
        assert!(violations == 0, "{sums}\n{:?}", self.ledger.complaints());
        self.tally()
    }
}

fn ledger_outcome(outcome: &Result<SumResponse, Failure>) -> Ended {
    match outcome {
        Ok(SumResponse { is_correct: true, node, .. }) => Ended::Answered { node: node.to_string() },
        Ok(wrong) => Ended::Wrong { what: format!("{wrong:?}") },
        Err(failure) => failure.outcome.clone(),
    }
}
