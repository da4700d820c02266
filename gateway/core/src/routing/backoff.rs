//! Backoff for queued jobs whose target cannot accept them. Pure.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long jobs are held back after an upstream has rejected the key. Another cluster blocks a client that sends a
/// wrong key ten times a minute.
const KEY_PAUSE: Duration = Duration::from_secs(10);

/// The backoff of a failed escalation is a quarter of the outage so far, within these limits: each attempt reads an
/// image from the disk, and thousands can be waiting.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// The backoff state of one target's jobs.
#[derive(Default)]
pub(super) struct JobBackoff(Mutex<Failures>);

#[derive(Default)]
struct Failures {
    key_rejected: Option<Instant>,
    /// The first and the last failed escalation of the current outage.
    outage: Option<(Instant, Instant)>,
}

impl JobBackoff {
    pub(super) fn reject_key(&self, now: Instant) {
        self.0.lock().key_rejected = Some(now);
    }

    /// Returns how many jobs may start at once: none after a rejected key, and then one to try it.
    pub(super) fn jobs_max(&self, now: Instant) -> usize {
        let key_rejected = self.0.lock().key_rejected;
        match key_rejected {
            Some(at) if now < at + KEY_PAUSE => 0,
            Some(at) if now < at + 2 * KEY_PAUSE => 1,
            _ => usize::MAX,
        }
    }

    /// Records a failed escalation, and returns the backoff of its job.
    pub(super) fn fail(&self, now: Instant) -> Duration {
        let mut failures = self.0.lock();
        let current = failures.outage.filter(|(_, last)| now < *last + 2 * PAUSE_MAX);
        let first = current.map_or(now, |(first, _)| first);
        failures.outage = Some((first, now));
        (now.saturating_duration_since(first) / 4).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    pub(super) fn succeed(&self) {
        *self.0.lock() = Failures::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_key_stops_jobs_and_then_one_tries_it() {
        let (backoff, start) = (JobBackoff::default(), Instant::now());
        backoff.reject_key(start);
        assert_eq!(
            [0_u32, 1, 2].map(|pauses| backoff.jobs_max(start + KEY_PAUSE * pauses)),
            [0, 1, usize::MAX]
        );
    }

    #[test]
    fn the_pause_grows_with_the_outage() {
        let (backoff, start) = (JobBackoff::default(), Instant::now());
        let pause = |seconds| backoff.fail(start + Duration::from_secs(seconds)).as_secs();
        assert_eq!([0, 10, 200, 400, 600, 2000, 2100].map(pause), [5, 5, 50, 100, 120, 5, 25]);
        backoff.succeed();
        assert_eq!(pause(2200), 5);
    }
}
