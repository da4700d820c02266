//! Dispatches the queued requests of one version to its sessions.
//!
//! The network thread sends a request into a bounded channel and wakes one idle session, without blocking. A session
//! fills the [`Batcher`] from the channel and takes its batch, so requests are ordered when a session is free rather
//! than on arrival. It wakes another session only if work remains: a lone call wakes one thread.
//!
//! ```text
//!   push ──> channel ──┐ wakes one                  ┌──> runs, and wakes the next if more waits
//!                      ├──────> idle session ─ take ┤
//!   advance_sequence ──┘                            └──> sleeps: until it is woken, or a delay ends
//! ```
//!
//! A request that waits for memory is *parked*: idle sessions poll it, and it runs before any other once it is ready. A
//! queued request is always in the channel, in the batcher or parked, so a sweep for abandoned requests finds it.

mod idle;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use crossbeam_channel::{Receiver, Sender, TryRecvError, TrySendError, bounded};
use lineside_wire::CallPriority;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::idle::IdleSessions;
use crate::{
    batcher::{BatchDecision, BatchRules, Batcher, RequestMeta, WaitingRequest},
    queue::ShedFilter,
    request::QueuedRequest,
    sequence::SequenceId,
};

/// How often an idle session polls the parked requests. Runs that exhaust the memory take far longer.
const PARKED_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A request that has given up its session, and the test of whether it is ready.
type Parked<J> = (WaitingRequest<J>, fn(&J) -> bool);

/// The waiting requests of one version.
pub(crate) struct Scheduler<J = QueuedRequest> {
    inbox: Receiver<WaitingRequest<J>>,
    /// Never held while blocking.
    batcher: Mutex<Batcher<J>>,
    parked: Mutex<Vec<Parked<J>>>,
    idle: Arc<IdleSessions>,
}

/// The sending half of a [`Scheduler`], which closes when this is dropped.
pub(crate) struct RequestSender<J = QueuedRequest> {
    sender: Sender<WaitingRequest<J>>,
    /// Dropped after `sender`, so that the woken session finds the channel closed.
    idle: WakeOnDrop,
}

struct WakeOnDrop(Arc<IdleSessions>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake_one();
    }
}

impl<J> RequestSender<J> {
    /// Queues a request without blocking. Fails if the channel is full, or no session is left.
    pub(crate) fn try_send(&self, waiting: WaitingRequest<J>) -> Result<(), TrySendError<WaitingRequest<J>>> {
        self.sender.try_send(waiting).inspect(|()| self.idle.0.wake_one())
    }
}

/// The result of sweeping the queue.
pub(crate) struct SweepResult<J = QueuedRequest> {
    /// The cancelled and expired requests, which still need a response.
    pub(crate) removed: Vec<WaitingRequest<J>>,
    /// The earliest deadline of the remaining requests.
    pub(crate) next: Option<Instant>,
    /// Whether a session held the lock, so that the sweep must be retried shortly.
    pub(crate) again: bool,
}

/// The next action of an idle session.
enum Next<J> {
    /// Run `batch`. With `more`, another session must wake too: to run, to time a batch delay, or to exit.
    Run { batch: Vec<WaitingRequest<J>>, more: bool },
    /// Sleep until woken, with an optional timeout.
    Wait(Option<Duration>),
    /// Exit: the scheduler is closed and empty.
    End,
}

impl<J> Scheduler<J> {
    /// Creates a scheduler for up to `capacity` requests, and its sender. Dropping the sender closes it.
    pub(crate) fn new(rules: BatchRules, capacity: usize) -> (RequestSender<J>, Self) {
        let (sender, inbox) = bounded(capacity);
        let idle = Arc::<IdleSessions>::default();
        let sender = RequestSender { sender, idle: WakeOnDrop(Arc::clone(&idle)) };
        (sender, Self { inbox, batcher: Mutex::new(Batcher::new(rules)), parked: Mutex::default(), idle })
    }

    /// Blocks until a batch is due. Returns `None` when the scheduler is closed and empty.
    pub(crate) fn next(&self) -> Option<Vec<WaitingRequest<J>>> {
        loop {
            let (ready, has_parked) = self.take_parked();
            match ready.map_or_else(|| self.poll(), |ready| Next::Run { batch: vec![ready], more: true }) {
                Next::Run { batch, more } => {
                    if more || has_parked {
                        self.idle.wake_one();
                    }
                    return Some(batch);
                }
                Next::Wait(Some(timeout)) if timeout < PARKED_POLL_INTERVAL => self.idle.sleep(Some(timeout)),
                Next::Wait(_) | Next::End if has_parked => self.idle.sleep(Some(PARKED_POLL_INTERVAL)),
                Next::Wait(timeout) => self.idle.sleep(timeout),
                Next::End => {
                    self.idle.wake_one();
                    return None;
                }
            }
        }
    }

