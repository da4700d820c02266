//! A pull parser for JSON: the caller decides how each value is read.
//!
//! Plain strings and shapes, which every request has, are parsed here, because setting up `serde_json` costs more than
//! parsing them. `serde_json` parses the other small values, and produces the error message for an invalid one.

use std::{borrow::Cow, ops::Range};

use lineside_wire::{Fault, FaultCode, RANK_MAX};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::de::SliceRead;

use crate::number;

/// The depth from which `serde_json` skips a value, which takes no stack. A tensor in a batch of calls is within it.
const SKIP_DEPTH_MAX: usize = 2 * RANK_MAX;

/// Longest message of `serde_json` that is passed on, in bytes. It quotes a string of the wrong type in full.
const MESSAGE_BYTES_MAX: usize = 80;

/// A string that borrows from the JSON unless it contains escapes.
#[derive(Debug, Deserialize)]
pub struct Text<'a>(#[serde(borrow)] pub Cow<'a, str>);

/// A position in a JSON text that has not been validated.
#[derive(Clone, Debug)]
pub struct Cursor<'a> {
    text: &'a [u8],
    at: usize,
    /// The prefix of error messages.
    error_prefix: &'static str,
}

impl<'a> Cursor<'a> {
    /// Starts at the beginning of `text`.
    pub const fn new(text: &'a [u8], error_prefix: &'static str) -> Self {
        Self { text, at: 0, error_prefix }
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    #[inline]
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.text.get(self.at)? {
                b' ' | b'\t' | b'\n' | b'\r' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    /// Returns the number of bytes that have been read.
    #[inline]
    pub const fn position(&self) -> usize {
        self.at
    }

    /// Returns the unread input.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    /// Advances past bytes that the caller has parsed itself.
    #[inline]
    pub fn skip(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Reads the next value.
    ///
    /// # Errors
    /// The value is not valid JSON, or not a `T`.
    pub fn value<T: Deserialize<'a>>(&mut self) -> Result<T, Fault> {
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

    /// Validates the next value, and returns its text. For a tensor, that is several times as fast as `serde_json`.
    ///
    /// # Errors
    /// The value is not valid JSON.
    pub fn raw(&mut self) -> Result<&'a str, Fault> {
        let span = self.span()?;
        std::str::from_utf8(&self.text[span]).map_err(|_| self.fault("the text is not UTF-8"))
    }

    /// Like [`Self::raw`], for a text that is known to be UTF-8. Returns where the value is.
    ///
    /// # Errors
    /// The value is not valid JSON.
    #[inline(always)]
    pub fn span(&mut self) -> Result<Range<usize>, Fault> {
        self.peek();
        let start = self.at;
        self.skip_value(SKIP_DEPTH_MAX).map(|()| start..self.at)
    }

    #[inline(always)]
    fn skip_value(&mut self, depth: usize) -> Result<(), Fault> {
        self.peek();
        match number::length(self.rest()) {
            Some(length) => self.at += length,
            None => self.skip_other(depth)?,
        }
        Ok(())
    }

    /// Skips numbers that a comma follows. Its position stays in a register, which halves the time for a tensor.
    fn skip_numbers(&mut self) {
        let mut rest = self.rest();
        while let Some(length) = number::length(rest) {
            let ([b',', b' ', next @ ..] | [b',', next @ ..]) = &rest[length..] else { break };
            rest = next;
        }
        self.at = self.text.len() - rest.len();
    }

    fn skip_other(&mut self, depth: usize) -> Result<(), Fault> {
        match self.peek() {
            Some(b'[') if depth > 0 => self.array(|cursor| {
                cursor.skip_numbers();
                cursor.skip_value(depth - 1)
            }),
            Some(b'{') if depth > 0 => self.members(|cursor| {
                // A name that is only passed on may hold half a surrogate pair.
                cursor.skip_string()?;
                cursor.require(b':', "a colon")?;
                cursor.skip_value(depth - 1)
            }),
            Some(b'"') => self.skip_string(),
            _ => self.value::<IgnoredAny>().map(drop),
        }
    }

    #[inline]
    fn skip_string(&mut self) -> Result<(), Fault> {
        match self.plain_string() {
            Some(_) => Ok(()),
            None => self.value::<IgnoredAny>().map(drop),
        }
    }

    /// Reads a string.
    ///
    /// # Errors
    /// The next value is not a valid string.
    #[inline]
    pub fn string(&mut self) -> Result<Cow<'a, str>, Fault> {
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
        let length = plain_length(rest);
        (rest.get(length) == Some(&b'"')).then(|| {
            self.at += length + 2;
            &rest[..length]
        })
    }

    /// Reads an array of up to [`RANK_MAX`] integers from 0 to `i64::MAX`. For any other value, returns `None` without
    /// consuming it.
    #[inline]
    pub fn dims(&mut self) -> Option<Vec<u64>> {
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
    pub fn object(
        &mut self,
        mut field: impl FnMut(&mut Self, &[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.members(|cursor| {
            let unescaped;
            let name = match cursor.plain_string() {
                Some(name) => name,
                None => {
                    unescaped = cursor.value::<Text<'a>>()?;
                    unescaped.0.as_bytes()
                }
            };
            cursor.require(b':', "a colon")?;
            field(cursor, name)
        })
    }

    /// Reads an object. `member` is called at the quote before each name, and must read up to the end of its value.
    #[inline]
    fn members(&mut self, mut member: impl FnMut(&mut Self) -> Result<(), Fault>) -> Result<(), Fault> {
        self.require(b'{', "an object, {...}")?;
        if self.eat(b'}') {
            return Ok(());
        }
        loop {
            if self.peek() != Some(b'"') {
                return Err(self.expected("a name in quotes"));
            }
            member(self)?;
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
    pub fn array(&mut self, mut entry: impl FnMut(&mut Self) -> Result<(), Fault>) -> Result<(), Fault> {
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
    #[inline]
    pub fn end(&mut self) -> Result<(), Fault> {
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.fault(&format!("trailing characters after the JSON, at byte {}", self.at))),
        }
    }

    /// Skips `byte`, which `what` names.
    ///
    /// # Errors
    /// Something else comes next.
    #[inline]
    pub fn require(&mut self, byte: u8, what: &str) -> Result<(), Fault> {
        if self.eat(byte) { Ok(()) } else { Err(self.expected(what)) }
    }

    /// Skips `byte` if it comes next, and returns whether it did.
    #[inline]
    pub fn eat(&mut self, byte: u8) -> bool {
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

    /// Converts an error of `serde_json`.
    #[cold]
    fn serde_error(&self, error: &serde_json::Error) -> Fault {
        self.fault(&format!("{}, in the value at byte {}", message(error), self.at))
    }

    /// Returns a fault with this message, after the cursor's prefix.
    #[cold]
    pub fn fault(&self, problem: &str) -> Fault {
        Fault::new(FaultCode::InvalidParams, format!("{}: {problem}", self.error_prefix))
    }
}

/// The message of an error without its position, which is relative to the start of a value.
pub(crate) fn message(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let text = text.rsplit_once(" at line ").map_or(text.as_str(), |(text, _)| text);
    let (text, cut) = text.split_at(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    format!("{text}{}", if cut.is_empty() { "" } else { "…" })
}

/// The number of ASCII characters at the start of `text` that need no escape in a string, eight at a time (SWAR).
#[inline]
fn plain_length(text: &[u8]) -> usize {
    const ONES: u64 = 0x0101_0101_0101_0101;
    let (words, rest) = text.as_chunks();
    for (at, word) in words.iter().enumerate() {
        let bytes = u64::from_le_bytes(*word);
        // A byte's high bit is set where it is below the subtrahend. A borrow only affects the bytes after it.
        let equal = |byte: u8| (bytes ^ (ONES * u64::from(byte))).wrapping_sub(ONES);
        let others = (bytes | bytes.wrapping_sub(ONES * 0x20) | equal(b'"') | equal(b'\\')) & (ONES * 0x80);
        if others != 0 {
            return 8 * at + others.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len()
        + rest.iter().take_while(|byte| matches!(byte, b' '..=0x7f) && !b"\"\\".contains(byte)).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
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
        assert!(Cursor::new(deep.as_bytes(), "no JSON").raw().is_ok());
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
        let piece = prop_oneof![3 => joined(PIECES, 4), 1 => joined(&[b"a", b"plain text", b"\\n", b"\x1f", b"\xc3\xbc"], 6), 1 => prop::collection::vec(any::<u8>(), 0..3)];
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

    /// JSON of any kind, valid or nearly so.
    fn documents() -> impl Strategy<Value = Vec<u8>> {
        let leaf = prop_oneof![
            8 => " ?-?(0|[1-9][0-9]{0,20})(\\.[0-9]{1,20})?([eE][-+]?[0-9]{1,22})?\n?|true|null|\"a\"".prop_map(String::into_bytes),
            1 => "[-+.01e ]{0,5}|tru|nulll".prop_map(String::into_bytes),
            1 => strings(),
        ];
        leaf.prop_recursive(20, 24, 3, |inner| {
            let forms = [
                "[|,|]",
                "[|,|]",
                r#"{"a":|,"\u0062" :|}"#,
                r#"{"\ud800":|,"b":|}"#,
                "[| |]",
                "[|,|,]",
                "[|,|}",
            ];
            (prop::sample::select(forms.to_vec()), prop::collection::vec(inner, 0..3)).prop_map(
                |(form, values)| {
                    let parts = Vec::from_iter(form.split('|').map(str::as_bytes));
                    [parts[0], &values.join(parts[1]), parts[2]].concat()
                },
            )
        })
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
        fn a_skipped_value_is_valid_exactly_if_serde_json_says_so(text in documents()) {
            let mut cursor = Cursor::new(&text, "");
            let ours = cursor.raw().ok().filter(|_| cursor.end().is_ok());
            prop_assert_eq!(ours, serde_json::from_slice::<&RawValue>(&text).ok().map(RawValue::get));
        }

        #[test]
        fn dims_are_those_that_serde_json_gives(text in shapes()) {
            let (mut ours, mut reference) = (Cursor::new(text.as_bytes(), ""), Cursor::new(text.as_bytes(), ""));
            let expected = reference.value::<Vec<i64>>().ok().filter(|dims| dims.len() <= RANK_MAX);
            let expected: Option<Vec<u64>> = expected.and_then(|dims| dims.into_iter().map(|dim| dim.try_into().ok()).collect());
            let end = if expected.is_some() { reference.at } else { 0 };
            prop_assert_eq!((ours.dims(), ours.at), (expected, end));
        }
    }
}
