//! Parses a request's inputs in one pass: JSON data directly into bytes, and binary tensors as slices of the body.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use lineside_gateway_core::{
    json::bounded::{List, Named, Text},
    transport::{
        placeholder,
        shared_memory::{Access, Place},
    },
};
use lineside_json::Cursor;
use lineside_wire::{
    Datatype, Fault, FaultCode, Limits, PayloadBuilder, RANK_MAX, Shape, TENSORS_MAX, TensorHeader,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{check_name, duplicate, excerpt, invalid, json_data};

/// Accepts base64 with or without padding, because clients send both.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The sources of tensor data outside a request's JSON.
#[derive(Debug)]
pub struct Beside {
    /// The binary tensors, concatenated.
    pub binary: Bytes,
    /// The shared memory, for tensors that are not in the request.
    pub memory: Access,
}

impl From<Bytes> for Beside {
    fn from(binary: Bytes) -> Self {
        Self { binary, memory: Err("shared memory is not supported here: send the tensor with the request") }
    }
}

/// Collects the inputs while a request is parsed.
pub(super) struct Inputs {
    headers: Vec<TensorHeader>,
    payload: PayloadBuilder,
    /// The binary data that no input has consumed yet.
    binary: Bytes,
    memory: Access,
    /// The bytes decoded from JSON or copied from shared memory.
    allocated_bytes: usize,
}

/// All inputs of a request.
pub(super) struct ParsedInputs {
    pub(super) headers: Vec<TensorHeader>,
    pub(super) payload: PayloadBuilder,
    /// The bytes of the payload that are not slices of the body.
    pub(super) allocated_bytes: usize,
}

/// The fields of one input that have been parsed so far.
#[derive(Default)]
struct PartialInput<'a> {
    name: Option<String>,
    shape: Option<Shape>,
    datatype: Option<Datatype>,
    base64: bool,
    parameters: Option<InputParameters>,
    data: Option<Data<'a>>,
}

enum Data<'a> {
    /// Already decoded, because the shape and datatype preceded the data. This is nearly always the case.
    Elements(Vec<u8>),
    Raw(&'a RawValue),
}

#[derive(Default, Deserialize)]
struct InputParameters {
    #[serde(default)]
    binary_data_size: Option<u64>,
    #[serde(default)]
    shared_memory_region: Option<String>,
    #[serde(default)]
    shared_memory_offset: Option<u64>,
    #[serde(default)]
    shared_memory_byte_size: Option<u64>,
}

impl Inputs {
    /// Creates an empty collection. Binary tensors are consumed in the order of the inputs.
    pub(super) fn new(Beside { binary, memory }: Beside) -> Self {
        Self { headers: Vec::new(), payload: PayloadBuilder::new(), binary, memory, allocated_bytes: 0 }
    }

