//! Builds the OpenAPI 3.1 document from the route table and the schemas.

use http::StatusCode;
use lineside_gateway_api::openai;
use lineside_gateway_core::endpoints::{Content, Operation, Verb, operations};
use serde_json::{Map, Value, json};

use super::schemas::{named, schemas};

const ABOUT: &str = "Lineside serves ONNX models on the machines beside a production line. Any gateway \
                     serves the whole cluster. Every GET route also accepts HEAD. The same port serves gRPC: \
                     the Open Inference Protocol's service `inference.GRPCInferenceService`, \
                     `grpc.health.v1` and reflection.";

/// The tags that group operations, with their descriptions.
pub(super) const TAGS: [(&str, &str); 10] = [
    (
        "Inference",
        "Run a model: the Open Inference Protocol v2 with Triton's extensions; images, texts and tables; reranking.",
    ),
    ("Jobs", "Asynchronous requests, in the format of Replicate's predictions."),
    ("Stations", "From a trigger to a verdict: a camera, a model and a deadline."),
    ("Records", "What became of each part, with its image. Anonymous callers have no access."),
    ("Models", "Model lists, metadata and statistics."),
    ("Repository", "Load and unload models on every node that has them."),
    ("Ollama", "The part of Ollama's API that language models and embeddings need."),
    ("OpenAI", "The part of OpenAI's API that language models and embeddings need."),
    ("JSON-RPC", "The same methods over POST, WebSocket and QUIC."),
    ("Server", "Health, metrics, logging and server metadata."),
];

pub(super) fn document() -> Value {
    let mut paths: Map<String, Value> = Map::new();
    for (row, operation) in operations().enumerate() {
        for (index, path) in operation.paths.iter().enumerate() {
            let item = paths.entry(*path).or_insert_with(|| json!({}));
            item[operation.verb.as_str()] = operation_object(operation, path, (row, index));
        }
    }
    let tags = TAGS.map(|(name, description)| json!({"name": name, "description": description}));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Lineside",
            "version": env!("CARGO_PKG_VERSION"),
            "description": ABOUT,
            "license": {"name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE")},
        },
        "servers": [{"url": "/"}],
        "tags": tags,
        "paths": paths,
        "components": {
            "schemas": schemas(),
            "parameters": all_parameters(),
            "headers": headers(),
            "responses": responses(),
            "securitySchemes": {
                "ApiKey": {"type": "apiKey", "in": "header", "name": "X-Api-Key"},
                "Bearer": {"type": "http", "scheme": "bearer"},
            },
        },
    })
}

/// Builds the operation object for path number `index` of table row `row`.
fn operation_object(operation: &Operation, path: &str, (row, index): (usize, usize)) -> Value {
    let id = match index {
        0 => operation.id.to_owned(),
        _ => format!("{}{}", operation.id, index + 1),
    };
    let of_path = path_parameters(path).map(|name| format!("#/components/parameters/{}", component_of(name)));
    let further = operation.all_parameters().map(|name| format!("#/components/parameters/{name}"));
    let parameters: Vec<Value> = of_path.chain(further).map(|reference| json!({"$ref": reference})).collect();
    let mut value = json!({
        "operationId": id,
        "tags": [operation.tag],
        "summary": operation.summary,
        "description": describe(operation, path, index),
        "parameters": parameters,
        // The route's label in metrics.
        "x-route": operation.label,
        // Object keys are unordered, and the docs page needs the order of the table.
        "x-order": [row, index],
        "responses": operation_responses(operation, path),
        // The empty requirement makes the key optional, since that depends on the settings.
        "security": if operation.is_public { json!([]) } else { json!([{}, {"ApiKey": []}, {"Bearer": []}]) },
    });
    if !operation.takes.is_empty() {
        value["requestBody"] = json!({
            "required": !operation.body_optional,
            "content": content(operation.takes),
        });
    }
    value
}

