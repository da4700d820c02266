//! Converts a `ModelInferRequest` to a cluster call, and its reply to a `ModelInferResponse`. Pure.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use bytes::Bytes;
use lineside_balancer::InferReply;
use lineside_gateway_api::oip::{Settings, check_name, dims_of};
use lineside_gateway_core::{
    admission::egress::mark,
    errors::{broken_answer, excerpt, invalid, unknown_model},
    inference::TensorRequest,
    transport::shared_memory::{Access, Destination, Place},
};
use lineside_wire::{
    Datatype, Fault, InferParams, Limits, ModelName, ModelVersion, Parameter, Parameters, PayloadBuilder,
    Shape, TENSORS_MAX, TensorHeader, bytes_tensor, split_tensors,
};

use crate::generated::inference::{
    InferParameter, InferTensorContents, ModelInferRequest, ModelInferResponse,
    infer_parameter::ParameterChoice,
    model_infer_request::{InferInputTensor, InferRequestedOutputTensor},
    model_infer_response::InferOutputTensor,
};

/// The maximum length of a request id. It is echoed even in responses that have no memory reservation.
const ID_BYTES_MAX: usize = 1 << 10;

/// A decoded request, not yet validated against the model.
#[derive(Debug)]
pub(super) struct DecodedRequest {
    /// Echoed in the response.
    pub(super) id: String,
    params: InferParams,
    payload: PayloadBuilder,
    settings: Settings,
    /// The payload bytes copied from `contents` or shared memory, which take memory in addition to the message.
    pub(super) copied: usize,
    /// The payload bytes that are slices of the message.
    pub(super) sliced: usize,
    /// The shared memory destinations of outputs, by name.
    pub(super) memory: Vec<(String, Destination)>,
}

impl DecodedRequest {
    /// Returns the id, the params and the bytes of each input.
    pub(super) fn into_parts(self) -> (String, InferParams, Vec<Bytes>) {
        // There may be padding between inputs.
        let pieces = self.payload.into_chunks().concat();
        let payload = Bytes::from(pieces);
        let bytes = lineside_wire::split_tensors(self.params.inputs.clone(), &payload);
        let bytes = bytes.map(|tensors| tensors.into_iter().map(|tensor| tensor.bytes).collect());
        (self.id, self.params, bytes.unwrap_or_default())
    }

    /// Returns the timeout and the affinity among the parameters.
    pub(super) fn scheduling(&self) -> (Option<Duration>, Option<String>) {
        (self.settings.timeout, self.settings.affinity.clone())
    }

    pub(super) fn into_request(self) -> TensorRequest {
        let Self { params, payload, settings: Settings { timeout, priority, session, affinity, .. }, .. } =
            self;
        TensorRequest { params, payload, timeout, priority, session, affinity }
    }
}

/// Parses a request's model name and version. An empty version leaves the choice to the nodes.
///
/// # Errors
/// A malformed name or version is reported as an unknown model.
pub(super) fn target(name: &str, version: &str) -> Result<(ModelName, Option<ModelVersion>), Fault> {
    let requested = (!version.is_empty()).then_some(version);
    let unknown = || unknown_model(name, requested);
    let model = name.parse().map_err(|_| unknown())?;
    Ok((model, requested.map(str::parse).transpose().map_err(|_| unknown())?))
}

/// Returns a request's id, unless it is too long.
pub(super) fn id(id: &str) -> Option<&str> {
    (id.len() <= ID_BYTES_MAX).then_some(id)
}

