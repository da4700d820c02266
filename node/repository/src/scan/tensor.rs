//! Parses a `TensorProto`, and checks its declared size against its data.

use std::io::Read;

use half::f16;
use lineside_onnx::FLOAT;

use super::{
    external::External,
    reader::{Reader, Span, Value, WalkError},
};
use crate::graph::{
    Literal, NUMBERS_MAX,
    labels::{CLASS_BYTES_MAX, CLASSES_MAX, Labels},
    quoted_name,
};

/// The longest name of a tensor, a file, an operator or a domain. Even exporters that put a whole module path into
/// names stay below a tenth of it.
pub(super) const NAME_BYTES_MAX: usize = 4096;

/// The highest rank of a tensor. ONNX Runtime's own operators support at most eight dimensions.
const DIMS_MAX: usize = 64;

/// ONNX's type number for 64-bit integers, which shapes consist of.
pub(super) const INT64: u64 = 7;

/// ONNX's type number for 32-bit integers.
const INT32: u64 = 6;

/// ONNX's type number for 16-bit floats.
const FLOAT16: u64 = 10;

/// ONNX's type number for strings.
const STRING: u64 = 8;

/// A tensor, without its elements.
#[derive(Debug, Default)]
pub(super) struct Tensor {
    pub(super) name: String,
    /// ONNX's number for the element type.
    pub(super) kind: u64,
    dims: Vec<i64>,
    /// The size of `raw_data`, and its first bytes.
    raw: u64,
    raw_head: Vec<u8>,
    /// The element count of the typed data fields, and their first integers.
    values: u64,
    numbers: Vec<i64>,
    labels: Labels,
    /// The first bytes of `float_data`.
    float_head: Vec<u8>,
    /// The size of the typed data fields.
    value_bytes: u64,
    /// The key-value entries of `external_data`.
    external_data: Vec<(String, String)>,
}

impl Tensor {
    pub(super) fn read<R: Read>(reader: &mut Reader<R>, span: Span) -> Result<Self, WalkError> {
        let mut tensor = Self::default();
        while let Some((number, value)) = reader.field(span)? {
            tensor.field(reader, number, value)?;
        }
        Ok(tensor)
    }

    fn field<R: Read>(&mut self, reader: &mut Reader<R>, number: u32, value: Value) -> Result<(), WalkError> {
        match (number, value) {
            (1, Value::Number(dim)) => self.dim(dim.cast_signed())?,
            (1, Value::Span(span)) => {
                let (count, dims) = reader.numbers(span, DIMS_MAX)?;
                dims.into_iter().try_for_each(|dim| self.dim(dim))?;
                if count > (DIMS_MAX as u64) {
                    return Err(self.rank_error());
                }
            }
            // Protobuf's parsers truncate an enum value to 32 bits.
            (2, Value::Number(kind)) => self.kind = kind & u64::from(u32::MAX),
            (8, Value::Span(span)) => {
                self.name = reader.text(span, NAME_BYTES_MAX, "the name of a tensor")?;
            }
            (9, Value::Span(span)) => {
                self.raw = reader.length(span);
                self.raw_head = reader.head(span, CLASSES_MAX * 8)?;
            }
            // Each string is a separate field.
            (6, Value::Span(span)) => {
                self.values += 1;
                self.value_bytes += reader.length(span);
                self.labels.add_string(reader.head(span, CLASS_BYTES_MAX + 1)?);
            }
            (4 | 10, Value::Span(span)) => {
                let bytes = reader.length(span);
                self.values += bytes / if number == 4 { 4 } else { 8 };
                self.value_bytes += bytes;
                self.add_floats(&reader.head(span, NUMBERS_MAX * size_of::<f32>())?);
            }
            (5 | 7 | 11, Value::Span(span)) => {
                self.value_bytes += reader.length(span);
                let (count, first) = reader.numbers(span, CLASSES_MAX)?;
                self.labels.add_integers(count, &first);
                self.values += count;
                first.into_iter().for_each(|number| self.number(number));
            }
            (5 | 7 | 11, Value::Number(value)) => {
                (self.values, self.value_bytes) = (self.values + 1, self.value_bytes + 8);
                self.number(value.cast_signed());
                self.labels.add_integers(1, &[value.cast_signed()]);
            }
            (4 | 10, Value::Fixed(bits)) => {
                self.add_floats(&(bits as u32).to_le_bytes());
                (self.values, self.value_bytes) = (self.values + 1, self.value_bytes + 8);
            }
            (13, Value::Span(span)) => {
                let entry = entry(reader, span)?;
                if self.external_data.len() == NUMBERS_MAX {
                    return Err(WalkError::Rule(format!(
                        "the tensor {} has more than {NUMBERS_MAX} external data entries: export the model again",
                        self.quoted_name()
                    )));
                }
                self.external_data.push(entry);
            }
            (_, value) => reader.skip(value)?,
        }
        Ok(())
    }

