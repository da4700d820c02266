//! Parses JSON numbers directly into their target type, so that integers stay exact and an FP32 is rounded only once.
//!
//! Most numbers in a tensor are short, and take a fast path: one multiplication or division of exact operands. If that
//! cannot guarantee correct rounding, the standard library's parser is used.

use std::num::NonZeroUsize;

/// Powers of ten that an `f64` holds exactly.
const POWERS: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18,
    1e19, 1e20, 1e21, 1e22,
];

/// The maximum number of digits that always fit in a `u64`.
const DIGITS_MAX: usize = 19;

/// An `f64` represents every integer up to this one exactly.
const EXACT_MAX: u64 = 1 << 53;

/// An approximate `f64` within this many ULPs of the midpoint between two FP32s cannot be rounded safely. Its error is
/// less than two ULPs.
const MIDPOINT_MARGIN_ULPS: u64 = 4;

/// A decimal number as written: sign, digits and power of ten.
struct Decimal {
    negative: bool,
    /// Meaningless if there are more than [`DIGITS_MAX`] digits.
    digits: u64,
    count: usize,
    exponent: i64,
    /// The position of the decimal separator.
    point: Option<usize>,
    length: NonZeroUsize,
}

/// Parses the number at the start of `text` as an FP32, and returns it with its length in bytes. Returns `None` if it
/// is not a JSON number, or is out of range.
#[inline(always)]
pub fn fp32(text: &[u8]) -> Option<(f32, NonZeroUsize)> {
    let decimal = parse_decimal(text, |byte| byte == b'.')?;
    let value = match decimal.nearest_fp32() {
        Some(value) => f32::from_bits(value.to_bits() | u32::from(decimal.negative) << 31),
        None => token(text, decimal.length)?.parse().ok()?,
    };
    value.is_finite().then_some((value, decimal.length))
}

/// Like [`fp32`], for an FP64.
#[inline(always)]
pub fn fp64(text: &[u8]) -> Option<(f64, NonZeroUsize)> {
    let decimal = parse_decimal(text, |byte| byte == b'.')?;
    let value = decimal.exact().or_else(|| token(text, decimal.length)?.parse().ok())?;
    value.is_finite().then_some((value, decimal.length))
}

/// Parses a cell of CSV that is one number without an exponent, and with a point or a comma as its decimal separator.
/// Also returns the position of that. Returns `None` for any other text, and for some with more than 15 digits.
#[inline(always)]
pub fn short_decimal(text: &[u8]) -> Option<(f64, Option<usize>)> {
    let decimal = parse_decimal(text, |byte| matches!(byte, b'.' | b','))?;
    let characters = usize::from(decimal.negative) + decimal.count + usize::from(decimal.point.is_some());
    decimal.exact().filter(|_| characters == text.len()).map(|value| (value, decimal.point))
}

/// Parses the integer at the start of `text`. Returns `None` if it is not a valid `T`, or has a fraction or an
/// exponent.
#[inline]
pub fn integer<T: TryFrom<i64> + TryFrom<u64>>(text: &[u8]) -> Option<(T, NonZeroUsize)> {
    let negative = text.first() == Some(&b'-');
    let start = usize::from(negative);
    let (digits, end) = digits(text, start, 0);
    if !is_integer(text, start, end) || matches!(text.get(end), Some(b'.' | b'e' | b'E')) {
        return None;
    }
    let digits = match end - start {
        0..=DIGITS_MAX => digits,
        _ => std::str::from_utf8(&text[start..end]).ok()?.parse().ok()?,
    };
    let value = if negative {
        T::try_from(0_i64.checked_sub_unsigned(digits)?).ok()?
    } else {
        T::try_from(digits).ok()?
    };
    Some((value, NonZeroUsize::new(end)?))
}

/// Returns the length of the number at the start of `text`, if there is one.
#[inline(always)]
pub(crate) fn length(text: &[u8]) -> Option<usize> {
    parse_decimal(text, |byte| byte == b'.').map(|decimal| decimal.length.get())
}

/// Returns whether these digits are a JSON integer: not empty, and without a leading zero.
#[inline]
fn is_integer(text: &[u8], start: usize, end: usize) -> bool {
    start < end && (end - start == 1 || text[start] != b'0')
}