/// Decodes a request without copying its raw contents.
///
/// # Errors
/// A field is invalid. The message names it and the expected value.
pub(super) fn read(request: ModelInferRequest, memory: &Access) -> Result<DecodedRequest, Fault> {
    let id = id(&request.id).ok_or_else(|| invalid(format!("the id is longer than {ID_BYTES_MAX} bytes")))?;
    let id = id.to_owned();
    let (model, version) = target(&request.model_name, &request.model_version)?;
    let mut parameters = parameters(request.parameters);
    let tensor_parameters = request.inputs.iter().map(|input| &input.parameters);
    let mut tensor_parameters =
        tensor_parameters.chain(request.outputs.iter().map(|output| &output.parameters)).flatten();
    let allows = Some(ParameterChoice::BoolParam(false));
    if tensor_parameters
        .any(|(name, value)| mark::is_name(name.as_bytes()) && value.parameter_choice != allows)
    {
        parameters.insert("local_only".to_owned(), Parameter::Bool(true));
    }
    let settings = Settings::take(&mut parameters)?;
    let Tensors { headers, payload, copied, sliced } =
        tensors(request.inputs, request.raw_input_contents, memory)?;
    let RequestedOutputs { outputs, classification, memory } = outputs(request.outputs, memory)?;
    let params = InferParams {
        version,
        inputs: headers,
        outputs,
        parameters,
        classification,
        ..InferParams::new(model)
    };
    Ok(DecodedRequest { id, params, payload, settings, copied, sliced, memory })
}

fn parameters(parameters: HashMap<String, InferParameter>) -> Parameters {
    let parameter = |(name, value): (String, InferParameter)| {
        let value = match value.parameter_choice {
            Some(ParameterChoice::BoolParam(value)) => Parameter::Bool(value),
            Some(ParameterChoice::Int64Param(value)) => Parameter::Integer(value),
            Some(ParameterChoice::Uint64Param(value)) => match i64::try_from(value) {
                Ok(value) => Parameter::Integer(value),
                Err(_) => Parameter::Unsigned(value),
            },
            Some(ParameterChoice::DoubleParam(value)) => Parameter::Number(value),
            Some(ParameterChoice::StringParam(value)) => Parameter::Text(value),
            // Clients send an unset parameter without a value.
            None => return None,
        };
        Some((name, value))
    };
    parameters.into_iter().filter_map(parameter).collect()
}

#[derive(Default)]
struct Tensors {
    headers: Vec<TensorHeader>,
    payload: PayloadBuilder,
    copied: usize,
    sliced: usize,
}

/// Returns a tensor's location in shared memory, or `None` if the message carries its data.
///
/// # Errors
/// The shared memory parameters are incomplete or invalid.
fn place(parameters: &HashMap<String, InferParameter>) -> Result<Option<Place>, String> {
    let choice = |name: &str| parameters.get(name).and_then(|value| value.parameter_choice.as_ref());
    let number = |name: &str| match choice(name) {
        Some(ParameterChoice::Int64Param(value)) => u64::try_from(*value).ok(),
        Some(ParameterChoice::Uint64Param(value)) => Some(*value),
        _ => None,
    };
    let Some(region) = choice("shared_memory_region") else { return Ok(None) };
    let (ParameterChoice::StringParam(region), Some(byte_size)) = (region, number("shared_memory_byte_size"))
    else {
        let text =
            "shared memory needs the parameters shared_memory_region, a string, and shared_memory_byte_size";
        return Err(text.to_owned());
    };
    let offset = choice("shared_memory_offset")
        .map_or(Some(0), |_| number("shared_memory_offset"))
        .ok_or("the parameter shared_memory_offset must be an integer of 0 or more")?;
    Ok(Some(Place { region: region.clone(), offset, byte_size }))
}

