//! Protobuf's wire format, for ONNX graphs that are written or edited in memory.

use std::ops::Range;

use prost::encoding::{decode_varint, encode_varint};

/// A field of a protobuf message, by where it lies.
pub struct Field {
    /// Its field number.
    pub number: u64,
    /// With its key.
    pub whole: Range<usize>,
    /// Of a field with a length.
    pub body: Option<Range<usize>>,
}

/// Splits a message into its fields; `None` if the bytes are no message.
pub fn fields(message: &[u8]) -> Option<Vec<Field>> {
    let mut fields = Vec::new();
    let mut at = 0;
    while at < message.len() {
        let begin = at;
        let key = read(message, &mut at)?;
        let length = match key & 7 {
            0 => {
                read(message, &mut at)?;
                None
            }
            1 => Some((8, false)),
            2 => Some((usize::try_from(read(message, &mut at)?).ok()?, true)),
            5 => Some((4, false)),
            _ => return None,
        };
        let mut body = None;
        if let Some((length, is_body)) = length {
            let end = at.checked_add(length).filter(|end| *end <= message.len())?;
            body = is_body.then_some(at..end);
            at = end;
        }
        fields.push(Field { number: key >> 3, whole: begin..at, body });
    }
    Some(fields)
}

/// Decodes the varint at `at`, and advances `at` past it.
pub fn read(message: &[u8], at: &mut usize) -> Option<u64> {
    let mut rest = message.get(*at..)?;
    let value = decode_varint(&mut rest).ok()?;
    *at = message.len() - rest.len();
    Some(value)
}

/// Encodes a varint.
pub fn varint(value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(value, &mut bytes);
    bytes
}

/// Encodes a field with a length: a message, a string or bytes.
pub fn message(number: u64, body: &[u8]) -> Vec<u8> {
    [head_of_field(number, body.len()), body.to_vec()].concat()
}

/// Encodes the key and the length of such a field.
pub fn head_of_field(number: u64, length: usize) -> Vec<u8> {
    [varint(number << 3 | 2), varint(length as u64)].concat()
}
