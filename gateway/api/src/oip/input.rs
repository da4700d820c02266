//! The inputs of a request, each read as it comes: JSON straight into bytes, binary tensors as slices of the body.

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
use lineside_wire::{
    Datatype, Fault, FaultCode, Limits, PayloadBuilder, RANK_MAX, Shape, TENSORS_MAX, TensorHeader,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    check_name,
    cursor::{Cursor, duplicate},
    excerpt, invalid, json_data,
};

/// With padding or without: both are in use.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// What comes with a request beside its JSON.
#[derive(Debug)]
pub struct Beside {
    /// Binary tensors, one behind the other.
    pub binary: Bytes,
    /// Memory in which tensors may lie that do not come at all.
    pub memory: Access,
}

impl From<Bytes> for Beside {
    fn from(binary: Bytes) -> Self {
        Self { binary, memory: Err("shared memory is not supported here: send the tensor with the request") }
    }
}

/// The inputs so far.
pub(super) struct Inputs {
    headers: Vec<TensorHeader>,
    payload: PayloadBuilder,
    /// The binary tensors that no input has taken yet.
    binary: Bytes,
    memory: Access,
    /// Bytes that were made out of JSON, or read from shared memory.
    made: usize,
}

/// All inputs.
pub(super) struct Read {
    pub(super) headers: Vec<TensorHeader>,
    pub(super) payload: PayloadBuilder,
    /// Bytes of the payload that are none of the body's.
    pub(super) made: usize,
}

/// One input while it is read.
#[derive(Default)]
struct Draft<'a> {
    name: Option<String>,
    shape: Option<Shape>,
    datatype: Option<Datatype>,
    base64: bool,
    parameters: Option<InputParameters>,
    data: Option<Data<'a>>,
}