fn tensors(inputs: Vec<InferInputTensor>, raw: Vec<Bytes>, memory: &Access) -> Result<Tensors, Fault> {
    if inputs.len() > TENSORS_MAX {
        return Err(invalid(format!("there are more than {TENSORS_MAX} inputs")));
    }
    let is_raw = !raw.is_empty();
    let is_sent = |input: &&InferInputTensor| !input.parameters.contains_key("shared_memory_region");
    let sent = inputs.iter().filter(is_sent).count();
    if is_raw && raw.len() != sent {
        let text = format!(
            "there are {sent} inputs, but raw_input_contents has {}: give the bytes of every input, in their order",
            raw.len()
        );
        return Err(invalid(text));
    }
    let mut raw = raw.into_iter();
    let mut tensors = Tensors::default();
    for input in inputs {
        check_name(&input.name)?;
        if tensors.headers.iter().any(|header| header.name == input.name) {
            return Err(invalid(format!("the input {:?} appears twice", excerpt(&input.name))));
        }
        let is_sent = is_sent(&&input);
        let name = input.name.clone();
        let (header, bytes) = tensor(input, if is_sent { raw.next() } else { None }, memory)?;
        let max = u64::from(Limits::default().payload_bytes_max);
        if !is_sent && max < (tensors.payload.length() + bytes.len()) as u64 {
            return Err(invalid(format!(
                "input {:?}: the inputs take more than {max} bytes together",
                excerpt(&name)
            )));
        }
        *if is_raw && is_sent { &mut tensors.sliced } else { &mut tensors.copied } += bytes.len();
        tensors.headers.push(header);
        tensors.payload.push(bytes);
    }
    Ok(tensors)
}

fn tensor(
    input: InferInputTensor,
    raw: Option<Bytes>,
    memory: &Access,
) -> Result<(TensorHeader, Bytes), Fault> {
    let InferInputTensor { name, datatype, shape, parameters, contents } = input;
    let error_for = |text: String| invalid(format!("input {:?}: {text}", excerpt(&name)));
    let datatype: Datatype = datatype.parse().map_err(|error| error_for(format!("{error}")))?;
    let shape = dims_of(&shape).map_err(error_for)?;
    let shape = Shape::new(shape).map_err(|error| error_for(error.to_string()))?;
    let shared = match place(&parameters).map_err(error_for)? {
        Some(place) => Some(memory.as_ref().map_err(|why| error_for((*why).to_owned()))?.read(&place)?),
        None => None,
    };
    let contents = contents.filter(|contents| fields(contents).into_iter().any(|(_, count)| count > 0));
    let bytes = match (shared.or(raw), contents) {
        (Some(_), Some(_)) => {
            let text = "it has contents although there are raw_input_contents: use one form for all inputs";
            return Err(error_for(text.to_owned()));
        }
        (Some(bytes), None) => bytes,
        // An empty tensor has no elements to send.
        (None, contents) => {
            typed(datatype, shape.elements(), &contents.unwrap_or_default()).map_err(error_for)?
        }
    };
    shape.check(datatype, &bytes).map_err(|error| error_for(error.to_string()))?;
    let shape = shape.dims().to_vec();
    let byte_length = bytes.len() as u64;
    Ok((TensorHeader { name, datatype, shape, byte_length }, bytes))
}

/// The fields of typed contents, each with its number of elements.
fn fields(contents: &InferTensorContents) -> [(&'static str, usize); 8] {
    [
        ("bool_contents", contents.bool_contents.len()),
        ("int_contents", contents.int_contents.len()),
        ("int64_contents", contents.int64_contents.len()),
        ("uint_contents", contents.uint_contents.len()),
        ("uint64_contents", contents.uint64_contents.len()),
        ("fp32_contents", contents.fp32_contents.len()),
        ("fp64_contents", contents.fp64_contents.len()),
        ("bytes_contents", contents.bytes_contents.len()),
    ]
}

/// Returns the `contents` field for a datatype, or `None` if it can only be sent raw.
const fn field_of(datatype: Datatype) -> Option<&'static str> {
    Some(match datatype {
        Datatype::Bool => "bool_contents",
        Datatype::Int8 | Datatype::Int16 | Datatype::Int32 => "int_contents",
        Datatype::Int64 => "int64_contents",
        Datatype::Uint8 | Datatype::Uint16 | Datatype::Uint32 => "uint_contents",
        Datatype::Uint64 => "uint64_contents",
        Datatype::Fp32 => "fp32_contents",
        Datatype::Fp64 => "fp64_contents",
        Datatype::Bytes => "bytes_contents",
        Datatype::Fp16 | Datatype::Bf16 => return None,
    })
}

