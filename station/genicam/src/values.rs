//! The notations of a feature's value. Pure.

use crate::{Failure, aravis::Kind};

/// By which share a camera may round a fraction to its own steps.
const FRACTION_ROUNDING_MAX: f64 = 0.01;

/// Aravis writes six digits of a fraction.
const DIGITS_ROUNDING_MAX: f64 = 1e-5;

/// The text to give to Aravis, of which older versions take every boolean but `true` for false.
pub(crate) fn normalize(kind: Kind, value: &str) -> Result<&str, Failure> {
    let is_any = |words: [&str; 2]| words.iter().any(|word| word.eq_ignore_ascii_case(value));
    match kind {
        Kind::Command => Err(Failure::Device("it is a command".to_owned())),
        _ if value.is_empty() => Err(Failure::Device("it is not a command, so it needs a value".to_owned())),
        Kind::Boolean if is_any(["true", "1"]) => Ok("true"),
        Kind::Boolean if is_any(["false", "0"]) => Ok("false"),
        Kind::Boolean => Err(Failure::Device("expected true or false".to_owned())),
        Kind::Enumeration | Kind::Float | Kind::Other => Ok(value),
    }
}

/// Whether a feature that reads as `taken` has the value `wanted`.
pub(crate) fn is_same(kind: Kind, wanted: &str, taken: &str) -> bool {
    let rounding = if kind == Kind::Float { FRACTION_ROUNDING_MAX } else { DIGITS_ROUNDING_MAX };
    let is_close = |wanted: f64| {
        taken.parse::<f64>().is_ok_and(|taken| (wanted - taken).abs() <= rounding * wanted.abs())
    };
    wanted == taken
        // An automatic adjustment turns itself off when it is done.
        || (wanted, taken) == ("Once", "Off")
        || wanted.parse::<f64>().is_ok_and(is_close)
        || prefixed_integer(wanted).is_some_and(is_close)
}

/// A hexadecimal or octal number as C writes it.
fn prefixed_integer(text: &str) -> Option<f64> {
    let (sign, text) = text.strip_prefix('-').map_or((1.0, text), |rest| (-1.0, rest));
    let digits = text.strip_prefix('0')?;
    let (digits, radix) = digits.strip_prefix(['x', 'X']).map_or((digits, 8), |digits| (digits, 16));
    Some(sign * u64::from_str_radix(digits, radix).ok()? as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_the_same_only_in_another_notation() {
        let same =
            [("On", "On"), ("0x10", "16"), ("-0X10", "-16"), ("010", "8"), ("0", "0"), ("Once", "Off")];
        for (wanted, taken) in same {
            assert!(is_same(Kind::Other, wanted, taken), "{wanted}");
        }
        for (wanted, taken) in [("On", "Off"), ("ten", "0"), ("2447", "2448"), ("1.5", "1"), ("0x", "0")] {
            assert!(!is_same(Kind::Other, wanted, taken), "{wanted}");
        }
    }

    #[test]
    fn fraction_may_be_rounded_but_not_clamped() {
        assert!(is_same(Kind::Float, "0.8", "0.799988") && !is_same(Kind::Float, "4.2", "3.99998"));
    }

    #[test]
    fn boolean_has_the_notations_of_aravis() {
        let words = ["True", "1", "FALSE", "0", "yes", ""].map(|word| normalize(Kind::Boolean, word).ok());
        assert_eq!(words, [Some("true"), Some("true"), Some("false"), Some("false"), None, None]);
        assert_eq!(normalize(Kind::Other, "1"), Ok("1"));
    }
}
