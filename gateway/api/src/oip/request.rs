//! Decodes the body of an inference request.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use lineside_gateway_core::{
    inference::{FIELDS_MAX, IgnoredFields, TensorRequest, check_members},
    json::bounded::{List, Named, Object},
    transport::{
        headers::AFFINITY_BYTES_MAX,
        shared_memory::{Access, Destination, Place},
    },
};
use lineside_json::{Cursor, from_members};
use lineside_wire::{Fault, InferParams, ModelName, ModelVersion, Parameter, Parameters, TENSORS_MAX};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::{
    NAME_BYTES_MAX, check_name, duplicate, excerpt,
    input::{Beside, Inputs, is_base64},
    invalid,
};
use crate::fields::{INFER_FIELDS, RPC_FIELDS};

/// The maximum number of parameters of a request. They must fit in the 64 KiB document that is sent to the node.
pub(super) const PARAMETERS_MAX: usize = 64;

/// A decoded request. It has not been validated against the model.
#[derive(Debug)]
pub struct InferRequest {
    /// Echoed in the response.
    pub id: Option<String>,
    /// What the inference service takes.
    pub tensors: TensorRequest,
    /// The bytes of the payload that were decoded from JSON or copied from shared memory, which the body's reservation
    /// does not cover.
    pub made: usize,
    /// The requested form of each output.
    pub wants: Wants,
    /// The request's fields that have no effect.
    pub ignored: IgnoredFields,
}

/// The form in which an output is returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// As JSON elements.
    #[default]
    Json,
    /// As bytes after the JSON.
    Binary,
    /// As base64 in the JSON.
    Base64,
    /// As bytes in shared memory.
    Memory,
}

/// The requested form of each output. An output's own setting overrides the request's.
#[derive(Debug, Default)]
pub struct Wants {
    pub form: Form,
    pub by_name: Vec<(String, Form)>,
    /// The destinations of the outputs that are written to shared memory.
    pub memory: Vec<(String, Destination)>,
}

impl Wants {
    pub fn form(&self, output: &str) -> Form {
        self.by_name.iter().find(|(name, _)| name == output).map_or(self.form, |(_, form)| *form)
    }

    /// Returns an output's destination, if it is written to shared memory.
    pub fn destination(&self, output: &str) -> Option<&Destination> {
        self.memory.iter().find(|(name, _)| name == output).map(|(_, destination)| destination)
    }

    /// Returns whether any output is requested as binary tensor data.
    pub fn any_binary(&self) -> bool {
        self.form == Form::Binary || self.by_name.iter().any(|(_, form)| *form == Form::Binary)
    }
}

/// The top-level fields of a request.
#[derive(Default)]
struct Envelope<'a> {
    /// Used only if the model is not named in the path.
    model: Option<&'a RawValue>,
    version: Option<&'a RawValue>,
    id: Option<String>,
    encoding: Option<String>,
    parameters: Option<Object<'a, PARAMETERS_MAX>>,
    has_inputs: bool,
    outputs: Option<List<Named<Output>, TENSORS_MAX>>,
    /// The fields that the protocol does not define.
    others: Vec<(String, &'a RawValue)>,
}

#[derive(Deserialize)]
struct Output {
    name: String,
    #[serde(default)]
    encoding: Option<String>,
    #[serde(default)]
    parameters: Option<Named<OutputParameters>>,
}

#[derive(Default, Deserialize)]
struct OutputParameters {
    #[serde(default)]
    binary_data: Option<bool>,
    #[serde(default)]
    classification: Option<u32>,
    #[serde(default)]
    shared_memory_region: Option<String>,
    #[serde(default)]
    shared_memory_offset: Option<u64>,
    #[serde(default)]
    shared_memory_byte_size: Option<u64>,
}

