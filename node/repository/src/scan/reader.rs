//! A streaming reader for protobuf's wire format.
//!
//! The reader holds one chunk at a time, however large the file is, and hashes each chunk as it is read. A field that
//! overruns its parent, an unterminated varint and excessive nesting are errors before anything is allocated for them.

use std::io::{self, Read};

use lineside_wire::varint;

use crate::digest::Sha256;

/// The buffer size: large enough for few system calls, and small enough for a small board.
const CHUNK_BYTES: usize = 64 << 10;

/// The deepest nesting of messages, as in protobuf's own parsers.
const DEPTH_MAX: u32 = 100;

/// Why the walk through a file stopped.
#[derive(Debug)]
pub(super) enum WalkError {
    /// An I/O error.
    Read(io::Error),
    /// The bytes are not valid protobuf, or not a model.
    Malformed(String),
    /// A rule was broken.
    Rule(String),
}

/// The end offset and nesting depth of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    end: u64,
    depth: u32,
}

impl Span {
    /// Whether this is a field of the outermost message.
    pub(super) fn is_top_level(self) -> bool {
        self.depth == 1
    }
}

/// A field's value. The content of a span has not been read yet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value {
    /// An integer or an enum value.
    Number(u64),
    /// Four or eight bytes: the bits of a float.
    Fixed(u64),
    /// A string, bytes, a message or packed numbers.
    Span(Span),
}

/// A file that is read once, from its beginning to its end.
pub(super) struct Reader<R> {
    from: R,
    chunk: Box<[u8]>,
    /// The read position in `chunk`, and the end of its valid bytes.
    at: usize,
    filled: usize,
    /// The file offset of the next byte.
    position: u64,
    hash: Sha256,
}

impl<R: Read> Reader<R> {
    pub(super) fn new(from: R) -> Self {
        let chunk = vec![0; CHUNK_BYTES].into_boxed_slice();
        Self { from, chunk, at: 0, filled: 0, position: 0, hash: Sha256::default() }
    }

    /// Returns the span of a top-level message that starts here and has a length of `bytes`.
    pub(super) fn whole(&self, bytes: u64) -> Span {
        Span { end: self.position + bytes, depth: 0 }
    }

    /// The hash of everything that was read.
    pub(super) fn hash(self) -> String {
        self.hash.finish()
    }

    /// Reads the number and value of a message's next field. Returns `None` at the message's end.
    ///
    /// Every [`Value::Span`] must be read to its end or [skipped](Self::skip) before the next field.
    pub(super) fn field(&mut self, message: Span) -> Result<Option<(u32, Value)>, WalkError> {
        if message.depth > DEPTH_MAX {
            return Err(self.malformed(&format!("messages are nested {DEPTH_MAX} deep")));
        }
        if self.position == message.end {
            return Ok(None);
        }
        let key = self.varint(message.end)?;
        let number = u32::try_from(key >> 3).ok().filter(|number| *number != 0 && key <= u64::from(u32::MAX));
        let number = number.ok_or_else(|| self.malformed("a field has no number"))?;
        let value = match key & 7 {
            0 => Value::Number(self.varint(message.end)?),
            1 => self.fixed(8, message)?,
            2 => Value::Span(self.span(message)?),
            5 => self.fixed(4, message)?,
            _ => return Err(self.malformed("a field is of a kind that ONNX does not use")),
        };
        Ok(Some((number, value)))
    }

    /// Skips a field's value.
    pub(super) fn skip(&mut self, value: Value) -> Result<(), WalkError> {
        match value {
            Value::Number(_) | Value::Fixed(_) => Ok(()),
            Value::Span(span) => self.chunks(span, |_| {}),
        }
    }

    /// Reads the bytes of a field, and fails if there are more than `max`.
    pub(super) fn bytes(&mut self, span: Span, max: usize, what: &str) -> Result<Vec<u8>, WalkError> {
        let length = self.length(span);
        match usize::try_from(length).ok().filter(|length| *length <= max) {
            None => Err(WalkError::Rule(format!("{what} has {length} bytes: at most {max} are allowed"))),
            Some(length) => {
                let mut bytes = Vec::with_capacity(length);
                self.chunks(span, |chunk| bytes.extend_from_slice(chunk))?;
                Ok(bytes)
            }
        }
    }

    /// Reads a string field.
    pub(super) fn text(&mut self, span: Span, max: usize, what: &str) -> Result<String, WalkError> {
        let bytes = self.bytes(span, max, what)?;
        String::from_utf8(bytes).map_err(|_| self.malformed(&format!("{what} is not UTF-8")))
    }

    /// Reads the first `max` bytes of a field, and skips the rest.
    pub(super) fn head(&mut self, span: Span, max: usize) -> Result<Vec<u8>, WalkError> {
        let mut head = Vec::new();
        self.chunks(span, |chunk| {
            let wanted = (max - head.len()).min(chunk.len());
            head.extend_from_slice(&chunk[..wanted]);
        })?;
        Ok(head)
    }

    /// Reads packed varints. Returns their count and the first `max` of them.
    pub(super) fn numbers(&mut self, span: Span, max: usize) -> Result<(u64, Vec<i64>), WalkError> {
        let mut count = 0;
        let mut first = Vec::new();
        while self.position < span.end && first.len() < max {
            first.push(self.varint(span.end)?.cast_signed());
            count += 1;
        }
        // Each varint has exactly one byte below 128, its last.
        self.chunks(span, |chunk| count += chunk.iter().filter(|byte| **byte < 0x80).count() as u64)?;
        Ok((count, first))
    }

