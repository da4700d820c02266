//! Per-model admission state: session and queue counters, the adaptive limit, and the estimate of the queue delay.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    time::Duration,
};

use lineside_wire::{CallPriority, Priority};
use parking_lot::Mutex;

use super::{
    AdmissionRequest, Rejection,
    callers::Callers,
    limit::{AdaptiveLimit, DelaySample, Pressure},
};
use crate::batcher::BatchRules;

/// Gives the newest run a weight of 1/8 in the EWMAs, so that a slow first run fades within a few tens of calls.
const EWMA_SHIFT: u32 = 3;

/// Fixed-point scale of the batch capacity. Rounding 1.5 calls per run to 1 would overestimate the wait by half.
pub(super) const BATCH_SCALE: u64 = 256;

/// Counts the queued calls and busy sessions of one model version.
#[derive(Debug)]
pub(crate) struct ModelQueue {
    sessions: usize,
    /// Maximum number of queued calls.
    max: usize,
    /// Adjusts [`Self::limit`].
    adaptive: Mutex<AdaptiveLimit>,
    /// Current limit on queued calls while every slot is busy.
    limit: AtomicUsize,
    /// Peak of the queued calls since the last update of the limit.
    queued_peak: AtomicUsize,
    /// Whether the limit has rejected a call since its last update.
    has_rejected: AtomicBool,
    pub(super) callers: Callers,
    rules: BatchRules,
    /// Queued calls by priority level, highest priority first.
    pub(super) queued: Box<[AtomicUsize]>,
    /// The number of queued calls that are inspections.
    pub(super) line_queued: AtomicUsize,
    /// Calls that hold or have reserved a session. The excess over `sessions` is the number of overtaken reservations.
    pub(super) sessions_held: AtomicUsize,
    /// Calls that have reserved a session but not started. New calls can still join their batch.
    pub(super) reserved: AtomicUsize,
    /// EWMA of the run time in microseconds; 0 before the first run.
    pub(super) run_us: AtomicU64,
    /// EWMA of the number of calls that fit one batch, times [`BATCH_SCALE`].
    pub(super) batch_capacity: AtomicU64,
}

impl ModelQueue {
    /// Creates a queue of up to `max` calls.
    pub(crate) fn new(sessions: usize, max: usize, rules: BatchRules) -> Self {
        let levels = Priority::ALL.len() * usize::from(rules.levels_each());
        Self {
            sessions,
            max,
            adaptive: Mutex::new(AdaptiveLimit::new(max)),
            limit: AtomicUsize::new(max),
            queued_peak: AtomicUsize::new(0),
            has_rejected: AtomicBool::new(false),
            callers: Callers::new(),
            queued: (0..levels).map(|_| AtomicUsize::new(0)).collect(),
            line_queued: AtomicUsize::new(0),
            sessions_held: AtomicUsize::new(0),
            reserved: AtomicUsize::new(0),
            run_us: AtomicU64::new(0),
            // Assume one row per call, until batches that leave a backlog correct the estimate.
            batch_capacity: AtomicU64::new(rules.full_size().clamp(1, u64::MAX / BATCH_SCALE) * BATCH_SCALE),
            rules,
        }
    }

    /// Adds a run to the EWMA of the run time. A run measured while loading the model may seed it.
    pub(crate) fn record_run(&self, elapsed: Duration) {
        let elapsed = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        // A concurrent update may be lost, which the average tolerates.
        let mean = match self.run_us.load(Ordering::Relaxed) {
            0 => elapsed,
            mean => mean - (mean >> EWMA_SHIFT) + (elapsed >> EWMA_SHIFT),
        };
        self.run_us.store(mean.max(1), Ordering::Relaxed);
    }

    /// Returns the average run time; zero before the first run.
    pub(super) fn run_time(&self) -> Duration {
        Duration::from_micros(self.run_us.load(Ordering::Relaxed))
    }

    /// Adds a batch of `calls` calls to the EWMA of the batch capacity.
    pub(super) fn record_batch(&self, calls: u64, has_backlog: bool) {
        let calls = calls.saturating_mul(BATCH_SCALE);
        let mean = self.batch_capacity.load(Ordering::Relaxed);
        // A batch that emptied the queue is only a lower bound of the capacity.
        if mean < calls || has_backlog {
            let next = mean - (mean >> EWMA_SHIFT) + (calls >> EWMA_SHIFT);
            self.batch_capacity.store(next.max(BATCH_SCALE), Ordering::Relaxed);
        }
    }

    /// Returns whether the queue may have `length` calls with `excess` beyond the adaptive limit, and notes the demand.
    pub(super) fn try_grow_to(&self, length: usize, excess: usize) -> bool {
        let has_room = length <= self.limit.load(Ordering::Relaxed).saturating_add(excess).min(self.max);
        if has_room {
            self.queued_peak.fetch_max(length, Ordering::Relaxed);
        } else {
            self.has_rejected.store(true, Ordering::Relaxed);
        }
        has_room
    }