/// Parses JSON-RPC params, which name the model and have no binary tensors. `T` has the fields of the transport.
///
/// # Errors
/// Same as [`parse`].
pub fn parse_named<T: DeserializeOwned>(params: &[u8]) -> Result<(T, InferRequest), Fault> {
    fn named<T: DeserializeOwned>(name: &str, value: &RawValue) -> Result<T, Fault> {
        serde_json::from_str(value.get()).map_err(|error| invalid(format!("params: {name}: {error}")))
    }
    let beside = Beside::from(Bytes::new());
    let memory = beside.memory.clone();
    let (envelope, inputs) = envelope(Cursor::new(params, "params"), beside)?;
    let others = envelope.others.iter().map(|(name, value)| (name.as_str(), *value));
    let own = from_members(others).map_err(|error| invalid(format!("params: {error}")))?;
    let model = envelope.model.ok_or_else(|| invalid("params: missing field `model`"))?;
    let model = named("model", model)?;
    let version = envelope.version.map(|version| named("version", version)).transpose()?;
    Ok((own, build_request(envelope, inputs, &memory, (model, version))?))
}

/// Parses a request's JSON. Binary tensors are taken from `beside`, in the order of the inputs.
///
/// # Errors
/// The body is invalid. The message says which part, and what was expected.
pub fn parse(
    json: &[u8],
    beside: impl Into<Beside>,
    model: ModelName,
    version: Option<ModelVersion>,
) -> Result<InferRequest, Fault> {
    let beside = beside.into();
    let memory = beside.memory.clone();
    let (envelope, inputs) = envelope(Cursor::new(json, "the body is not an inference request"), beside)?;
    let version = match envelope.version {
        None => version,
        Some(named) => with_version(version, named)?,
    };
    build_request(envelope, inputs, &memory, (model, version))
}

/// Returns the version that the body names. It must agree with the path's version, if there is one.
#[cold]
fn with_version(path_version: Option<ModelVersion>, named: &RawValue) -> Result<Option<ModelVersion>, Fault> {
    let named = named.get().trim_matches('"');
    if named.is_empty() {
        return Ok(path_version);
    }
    let named = named
        .parse()
        .map_err(|_| invalid(format!("version is {:?}, which is not a valid version", excerpt(named))))?;
    if path_version.is_some_and(|path_version| path_version != named) {
        return Err(invalid("the request names two versions: name one"));
    }
    Ok(Some(named))
}

/// Checks the fields that the protocol does not define.
#[cold]
fn check_others(envelope: &Envelope<'_>) -> Result<IgnoredFields, Fault> {
    let given = [("parameters", envelope.parameters.is_some()), ("outputs", envelope.outputs.is_some())];
    let given = given.into_iter().filter(|(_, is_given)| *is_given).map(|(name, _)| (name, ""));
    let others = envelope.others.iter().map(|(name, value)| (name.as_str(), value.get()));
    check_members(&[INFER_FIELDS, RPC_FIELDS], others.chain(given))
}

fn envelope(mut cursor: Cursor<'_>, beside: Beside) -> Result<(Envelope<'_>, Inputs), Fault> {
    let mut envelope = Envelope::default();
    let mut inputs = Inputs::new(beside);
    cursor.object(|cursor, key| {
        let is_duplicate = match key {
            b"model" => set(&mut envelope.model, cursor.value()?),
            b"version" => set(&mut envelope.version, cursor.value()?),
            b"id" => set(&mut envelope.id, cursor.value()?),
            b"encoding" => set(&mut envelope.encoding, cursor.value()?),
            b"parameters" => set(&mut envelope.parameters, cursor.value()?),
            b"outputs" => set(&mut envelope.outputs, cursor.value()?),
            b"inputs" if envelope.has_inputs => true,
            b"inputs" => {
                envelope.has_inputs = true;
                cursor.array(|cursor| inputs.read(cursor))?;
                false
            }
            _ => {
                let value = cursor.value()?;
                // One more than the limit, which is then reported.
                if envelope.others.len() <= FIELDS_MAX {
                    envelope.others.push((String::from_utf8_lossy(key).into_owned(), value));
                }
                false
            }
        };
        if is_duplicate { Err(cursor.fault(&duplicate(key))) } else { Ok(()) }
    })?;
    cursor.end()?;
    if envelope.has_inputs { Ok((envelope, inputs)) } else { Err(cursor.fault("missing field `inputs`")) }
}