    /// Reads the next input.
    pub(super) fn read(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Fault> {
        if self.headers.len() == TENSORS_MAX {
            return Err(invalid(format!("there are more than {TENSORS_MAX} inputs")));
        }
        let mut input = PartialInput::default();
        cursor.object(|cursor, key| self.read_field(&mut input, key, cursor))?;
        let name = input.name.as_deref().ok_or_else(|| self.missing(&input, "name"))?;
        check_name(name)?;
        if self.headers.iter().any(|header| header.name == name) {
            return Err(invalid(format!("the input {:?} appears twice", excerpt(name))));
        }
        let datatype = input.datatype.ok_or_else(|| self.missing(&input, "datatype"))?;
        let shape = input.shape.take().ok_or_else(|| self.missing(&input, "shape"))?;
        let bytes = self.bytes(&mut input, &shape, datatype)?;
        // Validating these types needs their content, which a preview does not have yet.
        if !matches!(datatype, Datatype::Bytes | Datatype::Bool) || placeholder::offset_of(&bytes).is_none() {
            shape.check(datatype, &bytes).map_err(|error| self.fault(&input, &error.to_string()))?;
        }
        let shape = shape.dims().to_vec();
        let byte_length = bytes.len() as u64;
        let name = input.name.unwrap_or_default();
        self.headers.push(TensorHeader { name, datatype, shape, byte_length });
        self.payload.push(bytes);
        Ok(())
    }

    /// Returns the inputs, after checking that all binary data belongs to one of them.
    pub(super) fn finish(self) -> Result<ParsedInputs, Fault> {
        match self.binary.len() {
            0 => Ok(ParsedInputs {
                headers: self.headers,
                payload: self.payload,
                allocated_bytes: self.allocated_bytes,
            }),
            left => Err(invalid(format!(
                "{left} bytes follow the last binary tensor: the sizes in binary_data_size must add up to the body's \
                 length without its JSON"
            ))),
        }
    }

    fn read_field<'a>(
        &self,
        input: &mut PartialInput<'a>,
        key: &[u8],
        cursor: &mut Cursor<'a>,
    ) -> Result<(), Fault> {
        let is_duplicate = match key {
            b"name" => input.name.replace(cursor.string()?.into_owned()).is_some(),
            b"shape" => {
                let dims = match cursor.dims() {
                    Some(dims) => dims,
                    None => dims_of(&cursor.value::<List<i64, RANK_MAX>>()?.0)
                        .map_err(|problem| self.fault(input, &problem))?,
                };
                let shape = Shape::new(dims).map_err(|error| self.fault(input, &error.to_string()))?;
                input.shape.replace(shape).is_some()
            }
            b"datatype" => {
                let datatype = cursor.string()?.parse::<Datatype>();
                let datatype = datatype.map_err(|error| self.fault(input, &error.to_string()))?;
                input.datatype.replace(datatype).is_some()
            }
            b"encoding" => {
                let is_duplicate = input.base64;
                let encoding: Option<Text<'_>> = cursor.value()?;
                let encoding = encoding.as_ref().map(|text| &*text.0);
                input.base64 = is_base64(encoding).map_err(|problem| self.fault(input, &problem))?;
                is_duplicate
            }
            b"parameters" => {
                let parameters: Option<Named<InputParameters>> = cursor.value()?;
                input.parameters.replace(parameters.unwrap_or_default().0).is_some()
            }
            b"data" => {
                let is_duplicate = input.data.is_some();
                input.data = self.data(input, cursor)?;
                is_duplicate
            }
            _ => {
                cursor.value::<serde::de::IgnoredAny>()?;
                false
            }
        };
        if is_duplicate { Err(self.fault(input, &duplicate(key))) } else { Ok(()) }
    }

    /// Decodes `data`, or keeps its raw JSON if it is not an array or its shape and datatype are not known yet.
    fn data<'a>(&self, input: &PartialInput<'a>, cursor: &mut Cursor<'a>) -> Result<Option<Data<'a>>, Fault> {
        match (&input.shape, input.datatype, cursor.peek()) {
            (Some(shape), Some(datatype), Some(b'[')) if !input.base64 => {
                let (bytes, length) = self.elements(input, shape, datatype, cursor.rest())?;
                cursor.skip(length);
                Ok(Some(Data::Elements(bytes)))
            }
            _ => Ok(cursor.value::<Option<&RawValue>>()?.map(Data::Raw)),
        }
    }

    fn elements(
        &self,
        input: &PartialInput<'_>,
        shape: &Shape,
        datatype: Datatype,
        text: &[u8],
    ) -> Result<json_data::Parsed, Fault> {
        // A JSON number can be a quarter of the size of its binary form, so the body limit is not enough.
        let needed = shape.byte_length(datatype).map_err(|error| self.fault(input, &error.to_string()))?;
        self.check_payload_limit(needed.unwrap_or(0))?;
        json_data::parse(text, datatype, shape.elements()).map_err(|problem| self.fault(input, &problem))
    }

    fn check_payload_limit(&self, more: u64) -> Result<(), Fault> {
        let max = u64::from(Limits::default().payload_bytes_max);
        if max < more.saturating_add(self.payload.length() as u64) {
            let text = format!("the inputs take more than {max} bytes together");
            return Err(Fault::new(FaultCode::LimitExceeded, text));
        }
        Ok(())
    }

