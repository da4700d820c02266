//! Encodes an inference request, with binary tensors or as JSON alone. Pure.

use bytes::Bytes;
use lineside_wire::{InferParams, PayloadBuilder, aligned_len};
use serde::Serialize;
use serde_json::{Value, json, value::RawValue};

use super::{JSON_LENGTH, json_data, model_path, slice};
use crate::{error::FormatError, exchange::HttpCall};

/// The bytes of each input, in pieces; `None` if the payload is shorter than its tensors.
pub(super) fn inputs(params: &InferParams, payload: &PayloadBuilder) -> Option<Vec<Vec<Bytes>>> {
    let (pieces, mut end) = (payload.clone().into_chunks(), 0);
    let input = |input: &lineside_wire::TensorHeader| {
        // A payload has padding between its tensors, and a body has none.
        let start = aligned_len(end)?;
        end = start.checked_add(input.byte_length.try_into().ok()?).filter(|end| *end <= payload.length())?;
        Some(slice(&pieces, start..end).collect())
    };
    params.inputs.iter().map(input).collect()
}

/// A request whose tensors follow its JSON, and that asks for such a response. Nothing is copied.
pub(super) fn binary(params: &InferParams, tensors: Vec<Vec<Bytes>>, model: &str) -> HttpCall {
    let inputs = params.inputs.iter().map(|input| {
        let parameters = json!({ "binary_data_size": input.byte_length });
        json!({ "name": input.name, "datatype": input.datatype, "shape": input.shape, "parameters": parameters })
    });
    let mut request = json!({ "inputs": Value::from_iter(inputs), "parameters": params.parameters });
    request["parameters"]["binary_data_output"] = true.into();
    if !params.outputs.is_empty() {
        let mut outputs = outputs(params);
        outputs.iter_mut().for_each(|output| output["parameters"]["binary_data"] = true.into());
        request["outputs"] = outputs.into();
    }
    let json = Bytes::from(request.to_string());
    let json_length = json.len();
    let body = std::iter::once(json).chain(tensors.into_iter().flatten()).collect();
    let mut call = HttpCall::post(path(params, model), "application/octet-stream", body);
    call.headers.insert(JSON_LENGTH, json_length.into());
    call
}

/// A request in the base protocol.
///
/// # Errors
/// JSON cannot carry one of its tensors.
pub(super) fn json(
    params: &InferParams,
    tensors: &[Vec<Bytes>],
    model: &str,
) -> Result<HttpCall, FormatError> {
    #[derive(Serialize)]
    struct Input<'a> {
        name: &'a str,
        datatype: lineside_wire::Datatype,
        shape: &'a [u64],
        data: Box<RawValue>,
    }
    #[derive(Serialize)]
    struct Request<'a> {
        inputs: Vec<Input<'a>>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        outputs: Vec<Value>,
        parameters: &'a lineside_wire::Parameters,
    }

    let mut inputs = Vec::new();
    for (input, pieces) in params.inputs.iter().zip(tensors) {
        let data = json_data::encode(&pieces.concat(), input.datatype, input.shape.iter().product());
        let data =
            data.map_err(|problem| FormatError::Request(format!("the input {:?} {problem}", input.name)))?;
        inputs.push(Input { name: &input.name, datatype: input.datatype, shape: &input.shape, data });
    }
    let request = Request { inputs, outputs: outputs(params), parameters: &params.parameters };
    let body = serde_json::to_vec(&request).expect("it was JSON");
    Ok(HttpCall::post(path(params, model), "application/json", vec![body.into()]))
}

fn path(params: &InferParams, model: &str) -> String {
    model_path(model, params.version) + "/infer"
}

fn outputs(params: &InferParams) -> Vec<Value> {
    let output = |name: &String| match params.classification.get(name) {
        Some(count) => json!({ "name": name, "parameters": { "classification": count } }),
        None => json!({ "name": name }),
    };
    params.outputs.iter().map(output).collect()
}
