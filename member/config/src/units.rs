//! Parses and formats sizes: `512B`, `64MiB`.
//!
//! A number always needs its unit, because `body_bytes_max = 5` is ambiguous.

/// Units of size, in bytes: first the binary units, which are used for writing, and then the decimal ones. Each group
/// is ordered largest first.
const SIZES: [(&str, u64); 7] = [
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("B", 1),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("kB", 1_000),
];

/// How many of [`SIZES`] are used for writing: the powers of two and the plain byte.
const SIZES_WRITTEN: usize = 4;

/// A whole number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// Reads `64MiB` or `1.5GiB`, rounded down to a byte; `None` without a unit, or beyond a `u64`.
pub(crate) fn read_size(text: &str) -> Option<Size> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = text.split_at(digits);
    let (_, factor) = SIZES.iter().find(|(name, _)| *name == unit.trim_start())?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let part = u128::from(fraction.parse::<u64>().ok()?) * u128::from(*factor) / scale;
    whole.parse::<u64>().ok()?.checked_mul(*factor)?.checked_add(part.try_into().ok()?).map(Size)
}

/// Formats a size so that [`read_size`] returns the same one.
pub(crate) fn write_size(size: Size) -> String {
    let unit = SIZES[..SIZES_WRITTEN].iter().find(|(_, factor)| size.0 > 0 && size.0.is_multiple_of(*factor));
    unit.map_or_else(|| "0B".to_owned(), |(name, factor)| format!("{}{name}", size.0 / factor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_their_unit() {
        assert_eq!(read_size("64MiB"), Some(Size(64 << 20)));
        assert_eq!(read_size("1GB"), Some(Size(1_000_000_000)));
        assert_eq!(read_size("512B"), Some(Size(512)));
        assert_eq!(read_size("1.5GiB"), Some(Size(3 << 29)));
    }

    #[test]
    fn malformed_values_are_rejected() {
        for text in ["", "64", "MiB", "64mib", "64M", "-1B", "99999999999999GiB"] {
            assert_eq!(read_size(text), None, "{text:?}");
        }
    }

    #[test]
    fn what_is_written_is_read_back() {
        assert_eq!(write_size(Size(64 << 20)), "64MiB");
        assert_eq!(read_size(&write_size(Size(1000))), Some(Size(1000)));
        assert_eq!(write_size(Size(0)), "0B");
    }
}
