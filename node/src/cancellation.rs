//! Cancels expired and abandoned requests: removes them from the queue, or aborts their run.
//!
//! One thread per node sleeps until the earliest deadline of a queued or running request, or until the mesh reports
//! abandoned calls ([`NodeService::abandoned`](crate::NodeService)). It adds one comparison to the request path.
//!
//! ```text
//!   push, begin ─ wake_by(deadline), if before the next wake ─┐           ┌─ queues: remove and fail requests
//!   callers cancelled ─ wake() ───────────────────────────────┴─► thread ─┤
//!                                                                         └─ slots: abort the run
//! ```
//!
//! The canceller holds weak references to versions and their sessions, so it never extends their lifetime.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering, fence},
    },
    thread,
    time::Duration,
};

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use lineside_mesh::Cancelled;
use lineside_node_runtime::backend::{Stopper, guarded};
use lineside_wire::{Executed, Fault, FaultCode, ModelName, NodeId, RunReport};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tracing::error;

use crate::{
    batcher::WaitingRequest,
    queue::{ModelQueue, ShedFilter},
    request::QueuedRequest,
    scheduler::{Scheduler, SweepResult},
    sequence::Sequences,
    statistics::Counters,
    thread_guard::ThreadGuard,
};

/// Minimum interval between two polls. A peer that cancels calls one by one causes at most a thousand polls per second,
/// and no response is delayed by more than this.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The retry delay for a call that other runs have left no memory.
const MEMORY_RETRY_MS: u64 = 500;

/// The value of `next_wake` while the thread sleeps without a timer or is polling. Every deadline is earlier.
const NEVER: u64 = u64::MAX;

/// Tracks the current run of one session, so that it can be aborted.
pub(crate) struct Slot(Mutex<State>);

struct State {
    stopper: Arc<dyn Stopper>,
    /// The stoppers of the sessions that the run has borrowed.
    borrowed: Vec<Arc<dyn Stopper>>,
    /// The calls of the current run. Empty between runs, but keeps its allocation.
    running: Vec<RunningCall>,
    stopped: bool,
    /// When the current run began.
    begun: Option<Instant>,
    /// The time of all earlier runs.
    busy: Duration,
}

impl State {
    fn new(stopper: Arc<dyn Stopper>, busy: Duration) -> Self {
        Self { stopper, borrowed: Vec::new(), running: Vec::new(), stopped: false, begun: None, busy }
    }

    fn busy(&self) -> Duration {
        self.busy + self.begun.map_or(Duration::ZERO, |begun| begun.elapsed())
    }
}

/// A running call, alone or in a batch.
#[derive(Clone, Debug)]
pub(crate) struct RunningCall {
    pub(crate) cancelled: Cancelled,
    pub(crate) deadline: Instant,
}

impl Slot {
    pub(crate) fn new(stopper: Arc<dyn Stopper>) -> Self {
        Self(Mutex::new(State::new(stopper, Duration::ZERO)))
    }

    /// Resets the slot for a replacement session.
    pub(crate) fn renew(&self, stopper: Arc<dyn Stopper>) {
        let mut state = self.lock();
        *state = State::new(stopper, state.busy());
    }

    /// Returns how long runs have held the session, including the current run and aborted ones.
    pub(crate) fn busy(&self) -> Duration {
        self.lock().busy()
    }

    /// Registers the calls of a run, which may be aborted once all of them are cancelled or expired.
    pub(crate) fn begin(&self, running: impl IntoIterator<Item = RunningCall>) {
        let mut state = self.lock();
        state.running.extend(running);
        state.begun = Some(Instant::now());
    }

    /// Calls `run`, and meanwhile aborts a borrowed session together with the slot's own. Returns `None` if the run is
    /// already aborted.
    pub(crate) fn with_stopper<T>(&self, stopper: &Arc<dyn Stopper>, run: impl FnOnce() -> T) -> Option<T> {
        let mut state = self.lock();
        if state.stopped {
            return None;
        }
        state.borrowed.push(Arc::clone(stopper));
        drop(state);
        let result = run();
        let mut state = self.lock();
        state.borrowed.retain(|other| !Arc::ptr_eq(other, stopper));
        if state.stopped {
            stopper.reset();
        }
        Some(result)
    }