    fn dim(&mut self, dim: i64) -> Result<(), WalkError> {
        if dim < 0 {
            return Err(WalkError::Rule(format!(
                "the tensor {} has the dimension {dim}: the file is damaged, export the model again",
                self.quoted_name()
            )));
        }
        if self.dims.len() >= DIMS_MAX {
            return Err(self.rank_error());
        }
        self.dims.push(dim);
        Ok(())
    }

    fn rank_error(&self) -> WalkError {
        WalkError::Rule(format!("the tensor {} has more than {DIMS_MAX} dimensions", self.quoted_name()))
    }

    fn number(&mut self, number: i64) {
        if self.numbers.len() < NUMBERS_MAX {
            self.numbers.push(number);
        }
    }

    fn add_floats(&mut self, bytes: &[u8]) {
        self.float_head.extend_from_slice(bytes);
        self.float_head.truncate(NUMBERS_MAX * size_of::<f32>());
    }

    /// Returns the tensor's name, quoted for a message.
    pub(super) fn quoted_name(&self) -> String {
        quoted_name(&self.name)
    }

    /// Returns the declared element count.
    fn elements(&self) -> u128 {
        self.dims.iter().fold(1, |product: u128, dim| product.saturating_mul(u128::from(dim.unsigned_abs())))
    }

    /// Returns the bits per element, or 0 for an unknown type, which ONNX Runtime rejects without allocating.
    pub(super) fn bits(&self) -> u64 {
        match self.kind {
            2 | 3 | 9 | 17..=20 | 24 => 8,
            4 | 5 | 10 | 16 => 16,
            1 | 6 | 12 => 32,
            INT64 | 11 | 13 | 14 => 64,
            15 => 128,
            21..=23 => 4,
            25 | 26 => 2,
            _ => 0,
        }
    }

    /// Returns the size of its data inside the file.
    pub(super) fn bytes(&self) -> u64 {
        self.raw.saturating_add(self.value_bytes)
    }

    /// Checks that the tensor contains as many elements as it declares, because ONNX Runtime allocates the declared
    /// size. Returns the location of its data if that is external.
    ///
    /// # Errors
    /// The tensor has too little data, or invalid external data entries.
    pub(super) fn check(&self) -> Result<Option<External>, WalkError> {
        let elements = self.elements();
        let bits = u128::from(self.bits());
        if !self.external_data.is_empty() {
            let needs = elements.saturating_mul(bits).div_ceil(8);
            return self.external(u64::try_from(needs).unwrap_or(u64::MAX)).map(Some);
        }
        let per_value = if bits > 0 && bits < 8 { 8 / bits } else { 1 };
        let contained = match bits {
            _ if self.kind == STRING => u128::from(self.values),
            0 => return Ok(None),
            bits if self.raw > 0 => u128::from(self.raw) * 8 / bits,
            _ => u128::from(self.values) * per_value,
        };
        if contained < elements {
            return Err(WalkError::Rule(format!(
                "the tensor {} declares {elements} elements but contains {contained}: the file is damaged, or \
                 crafted to exhaust memory; export the model again",
                self.quoted_name()
            )));
        }
        Ok(None)
    }