    /// How many bytes of a field are unread.
    pub(super) fn length(&self, span: Span) -> u64 {
        span.end.saturating_sub(self.position)
    }

    fn chunks(&mut self, span: Span, mut each: impl FnMut(&[u8])) -> Result<(), WalkError> {
        while self.position < span.end {
            if self.at == self.filled {
                self.fill()?;
            }
            let wanted = usize::try_from(span.end - self.position).unwrap_or(usize::MAX);
            let end = self.at + wanted.min(self.filled - self.at);
            each(&self.chunk[self.at..end]);
            self.position += (end - self.at) as u64;
            self.at = end;
        }
        Ok(())
    }

    fn fill(&mut self) -> Result<(), WalkError> {
        let read = loop {
            match self.from.read(&mut self.chunk) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read.map_err(WalkError::Read)?,
            }
        };
        if read == 0 {
            return Err(self.malformed("the file ends in the middle of a field"));
        }
        self.hash.update(&self.chunk[..read]);
        (self.at, self.filled) = (0, read);
        Ok(())
    }

    fn byte(&mut self, end: u64) -> Result<u8, WalkError> {
        if end <= self.position {
            return Err(self.malformed("a number is longer than what contains it"));
        }
        if self.at == self.filled {
            self.fill()?;
        }
        let byte = self.chunk[self.at];
        self.at += 1;
        self.position += 1;
        Ok(byte)
    }

    fn varint(&mut self, end: u64) -> Result<u64, WalkError> {
        varint::decode(|| self.byte(end))?.ok_or_else(|| self.malformed("a number does not end"))
    }

    fn fixed(&mut self, bytes: u32, within: Span) -> Result<Value, WalkError> {
        let mut bits = 0;
        for at in 0..bytes {
            bits |= u64::from(self.byte(within.end)?) << (8 * at);
        }
        Ok(Value::Fixed(bits))
    }

    fn span(&mut self, within: Span) -> Result<Span, WalkError> {
        let length = self.varint(within.end)?;
        let end = self.position.checked_add(length).filter(|end| *end <= within.end);
        let end = end.ok_or_else(|| self.malformed("a field is longer than what contains it"))?;
        Ok(Span { end, depth: within.depth + 1 })
    }

    fn malformed(&self, what: &str) -> WalkError {
        WalkError::Malformed(format!("{what} (at byte {})", self.position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(bytes: &[u8]) -> Result<Vec<u32>, String> {
        let mut reader = Reader::new(bytes);
        let whole = reader.whole(bytes.len() as u64);
        let mut numbers = Vec::new();
        let mut next = || -> Result<Option<u32>, WalkError> {
            let Some((number, value)) = reader.field(whole)? else { return Ok(None) };
            reader.skip(value)?;
            Ok(Some(number))
        };
        loop {
            match next() {
                Ok(None) => return Ok(numbers),
                Ok(Some(number)) => numbers.push(number),
                Err(error) => return Err(format!("{error:?}")),
            }
        }
    }

    #[test]
    fn every_wire_type_is_read_and_skipped() {
        let fixed = [[0x19].as_slice(), &[7; 8], &[0x25], &[7; 4]].concat();
        let fields = fields(&[&[0x08, 0x96, 0x01, 0x12, 2, 1, 2], fixed.as_slice()].concat());
        assert_eq!(fields.unwrap(), [1, 2, 3, 4]);
    }

    #[test]
    fn malformed_field_is_an_error_before_it_is_read() {
        for (bytes, words) in [
            (&[0x12, 3, 1, 2][..], "longer than what contains it"),
            (&[0x12, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01], "longer than what"),
            (&[0x08], "longer than what contains it"),
            (&[0x0b, 0x0c], "of a kind"),
            (&[0x00, 0x01], "no number"),
            (&[0x08, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff], "does not end"),
            (&[0x19, 1, 2, 3], "longer than what"),
        ] {
            let error = fields(bytes).unwrap_err();
            assert!(error.contains(words), "{bytes:02x?}: {error}");
        }
    }

    #[test]
    fn truncated_file_is_an_error() {
        let mut reader = Reader::new(&[0x12, 3, 1][..]);
        let whole = reader.whole(5);
        let (_, value) = reader.field(whole).unwrap().unwrap();
        assert!(
            matches!(reader.skip(value), Err(WalkError::Malformed(text)) if text.contains("middle of a field"))
        );
    }

    #[test]
    fn long_fields_are_read_in_pieces_and_hashed_whole() {
        let bytes = [[0x12, 0x80, 0x80, 0x10].as_slice(), &vec![0x81; 1 << 18]].concat();
        let mut reader = Reader::new(bytes.as_slice());
        let whole = reader.whole(bytes.len() as u64);
        let (_, Value::Span(span)) = reader.field(whole).unwrap().unwrap() else { panic!("no span") };
        assert_eq!(reader.head(span, 3).unwrap(), [0x81; 3]);
        assert!(reader.field(whole).unwrap().is_none());
        assert_eq!(reader.hash(), Sha256::of(&bytes));
    }
}