    /// Returns the bytes of an input whose fields have all been parsed.
    fn bytes(
        &mut self,
        input: &mut PartialInput<'_>,
        shape: &Shape,
        datatype: Datatype,
    ) -> Result<Bytes, Fault> {
        let parameters = input.parameters.take().unwrap_or_default();
        if let Some(region) = parameters.shared_memory_region {
            let regions = self.memory.as_ref().map_err(|why| self.fault(input, why))?;
            let size = parameters.shared_memory_byte_size;
            let byte_size = size.ok_or_else(|| self.missing(input, "parameters.shared_memory_byte_size"))?;
            let place = Place { region, offset: parameters.shared_memory_offset.unwrap_or(0), byte_size };
            self.check_payload_limit(byte_size)?;
            let bytes = regions.read(&place)?;
            self.allocated_bytes += bytes.len();
            return Ok(bytes);
        }
        let bytes = match (parameters.binary_data_size, input.data.take()) {
            (Some(_), Some(_)) => {
                return Err(self.fault(input, "it has both data and binary_data_size: send one"));
            }
            (None, None) => return Err(self.fault(input, "it has neither data nor binary_data_size")),
            (Some(size), None) => return self.binary(input, size),
            (None, Some(Data::Elements(_))) if input.base64 => {
                return Err(self.fault(input, "data is not base64: it is not a string"));
            }
            (None, Some(Data::Elements(bytes))) => bytes,
            (None, Some(Data::Raw(text))) if input.base64 => self.base64(input, text)?,
            (None, Some(Data::Raw(text))) => self.elements(input, shape, datatype, text.get().as_bytes())?.0,
        };
        self.allocated_bytes += bytes.len();
        Ok(bytes.into())
    }

    /// Consumes the next binary tensor.
    fn binary(&mut self, input: &PartialInput<'_>, size: u64) -> Result<Bytes, Fault> {
        match usize::try_from(size).ok().filter(|size| *size <= self.binary.len()) {
            Some(size) => Ok(self.binary.split_to(size)),
            None => {
                let text = format!(
                    "binary_data_size is {size}, but {} bytes are left after the JSON \
                     (Inference-Header-Content-Length gives their offset)",
                    self.binary.len()
                );
                Err(self.fault(input, &text))
            }
        }
    }

    fn base64(&self, input: &PartialInput<'_>, text: &RawValue) -> Result<Vec<u8>, Fault> {
        let not_base64 = |problem: &str| {
            let text = format!("data is not base64 ({problem}): use only A-Z, a-z, 0-9, + and /");
            self.fault(input, &text)
        };
        let text: Text<'_> =
            serde_json::from_str(text.get()).map_err(|_| not_base64("it is not a string"))?;
        self.check_payload_limit(text.0.len() as u64 / 4 * 3)?;
        BASE64.decode(text.0.as_bytes()).map_err(|error| not_base64(&error.to_string()))
    }

    #[cold]
    fn missing(&self, input: &PartialInput<'_>, field: &str) -> Fault {
        self.fault(input, &format!("missing field `{field}`"))
    }

    /// Returns a fault that identifies the input by its name if that is known, and otherwise by its index.
    #[cold]
    fn fault(&self, input: &PartialInput<'_>, problem: &str) -> Fault {
        invalid(match &input.name {
            Some(name) => format!("input {:?}: {problem}", excerpt(name)),
            None => format!("input {}: {problem}", self.headers.len()),
        })
    }
}

/// Returns whether `encoding` is base64. No encoding means plain JSON, and any other is an error.
pub(super) fn is_base64(encoding: Option<&str>) -> Result<bool, String> {
    match encoding {
        None => Ok(false),
        Some("base64") => Ok(true),
        Some(other) => {
            Err(format!("the encoding {:?} is not known: use \"base64\", or none", excerpt(other)))
        }
    }
}

/// Converts a request's shape to dimensions. It must have no dynamic dimension.
pub fn dims_of(shape: &[i64]) -> Result<Vec<u64>, String> {
    if shape.len() > RANK_MAX {
        return Err(format!("a shape of more than {RANK_MAX} dimensions"));
    }
    let dim = |dim: &i64| {
        u64::try_from(*dim)
            .map_err(|_| format!("the shape {shape:?} has a negative dimension: a request's shape is exact"))
    };
    shape.iter().map(dim).collect()
}
