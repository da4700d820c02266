//! Admission control: the node's bounded queue.
//!
//! This module only counts calls; the [`batcher`](crate::batcher) stores and orders them. It never blocks and reads no
//! clock. An admitted call holds a [`Permit`]. A fixed limit bounds the queued calls of all models together. Each
//! [`ModelQueue`] has an adaptive [`limit`] too, so that a slow model's delays reject no call of a quick one.
//!
//! A *session* here is a loaded instance of a model, which runs one batch at a time. The node's *slots* are the number
//! of runs that it executes in parallel, across all models. A *pipeline* is a model that calls other models, its
//! *steps*. A call's priority *level* counts from 0, the highest.
//!
//! ```text
//!   a session is idle ───────────────▸ runs
//!   it would miss its deadline ──────▸ rejected
//!   the queue has capacity ──────────▸ queued ──▸ runs
//!   the queue is full ─┬─ a queued call has a lower priority, or its model or its caller has more queued:
//!                      │  the newest such call is shed, and the new call is queued
//!                      └─ otherwise ─▸ rejected
//! ```
//!
//! An *inspection*, a call with line priority, passes these limits and is never shed.
//!
//! A rejection is immediate, so that another node can take the call. It carries the expected wait, which is estimated
//! from the model's recent run times and batch sizes.
//!
//! # Algorithms
//!
//! - **Deadline-aware admission** rejects a call whose expected wait and run time exceed its deadline. Both estimates
//!   use exponentially weighted moving averages (EWMAs).
//! - The **adaptive concurrency limit** is delay-based, like the gradient limit of Netflix's concurrency-limits. It
//!   measures the queue delay directly instead of inferring it from latency. As in CoDel, the delay is compared with a
//!   target, but the target is per call, the mean counts rather than the minimum, and a lower limit drops no call.
//! - **Priority load shedding** displaces the newest queued call of the lowest priority, down to the places that each
//!   priority of clients keeps.
//! - **Longest queue drop** over models and then hashed callers, as in stochastic fair queueing, shares a full queue
//!   fairly. Unlike there, calls run by priority and deadline rather than round robin.

mod callers;
mod limit;
mod model_queue;
mod permit;
mod shedding;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicIsize, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use lineside_wire::{CallPriority, LoadReport};
use tokio::{sync::Notify, time::Instant};

use self::permit::State;
pub(crate) use self::{callers::Caller, model_queue::ModelQueue, permit::Permit, shedding::ShedFilter};

/// Inverse weight of one call in the EWMA of the time per call.
const EWMA_DIVISOR: u64 = 16;

/// Maximum number of calls that one batch counts as in that EWMA, so that earlier runs keep half of the weight.
const BATCH_WEIGHT_MAX: u64 = EWMA_DIVISOR / 2;

/// Maximum number of queued inspections of one model. A station has one at a time, but a program may have any number.
const LINE_QUEUED_MAX: usize = 64;

/// Counts a node's queued and running calls, and admits or rejects new ones.
#[derive(Debug)]
pub(crate) struct Queue {
    queued: AtomicUsize,
    running: AtomicUsize,
    /// Calls that `running` includes although they are waiting, because another call took their reserved session.
    ///
    /// Briefly negative when two threads race.
    overtaken: AtomicIsize,
    /// Unfinished calls that use no slot: those sending their response, and pipelines waiting for their steps.
    responding: AtomicUsize,
    /// The configured upper bound of `queued`.
    max: usize,
    /// Number of runs that the node executes in parallel.
    slots: usize,
    /// Whether the models' limits follow their queue delays.
    is_adaptive: bool,
    /// The limit on queued calls that the node reports: as it was for the model whose limit was updated last.
    limit: AtomicUsize,
    /// EWMA of the time that a call occupies a slot, in nanoseconds; 0 before the first run.
    call_ns: AtomicU64,
    /// Notified when the last permit is dropped.
    idle: Notify,
}

/// The properties of a call that admission depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdmissionRequest {
    /// Time until the call's deadline.
    pub(crate) remaining: Duration,
    /// Remainder of the model's queue timeout, if it has one.
    pub(crate) queue_timeout: Option<Duration>,
    pub(crate) priority: CallPriority,
    pub(crate) caller: Caller,
    /// The queued calls that run before it, if they were counted. By default, all of its priority and higher ones.
    pub(crate) ahead: Option<usize>,
}

/// Why a call was not admitted, with its expected wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The node's queue is full.
    Full { wait: Duration },
    /// The model's queue is full.
    ModelFull { wait: Duration },
    /// The call would exceed its deadline or its queue timeout.
    TooLate { wait: Duration },
}

