//! The circuit breaker of one URL. Pure.
//!
//! Calls open it, and only a probe closes it, so no request waits for a dead link.

use std::time::Duration;

use tokio::time::Instant;

/// Consecutive failures that open it. Fewer may be caused by the requests themselves.
pub(crate) const FAILURES_MAX: u32 = 5;

/// Wait for the first probe: a server that restarts is back by then.
const BACKOFF_MIN: Duration = Duration::from_millis(250);

/// Longest wait between probes, and so the longest that a repaired link stays unused.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(3);

/// What a call says about its URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// It responded properly, if only with a rejection.
    Healthy,
    Unknown,
    /// The caller gave up too early to tell, so a probe decides.
    Suspect,
    /// A timeout, a server error or a malformed response.
    Failing,
    /// There is no connection.
    Down,
}

#[derive(Debug, Default)]
pub(crate) struct Breaker {
    /// A probe does not reset this or the backoff: a server may answer probes and still fail every request.
    failures: u32,
    backoff: Duration,
    open_because: Option<String>,
    probe_at: Option<Instant>,
}

impl Breaker {
    /// Why it is open; `None` while it is closed.
    pub(crate) fn open_because(&self) -> Option<&str> {
        self.open_because.as_deref()
    }

    pub(crate) const fn probe_at(&self) -> Option<Instant> {
        self.probe_at
    }

    /// Records the end of a call.
    pub(crate) fn record(&mut self, health: Health, cause: &str, now: Instant) {
        // Calls that left before it opened say nothing new.
        if self.open_because.is_some() {
            return;
        }
        match health {
            Health::Healthy => *self = Self::default(),
            Health::Unknown => {}
            Health::Suspect => self.probe_at = self.probe_at.or(Some(now + BACKOFF_MIN)),
            Health::Failing if self.failures + 1 < FAILURES_MAX => self.failures += 1,
            Health::Failing | Health::Down => self.open(cause, now),
        }
    }

    /// Records the end of a probe.
    pub(crate) fn probed(&mut self, result: Result<(), &str>, now: Instant) {
        match result {
            Ok(()) => (self.open_because, self.probe_at) = (None, None),
            // A call has succeeded meanwhile.
            Err(_) if self.probe_at.is_none() => {}
            Err(cause) => self.open(cause, now),
        }
    }

    fn open(&mut self, cause: &str, now: Instant) {
        self.backoff = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        (self.open_because, self.probe_at) = (Some(cause.to_owned()), Some(now + self.backoff));
    }
}

#[cfg(test)]
mod tests {
    use super::{Health::*, *};

    fn after(calls: &[Health]) -> Breaker {
        let mut breaker = Breaker::default();
        calls.iter().for_each(|health| breaker.record(*health, "cause", Instant::now()));
        breaker
    }

    #[test]
    fn opens_without_a_connection_or_after_consecutive_failures() {
        assert_eq!(after(&[Down]).open_because(), Some("cause"));
        assert!(after(&[Down, Healthy]).open_because().is_some());
        assert!(after(&[Failing; 5]).open_because().is_some());
        assert!(after(&[Failing, Failing, Failing, Failing, Healthy, Failing]).open_because().is_none());
    }

    #[test]
    fn impatient_callers_only_cause_a_probe() {
        let mut breaker = after(&[Suspect; 100]);
        assert!(breaker.open_because().is_none() && breaker.probe_at().is_some());
        breaker.probed(Err("silent"), Instant::now());
        assert_eq!(breaker.open_because(), Some("silent"));

        let mut breaker = after(&[Suspect, Healthy]);
        breaker.probed(Err("silent"), Instant::now());
        assert_eq!((breaker.open_because(), breaker.probe_at()), (None, None));
    }

    #[test]
    fn probes_back_off_to_a_limit() {
        let (mut breaker, now) = (after(&[Down]), Instant::now());
        let waits = [(); 5].map(|()| {
            breaker.probed(Err("cause"), now);
            (breaker.probe_at().unwrap() - now).as_millis()
        });
        assert_eq!(waits, [500, 1000, 2000, 3000, 3000]);
    }

    #[test]
    fn first_failure_after_a_probe_opens_it_again() {
        let mut breaker = after(&[Failing; 5]);
        breaker.probed(Ok(()), Instant::now());
        assert_eq!((breaker.open_because(), breaker.probe_at()), (None, None));
        breaker.record(Failing, "again", Instant::now());
        assert_eq!(breaker.open_because(), Some("again"));
    }
}
