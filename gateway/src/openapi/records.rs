//! The parameters and schemas of inspection records.

use serde_json::{Value, json};

use super::document::parameter;

pub(super) fn schemas() -> Value {
    json!({"Correction": {
        "type": "object",
        "required": ["verdict"],
        "properties": {
            "verdict": {"enum": ["ok", "nok", null], "description": "The true verdict; null withdraws the correction."},
            "label": {"type": "string", "description": "The true label."},
        },
        "additionalProperties": false,
        "examples": [{"verdict": "nok", "label": "dent"}],
    }})
}

pub(super) fn parameters() -> Value {
    let query = |name, kind: &str, about| parameter("query", name, json!({"type": kind}), about);
    let part = json!({"type": "string", "maxLength": 128});
    json!({
        "RecordId": parameter("path", "record", json!({"type": "string"}), "The record's id."),
        "Part": parameter("query", "part", part.clone(), "The part number for the record."),
        "PartHeader": parameter("header", "X-Lineside-Part", part, "The part number for the record."),
        "From": query("from", "integer", "The first time, in milliseconds since 1970."),
        "To": query("to", "integer", "The end, which is not included."),
        "Step": query("step", "integer", "The width of a bucket: whole minutes, in milliseconds; default: 600000."),
        "OfModel": query("model", "string", "Only of this model."),
        "OfVersion": query("version", "string", "Only of this version."),
        "OfStation": query("station", "string", "Only of this station."),
        "OfPart": query("part", "string", "Only with this part number."),
        "OfLabel": query("label", "string", "Only where this label was found."),
        "Verdicts": query("verdict", "string", "Any of ok, nok, unsure, error and none, separated by commas."),
        "HasImage": query("image", "boolean", "Only with an image, or only without."),
        "Corrected": query("corrected", "boolean", "Only with a correction, or only without."),
        "Separator": query("separator", "string", "`comma`, or `semicolon` with decimal commas."),
        "AfterFrame": query("after", "integer", "The number of the image that the caller has."),
        "Partial": query("partial", "boolean", "Go on without the members that do not respond."),
    })
}
