//! JSON Schemas of stations, for the OpenRPC and the OpenAPI document.

use lineside_wire::TriggerKind;
use serde_json::{Value, json};

/// Returns the station schemas by name. They refer only to each other.
#[must_use]
pub fn station_schemas() -> Value {
    let named = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
    let of = |kind: &str, about: &str| json!({"type": kind, "description": about});
    let or_null = |kind: &str, about: &str| json!({"type": [kind, "null"], "description": about});
    let texts = |about: &str| json!({"type": "array", "items": {"type": "string"}, "description": about});
    json!({
        "PartNumber": {"type": ["string", "integer"], "description": "Returned with the result; 1 to 128 bytes."},
        "Recipe": {"type": "integer", "minimum": 0, "maximum": 65_535, "description": "One of the station's recipes."},
        "Stations": {
            "type": "object",
            "required": ["stations", "unreachable"],
            "properties": {
                "stations": {"type": "array", "items": named("Station")},
                "unreachable": texts("The gateways that did not respond. Their stations may be missing."),
            },
        },
        "Station": {
            "type": "object",
            "required": ["name", "member", "model", "running", "trigger", "problems"],
            "properties": {
                "name": of("string", "The station's name."),
                "member": of("string", "The member that runs it. With a standby, the active one."),
                "active": of("boolean", "With a standby: false while neither member is active."),
                "standby": of("object", "With a standby: the other `member`, whether it is `ready`, and else the `reason`."),
                "revision": of("object", "With a standby: the `settings` and `models` that `member` runs, and whether that is `confirmed`."),
                "outdated": of("boolean", "With a standby: whether `member` is known to lack a change."),
                "switches": of("array", "With a standby: the last 20 switches, each with time_ms, from, to and cause."),
                "model": of("string", "Its model or pipeline, or that of its first recipe. Empty if it has none."),
                "region": or_null("array", "What the model gets of an image: left, top, right and bottom."),
                "recipes": of("object", "The model or pipeline of each recipe, by its number."),
                "recipe_details": of("object", "Name, model, version, region, threshold and revision of each; 0 without `recipes`."),
                "running": of("boolean", "Whether that member reports it as running."),
                "trigger": of("string", TriggerKind::NAMES),
                "takes_calls": of("boolean", "Whether a call can trigger it."),
                "camera_triggers": of("boolean", "Whether its camera triggers it."),
                "deadline_ms": of("integer", "Longest time from a trigger to its result."),
                "p99_ms": or_null("number", "The p99 of that time for its last 500 parts within an hour."),
                "p99_parts": of("integer", "How many parts that is of."),
                "state": of("string", "idle, acquiring, inferring or stopped."),
                "counts": of("object", "Since its start: triggers, ok, nok, errors and missed."),
                "counts_since_ms": of("integer", "That start, in milliseconds since 1970. With a standby, the earlier of the two."),
                "last": or_null("object", "The last result, without its prediction."),
                "camera": of("object", "The camera's health, for callers that may see the cluster."),
                "plc": or_null("object", "The connection to the PLC, for callers that may see the cluster."),
                "signals": or_null("object", "The PLC's signals and their last changes, for the same callers."),
                "problems": texts("What is wrong now."),
                "warnings": texts("What should be changed though it works."),
                "image_check": or_null("boolean", "Whether each of its models has an image check."),
                "image_limits": or_null("object", "The limits of the image check of the last part's model."),
                "image_report": or_null("object", "What that check measured of the last part."),
                "missed_defects_unknown": of("boolean", "Whether one of its models was taught without bad images."),
            },
        },
        "ActiveMember": {
            "type": "object",
            "required": ["station", "member"],
            "properties": {
                "station": of("string", "The station's name."),
                "member": of("string", "The member that is active now."),
            },
        },
        "Inspection": {
            "type": "object",
            "required": ["station", "number", "result"],
            "properties": {
                "station": of("string", "The station's name."),
                "number": of("integer", "Counts the station's triggers."),
                "part": or_null("string", "The trigger's part."),
                "recipe": or_null("integer", "The trigger's recipe."),
                "recipe_revision": or_null("string", "The revision of the recipe that judged the part."),
                "time_ms": of("integer", "The time of the trigger, in milliseconds since 1970."),
                "result": {"type": "string", "enum": ["OK", "NOK", "error"], "description": "Only OK passes a part."},
                "error": or_null("object", "The code, name and message of an error."),
                "score": or_null("number", "The prediction's score."),
                "model": of("string", "The station's model, or the recipe's. Empty for an unknown recipe."),
                "model_version": or_null("string", "The version that ran."),
                "prediction": or_null("object", "As returned by /predict."),
                "image_wait_ms": or_null("number", "From the trigger to the image."),
                "inference_ms": or_null("number", "From the image to the prediction."),
                "total_ms": of("number", "From the trigger to the result."),
            },
        },
    })
}
