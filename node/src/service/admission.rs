//! Admits a call to its model's queue, in the place of another if need be, or says why the node is busy.

use std::time::Duration;

use lineside_wire::{CallPriority, Fault, FaultCode, ModelName};
use tokio::time::Instant;

use crate::{
    model::Model,
    queue::{AdmissionRequest, Caller, Permit, Rejection, ShedFilter},
};

use super::NodeState;

/// Minimum interval between sweeps for abandoned calls, so that a full node does not scan its queue on every rejection.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The properties of a call that admission and ordering depend on.
#[derive(Clone, Copy)]
pub(super) struct CallTerms {
    pub(super) caller: Caller,
    pub(super) arrived: Instant,
    pub(super) deadline: Instant,
    pub(super) queued_until: Option<Instant>,
    pub(super) priority: CallPriority,
    pub(super) is_line: bool,
}

impl NodeState {
    pub(super) fn admit(&self, model: &Model, terms: CallTerms) -> Result<Permit, Fault> {
        let now = Instant::now();
        let CallTerms { caller, deadline, queued_until, priority, is_line, .. } = terms;
        let remaining = deadline.saturating_duration_since(now);
        if remaining.is_zero() {
            let text = "the request timed out before the node could accept it; nothing was run";
            return Err(Fault::new(FaultCode::DeadlineExceeded, text));
        }
        let queue_timeout = queued_until.map(|late| late.saturating_duration_since(now));
        let admission = AdmissionRequest { remaining, queue_timeout, priority, caller, ahead: None };
        if is_line {
            let permit = self.queue.admit_line(&model.queue, admission, now);
            return permit.map_err(|rejection| busy(&model.id.name, rejection, admission));
        }
        let admit = || self.queue.admit(&model.queue, admission, now);
        let permit = admit().or_else(|rejection| match self.clear_abandoned(now) {
            0 => Err(rejection),
            _ => admit(),
        });
        let permit = permit.or_else(|rejection| self.admit_by_shedding(model, rejection, admission, now));
        permit.map_err(|rejection| busy(&model.id.name, rejection, admission))
    }

    /// Admits a rejected call in the place of a queued one over which it takes precedence, if there is one.
    fn admit_by_shedding(
        &self,
        model: &Model,
        rejection: Rejection,
        mut admission: AdmissionRequest,
        now: Instant,
    ) -> Result<Permit, Rejection> {
        if let Rejection::TooLate { .. } = rejection {
            model.queue.heavier_share(admission).ok_or(rejection)?;
            // The estimate has counted a flood's calls with later deadlines, and the one that would be shed.
            let time = admission.queue_timeout.unwrap_or(admission.remaining).min(admission.remaining);
            admission.ahead = Some(model.count_ahead(admission.priority, now + time).saturating_sub(1));
            model.queue.check_in_time(admission)?;
        }
        if !ShedFilter::all(&model.queue, admission, rejection)
            .any(|filter| self.canceller.shed(&filter, now))
        {
            return Err(rejection);
        }
        self.queue.admit_in_place(&model.queue, admission, now)
    }

    /// Removes abandoned calls, so that they do not block admission until the canceller reaches them.
    fn clear_abandoned(&self, now: Instant) -> usize {
        let mut cleared = self.cleared.lock();
        if cleared.is_some_and(|last| now < last + SWEEP_INTERVAL_MIN) {
            return 0;
        }
        *cleared = Some(now);
        self.canceller.sweep(now)
    }
}

fn busy(name: &ModelName, rejection: Rejection, admission: AdmissionRequest) -> Fault {
    let wait = rejection.wait().as_millis();
    let text = match (rejection, admission.queue_timeout) {
        (Rejection::Full { .. }, _) => {
            format!("this node's queue is full; the wait would be about {wait} ms")
        }
        (Rejection::ModelFull { .. }, _) => {
            format!("the queue of {name} on this node is full; the wait would be about {wait} ms")
        }
        (Rejection::TooLate { wait }, Some(queue_timeout)) if queue_timeout < wait => format!(
            "the wait on this node would be about {} ms, longer than the queue timeout of {name}",
            wait.as_millis()
        ),
        (Rejection::TooLate { .. }, _) => format!(
            "the wait on this node would be about {wait} ms, too long for the {} ms that are left",
            admission.remaining.as_millis()
        ),
    };
    let again = rejection.retry_after().as_millis();
    Fault::new(FaultCode::Busy, text).retry_after_ms(u64::try_from(again).unwrap_or(u64::MAX).max(1))
}
