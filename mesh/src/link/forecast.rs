//! What a call needs of a link, and what the link can offer.

use std::time::Duration;

use tokio::time::Instant;

use crate::sizes::SHARED_STREAM_BYTES_MAX;

/// The sizes, the priority and the deadline of a call.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Demand {
    /// The length of the payload.
    pub bytes: usize,
    /// The expected length of the response's payload.
    pub response_bytes: usize,
    /// Identifies the caller. Callers get equal shares of a busy link.
    pub caller: u64,
    /// Whether the call has line priority. It then comes first, and is never rejected.
    pub is_line: bool,
    /// The call is rejected if its transfers cannot end by then.
    pub deadline: Option<Instant>,
}

impl Demand {
    /// Whether the payload waits in the link's queue. A smaller one is sent at once.
    #[inline]
    #[must_use]
    pub const fn has_large_payload(&self) -> bool {
        SHARED_STREAM_BYTES_MAX < self.bytes
    }

    /// Whether the response is expected to wait in the peer's queue.
    #[inline]
    #[must_use]
    pub const fn has_large_response(&self) -> bool {
        SHARED_STREAM_BYTES_MAX < self.response_bytes
    }

    /// Returns by how much `arrival` misses the deadline, less a `margin` that is a share of the time since `start`.
    pub(super) fn lateness(&self, arrival: Instant, margin: f64, start: Instant) -> Option<Duration> {
        let deadline = self.deadline.filter(|_| !self.is_line)?;
        (arrival + (deadline - start).mul_f64(margin)).checked_duration_since(deadline)
    }
}

/// What a link would do with a call.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Forecast {
    /// The time that its request and its response would wait for the link and spend on it.
    pub time: Duration,
    /// The calls that wait for the link or are on it, and so take no room at the peer yet.
    pub queued_calls: u64,
    /// By how much it would miss its deadline, if the link would reject it.
    pub late_by: Option<Duration>,
}
