//! The generate extension: converts the fields of a JSON object to tensors, and outputs to fields.
//!
//! A field with the name of a model input becomes that input, as a batch of one. Every other field is a parameter.
//! Decoding needs the model's signature, and so does a client that reads the response: an output of one element is
//! written without an enclosing array.

use std::collections::BTreeMap;

use bytes::Bytes;
use lineside_balancer::InferReply;
use lineside_gateway_core::{inference::TensorRequest, json::bounded::Object};
use lineside_json::Cursor;
use lineside_wire::{
    Fault, InferParams, ModelInfo, ModelVersion, Parameters, PayloadBuilder, Tensor, TensorHeader, TensorSpec,
};
use serde::{Serialize, Serializer, ser::SerializeMap as _};
use serde_json::value::RawValue;

use super::{
    InferRequest, Wants, excerpt, invalid, json_data,
    request::{PARAMETERS_MAX, Settings, parameter},
    response::{Data, check, tensors, to_json},
};

/// The maximum number of fields of a request: enough for the parameters and the inputs of any model that is called this
/// way.
const FIELDS_MAX: usize = 2 * PARAMETERS_MAX;

/// The hint in the error for an output that JSON cannot represent.
const REMEDY: &str = "use infer with binary tensor data for it";

/// The length in characters at which an error message truncates the list of a model's inputs.
const LIST_CHARS_MAX: usize = 600;

/// Parses a request for this model. The nodes choose the version unless the client named one.
///
/// # Errors
/// An input is missing or invalid. If it is missing, the message lists the model's inputs.
pub fn parse(body: &[u8], model: &ModelInfo, version: Option<ModelVersion>) -> Result<InferRequest, Fault> {
    let to_fault =
        |error| invalid(format!("the body is not a generate request: {}", excerpt(&format!("{error}"))));
    let (mut fields, mut tensors) = fields(body, model)?;
    let id: Option<String> =
        fields.remove("id").map_or(Ok(None), |id| serde_json::from_str(id.get())).map_err(to_fault)?;
    if let Some(nested) = fields.remove("parameters") {
        let nested: Option<Object<'_, PARAMETERS_MAX>> =
            serde_json::from_str(nested.get()).map_err(to_fault)?;
        for (name, value) in nested.unwrap_or_default().0 {
            let is_duplicate = match input(model, &name) {
                Some(spec) => tensors.insert(name, tensor(spec, value.get().as_bytes())?.0).is_some(),
                None => fields.insert(name, value).is_some(),
            };
            if is_duplicate {
                return Err(invalid("a field appears twice: in the request and in its parameters"));
            }
        }
    }
    let (inputs, payload) = inputs(tensors, model)?;
    // As a parameter, the version would be passed to the node, and a different version would run.
    if ["version", "model_version"]
        .iter()
        .any(|name| fields.get(*name).is_some_and(|value| value.get() != "null"))
    {
        return Err(invalid("a version in the body is not supported: name it in the path"));
    }
    let mut parameters = Parameters::new();
    for (name, value) in fields {
        let value = parameter(&name, value)
            .map_err(|fault| invalid(format!("{}; {}", fault.message, describe_inputs(model))))?;
        parameters.extend(value.map(|value| (name, value)));
    }
    if parameters.len() > PARAMETERS_MAX {
        return Err(invalid(format!("there are more than {PARAMETERS_MAX} parameters")));
    }
    let Settings { timeout, priority, session, affinity } = Settings::take(&mut parameters)?;
    let params = InferParams { version, inputs, parameters, ..InferParams::new(model.name.clone()) };
    let made = payload.length();
    let wants = Wants::default();
    let tensors = TensorRequest { params, payload, timeout, priority, session, affinity };
    Ok(InferRequest { id, tensors, made, wants, ignored: Default::default() })
}

/// Fields by name.
type Fields<T> = BTreeMap<String, T>;

