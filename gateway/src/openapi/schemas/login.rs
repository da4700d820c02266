//! Logging in to the web UI.

use serde_json::{Value, json};

pub(super) fn schemas() -> Value {
    json!({
        "LoginCode": {
            "type": "object",
            "required": ["code"],
            "properties": {"code": {"type": "string", "description": "From the link of `lineside login`."}},
            "additionalProperties": false,
            "examples": [{"code": "lsc_0123456789abcdef0123456789abcdef"}],
        },
    })
}
