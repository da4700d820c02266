//! Tells that a camera is overdue long before `camera_timeout`, so that a standby can take over. Pure state.

use std::time::{Duration, Instant};

/// Shortest silence after which a camera is overdue. It outlasts one lost packet, which Aravis repeats after 500 ms.
pub(crate) const OVERDUE_MIN: Duration = Duration::from_millis(800);

/// Usual waits after which a slow camera is overdue.
const OVERDUE_WAITS: u32 = 3;

/// The usual wait moves by one part in this many with each image.
const SMOOTHING: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    /// When the wait for the next image began.
    since: Option<Instant>,
    usual_wait: Option<Duration>,
    due: Option<Instant>,
}

impl Watchdog {
    /// Begins the wait for an image.
    pub(crate) fn expect_image(&mut self, now: Instant) {
        let wait = OVERDUE_MIN.max(self.usual_wait.unwrap_or_default() * OVERDUE_WAITS);
        (self.since, self.due) = (Some(now), Some(now + wait));
    }

    /// Ends that wait.
    pub(crate) fn record_image(&mut self, now: Instant) {
        self.due = None;
        if let Some(since) = self.since.take() {
            let wait = now.saturating_duration_since(since);
            self.usual_wait = Some((self.usual_wait.unwrap_or(wait) * (SMOOTHING - 1) + wait) / SMOOTHING);
        }
    }

    /// For a camera whose signs of life are not its images.
    pub(crate) fn set_due(&mut self, due: Instant) {
        self.due = Some(due);
    }

    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.due.is_some_and(|due| due < now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first tenth of a second at which a camera is overdue, after these waits for its images.
    fn overdue_after_ms(waits_ms: &[u64]) -> Option<u64> {
        let (mut watchdog, mut now) = (Watchdog::default(), tokio::time::Instant::now().into_std());
        for wait in waits_ms {
            watchdog.expect_image(now);
            now += Duration::from_millis(*wait);
            watchdog.record_image(now);
        }
        now += Duration::from_secs(60);
        assert!(!watchdog.is_overdue(now), "no image is expected");
        watchdog.expect_image(now);
        (0..9000).step_by(100).find(|ms| watchdog.is_overdue(now + Duration::from_millis(*ms)))
    }

    #[test]
    fn camera_is_overdue_within_a_second_unless_it_is_always_slow() {
        assert_eq!(overdue_after_ms(&[40; 9]), Some(900));
        assert_eq!(overdue_after_ms(&[1000; 9]), Some(3100));
        assert_eq!(overdue_after_ms(&[40, 4000, 40, 40, 40, 40, 40, 40]), Some(900));
    }
}
