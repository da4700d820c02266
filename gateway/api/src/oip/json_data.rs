//! Parses a tensor's JSON `data`, flat or nested, directly into the bytes that are sent to a node.
//!
//! The text is scanned once, and no other parser has seen it, so this module also validates the JSON. Each number is
//! parsed as the tensor's datatype: see [`number`].

use std::num::NonZeroUsize;

use lineside_json::{Text, number};
use lineside_wire::{Datatype, RANK_MAX};

use super::excerpt;

/// The elements as little-endian bytes, and the length of the text that was consumed.
pub(crate) type Parsed = (Vec<u8>, usize);

/// Parses `elements` elements of this datatype from the start of `text`. An error is a message for the client.
pub fn parse(text: &[u8], datatype: Datatype, elements: u64) -> Result<Parsed, String> {
    // Every element takes at least two characters, so the length of the text bounds the allocation.
    let expected = usize::try_from(elements).unwrap_or(usize::MAX);
    let width = datatype.width().unwrap_or(4);
    let mut bytes = Vec::with_capacity(expected.min(text.len() / 2 + 1) * width);
    let (count, length) = read(text, datatype, elements, &mut bytes, None)?;
    if count != elements {
        return Err(format!("the shape needs {elements} elements, but data has {count}"));
    }
    Ok((bytes, length))
}

/// Like [`parse`], for data without a stated shape. Also returns the dimensions of its arrays, outermost first, or none
/// for a scalar.
pub(super) fn parse_nested(text: &[u8], datatype: Datatype) -> Result<(Parsed, Vec<u64>), String> {
    let (mut bytes, mut nesting) = (Vec::new(), Nesting::default());
    let (count, length) = read(text, datatype, u64::MAX, &mut bytes, Some(&mut nesting))?;
    Ok(((bytes, length), nesting.dims(count)?))
}

/// The arrays around a tensor's elements.
#[derive(Default)]
struct Nesting {
    /// For each open array, the elements before it, and the arrays in it so far.
    open: Vec<(u64, u64)>,
    /// For each depth, the length of the first array that ended there, and whether it holds arrays.
    levels: [Option<(u64, bool)>; RANK_MAX],
    is_ragged: bool,
}

impl Nesting {
    /// Notes an opening bracket after `count` elements.
    fn open(&mut self, count: u64) {
        self.open.last_mut().into_iter().for_each(|(_, arrays)| *arrays += 1);
        self.open.push((count, 0));
    }

    /// Notes a closing bracket after `count` elements.
    fn close(&mut self, count: u64) {
        let Some((before, arrays)) = self.open.pop() else { return };
        let level = if arrays > 0 { (arrays, true) } else { (count - before, false) };
        self.is_ragged |= *self.levels[self.open.len()].get_or_insert(level) != level;
    }

    fn dims(&self, count: u64) -> Result<Vec<u64>, String> {
        let dims = Vec::from_iter(self.levels.iter().map_while(|level| Some((*level)?.0)));
        if self.is_ragged {
            Err("its arrays are not all of one length".to_owned())
        } else if dims.iter().product::<u64>() != count {
            Err("its arrays are not all of one depth".to_owned())
        } else {
            Ok(dims)
        }
    }
}

/// Appends up to `elements` elements to `out`. Returns their number, and the length of the text that was consumed.
fn read(
    text: &[u8],
    datatype: Datatype,
    elements: u64,
    out: &mut Vec<u8>,
    nesting: Option<&mut Nesting>,
) -> Result<(u64, usize), String> {
    let result = match datatype {
        Datatype::Bool => each(text, elements, nesting, |text| boolean(text, out)),
        Datatype::Uint8 => {
            each(text, elements, nesting, |text| put(number::integer::<u8>(text), out, u8::to_le_bytes))
        }
        Datatype::Uint16 => {
            each(text, elements, nesting, |text| put(number::integer(text), out, u16::to_le_bytes))
        }
        Datatype::Uint32 => {
            each(text, elements, nesting, |text| put(number::integer(text), out, u32::to_le_bytes))
        }
        Datatype::Uint64 => {
            each(text, elements, nesting, |text| put(number::integer(text), out, u64::to_le_bytes))
        }
        Datatype::Int8 => {
            each(text, elements, nesting, |text| put(number::integer(text), out, i8::to_le_bytes))
        }
        Datatype::Int16 => {
            each(text, elements, nesting, |text| put(number::integer(text), out, i16::to_le_bytes))
        }
        Datatype::Int32 => {
            each(text, elements, nesting, |text| put(number::integer(text), out, i32::to_le_bytes))
        }
        Datatype::Int64 => {
            each(text, elements, nesting, |text| put(number::integer(text), out, i64::to_le_bytes))
        }
        Datatype::Fp32 => {
            each(text, elements, nesting, |text| put(number::fp32(text), out, f32::to_le_bytes))
        }
        Datatype::Fp64 => {
            each(text, elements, nesting, |text| put(number::fp64(text), out, f64::to_le_bytes))
        }
        Datatype::Bytes => each(text, elements, nesting, |text| string(text, out)),
        Datatype::Fp16 | Datatype::Bf16 => {
            return Err(format!(
                "{datatype} cannot be represented in JSON: send it as binary tensor data \
                 (`binary_data_size`), or as base64 of its bytes (`\"encoding\":\"base64\"`)"
            ));
        }
    };
    result.map_err(|problem| problem.message(datatype, elements))
}

