//! The one place that reads the system's time.

use std::time::SystemTime;

/// The system's time, for drivers. Code that decides takes it as an argument, so that a test can choose it.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "all others call this function")]
pub fn wall_clock() -> SystemTime {
    SystemTime::now()
}