/// Stores a field's value, and returns whether it was already set. Null counts as unset.
fn set<T>(field: &mut Option<T>, value: Option<T>) -> bool {
    let is_duplicate = field.is_some();
    *field = value;
    is_duplicate
}

fn build_request(
    envelope: Envelope<'_>,
    inputs: Inputs,
    memory: &Access,
    (model, version): (ModelName, Option<ModelVersion>),
) -> Result<InferRequest, Fault> {
    let inputs = inputs.finish()?;
    let ignored =
        if envelope.others.is_empty() { IgnoredFields::default() } else { check_others(&envelope)? };
    let mut wants = Wants::default();
    let mut classification = BTreeMap::new();
    let outputs = match envelope.outputs {
        Some(List(wanted)) => outputs(wanted, memory, &mut wants, &mut classification)?,
        None => Vec::new(),
    };
    let mut parameters = envelope.parameters.map(parameters).transpose()?.unwrap_or_default();
    let binary = take_flag(&mut parameters, "binary_data_output")?;
    wants.form = form(Some(binary), envelope.encoding.as_deref()).map_err(invalid)?.unwrap_or_default();
    let Settings { timeout, priority, session, affinity } = Settings::take(&mut parameters)?;
    let params = InferParams {
        version,
        inputs: inputs.headers,
        outputs,
        parameters,
        classification,
        ..InferParams::new(model)
    };
    let tensors = TensorRequest { params, payload: inputs.payload, timeout, priority, session, affinity };
    Ok(InferRequest { id: envelope.id, tensors, made: inputs.allocated_bytes, wants, ignored })
}

/// Returns the requested form, if any.
fn form(binary: Option<bool>, encoding: Option<&str>) -> Result<Option<Form>, String> {
    match (binary, is_base64(encoding)?) {
        (Some(true), true) => {
            Err("binary data and the encoding base64 are both requested: choose one".to_owned())
        }
        (Some(true), false) => Ok(Some(Form::Binary)),
        (_, true) => Ok(Some(Form::Base64)),
        (Some(false), false) => Ok(Some(Form::Json)),
        (None, false) => Ok(None),
    }
}

fn outputs(
    outputs: Vec<Named<Output>>,
    memory: &Access,
    wants: &mut Wants,
    classification: &mut BTreeMap<String, u32>,
) -> Result<Vec<String>, Fault> {
    if outputs.len() > TENSORS_MAX {
        return Err(invalid(format!("there are more than {TENSORS_MAX} outputs")));
    }
    let mut names: Vec<String> = Vec::with_capacity(outputs.len());
    for Named(Output { name, encoding, parameters }) in outputs {
        check_name(&name)?;
        if names.contains(&name) {
            return Err(invalid(format!("the output {:?} is requested twice", excerpt(&name))));
        }
        let to_fault = |problem: String| invalid(format!("output {:?}: {problem}", excerpt(&name)));
        let parameters = parameters.unwrap_or_default().0;
        if let Some(region) = parameters.shared_memory_region {
            let regions = memory.as_ref().map_err(|why| to_fault((*why).to_owned()))?;
            let size = parameters.shared_memory_byte_size;
            let byte_size = size
                .ok_or_else(|| to_fault("missing field `parameters.shared_memory_byte_size`".to_owned()))?;
            let place = Place { region, offset: parameters.shared_memory_offset.unwrap_or(0), byte_size };
            wants.memory.push((name.clone(), regions.destination(place)?));
            wants.by_name.push((name.clone(), Form::Memory));
        } else if let Some(form) = form(parameters.binary_data, encoding.as_deref()).map_err(to_fault)? {
            wants.by_name.push((name.clone(), form));
        }
        // As in Triton, 0 means no classification: the whole output is returned.
        if let Some(elements) = parameters.classification.filter(|elements| *elements != 0) {
            classification.insert(name.clone(), elements);
        }
        names.push(name);
    }
    Ok(names)
}

pub(super) fn parameters(Object(raw): Object<'_, PARAMETERS_MAX>) -> Result<Parameters, Fault> {
    if raw.len() > PARAMETERS_MAX {
        return Err(invalid(format!("there are more than {PARAMETERS_MAX} parameters")));
    }
    let mut parameters = Parameters::new();
    for (name, value) in raw {
        if let Some(value) = parameter(&name, value)? {
            parameters.insert(name, value);
        }
    }
    Ok(parameters)
}