/// Converts typed contents to raw bytes, or returns an error message.
fn typed(datatype: Datatype, elements: u64, contents: &InferTensorContents) -> Result<Bytes, String> {
    let field = field_of(datatype)
        .ok_or_else(|| format!("{datatype} has no field in contents: send it as raw_input_contents"))?;
    let mut count = 0;
    let mut wrong = None;
    for (name, filled) in fields(contents) {
        match name == field {
            true => count = filled,
            false if filled > 0 => wrong = Some(name),
            false => {}
        }
    }
    if let Some(wrong) = wrong {
        return Err(format!("{datatype} goes into {field}, and {wrong} is filled"));
    }
    if count as u64 != elements {
        return Err(format!("the shape needs {elements} elements, but {field} has {count}"));
    }
    let c = contents;
    let bytes = match datatype {
        Datatype::Bool => c.bool_contents.iter().map(|value| u8::from(*value)).collect(),
        Datatype::Int8 => narrowed::<_, i8, 1>(&c.int_contents, datatype, i8::to_le_bytes)?,
        Datatype::Int16 => narrowed(&c.int_contents, datatype, i16::to_le_bytes)?,
        Datatype::Int32 => narrowed(&c.int_contents, datatype, i32::to_le_bytes)?,
        Datatype::Int64 => narrowed(&c.int64_contents, datatype, i64::to_le_bytes)?,
        Datatype::Uint8 => narrowed::<_, u8, 1>(&c.uint_contents, datatype, u8::to_le_bytes)?,
        Datatype::Uint16 => narrowed(&c.uint_contents, datatype, u16::to_le_bytes)?,
        Datatype::Uint32 => narrowed(&c.uint_contents, datatype, u32::to_le_bytes)?,
        Datatype::Uint64 => narrowed(&c.uint64_contents, datatype, u64::to_le_bytes)?,
        Datatype::Fp32 => narrowed(&c.fp32_contents, datatype, f32::to_le_bytes)?,
        Datatype::Fp64 => narrowed(&c.fp64_contents, datatype, f64::to_le_bytes)?,
        Datatype::Bytes => {
            bytes_tensor(c.bytes_contents.iter().map(AsRef::as_ref)).map_err(|error| error.to_string())?
        }
        // These have no field, and were rejected above.
        Datatype::Fp16 | Datatype::Bf16 => Vec::new(),
    };
    Ok(bytes.into())
}

/// Narrows numbers from their field's type to the tensor's, and returns their bytes.
fn narrowed<W: Copy + std::fmt::Display, T: TryFrom<W>, const N: usize>(
    values: &[W],
    datatype: Datatype,
    bytes: fn(T) -> [u8; N],
) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(values.len() * N);
    for (at, value) in values.iter().enumerate() {
        let narrow = T::try_from(*value)
            .map_err(|_| format!("element {at} is {value}, which {datatype} cannot hold"))?;
        out.extend_from_slice(&bytes(narrow));
    }
    Ok(out)
}

struct RequestedOutputs {
    /// The output names.
    outputs: Vec<String>,
    /// The top-k count of each output that requests classification.
    classification: BTreeMap<String, u32>,
    /// The shared memory destinations, by output name.
    memory: Vec<(String, Destination)>,
}

