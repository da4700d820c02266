//! Stations and their results.

use lineside_gateway_rpc::discover;
use serde_json::{Value, json};

use super::text;

pub(super) fn schemas() -> Value {
    let mut all = discover::station_schemas();
    all["StationChange"] = json!({
        "type": "object",
        "required": ["settings"],
        "properties": {
            "settings": {"type": "object", "description": "The keys of a [[stations]] table, without a command or a file."},
            "revision": text("For an existing station, that of `stations.settings`."),
            "password": text("The camera's password; default: the stored one, while address and member stay."),
            "certificate": text("The camera's certificate as PEM, likewise."),
        },
        "additionalProperties": false,
        "examples": [{"settings": {"name": "cell", "member": "press", "camera": "/dev/video0"}}],
    });
    all["TeachingImage"] = json!({
        "type": "object",
        "required": ["id", "label"],
        "properties": {"id": text("The file's SHA-256."), "label": {"type": "string", "enum": ["good", "bad"]}},
    });
    all["RecordHeatmap"] = json!({
        "type": "object",
        "required": ["width", "height", "png"],
        "properties": {
            "width": {"type": "integer"},
            "height": {"type": "integer"},
            "png": text("A gray image in base64, in which brighter is more unusual."),
            "region": {"type": ["array", "null"], "items": {"type": "integer"}, "description": "What it covers of the image; null is all."},
            "version": text("The version that made it."),
        },
    });
    all["Stored"] = json!({"type": "object", "description": "Empty."});
    all
}