/// Parses a parameter's value. Null gives `None`, because clients generated from a schema also send unset fields.
pub(super) fn parameter(name: &str, value: &RawValue) -> Result<Option<Parameter>, Fault> {
    serde_json::from_str(value.get()).map_err(|_| {
        let name = excerpt(name);
        let value = excerpt(value.get());
        invalid(format!("the parameter {name:?} is {value}: use a string, a number, true or false"))
    })
}

/// Removes and returns a boolean parameter that is for the gateway, not the node.
fn take_flag(parameters: &mut Parameters, name: &str) -> Result<bool, Fault> {
    match parameters.remove(name) {
        None => Ok(false),
        Some(Parameter::Bool(value)) => Ok(value),
        Some(_) => Err(invalid(format!("the parameter {name:?} must be true or false"))),
    }
}

fn take_unsigned(parameters: &mut Parameters, name: &str) -> Result<Option<u64>, Fault> {
    match parameters.remove(name) {
        None => Ok(None),
        Some(Parameter::Integer(value)) if value >= 0 => Ok(Some(value.unsigned_abs())),
        Some(Parameter::Unsigned(value)) => Ok(Some(value)),
        Some(_) => Err(invalid(format!("the parameter {name:?} must be a whole number, 0 or more"))),
    }
}

/// The parameters that control the call itself.
#[derive(Debug, Default)]
pub struct Settings {
    pub timeout: Option<Duration>,
    pub priority: u8,
    pub session: Option<String>,
    pub affinity: Option<String>,
}

impl Settings {
    /// Reads the settings, and removes the parameters that only the gateway needs.
    pub fn take(parameters: &mut Parameters) -> Result<Self, Fault> {
        if parameters.is_empty() {
            return Ok(Self::default());
        }
        let timeout = take_unsigned(parameters, "timeout")?.filter(|us| *us != 0).map(Duration::from_micros);
        let priority = take_unsigned(parameters, "priority")?.unwrap_or(0);
        for name in ["sequence_start", "sequence_end", "sequence_state"] {
            if parameters.get(name).is_some_and(|value| !matches!(value, Parameter::Bool(_))) {
                return Err(invalid(format!("the parameter {name:?} must be true or false")));
            }
        }
        let session = session(parameters)?;
        let affinity = affinity(parameters)?;
        Ok(Self { timeout, priority: u8::try_from(priority).unwrap_or(u8::MAX), session, affinity })
    }
}

/// Removes and returns the affinity key, which routes requests to the same node. Only the gateway needs it.
fn affinity(parameters: &mut Parameters) -> Result<Option<String>, Fault> {
    match parameters.remove("affinity") {
        None => Ok(None),
        Some(Parameter::Text(key)) if key.len() <= AFFINITY_BYTES_MAX => {
            Ok(Some(key).filter(|key| !key.is_empty()))
        }
        Some(_) => Err(invalid(format!(
            "the parameter \"affinity\" must be a string of at most {AFFINITY_BYTES_MAX} bytes"
        ))),
    }
}

/// Returns the sequence id of a stateful model's request, which also remains a parameter for the node. The calls of a
/// sequence go to one node, and are not retried once they may have run. A call that carries its own state has no id,
/// and is routed like any other.
fn session(parameters: &Parameters) -> Result<Option<String>, Fault> {
    match parameters.get("sequence_id") {
        None | Some(Parameter::Integer(0)) => Ok(None),
        Some(Parameter::Text(text)) if text.is_empty() => Ok(None),
        Some(Parameter::Text(text)) if text.len() <= NAME_BYTES_MAX => Ok(Some(text.clone())),
        Some(Parameter::Integer(number)) if *number > 0 => Ok(Some(number.to_string())),
        Some(Parameter::Unsigned(number)) => Ok(Some(number.to_string())),
        Some(_) => Err(invalid("the parameter \"sequence_id\" must be a whole number or a short string")),
    }
}

#[cfg(test)]
mod tests;