/// Returns the description of an operation at one of its paths.
fn describe(operation: &Operation, path: &str, index: usize) -> String {
    let mut sentences = vec![operation.text.to_owned()];
    if index > 0 && path_parameters(path).count() == path_parameters(operation.paths[0]).count() {
        sentences.push(format!("Alias of {}.", operation.paths[0]));
    }
    if let Some(permission) = operation.permission {
        let methods = permission.methods().join("` or `");
        sentences.push(format!("A scoped API key needs the method `{methods}`."));
    }
    if operation.is_free {
        sentences.push("Needs no API key and is not rate-limited.".to_owned());
    }
    sentences.retain(|sentence| !sentence.is_empty());
    sentences.join(" ")
}

fn operation_responses(operation: &Operation, path: &str) -> Value {
    let mut by_status = Map::new();
    if !operation.gives.is_empty() {
        let mut names = vec!["X-Request-Id"];
        if operation.works {
            names.extend(["X-Lineside-Node", "X-Lineside-Attempts", "X-Lineside-Flight"]);
            names.extend(["X-Lineside-Source", "X-Lineside-Reason"]);
        }
        if !operation.is_free {
            names.extend(["RateLimit", "RateLimit-Policy"]);
        }
        let success = json!({
            "description": "Success.",
            "headers": headers_named(&names),
            "content": content(operation.gives),
        });
        // A PUT always creates its resource.
        let status = if operation.verb == Verb::Put { "201" } else { "200" };
        by_status.insert(status.to_owned(), success);
    }
    if let Some(status) = operation.job_status() {
        let accepted = json!({
            "description": "Accepted as a job, which the body describes.",
            "content": content(&[("application/json", "Job")]),
        });
        by_status.insert(status.to_string(), accepted);
    }
    for (status, description) in operation.also {
        by_status.insert(status.to_string(), json!({"description": description}));
    }
    for status in operation.all_refusals() {
        let reference = format!("#/components/responses/{}", response_name(status, openai::is_ours(path)));
        by_status.insert(status.to_string(), json!({"$ref": reference}));
    }
    Value::Object(by_status)
}

fn content(content: &[Content]) -> Value {
    let content = content.iter().map(|(media, name)| ((*media).to_owned(), json!({"schema": named(name)})));
    Value::Object(content.collect())
}

/// Returns the parameter names of a path template.
pub(super) fn path_parameters(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter_map(|part| part.strip_circumfix('{', '}'))
}

fn component_of(parameter: &str) -> &'static str {
    match parameter {
        "model" => "Model",
        "version" => "Version",
        "repository" => "Repository",
        "owner" => "Owner",
        "id" => "JobId",
        "region" => "Region",
        "station" => "Station",
        "image" => "ImageId",
        "record" => "RecordId",
        "file" => "PageFile",
        _ => unreachable!("the table's paths have no other parameter, as a test makes sure"),
    }
}

pub(super) fn parameter(location: &str, name: &str, schema: Value, about: &str) -> Value {
    let mut parameter =
        json!({"name": name, "in": location, "required": location == "path", "description": about});
    parameter["schema"] = schema;
    parameter
}

fn all_parameters() -> Map<String, Value> {
    let topics = [parameters(), virtual_ip_parameter(), image_parameters(), super::records::parameters()];
    topics
        .iter()
        .filter_map(Value::as_object)
        .flatten()
        .map(|(name, one)| (name.clone(), one.clone()))
        .collect()
}

fn virtual_ip_parameter() -> Value {
    let flag = json!({"type": "string", "enum": ["", "1", "0"]});
    let about = "Check whether this machine may hold the virtual IP; for keepalived.";
    json!({"VirtualIp": parameter("query", "virtual-ip", flag, about)})
}

fn image_parameters() -> Value {
    let recipe = json!({"type": "integer", "minimum": 0, "maximum": 65_535});
    json!({
        "ImageRecipe": parameter("query", "recipe", recipe, "The recipe's number; default: 0, for a station without `recipes`."),
        "ImageRecord": parameter("query", "record", json!({"type": "string"}), "The record that the image is from."),
    })
}

