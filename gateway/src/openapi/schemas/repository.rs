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
                    "properties": {"unload_dependents": {"type": "boolean", "description": "Only to unload."}},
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
                "version": text("The version that it has become, or was already."),
                "manifest": text("SHA-256 of the list of its files: members with the same have the same files."),
                "inherited": {
                    "type": "array",
                    "items": { "type": "string" },
                    "description": "The files that it has from the version before: settings, labels, tokenizer.",
                },
            },
        },
        "NodeChange": {
            "type": "object",
            "required": ["node", "name", "done", "absent"],
            "properties": {
                "node": text("The node's id."),
                "name": text("Its name for people."),
                "done": {"type": "boolean"},
                "absent": {"type": "boolean", "description": "It does not have the model at all."},
                "reason": text("Why it did not."),
            },
        },
    })
}