impl Rejection {
    /// Returns how long the call would have been queued.
    pub(crate) const fn wait(self) -> Duration {
        match self {
            Self::Full { wait } | Self::ModelFull { wait } | Self::TooLate { wait } => wait,
        }
    }

    /// Returns the delay after which the caller should retry.
    pub(crate) fn retry_after(self) -> Duration {
        match self {
            // Retry when half of the queue has drained, before the sessions go idle.
            Self::Full { wait } | Self::ModelFull { wait } => wait / 2,
            // Retry when the calls ahead have finished.
            Self::TooLate { wait } => wait,
        }
    }
}

impl Queue {
    /// Creates a queue of up to `max` calls. If `adaptive`, each model's limit follows its queue delay.
    pub(crate) fn new(slots: usize, max: usize, adaptive: bool) -> Self {
        Self {
            queued: AtomicUsize::new(0),
            running: AtomicUsize::new(0),
            overtaken: AtomicIsize::new(0),
            responding: AtomicUsize::new(0),
            max,
            slots,
            is_adaptive: adaptive,
            limit: AtomicUsize::new(max),
            call_ns: AtomicU64::new(0),
            idle: Notify::new(),
        }
    }

    /// Admits a call to `model_queue`, or rejects it. If a queue is full, the service may shed another call with
    /// a [`ShedFilter`] and try again.
    pub(crate) fn admit(
        self: &Arc<Self>,
        model_queue: &Arc<ModelQueue>,
        request: AdmissionRequest,
        now: Instant,
    ) -> Result<Permit, Rejection> {
        // Idle slots add capacity: calls can queue for a model's only session while other slots are free.
        let free = self.slots.saturating_sub(self.running.load(Ordering::Acquire));
        self.admit_beyond_limit(model_queue, request, free, now)
    }

    /// Admits a call for which another was shed. The adaptive limit does not apply, since it may have fallen below the
    /// queue's length.
    pub(crate) fn admit_in_place(
        self: &Arc<Self>,
        model_queue: &Arc<ModelQueue>,
        request: AdmissionRequest,
        now: Instant,
    ) -> Result<Permit, Rejection> {
        self.admit_beyond_limit(model_queue, request, usize::MAX, now)
    }

    /// Admits a call if its model's queue stays within `excess` calls of the adaptive limit.
    fn admit_beyond_limit(
        self: &Arc<Self>,
        model_queue: &Arc<ModelQueue>,
        request: AdmissionRequest,
        excess: usize,
        now: Instant,
    ) -> Result<Permit, Rejection> {
        let level = model_queue.level(request.priority);
        let run_time = model_queue.run_time();
        let time_budget =
            request.queue_timeout.map_or(request.remaining, |timeout| timeout.min(request.remaining));
        let caller = request.caller;
        let target_delay = limit::target_delay(time_budget, run_time);
        let permit = |state| {
            let queue = Arc::clone(self);
            let model_queue = Arc::clone(model_queue);
            Permit {
                queue,
                model_queue,
                state,
                level,
                caller,
                admitted_at: now,
                target_delay,
                is_step: false,
                is_line: false,
            }
        };
        // A call that finds an idle session does not wait, so no limit applies.
        if model_queue.try_reserve_session() {
            self.running.fetch_add(1, Ordering::AcqRel);
            model_queue.reserved.fetch_add(1, Ordering::AcqRel);
            return Ok(permit(State::Reserved));
        }
        let wait = model_queue.check_in_time(request)?;
        // Increment before checking each limit, so that two concurrent calls cannot both take the last place.
        model_queue.queued[level].fetch_add(1, Ordering::AcqRel);
        let roll_back = |rejection| {
            model_queue.queued[level].fetch_sub(1, Ordering::AcqRel);
            Err(rejection)
        };
        let model_queued = model_queue.queued_total();
        if !model_queue.try_grow_to(model_queued, excess) {
            // A model that has the node's whole queue to itself is rejected by the node's limit.
            let is_node_full = self.max < model_queued;
            return roll_back(if is_node_full {
                Rejection::Full { wait }
            } else {
                Rejection::ModelFull { wait }
            });
        }
        if self.max <= self.queued.fetch_add(1, Ordering::AcqRel) {
            self.queued.fetch_sub(1, Ordering::AcqRel);
            return roll_back(Rejection::Full { wait });
        }
        model_queue.callers.increment(caller);
        Ok(permit(State::Queued))
    }

    /// Admits an inspection, regardless of other queued calls.
    pub(crate) fn admit_line(
        self: &Arc<Self>,
        model_queue: &Arc<ModelQueue>,
        request: AdmissionRequest,
        now: Instant,
    ) -> Result<Permit, Rejection> {
        if LINE_QUEUED_MAX <= model_queue.line_queued.load(Ordering::Acquire) {
            return Err(Rejection::ModelFull { wait: model_queue.expected_wait(0) });
        }
        Ok(self.admit_step(model_queue, request, true, now))
    }

