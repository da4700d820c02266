//! Keeps a timer that is due soon while there is much to do.
//!
//! For a timer that is due before all others, tokio wakes its own thread: a system call to write, and another look at the
//! sockets. Nearly every call sets one, for its deadline or to notice a stall. Where another timer is due before that, both
//! are spared.

use std::time::Duration;

use tokio::{runtime::Handle, time::sleep};
use tokio_util::sync::CancellationToken;

/// How soon the timer is due while there is much to do: before the timers of calls and connections.
const BUSY: Duration = Duration::from_millis(10);

/// The same while there is little, and how long it takes to notice that this has changed.
const IDLE: Duration = Duration::from_secs(2);

/// Much is when the thread has gone to sleep so many times a second, or more: ten times as often as for this timer.
const SLEEPS_PER_SECOND: u64 = 1_000;

/// Runs until the mesh closes.
pub(crate) async fn run(closing: CancellationToken) {
    let metrics = Handle::current().metrics();
    let mut due = IDLE;
    let mut before = metrics.worker_park_count(0);
    while closing.run_until_cancelled(sleep(due)).await.is_some() {
        let sleeps = metrics.worker_park_count(0);
        due = next(due, sleeps - before);
        before = sleeps;
    }
}

/// When the timer is due next, by how often the thread slept in the time before.
fn next(passed: Duration, sleeps: u64) -> Duration {
    let much = u128::from(SLEEPS_PER_SECOND) * passed.as_millis() / 1_000;
    if much <= u128::from(sleeps) { BUSY } else { IDLE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timer_follows_the_calls() {
        assert_eq!(next(IDLE, 1_999), IDLE);
        assert_eq!(next(IDLE, 2_000), BUSY);
        assert_eq!(next(BUSY, 10), BUSY);
        // One for the timer itself, and a few for gossip.
        assert_eq!(next(BUSY, 4), IDLE);
    }
}
