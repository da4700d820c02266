//! Decodes text: by its byte order mark, else by its declared charset, else as UTF-8. Nothing is guessed.
//!
//! Notepad adds a byte order mark to UTF-8, PowerShell and spreadsheets write UTF-16, and line endings vary. [`read`]
//! returns the same text for all of these. Test each file parser against all of `variants`.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

/// Why bytes cannot be decoded as text. The message is meant to follow the file's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// The file has another encoding.
    #[error(
        "is not {expected}: line {line} has an invalid byte; save the file as UTF-8 (in Notepad: Save as, Encoding)"
    )]
    OtherEncoding {
        /// The encoding that it was decoded with.
        expected: &'static str,
        /// The line of the first invalid byte, counted from 1.
        line: usize,
    },
    /// The file has NUL bytes: it is UTF-16 without a byte order mark, or binary.
    #[error(
        "contains NUL bytes, so it may be UTF-16: save the file as UTF-8 (in Notepad: Save as, Encoding)"
    )]
    ZeroBytes,
    /// The declared charset is not a label of the WHATWG Encoding Standard.
    #[error("declares the unknown charset \"{0:.40}\": save the file as UTF-8")]
    UnknownCharset(String),
}

/// Decodes a file, removes its byte order mark, and normalises line endings to `\n`.
///
/// # Errors
/// See [`NotText`].
pub fn read(bytes: impl AsRef<[u8]>) -> Result<String, NotText> {
    decode(bytes.as_ref(), None).map(|text| with_line_feeds(text).into_owned())
}

/// Like [`read`], but takes the charset that a sender declared, and preserves line endings.
///
/// # Errors
/// See [`NotText`].
pub fn decode<'a>(bytes: &'a [u8], charset: Option<&str>) -> Result<Cow<'a, str>, NotText> {
    let declared = match charset.filter(|_| Encoding::for_bom(bytes).is_none()) {
        Some(label) => Encoding::for_label_no_replacement(label.as_bytes())
            .ok_or_else(|| NotText::UnknownCharset(label.to_owned()))?,
        None => UTF_8,
    };
    let (text, encoding, is_malformed) = declared.decode(bytes);
    let valid = if is_malformed { text.split('\u{fffd}').next().unwrap_or_default() } else { &text };
    if valid.contains('\0') {
        Err(NotText::ZeroBytes)
    } else if is_malformed {
        Err(NotText::OtherEncoding { expected: encoding.name(), line: 1 + valid.matches('\n').count() })
    } else {
        Ok(text)
    }
}

/// Normalises line endings to `\n`.
#[must_use]
pub fn with_line_feeds(text: Cow<'_, str>) -> Cow<'_, str> {
    if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n").into() } else { text }
}

/// Returns named, equivalent variants of a text, as Windows programs, spreadsheets and old editors save it. For tests.
#[cfg(any(test, feature = "variants"))]
#[must_use]
pub fn variants(clean: &str) -> Vec<(&'static str, Vec<u8>)> {
    let windows = clean.replace('\n', "\r\n");
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> { text.encode_utf16().flat_map(bytes).collect() };
    vec![
        ("a byte order mark", [b"\xef\xbb\xbf", clean.as_bytes()].concat()),
        ("lines of Windows", windows.clone().into_bytes()),
        ("Notepad's UTF-8", [b"\xef\xbb\xbf", windows.as_bytes()].concat()),
        ("PowerShell's UTF-16", utf16(&format!("\u{feff}{windows}"), u16::to_le_bytes)),
        ("UTF-16, big-endian", utf16(&format!("\u{feff}{clean}"), u16::to_be_bytes)),
        ("lines of old Macs", clean.replace('\n', "\r").into_bytes()),
        ("blank lines at the end", format!("{clean}\n \n\n").into_bytes()),
        ("blank lines of Windows at the end", format!("{windows}\r\n\r\n").into_bytes()),
        ("no end of the last line", clean.trim_end_matches('\n').as_bytes().to_vec()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let clean = "Grün\nrot 🔴\n";
        assert_eq!(read(clean).as_deref(), Ok(clean));
        for (variant, bytes) in variants(clean) {
            let text = read(bytes).unwrap_or_else(|error| panic!("{variant}: {error}"));
            assert_eq!(text.trim_end(), clean.trim_end(), "{variant}");
        }
    }

    #[test]
    fn encoding_error_names_the_line_and_the_fix() {
        let error_of = |bytes: &[u8]| format!("labels.txt {}", read(bytes).unwrap_err());
        let windows = error_of(b"rot\ngr\xfcn\n");
        assert!(windows.starts_with("labels.txt is not UTF-8: line 2 has an invalid byte"), "{windows}");
        assert!(windows.contains("save the file as UTF-8"), "{windows}");
        assert!(error_of(b"r\0o\0t\0").contains("UTF-16"));
        assert!(error_of(b"r\0\xfc\0t\0").contains("UTF-16"));
        assert!(error_of(b"\xff\xfer\0o").contains("is not UTF-16LE: line 1"));
        assert!(error_of(b"\xff\xfe\0\xd8").contains("is not UTF-16LE: line 1"));
    }

    #[test]
    fn a_byte_order_mark_precedes_the_declared_charset() {
        assert_eq!(decode(b"\xcd\xc4", Some("windows-1251")).unwrap(), "НД");
        assert_eq!(decode(b"\x83\x7e\x83\x8b", Some("Shift_JIS")).unwrap(), "ミル");
        for charset in ["windows-1251", "utf-8-sig"] {
            assert_eq!(decode("\u{feff}ü".as_bytes(), Some(charset)).unwrap(), "ü");
        }
        let error = |bytes: &[u8], charset| decode(bytes, Some(charset)).unwrap_err().to_string();
        assert!(error(b"a\n\x83", "shift_jis").starts_with("is not Shift_JIS: line 2"));
        assert!(error(b"a", "ebcdic").starts_with("declares the unknown charset \"ebcdic\""));
    }
}