    /// Feeds a queue delay to the adaptive limit, and returns the limit if that has updated it.
    pub(super) fn record_delay(&self, sample: DelaySample) -> Option<usize> {
        // Another worker may be recording. The mean tolerates a lost sample.
        let mut limit = self.adaptive.try_lock()?;
        limit.record(sample).then(|| {
            let pressure = Pressure {
                queued_peak: self.queued_peak.swap(self.queued_total(), Ordering::Relaxed),
                rejected: self.has_rejected.swap(false, Ordering::Relaxed),
            };
            limit.update(pressure, sample.admitted_at + sample.delay);
            self.limit.store(limit.get(), Ordering::Relaxed);
            limit.get()
        })
    }

    /// Returns the expected wait of a call that finds no idle session.
    ///
    /// # Errors
    /// It would miss its deadline or its queue timeout.
    pub(crate) fn check_in_time(&self, request: AdmissionRequest) -> Result<Duration, Rejection> {
        let wait = match request.ahead {
            Some(ahead) => self.wait_behind(ahead),
            None => self.expected_wait(self.level(request.priority)),
        };
        let times_out = request.queue_timeout.is_some_and(|timeout| timeout < wait);
        if times_out || request.remaining < wait.saturating_add(self.run_time()) {
            return Err(Rejection::TooLate { wait });
        }
        Ok(wait)
    }

    /// Estimates the queue delay of a new call at `level` while every session is busy.
    ///
    /// A call with an earlier deadline than the queued ones may start sooner. A call that finds an idle session is
    /// admitted without this estimate, because only new runs can correct an average that one slow run has inflated.
    pub(super) fn expected_wait(&self, level: usize) -> Duration {
        self.wait_behind(self.queued[..=level].iter().map(|count| count.load(Ordering::Acquire)).sum())
    }

    fn wait_behind(&self, ahead: usize) -> Duration {
        let batch_capacity = self.batch_capacity.load(Ordering::Relaxed);
        let reserved = self.reserved.load(Ordering::Acquire);
        // The call fits into a batch that is still forming.
        if reserved > 0 && ((reserved + ahead) as u64).saturating_mul(BATCH_SCALE) < batch_capacity {
            return Duration::ZERO;
        }
        // In one round, every session runs one batch. The running batches count as one more round.
        let calls_per_round = batch_capacity.saturating_mul(self.sessions as u64) / BATCH_SCALE;
        let rounds = ahead as u64 / calls_per_round.max(1) + 1;
        self.run_time().saturating_mul(u32::try_from(rounds).unwrap_or(u32::MAX))
    }

    /// Returns whether no call is queued or running.
    pub(crate) fn is_idle(&self) -> bool {
        self.queued_total() == 0 && self.sessions_held.load(Ordering::Acquire) == 0
    }

    /// Returns whether a new call would get a session immediately.
    pub(crate) fn has_idle_session(&self) -> bool {
        self.queued_total() == 0 && self.sessions_held.load(Ordering::Acquire) < self.sessions
    }

    /// Returns whether an inspection waits for a session.
    pub(crate) fn has_line_queued(&self) -> bool {
        self.line_queued.load(Ordering::Acquire) > 0
    }

    pub(super) fn queued_total(&self) -> usize {
        self.queued.iter().map(|count| count.load(Ordering::Acquire)).sum()
    }

    /// Maps a call's priorities to its level, 0 the highest.
    pub(super) fn level(&self, priority: CallPriority) -> usize {
        self.rules.level(priority).into()
    }

    /// Splits a level into the client's priority and the model's own level.
    pub(super) fn split(&self, level: usize) -> (Priority, usize) {
        (self.rules.client_priority(level as u8), level % usize::from(self.rules.levels_each()))
    }

    /// Counts the queued calls of clients with this priority.
    pub(super) fn queued_of(&self, priority: Priority) -> usize {
        let levels = self.queued.chunks(self.rules.levels_each().into()).nth(priority as usize);
        levels.into_iter().flatten().map(|count| count.load(Ordering::Acquire)).sum()
    }

    /// Returns the levels that have queued calls, the lowest priority first.
    pub(super) fn queued_levels(&self) -> impl Iterator<Item = usize> {
        (0..self.queued.len()).rev().filter(|level| self.queued[*level].load(Ordering::Acquire) > 0)
    }

    pub(super) const fn has_priorities(&self) -> bool {
        self.rules.levels > 1
    }

    /// Reserves an idle session for a new call. Fails while calls are queued: the next session is theirs.
    pub(super) fn try_reserve_session(&self) -> bool {
        let take = |sessions_held| (sessions_held < self.sessions).then_some(sessions_held + 1);
        self.queued_total() == 0
            && self.sessions_held.try_update(Ordering::AcqRel, Ordering::Acquire, take).is_ok()
    }

    /// Takes a session for a queued call, and returns whether that overtakes a reservation.
    ///
    /// This happens when a call with an earlier deadline arrives just after another has reserved the session. The
    /// overtaken call then waits instead.
    pub(super) fn acquire_session(&self) -> bool {
        self.sessions <= self.sessions_held.fetch_add(1, Ordering::AcqRel)
    }

    /// Releases a session, and returns whether that restores an overtaken reservation.
    pub(super) fn release_session(&self) -> bool {
        self.sessions < self.sessions_held.fetch_sub(1, Ordering::AcqRel)
    }
}
