//! Durations as people write them, and as the integers of the wire and of reports.
//!
//! One grammar serves settings, model settings, options and headers: `250us`, `5ms`, `1.5s`, `2m`, `1h30m`, `7d`.

use std::{fmt, time::Duration};

/// The units with their nanoseconds, largest first.
const UNITS: [(&str, u128); 6] = [
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
];

/// Parses one or more numbers with their units, which are added.
///
/// Returns `None` if a number has no unit, because `deadline = 5` is ambiguous, or if it is negative or too large.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut sum = Duration::ZERO;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c: char| c.is_ascii_alphabetic())?);
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(tail.len()));
        let (_, nanos) = UNITS.iter().find(|(name, _)| *name == unit)?;
        sum = sum.checked_add(term(number.trim(), *nanos)?)?;
        if tail.is_empty() {
            return Some(sum);
        }
        rest = tail;
    }
}

/// Formats the whole microseconds of a duration, in the largest unit up to hours that divides them.
///
/// Days are left out, because not every release reads them in its settings.
#[must_use]
pub fn display(duration: Duration) -> impl fmt::Display {
    let nanos = duration.as_micros() * 1000;
    let unit = UNITS[1..].iter().find(|(_, unit)| nanos > 0 && nanos.is_multiple_of(*unit));
    fmt::from_fn(move |f| match unit {
        Some((name, unit)) => write!(f, "{}{name}", nanos / unit),
        None => f.write_str("0s"),
    })
}

/// Returns the whole microseconds of a duration, saturating at `u64::MAX`.
#[must_use]
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Multiplies a unit by a decimal number. Whole numbers are exact, and fractions are rounded to a nanosecond.
fn term(number: &str, unit_nanos: u128) -> Option<Duration> {
    let nanos = match number.parse::<u128>() {
        Ok(whole) => whole.checked_mul(unit_nanos)?,
        Err(_) => {
            (number.parse::<f64>().ok().filter(|number| *number >= 0.0)? * unit_nanos as f64).round() as u128
        }
    };
    (nanos <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(nanos))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_form_is_read() {
        for (text, micros) in [
            ("250us", 250),
            ("0s", 0),
            (" 5 s ", 5_000_000),
            ("1.5s", 1_500_000),
            (".5s", 500_000),
            ("+1.s", 1_000_000),
            ("0.025h", 90_000_000),
            ("1h30m", 5_400_000_000),
            ("1m 500ms", 60_500_000),
            ("7d", 604_800_000_000),
        ] {
            assert_eq!(parse(text), Some(Duration::from_micros(micros)), "{text}");
        }
    }

    #[test]
    fn malformed_durations_are_rejected() {
        let too_long = "18446744073709551615h";
        for text in
            ["", "5", "s", "-5s", "1.5.5s", "1,5s", "5sec", "5S", "1h30", "1e3s", "infs", "1ä", too_long]
        {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn the_largest_exact_unit_is_written() {
        let text = |ms| display(Duration::from_millis(ms)).to_string();
        assert_eq!([0, 1500, 120_000, 86_400_000].map(text), ["0s", "1500ms", "2m", "24h"]);
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_back(micros in any::<u64>(), shift in 0..64) {
            let duration = Duration::from_micros(micros >> shift);
            prop_assert_eq!(parse(&display(duration).to_string()), Some(duration));
        }

        #[test]
        fn decimal_fractions_equal_integer_arithmetic(thousandths in 0_u128..10_000_000, unit in 0..UNITS.len()) {
            let (name, nanos) = UNITS[unit];
            let text = format!("{}.{:03}{name}", thousandths / 1000, thousandths % 1000);
            let exact = thousandths * nanos / 1000;
            // A float has 53 bits.
            prop_assert!(parse(&text).unwrap().as_nanos().abs_diff(exact) <= exact >> 51, "{}", text);
        }

        #[test]
        fn no_text_panics(text in "[0-9.+ dhmsuä-]{0,50}") {
            let _either = parse(&text);
        }
    }
}