    /// Admits a pipeline step regardless of all limits: the pipelines that fill the queue may be waiting for it.
    ///
    /// The number of such permits is bounded by the pipelines' workers times their steps.
    pub(crate) fn admit_step(
        self: &Arc<Self>,
        model_queue: &Arc<ModelQueue>,
        request: AdmissionRequest,
        is_line: bool,
        now: Instant,
    ) -> Permit {
        let (level, caller) = (if is_line { 0 } else { model_queue.level(request.priority) }, request.caller);
        let state = if model_queue.try_reserve_session() {
            model_queue.reserved.fetch_add(1, Ordering::AcqRel);
            State::Reserved
        } else {
            model_queue.queued[level].fetch_add(1, Ordering::AcqRel);
            model_queue.line_queued.fetch_add(usize::from(is_line), Ordering::AcqRel);
            model_queue.callers.increment(caller);
            State::Queued
        };
        self.counter(state).fetch_add(1, Ordering::AcqRel);
        let target_delay = limit::target_delay(request.remaining, model_queue.run_time());
        Permit {
            queue: Arc::clone(self),
            model_queue: Arc::clone(model_queue),
            state,
            level,
            caller,
            admitted_at: now,
            target_delay,
            is_step: true,
            is_line,
        }
    }

    /// Returns whether fewer calls are running than there are slots.
    pub(crate) fn has_idle_slot(&self) -> bool {
        self.running.load(Ordering::Acquire) < self.slots
    }

    /// Returns the current load and concurrency limit.
    pub(crate) fn load(&self) -> LoadReport {
        let [running, queued, limit] =
            [&self.running, &self.queued, &self.limit].map(|count| count.load(Ordering::Acquire));
        // Calls that lost their reserved session are waiting, and are reported as queued.
        let overtaken = usize::try_from(self.overtaken.load(Ordering::Acquire)).unwrap_or(0).min(running);
        let running = running - overtaken;
        let queued = queued + overtaken;
        let saturate = |value: usize| u32::try_from(value).unwrap_or(u32::MAX);
        let call_us = self.call_ns.load(Ordering::Relaxed).div_ceil(1_000);
        LoadReport {
            running: saturate(running),
            queued: saturate(queued),
            slots: saturate(self.slots),
            // Never report a limit below the number of admitted calls: a batch has several calls in one slot, and
            // lowering the limit sheds none.
            limit: saturate(running.max(self.slots) + limit.max(queued)),
            call_us: u32::try_from(call_us).unwrap_or(u32::MAX),
        }
    }

    /// Waits until every permit is dropped. Cancel-safe.
    pub(crate) async fn until_idle(&self) {
        loop {
            let idle = self.idle.notified();
            if self.is_idle() {
                return;
            }
            idle.await;
        }
    }

    fn is_idle(&self) -> bool {
        // Read in lifecycle order. A permit increments its next counter before it decrements the previous one, so
        // no call is missed.
        [&self.queued, &self.running, &self.responding].iter().all(|count| count.load(Ordering::Acquire) == 0)
    }

    /// Returns the counter that includes the calls in `state`.
    fn counter(&self, state: State) -> &AtomicUsize {
        match state {
            State::Queued => &self.queued,
            State::Reserved | State::Running { .. } => &self.running,
            State::AwaitingSteps | State::Responding => &self.responding,
        }
    }

    /// Feeds a queue delay to its model's adaptive limit.
    fn record_delay(&self, model_queue: &ModelQueue, sample: limit::DelaySample) {
        if self.is_adaptive
            && let Some(limit) = model_queue.record_delay(sample)
        {
            let of_others = self.queued.load(Ordering::Acquire).saturating_sub(model_queue.queued_total());
            self.limit.store(limit.saturating_add(of_others).min(self.max), Ordering::Relaxed);
        }
    }

    /// Adds a run of `calls` calls to the EWMA of the time per call.
    fn record_run(&self, elapsed: Duration, calls: usize) {
        let calls = u64::try_from(calls).unwrap_or(u64::MAX).max(1);
        let per_call = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX) / calls;
        let weight = calls.min(BATCH_WEIGHT_MAX);
        let mean = match self.call_ns.load(Ordering::Relaxed) {
            0 => per_call,
            mean => mean - mean / EWMA_DIVISOR * weight + per_call / EWMA_DIVISOR * weight,
        };
        // A concurrent update may be lost, which the average tolerates.
        self.call_ns.store(mean.max(1), Ordering::Relaxed);
    }
}
