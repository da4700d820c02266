//! Strict MessagePack validation: one pass over a document before anything is decoded or allocated.
//!
//! Accepts exactly what JSON-RPC's objects need: nil, booleans, numbers, UTF-8 text, byte strings, arrays and maps with
//! distinct text keys, nested at most [`DEPTH_MAX`] deep, and no trailing bytes. This protects the typed decoder from
//! deep recursion, lengths that exceed the input, and duplicate keys.

/// The maximum nesting depth of a document. The protocol's messages need 6. Stack use stays at hundreds of bytes.
pub const DEPTH_MAX: usize = 16;

/// The maximum number of entries in a map. The keys of open maps are remembered, so this and [`DEPTH_MAX`] bound that
/// memory: 192 KiB.
pub const MAP_ENTRIES_MAX: usize = 512;

/// A violation of strict MessagePack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDocument {
    /// The bytes end within a value.
    #[error("the document ends within a value at byte {at}")]
    Truncated {
        /// The offset of the first missing byte.
        at: usize,
    },
    /// Bytes follow the document.
    #[error("{count} bytes follow the document")]
    TrailingBytes {
        /// The number of trailing bytes.
        count: usize,
    },
    /// The nesting exceeds [`DEPTH_MAX`].
    #[error("nested deeper than {DEPTH_MAX} levels at byte {at}")]
    TooDeep {
        /// The offset of the container that exceeds the limit.
        at: usize,
    },
    /// A map key occurs twice.
    #[error("a map has the same key twice at byte {at}")]
    DuplicateKey {
        /// The offset of the second occurrence.
        at: usize,
    },
    /// A map key is not a string.
    #[error("a map key that is not a string at byte {at}")]
    KeyNotText {
        /// The offset of the key.
        at: usize,
    },
    /// A map with too many entries.
    #[error("a map of more than {MAP_ENTRIES_MAX} entries at byte {at}")]
    TooManyEntries {
        /// The offset of the map.
        at: usize,
    },
    /// A marker that our documents never hold: 0xc1 or an extension type.
    #[error("byte {marker:#04x} at {at} begins no value that is allowed here")]
    ForbiddenMarker {
        /// The marker byte.
        marker: u8,
        /// The offset of the marker.
        at: usize,
    },
    /// Text that is not UTF-8.
    #[error("text that is not UTF-8 at byte {at}")]
    NotUtf8 {
        /// The offset of the text.
        at: usize,
    },
    /// The document has the wrong type.
    #[error("{expected} was expected at byte {at}")]
    Unexpected {
        /// The expected type.
        expected: &'static str,
        /// The offset of the value.
        at: usize,
    },
}

/// Walks over `bytes` and checks that they are exactly one value.
pub(crate) fn check(bytes: &[u8]) -> Result<(), InvalidDocument> {
    let mut walk = Walk::over(bytes);
    walk.value(0)?;
    walk.end()
}

/// Validates that `bytes` are exactly one map, and calls `visit` with each key and encoded value. The visited entries
/// are only valid if the result is `Ok`.
pub(crate) fn members<'a>(
    bytes: &'a [u8],
    visit: impl FnMut(&'a [u8], &'a [u8]),
) -> Result<(), InvalidDocument> {
    let mut walk = Walk::over(bytes);
    let ValueHead::Map(count) = walk.open()? else {
        return Err(InvalidDocument::Unexpected { expected: "a map", at: 0 });
    };
    walk.map(count, 0, visit)?;
    walk.end()
}

/// Validates that `bytes` are exactly one array, and returns its encoded elements.
pub(crate) fn elements(bytes: &[u8], count_max: usize) -> Result<Vec<&[u8]>, InvalidDocument> {
    let mut walk = Walk::over(bytes);
    let ValueHead::Array(count) = walk.open()? else {
        return Err(InvalidDocument::Unexpected { expected: "an array", at: 0 });
    };
    if count_max < count {
        return Err(InvalidDocument::TooManyEntries { at: 0 });
    }
    let mut elements = Vec::with_capacity(count);
    for _ in 0..count {
        elements.push(walk.value(1)?);
    }
    walk.end()?;
    Ok(elements)
}

/// A value whose marker and length have been read, but not its contents.
enum ValueHead {
    /// A scalar or a byte string of this length, whose bytes need no validation.
    Opaque(usize),
    Text(usize),
    Array(usize),
    Map(usize),
}

/// A position in a document. Only arrays and maps cost a function call: a call costs more than checking a short value.
struct Walk<'a> {
    length: usize,
    rest: &'a [u8],
    /// The keys of the maps that are open, each with its offset; those of the innermost map are last.
    keys: Vec<(&'a [u8], usize)>,
}

