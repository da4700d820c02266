//! Keeps a short timer armed under load, which makes other timers cheaper to register.
//!
//! When a new timer is the earliest, tokio wakes its own driver, at the cost of a write and another poll of the
//! sockets. Nearly every call sets a deadline or a stall timer. An earlier sentinel saves both system calls.

use std::time::Duration;

use tokio::{runtime::Handle, time::sleep};
use tokio_util::sync::CancellationToken;

/// The interval under load: shorter than the timers of calls and connections.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);

/// The interval when idle, and thus the delay until load is detected.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The park rate at which the worker counts as busy: ten times what the sentinel itself causes.
const BUSY_PARKS_PER_SECOND: u64 = 1_000;

/// Runs until the mesh closes.
pub(crate) async fn run(closing: CancellationToken) {
    let metrics = Handle::current().metrics();
    let mut interval = IDLE_INTERVAL;
    let mut parks_before = metrics.worker_park_count(0);
    while closing.run_until_cancelled(sleep(interval)).await.is_some() {
        let parks = metrics.worker_park_count(0);
        interval = next_interval(interval, parks - parks_before);
        parks_before = parks;
    }
}

/// Chooses the next interval from how often the worker parked during the last one.
fn next_interval(elapsed: Duration, parks: u64) -> Duration {
    let threshold = u128::from(BUSY_PARKS_PER_SECOND) * elapsed.as_millis() / 1_000;
    if threshold <= u128::from(parks) { BUSY_INTERVAL } else { IDLE_INTERVAL }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timer_follows_the_calls() {
        assert_eq!(next_interval(IDLE_INTERVAL, 1_999), IDLE_INTERVAL);
        assert_eq!(next_interval(IDLE_INTERVAL, 2_000), BUSY_INTERVAL);
        assert_eq!(next_interval(BUSY_INTERVAL, 10), BUSY_INTERVAL);
        // One for the timer itself, and a few for gossip.
        assert_eq!(next_interval(BUSY_INTERVAL, 4), IDLE_INTERVAL);
    }
}