enum Data<'a> {
    /// Read, because shape and type came before it: nearly always.
    Elements(Vec<u8>),
    Unread(&'a RawValue),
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
    /// None yet; binary tensors are taken from what came beside the JSON, in the order of the inputs.
    pub(super) fn new(Beside { binary, memory }: Beside) -> Self {
        Self { headers: Vec::new(), payload: PayloadBuilder::new(), binary, memory, made: 0 }
    }

    /// Reads the next input.
    pub(super) fn read(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Fault> {
        if self.headers.len() == TENSORS_MAX {
            return Err(invalid(format!("there are more than {TENSORS_MAX} inputs")));
        }
        let mut draft = Draft::default();
        cursor.object(|cursor, member| self.member(&mut draft, member, cursor))?;
        let name = draft.name.as_deref().ok_or_else(|| self.missing(&draft, "name"))?;
        check_name(name)?;
        if self.headers.iter().any(|header| header.name == name) {
            return Err(invalid(format!("the input {:?} appears twice", excerpt(name))));
        }
        let datatype = draft.datatype.ok_or_else(|| self.missing(&draft, "datatype"))?;
        let shape = draft.shape.take().ok_or_else(|| self.missing(&draft, "shape"))?;
        let bytes = self.bytes(&mut draft, &shape, datatype)?;
        // These types are checked by their content, which a preview does not have yet.
        if !matches!(datatype, Datatype::Bytes | Datatype::Bool) || placeholder::offset_of(&bytes).is_none() {
            shape.check(datatype, &bytes).map_err(|error| self.about(&draft, &error.to_string()))?;
        }
        let shape = shape.dims().to_vec();
        let byte_length = bytes.len() as u64;
        let name = draft.name.unwrap_or_default();
        self.headers.push(TensorHeader { name, datatype, shape, byte_length });
        self.payload.push(bytes);
        Ok(())
    }

    /// Makes sure that every binary tensor belongs to an input.
    pub(super) fn finish(self) -> Result<Read, Fault> {
        match self.binary.len() {
            0 => Ok(Read { headers: self.headers, payload: self.payload, made: self.made }),
            left => Err(invalid(format!(
                "{left} bytes follow the last binary tensor: the sizes in binary_data_size must add up to the body's \
                 length without its JSON"
            ))),
        }
    }

    fn member<'a>(&self, draft: &mut Draft<'a>, member: &[u8], cursor: &mut Cursor<'a>) -> Result<(), Fault> {
        let twice = match member {
            b"name" => draft.name.replace(cursor.string()?.into_owned()).is_some(),
            b"shape" => {
                let dims = match cursor.dims() {
                    Some(dims) => dims,
                    None => dims_of(&cursor.value::<List<i64, RANK_MAX>>()?.0)
                        .map_err(|problem| self.about(draft, &problem))?,
                };
                let shape = Shape::new(dims).map_err(|error| self.about(draft, &error.to_string()))?;
                draft.shape.replace(shape).is_some()
            }
            b"datatype" => {
                let datatype = cursor.string()?.parse::<Datatype>();
                let datatype = datatype.map_err(|error| self.about(draft, &error.to_string()))?;
                draft.datatype.replace(datatype).is_some()
            }
            b"encoding" => {
                let twice = draft.base64;
                let encoding: Option<Text<'_>> = cursor.value()?;
                let encoding = encoding.as_ref().map(|text| &*text.0);
                draft.base64 = is_base64(encoding).map_err(|problem| self.about(draft, &problem))?;
                twice
            }
            b"parameters" => {
                let parameters: Option<Named<InputParameters>> = cursor.value()?;
                draft.parameters.replace(parameters.unwrap_or_default().0).is_some()
            }
            b"data" => {
                let twice = draft.data.is_some();
                draft.data = self.data(draft, cursor)?;
                twice
            }
            _ => {
                cursor.value::<serde::de::IgnoredAny>()?;
                false
            }
        };
        if twice { Err(self.about(draft, &duplicate(member))) } else { Ok(()) }
    }

    /// Reads the data, or passes over it where it is too early to know what it is.
    fn data<'a>(&self, draft: &Draft<'a>, cursor: &mut Cursor<'a>) -> Result<Option<Data<'a>>, Fault> {
        match (&draft.shape, draft.datatype, cursor.next()) {
            (Some(shape), Some(datatype), Some(b'[')) if !draft.base64 => {
                let (bytes, length) = self.elements(draft, shape, datatype, cursor.rest())?;
                cursor.skip(length);
                Ok(Some(Data::Elements(bytes)))
            }
            _ => Ok(cursor.value::<Option<&RawValue>>()?.map(Data::Unread)),
        }
    }

    fn elements(
        &self,
        draft: &Draft<'_>,
        shape: &Shape,
        datatype: Datatype,
        text: &[u8],
    ) -> Result<json_data::Parsed, Fault> {
        // A number in JSON can be four times shorter than its bytes, so the body's limit is not enough.
        let needed = shape.byte_length(datatype).map_err(|error| self.about(draft, &error.to_string()))?;
        self.has_room(needed.unwrap_or(0))?;
        json_data::parse(text, datatype, shape.elements()).map_err(|problem| self.about(draft, &problem))
    }

    fn has_room(&self, more: u64) -> Result<(), Fault> {
        let max = u64::from(Limits::default().payload_bytes_max);
        if max < more.saturating_add(self.payload.length() as u64) {
            let text = format!("the inputs take more than {max} bytes together");
            return Err(Fault::new(FaultCode::LimitExceeded, text));
        }
        Ok(())
    }

    /// The bytes of an input whose members are all known.
    fn bytes(&mut self, draft: &mut Draft<'_>, shape: &Shape, datatype: Datatype) -> Result<Bytes, Fault> {
        let parameters = draft.parameters.take().unwrap_or_default();
        if let Some(region) = parameters.shared_memory_region {
            let regions = self.memory.as_ref().map_err(|why| self.about(draft, why))?;
            let size = parameters.shared_memory_byte_size;
            let byte_size = size.ok_or_else(|| self.missing(draft, "parameters.shared_memory_byte_size"))?;
            let place = Place { region, offset: parameters.shared_memory_offset.unwrap_or(0), byte_size };
            self.has_room(byte_size)?;
            let bytes = regions.read(&place)?;
            self.made += bytes.len();
            return Ok(bytes);
        }
        let bytes = match (parameters.binary_data_size, draft.data.take()) {
            (Some(_), Some(_)) => {
                return Err(self.about(draft, "it has both data and binary_data_size: send one"));
            }
            (None, None) => return Err(self.about(draft, "it has neither data nor binary_data_size")),
            (Some(size), None) => return self.binary(draft, size),
            (None, Some(Data::Elements(_))) if draft.base64 => {
                return Err(self.about(draft, "data is not base64: it is not a string"));
            }
            (None, Some(Data::Elements(bytes))) => bytes,
            (None, Some(Data::Unread(text))) if draft.base64 => self.base64(draft, text)?,
            (None, Some(Data::Unread(text))) => {
                self.elements(draft, shape, datatype, text.get().as_bytes())?.0
            }
        };
        self.made += bytes.len();
        Ok(bytes.into())
    }

    /// The next binary tensor.
    fn binary(&mut self, draft: &Draft<'_>, size: u64) -> Result<Bytes, Fault> {
        match usize::try_from(size).ok().filter(|size| *size <= self.binary.len()) {
            Some(size) => Ok(self.binary.split_to(size)),
            None => {
                let text = format!(
                    "binary_data_size is {size}, but {} bytes are left after the JSON \
                     (Inference-Header-Content-Length gives their offset)",
                    self.binary.len()
                );
                Err(self.about(draft, &text))
            }
        }
    }

    fn base64(&self, draft: &Draft<'_>, text: &RawValue) -> Result<Vec<u8>, Fault> {
        let wrong = |problem: &str| {
            let text = format!("data is not base64 ({problem}): use only A-Z, a-z, 0-9, + and /");
            self.about(draft, &text)
        };
        let text: Text<'_> = serde_json::from_str(text.get()).map_err(|_| wrong("it is not a string"))?;
        self.has_room(text.0.len() as u64 / 4 * 3)?;
        BASE64.decode(text.0.as_bytes()).map_err(|error| wrong(&error.to_string()))
    }

    #[cold]
    fn missing(&self, draft: &Draft<'_>, field: &str) -> Fault {
        self.about(draft, &format!("missing field `{field}`"))
    }

    /// What is wrong with an input: by its name where that is known, else by its place.
    #[cold]
    fn about(&self, draft: &Draft<'_>, problem: &str) -> Fault {
        invalid(match &draft.name {
            Some(name) => format!("input {:?}: {problem}", excerpt(name)),
            None => format!("input {}: {problem}", self.headers.len()),
        })
    }
}

/// Whether an encoding is base64; without one it is not.
pub(super) fn is_base64(encoding: Option<&str>) -> Result<bool, String> {
    match encoding {
        None => Ok(false),
        Some("base64") => Ok(true),
        Some(other) => {
            Err(format!("the encoding {:?} is not known: use \"base64\", or none", excerpt(other)))
        }
    }
}

/// A shape as it was sent, when no dimension of it is open.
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
