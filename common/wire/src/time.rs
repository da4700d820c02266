//! The system time, and timestamps for clients and stores.

use std::time::{Duration, SystemTime};

use time::{OffsetDateTime, UtcDateTime, format_description::well_known::Rfc3339};

/// Formats milliseconds since 1970 as `2026-12-24T06:00:00.250Z`: always with milliseconds, so that the texts sort.
pub fn text(at: u64) -> String {
    let at = UtcDateTime::from_unix_timestamp_nanos(i128::from(at) * 1_000_000).unwrap_or(UtcDateTime::MAX);
    let (hour, minute, second, ms) = at.as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", at.date())
}

/// Parses a time from 1970 on, with a `Z` or an offset at its end.
pub fn parse(text: &str) -> Option<u64> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    u64::try_from(at.unix_timestamp_nanos().div_euclid(1_000_000)).ok()
}

/// Returns the days of the month that has `day`. Days count from 1970, in UTC.
#[must_use]
pub fn month_of(day: u64) -> std::ops::Range<u64> {
    let seconds = day.saturating_mul(86_400).try_into().unwrap_or(i64::MAX);
    let date = UtcDateTime::from_unix_timestamp(seconds).unwrap_or(UtcDateTime::MAX);
    let first = day - u64::from(date.day() - 1);
    first..first + u64::from(date.month().length(date.year()))
}

/// Returns the system time, for I/O drivers. Decision logic takes the time as an argument, so that tests can control
/// it.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "all others call this function")]
pub fn wall_clock() -> SystemTime {
    SystemTime::now()
}

/// Returns the time since 1970, or zero for an earlier one.
#[must_use]
pub fn since_epoch(at: SystemTime) -> Duration {
    at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Returns the seconds since 1970.
#[must_use]
pub fn unix_seconds(at: SystemTime) -> u64 {
    since_epoch(at).as_secs()
}

/// Returns the milliseconds since 1970.
#[must_use]
pub fn unix_ms(at: SystemTime) -> u64 {
    u64::try_from(since_epoch(at).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_the_same_after_writing_and_reading_it() {
        assert_eq!(text(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(text(1_798_092_000_250), "2026-12-24T06:00:00.250Z");
        for day in (0..100_000).step_by(13) {
            let at = day * 86_400_000 + 86_399_999;
            assert_eq!(parse(&text(at)), Some(at), "{}", text(at));
        }
    }

    #[test]
    fn a_moment_can_be_written_in_several_ways_and_not_in_others() {
        for same in
            ["2026-12-24T06:00:00Z", "2026-12-24t07:00:00.0+01:00", "2026-12-24 00:30:00.000000-05:30"]
        {
            assert_eq!(parse(same), Some(1_798_092_000_000), "{same}");
        }
        let wrong = [
            "",
            "tomorrow",
            "2026-12-24",
            "2026-12-24T06:00:00",
            "2026-02-29T06:00:00Z",
            "2026-13-01T06:00:00Z",
            "2026-12-24T24:00:00Z",
            "2026-12-24T06:00:00.Z",
            "2026-12-24T06:00:00+1",
            "1969-12-31T23:59:59Z",
            "2026-12-2äT06:00:00Z",
        ];
        for wrong in wrong {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