#[inline(always)]
fn parse_decimal(text: &[u8], is_point: impl Fn(u8) -> bool) -> Option<Decimal> {
    let negative = text.first() == Some(&b'-');
    let start = usize::from(negative);
    let (mut value, mut at) = digits(text, start, 0);
    if !is_integer(text, start, at) {
        return None;
    }
    let mut count = at - start;
    let mut exponent = 0_i64;
    let point = text.get(at).is_some_and(|byte| is_point(*byte)).then_some(at);
    if point.is_some() {
        let from = at + 1;
        (value, at) = fraction_digits(text, from, value);
        let fraction = at - from;
        if fraction == 0 {
            return None;
        }
        (count, exponent) = (count + fraction, -i64::try_from(fraction).ok()?);
    }
    if let Some(b'e' | b'E') = text.get(at) {
        let is_negative = text.get(at + 1) == Some(&b'-');
        let from = at + 1 + usize::from(matches!(text.get(at + 1), Some(b'-' | b'+')));
        let (power, end) = digits(text, from, 0);
        if end == from {
            return None;
        }
        // Saturate: such a long exponent is left to the standard library's parser anyway.
        let power = if end - from > DIGITS_MAX { i64::MAX } else { i64::try_from(power).unwrap_or(i64::MAX) };
        exponent = exponent.saturating_add(if is_negative { -power } else { power });
        at = end;
    }
    Some(Decimal { negative, digits: value, count, exponent, point, length: NonZeroUsize::new(at)? })
}

impl Decimal {
    /// Returns the absolute value with an error of less than two ULPs. It is correctly rounded if `digits` is exact as
    /// an `f64`.
    #[expect(clippy::cast_precision_loss, reason = "the documented error includes this rounding")]
    #[inline]
    fn approximate(&self) -> Option<f64> {
        if self.count > DIGITS_MAX {
            return None;
        }
        let power = *POWERS.get(usize::try_from(self.exponent.unsigned_abs()).ok()?)?;
        let digits = self.digits as f64;
        Some(if self.exponent < 0 { digits / power } else { digits * power })
    }

    /// Returns the correctly rounded value, if one operation gives it. Signs are random, so they take no branch.
    #[inline]
    fn exact(&self) -> Option<f64> {
        let value = self.approximate().filter(|_| self.digits <= EXACT_MAX)?;
        Some(f64::from_bits(value.to_bits() | u64::from(self.negative) << 63))
    }

    /// Returns the FP32 nearest to the absolute value, or `None` if correct rounding is not guaranteed.
    #[expect(clippy::cast_possible_truncation, reason = "the cast rounds to the nearest FP32")]
    #[inline]
    fn nearest_fp32(&self) -> Option<f32> {
        /// The mantissa bits that an FP64 has and an FP32 lacks.
        const EXTRA_BITS: u64 = (1 << 29) - 1;
        const MIDPOINT: u64 = 1 << 28;
        let value = self.approximate()?;
        if self.digits == 0 {
            return Some(0.0);
        }
        let is_safe = (value.to_bits() & EXTRA_BITS).abs_diff(MIDPOINT) > MIDPOINT_MARGIN_ULPS
            && f64::from(f32::MIN_POSITIVE) <= value
            && value < f64::from(f32::MAX);
        is_safe.then_some(value as f32)
    }
}

/// Appends the digits starting at `at` to `value`. Returns the new value and the position after the digits.
#[inline(always)]
fn digits(text: &[u8], mut at: usize, mut value: u64) -> (u64, usize) {
    while let Some(digit) = text.get(at).map(|byte| byte.wrapping_sub(b'0')).filter(|digit| *digit < 10) {
        value = value.wrapping_mul(10).wrapping_add(u64::from(digit));
        at += 1;
    }
    (value, at)
}

/// Like [`digits`], eight at a time (SWAR). A fraction's length varies, and a loop's end would be mispredicted.
#[inline(always)]
fn fraction_digits(text: &[u8], mut at: usize, mut value: u64) -> (u64, usize) {
    const TENS: [u64; 8] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000];
    while let Some(word) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let bytes = u64::from_le_bytes(*word);
        let values = bytes.wrapping_sub(0x3030_3030_3030_3030);
        // A byte above '9' sets its high bit in the sum, one below '0' in the difference.
        let others = (bytes.wrapping_add(0x4646_4646_4646_4646) | values) & 0x8080_8080_8080_8080;
        if others != 0 {
            let count = others.trailing_zeros() / 8;
            let last = eight_digits(values.unbounded_shl(64 - 8 * count));
            return (value.wrapping_mul(TENS[count as usize]).wrapping_add(last), at + count as usize);
        }
        (value, at) = (value.wrapping_mul(100_000_000).wrapping_add(eight_digits(values)), at + 8);
    }
    digits(text, at, value)
}

/// Combines eight digits, one in each byte and the first in the lowest, into pairs, then fours, then one number.
#[inline(always)]
fn eight_digits(values: u64) -> u64 {
    let pairs = values.wrapping_mul(10).wrapping_add(values >> 8);
    let even = (pairs & 0x0000_00ff_0000_00ff).wrapping_mul(100 + (1_000_000 << 32));
    let odd = ((pairs >> 16) & 0x0000_00ff_0000_00ff).wrapping_mul(1 + (10_000 << 32));
    even.wrapping_add(odd) >> 32
}

