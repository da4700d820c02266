//! The permit of an admitted call, which keeps the queue's counters in step with the call's state.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use lineside_wire::LoadReport;
use tokio::time::Instant;

use super::{Caller, ModelQueue, Queue, limit::DelaySample};

/// The lifecycle of an admitted call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The call is waiting for a session.
    Queued,
    /// An idle session is reserved for the call, but has not dequeued it yet.
    Reserved,
    /// The call is executing. In a batch, only the first call holds the session.
    Running { holds_session: bool },
    /// A pipeline keeps its worker, but only its steps count as running.
    AwaitingSteps,
    /// The session is released, and the response is being sent.
    Responding,
}

impl State {
    pub(super) const fn holds_session(self) -> bool {
        matches!(self, Self::Reserved | Self::Running { holds_session: true } | Self::AwaitingSteps)
    }
}

/// Counts a call from its admission until dropped, so that no exit path can leak capacity.
#[derive(Debug)]
pub(crate) struct Permit {
    pub(super) queue: Arc<Queue>,
    pub(super) model_queue: Arc<ModelQueue>,
    pub(super) state: State,
    /// The priority level, 0 the highest.
    pub(super) level: usize,
    pub(super) caller: Caller,
    pub(super) admitted_at: Instant,
    /// The longest queue delay that the adaptive limit accepts for this call.
    pub(super) target_delay: Duration,
    /// Whether the call is a pipeline step or an inspection, which are never shed.
    pub(super) is_step: bool,
    /// Whether the call has line priority.
    pub(super) is_line: bool,
}

impl Permit {
    /// Returns the model's own priority level, 0 the highest.
    pub(crate) fn level(&self) -> usize {
        self.model_queue.split(self.level).1
    }

    pub(crate) const fn is_line(&self) -> bool {
        self.is_line
    }

    pub(crate) const fn caller(&self) -> Caller {
        self.caller
    }

    /// Marks a running pipeline as waiting for its steps.
    pub(crate) fn await_steps(&mut self) {
        self.transition(State::AwaitingSteps);
    }

    /// Returns the delay after which the caller should retry if this call is shed.
    pub(crate) fn retry_after(&self) -> Duration {
        self.model_queue.expected_wait(self.level) / 2
    }

    /// Marks calls of one model as running in one batch.
    pub(crate) fn start_batch<'a>(permits: impl IntoIterator<Item = &'a mut Self>, now: Instant) {
        let mut calls = 0;
        let mut model_queue = None;
        for permit in permits {
            permit.record_delay(now);
            // A batch needs one session, so the reservations of the other calls are released.
            permit.set_running(calls == 0);
            calls += 1;
            model_queue = Some(Arc::clone(&permit.model_queue));
        }
        if let Some(model_queue) = model_queue {
            model_queue.record_batch(calls, model_queue.queued_total() > 0);
        }
    }

    /// Reports the queue delay to the adaptive limit, when the call starts or expires in the queue.
    pub(crate) fn record_delay(&self, now: Instant) {
        // A call with a reserved session did not wait behind other calls.
        if self.state == State::Queued {
            let delay = now.saturating_duration_since(self.admitted_at);
            self.queue.record_delay(
                &self.model_queue,
                DelaySample { admitted_at: self.admitted_at, delay, target_delay: self.target_delay },
            );
        }
    }

    /// Releases the session, and returns the node's load without this call.
    ///
    /// Call this before sending the response, so that the caller's next call finds the capacity free.
    pub(crate) fn finish(&mut self) -> LoadReport {
        self.set_responding();
        self.queue.load()
    }

    /// Adds a run to the model's and the node's averages. Call this on only one permit of a batch.
    pub(crate) fn record_run(&self, elapsed: Duration, calls: usize) {
        self.model_queue.record_run(elapsed);
        self.queue.record_run(elapsed, calls);
    }

    /// Records an aborted run, whose duration is only a lower bound of the run time.
    pub(crate) fn record_aborted_run(&self, elapsed: Duration) {
        if self.model_queue.run_time() < elapsed {
            self.model_queue.record_run(elapsed);
        }
    }

    /// Marks the call as running, with a session or without.
    pub(crate) fn set_running(&mut self, holds_session: bool) {
        if self.state == State::Responding {
            return;
        }
        if self.state.holds_session() && !holds_session {
            self.release_session();
        } else if !self.state.holds_session() && holds_session {
            self.acquire_session();
        }
        self.transition(State::Running { holds_session });
    }

    fn set_responding(&mut self) {
        if self.state == State::Responding {
            return;
        }
        if self.state.holds_session() {
            self.release_session();
        }
        self.transition(State::Responding);
    }

    fn acquire_session(&self) {
        let overtakes_reservation = self.model_queue.acquire_session();
        if overtakes_reservation {
            self.queue.overtaken.fetch_add(1, Ordering::AcqRel);
        }
    }

    fn release_session(&self) {
        let restores_reservation = self.model_queue.release_session();
        if restores_reservation {
            self.queue.overtaken.fetch_sub(1, Ordering::AcqRel);
        }
    }

    fn transition(&mut self, to: State) {
        // Increment first, so that `Queue::is_idle` cannot miss the call.
        self.queue.counter(to).fetch_add(1, Ordering::AcqRel);
        self.queue.counter(self.state).fetch_sub(1, Ordering::AcqRel);
        match self.state {
            State::Queued => {
                self.model_queue.queued[self.level].fetch_sub(1, Ordering::AcqRel);
                self.model_queue.callers.decrement(self.caller);
                if self.is_line {
                    self.model_queue.line_queued.fetch_sub(1, Ordering::AcqRel);
                }
            }
            State::Reserved => _ = self.model_queue.reserved.fetch_sub(1, Ordering::AcqRel),
            State::Running { .. } | State::AwaitingSteps | State::Responding => {}
        }
        self.state = to;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.set_responding();
        self.queue.responding.fetch_sub(1, Ordering::AcqRel);
        if self.queue.is_idle() {
            self.queue.idle.notify_waiters();
        }
    }
}
