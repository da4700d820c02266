//! Schemas of the `generate` endpoints, whose inputs and outputs are JSON fields.

use serde_json::{Value, json};

use super::{named, text};

pub(super) fn schemas() -> Value {
    json!({
        "GenerateRequest": {
            "type": "object",
            "description": "A field with the name of a model input is that input; all other fields are \
                            parameters.",
            "properties": {
                "id": text("Returned in the response."),
                "text_input": text("An input, if the model has one of this name."),
                "parameters": named("Parameters"),
            },
            "additionalProperties": true,
            "examples": [{"a": [1.5, 2], "b": [10, 20]}],
        },
        "GenerateResponse": {
            "type": "object",
            "description": "Each output is a field with the output's name.",
            "required": ["model_name", "model_version"],
            "properties": {
                "id": text("As in the request."),
                "model_name": text("The model that ran."),
                "model_version": text("The version that ran."),
                "text_output": text("An output, if the model has one of this name."),
            },
            "additionalProperties": true,
        },
        "GenerateEvents": {
            "type": "string",
            "description": "Server-sent events; the data of each is a GenerateResponse or an Error.",
        },
    })
}