impl<'a> Walk<'a> {
    fn over(bytes: &'a [u8]) -> Self {
        Self { length: bytes.len(), rest: bytes, keys: Vec::with_capacity(2 * COMPARED_MAX) }
    }

    const fn at(&self) -> usize {
        self.length - self.rest.len()
    }

    #[inline(always)]
    fn take(&mut self, count: usize) -> Result<&'a [u8], InvalidDocument> {
        let Some((taken, rest)) = self.rest.split_at_checked(count) else {
            return Err(InvalidDocument::Truncated { at: self.length });
        };
        self.rest = rest;
        Ok(taken)
    }

    /// A big-endian length of `width` bytes.
    #[inline(always)]
    fn length(&mut self, width: usize) -> Result<usize, InvalidDocument> {
        Ok(self.take(width)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
    }

    /// Reads a marker, by the table of formats in MessagePack's specification.
    #[inline(always)]
    fn open(&mut self) -> Result<ValueHead, InvalidDocument> {
        let marker = self.take(1)?[0];
        Ok(match marker {
            0xa0..=0xbf => ValueHead::Text(usize::from(marker & 0x1f)),
            // Small integers, nil, false and true.
            0x00..=0x7f | 0xe0..=0xff | 0xc0 | 0xc2 | 0xc3 => ValueHead::Opaque(0),
            0x80..=0x8f => ValueHead::Map(usize::from(marker & 0x0f)),
            0x90..=0x9f => ValueHead::Array(usize::from(marker & 0x0f)),
            // Unsigned, signed and floating-point numbers.
            0xcc | 0xd0 => ValueHead::Opaque(1),
            0xcd | 0xd1 => ValueHead::Opaque(2),
            0xce | 0xd2 | 0xca => ValueHead::Opaque(4),
            0xcf | 0xd3 | 0xcb => ValueHead::Opaque(8),
            // Byte strings.
            0xc4 => ValueHead::Opaque(self.length(1)?),
            0xc5 => ValueHead::Opaque(self.length(2)?),
            0xc6 => ValueHead::Opaque(self.length(4)?),
            0xd9 => ValueHead::Text(self.length(1)?),
            0xda => ValueHead::Text(self.length(2)?),
            0xdb => ValueHead::Text(self.length(4)?),
            0xdc => ValueHead::Array(self.length(2)?),
            0xdd => ValueHead::Array(self.length(4)?),
            0xde => ValueHead::Map(self.length(2)?),
            0xdf => ValueHead::Map(self.length(4)?),
            0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => {
                return Err(InvalidDocument::ForbiddenMarker { marker, at: self.at() - 1 });
            }
        })
    }

    /// Reads a string. Nearly all are short and ASCII, which is faster to check than UTF-8.
    #[inline(always)]
    fn text(&mut self, length: usize) -> Result<&'a [u8], InvalidDocument> {
        let is_ascii = length <= ascii_prefix(self.rest);
        let bytes = self.take(length)?;
        if !is_ascii && std::str::from_utf8(bytes).is_err() {
            return Err(InvalidDocument::NotUtf8 { at: self.at() - length });
        }
        Ok(bytes)
    }

    /// Validates one value at nesting level `depth`, and returns its bytes.
    #[inline(always)]
    fn value(&mut self, depth: usize) -> Result<&'a [u8], InvalidDocument> {
        let start = self.rest;
        match self.open()? {
            ValueHead::Opaque(length) => _ = self.take(length)?,
            ValueHead::Text(length) => _ = self.text(length)?,
            ValueHead::Array(_) | ValueHead::Map(_) if depth >= DEPTH_MAX => {
                return Err(InvalidDocument::TooDeep { at: self.length - start.len() });
            }
            ValueHead::Array(count) => self.array(count, depth)?,
            ValueHead::Map(count) => self.map(count, depth, ignore)?,
        }
        Ok(&start[..start.len() - self.rest.len()])
    }

    /// Validates the elements of an array at nesting level `depth`.
    fn array(&mut self, count: usize, depth: usize) -> Result<(), InvalidDocument> {
        for _ in 0..count {
            self.value(depth + 1)?;
        }
        Ok(())
    }

    /// Validates the entries of a map at nesting level `depth`, and calls `visit` with each.
    fn map(
        &mut self,
        count: usize,
        depth: usize,
        mut visit: impl FnMut(&'a [u8], &'a [u8]),
    ) -> Result<(), InvalidDocument> {
        if count > MAP_ENTRIES_MAX {
            return Err(InvalidDocument::TooManyEntries { at: self.at() });
        }
        let outer = self.keys.len();
        let (mut seen, mut seen_twice) = (0, 0);
        for _ in 0..count {
            let at = self.at();
            let ValueHead::Text(length) = self.open()? else {
                return Err(InvalidDocument::KeyNotText { at });
            };
            let key = self.text(length)?;
            self.keys.push((key, at));
            let bit = hash_bit(key);
            seen_twice |= seen & bit;
            seen |= bit;
            visit(key, self.value(depth + 1)?);
        }
        // Keys with different bits differ.
        let repeated = if seen_twice == 0 { None } else { first_repeated(&mut self.keys[outer..]) };
        self.keys.truncate(outer);
        repeated.map_or(Ok(()), |at| Err(InvalidDocument::DuplicateKey { at }))
    }

    const fn end(&self) -> Result<(), InvalidDocument> {
        match self.rest.len() {
            0 => Ok(()),
            count => Err(InvalidDocument::TrailingBytes { count }),
        }
    }
}

