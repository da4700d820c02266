//! JSON as scripting languages write it: `100.0` for a whole number, and a string that was cut within a character. Pure.

use bytes::Bytes;
pub use lineside_wire::whole;

/// The length of an escape such as `\ud83d`.
const ESCAPE_BYTES: usize = 6;

/// Replaces each escaped half of a surrogate pair that lacks its other half with U+FFFD. A valid body is not copied.
///
/// JavaScript counts in UTF-16, so a client that truncates a text can split an emoji.
pub fn repair_surrogates(body: Bytes) -> Bytes {
    let mut repaired: Option<Vec<u8>> = None;
    let mut at = 0;
    while let Some(distance) = body.get(at..).and_then(|rest| memchr::memchr(b'\\', rest)) {
        at += distance;
        at += match code_unit(&body, at) {
            Some(0xd800..0xdc00) if matches!(code_unit(&body, at + ESCAPE_BYTES), Some(0xdc00..0xe000)) => {
                2 * ESCAPE_BYTES
            }
            Some(0xd800..0xe000) => {
                let repaired = repaired.get_or_insert_with(|| body.to_vec());
                repaired[at..at + ESCAPE_BYTES].copy_from_slice(br"\ufffd");
                ESCAPE_BYTES
            }
            // The escaped character may be a backslash itself.
            _ => 2,
        };
    }
    repaired.map_or(body, Bytes::from)
}

/// Returns the value of the `\u` that begins at `at`.
fn code_unit(json: &[u8], at: usize) -> Option<u32> {
    let digits = json.get(at..at + ESCAPE_BYTES)?.strip_prefix(br"\u")?;
    digits.iter().try_fold(0, |unit, digit| Some(unit * 16 + char::from(*digit).to_digit(16)?))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    proptest! {
        #[test]
        fn a_repaired_string_is_the_lossy_decoding_of_its_utf16(
            units in vec(select(vec![0x5c_u16, 0x75, 0xe9, 0xd7ff, 0xd800, 0xdbff, 0xdc00, 0xdfff, 0xe000]), 0..12),
        ) {
            let escape = |unit: &u16| match unit {
                0x5c => r"\\".to_owned(),
                0x75 => "u".to_owned(),
                _ => format!(r"\u{unit:04X}"),
            };
            let json = format!("\"{}\"", units.iter().map(escape).collect::<String>());
            let text: String = serde_json::from_slice(&repair_surrogates(json.into())).unwrap();
            prop_assert_eq!(text, String::from_utf16_lossy(&units));
        }
    }

    #[test]
    fn anything_else_stays_as_it_is() {
        for json in [r#""\\ud83d""#, r#""\ud83d\ude00""#, r"\ud83", "\\", r"\u+83d", ""] {
            assert_eq!(repair_surrogates(Bytes::from_static(json.as_bytes())), json);
        }
    }
}
