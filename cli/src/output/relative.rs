//! Formats times, durations, sizes and percentages for people.

use std::time::Duration;

use time::UtcDateTime;

/// The units of a relative time with their lengths in seconds, largest first.
const UNITS: [(&str, u64); 4] = [("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];

/// The smallest count at which a unit is used: `119s` is more precise than `1m`.
const UNIT_COUNT_MIN: u64 = 2;

/// Formats an age: `3s`, `12m`, `5d`.
pub(crate) fn ago(elapsed: Duration) -> String {
    if elapsed < Duration::from_secs(1) {
        return "now".to_owned();
    }
    short(elapsed.as_secs())
}

/// Formats the time from `now` until `moment`, both in seconds since 1970. Returns `expired` if it has passed, and an
/// empty string if it is 0, which means unknown.
pub(crate) fn until(moment: u64, now: u64) -> String {
    match moment {
        0 => String::new(),
        moment if moment <= now => "expired".to_owned(),
        moment => short(moment - now),
    }
}

/// Formats a time in seconds since 1970 as a date: `2026-11-24 10:07 UTC`.
pub(crate) fn utc(moment: u64) -> String {
    // `time` ends at the year 9999. The calendar repeats every 400 years, so whole cycles are added to the year instead.
    const CYCLE_SECONDS: u64 = 146_097 * 86_400;
    let time = UtcDateTime::UNIX_EPOCH + Duration::from_secs(moment % CYCLE_SECONDS);
    let year = u64::from(time.year().unsigned_abs()) + 400 * (moment / CYCLE_SECONDS);
    let (month, day, hour, minute) = (u8::from(time.month()), time.day(), time.hour(), time.minute());
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02} UTC")
}

/// Formats a clock offset, positive if the clock is ahead: `+12m`, `-3h`, `0s`.
pub(crate) fn ahead(ahead_ms: i64) -> String {
    match ahead_ms.unsigned_abs() / 1000 {
        0 => "0s".to_owned(),
        seconds => format!("{}{}", if ahead_ms > 0 { '+' } else { '-' }, short(seconds)),
    }
}

/// Formats a percentage with one decimal. Returns an empty string if `whole` is 0.
pub(crate) fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        return String::new();
    }
    // Counters stay far below 2^53.
    format!("{:.1}", 100.0 * part as f64 / whole as f64)
}

/// Formats a duration in microseconds with three significant digits: `870us`, `1.25ms`, `31.0ms`, `2.10s`.
pub(crate) fn time_us(micros: u64) -> String {
    let scaled = |value: f64, unit: &str| {
        let decimals = if value < 10.0 { 2 } else { usize::from(value < 100.0) };
        format!("{value:.decimals$}{unit}")
    };
    match micros {
        0..1_000 => format!("{micros}us"),
        1_000..1_000_000 => scaled(micros as f64 / 1e3, "ms"),
        _ => scaled(micros as f64 / 1e6, "s"),
    }
}

/// Formats a number of bytes in binary units.
pub(crate) fn size(bytes: u64) -> String {
    let units = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, power)| 1 << power <= bytes) {
        // Truncated to one decimal place.
        Some((unit, power)) => {
            let tenths = (bytes >> (power - 10)).saturating_mul(10) >> 10;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes} B"),
    }
}

fn short(seconds: u64) -> String {
    let unit = UNITS.iter().find(|(_, size)| UNIT_COUNT_MIN * size <= seconds);
    let (name, size) = unit.unwrap_or(&UNITS[UNITS.len() - 1]);
    format!("{}{name}", seconds / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_times_use_the_largest_unit_with_a_count_of_at_least_two() {
        let formatted = |seconds| ago(Duration::from_secs(seconds));
        assert_eq!(ago(Duration::from_millis(900)), "now");
        assert_eq!(
            [formatted(1), formatted(119), formatted(120), formatted(7_199), formatted(7_200)],
            ["1s", "119s", "2m", "119m", "2h"]
        );
        assert_eq!(formatted(86_400 * 365), "365d");
    }

    #[test]
    fn a_past_time_has_expired() {
        assert_eq!(until(0, 50), "");
        assert_eq!(until(50, 50), "expired");
        assert_eq!(until(86_400 * 30 + 50, 50), "30d");
    }

    #[test]
    fn a_time_is_formatted_as_a_date_in_utc() {
        assert_eq!(utc(0), "1970-01-01 00:00 UTC");
        assert_eq!(utc(1_795_514_820), "2026-11-24 10:07 UTC");
        assert_eq!([951_782_399, 951_782_400].map(utc), ["2000-02-28 23:59 UTC", "2000-02-29 00:00 UTC"]);
        assert_eq!([4_107_542_399, 4_107_542_400].map(utc), ["2100-02-28 23:59 UTC", "2100-03-01 00:00 UTC"]);
        assert_eq!(utc(1_798_761_599), "2026-12-31 23:59 UTC");
        assert_eq!(utc(u64::MAX), "584554051223-11-09 07:00 UTC");
    }

    #[test]
    fn a_clock_offset_has_a_sign() {
        let formatted = [0, 999, -999, 1_000, -119_000, 10_800_000].map(ahead);
        assert_eq!(formatted, ["0s", "0s", "0s", "+1s", "-119s", "+3h"]);
        assert!(ahead(i64::MIN).starts_with('-'));
    }

    #[test]
    fn short_times_have_three_digits() {
        let formatted = [0, 870, 1_250, 31_000, 310_000, 2_100_000].map(time_us);
        assert_eq!(formatted, ["0us", "870us", "1.25ms", "31.0ms", "310ms", "2.10s"]);
    }

    #[test]
    fn a_percentage_of_zero_is_empty() {
        assert_eq!(percent(0, 0), "");
        assert_eq!(percent(1, 3), "33.3");
    }
}
