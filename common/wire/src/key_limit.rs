//! The rate limit of an API key, and the revisions by which it changes.

use std::{fmt, num::NonZeroU32, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

const DAY: u32 = 86_400;

/// The units of a rate in seconds, each with its spellings. The first spelling is printed.
const UNITS: [(u32, &[&str]); 4] = [
    (1, &["s", "sec", "second"]),
    (60, &["min", "m", "minute"]),
    (3_600, &["h", "hour"]),
    (DAY, &["day", "d"]),
];

/// A number of requests per number of seconds, at least one a day. Written `10`, `0.5` or `100/min`.
///
/// A rate is printed in the unit that it was written in, so `60/min` and `1/s` are not equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "(u32, u32)", into = "(u32, u32)")]
pub struct Rate {
    requests: NonZeroU32,
    seconds: NonZeroU32,
}

/// The error for text or numbers that are no [`Rate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a rate of at least 1/day, such as 10 or 0.5 for each second, 100/min, 1000/h or 5000/day, with at \
     most nine digits"
)]
#[non_exhaustive]
pub struct InvalidRate;

/// An API key's own rate limit, which replaces the gateway's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyLimit {
    /// The sustained rate.
    pub rate: Rate,
    /// The burst size, if it is not the default of [`Self::burst_size`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<NonZeroU32>,
}

/// The limit of a key that was updated, or whose rate [`ApiKey::rate`](crate::ApiKey::rate) cannot hold.
///
/// Of two revisions of one key, the greater wins. All fields are compared, so that every CA host breaks a tie alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyRevision {
    /// The key's public id.
    pub id: ByteArray<8>,
    /// The time of the change in seconds since 1970, or the previous revision plus one if that is greater.
    pub revision: u64,
    /// `None` if the key has the gateway's limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<KeyLimit>,
}

impl Rate {
    /// Returns the requests per second.
    #[must_use]
    pub fn per_second(self) -> f64 {
        f64::from(self.requests.get()) / f64::from(self.seconds.get())
    }

    /// Returns the requests per second, rounded up.
    #[must_use]
    pub const fn rounded_up(self) -> NonZeroU32 {
        self.requests.div_ceil(self.seconds)
    }

    /// Returns the time between two requests, rounded down to a nanosecond.
    #[must_use]
    pub fn interval(self) -> Duration {
        Duration::from_secs(self.seconds.get().into()) / self.requests.get()
    }
}

impl From<NonZeroU32> for Rate {
    fn from(per_second: NonZeroU32) -> Self {
        Self { requests: per_second, seconds: NonZeroU32::MIN }
    }
}

impl From<Rate> for (u32, u32) {
    fn from(Rate { requests, seconds }: Rate) -> Self {
        (requests.get(), seconds.get())
    }
}

impl TryFrom<(u32, u32)> for Rate {
    type Error = InvalidRate;

    fn try_from((requests, seconds): (u32, u32)) -> Result<Self, InvalidRate> {
        let is_daily = u64::from(seconds) <= u64::from(requests) * u64::from(DAY);
        let both = NonZeroU32::new(requests).zip(NonZeroU32::new(seconds)).filter(|_| is_daily);
        both.map(|(requests, seconds)| Self { requests, seconds }).ok_or(InvalidRate)
    }
}

impl FromStr for Rate {
    type Err = InvalidRate;

    fn from_str(text: &str) -> Result<Self, InvalidRate> {
        let (number, unit) = text.split_once('/').unwrap_or((text, "s"));
        let unit = unit.trim().to_ascii_lowercase();
        let (seconds, _) = UNITS.iter().find(|(_, names)| names.contains(&&*unit)).ok_or(InvalidRate)?;
        let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
        let fraction = fraction.trim_end_matches('0');
        if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
            return Err(InvalidRate);
        }
        let scale = u32::try_from(fraction.len()).ok().and_then(|places| 10_u32.checked_pow(places));
        let seconds = scale.and_then(|scale| scale.checked_mul(*seconds));
        let requests = [whole, fraction].concat().parse::<u32>().ok();
        requests.zip(seconds).ok_or(InvalidRate)?.try_into()
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (requests, seconds): (u32, u32) = (*self).into();
        let is_written_in = |unit: u32| {
            let scale = seconds / unit;
            seconds.is_multiple_of(unit) && 10_u32.pow(scale.ilog10()) == scale
        };
        let (unit, names) = UNITS.into_iter().find(|(unit, _)| is_written_in(*unit)).unwrap_or(UNITS[0]);
        write!(f, "{}/{}", f64::from(requests) * f64::from(unit) / f64::from(seconds), names[0])
    }
}

