//! The large responses that one peer sends or owes. Pure.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    forecast::{Demand, Forecast},
    queue::{SIZE_RANGES, SMALL_BYTES_MAX, sent_beside, size_range},
    rate::{Rate, RateMeter},
};

/// Without response bytes for this long the link is idle, and expected responses wait for their model instead.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// The share of a timeout that is kept for errors of the estimate. It is wide, because a response's size is a guess, and
/// because an admitted call cannot be rejected later.
const MARGIN: f64 = 0.2;

/// A stretch of a large frame that has arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) bytes: usize,
    pub(super) frame_bytes: usize,
    pub(super) since: Instant,
}

/// Measures arriving frames.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    pub(super) meter: RateMeter,
    last_at: Option<Instant>,
}

impl Arrivals {
    /// Returns the time that this adds to the link's busy time.
    pub(super) fn record(
        &mut self,
        Arrival { bytes, frame_bytes, since }: Arrival,
        now: Instant,
    ) -> Duration {
        // A shorter frame can come out of a buffer in one burst.
        if frame_bytes > SMALL_BYTES_MAX {
            self.meter.record(bytes, since, now);
        }
        now - self.last_at.replace(now).map_or(since, |last| last.max(since))
    }

    pub(super) fn any_within(&self, time: Duration, now: Instant) -> bool {
        self.last_at.is_some_and(|at| now < at + time)
    }
}

#[derive(Debug, Default)]
pub(super) struct Responses {
    pub(super) arrivals: Arrivals,
    /// The expected bytes of the calls in flight, by the lane in which the peer sends them.
    expected: [usize; SIZE_RANGES],
}

impl Responses {
    pub(super) fn expect(&mut self, bytes: usize) {
        self.expected[size_range(bytes)] += bytes;
    }

    pub(super) fn forget(&mut self, bytes: usize) {
        self.expected[size_range(bytes)] -= bytes;
    }

    /// Returns the expected bytes that arrive before a further response of `bytes` is complete.
    fn ahead_of(&self, bytes: usize) -> usize {
        let range = size_range(bytes);
        self.expected[range] + sent_beside(range, self.expected[range] + bytes, |other| self.expected[other])
    }

    /// Extends the forecast of a request by its response. The two directions drain at the same time.
    pub(super) fn extend(&self, request: Forecast, demand: &Demand, now: Instant) -> Forecast {
        let measured = self.arrivals.meter.confirmed_rate(now);
        let rate = self.arrivals.meter.rate().unwrap_or(Rate::GIGABIT);
        let wait = rate.time_for(if demand.is_line { 0 } else { self.ahead_of(demand.response_bytes) });
        let time = request.time.max(wait) + rate.time_for(demand.response_bytes);
        let may_reject =
            measured.is_some() && request.time < wait && self.arrivals.any_within(IDLE_AFTER, now);
        let late_by = demand.lateness(now + time, MARGIN, now).filter(|_| may_reject);
        Forecast { time, late_by: late_by.max(request.late_by), ..request }
    }
}