    /// Ends the run, makes the session reusable, and returns whether the run was aborted.
    pub(crate) fn end(&self) -> bool {
        let mut state = self.lock();
        state.running.clear();
        (state.busy, state.begun) = (state.busy(), None);
        let stopped = std::mem::take(&mut state.stopped);
        if stopped {
            state.stopper.reset();
        }
        stopped
    }

    /// Aborts the run if all its calls are cancelled or expired. Otherwise returns when to poll again: at the latest
    /// deadline of the uncancelled calls.
    fn poll(&self, now: Instant) -> Option<Instant> {
        // The lock is held while stopping: a run that ends meanwhile blocks on it, so no stop can follow its reset.
        let mut state = self.lock();
        if state.stopped || state.running.is_empty() {
            return None;
        }
        let live = state.running.iter().filter(|call| !call.cancelled.is_set());
        if let Some(last) = live.map(|call| call.deadline).max().filter(|last| now < *last) {
            return Some(last);
        }
        state.stopped = true;
        state.stopper.stop();
        state.borrowed.iter().for_each(|stopper| stopper.stop());
        None
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// A version that is registered with the canceller.
pub(crate) struct WatchedVersion {
    pub(crate) node: NodeId,
    pub(crate) name: ModelName,
    pub(crate) counters: Arc<Counters>,
    pub(crate) queue: Arc<ModelQueue>,
    pub(crate) scheduler: Weak<Scheduler>,
    pub(crate) slots: Vec<Weak<Slot>>,
    /// Polled so that idle sequences expire even if no further request arrives.
    pub(crate) sequences: Option<Weak<Sequences>>,
}

/// When the next poll is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    At(Instant),
    Never,
}

impl WatchedVersion {
    fn is_gone(&self) -> bool {
        self.scheduler.strong_count() == 0
    }

    /// Fails the cancelled and expired requests in the queue. Returns their number, and when to poll again.
    fn sweep(&self, now: Instant) -> (usize, Next) {
        let Some(scheduler) = self.scheduler.upgrade() else { return (0, Next::Never) };
        let SweepResult { removed, next, again } = scheduler.sweep(now);
        let count = removed.len();
        for waiting in removed {
            let fault = abandoned_fault(&self.name, &waiting, now);
            if fault.code != FaultCode::Cancelled {
                waiting.job.permit.record_delay(now);
            }
            let waited = now.saturating_duration_since(waiting.job.arrived);
            self.counters.dropped(&fault, waited);
            self.fail(waiting.job, &fault, waited);
        }
        match (again, next) {
            (true, _) => (count, Next::At(now + POLL_INTERVAL_MIN)),
            (false, Some(deadline)) => (count, Next::At(deadline)),
            (false, None) => (count, Next::Never),
        }
    }

    /// Sheds one queued request that matches `filter`, and returns whether there was one.
    fn shed(&self, filter: &ShedFilter, now: Instant) -> bool {
        let shed = self.scheduler.upgrade().and_then(|scheduler| scheduler.shed(filter));
        let Some(WaitingRequest { job, .. }) = shed else { return false };
        let waited = now.saturating_duration_since(job.arrived);
        let ms = waited.as_millis();
        let again = job.permit.retry_after().as_millis();
        let text = format!(
            "this node is full, and after {ms} ms in its queue the request was dropped for one of a higher \
             priority, or of a model or a caller with fewer queued; nothing was run"
        );
        let fault =
            Fault::new(FaultCode::Busy, text).retry_after_ms(u64::try_from(again).unwrap_or(u64::MAX).max(1));
        self.counters.shed(job.permit.level(), waited);
        self.fail(job, &fault, waited);
        true
    }