#[inline(always)]
fn put<T, const N: usize>(
    read: Option<(T, NonZeroUsize)>,
    out: &mut Vec<u8>,
    bytes: fn(T) -> [u8; N],
) -> Option<NonZeroUsize> {
    let (value, length) = read?;
    out.extend_from_slice(&bytes(value));
    Some(length)
}

fn boolean(text: &[u8], out: &mut Vec<u8>) -> Option<NonZeroUsize> {
    let (value, length) = match text {
        [b't', b'r', b'u', b'e', ..] => (1, 4),
        [b'f', b'a', b'l', b's', b'e', ..] => (0, 5),
        _ => return None,
    };
    out.push(value);
    NonZeroUsize::new(length)
}

fn string(text: &[u8], out: &mut Vec<u8>) -> Option<NonZeroUsize> {
    if text.first() != Some(&b'"') {
        return None;
    }
    let length = token_length(text);
    let text = serde_json::from_slice::<Text<'_>>(text.get(..length)?).ok()?.0;
    out.extend_from_slice(&u32::try_from(text.len()).ok()?.to_le_bytes());
    out.extend_from_slice(text.as_bytes());
    NonZeroUsize::new(length)
}

/// An error in `data`.
enum DataError {
    /// An element does not match the datatype.
    Element {
        at: u64,
        token: String,
    },
    TooMany,
    TooDeep,
    Object,
    /// The JSON is invalid from this byte on.
    Syntax(usize),
    /// The text ends too early.
    UnexpectedEof,
}

impl DataError {
    fn message(&self, datatype: Datatype, elements: u64) -> String {
        match self {
            Self::Element { at, token } => format!("element {at} is {token}: {}", accepted_values(datatype)),
            Self::TooMany => format!("the shape needs {elements} elements, but data has more"),
            Self::TooDeep => format!("data is nested deeper than {RANK_MAX} levels"),
            Self::Object => "data holds an object: use an array of elements".to_owned(),
            Self::Syntax(at) => {
                format!("data is not valid JSON from its byte {at} on: use [1,2] or [[1],[2]]")
            }
            Self::UnexpectedEof => "EOF: the JSON ends within data".to_owned(),
        }
    }
}

fn accepted_values(datatype: Datatype) -> String {
    let integers = |min: i64, max: u64| {
        format!("{datatype} takes whole numbers from {min} to {max}, without a point or a power of ten")
    };
    match datatype {
        Datatype::Bool => "BOOL takes true and false".to_owned(),
        Datatype::Uint8 => integers(0, u8::MAX.into()),
        Datatype::Uint16 => integers(0, u16::MAX.into()),
        Datatype::Uint32 => integers(0, u32::MAX.into()),
        Datatype::Uint64 => integers(0, u64::MAX),
        Datatype::Int8 => integers(i8::MIN.into(), i8::MAX.unsigned_abs().into()),
        Datatype::Int16 => integers(i16::MIN.into(), i16::MAX.unsigned_abs().into()),
        Datatype::Int32 => integers(i32::MIN.into(), i32::MAX.unsigned_abs().into()),
        Datatype::Int64 => integers(i64::MIN, i64::MAX.unsigned_abs()),
        Datatype::Fp16 | Datatype::Bf16 | Datatype::Fp32 | Datatype::Fp64 => {
            format!("{datatype} takes numbers within its range; NaN and infinity need binary tensor data")
        }
        Datatype::Bytes => "BYTES takes strings; non-UTF-8 data needs binary tensor data".to_owned(),
    }
}