const fn ignore(_key: &[u8], _value: &[u8]) {}

/// How many of the first 16 bytes are ASCII, counted from the start; 0 where there are fewer than 16.
#[inline(always)]
fn ascii_prefix(bytes: &[u8]) -> usize {
    const HIGH_BITS: u128 = u128::from_le_bytes([0x80; 16]);
    bytes
        .first_chunk()
        .map_or(0, |chunk| (u128::from_le_bytes(*chunk) & HIGH_BITS).trailing_zeros() as usize / 8)
}

/// One of 64 bits, the same for equal keys, and different for most fields of one struct.
#[inline(always)]
fn hash_bit(key: &[u8]) -> u64 {
    let middle = key.get(key.len() / 2).map_or(0, |byte| usize::from(*byte));
    1 << (middle.wrapping_add(key.len().wrapping_mul(2)) % 64)
}

/// Up to this many keys are compared pairwise, which is cheaper than sorting them.
const COMPARED_MAX: usize = 8;

/// Returns the offset of the first duplicate key.
///
/// Large maps are sorted rather than compared pairwise, so that a document's cost stays in proportion to its size.
fn first_repeated(keys: &mut [(&[u8], usize)]) -> Option<usize> {
    if keys.len() <= COMPARED_MAX {
        let repeats = |at: &usize| keys[..*at].iter().any(|(key, _)| *key == keys[*at].0);
        return (1..keys.len()).find(repeats).map(|at| keys[at].1);
    }
    keys.sort_unstable();
    keys.windows(2).filter(|pair| pair[0].0 == pair[1].0).map(|pair| pair[1].1).min()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_hundred_thousand_levels_are_refused_at_the_seventeenth() {
        let bomb = vec![0x91; 100_000];
        assert_eq!(check(&bomb), Err(InvalidDocument::TooDeep { at: DEPTH_MAX }));
        let mut deep = vec![0x91; DEPTH_MAX];
        deep.push(0xc0);
        assert_eq!(check(&deep), Ok(()));
    }

    #[test]
    fn a_length_without_its_bytes_is_an_error_and_no_allocation() {
        assert!(matches!(check(&[0xdd, 0xff, 0xff, 0xff, 0xff]), Err(InvalidDocument::Truncated { .. })));
        assert!(matches!(check(&[0xc6, 0xff, 0xff, 0xff, 0xff]), Err(InvalidDocument::Truncated { .. })));
        assert!(matches!(
            check(&[0xdf, 0xff, 0xff, 0xff, 0xff]),
            Err(InvalidDocument::TooManyEntries { .. })
        ));
    }

    #[test]
    fn each_broken_document_says_what_is_wrong() {
        assert_eq!(check(&[0xc0, 0xc0]), Err(InvalidDocument::TrailingBytes { count: 1 }));
        assert_eq!(check(&[0xc1]), Err(InvalidDocument::ForbiddenMarker { marker: 0xc1, at: 0 }));
        assert_eq!(check(&[0xd4, 1, 2]), Err(InvalidDocument::ForbiddenMarker { marker: 0xd4, at: 0 }));
        assert_eq!(check(b"\x82\xa1a\x01\xa1a\x02"), Err(InvalidDocument::DuplicateKey { at: 4 }));
        assert_eq!(check(b"\x82\xa1a\x92\x01\xa1x\xa1a\x02"), Err(InvalidDocument::DuplicateKey { at: 7 }));
        assert_eq!(check(b"\x81\x01\x02"), Err(InvalidDocument::KeyNotText { at: 1 }));
        assert_eq!(check(b"\xa1\xff"), Err(InvalidDocument::NotUtf8 { at: 1 }));
        assert_eq!(check(b""), Err(InvalidDocument::Truncated { at: 0 }));
        assert!(matches!(members(b"\x90", ignore), Err(InvalidDocument::Unexpected { .. })));
    }

    #[test]
    fn of_several_repeated_keys_the_first_is_named() {
        let document = b"\x85\xa1b\xc0\xa1a\xc0\xa1b\xc0\xa1a\xc0\xa1b\xc0";
        assert_eq!(check(document), Err(InvalidDocument::DuplicateKey { at: 7 }));
        // The same key in a nested map is not a duplicate.
        assert_eq!(check(b"\x82\xa1a\x81\xa1a\xc0\xa1b\x81\xa1a\xc0"), Ok(()));
    }

    #[test]
    fn full_maps_within_each_other_are_walked_once() {
        // Nested maps, each the first value of its parent, around as many numbers as fit. Rescanning them for every key
        // would take seconds.
        let mut document = Vec::new();
        for _ in 0..DEPTH_MAX - 1 {
            document.extend_from_slice(b"\xde\x02\x00\xa20x");
        }
        document.extend_from_slice(b"\xdc\x75\x30");
        document.extend(std::iter::repeat_n(0, 30_000));
        for _ in 0..DEPTH_MAX - 1 {
            for number in 1..512_u16 {
                document.push(0xa2);
                document.extend([b'0' + (number % 64) as u8, b'0' + (number / 64) as u8, 0xc0]);
            }
        }
        assert!(document.len() < 64 << 10, "{} bytes fit no frame", document.len());
        assert_eq!(check(&document), Ok(()));
    }

    #[test]
    fn members_are_the_bytes_of_their_values() {
        let document = b"\x82\xa2id\x07\xa6method\xa5infer";
        let mut seen = Vec::new();
        members(document, |key, value| seen.push([key, value])).unwrap();
        assert_eq!(seen, [[&b"id"[..], b"\x07"], [b"method", b"\xa5infer"]]);
    }

    #[test]
    fn every_marker_has_the_length_that_rmp_reads() {
        use rmp::Marker::{self, Ext8, Ext16, Ext32, FixExt1, FixExt2, FixExt4, FixExt8, FixExt16, Reserved};
        use serde::{Deserialize as _, de::IgnoredAny};

        for marker in 0..=u8::MAX {
            // A length of two in each width, before distinct keys with nil as their values.
            let width = match marker {
                0xc4 | 0xd9 => 1,
                0xc5 | 0xda | 0xdc | 0xde => 2,
                0xc6 | 0xdb | 0xdd | 0xdf => 4,
                _ => 0,
            };
            let mut bytes = [&[marker], &2_u32.to_be_bytes()[4 - width..]].concat();
            let is_map = matches!(Marker::from_u8(marker), Marker::FixMap(_) | Marker::Map16 | Marker::Map32);
            for key in b'a'..=b'z' {
                bytes.extend(if is_map { [0xa1, key, 0xc0] } else { [key; 3] });
            }
            let forbidden = [Reserved, Ext8, Ext16, Ext32, FixExt1, FixExt2, FixExt4, FixExt8, FixExt16];
            let expected = if forbidden.contains(&Marker::from_u8(marker)) {
                InvalidDocument::ForbiddenMarker { marker, at: 0 }
            } else {
                let mut rest = &bytes[..];
                IgnoredAny::deserialize(&mut rmp_serde::Deserializer::new(&mut rest)).unwrap();
                InvalidDocument::TrailingBytes { count: rest.len() }
            };
            assert_eq!(check(&bytes), Err(expected), "{marker:#04x}");
        }
    }

    #[test]
    fn a_byte_that_is_not_utf8_is_found_wherever_it_stands() {
        for (length, after) in (1..32).flat_map(|length| [(length, 0), (length, 20)]) {
            let text = [vec![0xa0 | length as u8], vec![b'a'; length]].concat();
            let after = [vec![0xc4, after], vec![0xff; usize::from(after)]].concat();
            for container in [0x92, 0x81] {
                let sound = [&[container], &text[..], &after[..]].concat();
                assert_eq!(check(&sound), Ok(()));
                for at in 2..2 + length {
                    let mut broken = sound.clone();
                    broken[at] = 0x80;
                    assert_eq!(check(&broken), Err(InvalidDocument::NotUtf8 { at: 2 }));
                }
            }
        }
    }

    proptest! {
        #[test]
        fn a_map_is_rejected_exactly_if_a_key_repeats(keys in prop::collection::vec("[abé]{0,3}", 0..15)) {
            let mut document = vec![0x80 | keys.len() as u8];
            for key in &keys {
                rmp::encode::write_str(&mut document, key).unwrap();
                document.push(0xc0);
            }
            let distinct: std::collections::BTreeSet<_> = keys.iter().collect();
            prop_assert_eq!(check(&document).is_ok(), distinct.len() == keys.len());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _checked = (check(&bytes), members(&bytes, ignore), elements(&bytes, 8));
        }
    }
}
