//! JSON Schemas of params and results. A test at the real gateway compares them with what comes.

use lineside_gateway_core::upstream_report::state;
use serde_json::{Value, json};

/// All of them, by the names that the table of methods uses.
pub(super) fn all() -> Value {
    let mut all = values();
    let topics = [tensors(), texts(), tasks(), models(), statistics(), cluster(), gateway(), upstreams()];
    for more in topics.into_iter().chain([
        super::manage::schemas(),
        lineside_gateway_records::schemas(),
        super::station_schemas(),
    ]) {
        let (Value::Object(all), Value::Object(more)) = (&mut all, more) else {
            unreachable!("both are objects");
        };
        all.extend(more);
    }
    all
}

pub(super) fn schema(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

pub(super) fn list(name: &str) -> Value {
    json!({"type": "array", "items": schema(name)})
}

/// An object; of its members, those that are always there.
pub(super) fn object(required: &[&str], members: &Value) -> Value {
    json!({"type": "object", "required": required, "properties": members})
}

fn values() -> Value {
    json!({
        "Text": {"type": "string"},
        "Flag": {"type": "boolean"},
        "Count": {"type": "integer", "minimum": 0},
        "Object": {"type": "object"},
        "TrueVerdict": {"enum": ["ok", "nok", null]},
        "Number": {"type": "number"},
        "Texts": {"anyOf": [schema("Text"), list("Text")]},
        "Milliseconds": {"type": "integer", "minimum": 1},
        "Datatype": {"type": "string", "description": "A datatype of the Open Inference Protocol, for example FP32."},
        "ModelName": {"type": "string", "minLength": 1, "maxLength": lineside_wire::ModelName::BYTES_MAX},
        "ModelVersion": {"type": "string", "pattern": "^[0-9]+$"},
        "NodeId": {"type": "string", "pattern": "^[0-9a-f]{32}$"},
        "NodeIds": list("NodeId"),
        "Address": {"type": "string", "description": "An address and a port, for example 192.168.1.20:7443."},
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
        "TaskInfo": object(&["section", "kind"], &json!({
            "section": schema("Text"), "kind": schema("Text"), "settings": list("EffectiveSetting"),
        })),
        "EffectiveSetting": object(&["key", "value", "origin"], &json!({
            "key": schema("Text"), "value": schema("Text"), "origin": schema("Text"),
        })),
    })
}

fn models() -> Value {
    json!({
        "ModelState": {"type": "string", "enum": ["LOADING", "READY", "UNLOADING", "UNAVAILABLE"]},
        "TensorSpec": object(&["name", "datatype", "shape"], &json!({
            "name": schema("Text"), "datatype": schema("Datatype"),
            "shape": {"type": "array", "items": {"type": "integer", "minimum": -1}},
        })),
        "ModelInfo": object(&["name", "version", "state", "inputs", "outputs", "slots"], &json!({
            "name": schema("ModelName"), "version": schema("ModelVersion"), "state": schema("ModelState"),
            "reason": schema("Text"), "inputs": list("TensorSpec"), "outputs": list("TensorSpec"),
            "slots": schema("Count"), "tasks": list("Text"), "engine": schema("EngineInfo"),
        })),
        "BatchingInfo": object(&["max_size", "max_delay_us"], &json!({
            "max_size": schema("Count"), "max_delay_us": schema("Count"),
            "preferred_sizes": {"type": "array", "items": schema("Count")},
        })),
        "VersionPolicy": {"oneOf": [
            {"type": "string", "enum": ["all"]},
            object(&["latest"], &json!({"latest": schema("Count")})),
            object(&["specific"], &json!({"specific": list("ModelVersion")})),
        ]},
        "EngineInfo": object(
            &[
                "sha256", "file_bytes", "memory_bytes", "provider", "threads", "rows_max", "priority_levels",
                "default_priority", "cache_bytes_max", "stateful", "sequence_idle_us", "on_demand",
            ],
            &json!({
                "sha256": schema("Text"), "file_bytes": schema("Count"), "memory_bytes": schema("Count"),
                "provider": schema("Text"), "threads": schema("Count"), "batching": schema("BatchingInfo"),
                "finding": schema("Text"), "versions": schema("VersionPolicy"), "rows_max": schema("Count"),
                "priority_levels": schema("Count"), "default_priority": schema("Count"),
                "cache_bytes_max": schema("Count"), "stateful": schema("Flag"), "text": schema("TextModel"),
                "sequence_idle_us": schema("Count"), "on_demand": schema("Flag"), "warnings": list("Text"),
                "isolation": schema("Isolation"), "rollout": schema("RolloutInfo"),
                "tasks": list("TaskInfo"), "task_rejection": schema("Text"),
            }),
        ),
        "TextModel": object(&["context", "rows", "token_bytes", "chats", "keeps_schemas", "calls_tools"], &json!({
            "context": schema("Count"), "rows": schema("Count"), "token_bytes": schema("Count"), "chats": schema("Flag"),
            "keeps_schemas": schema("Flag"), "calls_tools": schema("Flag"), "reasons": schema("Flag"),
            "revision": schema("Count"),
        })),
        "RolloutInfo": object(&["state", "from", "content"], &json!({
            "state": {"type": "string", "enum": ["running", "proved", "back"]}, "from": schema("ModelVersion"),
            "content": schema("Text"), "at_ms": schema("Count"), "reason": schema("Text"),
        })),
        "Isolation": object(&[], &json!({"killed_by": schema("Text"), "hearsay": schema("Flag")})),
        "ModelsResult": object(&["models"], &json!({"models": list("ModelInfo")})),
        "NodeChange": object(&["node", "name", "done", "absent"], &json!({
            "node": schema("NodeId"), "name": schema("Text"), "done": schema("Flag"), "absent": schema("Flag"),
            "reason": schema("Text"),
        })),
        "ChangeResult": object(&["models", "nodes"], &json!({
            "models": list("ModelInfo"), "nodes": list("NodeChange"),
        })),
    })
}

fn statistics() -> Value {
    let spent = || schema("Spent");
    json!({
        "Spent": object(&["count", "ns"], &json!({"count": schema("Count"), "ns": schema("Count")})),
        "BatchStatistics": object(
            &["batch_size", "compute_input", "compute_infer", "compute_output"],
            &json!({
                "batch_size": schema("Count"), "compute_input": spent(), "compute_infer": spent(),
                "compute_output": spent(),
            }),
        ),
        "ModelStatistics": object(
            &[
                "name", "version", "last_inference_ms", "inference_count", "execution_count", "success", "fail",
                "queue", "compute_input", "compute_infer", "compute_output", "cache_hit", "cache_miss", "cancel",
                "expired", "rejected", "stopped", "memory_bytes",
            ],
            &json!({
                "name": schema("ModelName"), "version": schema("ModelVersion"), "last_inference_ms": schema("Count"),
                "inference_count": schema("Count"), "execution_count": schema("Count"), "success": spent(),
                "fail": spent(), "queue": spent(), "compute_input": spent(), "compute_infer": spent(),
                "compute_output": spent(), "cache_hit": spent(), "cache_miss": spent(),
                "cancel": spent(), "expired": schema("Count"), "rejected": schema("Count"), "stopped": schema("Count"),
                "memory_bytes": schema("Count"), "shed": list("Count"), "batches": list("BatchStatistics"),
            }),
        ),
        "StatisticsResult": object(&["models"], &json!({"models": list("ModelStatistics")})),
    })
}

fn cluster() -> Value {
    json!({
        "MemberRow": object(
            &["node", "name", "address", "state", "seen_ms_ago", "in_flight", "calls", "failures"],
            &json!({
                "node": schema("NodeId"), "name": schema("Text"), "address": schema("Address"),
                "state": {"type": "string", "enum": ["alive", "suspect", "down", "left"]},
                "role": schema("Text"), "seen_ms_ago": schema("Count"), "in_flight": schema("Count"),
                "member": {"type": "object", "description": "The member's latest report about itself."},
                "p95_us": schema("Count"), "calls": schema("Count"), "failures": schema("Count"),
                "ejected": schema("Text"),
                "rests": {"$ref": schema("Text")["$ref"], "deprecated": true, "description": "The same as `ejected`."},
                "ejections": {"type": "object", "additionalProperties": schema("Count")},
                "clock_ahead_ms": {"type": "integer"}, "double": schema("Address"),
                "tried": {"type": "array", "items": schema("Address")},
            }),
        ),
        "MembersResult": object(&["cluster", "answered_by", "members"], &json!({
            "cluster": schema("NodeId"), "answered_by": schema("NodeId"), "members": list("MemberRow"),
        })),
        "ClusterStatus": object(
            &["cluster", "answered_by", "alive", "not_alive", "models_ready", "models", "in_flight", "slots"],
            &json!({
                "cluster": schema("NodeId"), "answered_by": schema("NodeId"), "alive": schema("Count"),
                "not_alive": schema("Count"), "models_ready": schema("Count"), "models": schema("Count"),
                "in_flight": schema("Count"), "slots": schema("Count"),
            }),
        ),
        "Health": object(&["live", "ready"], &json!({
            "live": schema("Flag"), "ready": schema("Flag"), "reason": schema("Text"),
        })),
        "Subscription": object(&["subscription"], &json!({"subscription": schema("Text")})),
    })
}

fn gateway() -> Value {
    let counts = || list("Count");
    json!({
        "ModelActivity": object(
            &["name", "calls", "failed", "rate", "calls_now", "failed_now", "p99_us"],
            &json!({
                "name": schema("ModelName"), "calls": counts(), "failed": counts(), "rate": schema("Number"),
                "calls_now": schema("Count"), "failed_now": schema("Count"), "p99_us": schema("Count"),
                "verdicts": {"type": "object", "additionalProperties": schema("Count")},
            }),
        ),
        "PartCounts": object(
            &["model", "ok", "nok", "unsure", "error"],
            &json!({
                "model": schema("ModelName"), "station": schema("Text"), "warning": schema("Text"),
                "ok": counts(), "nok": counts(), "unsure": counts(), "error": counts(),
            }),
        ),
        "ActivityResult": object(
            &["models"],
            &json!({"models": list("ModelActivity"), "jobs": schema("Count"), "parts": list("PartCounts")}),
        ),
        "RequestRecord": object(
            &["number", "id", "at", "route", "attempts", "queue_us", "run_us", "total_us", "status", "kept"],
            &json!({
                "number": schema("Count"), "id": schema("Text"), "at": schema("Milliseconds"), "route": schema("Text"), "model": schema("Text"),
                "node": schema("NodeId"), "attempts": schema("Count"), "queue_us": schema("Count"),
                "run_us": schema("Count"), "total_us": schema("Count"), "status": schema("Count"),
                "code": schema("Text"), "message": schema("Text"), "kept": schema("Flag"),
                "verdict": {"type": "string", "enum": ["ok", "nok", "unsure"]},
                "source": schema("Text"), "reason": schema("Text"), "unsure": schema("Flag"), "job": schema("Text"),
            }),
        ),
        "RequestsResult": object(&["requests", "errors"], &json!({
            "requests": list("RequestRecord"), "errors": list("RequestRecord"),
        })),
        "KeptRequest": object(&["path", "body", "answer"], &json!({
            "path": schema("Text"), "answer": {"type": "object"},
            "body": {"type": "string", "description": "The original image, in base64."},
        })),
        "Invitation": object(&["line", "id", "expires"], &json!({
            "line": schema("Text"), "id": schema("Text"), "expires": schema("Count"),
        })),
        "Done": {"type": "object"},
    })
}

fn upstreams() -> Value {
    let (text, count) = (|| schema("Text"), || schema("Count"));
    let counts = || json!({"type": "object", "additionalProperties": count()});
    json!({
        "UpstreamReport": object(&["upstreams", "routes"], &json!({
            "upstreams": list("Upstream"), "routes": list("Route"),
        })),
        "Upstream": object(
            &["name", "protocol", "state", "in_flight", "results", "sent_bytes", "tokens", "budgets"],
            &json!({
                "name": text(), "protocol": text(), "state": {"type": "string", "enum": state::ALL},
                "in_flight": count(), "latency_us": count(), "results": counts(), "sent_bytes": count(),
                "tokens": count(), "budgets": list("Budget"), "problem": text(), "budget_problem": text(),
            }),
        ),
        "Budget": object(&["unit", "limit", "used", "left"], &json!({
            "unit": {"type": "string", "enum": ["requests", "bytes", "tokens"]},
            "limit": count(), "used": count(), "left": count(),
        })),
        "Route": object(&["model", "requests", "targets"], &json!({
            "model": schema("ModelName"), "requests": count(), "targets": list("Target"),
        })),
        "Target": object(&["name", "when", "responses", "failures", "comparisons", "disagreements"], &json!({
            "name": text(), "upstream": text(), "when": list("Text"), "responses": counts(), "failures": count(),
            "comparisons": count(), "disagreements": count(), "problem": text(),
        })),
        "CheckResult": object(&["checks"], &json!({"checks": list("TargetCheck")})),
        "TargetCheck": object(&["model", "target", "ok", "took_us", "message"], &json!({
            "model": schema("ModelName"), "target": text(), "ok": schema("Flag"), "took_us": count(),
            "message": text(),
        })),
    })
}
