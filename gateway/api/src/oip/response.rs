//! The answer of a node, into the body that the client asked for.

use base64::{display::Base64Display, engine::general_purpose::STANDARD};
use bytes::Bytes;
use lineside_balancer::InferReply;
use lineside_gateway_core::errors::broken_answer;
use lineside_wire::{
    Datatype, Executed, Fault, FaultCode, InferResult, ModelVersion, NodeId, Parameters, Tensor,
    TensorHeader, bytes_elements, split_tensors,
};
use schemars::JsonSchema;
use serde::{Serialize, Serializer, ser::Error as _};

use super::{Form, Wants, excerpt};
use crate::schema_refs;

/// A body: JSON, and the binary tensors behind it, in the order of the outputs.
#[derive(Debug)]
pub struct InferAnswer {
    pub json: Vec<u8>,
    pub binary: Vec<Bytes>,
    /// Whether an output is binary, even an empty one: the body then needs its header.
    pub is_binary: bool,
}

/// The JSON of an answer.
#[derive(JsonSchema)]
#[cfg_attr(test, derive(Serialize))]
pub struct InferResponse<'a> {
    /// Which model ran.
    model_name: &'a str,
    /// Which version of it.
    #[schemars(with = "String")]
    model_version: ModelVersion,
    /// As in the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    #[serde(skip_serializing_if = "Parameters::is_empty")]
    #[schemars(with = "schema_refs::Parameters")]
    parameters: &'a Parameters,
    outputs: Vec<Output<'a>>,
}

impl<'a> InferResponse<'a> {
    fn new(result: &'a InferResult, id: Option<&'a str>, tensors: &'a [Tensor], wants: &'a Wants) -> Self {
        Self {
            model_name: result.model.as_str(),
            model_version: result.version,
            id,
            parameters: &result.parameters,
            outputs: tensors.iter().map(|tensor| Output::new(tensor, wants)).collect(),
        }
    }