    fn fail(&self, mut job: QueuedRequest, fault: &Fault, waited: Duration) {
        let report = RunReport {
            node: self.node,
            load: job.permit.finish(),
            queue_us: u64::try_from(waited.as_micros()).unwrap_or(u64::MAX),
            model_load_us: 0,
            run_us: 0,
            attempts: 1,
            batch: 1,
        };
        job.reply.fail(fault, Some(&report));
    }

    /// Cancels abandoned requests and runs, expires idle sequences, and returns when to poll again.
    fn poll(&self, now: Instant) -> Next {
        let (_, next) = self.sweep(now);
        let runs = self.slots.iter().filter_map(Weak::upgrade).filter_map(|slot| slot.poll(now)).min();
        let sequences = self.sequences.as_ref().and_then(Weak::upgrade);
        next.or(runs).or(sequences.and_then(|sequences| sequences.expire(now)))
    }
}

impl Next {
    fn or(self, other: Option<Instant>) -> Self {
        match (self, other) {
            (Self::At(one), Some(other)) => Self::At(one.min(other)),
            (Self::Never, Some(other)) => Self::At(other),
            (next, None) => next,
        }
    }
}

/// Returns the fault for a queued request that is cancelled or expired, or `None` if it should run.
pub(crate) fn fault_if_abandoned(
    name: &ModelName,
    waiting: &WaitingRequest<QueuedRequest>,
    now: Instant,
) -> Option<Fault> {
    let wanted = now.into_std() < waiting.meta.deadline && !waiting.job.reply.cancelled().is_set();
    (!wanted).then(|| abandoned_fault(name, waiting, now))
}

/// Returns whether a call failed only because it was cancelled or timed out.
pub(crate) const fn is_abandoned(fault: &Fault) -> bool {
    matches!(
        fault.code,
        FaultCode::Cancelled | FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning
    )
}

/// Returns the fault of a call that other runs have left no memory. An aborted run has no effect, so it may be repeated.
pub(crate) fn lack_of_memory(name: &ModelName) -> Fault {
    Fault::new(
        FaultCode::Busy,
        format!("{name} cannot run now: {}", lineside_node_runtime::backend::RunError::Contended),
    )
    .retry_after_ms(MEMORY_RETRY_MS)
}

fn abandoned_fault(name: &ModelName, waiting: &WaitingRequest<QueuedRequest>, now: Instant) -> Fault {
    let job = &waiting.job;
    if job.reply.cancelled().is_set() {
        let fault = Fault::new(FaultCode::Cancelled, "the caller cancelled the call before it ran");
        return Fault { executed: Executed::No, ..fault };
    }
    let waited = now.saturating_duration_since(job.arrived).as_millis();
    if now < job.deadline && job.memory.is_made() {
        return lack_of_memory(name);
    }
    if now < job.deadline {
        // The caller has time left, which another node may use better.
        let text =
            format!("the request waited {waited} ms, which is the queue timeout of {name}; nothing was run");
        return Fault::new(FaultCode::Busy, text)
            .retry_after_ms(u64::try_from(waited).unwrap_or(u64::MAX).max(1));
    }
    let text = format!("the request timed out after {waited} ms in the queue; nothing was run");
    Fault::new(FaultCode::DeadlineExceeded, text)
}

/// The handle of the cancellation thread, which exits when the handle is dropped.
pub(crate) struct Canceller {
    wake_sender: Sender<()>,
    shared: Arc<Shared>,
}

/// The state that the thread shares with its handle.
struct Shared {
    began: Instant,
    /// When the thread wakes next, in nanoseconds after `began`.
    next_wake: AtomicU64,
    versions: ArcSwap<Vec<Arc<WatchedVersion>>>,
}

impl Canceller {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(crate) fn start(alive: ThreadGuard) -> io::Result<Arc<Self>> {
        let (canceller, wakeups) = Self::pair();
        let shared = Arc::clone(&canceller.shared);
        thread::Builder::new().name("lineside-watch".to_owned()).spawn(move || {
            shared.run(&wakeups);
            drop(alive);
        })?;
        Ok(Arc::new(canceller))
    }

