//! Exponential backoff between connection attempts.

use std::time::Duration;

use tokio::time::sleep;

/// The first pause before another attempt to connect; it doubles.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// The longest: so soon a broker is noticed that was gone for an hour.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The pauses between attempts to connect: each is twice as long as the one before.
pub(crate) struct Pauses(Duration);

impl Default for Pauses {
    fn default() -> Self {
        Self(PAUSE_MIN)
    }
}

impl Pauses {
    /// They begin anew after a connection that lasted for a while.
    pub(crate) fn after(&mut self, connection: Duration) {
        if connection > PAUSE_MAX {
            *self = Self::default();
        }
    }

    pub(crate) async fn wait(&mut self) {
        // Not all members at once, when their broker is back.
        sleep(self.0.mul_f64(rand::random_range(0.5..1.0))).await;
        self.0 = (self.0 * 2).min(PAUSE_MAX);
    }
}