/// Reads the body in one pass. Returns the fields that are no inputs of the model, and the tensors of those that are.
fn fields<'a>(body: &'a [u8], model: &ModelInfo) -> Result<(Fields<&'a RawValue>, Fields<Tensor>), Fault> {
    let (mut fields, mut tensors) = (Fields::new(), Fields::new());
    let mut cursor = Cursor::new(body, "the body is not a generate request");
    cursor.object(|cursor, key| {
        if fields.len() + tensors.len() == FIELDS_MAX {
            return Err(invalid(format!("there are more than {FIELDS_MAX} fields")));
        }
        let name = String::from_utf8_lossy(key).into_owned();
        let is_duplicate = match input(model, &name) {
            Some(spec) => {
                let (tensor, length) = tensor(spec, cursor.rest())?;
                cursor.skip(length);
                tensors.insert(name, tensor).is_some()
            }
            None => fields.insert(name, cursor.value()?).is_some(),
        };
        if is_duplicate { Err(cursor.fault("duplicate key in an object")) } else { Ok(()) }
    })?;
    cursor.end().map(|()| (fields, tensors))
}

fn input<'a>(model: &'a ModelInfo, name: &str) -> Option<&'a TensorSpec> {
    model.inputs.iter().find(|spec| spec.name == name)
}

/// Puts the tensors into the order of the model's inputs.
fn inputs(
    mut tensors: Fields<Tensor>,
    model: &ModelInfo,
) -> Result<(Vec<TensorHeader>, PayloadBuilder), Fault> {
    let mut headers = Vec::with_capacity(model.inputs.len());
    let mut payload = PayloadBuilder::new();
    for spec in &model.inputs {
        let tensor = tensors.remove(&spec.name).ok_or_else(|| {
            invalid(format!("the field {:?} is missing: {}", excerpt(&spec.name), describe_inputs(model)))
        })?;
        headers.push(tensor.header());
        payload.push(tensor.bytes);
    }
    Ok((headers, payload))
}

/// Parses the value at the start of `text`, and also returns its length.
fn tensor(spec: &TensorSpec, text: &[u8]) -> Result<(Tensor, usize), Fault> {
    let to_fault = |problem: String| invalid(format!("the field {:?}: {problem}", excerpt(&spec.name)));
    if text.trim_ascii_start().starts_with(b"{") {
        return Err(to_fault("it is an object: use an element, or an array of them".to_owned()));
    }
    let ((bytes, length), sent) = json_data::parse_nested(text, spec.datatype).map_err(to_fault)?;
    let dims = shape(&spec.shape, &sent).map_err(to_fault)?;
    let tensor = Tensor::new(spec.name.as_str(), spec.datatype, dims, Bytes::from(bytes));
    Ok((tensor.map_err(|error| to_fault(error.to_string()))?, length))
}

/// Describes a model's inputs, for error messages.
fn describe_inputs(model: &ModelInfo) -> String {
    let mut list = String::new();
    for (i, spec) in model.inputs.iter().enumerate() {
        if list.len() > LIST_CHARS_MAX {
            list.push_str(&format!(" and {} more", model.inputs.len() - i));
            break;
        }
        let comma = if i == 0 { "" } else { ", " };
        list.push_str(&format!("{comma}{} {} {:?}", excerpt(&spec.name), spec.datatype, spec.shape));
    }
    format!("{} takes the inputs {list}", model.name)
}

/// Infers a tensor's shape from the model's signature and the dimensions that were sent.
///
/// The data may omit the batch dimension, or be flat. For flat data, the last dynamic dimension follows from the
/// element count, and the other dynamic dimensions are 1.
fn shape(signature: &[i64], sent: &[u64]) -> Result<Vec<u64>, String> {
    let is_compatible = |signature: &[i64], sent: &[u64]| {
        let mut pairs = signature.iter().zip(sent);
        signature.len() == sent.len()
            && pairs.all(|(signature, sent)| *signature < 0 || u64::try_from(*signature) == Ok(*sent))
    };
    if signature.is_empty() || is_compatible(signature, sent) {
        return Ok(sent.to_vec());
    }
    if let [-1 | 1, rest @ ..] = signature
        && is_compatible(rest, sent)
    {
        return Ok([&[1], sent].concat());
    }
    let mismatch = || format!("the model takes the shape {signature:?} (-1 varies), but {sent:?} was sent");
    let count: u64 = match sent {
        [] => 1,
        [count] => *count,
        _ => return Err(mismatch()),
    };
    let mut dims: Vec<u64> = signature.iter().map(|dim| u64::try_from(*dim).unwrap_or(1)).collect();
    let fixed =
        dims.iter().try_fold(1_u64, |product, dim| product.checked_mul(*dim)).filter(|fixed| *fixed != 0);
    let fixed = fixed.ok_or_else(mismatch)?;
    match signature.iter().rposition(|dim| *dim < 0) {
        Some(dynamic) if count.is_multiple_of(fixed) => dims[dynamic] = count / fixed,
        None if count == fixed => {}
        _ => return Err(mismatch()),
    }
    Ok(dims)
}