fn parameters() -> Value {
    let text = || json!({"type": "string"});
    json!({
        "Model": parameter("path", "model", text(), "The model's name."),
        "Version": parameter("path", "version", text(), "The model's version; default: the latest that is \
            served."),
        "Repository": parameter("path", "repository", text(), "Any name: there is one repository."),
        "Owner": parameter("path", "owner", text(), "Any name: there is one owner."),
        "JobId": parameter("path", "id", text(), "The id of a job."),
        "Region": parameter("path", "region", text(), "The client's name for a shared memory region."),
        "Station": parameter("path", "station", text(), "The station's name."),
        "ImageId": parameter("path", "image", text(), "The image's id."),
        "ImageLabel": parameter("query", "label", json!({"type": "string", "enum": ["good", "bad"]}), "What the part is; required."),
        "PageFile": parameter("path", "file", text(), "The name of a file of the web UI."),
        "Prefer": parameter("header", "Prefer", text(), "`respond-async` submits the request as a job; \
            `wait=5` waits up to 5 seconds for it to finish."),
        "IdempotencyKey": parameter("header", "Idempotency-Key", json!({"type": "string", "maxLength": 255}),
            "Submitting the same key again returns the same job."),
        "CancelAfter": parameter("header", "Cancel-After", text(), "The job is cancelled after this \
            duration, for example 6m."),
        "NotBefore": parameter("header", "Not-Before", text(), "The earliest start time, for example \
            2026-12-24T06:00:00Z."),
        "Priority": parameter("header", "X-Priority", json!({"type": "integer", "minimum": 1, "maximum": 255}),
            "The job's priority: 1 is the highest."),
        "Webhook": parameter("header", "Webhook", text(), "The URL that receives job notifications by POST."),
        "WebhookEventsFilter": parameter("header", "Webhook-Events-Filter", text(), "The events to send: `start, completed`."),
        "Limit": parameter("query", "limit", json!({"type": "integer", "minimum": 1, "maximum": 1000}), "Maximum number of entries."),
        "AfterId": parameter("query", "after", text(), "Pagination cursor: the last `id` of the previous \
            page."),
        "OfIdempotencyKey": parameter("query", "idempotency_key", text(), "Only the caller's job with this key, at whichever gateway."),
        "Cursor": parameter("query", "cursor", text(), "Pagination cursor, from `next`."),
        "JobStatus": parameter("query", "status", json!({"type": "string", "enum": ["starting", "processing", "succeeded", "failed", "canceled"]}),
            "Only jobs in this state."),
        "After": parameter("query", "after", text(), "A `revision`: the request waits until the job has a \
            different one."),
        "WaitMs": parameter("query", "wait_ms", json!({"type": "integer", "minimum": 0, "maximum": 60000}),
            "Maximum wait, in milliseconds."),
        "TopK": parameter("query", "top_k", json!({"type": "integer", "minimum": 1, "maximum": 1000}), "Maximum number of labels or boxes."),
        "Threshold": parameter("query", "threshold", json!({"type": "number"}), "Omit results with a lower score."),
        "Heatmap": parameter("query", "heatmap", json!({"type": "string", "enum": ["", "1", "0"]}),
            "Add the heat map of an anomaly detector."),
        "RerankModel": parameter("query", "model", text(), "The model, if the body names none; default: the only reranker."),
        "Verdict": parameter("query", "verdict", json!({"type": "string", "enum": ["", "1", "0"]}),
            "Return only the verdict, as text."),
        "Verbose": parameter("query", "verbose", json!({"type": "string", "enum": ["", "1", "0"]}),
            "List each check, as text: `[+]name ok`, `[-]name failed: reason`."),
        "Exclude": parameter("query", "exclude", text(), "Skip the check with this name; can be repeated."),
        "Explain": parameter("query", "explain", json!({"type": "string", "enum": ["", "1", "0"]}),
            "Report the node, attempts and timings in X-Lineside-Flight. X-Explain: 1 does the same."),
        "RequestId": parameter("header", "X-Request-Id", json!({"type": "string", "maxLength": 128}),
            "The client's id for the request; generated if omitted."),
        "RequestTimeoutMs": parameter("header", "X-Request-Timeout-Ms", json!({"type": "integer", "minimum": 1}),
            "The request timeout, in milliseconds."),
        "Traceparent": parameter("header", "traceparent", text(), "W3C Trace Context."),
        "Affinity": parameter("header", "X-Lineside-Affinity", json!({"type": "string", "maxLength": 128}),
            "Requests with the same key go to the same node while it has capacity."),
        "LocalOnly": parameter("header", "X-Lineside-Local-Only", json!({"type": "string", "enum": ["1", "0"]}),
            "Forbids sending the request to an upstream."),
        "InferenceHeaderContentLength": parameter("header", "Inference-Header-Content-Length",
            json!({"type": "integer", "minimum": 0}), "The length of the JSON in the body, in bytes; \
                default: the whole body."),
    })
}

