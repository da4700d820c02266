//! The only place that reads the system clock.

use std::time::SystemTime;

/// Returns the system time, for I/O drivers. Decision logic takes the time as an argument, so that tests can control
/// it.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "all others call this function")]
pub fn wall_clock() -> SystemTime {
    SystemTime::now()
}