/// Encodes the response to the request with this id as one JSON object.
///
/// # Errors
/// The node's response is malformed, or has values that JSON cannot represent.
pub fn write(reply: InferReply, id: Option<&str>) -> Result<Vec<u8>, Fault> {
    let InferReply { result, payload, report } = reply;
    let outputs = tensors(result.outputs, &payload, report.node)?;
    let mut capacity = 256;
    for tensor in &outputs {
        check(tensor, REMEDY)?;
        capacity += 64 + 3 * tensor.bytes.len();
    }
    let model = result.model.as_str();
    let version = result.version;
    to_json(&Response { id, model, version, outputs: &outputs }, capacity)
}

struct Response<'a> {
    id: Option<&'a str>,
    model: &'a str,
    version: ModelVersion,
    outputs: &'a [Tensor],
}

impl Serialize for Response<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        // An output with one of these names takes precedence, because it is what the caller asked for.
        let is_free = |name: &str| !self.outputs.iter().any(|output| output.name == name);
        if let Some(id) = self.id.filter(|_| is_free("id")) {
            map.serialize_entry("id", id)?;
        }
        if is_free("model_name") {
            map.serialize_entry("model_name", self.model)?;
        }
        if is_free("model_version") {
            map.serialize_entry("model_version", &self.version)?;
        }
        for output in self.outputs {
            let data =
                if output.shape.elements() == 1 { Data::Element(output) } else { Data::Elements(output) };
            map.serialize_entry(&output.name, &data)?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{Datatype, ModelState};
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    fn spec(name: &str, datatype: Datatype, shape: &[i64]) -> TensorSpec {
        TensorSpec { name: name.to_owned(), datatype, shape: shape.to_vec() }
    }

    fn model(inputs: Vec<TensorSpec>) -> ModelInfo {
        let sample = lineside_wire::testing::model("talk", ModelState::Ready);
        ModelInfo { version: ModelVersion(3), inputs, outputs: vec![], ..sample }
    }

    fn talk() -> ModelInfo {
        model(vec![spec("text_input", Datatype::Bytes, &[-1, 1]), spec("gain", Datatype::Fp32, &[-1, 2])])
    }

    #[test]
    fn fields_become_inputs_or_parameters() {
        let body = r#"{"id":"7","text_input":"Wie viel?","gain":[1,2.5],"tone":"dry",
            "parameters":{"temperature":0.5,"timeout":1500,"stream":false}}"#;
        let request = parse(body.as_bytes(), &talk(), None).unwrap();
        let shapes: Vec<_> = request.tensors.params.inputs.iter().map(|input| input.shape.clone()).collect();
        assert_eq!(shapes, [[1, 1], [1, 2]]);
        assert_eq!(
            request.tensors.params.parameters.keys().collect::<Vec<_>>(),
            ["stream", "temperature", "tone"]
        );
        assert_eq!(
            (request.id.as_deref(), request.tensors.timeout.map(|time| time.as_micros())),
            (Some("7"), Some(1_500))
        );
        // As in Triton, an input may also be in `parameters`.
        let body = r#"{"text_input":"x","parameters":{"gain":[[1,2]]}}"#;
        assert_eq!(parse(body.as_bytes(), &talk(), None).unwrap().tensors.params.inputs[1].shape, [1, 2]);
        let odd = model(vec![spec("id", Datatype::Int32, &[1]), spec("parameters", Datatype::Bool, &[])]);
        let request = parse(br#"{"id":7,"parameters":true}"#, &odd, Some(ModelVersion(3))).unwrap();
        assert_eq!((request.id, request.tensors.params.inputs.len()), (None, 2));
    }

    #[test]
    fn invalid_request_is_rejected_with_its_reason() {
        for (body, expected) in [
            (
                "{}",
                "\"text_input\" is missing: talk takes the inputs text_input BYTES [-1, 1], gain FP32 [-1, 2]",
            ),
            (r#"{"text_input":"x"}"#, "\"gain\" is missing"),
            (r#"{"text_input":"x","gain":[1,2],"note":[1]}"#, "\"note\" is [1]"),
            (r#"{"text_input":"x","gain":[1,2],"parameters":{"gain":[1,2]}}"#, "twice"),
            (r#"{"text_input":"x","gain":[1,2],"gain":[1,2]}"#, "duplicate key"),
            (r#"{"text_input":"x","gain":[1,2,3]}"#, "takes the shape [-1, 2]"),
            (r#"{"text_input":"x","gain":[[1,2],[3]]}"#, "not all of one length"),
            (r#"{"text_input":"x","gain":[[1,2],3]}"#, "not all of one depth"),
            (r#"{"text_input":"x","gain":{"a":1}}"#, "it is an object"),
            (r#"{"text_input":"x","gain":[1,"2"]}"#, "element 1 is \"2\""),
            (r#"{"text_input":5,"gain":[1,2]}"#, "BYTES takes strings"),
            (r#"{"text_input":"x","gain":[1,2],"id":5}"#, "expected a string"),
            (r#"{"text_input":"x","gain":[1,2],"parameters":[]}"#, "expected an object"),
            ("[]", "expected an object"),
            ("", "not a generate request"),
        ] {
            let fault = parse(body.as_bytes(), &talk(), None).unwrap_err();
            assert!(fault.message.contains(expected), "{body}: {}", fault.message);
        }
    }

    #[test]
    fn a_shape_follows_from_the_signature_and_what_was_sent() {
        for (signature, sent, expected) in [
            (&[-1][..], &[][..], Some(&[1][..])),
            (&[-1], &[5], Some(&[5])),
            (&[], &[], Some(&[])),
            (&[], &[2, 2], Some(&[2, 2])),
            (&[-1, -1], &[], Some(&[1, 1])),
            (&[-1, -1], &[5], Some(&[1, 5])),
            (&[-1, 3], &[3], Some(&[1, 3])),
            (&[-1, 3], &[6], Some(&[2, 3])),
            (&[-1, 3], &[2, 3], Some(&[2, 3])),
            (&[-1, 2, 2], &[2, 2], Some(&[1, 2, 2])),
            (&[2, 2], &[4], Some(&[2, 2])),
            (&[2, 2], &[3], None),
            (&[-1, 3], &[4], None),
            (&[-1, 3], &[3, 2], None),
            (&[0, 3], &[0], None),
        ] {
            assert_eq!(shape(signature, sent).ok().as_deref(), expected, "{signature:?} from {sent:?}");
        }
    }

    /// The dimensions of nested arrays, or `None` if they are no tensor.
    fn dims_of(value: &Value) -> Option<Vec<u64>> {
        let Value::Array(items) = value else { return Some(Vec::new()) };
        let inner: Vec<_> = items.iter().map(dims_of).collect::<Option<_>>()?;
        let first = inner.first().cloned().unwrap_or_default();
        inner.iter().all(|dims| *dims == first).then(|| [vec![items.len() as u64], first].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]

        #[test]
        fn dimensions_are_those_of_the_arrays(
            value in Just(Value::from("a]")).prop_recursive(4, 12, 2, |inner| {
                prop::collection::vec(inner, 0..3).prop_map(Value::from)
            })
        ) {
            let read = json_data::parse_nested(format!("{value:#}").as_bytes(), Datatype::Bytes);
            prop_assert_eq!(read.ok().map(|(_, dims)| dims), dims_of(&value));
        }
    }
}
