//! The repository: what is in it, and changes of what is served.

use serde_json::{Value, json};

use super::{list_of, text};

pub(super) fn schemas() -> Value {
    json!({
        "Index": list_of("IndexRow"),
        "ChangeRequest": {
            "type": "object",
            "properties": {
                "parameters": {
                    "type": "object",
                    "properties": {"unload_dependents": {"type": "boolean", "description": "For unload only."}},
                },
            },
        },
        "Nothing": {"type": "object"},
        "SharedMemoryRegions": list_of("SharedMemoryRegion"),
        "PushedModel": {
            "type": "object",
            "required": ["name", "version", "manifest"],
            "properties": {
                "name": text("The model's name."),
                "version": text("The new version, or the existing one with the same content."),
                "manifest": text("SHA-256 of the version's file list: equal hashes mean identical files."),
                "inherited": {
                    "type": "array",
                    "items": { "type": "string" },
                    "description": "The files inherited from the previous version: settings, labels, \
                                    tokenizer.",
                },
            },
        },
        "NodeChange": {
            "type": "object",
            "required": ["node", "name", "done", "absent"],
            "properties": {
                "node": text("The node's id."),
                "name": text("The node's name."),
                "done": {"type": "boolean"},
                "absent": {"type": "boolean", "description": "The node does not have the model."},
                "reason": text("The reason for the failure."),
            },
        },
    })
}
