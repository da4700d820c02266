//! Schemas of files and batches, in the formats of OpenAI and Replicate.

use serde_json::{Value, json};

use super::{count, list_of, named, text};

pub(super) fn schemas() -> Value {
    let list = |name: &str| {
        json!({
            "type": "object",
            "required": ["object", "data", "has_more", "missing"],
            "properties": {
                "object": {"const": "list"},
                "data": list_of(name),
                "has_more": {"type": "boolean"},
                "missing": {
                    "type": "array",
                    "items": {"type": "string"},
                    "description": "Members that are offline, whose entries are missing from the list.",
                },
            },
        })
    };
    json!({
        "FileForm": {
            "type": "object",
            "description": "A part `file` and a part `purpose`, as OpenAI's clients send them, or a part `content`, as \
                            Replicate's do.",
            "properties": {"file": named("Binary"), "purpose": text("`batch`."), "content": named("Binary")},
        },
        "File": {"type": "object", "required": ["id", "created_at", "expires_at"], "properties": {"id": text("The id.")}},
        "Files": list("File"),
        "DeletedFile": {
            "type": "object",
            "required": ["id", "deleted"],
            "properties": {"id": text("The id."), "deleted": {"const": true}},
        },
        "Batch": {
            "type": "object",
            "required": ["id", "status", "request_counts", "output_file_id", "error_file_id"],
            "properties": {
                "id": text("The id."),
                "status": {"enum": ["in_progress", "completed", "cancelling", "cancelled"]},
                "completed_at": {"type": ["integer", "null"], "description": "Seconds since 1970."},
                "cancelled_at": {"type": ["integer", "null"], "description": "Seconds since 1970."},
                "request_counts": {
                    "type": "object",
                    "properties": {"total": count("All."), "completed": count("Answered."), "failed": count("Failed.")},
                },
            },
        },
        "Batches": list("Batch"),
    })
}
