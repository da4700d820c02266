//! Coalesces concurrent dials to one target, and applies exponential backoff after failures.

use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, Shared};
use lineside_wire::{NodeId, backoff};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::{DialError, config::Timing, peer::Peer};

/// Number of tracked targets at which those with an expired backoff are evicted.
const TARGETS_MAX: usize = 1024;

/// An address and the node expected there. A seed address has no expected node.
pub(crate) type Target = (SocketAddr, Option<NodeId>);

/// A dial in flight, which several callers can await.
pub(crate) type Dial = Shared<BoxFuture<'static, Result<Arc<Peer>, DialError>>>;

/// The dial state of each target.
#[derive(Default)]
pub(crate) struct Dials(Mutex<HashMap<Target, State>>);

#[derive(Default)]
struct State {
    in_flight: Option<Dial>,
    failures: u32,
    backoff_until: Option<Instant>,
}

impl State {
    fn backoff_left(&self, now: Instant) -> Option<Duration> {
        self.backoff_until?.checked_duration_since(now).filter(|left| !left.is_zero())
    }
}

/// Returns the backoff after `failures` consecutive failures.
fn backoff_after(failures: u32, timing: &Timing) -> Duration {
    backoff::exponential(timing.redial_min, failures.saturating_sub(1), timing.redial_max)
}

impl Dials {
    fn states(&self) -> MutexGuard<'_, HashMap<Target, State>> {
        self.0.lock()
    }

    /// Returns the dial in flight, or starts one.
    ///
    /// # Errors
    /// The target is in backoff.
    pub(crate) fn get_or_start(
        &self,
        target: Target,
        now: Instant,
        start: impl FnOnce() -> Dial,
    ) -> Result<Dial, DialError> {
        let mut states = self.states();
        if states.len() >= TARGETS_MAX {
            states.retain(|_, state| state.in_flight.is_some() || state.backoff_left(now).is_some());
        }
        let state = states.entry(target).or_default();
        // A completed dial is still registered only if it panicked. Reusing it would fail this target forever.
        if let Some(dial) = state.in_flight.as_ref().filter(|dial| dial.peek().is_none()) {
            return Ok(dial.clone());
        }
        if let Some(retry_in) = state.backoff_left(now) {
            return Err(DialError::Backoff { address: target.0, retry_in });
        }
        Ok(state.in_flight.insert(start()).clone())
    }

    /// Records the outcome of a dial.
    pub(crate) fn finish(&self, target: Target, failed: bool, timing: &Timing, now: Instant) {
        let mut states = self.states();
        if !failed {
            states.remove(&target);
            return;
        }
        let state = states.entry(target).or_default();
        state.in_flight = None;
        state.failures = state.failures.saturating_add(1);
        state.backoff_until = Some(now + backoff_after(state.failures, timing));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_dial_that_panicked_is_not_joined_for_ever() {
        let dials = Dials::default();
        let target = (([127, 0, 0, 1], 1).into(), None);
        let now = Instant::now();
        let start = || async { Err(DialError::Closed) }.boxed().shared();
        let panicked = dials.get_or_start(target, now, start).unwrap_or_else(|error| panic!("{error}"));
        assert!(panicked.now_or_never().is_some());
        let mut started = false;
        let next = dials.get_or_start(target, now, || {
            started = true;
            start()
        });
        assert!(next.is_ok() && started);
    }

    #[test]
    fn an_address_that_fails_is_dialled_less_and_less_often_up_to_a_bound() {
        let timing = Timing::default();
        let backoffs: Vec<_> = (1..=7).map(|failures| backoff_after(failures, &timing).as_millis()).collect();
        assert_eq!(backoffs, [100, 200, 400, 800, 1600, 2000, 2000]);
        assert_eq!(backoff_after(u32::MAX, &timing), timing.redial_max);
    }

    #[test]
    fn an_address_in_backoff_is_not_dialled_and_a_success_forgets_its_failures() {
        let dials = Dials::default();
        let target = (([127, 0, 0, 1], 1).into(), None);
        let timing = Timing::default();
        let now = Instant::now();
        dials.finish(target, true, &timing, now);
        let refused = dials.get_or_start(target, now, || unreachable!("it is too early"));
        assert!(matches!(refused, Err(DialError::Backoff { .. })));
        dials.finish(target, false, &timing, now);
        assert!(dials.states().is_empty());
    }
}
