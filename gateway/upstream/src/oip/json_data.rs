//! The `data` of a tensor, for servers without binary tensors. Pure.

use lineside_wire::{Datatype, bytes_elements};
use serde_json::{
    Deserializer,
    value::{RawValue, to_raw_value},
};

use crate::error::FormatError;

/// Converts the bytes of a tensor with so many elements to a flat array.
///
/// # Errors
/// JSON has no form for them. The text follows the tensor's name.
pub(super) fn encode(bytes: &[u8], datatype: Datatype, elements: u64) -> Result<Box<RawValue>, FormatError> {
    macro_rules! numbers {
        ($type:ty) => {
            bytes.as_chunks().0.iter().map(|bytes| <$type>::from_le_bytes(*bytes)).collect::<Vec<_>>()
        };
    }
    // JSON would carry the others as null.
    macro_rules! finite {
        ($type:ty) => {{
            let numbers = numbers!($type);
            if !numbers.iter().all(|number| number.is_finite()) {
                return Err(FormatError::Request(
                    "holds NaN or infinity, which JSON does not have".to_owned(),
                ));
            }
            to_raw_value(&numbers)
        }};
    }
    let json = match datatype {
        Datatype::Bool => to_raw_value(&bytes.iter().map(|byte| *byte != 0).collect::<Vec<_>>()),
        Datatype::Uint8 => to_raw_value(bytes),
        Datatype::Uint16 => to_raw_value(&numbers!(u16)),
        Datatype::Uint32 => to_raw_value(&numbers!(u32)),
        Datatype::Uint64 => to_raw_value(&numbers!(u64)),
        Datatype::Int8 => to_raw_value(&numbers!(i8)),
        Datatype::Int16 => to_raw_value(&numbers!(i16)),
        Datatype::Int32 => to_raw_value(&numbers!(i32)),
        Datatype::Int64 => to_raw_value(&numbers!(i64)),
        Datatype::Fp32 => finite!(f32),
        Datatype::Fp64 => finite!(f64),
        Datatype::Fp16 | Datatype::Bf16 => {
            return Err(FormatError::Request(format!("is {datatype}, which JSON does not have")));
        }
        Datatype::Bytes => {
            let elements = bytes_elements(bytes, elements)
                .map_err(|error| FormatError::Request(format!("is invalid: {error}")))?;
            let texts: Result<Vec<_>, _> = elements.into_iter().map(std::str::from_utf8).collect();
            to_raw_value(&texts.map_err(|_| {
                FormatError::Request("holds bytes that are not UTF-8, which JSON does not have".to_owned())
            })?)
        }
    };
    Ok(json.expect("numbers and texts are JSON"))
}

/// Converts a flat or nested array to a tensor's bytes. The caller checks their number against the shape.
pub(super) fn decode(data: &RawValue, datatype: Datatype) -> Result<Vec<u8>, FormatError> {
    // Numbers are parsed from their text, so that each is rounded once.
    macro_rules! numbers {
        ($type:ty) => {
            elements(data, |text| text.parse::<$type>().ok().map(<$type>::to_le_bytes))
        };
    }
    let bytes = match datatype {
        Datatype::Bool => elements(data, |text| match text {
            "false" | "0" => Some([0]),
            "true" | "1" => Some([1]),
            _ => None,
        }),
        Datatype::Uint8 => numbers!(u8),
        Datatype::Uint16 => numbers!(u16),
        Datatype::Uint32 => numbers!(u32),
        Datatype::Uint64 => numbers!(u64),
        Datatype::Int8 => numbers!(i8),
        Datatype::Int16 => numbers!(i16),
        Datatype::Int32 => numbers!(i32),
        Datatype::Int64 => numbers!(i64),
        Datatype::Fp32 => numbers!(f32),
        Datatype::Fp64 => numbers!(f64),
        Datatype::Fp16 | Datatype::Bf16 => {
            return Err(FormatError::Response(format!("{datatype} must be sent as binary data")));
        }
        Datatype::Bytes => strings(data.get()),
    };
    bytes.ok_or_else(|| FormatError::Response(format!("`data` has an element that is not {datatype}")))
}

/// A `RawValue` is valid JSON, so its punctuation needs no check.
fn is_punctuation(c: char) -> bool {
    matches!(c, '[' | ']' | ',') || c.is_ascii_whitespace()
}

fn elements<const WIDTH: usize>(
    data: &RawValue,
    parse: impl Fn(&str) -> Option<[u8; WIDTH]>,
) -> Option<Vec<u8>> {
    let texts = data.get().split(is_punctuation).filter(|text| !text.is_empty());
    texts.map(parse).collect::<Option<Vec<_>>>().map(Vec::into_flattened)
}

fn strings(mut rest: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        rest = rest.trim_start_matches(is_punctuation);
        let mut values = Deserializer::from_str(rest).into_iter::<String>();
        let Some(element) = values.next() else { return Some(bytes) };
        let element = element.ok()?;
        bytes.extend_from_slice(&u32::try_from(element.len()).ok()?.to_le_bytes());
        bytes.extend_from_slice(element.as_bytes());
        rest = &rest[values.byte_offset()..];
    }
}