    fn external(&self, needs: u64) -> Result<External, WalkError> {
        let rule = |text: String| {
            WalkError::Rule(format!("the tensor {} {text}: export the model again", self.quoted_name()))
        };
        let one = |key: &str| {
            let mut values = self.external_data.iter().filter(|(of, _)| of == key).map(|(_, value)| value);
            match (values.next(), values.next()) {
                (_, Some(_)) => Err(rule(format!("names the {key} of its weights twice"))),
                (value, None) => Ok(value),
            }
        };
        let number = |key: &str| {
            let Some(text) = one(key)? else { return Ok(None) };
            match text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u64>()) {
                Some(Ok(number)) => Ok(Some(number)),
                _ => Err(rule(format!("has {:?} for the {key} of its weights", quoted_name(text)))),
            }
        };
        let location = one("location")?.ok_or_else(|| rule("names no file for its weights".to_owned()))?;
        let offset = number("offset")?.unwrap_or(0);
        let length = number("length")?;
        let bytes = needs.max(length.unwrap_or(0));
        Ok(External { tensor: self.quoted_name(), location: location.clone(), offset, bytes })
    }

    /// Returns the elements if this is a small INT64 tensor, which may be a shape.
    pub(super) fn small_integers(&self) -> Option<Vec<i64>> {
        let elements = usize::try_from(self.elements()).ok().filter(|elements| *elements <= NUMBERS_MAX)?;
        if self.kind != INT64 {
            return None;
        }
        let numbers = if self.raw > 0 { self.raw_integers() } else { self.numbers.clone() };
        numbers.get(..elements).map(<[i64]>::to_vec)
    }

    pub(super) fn literal(&self) -> Literal {
        let count = usize::try_from(self.elements()).ok();
        let count = count.filter(|count| *count <= NUMBERS_MAX && self.external_data.is_empty());
        let floats = count.and_then(|count| Some(self.floats().get(..count)?.to_vec())).unwrap_or_default();
        let elements = count.and_then(|count| {
            let numbers: Vec<_> = match self.kind {
                INT32 | INT64 if self.raw > 0 => self.raw_integers().into_iter().map(Some).collect(),
                INT32 | INT64 => self.numbers.iter().copied().map(Some).collect(),
                FLOAT => floats.iter().map(|&it| (f32::from(it as i16) == it).then_some(it as i64)).collect(),
                _ => return None,
            };
            numbers.get(..count).map(<[_]>::to_vec)
        });
        Literal { dims: self.dims.clone(), elements, floats }
    }

    /// Returns the tensor if it is in another file, and small enough for a [`Literal`] to have its elements.
    pub(super) fn into_small_external(self) -> Option<Self> {
        (!self.external_data.is_empty() && self.elements() <= NUMBERS_MAX as u128).then_some(self)
    }

    /// Returns the literal of a small tensor, whose bytes `read` gets from their file.
    pub(super) fn external_literal(
        mut self,
        read: impl FnOnce(&External) -> Option<Vec<u8>>,
    ) -> Option<Literal> {
        let bytes = (self.elements() as u64 * self.bits()).div_ceil(8);
        self.raw_head = read(&External { bytes, ..self.check().ok()?? })?;
        (self.raw, self.external_data) = (bytes, Vec::new());
        Some(self.literal())
    }

    /// The first elements, for FP32 and FP16.
    fn floats(&self) -> Vec<f32> {
        let bytes = if self.raw > 0 { &self.raw_head } else { &self.float_head };
        match self.kind {
            FLOAT => bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect(),
            FLOAT16 if self.raw > 0 => {
                bytes.as_chunks().0.iter().map(|it| f16::from_le_bytes(*it).into()).collect()
            }
            FLOAT16 => self.numbers.iter().map(|bits| f16::from_bits(*bits as u16).into()).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the elements if this is a 1-D tensor of integers or strings, which may be a classifier's classes.
    pub(super) fn take_labels(&mut self) -> Option<Labels> {
        if self.dims.len() != 1 || !matches!(self.kind, INT32 | INT64 | STRING) {
            return None;
        }
        let mut labels = std::mem::take(&mut self.labels);
        if self.kind != STRING {
            labels.add_integers(self.raw / (self.bits() / 8), &self.raw_integers());
        }
        Some(labels)
    }

    /// The first elements of `raw_data`, for INT32 and INT64.
    fn raw_integers(&self) -> Vec<i64> {
        if self.kind == INT32 {
            self.raw_head.as_chunks().0.iter().map(|bytes| i32::from_le_bytes(*bytes).into()).collect()
        } else {
            self.raw_head.as_chunks().0.iter().map(|bytes| i64::from_le_bytes(*bytes)).collect()
        }
    }
}

fn entry<R: Read>(reader: &mut Reader<R>, span: Span) -> Result<(String, String), WalkError> {
    let mut key = String::new();
    let mut text = String::new();
    while let Some((number, value)) = reader.field(span)? {
        match (number, value) {
            (1, Value::Span(span)) => {
                key = reader.text(span, NAME_BYTES_MAX, "a key about a tensor's file")?;
            }
            (2, Value::Span(span)) => {
                text = reader.text(span, NAME_BYTES_MAX, "the path of a tensor's file")?;
            }
            (_, value) => reader.skip(value)?,
        }
    }
    Ok((key, text))
}