fn headers() -> Value {
    let header = |schema: &str, about: &str| json!({"schema": {"type": schema}, "description": about});
    json!({
        "X-Request-Id": header("string", "The request's id, which also appears in the log."),
        "X-Lineside-Node": header("string", "The node that ran the request."),
        "X-Lineside-Attempts": header("integer", "The number of attempts."),
        "X-Lineside-Source": header("string", "Who answered, if the model has a route: edge, UPSTREAM/MODEL or a local model."),
        "X-Lineside-Reason": header("string", "Why a target was wanted: missing, full, failed, context, unsure or audit."),
        "X-Lineside-Flight": header("string", "The flight record as JSON, if requested."),
        "RateLimit": header("string", "The remaining quota, if rate limits apply."),
        "RateLimit-Policy": header("string", "The rate limits that apply."),
        "Retry-After": header("integer", "Seconds to wait before a retry."),
    })
}

fn headers_named(names: &[&str]) -> Value {
    let reference =
        |name: &&str| ((*name).to_owned(), json!({"$ref": format!("#/components/headers/{name}")}));
    Value::Object(names.iter().map(reference).collect())
}

/// The error statuses, with their descriptions.
const ERROR_STATUSES: [(u16, &str); 17] = [
    (400, "The request is invalid; the message says why."),
    (401, "The API key is missing or invalid."),
    (403, "The API key does not allow this."),
    (404, "The cluster does not have this model or version."),
    (408, "The request body stalled or timed out."),
    (409, "The request conflicts with the current state; the message says why."),
    (410, "The job has been deleted."),
    (413, "The body exceeds this gateway's size limit."),
    (415, "The body's media type or encoding is not supported."),
    (422, "This Idempotency-Key was used for another request."),
    (426, "This path needs a WebSocket."),
    (429, "The caller's rate limit is exceeded."),
    (500, "Internal error, or the model failed on this input."),
    (501, "This gateway does not support the operation."),
    (502, "The node was lost during the request: the model may have run."),
    (503, "Overloaded, no node is available, or the model is not ready."),
    (504, "The request timed out."),
];

fn response_name(status: u16, as_openai: bool) -> String {
    let status = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
    let name: String = status.unwrap_or_default().split([' ', '-']).collect();
    if as_openai { format!("OpenAi{name}") } else { name }
}

fn responses() -> Value {
    let mut all = Map::new();
    for (status, description) in ERROR_STATUSES {
        let mut names = vec!["X-Request-Id"];
        if matches!(status, 429 | 503) {
            names.push("Retry-After");
        }
        for (as_openai, schema) in [(false, "Error"), (true, "OpenAiError")] {
            let response = json!({
                "description": description,
                "headers": headers_named(&names),
                "content": content(&[("application/json", schema)]),
            });
            all.insert(response_name(status, as_openai), response);
        }
    }
    Value::Object(all)
}
