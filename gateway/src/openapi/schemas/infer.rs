//! Inference.

use lineside_wire::{RANK_MAX, TENSORS_MAX};
use serde_json::{Value, json};

use super::{count, named, text};

pub(super) fn schemas() -> Value {
    json!({
        "Shape": {
            "type": "array",
            "items": {"type": "integer", "minimum": 0},
            "maxItems": RANK_MAX,
        },
        "Parameters": {
            "type": "object",
            "description": "Reserved: priority, timeout (microseconds), sequence_id, sequence_start, \
                            sequence_end, sequence_state, binary_data_output, affinity (as \
                            X-Lineside-Affinity). Others are passed to the node.",
            "additionalProperties": {"type": ["string", "number", "boolean"]},
        },
        "Data": {
            "type": ["array", "string"],
            "description": "The elements in row-major order, flat or nested according to the shape. Integers \
                            are exact. If `encoding` is base64, a string with the tensor's bytes.",
            "items": {},
        },
        "Binary": {"type": "string", "contentMediaType": "application/octet-stream"},
        "Text": {"type": "string"},
        "Document": {"type": "object", "description": "An OpenAPI 3.1 document."},
        "InferRequest": infer_request(),
        "RequestInput": request_input(),
        "RequestOutput": request_output(),
    })
}

fn infer_request() -> Value {
    json!({
        "type": "object",
        "required": ["inputs"],
        "properties": {
            "id": text("Returned in the response."),
            "parameters": named("Parameters"),
            "inputs": {"type": "array", "items": named("RequestInput"), "maxItems": TENSORS_MAX},
            "outputs": {
                "type": "array",
                "items": named("RequestOutput"),
                "maxItems": TENSORS_MAX,
                "description": "The outputs to return; default: all.",
            },
        },
        "examples": [{
            "inputs": [
                {"name": "a", "shape": [2], "datatype": "FP32", "data": [1.5, 2]},
                {"name": "b", "shape": [2], "datatype": "FP32", "data": [10, 20]},
            ],
        }],
    })
}

fn request_input() -> Value {
    json!({
        "type": "object",
        "required": ["name", "shape", "datatype"],
        "properties": {
            "name": text("The tensor's name in the model."),
            "shape": named("Shape"),
            "datatype": named("Datatype"),
            "encoding": text("`base64` if `data` is the tensor's bytes in base64."),
            "data": named("Data"),
            "parameters": {
                "type": "object",
                "properties": {
                    "binary_data_size": count("The size of this tensor's binary data after the JSON; \
                        replaces `data`."),
                },
            },
        },
    })
}

fn request_output() -> Value {
    json!({
        "type": "object",
        "required": ["name"],
        "properties": {
            "name": text("The tensor's name in the model."),
            "encoding": text("`base64` to get the tensor's bytes in base64."),
            "parameters": {
                "type": "object",
                "properties": {
                    "binary_data": {"type": "boolean", "description": "Whether to return the tensor as \
                        binary data after the JSON."},
                    "classification": count("Return this many of the largest elements, as strings \
                                             value:index[:label]."),
                },
            },
        },
    })
}
