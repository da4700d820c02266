//! Tensors made of an image step's results, and the elements of tensors for rules and the response.

use std::fmt;

use half::{bf16, f16};
use lineside_wire::{Datatype, InvalidTensor, Tensor, TensorSpec, bytes_elements};
use serde::Serialize;

/// What an image step offers to a step with `inputs`.
pub(crate) const BOXES: &str = "boxes";
pub(crate) const SCORES: &str = "scores";
pub(crate) const LABELS: &str = "labels";
pub(crate) const EMBEDDING: &str = "embedding";

/// What the request of a pipeline for images offers.
pub(crate) const SIZE: &str = "size";

/// Whether a shape may be given for another. -1 varies, and a model declares no dimensions also for an unknown rank.
pub(crate) fn shapes_fit(given: &[i64], wanted: &[i64]) -> bool {
    let dim_fits = |(given, wanted): (&i64, &i64)| given == wanted || *given < 0 || *wanted < 0;
    wanted.is_empty() || given.len() == wanted.len() && given.iter().zip(wanted).all(dim_fits)
}

/// A tensor for an input of INT32, INT64 or FP32.
pub(crate) fn encode(spec: &TensorSpec, dims: &[usize], values: &[f64]) -> Result<Tensor, InvalidTensor> {
    let bytes: Vec<u8> = match spec.datatype {
        Datatype::Int32 => values.iter().flat_map(|value| (*value as i32).to_le_bytes()).collect(),
        Datatype::Int64 => values.iter().flat_map(|value| (*value as i64).to_le_bytes()).collect(),
        _ => values.iter().flat_map(|value| (*value as f32).to_le_bytes()).collect(),
    };
    Tensor::new(spec.name.clone(), spec.datatype, dims.iter().map(|dim| *dim as u64).collect(), bytes.into())
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Element {
    Bool(bool),
    Integer(i128),
    Single(f32),
    Double(f64),
    Text(String),
}

impl Element {
    /// NaN and the infinities are in no range.
    pub(crate) fn is_within(&self, [min, max]: [f64; 2]) -> bool {
        match *self {
            Self::Bool(value) => (min..=max).contains(&f64::from(u8::from(value))),
            Self::Integer(value) => (min..=max).contains(&(value as f64)),
            // In its own precision: the FP32 nearest to 0.1 is above 0.1.
            Self::Single(value) => value.is_finite() && (min as f32..=max as f32).contains(&value),
            Self::Double(value) => (min..=max).contains(&value),
            Self::Text(_) => false,
        }
    }

    pub(crate) const fn is_nan(&self) -> bool {
        match self {
            Self::Single(value) => value.is_nan(),
            Self::Double(value) => value.is_nan(),
            Self::Bool(_) | Self::Integer(_) | Self::Text(_) => false,
        }
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value: &dyn fmt::Display = match self {
            Self::Bool(value) => value,
            Self::Integer(value) => value,
            Self::Single(value) => value,
            Self::Double(value) => value,
            Self::Text(value) => value,
        };
        value.fmt(f)
    }
}

pub(crate) fn elements(tensor: &Tensor) -> Box<dyn Iterator<Item = Element> + '_> {
    fn each<const N: usize>(
        bytes: &[u8],
        read: fn([u8; N]) -> Element,
    ) -> Box<dyn Iterator<Item = Element> + '_> {
        Box::new(bytes.as_chunks::<N>().0.iter().copied().map(read))
    }
    let bytes = &tensor.bytes[..];
    match tensor.datatype {
        Datatype::Bool => each::<1>(bytes, |[byte]| Element::Bool(byte != 0)),
        Datatype::Uint8 => each(bytes, |bytes| Element::Integer(u8::from_le_bytes(bytes).into())),
        Datatype::Uint16 => each(bytes, |bytes| Element::Integer(u16::from_le_bytes(bytes).into())),
        Datatype::Uint32 => each(bytes, |bytes| Element::Integer(u32::from_le_bytes(bytes).into())),
        Datatype::Uint64 => each(bytes, |bytes| Element::Integer(u64::from_le_bytes(bytes).into())),
        Datatype::Int8 => each(bytes, |bytes| Element::Integer(i8::from_le_bytes(bytes).into())),
        Datatype::Int16 => each(bytes, |bytes| Element::Integer(i16::from_le_bytes(bytes).into())),
        Datatype::Int32 => each(bytes, |bytes| Element::Integer(i32::from_le_bytes(bytes).into())),
        Datatype::Int64 => each(bytes, |bytes| Element::Integer(i64::from_le_bytes(bytes).into())),
        Datatype::Fp16 => each(bytes, |bytes| Element::Single(f16::from_le_bytes(bytes).to_f32())),
        Datatype::Bf16 => each(bytes, |bytes| Element::Single(bf16::from_le_bytes(bytes).to_f32())),
        Datatype::Fp32 => each(bytes, |bytes| Element::Single(f32::from_le_bytes(bytes))),
        Datatype::Fp64 => each(bytes, |bytes| Element::Double(f64::from_le_bytes(bytes))),
        Datatype::Bytes => {
            let texts = bytes_elements(bytes, tensor.shape.elements()).unwrap_or_default().into_iter();
            Box::new(texts.map(|text| Element::Text(String::from_utf8_lossy(text).into_owned())))
        }
    }
}
