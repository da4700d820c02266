//! Decides how fast a machine reads model transfers, so that they yield to its calls. Pure.
//!
//! Flow control passes the pace on to the senders, whose streams have small windows for that.

use std::time::Duration;

use tokio::time::Instant;

use super::{rate::Rate, responses::Arrivals};

/// For how long after a call the next one is expected.
const CALLS_EXPECTED_FOR: Duration = Duration::from_secs(10);

/// For how long after its last bytes a payload counts as arriving.
const ARRIVING_FOR: Duration = Duration::from_millis(20);

/// Between calls, transfers get the link's rate divided by this. No queue forms in the switch then.
const BETWEEN_CALLS_DIVISOR: u64 = 2;

/// The divisor while a call's payload arrives.
const BESIDE_PAYLOAD_DIVISOR: u64 = 12;

/// At this rate, the pieces in flight still arrive within their timeouts.
const RATE_MIN: Rate = Rate(512 << 10);

/// Unused time that is made up for, because timers fire late.
const CATCH_UP_MAX: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// The payloads of calls from other machines.
    pub(super) payloads: Arrivals,
    /// Those that come at their source's pace, which is only a lower bound of the link's rate.
    pub(super) partial_payloads: Arrivals,
    pub(super) last_call_at: Option<Instant>,
    /// When the bytes that were read have had their time.
    free_at: Option<Instant>,
}

impl Pacer {
    /// Accounts for bytes of a model that were read. Returns when to read on, or `None` for at once.
    pub(super) fn on_read(&mut self, bytes: usize, now: Instant) -> Option<Instant> {
        let any_within =
            |time| self.payloads.any_within(time, now) || self.partial_payloads.any_within(time, now);
        let expects_calls = any_within(CALLS_EXPECTED_FOR)
            || self.last_call_at.is_some_and(|at| now < at + CALLS_EXPECTED_FOR);
        if !expects_calls {
            return None;
        }
        let is_arriving = any_within(ARRIVING_FOR);
        let divisor = if is_arriving { BESIDE_PAYLOAD_DIVISOR } else { BETWEEN_CALLS_DIVISOR };
        let link = self.payloads.meter.fresh_rate(now).unwrap_or(Rate::FAST_ETHERNET);
        let link = self.partial_payloads.meter.fresh_rate(now).map_or(link, |partial| partial.max(link));
        let start = self.free_at.filter(|at| now < *at + CATCH_UP_MAX).unwrap_or(now);
        self.free_at = Some(start + Rate(link.0 / divisor).max(RATE_MIN).time_for(bytes));
        self.free_at.filter(|at| now < *at)
    }
}
