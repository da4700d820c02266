//! Durations as the integers of the wire and of reports.

use std::time::Duration;

/// Returns the whole microseconds of a duration, saturating at `u64::MAX`.
#[must_use]
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
