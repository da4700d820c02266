//! Decides when a request goes to a target for `failed` although the edge has not failed: it is stuck. Pure.
//!
//! A model that is merely slow keeps its requests. So the edge is stuck only when it has taken several times as long as
//! ever before, or, if it has never responded, when requests have timed out repeatedly.

use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::timeouts::{Streak, TIMEOUTS_MAX, WAIT_MIN};

/// A call is overdue after this multiple of the longest known run time.
const OVERDUE_TIMES: u32 = 3;

/// How long after its last call the edge still counts as stuck. After that a request tries it first again.
const STUCK_FOR: Duration = Duration::from_secs(5);

/// Minimum timeout of a probe while no run time is known, so that a slow model can finish and be measured.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The observations from which one request decides whether the edge is stuck.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence {
    /// The longest that such a request is known to take.
    pub(crate) expected: Option<Duration>,
    pub(crate) streak: Option<Streak>,
    /// For how long the request has been held up by a working link.
    pub(crate) link_delay: Duration,
    /// The request's timeout.
    pub(crate) timeout: Duration,
}

impl Evidence {
    /// Whether requests have timed out repeatedly, and a longer timeout would not help.
    pub(crate) fn has_been_stuck(self) -> bool {
        self.streak.is_some_and(|streak| {
            streak.count >= TIMEOUTS_MAX
                && match self.expected {
                    Some(expected) => streak.longest >= expected.saturating_mul(OVERDUE_TIMES),
                    None => self.timeout <= streak.longest.saturating_mul(2),
                }
        })
    }

    /// Whether the request goes to the target first.
    pub(crate) fn is_stuck(self, now: Instant) -> bool {
        self.has_been_stuck() && self.streak.is_some_and(|streak| now < streak.tried() + STUCK_FOR)
    }

    /// Returns the delay after which a target is called in parallel with the edge; `None` if the edge gets the whole
    /// timeout. `target` is that target's usual latency.
    pub(crate) fn overdue_after(self, target: Option<Duration>) -> Option<Duration> {
        let reserve = target.unwrap_or_default().saturating_mul(2).clamp(self.timeout / 4, self.timeout / 2);
        let latest = self.timeout.saturating_sub(reserve);
        let overdue = self
            .expected
            .map(|expected| expected.saturating_mul(OVERDUE_TIMES).max(WAIT_MIN) + self.link_delay);
        if self.has_been_stuck() {
            return Some(overdue.map_or(latest, |overdue| overdue.min(latest)));
        }
        overdue.filter(|overdue| *overdue <= latest).map(|_| latest)
    }

    /// Returns the timeout of a probe that copies the request.
    pub(crate) fn probe_timeout(self) -> Duration {
        self.timeout
            .max(self.expected.map_or(FIRST_PROBE_TIMEOUT, |expected| expected.saturating_mul(OVERDUE_TIMES)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// The evidence for a request with a timeout of 2 s, after `count` timeouts of that length.
    fn evidence(expected: Option<Duration>, count: u32, at: Instant) -> Evidence {
        let streak =
            (count > 0).then_some(Streak { count, longest: ms(2_000), first: at, last: at, probed: None });
        Evidence { expected, streak, link_delay: Duration::ZERO, timeout: ms(2_000) }
    }

    #[test]
    fn a_fast_model_leaves_time_for_the_target() {
        let fast = evidence(Some(ms(10)), 0, Instant::now());
        assert_eq!(fast.overdue_after(None), Some(ms(1_500)));
        assert_eq!(fast.overdue_after(Some(ms(400))), Some(ms(1_200)));
        assert_eq!(fast.overdue_after(Some(ms(5_000))), Some(ms(1_000)));
        assert_eq!(
            Evidence { timeout: ms(100), ..fast }.overdue_after(None),
            None,
            "any machine pauses that long"
        );
    }

    #[test]
    fn a_slow_model_keeps_its_requests_however_many_time_out() {
        let now = Instant::now();
        let slow = evidence(Some(ms(1_800)), 100, now);
        assert!(slow.overdue_after(None).is_none() && !slow.is_stuck(now));
    }

    #[test]
    fn a_model_that_never_responded_is_left_after_three_timeouts_except_by_who_has_more_time() {
        let now = Instant::now();
        assert!(
            evidence(None, 2, now).overdue_after(None).is_none() && !evidence(None, 2, now).is_stuck(now)
        );
        assert!(evidence(None, 3, now).is_stuck(now));
        assert!(!Evidence { timeout: ms(30_000), ..evidence(None, 3, now) }.is_stuck(now));
    }

    #[test]
    fn after_a_pause_the_edge_is_tried_first_but_briefly() {
        let then = Instant::now();
        let stuck = evidence(Some(ms(10)), 3, then);
        assert!(stuck.is_stuck(then + ms(1_000)) && !stuck.is_stuck(then + STUCK_FOR));
        assert_eq!(stuck.overdue_after(None), Some(WAIT_MIN));
        assert_eq!(evidence(None, 3, then).overdue_after(None), Some(ms(1_500)));
    }

    #[test]
    fn time_on_a_working_link_makes_no_request_overdue() {
        let fast = evidence(Some(ms(10)), 0, Instant::now());
        let overdue = |delay| Evidence { link_delay: ms(delay), ..fast }.overdue_after(None);
        assert_eq!([overdue(400), overdue(1_400)], [Some(ms(1_500)), None]);
    }
}