    fn pair() -> (Self, Receiver<()>) {
        // Wake-ups coalesce: one pending poll covers all senders.
        let (wake_sender, wakeups) = bounded(1);
        let next_wake = AtomicU64::new(NEVER);
        let versions = ArcSwap::default();
        (
            Self { wake_sender, shared: Arc::new(Shared { began: Instant::now(), next_wake, versions }) },
            wakeups,
        )
    }

    /// Monitors a version's queued and running requests until the version is dropped.
    pub(crate) fn add(&self, version: WatchedVersion) {
        let version = Arc::new(version);
        self.shared.versions.rcu(|versions| {
            let alive = versions.iter().filter(|version| !version.is_gone());
            alive.chain([&version]).map(Arc::clone).collect::<Vec<_>>()
        });
    }

    /// Ensures a poll no later than `deadline`. The request must already be in a scheduler or a slot.
    pub(crate) fn wake_by(&self, deadline: Instant) {
        // Pairs with the fence in `Shared::poll`: either this load sees that the thread is about to poll, or the poll
        // sees the request.
        fence(Ordering::SeqCst);
        if self.shared.since_began(deadline) < self.shared.next_wake.load(Ordering::Relaxed) {
            self.wake();
        }
    }

    /// Triggers an immediate poll, after callers have cancelled.
    pub(crate) fn wake(&self) {
        // If the channel is full, a wake-up is pending. If it is closed, nothing is left to poll.
        let _ = self.wake_sender.try_send(());
    }

    /// Fails the cancelled and expired queued calls on the current thread, and returns their number.
    pub(crate) fn sweep(&self, now: Instant) -> usize {
        self.shared.versions.load().iter().map(|version| version.sweep(now).0).sum()
    }
}

impl Canceller {
    /// Sheds a queued call on the current thread, in favour of a new one.
    ///
    /// Returns `false` if no call matches.
    pub(crate) fn shed(&self, filter: &ShedFilter, now: Instant) -> bool {
        let versions = self.shared.versions.load();
        let mut ranked: Vec<_> =
            versions.iter().filter_map(|version| Some((filter.rank(&version.queue)?, version))).collect();
        ranked.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
        ranked.into_iter().any(|(_, version)| version.shed(filter, now))
    }
}

impl Shared {
    fn run(&self, wakeups: &Receiver<()>) {
        let mut next = Next::Never;
        loop {
            let woken = match next {
                Next::At(at) => wakeups.recv_deadline(at.into_std()),
                Next::Never => wakeups.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            if woken == Err(RecvTimeoutError::Disconnected) {
                return;
            }
            next = guarded(|| self.poll(Instant::now())).unwrap_or_else(|panic| {
                error!(%panic, "the sweep of abandoned calls panicked");
                Next::Never
            });
            thread::sleep(POLL_INTERVAL_MIN);
        }
    }

    /// Polls every version, and returns when to poll again.
    fn poll(&self, now: Instant) -> Next {
        self.next_wake.store(NEVER, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        let versions = self.versions.load();
        let next = versions.iter().fold(Next::Never, |next, version| match version.poll(now) {
            Next::At(at) => next.or(Some(at)),
            Next::Never => next,
        });
        let wake = match next {
            Next::At(at) => self.since_began(at),
            Next::Never => NEVER,
        };
        // A concurrent `wake_by` saw `NEVER` and sent a wake-up, so the thread polls again at once.
        self.next_wake.store(wake, Ordering::Relaxed);
        if versions.iter().any(|version| version.is_gone()) {
            self.versions.rcu(|versions| {
                versions.iter().filter(|version| !version.is_gone()).map(Arc::clone).collect::<Vec<_>>()
            });
        }
        next
    }

    fn since_began(&self, time: Instant) -> u64 {
        u64::try_from(time.saturating_duration_since(self.began).as_nanos()).unwrap_or(NEVER)
    }
}

#[cfg(test)]
mod tests;