    /// Writes what a derived `Serialize` would. That one escapes every field's name anew, which takes longer than the
    /// values of a small response.
    fn write(&self, json: &mut Vec<u8>) -> serde_json::Result<()> {
        put(json, r#"{"model_name":"#, self.model_name)?;
        put(json, r#","model_version":""#, &self.model_version.0)?;
        json.push(b'"');
        if let Some(id) = self.id {
            put(json, r#","id":"#, id)?;
        }
        if !self.parameters.is_empty() {
            put(json, r#","parameters":"#, self.parameters)?;
        }
        json.extend_from_slice(br#","outputs":["#);
        for (index, output) in self.outputs.iter().enumerate() {
            if index > 0 {
                json.push(b',');
            }
            output.write(json)?;
        }
        json.extend_from_slice(b"]}");
        Ok(())
    }
}

#[derive(JsonSchema)]
#[cfg_attr(test, derive(Serialize))]
#[schemars(rename = "ResponseOutput")]
struct Output<'a> {
    /// The model's name for it.
    name: &'a str,
    datatype: Datatype,
    #[schemars(with = "schema_refs::Shape")]
    shape: &'a [u64],
    #[serde(skip_serializing_if = "Option::is_none")]
    parameters: Option<Elsewhere<'a>>,
    /// `base64` where that was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "schema_refs::Data")]
    data: Option<Data<'a>>,
}

impl<'a> Output<'a> {
    fn new(tensor: &'a Tensor, wants: &'a Wants) -> Self {
        let (parameters, encoding, data) = match wants.form(&tensor.name) {
            Form::Json => (None, None, Some(Data::Elements(tensor))),
            Form::Base64 => (None, Some("base64"), Some(Data::Base64(&tensor.bytes))),
            Form::Binary => (Some(Elsewhere::Binary { binary_data_size: tensor.bytes.len() }), None, None),
            Form::Memory => {
                let region = wants.destination(&tensor.name).map(|there| &there.place);
                let parameters = region.map(|place| Elsewhere::Memory {
                    shared_memory_region: &place.region,
                    shared_memory_offset: place.offset,
                    shared_memory_byte_size: tensor.bytes.len(),
                });
                (parameters, None, None)
            }
        };
        let name = &tensor.name[..];
        let datatype = tensor.datatype;
        let shape = tensor.shape.dims();
        Self { name, datatype, shape, parameters, encoding, data }
    }

    fn write(&self, json: &mut Vec<u8>) -> serde_json::Result<()> {
        put(json, r#"{"name":"#, self.name)?;
        json.extend_from_slice(br#","datatype":""#);
        json.extend_from_slice(self.datatype.as_str().as_bytes());
        put(json, r#"","shape":"#, self.shape)?;
        if let Some(parameters) = &self.parameters {
            put(json, r#","parameters":"#, parameters)?;
        }
        if let Some(encoding) = self.encoding {
            put(json, r#","encoding":"#, encoding)?;
        }
        if let Some(data) = &self.data {
            put(json, r#","data":"#, data)?;
        }
        json.push(b'}');
        Ok(())
    }
}

/// Appends `literal` as it is, and then `value` as JSON.
#[inline]
fn put<T: Serialize + ?Sized>(json: &mut Vec<u8>, literal: &str, value: &T) -> serde_json::Result<()> {
    json.extend_from_slice(literal.as_bytes());
    serde_json::to_writer(json, value)
}

/// Where the elements are that are not in the JSON.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum Elsewhere<'a> {
    Binary {
        /// Bytes of it behind the JSON.
        binary_data_size: usize,
    },
    Memory {
        /// The region that the request named.
        shared_memory_region: &'a str,
        /// Where it begins there, in bytes.
        shared_memory_offset: u64,
        /// Bytes of it there.
        shared_memory_byte_size: usize,
    },
}

/// Writes the answer to a request with this id and these wishes.
///
/// # Errors
/// The node's answer is broken, or holds what JSON cannot and the client did not ask for binary.
pub fn write(reply: InferReply, id: Option<&str>, wants: &Wants) -> Result<InferAnswer, Fault> {
    let InferReply { mut result, payload, report } = reply;
    let tensors = tensors(std::mem::take(&mut result.outputs), &payload, report.node)?;
    let mut binary = Vec::new();
    let mut room = 256 + 128 * tensors.len();
    for tensor in &tensors {
        room += match wants.form(&tensor.name) {
            Form::Json => {
                check(tensor, IN_BINARY)?;
                3 * tensor.bytes.len()
            }
            Form::Base64 => tensor.bytes.len() / 3 * 4 + 4,
            Form::Binary => {
                binary.push(tensor.bytes.clone());
                0
            }
            Form::Memory => {
                let there = wants.destination(&tensor.name);
                there.map_or(Ok(()), |there| there.write(&tensor.name, &tensor.bytes))?;
                0
            }
        };
    }
    let mut json = Vec::with_capacity(room);
    InferResponse::new(&result, id, &tensors, wants).write(&mut json).map_err(|error| not_json(&error))?;
    let is_binary = !binary.is_empty();
    Ok(InferAnswer { json, binary, is_binary })
}

/// The tensors of an answer.
pub(super) fn tensors(
    outputs: Vec<TensorHeader>,
    payload: &Bytes,
    node: NodeId,
) -> Result<Vec<Tensor>, Fault> {
    split_tensors(outputs, payload).map_err(|fault| broken_answer(node, &fault.message))
}

pub(super) fn to_json<T: Serialize>(body: &T, room: usize) -> Result<Vec<u8>, Fault> {
    let mut json = Vec::with_capacity(room);
    serde_json::to_writer(&mut json, body).map_err(|error| not_json(&error))?;
    Ok(json)
}

fn not_json(error: &serde_json::Error) -> Fault {
    Fault::new(FaultCode::Internal, format!("the response cannot be encoded as JSON: {error}"))
}

/// How an output is got that JSON cannot hold.
const IN_BINARY: &str = "ask for binary output (parameters.binary_data of the output, or parameters.binary_data_output \
                         of the request), or for \"encoding\":\"base64\"";

/// Checks that JSON can hold a tensor; `remedy` says what to do where it cannot.
pub(super) fn check(tensor: &Tensor, remedy: &str) -> Result<(), Fault> {
    let problem = match tensor.datatype {
        Datatype::Fp16 | Datatype::Bf16 => Some("has a type that JSON cannot represent"),
        Datatype::Fp32 => floats(&tensor.bytes).any(|value| !value.is_finite()).then_some(NOT_FINITE),
        Datatype::Fp64 => doubles(&tensor.bytes).any(|value| !value.is_finite()).then_some(NOT_FINITE),
        Datatype::Bytes => {
            let elements = bytes_elements(&tensor.bytes, tensor.shape.elements()).unwrap_or_default();
            elements
                .iter()
                .any(|element| std::str::from_utf8(element).is_err())
                .then_some("holds non-UTF-8 data")
        }
        _ => None,
    };
    let Some(problem) = problem else { return Ok(()) };
    let text = format!("the output {:?} {problem}: {remedy}", excerpt(&tensor.name));
    // The client's form of request is at fault, not the model, which ran.
    Err(Fault { executed: Executed::Yes, retryable: false, ..Fault::new(FaultCode::InvalidParams, text) })
}

const NOT_FINITE: &str = "holds NaN or infinity, which JSON does not have";

fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}

fn doubles(bytes: &[u8]) -> impl Iterator<Item = f64> {
    bytes.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes))
}

/// What stands in `data`, and in the fields of a generated answer.
pub(super) enum Data<'a> {
    /// The elements as a flat array.
    Elements(&'a Tensor),
    /// The only element, without an array around it.
    Element(&'a Tensor),
    /// The bytes as text.
    Base64(&'a [u8]),
}

/// Writes the elements of one width as an array, or the first of them alone.
macro_rules! numbers {
    ($serializer:expr, $bytes:expr, $only:expr, $type:ty) => {{
        let mut values = $bytes.as_chunks().0.iter().map(|bytes| <$type>::from_le_bytes(*bytes));
        match $only {
            true => values.next().serialize($serializer),
            false => $serializer.collect_seq(values),
        }
    }};
}

impl Serialize for Data<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (tensor, only) = match self {
            Self::Elements(tensor) => (tensor, false),
            Self::Element(tensor) => (tensor, true),
            Self::Base64(bytes) => return serializer.collect_str(&Base64Display::new(bytes, &STANDARD)),
        };
        let bytes: &[u8] = &tensor.bytes;
        match tensor.datatype {
            Datatype::Bool if only => bytes.first().map(|byte| *byte != 0).serialize(serializer),
            Datatype::Bool => serializer.collect_seq(bytes.iter().map(|byte| *byte != 0)),
            Datatype::Uint8 => numbers!(serializer, bytes, only, u8),
            Datatype::Uint16 => numbers!(serializer, bytes, only, u16),
            Datatype::Uint32 => numbers!(serializer, bytes, only, u32),
            Datatype::Uint64 => numbers!(serializer, bytes, only, u64),
            Datatype::Int8 => numbers!(serializer, bytes, only, i8),
            Datatype::Int16 => numbers!(serializer, bytes, only, i16),
            Datatype::Int32 => numbers!(serializer, bytes, only, i32),
            Datatype::Int64 => numbers!(serializer, bytes, only, i64),
            Datatype::Fp32 => numbers!(serializer, bytes, only, f32),
            Datatype::Fp64 => numbers!(serializer, bytes, only, f64),
            Datatype::Fp16 | Datatype::Bf16 => Err(S::Error::custom("no form in JSON")),
            Datatype::Bytes => {
                let elements = bytes_elements(bytes, tensor.shape.elements()).map_err(S::Error::custom)?;
                let texts: Result<Vec<_>, _> = elements.into_iter().map(std::str::from_utf8).collect();
                let texts = texts.map_err(S::Error::custom)?;
                if only { texts.first().serialize(serializer) } else { serializer.collect_seq(texts) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{Parameter, bytes_tensor};
    use proptest::prelude::*;

    use super::*;

    /// Texts, many of which need escaping.
    const TEXT: &str = "[a-c\"\\\\\n\u{1}ü]{0,5}";

    /// A tensor that JSON can hold, and the form that it is wanted in.
    fn output() -> impl Strategy<Value = (Tensor, Form)> {
        let datatypes =
            vec![Datatype::Bool, Datatype::Uint8, Datatype::Int64, Datatype::Fp32, Datatype::Bytes];
        let forms = vec![Form::Json, Form::Binary, Form::Base64, Form::Memory];
        (
            TEXT,
            prop::sample::select(datatypes),
            prop::collection::vec(0..3_u64, 0..3),
            prop::sample::select(forms),
        )
            .prop_map(|(name, datatype, dims, form)| {
                let elements = usize::try_from(dims.iter().product::<u64>()).unwrap();
                let bytes = match datatype.width() {
                    Some(width) => vec![1; elements * width],
                    None => bytes_tensor(vec![name.as_bytes(); elements]).unwrap(),
                };
                (Tensor::new(name, datatype, dims, bytes.into()).unwrap(), form)
            })
    }

    proptest! {
        #[test]
        fn response_is_byte_for_byte_what_serde_json_writes(
            version in any::<u64>(),
            id in prop::option::of(TEXT),
            parameters in prop::collection::btree_map(TEXT, TEXT.prop_map(Parameter::Text), 0..3),
            outputs in prop::collection::vec(output(), 0..4),
        ) {
            let model = "add".parse().unwrap();
            let result = InferResult { model, version: ModelVersion(version), outputs: Vec::new(), parameters };
            let by_name = outputs.iter().map(|(tensor, form)| (tensor.name.clone(), *form)).collect();
            let wants = Wants { by_name, ..Wants::default() };
            let tensors: Vec<_> = outputs.into_iter().map(|(tensor, _)| tensor).collect();
            let response = InferResponse::new(&result, id.as_deref(), &tensors, &wants);
            let mut json = Vec::new();
            response.write(&mut json).unwrap();
            prop_assert_eq!(String::from_utf8(json).unwrap(), serde_json::to_string(&response).unwrap());
        }
    }
}
