//! JSON Schemas of params and results: derived where a type is sent, else written by hand. A test at the real gateway
//! compares them with its responses.

use crate::records;
use lineside_gateway_core::{cluster::Invitation, json::schema, routing::report};
use lineside_wire as wire;
use serde_json::{Value, json};

use crate::methods::{
    models::Changed,
    requests::{KeptRequest, RequestsResult},
};

/// Returns all schemas, keyed by the names that the method table uses.
pub(super) fn all(mut of_params: schemars::SchemaGenerator) -> Value {
    let mut derived = schema::settings().for_serialize().into_generator();
    derived.subschema_for::<wire::ActivityResult>();
    derived.subschema_for::<Changed>();
    derived.subschema_for::<wire::ClusterStatus>();
    derived.subschema_for::<wire::Health>();
    derived.subschema_for::<wire::logs::LogPage>();
    derived.subschema_for::<wire::MembersResult>();
    derived.subschema_for::<wire::ModelsResult>();
    derived.subschema_for::<wire::StatisticsResult>();
    derived.subschema_for::<Invitation>();
    derived.subschema_for::<KeptRequest>();
    derived.subschema_for::<RequestsResult>();
    derived.subschema_for::<lineside_gateway_core::usage::UsageReport>();
    derived.subschema_for::<report::CheckResult>();
    derived.subschema_for::<report::UpstreamReport>();
    derived.subschema_for::<records::Counted>();
    derived.subschema_for::<records::SearchResult>();
    let mut all = of_params.take_definitions(true);
    all.extend(derived.take_definitions(true));
    for topic in [
        values(),
        tensors(),
        texts(),
        tasks(),
        super::manage::schemas(),
        super::station_schemas(),
        super::commissioning::schemas(),
    ] {
        schema::add_written(&mut all, topic);
    }
    all.into()
}

pub(super) fn schema(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

pub(super) fn list(name: &str) -> Value {
    json!({"type": "array", "items": schema(name)})
}

/// Returns an object schema whose properties are `members`.
pub(super) fn object(required: &[&str], members: &Value) -> Value {
    json!({"type": "object", "required": required, "properties": members})
}

fn values() -> Value {
    json!({
        "Text": {"type": "string"},
        "Flag": {"type": "boolean"},
        "Count": {"type": "integer", "minimum": 0},
        "Object": {"type": "object"},
        "Number": {"type": "number"},
        "Texts": {"anyOf": [schema("Text"), list("Text")]},
        "Milliseconds": {"type": "integer", "minimum": 1},
        "Parameters": {
            "type": "object",
            "additionalProperties": {"type": ["string", "number", "boolean"]},
        },
        "Job": {
            "type": "object",
            "required": ["id", "model", "status", "output", "error", "created_at", "revision"],
            "description": "As returned by GET /v1/predictions/{id}: see /openapi.json.",
        },
        "Jobs": {"type": "object", "required": ["next", "results", "missing"]},
        "Done": {"type": "object"},
        "Subscription": object(&["subscription"], &json!({"subscription": schema("Text")})),
        "OpenRpc": {"type": "object", "required": ["openrpc", "info", "methods"]},
    })
}

fn tensors() -> Value {
    let shape = json!({"type": "array", "items": {"type": "integer", "minimum": 0}});
    json!({
        "TensorData": {"type": "array", "description": "Flat, or nested according to the shape."},
        "InputTensor": object(&["name", "shape", "datatype", "data"], &json!({
            "name": schema("Text"), "shape": shape, "datatype": schema("Datatype"),
            "parameters": schema("Parameters"), "data": {"description": "An array, or a string if the tensor has an encoding."},
        })),
        "InputTensors": list("InputTensor"),
        "WantedOutput": object(&["name"], &json!({"name": schema("Text"), "parameters": schema("Parameters")})),
        "WantedOutputs": list("WantedOutput"),
        "OutputTensor": object(&["name", "datatype", "shape"], &json!({
            "name": schema("Text"), "datatype": schema("Datatype"), "shape": shape, "data": schema("TensorData"),
        })),
        "InferResult": object(&["model_name", "model_version", "outputs"], &json!({
            "model_name": schema("ModelName"), "model_version": schema("ModelVersion"), "id": schema("Text"),
            "parameters": schema("Parameters"), "outputs": list("OutputTensor"),
        })),
    })
}

fn texts() -> Value {
    json!({
        "ChatMessage": object(&["role", "content"], &json!({
            "role": {"type": "string", "enum": ["system", "developer", "user", "assistant", "tool"]},
            "content": {"description": "A string, or an array of text parts."},
            "reasoning_content": schema("Text"),
        })),
        "ChatMessages": list("ChatMessage"),
        "ChatTools": {"type": "array", "items": {"type": "object"}, "description": "In OpenAI's format."},
        "ToolChoice": {"description": "auto, none, required, or a tool in OpenAI's format."},
        "ResponseFormat": object(&["type"], &json!({
            "type": {"type": "string", "enum": ["text", "json_object", "json_schema"]},
            "json_schema": {"type": "object", "description": "Its field schema is a JSON Schema."},
        })),
        "TemplateOptions": {"type": "object", "description": "For example enable_thinking, for reasoning \
            models."},
        "LogitBias": {"type": "object", "additionalProperties": {"type": "number"}, "description": "By token id; \
            -100 bans a token."},
        "ToolCall": object(&["id", "name", "arguments"], &json!({
            "id": schema("Text"), "name": schema("Text"),
            "arguments": {"type": "string", "description": "A JSON object, encoded as a string."},
        })),
        "TextUsage": object(&["prompt_tokens", "cached_tokens", "completion_tokens"], &json!({
            "prompt_tokens": schema("Count"), "cached_tokens": schema("Count"), "completion_tokens": schema("Count"),
        })),
        "GeneratedText": object(&["model", "finish_reason", "usage"], &json!({
            "model": schema("ModelName"), "text": schema("Text"), "usage": schema("TextUsage"),
            "tool_calls": list("ToolCall"), "source": schema("Text"), "reason": schema("Text"),
            "reasoning": schema("Text"),
            "finish_reason": {"type": "string", "enum": ["stop", "length", "tool_calls"]},
            "items": {"$ref": schema("Count")["$ref"], "description": "Replaces `text` when the generation \
                is streamed."},
        })),
    })
}

fn tasks() -> Value {
    let as_over_http = |path: &str, required: &[&str]| {
        let description = format!("As returned by POST {path}: see /openapi.json.");
        json!({"type": "object", "required": required, "description": description})
    };
    json!({
        "Document": {"type": ["string", "object", "array"]},
        "Documents": list("Text"),
        "Prediction": as_over_http("/v2/models/{model}/predict", &["model_name", "model_version"]),
        "Embeddings": as_over_http("/v1/embeddings", &["data", "model", "usage"]),
        "Ranking": as_over_http("/v2/rerank", &["results", "model", "usage"]),
    })
}