/// Calls `put` for each element of the value at the start of `text`, in order. `put` returns the element's length, or
/// `None` to reject it. Returns the number of elements and the length of the value.
///
/// Brackets only group: a flat array and a nested one of the same elements are the same tensor.
#[inline(always)]
fn each(
    text: &[u8],
    elements: u64,
    mut nesting: Option<&mut Nesting>,
    mut put: impl FnMut(&[u8]) -> Option<NonZeroUsize>,
) -> Result<(u64, usize), DataError> {
    let mut at = 0;
    let mut depth = 0_usize;
    let mut count = 0_u64;
    // Each iteration starts at a value.
    loop {
        at = skip_whitespace(text, at);
        match text.get(at) {
            None => return Err(DataError::UnexpectedEof),
            Some(b'[') => {
                depth += 1;
                if depth > RANK_MAX {
                    return Err(DataError::TooDeep);
                }
                nesting.iter_mut().for_each(|nesting| nesting.open(count));
                at = skip_whitespace(text, at + 1);
                if text.get(at) != Some(&b']') {
                    continue;
                }
            }
            Some(b'{') => return Err(DataError::Object),
            Some(_) => {
                if count == elements {
                    return Err(DataError::TooMany);
                }
                let rest = &text[at..];
                let Some(length) = put(rest) else { return Err(invalid_element(rest, at, count)) };
                count += 1;
                at += length.get();
            }
        }
        // After a value: consume closing brackets up to the next comma.
        loop {
            if depth == 0 {
                return Ok((count, at));
            }
            at = skip_whitespace(text, at);
            match text.get(at) {
                Some(b',') => {
                    at += 1;
                    break;
                }
                Some(b']') => {
                    at += 1;
                    depth -= 1;
                    nesting.iter_mut().for_each(|nesting| nesting.close(count));
                }
                Some(_) => return Err(DataError::Syntax(at)),
                None => return Err(DataError::UnexpectedEof),
            }
        }
    }
}

/// Returns the error for an element that does not match the datatype.
#[cold]
fn invalid_element(rest: &[u8], at: usize, count: u64) -> DataError {
    // Longer than any excerpt in a message.
    const SHOWN_BYTES_MAX: usize = 512;
    let length = token_length(rest).min(SHOWN_BYTES_MAX);
    match length {
        0 => DataError::Syntax(at),
        _ => DataError::Element { at: count, token: excerpt(&String::from_utf8_lossy(&rest[..length])) },
    }
}

/// Returns the position of the next byte that is not whitespace.
#[inline(always)]
fn skip_whitespace(text: &[u8], mut at: usize) -> usize {
    while let Some(b' ' | b'\t' | b'\n' | b'\r') = text.get(at) {
        at += 1;
    }
    at
}

