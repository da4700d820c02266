//! Images in, labels out.

use serde_json::{Value, json};

use super::{count, list_of, text};

pub(super) fn schemas() -> Value {
    let score = json!({"type": "number", "description": "The confidence score."});
    json!({
        "PredictForm": {
            "type": "object",
            "required": ["image"],
            "properties": {
                "image": {
                    "type": "string",
                    "contentMediaType": "image/jpeg",
                    "description": "The image file. The part can also be named `file`, or anything if it is \
                                    the only file.",
                },
                "top_k": {"type": "integer", "minimum": 1, "maximum": 1000},
                "threshold": {"type": "number"},
            },
        },
        "Prediction": prediction(),
        "Label": {
            "type": "object",
            "required": ["index", "score"],
            "properties": {
                "label": text("The class name, if the model has labels."),
                "index": count("The class index."),
                "score": score,
            },
        },
        "Box": {
            "type": "object",
            "required": ["index", "score", "box"],
            "properties": {
                "label": text("The class name, if the model has labels."),
                "index": count("The class index."),
                "score": score,
                "box": {
                    "type": "array",
                    "items": {"type": "number"},
                    "minItems": 4,
                    "maxItems": 4,
                    "description": "Left, top, right, bottom, in pixels of the image as it was sent.",
                },
            },
        },
        "VerdictWord": {"type": "string", "description": "One word and a newline.", "examples": ["NOK\n"]},
    })
}

fn prediction() -> Value {
    json!({
        "type": "object",
        "description": "Fields that the model does not define are omitted.",
        "required": ["model_name", "model_version"],
        "properties": {
            "model_name": text("The model that ran."),
            "model_version": text("The version that ran."),
            "labels": list_of("Label"),
            "boxes": list_of("Box"),
            "verdict": text("One word, for example OK or NOK."),
        },
        "examples": [{
            "model_name": "surface",
            "model_version": "1",
            "labels": [{"label": "scratch", "index": 3, "score": 0.91}],
            "verdict": "NOK",
        }],
    })
}
