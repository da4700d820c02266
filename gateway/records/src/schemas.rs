//! JSON Schemas of records, for the OpenRPC and the OpenAPI document.

use lineside_records::Verdict;
use serde_json::{Value, json};

/// All of them, by name. They refer only to each other.
#[must_use]
pub fn schemas() -> Value {
    let of = |kind: &str, about: &str| json!({"type": kind, "description": about});
    let or_null = |kind: &str, about: &str| json!({"type": [kind, "null"], "description": about});
    let list = |items: Value, about: &str| json!({"type": "array", "items": items, "description": about});
    let verdict = json!({"type": "string", "enum": Verdict::ALL.map(Verdict::name)});
    let unreachable = list(json!({"type": "string"}), "The members whose records are missing.");
    json!({
        "RecordVerdicts": list(verdict.clone(), "Any of these verdicts."),
        "Records": {
            "type": "object",
            "required": ["records", "next", "unreachable", "recording"],
            "properties": {
                "records": list(json!({"$ref": "#/components/schemas/Record"}), "The newest first."),
                "next": or_null("string", "The cursor for the next page."),
                "unreachable": unreachable,
                "recording": of("boolean", "Whether any member that responded records something."),
            },
        },
        "Record": {
            "type": "object",
            "required": ["id", "time_ms", "member", "model", "verdict"],
            "properties": {
                "id": of("string", "Valid at every gateway."),
                "time_ms": of("integer", "The time of the trigger or request, in milliseconds since 1970."),
                "member": of("string", "The member that keeps it."),
                "station": or_null("string", "The station that inspected the part."),
                "part": or_null("string", "The part number."),
                "model": of("string", "The model or pipeline."),
                "version": or_null("string", "The version that ran."),
                "verdict": verdict,
                "score": or_null("number", "The prediction's score."),
                "labels": list(json!({"type": "object"}), "What was found, the best first: label and score."),
                "prediction": or_null("object", "As returned by /predict."),
                "prediction_omitted": of("boolean", "Whether the prediction was too long to keep."),
                "error": or_null("object", "The code and message of an error."),
                "durations": of("object", "total_ms, inference_ms and image_wait_ms."),
                "request_id": or_null("string", "The X-Request-Id of an HTTP request."),
                "image": or_null("object", "The media_type and bytes of the image, if it was kept."),
                "no_image": or_null("string", "Why the image was not kept."),
                "correction": or_null("object", "An operator's verdict and label, with by and time_ms."),
            },
        },
        "RecordSeries": {
            "type": "object",
            "required": ["step_ms", "buckets", "unreachable"],
            "properties": {
                "step_ms": of("integer", "The width of a bucket."),
                "buckets": list(json!({"type": "object"}), "The oldest first: time_ms, and a count for each verdict."),
                "unreachable": unreachable,
            },
        },
    })
}
