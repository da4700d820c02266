//! The `data` of an output, for servers that do not send binary tensors. Pure.

use lineside_wire::Datatype;
use serde_json::{Deserializer, value::RawValue};

/// Converts a flat or nested array to a tensor's bytes. The caller checks their number against the shape.
pub(super) fn decode(data: &RawValue, datatype: Datatype) -> Result<Vec<u8>, String> {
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
        Datatype::Fp16 | Datatype::Bf16 => return Err(format!("{datatype} must be sent as binary data")),
        Datatype::Bytes => strings(data.get()),
    };
    bytes.ok_or_else(|| format!("`data` has an element that is not {datatype}"))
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
