//! Stations and their results.

use lineside_gateway_rpc::discover;
use serde_json::{Value, json};

use super::named;

pub(super) fn schemas() -> Value {
    let mut all = discover::station_schemas();
    all["Trigger"] = json!({
        "type": "object",
        "properties": {"part": named("PartNumber"), "recipe": named("Recipe")},
        "additionalProperties": false,
        "examples": [{"part": "4711"}],
    });
    all
}