impl KeyLimit {
    /// Creates a limit.
    #[must_use]
    pub const fn new(rate: Rate, burst: Option<NonZeroU32>) -> Self {
        Self { rate, burst }
    }

    /// Returns the limit that the fields `rate` and `burst` of an `ApiKey` describe.
    #[must_use]
    pub fn of_whole(rate: Option<u32>, burst: Option<u32>) -> Option<Self> {
        Some(Self::new(NonZeroU32::new(rate?)?.into(), burst.and_then(NonZeroU32::new)))
    }

    /// Returns the fields `rate` and `burst` of an `ApiKey`. They hold whole numbers, so the rate is rounded up,
    /// and a [`KeyRevision`] has the exact one.
    #[must_use]
    pub fn to_whole(limit: Option<Self>) -> (Option<u32>, Option<u32>) {
        let burst = limit.and_then(|limit| limit.burst).map(NonZeroU32::get);
        (limit.map(|limit| limit.rate.rounded_up().get()), burst)
    }

    /// Returns the requests that are admitted at once: by default one second's worth, rounded up.
    #[must_use]
    pub fn burst_size(self) -> NonZeroU32 {
        self.burst.unwrap_or(self.rate.rounded_up())
    }

    /// Returns whether the burst is replenished within `u32::MAX` seconds. A limiter's times overflow beyond that.
    #[must_use]
    pub fn is_in_range(self) -> bool {
        let (requests, seconds): (u32, u32) = self.rate.into();
        u64::from(self.burst_size().get()) * u64::from(seconds) <= u64::from(requests) * u64::from(u32::MAX)
    }

    /// Returns the limit as JSON output shows it: `{"rate": "30/min", "per_second": 0.5, "burst": 1}`.
    #[must_use]
    pub fn describe(self) -> impl Serialize {
        #[derive(Serialize)]
        struct Description {
            rate: String,
            per_second: f64,
            burst: NonZeroU32,
        }
        Description {
            rate: self.rate.to_string(),
            per_second: self.rate.per_second(),
            burst: self.burst_size(),
        }
    }
}

impl fmt::Display for KeyLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, burst {}", self.rate, self.burst_size())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rate(text: &str) -> Rate {
        text.parse().unwrap()
    }

    #[test]
    fn a_rate_is_printed_in_the_unit_that_it_was_written_in() {
        for (text, printed, interval_ms, rounded_up) in [
            ("10", "10/s", 100, 10),
            ("0.5", "0.5/s", 2_000, 1),
            (".50", "0.5/s", 2_000, 1),
            ("100/min", "100/min", 600, 2),
            (" 30 / Minute ", "30/min", 2_000, 1),
            ("1.5/m", "1.5/min", 40_000, 1),
            ("3600/h", "3600/h", 1_000, 1),
            ("1/d", "1/day", 86_400_000, 1),
        ] {
            let rate = rate(text);
            let seen = (rate.to_string(), rate.interval().as_millis(), rate.rounded_up().get());
            assert_eq!(seen, (printed.to_owned(), interval_ms, rounded_up), "{text}");
        }
        let wrong = ["", ".", "0", "0.0/min", "-1", "+1", "1e3", "0,5", "1/2", "1/", "/s", "NaN", "1.2.3"];
        for text in wrong.into_iter().chain(["0.9/day", "4294967296", "0.00000000001", "1/ms"]) {
            assert_eq!(text.parse::<Rate>(), Err(InvalidRate), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_parsed_rate_equals_the_float_and_is_never_unlimited(
            number in "[0-9]{0,6}(\\.[0-9]{0,6})?",
            unit in 0..UNITS.len(),
        ) {
            let (seconds, names) = UNITS[unit];
            let expected = number.parse::<f64>().unwrap_or(0.0) / f64::from(seconds);
            let Ok(rate) = format!("{number}/{}", names[1]).parse::<Rate>() else {
                prop_assert!(expected * f64::from(DAY) < 1.0 || number.len() > 5, "{number}");
                return Ok(());
            };
            prop_assert!((rate.per_second() / expected - 1.0).abs() < 1e-12);
            prop_assert_eq!(rate.to_string().parse(), Ok(rate));
            let (whole, _) = KeyLimit::to_whole(Some(KeyLimit::new(rate, None)));
            prop_assert_eq!(whole, Some(rate.per_second().ceil() as u32));
        }

        #[test]
        fn any_text_or_pair_is_a_rate_or_an_error(text in "\\PC{0,16}", pair: (u32, u32)) {
            for rate in [text.parse(), Rate::try_from(pair)].into_iter().flatten() {
                prop_assert!(rate.interval() <= Duration::from_secs(DAY.into()), "{rate}");
            }
        }
    }
}
