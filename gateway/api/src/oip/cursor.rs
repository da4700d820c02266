//! A pull parser for JSON: the caller decides how each value is read.
//!
//! Plain strings and shapes, which every request has, are parsed here, because setting up `serde_json` costs more than
//! parsing them. `serde_json` parses the other small values, and produces the error message for an invalid one.

use std::borrow::Cow;

use lineside_gateway_core::json::bounded::Text;
use lineside_wire::{Fault, RANK_MAX};
use serde::Deserialize;
use serde_json::de::SliceRead;

use super::{excerpt, invalid, number};

/// Whether a byte is an ASCII character that needs no escape in a string.
const IS_PLAIN: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = b' ';
    while byte.is_ascii() {
        table[byte as usize] = byte != b'"' && byte != b'\\';
        byte += 1;
    }
    table
};

/// A position in a JSON text that has not been validated.
pub(super) struct Cursor<'a> {
    text: &'a [u8],
    at: usize,
    /// The prefix of error messages.
    error_prefix: &'static str,
}

impl<'a> Cursor<'a> {
    pub(super) const fn new(text: &'a [u8], error_prefix: &'static str) -> Self {
        Self { text, at: 0, error_prefix }
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    #[inline]
    pub(super) fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.text.get(self.at)? {
                b' ' | b'\t' | b'\n' | b'\r' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    /// Returns the unread input.
    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    /// Advances past bytes that the caller has parsed itself.
    pub(super) fn skip(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Reads the next value.
    ///
    /// # Errors
    /// The value is not valid JSON, or not a `T`.
    pub(super) fn value<T: Deserialize<'a>>(&mut self) -> Result<T, Fault> {
        self.peek();
        let text = self.rest();
        let mut values = serde_json::StreamDeserializer::<SliceRead<'a>, T>::new(SliceRead::new(text));
        match values.next() {
            Some(Ok(value)) => {
                self.at += values.byte_offset();
                Ok(value)
            }
            Some(Err(error)) => Err(self.serde_error(&error)),
            None => Err(self.unexpected_eof()),
        }
    }

    /// Reads a string.
    ///
    /// # Errors
    /// The next value is not a valid string.
    #[inline]
    pub(super) fn string(&mut self) -> Result<Cow<'a, str>, Fault> {
        match self.plain_string().map(std::str::from_utf8) {
            Some(Ok(text)) => Ok(Cow::Borrowed(text)),
            _ => self.value().map(|Text(text)| text),
        }
    }

    /// Reads an ASCII string without escapes. For any other value, returns `None` without consuming it.
    #[inline]
    fn plain_string(&mut self) -> Option<&'a [u8]> {
        self.peek().filter(|byte| *byte == b'"')?;
        let rest = self.text.get(self.at + 1..)?;
        let length = rest.iter().position(|byte| !IS_PLAIN[usize::from(*byte)])?;
        (rest[length] == b'"').then(|| {
            self.at += length + 2;
            &rest[..length]
        })
    }

    /// Reads an array of up to [`RANK_MAX`] integers from 0 to `i64::MAX`. For any other value, returns `None` without
    /// consuming it.
    pub(super) fn dims(&mut self) -> Option<Vec<u64>> {
        let mut ahead = Self { ..*self };
        ahead.eat(b'[').then_some(())?;
        let mut dims = Vec::with_capacity(RANK_MAX);
        while !ahead.eat(b']') {
            if dims.len() == RANK_MAX || !(dims.is_empty() || ahead.eat(b',')) {
                return None;
            }
            // No sign is accepted: `serde_json` parses -0 as a float.
            ahead.peek().filter(u8::is_ascii_digit)?;
            let (dim, length) = number::integer::<i64>(ahead.rest())?;
            dims.push(dim.unsigned_abs());
            ahead.skip(length.get());
        }
        self.at = ahead.at;
        Some(dims)
    }