    /// Parks a request until it `is_ready`. Only a session's thread may call this, before its next [`Self::next`].
    pub(crate) fn park(&self, waiting: WaitingRequest<J>, is_ready: fn(&J) -> bool) {
        self.parked.lock().push((waiting, is_ready));
    }

    /// Takes the first parked request that is ready, and returns whether others remain.
    fn take_parked(&self) -> (Option<WaitingRequest<J>>, bool) {
        let mut parked = self.parked.lock();
        let ready = parked.iter().position(|(waiting, is_ready)| is_ready(&waiting.job));
        (ready.map(|at| parked.remove(at).0), !parked.is_empty())
    }

    /// Queues a request directly in the batcher. The channel's capacity is reserved for calls within the node's limit.
    pub(crate) fn push(&self, waiting: WaitingRequest<J>) {
        self.filled().push(waiting);
        self.idle.wake_one();
    }

    /// Unblocks the next request of `sequence`, after the previous one has finished.
    pub(crate) fn advance_sequence(&self, sequence: &SequenceId) {
        self.batcher.lock().advance_sequence(sequence);
        self.idle.wake_one();
    }

    /// Limits batches to `rows`, and returns whether that lowers the limit.
    pub(crate) fn limit_batch_size(&self, rows: u64) -> bool {
        let mut batcher = self.batcher.lock();
        let before = batcher.rules().max_size;
        batcher.limit_batch_size(rows);
        batcher.rules().max_size < before
    }

    fn remove_where(&self, mut predicate: impl FnMut(&J, &RequestMeta) -> bool) -> SweepResult<J> {
        let Some(mut batcher) = self.try_fill() else {
            return SweepResult { removed: Vec::new(), next: None, again: true };
        };
        let (mut removed, mut parked) = (batcher.remove(&mut predicate), self.parked.lock());
        for (waiting, _) in parked.extract_if(.., |(waiting, _)| predicate(&waiting.job, &waiting.meta)) {
            waiting.meta.sequence.iter().for_each(|sequence| batcher.advance_sequence(sequence));
            removed.push(waiting);
        }
        let next =
            parked.iter().map(|(waiting, _)| waiting.meta.deadline).chain(batcher.next_deadline()).min();
        SweepResult { removed, next: next.map(Instant::from_std), again: false }
    }

    /// Counts the requests that would run before a new one with this priority and deadline.
    pub(crate) fn count_ahead(&self, priority: CallPriority, deadline: Instant) -> usize {
        self.filled().count_ahead(priority, deadline.into_std())
    }

    /// Locks the batcher and drains the channel into it. The lock is held for microseconds.
    fn filled(&self) -> MutexGuard<'_, Batcher<J>> {
        let mut batcher = self.batcher.lock();
        self.fill(&mut batcher);
        batcher
    }

    /// Like [`Self::filled`], but returns `None` if another thread holds the lock.
    fn try_fill(&self) -> Option<MutexGuard<'_, Batcher<J>>> {
        let mut batcher = self.batcher.try_lock()?;
        self.fill(&mut batcher);
        Some(batcher)
    }

    fn poll(&self) -> Next<J> {
        let mut batcher = self.batcher.lock();
        if let Ok(first) = self.inbox.try_recv() {
            let second = self.inbox.try_recv();
            // An idle model's only call goes straight through.
            if matches!(second, Err(TryRecvError::Empty)) && batcher.can_bypass(&first.meta) {
                return Next::Run { batch: vec![first], more: false };
            }
            batcher.push(first);
            if let Ok(second) = second {
                batcher.push(second);
            }
        }
        let open = self.fill(&mut batcher);
        if batcher.is_empty() {
            return if open { Next::Wait(None) } else { Next::End };
        }
        let now = Instant::now().into_std();
        match batcher.take(now) {
            BatchDecision::Run(batch) => Next::Run { batch, more: !open || !batcher.is_empty() },
            BatchDecision::WaitUntil(until) => Next::Wait(Some(until.saturating_duration_since(now))),
            BatchDecision::Idle => Next::Wait(None),
        }
    }

    /// Drains the channel into `batcher`, and returns whether the channel is still open.
    fn fill(&self, batcher: &mut Batcher<J>) -> bool {
        loop {
            match self.inbox.try_recv() {
                Ok(waiting) => batcher.push(waiting),
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => {
                    batcher.disable_delay();
                    return false;
                }
            }
        }
    }
}

impl Scheduler {
    /// Removes the cancelled and expired requests.
    pub(crate) fn sweep(&self, now: Instant) -> SweepResult {
        let now = now.into_std();
        self.remove_where(|job, meta| job.reply.cancelled().is_set() || meta.deadline <= now)
    }

    /// Removes the request that is shed first among those that `filter` matches.
    pub(crate) fn shed(&self, filter: &ShedFilter) -> Option<WaitingRequest<QueuedRequest>> {
        // Giving up on a held lock would reject a neighbour's call whenever the flood's sessions take their next one.
        self.filled().shed_by(|job, _| job.permit.shed_rank(filter))
    }
}