/// Returns the length of the string, number or literal at the start of `text`, whether or not it is valid.
fn token_length(text: &[u8]) -> usize {
    if text.first() != Some(&b'"') {
        let end = |byte: &u8| matches!(byte, b',' | b']' | b'}' | b' ' | b'\t' | b'\n' | b'\r');
        return text.iter().position(end).unwrap_or(text.len());
    }
    let mut at = 1;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn floats(text: &str, elements: u64) -> Result<Vec<f32>, String> {
        let (bytes, length) = parse(text.as_bytes(), Datatype::Fp32, elements)?;
        assert_eq!(length, text.len());
        Ok(bytes.as_chunks::<4>().0.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect())
    }

    #[test]
    fn nested_and_flat_data_are_the_same_tensor() {
        assert_eq!(floats("[1, 2.5, -3e2, 4]", 4), Ok(vec![1.0, 2.5, -300.0, 4.0]));
        assert_eq!(floats("[[1,2.5],[ -3e2 ,4]\n]", 4), Ok(vec![1.0, 2.5, -300.0, 4.0]));
        assert_eq!(floats("[]", 0), Ok(vec![]));
        assert_eq!(floats("[[],[ ]]", 0), Ok(vec![]));
        assert_eq!(floats("7", 1), Ok(vec![7.0]));
    }

    #[test]
    fn text_after_the_value_is_not_consumed() {
        let length = |text: &str, datatype| parse(text.as_bytes(), datatype, 1).map(|(_, length)| length);
        assert_eq!(length("[1]}, [2]", Datatype::Int8), Ok(3));
        assert_eq!(length("[ true ] x", Datatype::Bool), Ok(8));
        assert_eq!(length("[\"]\"],", Datatype::Bytes), Ok(5));
        assert_eq!(length("7,", Datatype::Fp64), Ok(1));
    }

    #[test]
    fn integers_are_parsed_exactly() {
        let parse = |text: &str, datatype, elements| parse(text.as_bytes(), datatype, elements).unwrap().0;
        let bytes = parse("[9223372036854775807,-9223372036854775808]", Datatype::Int64, 2);
        assert_eq!(bytes, [i64::MAX.to_le_bytes(), i64::MIN.to_le_bytes()].concat());
        let bytes = parse("[9007199254740993,9007199254740992]", Datatype::Int64, 2);
        assert_eq!(bytes, [9_007_199_254_740_993_i64.to_le_bytes(), (1_i64 << 53).to_le_bytes()].concat());
        assert_eq!(parse("[18446744073709551615]", Datatype::Uint64, 1), u64::MAX.to_le_bytes());
    }

    #[test]
    fn invalid_element_is_reported_with_the_accepted_values() {
        let cases = [
            ("[1, 300]", Datatype::Uint8, 2, "element 1 is 300: UINT8 takes whole numbers from 0 to 255"),
            ("[-1]", Datatype::Uint64, 1, "UINT64 takes"),
            ("[1.5]", Datatype::Int32, 1, "element 0 is 1.5"),
            ("[1.0]", Datatype::Int32, 1, "element 0 is 1.0"),
            ("[1e3]", Datatype::Int64, 1, "element 0 is 1e3"),
            ("[9223372036854775808]", Datatype::Int64, 1, "INT64 takes"),
            ("[18446744073709551616]", Datatype::Uint64, 1, "UINT64 takes"),
            ("[1e40]", Datatype::Fp32, 1, "FP32 takes"),
            ("[1e400]", Datatype::Fp64, 1, "FP64 takes"),
            ("[NaN]", Datatype::Fp32, 1, "element 0 is NaN: FP32 takes numbers within its range; NaN"),
            ("[0,-Infinity]", Datatype::Fp64, 2, "element 1 is -Infinity"),
            ("[01]", Datatype::Fp32, 1, "element 0 is 01"),
            ("[1.]", Datatype::Fp32, 1, "element 0 is 1."),
            ("[null]", Datatype::Fp32, 1, "element 0 is null"),
            ("[\"1\"]", Datatype::Fp32, 1, "FP32 takes"),
            ("[1]", Datatype::Bool, 1, "BOOL takes true and false"),
            ("[tru]", Datatype::Bool, 1, "element 0 is tru"),
            ("[1]", Datatype::Bytes, 1, "BYTES takes strings"),
            ("[\"\\ud800\"]", Datatype::Bytes, 1, "BYTES takes strings"),
            ("[\"a\nb\"]", Datatype::Bytes, 1, "BYTES takes strings"),
            ("[1]", Datatype::Fp16, 1, "binary"),
            ("[1]", Datatype::Bf16, 1, "binary"),
            ("[1,2]", Datatype::Fp32, 1, "has more"),
            ("[1]", Datatype::Fp32, 2, "has 1"),
            ("[{}]", Datatype::Fp32, 1, "object"),
            ("[[[[[[[[[1]]]]]]]]]", Datatype::Fp32, 1, "deeper than 8"),
            ("[1 2]", Datatype::Fp32, 2, "not valid JSON from its byte 3"),
            ("[1,]", Datatype::Fp32, 2, "not valid JSON from its byte 3"),
            ("[,1]", Datatype::Fp32, 1, "not valid JSON from its byte 1"),
            ("[truex]", Datatype::Bool, 1, "not valid JSON from its byte 5"),
            ("[1", Datatype::Fp32, 1, "EOF"),
            ("[1,", Datatype::Fp32, 2, "EOF"),
            ("", Datatype::Fp32, 1, "EOF"),
        ];
        for (text, datatype, elements, expected) in cases {
            let problem = parse(text.as_bytes(), datatype, elements).unwrap_err();
            assert!(problem.contains(expected), "{text} as {datatype}: {problem}");
        }
        let broken = parse(b"[\"\xff\"]", Datatype::Bytes, 1).unwrap_err();
        assert!(broken.contains("BYTES takes strings"), "{broken}");
    }

    #[test]
    fn strings_keep_their_quotes_brackets_and_accents() {
        let (bytes, _) = parse(r#"["a\"],[", "ü\u00fc\\"]"#.as_bytes(), Datatype::Bytes, 2).unwrap();
        assert_eq!(lineside_wire::bytes_elements(&bytes, 2).unwrap(), [&b"a\"],["[..], "üü\\".as_bytes()]);
    }
}
