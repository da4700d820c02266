//! Exponential backoff between connection attempts.

use std::time::Duration;

use lineside_wire::backoff;
use tokio::time::sleep;

/// The first delay before reconnecting. It doubles with each attempt.
const DELAY_MIN: Duration = Duration::from_millis(500);

/// The longest delay, which bounds how late a broker's return is noticed after a long outage.
const DELAY_MAX: Duration = Duration::from_secs(15);

/// The delay before the next connection attempt.
pub(crate) struct Backoff(backoff::Backoff);

impl Default for Backoff {
    fn default() -> Self {
        Self(backoff::Backoff::new(DELAY_MIN, DELAY_MAX))
    }
}

impl Backoff {
    /// Resets the delay if the connection that ended had lasted longer than [`DELAY_MAX`].
    pub(crate) fn reset_if_stable(&mut self, uptime: Duration) {
        if uptime > DELAY_MAX {
            self.0.reset();
        }
    }

    pub(crate) async fn wait(&mut self) {
        // Jitter keeps the members from all reconnecting at once when their broker returns.
        sleep(self.0.after_failure().mul_f64(rand::random_range(0.5..1.0))).await;
    }
}