fn outputs(outputs: Vec<InferRequestedOutputTensor>, memory: &Access) -> Result<RequestedOutputs, Fault> {
    if outputs.len() > TENSORS_MAX {
        return Err(invalid(format!("there are more than {TENSORS_MAX} outputs")));
    }
    let mut names = Vec::with_capacity(outputs.len());
    let mut classification = BTreeMap::new();
    let mut destinations = Vec::new();
    for InferRequestedOutputTensor { name, mut parameters } in outputs {
        check_name(&name)?;
        if names.contains(&name) {
            return Err(invalid(format!("the output {:?} is requested twice", excerpt(&name))));
        }
        let error_for = |text: String| invalid(format!("output {:?}: {text}", excerpt(&name)));
        if let Some(place) = place(&parameters).map_err(error_for)? {
            let regions = memory.as_ref().map_err(|why| error_for((*why).to_owned()))?;
            destinations.push((name.clone(), regions.destination(place)?));
        }
        let top_k = parameters.remove("classification").map(|top_k| match top_k.parameter_choice {
            Some(ParameterChoice::Int64Param(count)) => u32::try_from(count).ok(),
            Some(ParameterChoice::Uint64Param(count)) => u32::try_from(count).ok(),
            _ => None,
        });
        match top_k {
            // As in Triton, 0 means all elements.
            None | Some(Some(0)) => {}
            Some(Some(count)) => drop(classification.insert(name.clone(), count)),
            Some(None) => {
                let text = "the parameter classification must be a whole number, 0 or more";
                return Err(invalid(format!("output {:?}: {text}", excerpt(&name))));
            }
        }
        names.push(name);
    }
    Ok(RequestedOutputs { outputs: names, classification, memory: destinations })
}

/// Converts a node's reply to a response. Tensors are copied only to shared memory.
///
/// # Errors
/// The reply is malformed, or an output does not fit its shared memory region.
pub(super) fn write(
    reply: InferReply,
    id: String,
    memory: &[(String, Destination)],
) -> Result<ModelInferResponse, Fault> {
    let InferReply { result, payload, report } = reply;
    let tensors = split_tensors(result.outputs, &payload)
        .map_err(|fault| broken_answer(report.node, &fault.message))?;
    let mut response = ModelInferResponse {
        model_name: result.model.as_str().to_owned(),
        model_version: result.version.to_string(),
        id,
        parameters: result.parameters.into_iter().map(|(name, value)| (name, parameter(value))).collect(),
        outputs: Vec::with_capacity(tensors.len()),
        raw_output_contents: Vec::with_capacity(tensors.len()),
    };
    for tensor in tensors {
        let destination =
            memory.iter().find(|(name, _)| *name == tensor.name).map(|(_, destination)| destination);
        if let Some(destination) = destination {
            destination.write(&tensor.name, &tensor.bytes)?;
        }
        let parameters = destination
            .map(|destination| in_memory(&destination.place, tensor.bytes.len()))
            .unwrap_or_default();
        response.outputs.push(InferOutputTensor {
            name: tensor.name,
            datatype: tensor.datatype.as_str().to_owned(),
            // The limit on a shape's elements keeps every dimension within an `i64`.
            shape: tensor.shape.dims().iter().map(|dim| i64::try_from(*dim).unwrap_or(i64::MAX)).collect(),
            parameters,
            contents: None,
        });
        // Clients index the contents by output, so one in shared memory needs an empty entry.
        response.raw_output_contents.push(if destination.is_some() { Bytes::new() } else { tensor.bytes });
    }
    Ok(response)
}

/// Returns the response parameters of an output that was written to shared memory.
fn in_memory(place: &Place, length: usize) -> HashMap<String, InferParameter> {
    let number = |value: u64| Parameter::Integer(i64::try_from(value).unwrap_or(i64::MAX));
    let parameters = [
        ("shared_memory_region", Parameter::Text(place.region.clone())),
        ("shared_memory_offset", number(place.offset)),
        ("shared_memory_byte_size", number(length as u64)),
    ];
    parameters.map(|(name, value)| (name.to_owned(), parameter(value))).into()
}

/// Converts a parameter to its protobuf form.
pub(super) fn parameter(value: Parameter) -> InferParameter {
    let choice = match value {
        Parameter::Bool(value) => ParameterChoice::BoolParam(value),
        Parameter::Integer(value) => ParameterChoice::Int64Param(value),
        Parameter::Unsigned(value) => ParameterChoice::Uint64Param(value),
        Parameter::Number(value) => ParameterChoice::DoubleParam(value),
        Parameter::Text(value) => ParameterChoice::StringParam(value),
    };
    InferParameter { parameter_choice: Some(choice) }
}

#[cfg(test)]
mod tests;
