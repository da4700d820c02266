//! Numbers as spreadsheets write them: decimal commas and thousands separators. Pure.

use serde::{Deserialize, Serialize};

/// Thousands separators that are never a decimal separator: spaces (also no-break and thin) and the Swiss apostrophe.
const GROUP_SEPARATORS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '\u{2019}'];

/// The decimal separator. The other one of the two separates thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Decimal {
    Point,
    Comma,
}

impl Decimal {
    pub(super) const fn separator(self) -> char {
        match self {
            Self::Point => '.',
            Self::Comma => ',',
        }
    }

    pub(super) const fn other(self) -> Self {
        match self {
            Self::Point => Self::Comma,
            Self::Comma => Self::Point,
        }
    }

    /// The number in Rust's notation, if `text` is one with this decimal separator.
    pub(super) fn normalize(self, text: &str) -> Option<String> {
        let (sign, unsigned) = match text.strip_prefix(['-', '\u{2212}']) {
            Some(unsigned) => ("-", unsigned),
            None => ("", text.trim_prefix('+')),
        };
        let (mantissa, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
        let (whole, fraction) = mantissa.split_once(self.separator()).unwrap_or((mantissa, ""));
        let mut normal = sign.to_owned();
        if is_digits(whole) || (exponent.is_empty() && self.is_grouped(whole)) {
            normal.extend(whole.chars().filter(char::is_ascii_digit));
        } else {
            return None;
        }
        if !fraction.is_empty() {
            normal.extend([".", fraction]);
        }
        normal.push_str(exponent);
        normal.parse::<f64>().is_ok().then_some(normal)
    }

    /// Whether it is one to three digits without a leading zero, and then groups of three behind one kind of separator.
    fn is_grouped(self, whole: &str) -> bool {
        let is_separator = |c: &char| *c == self.other().separator() || GROUP_SEPARATORS.contains(c);
        let Some(separator) = whole.chars().find(is_separator) else { return false };
        let mut groups = whole.split(separator);
        let first = groups.next().unwrap_or_default();
        (1..=3).contains(&first.len())
            && is_digits(first)
            && !first.starts_with('0')
            && groups.all(|group| group.len() == 3 && is_digits(group))
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// A number as programs write it, such as `-12.5` or `3,25`, which needs no copy to be read.
#[derive(Debug)]
pub(super) struct Plain {
    /// If its separator is the decimal one.
    pub(super) value: f64,
    pub(super) separator: Option<Decimal>,
    /// Whether that could also separate thousands.
    pub(super) is_ambiguous: bool,
}

impl Plain {
    #[inline]
    pub(super) fn of(text: &str) -> Option<Self> {
        let bytes = text.as_bytes();
        let (value, separator_at) = lineside_json::number::short_decimal(bytes)?;
        let Some(at) = separator_at else {
            return Some(Self { value, separator: None, is_ambiguous: false });
        };
        let separator = Some(if bytes[at] == b'.' { Decimal::Point } else { Decimal::Comma });
        let is_ambiguous = bytes.len() == at + 4 && (1.0..1000.0).contains(&value.abs());
        Some(Self { value, separator, is_ambiguous })
    }
}

/// What a text is as a number, while its decimal separator is unknown.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Invalid,
    /// The same with both separators, in Rust's notation.
    Neutral(String),
    /// A number with only one of them.
    Only(Decimal, String),
    /// `1.234` or `1,234`: a fraction if its separator is the decimal one, else a thousand times that.
    Ambiguous(Decimal),
}

impl Reading {
    pub(super) fn of(text: &str) -> Self {
        if !text.contains(['.', ',']) {
            return Decimal::Point.normalize(text).map_or(Self::Invalid, Self::Neutral);
        }
        match (Decimal::Point.normalize(text), Decimal::Comma.normalize(text)) {
            (None, None) => Self::Invalid,
            (Some(normal), None) => Self::Only(Decimal::Point, normal),
            (None, Some(normal)) => Self::Only(Decimal::Comma, normal),
            (Some(_), Some(_)) if text.contains('.') => Self::Ambiguous(Decimal::Point),
            (Some(_), Some(_)) => Self::Ambiguous(Decimal::Comma),
        }
    }
}

/// The separators that some numbers were seen with.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence([bool; 2]);

impl Evidence {
    pub(super) fn add(&mut self, decimal: Decimal) {
        self.0[decimal as usize] = true;
    }

    pub(super) fn join(&mut self, other: Self) {
        self.0 = [self.0[0] || other.0[0], self.0[1] || other.0[1]];
    }

    pub(super) fn has(self, decimal: Decimal) -> bool {
        self.0[decimal as usize]
    }

    /// The decimal separator of an ambiguous number that is written with `used`.
    ///
    /// Any column can show that it is the decimal separator. Only the number's own column can show that it separates
    /// thousands: a file may join columns from a machine and from a person.
    pub(super) fn resolve(used: Decimal, column: Self, file: Self) -> Option<Decimal> {
        match (column.has(used), column.has(used.other())) {
            (true, true) => None,
            (true, false) => Some(used),
            (false, true) => Some(used.other()),
            (false, false) => (file.has(used) && !file.has(used.other())).then_some(used),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]

        #[test]
        fn a_plain_number_is_read_as_any_other(text in "[-+]?[019]{0,5}[.,]?[019]{0,4}([.,e ]?[019]{0,16})?") {
            let Some(Plain { value, separator, is_ambiguous }) = Plain::of(&text) else { return Ok(()) };
            let normal = separator.unwrap_or(Decimal::Point).normalize(&text).unwrap();
            prop_assert_eq!(normal.parse::<f64>().unwrap().to_bits(), value.to_bits());
            let expected = match separator {
                None => Reading::Neutral(normal),
                Some(used) if is_ambiguous => Reading::Ambiguous(used),
                Some(used) => Reading::Only(used, normal),
            };
            prop_assert_eq!(Reading::of(&text), expected);
        }
    }
}