fn token(text: &[u8], length: NonZeroUsize) -> Option<&str> {
    std::str::from_utf8(text.get(..length.get())?).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn invalid_json_numbers_are_rejected() {
        for text in
            ["", "-", "+1", "01", "-01", ".5", "1.", "1.e5", "1e", "1e+", "e5", "NaN", "Infinity", "x"]
        {
            assert_eq!(fp32(text.as_bytes()), None, "{text}");
            assert_eq!(fp64(text.as_bytes()), None, "{text}");
        }
        for text in
            ["", "-", "+1", "01", "-01", "1.0", "1e3", "x", "18446744073709551616", "99999999999999999999999"]
        {
            assert_eq!(integer::<u64>(text.as_bytes()), None, "{text}");
        }
        assert_eq!(integer::<i64>(b"9223372036854775808"), None);
        assert_eq!(integer::<i64>(b"-9223372036854775809"), None);
        assert_eq!(integer::<i8>(b"-129"), None);
    }

    #[test]
    fn extreme_integers_are_exact() {
        assert_eq!(
            integer(b"18446744073709551615,").map(|(value, length)| (value, length.get())),
            Some((u64::MAX, 20))
        );
        assert_eq!(integer(b"-9223372036854775808").map(|(value, _)| value), Some(i64::MIN));
        assert_eq!(integer(b"-0").map(|(value, _)| value), Some(0_u8));
        assert_eq!(integer(b"9007199254740993").map(|(value, _)| value), Some(9_007_199_254_740_993_i64));
    }

    /// These numbers are rounded according to their last digit.
    #[test]
    fn boundary_cases_round_like_the_standard_library() {
        for text in [
            "16777217",
            "16777217.0000000001",
            "16777216.9999999999",
            "3.4028235e38",
            "3.4028236e38",
            "3.5e38",
            "1.17549435e-38",
            "1.1754942e-38",
            "1e-45",
            "7e-46",
            "1e-400",
            "1e400",
            "0e999999999999999999999",
            "0.50000002980232238769531250",
            "8388608.5",
            "8388609.5",
            "9007199254740993e-7",
            "123456789012345678901234",
            "1e22",
            "1e23",
            "5e-324",
            "2.2250738585072011e-308",
            "9007199254740993",
            "-0",
            "-0.0",
            "1E5",
            "1e+5",
        ] {
            let expected: f32 = text.parse().expect("a number");
            let found = fp32(text.as_bytes()).map(|(value, length)| (value.to_bits(), length.get()));
            assert_eq!(found, expected.is_finite().then_some((expected.to_bits(), text.len())), "{text}");
            let expected: f64 = text.parse().expect("a number");
            let found = fp64(text.as_bytes()).map(|(value, length)| (value.to_bits(), length.get()));
            assert_eq!(found, expected.is_finite().then_some((expected.to_bits(), text.len())), "{text}");
        }
    }

    proptest! {
        #[test]
        fn floats_match_the_standard_library(
            text in "-?(0|[1-9][0-9]{0,24})(\\.[0-9]{1,24})?([eE][-+]?[0-9]{1,3})?",
            near in any::<u32>(),
        ) {
            // Also test the decimal neighbours of the midpoint between two FP32s.
            let float = f64::from(f32::from_bits(near));
            let midpoint = f64::midpoint(float, f64::from(f32::from_bits(near.wrapping_add(1))));
            let texts = [text, format!("{midpoint}"), format!("{midpoint:e}"), format!("{float}")];
            for text in texts.iter().filter(|text| text.ends_with(|c: char| c.is_ascii_digit())) {
                let expected: f32 = text.parse().expect("a number");
                let found = fp32(text.as_bytes()).map(|(value, _)| value.to_bits());
                prop_assert_eq!(found, expected.is_finite().then(|| expected.to_bits()), "{}", text);
                let expected: f64 = text.parse().expect("a number");
                let found = fp64(text.as_bytes()).map(|(value, _)| value.to_bits());
                prop_assert_eq!(found, expected.is_finite().then(|| expected.to_bits()), "{}", text);
            }
        }

        #[test]
        fn integers_match_the_standard_library(text in "-?(0|[1-9][0-9]{0,21})") {
            prop_assert_eq!(integer(text.as_bytes()).map(|(value, _)| value), text.parse::<i64>().ok());
            prop_assert_eq!(integer(text.as_bytes()).map(|(value, _)| value), text.parse::<i16>().ok());
            if text != "-0" {
                prop_assert_eq!(integer(text.as_bytes()).map(|(value, _)| value), text.parse::<u64>().ok());
            }
        }
    }
}