    /// Reads an object. `field` is called with each key in UTF-8, and must read its value.
    ///
    /// # Errors
    /// The next value is not an object, or `field` fails.
    pub(super) fn object(
        &mut self,
        mut field: impl FnMut(&mut Self, &[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.require(b'{', "an object, {...}")?;
        if self.eat(b'}') {
            return Ok(());
        }
        loop {
            let unescaped;
            let name = match self.plain_string() {
                Some(name) => name,
                None if self.peek() == Some(b'"') => {
                    unescaped = self.value::<Text<'a>>()?;
                    unescaped.0.as_bytes()
                }
                None => return Err(self.expected("a name in quotes")),
            };
            self.require(b':', "a colon")?;
            field(self, name)?;
            if self.eat(b'}') {
                return Ok(());
            }
            self.require(b',', "a comma or }")?;
        }
    }

    /// Reads an array. `entry` is called once for each element, and must read it.
    ///
    /// # Errors
    /// The next value is not an array, or `entry` fails.
    pub(super) fn array(
        &mut self,
        mut entry: impl FnMut(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.require(b'[', "an array, [...]")?;
        if self.eat(b']') {
            return Ok(());
        }
        loop {
            entry(self)?;
            if self.eat(b']') {
                return Ok(());
            }
            self.require(b',', "a comma or ]")?;
        }
    }

    /// Checks that the input has ended.
    ///
    /// # Errors
    /// Anything but whitespace follows.
    pub(super) fn end(&mut self) -> Result<(), Fault> {
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.fault(&format!("trailing characters after the JSON, at byte {}", self.at))),
        }
    }

    #[inline]
    fn require(&mut self, byte: u8, what: &str) -> Result<(), Fault> {
        if self.eat(byte) { Ok(()) } else { Err(self.expected(what)) }
    }

    /// Skips `byte` if it comes next, and returns whether it did.
    #[inline]
    fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    #[cold]
    fn expected(&self, what: &str) -> Fault {
        if self.at == self.text.len() {
            return self.unexpected_eof();
        }
        self.fault(&format!("expected {what} at byte {}", self.at))
    }

    fn unexpected_eof(&self) -> Fault {
        self.fault(&format!("EOF: the JSON ends too early, at byte {}", self.text.len()))
    }

    /// Converts an error of `serde_json`. Its position is replaced, because it is relative to the start of the value.
    #[cold]
    fn serde_error(&self, error: &serde_json::Error) -> Fault {
        let text = error.to_string();
        let text = text.rsplit_once(" at line ").map_or(text.as_str(), |(text, _)| text);
        // `serde_json` quotes a string of the wrong type in full, so truncate the message.
        self.fault(&format!("{}, in the value at byte {}", excerpt(text), self.at))
    }

    /// Returns a fault with this message, after the cursor's prefix.
    #[cold]
    pub(super) fn fault(&self, problem: &str) -> Fault {
        invalid(format!("{}: {problem}", self.error_prefix))
    }
}

/// Returns the message for a duplicate key.
#[cold]
pub(super) fn duplicate(field: &[u8]) -> String {
    format!("duplicate field `{}`", field.escape_ascii())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::de::IgnoredAny;
    use serde_json::value::RawValue;

    use super::*;

    /// Parses an object of arrays, and returns `key=element` for each element.
    fn walk(text: &str) -> Result<Vec<String>, String> {
        let mut cursor = Cursor::new(text.as_bytes(), "no JSON");
        let mut seen = Vec::new();
        let walked = cursor.object(|cursor, name| {
            cursor.array(|cursor| {
                let raw: &RawValue = cursor.value()?;
                seen.push(format!("{}={raw}", name.escape_ascii()));
                Ok(())
            })
        });
        walked.and_then(|()| cursor.end()).map_err(|fault| fault.message)?;
        Ok(seen)
    }

    #[test]
    fn values_are_visited_in_order() {
        assert_eq!(
            walk(r#" { "a" : [ 1 , {"x":[2]} ] , "\u0062":[],"c":["]"]} "#),
            Ok(vec!["a=1".to_owned(), r#"a={"x":[2]}"#.to_owned(), r#"c="]""#.to_owned(),])
        );
        assert_eq!(walk("{}"), Ok(vec![]));
    }

    #[test]
    fn invalid_json_is_reported_with_its_position() {
        for (text, expected) in [
            ("", "EOF"),
            ("[]", "expected an object, {...} at byte 0"),
            ("{\"a\"", "EOF"),
            ("{\"a\":", "EOF"),
            ("{\"a\":1}", "expected an array, [...] at byte 5"),
            ("{\"a\":[}", "expected value"),
            ("{\"a\":[1 2]}", "expected a comma or ] at byte 8"),
            ("{\"a\":[1,]}", "expected value"),
            ("{\"a\":[1],}", "expected a name in quotes at byte 9"),
            ("{a:[1]}", "expected a name in quotes at byte 1"),
            ("{\"a\":[1]", "EOF"),
            ("{\"a\":[1]} x", "trailing characters"),
            ("{\"a\":[tru]}", "expected ident"),
            ("{\"a\":[1x]}", "trailing characters"),
            ("{\"\\ud800\":[1]}", "in the value at byte 1"),
        ] {
            let problem = walk(text).unwrap_err();
            assert!(problem.contains(expected), "{text}: {problem}");
        }
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        assert!(Cursor::new(deep.as_bytes(), "no JSON").value::<IgnoredAny>().is_ok());
    }

    /// Concatenates up to `count` of these pieces, in any order.
    fn joined(pieces: &'static [&'static [u8]], count: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(pieces), 0..=count).prop_map(|pieces| pieces.concat())
    }

    /// Strings, valid or nearly so.
    fn strings() -> impl Strategy<Value = Vec<u8>> {
        const PIECES: &[&[u8]] = &[
            b"a",
            b"name",
            b" ",
            b"~",
            b"\x7f",
            b"\x1f",
            b"\n",
            b"\"",
            b"\\",
            b"\\\"",
            b"\\n",
            b"\\u0062",
            b"\\ud800",
            b"\xc3\xbc",
            b"\xc3",
            b"\xff",
        ];
        let piece = prop_oneof![3 => joined(PIECES, 4), 1 => prop::collection::vec(any::<u8>(), 0..3)];
        (" ?\"|[ 1n\\[]?", piece, "\"?")
            .prop_map(|(before, text, after)| [before.as_bytes(), &text, after.as_bytes()].concat())
    }

    /// Arrays of integers, valid or nearly so.
    fn shapes() -> impl Strategy<Value = String> {
        let dim = prop_oneof![
            12 => "[ \n]?(0|[1-9][0-9]{0,9})[ \t]?",
            1 => "|-0|-1|01|1\\.0|1e2|1 2|1x|null|\\[1\\]|922337203685477580[78]|1844674407370955161[56]",
        ];
        (prop_oneof![9 => " ?\\[ ?", 1 => ".?"], prop::collection::vec(dim, 0..11), "\\].?|\\]|.?")
            .prop_map(|(before, dims, after)| format!("{before}{}{after}", dims.join(",")))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]

        #[test]
        fn string_has_the_value_end_and_error_that_serde_json_gives(text in strings()) {
            let (mut ours, mut reference) = (Cursor::new(&text, ""), Cursor::new(&text, ""));
            prop_assert_eq!(ours.string().map(Cow::into_owned), reference.value::<String>());
            prop_assert_eq!(ours.at, reference.at);
        }

        #[test]
        fn member_has_the_name_that_serde_json_gives(name in strings()) {
            let text = [b"{", &name[..], b":1}"].concat();
            let (mut cursor, mut names) = (Cursor::new(&text, ""), Vec::new());
            let read = cursor.object(|cursor, name| {
                names.push(name.to_vec());
                cursor.value::<u8>().map(drop)
            });
            let reference = serde_json::from_slice::<std::collections::BTreeMap<String, u8>>(&text).ok();
            prop_assert_eq!(
                read.and_then(|()| cursor.end()).ok().map(|()| names),
                reference.map(|object| object.into_keys().map(String::into_bytes).collect::<Vec<_>>())
            );
        }

        #[test]
        fn dims_are_those_that_serde_json_gives(text in shapes()) {
            let (mut ours, mut reference) = (Cursor::new(text.as_bytes(), ""), Cursor::new(text.as_bytes(), ""));
            let expected = reference.value::<Vec<i64>>().ok().and_then(|dims| crate::oip::dims_of(&dims).ok());
            let end = if expected.is_some() { reference.at } else { 0 };
            prop_assert_eq!((ours.dims(), ours.at), (expected, end));
        }
    }
}
