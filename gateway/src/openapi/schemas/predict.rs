//! Images, texts and tables in; labels, boxes and scores out.

use serde_json::{Value, json};

use super::{count, flag, list_of, text};

pub(super) fn schemas() -> Value {
    json!({
        "PredictForm": {
            "type": "object",
            "required": ["image"],
            "properties": {
                "image": {
                    "type": "string",
                    "contentMediaType": "image/jpeg",
                    "description": "The image, text or table. The part can also be named `file`, `document` or \
                                    `text`, or anything if it is the only file.",
                },
                "top_k": {"type": "integer", "minimum": 1, "maximum": 1000},
                "threshold": {"type": "number"},
                "heatmap": {"type": "boolean"},
            },
        },
        "PredictDocument": {
            "type": ["object", "array"],
            "description": "For a text classifier: `text` (and `text_pair`), or `texts`. For a tabular model: one \
                            record, an array of records or of arrays, or `rows`. For a reranker: `query` and \
                            `documents`.",
            "examples": [{"text": "the left bearing is warm"}],
        },
        "PredictText": {"type": "string", "description": "One text in UTF-8.", "examples": ["the left bearing is warm"]},
        "PredictCsv": {"type": "string", "description": "One row per line.", "examples": ["temperature,pressure\n71.5,2.1\n"]},
        "Prediction": prediction(),
        "Label": {
            "type": "object",
            "required": ["index", "score"],
            "properties": {"label": label(), "index": index(), "score": score()},
        },
        "Box": detection(),
        "PipelineStep": pipeline_step(),
        "Entity": {
            "type": "object",
            "required": ["label", "score", "text", "start", "end"],
            "properties": {
                "label": text("The entity's type."),
                "score": score(),
                "text": text("Its part of the text."),
                "start": count("The offset of its first character."),
                "end": count("The offset after its last character."),
            },
        },
        "TextResult": {
            "type": "object",
            "description": "The result for one of `texts`; of a reranker, a document's `index` and `score`.",
            "properties": {
                "labels": list_of("Label"),
                "entities": list_of("Entity"),
                "truncated": flag("The text was too long, and only its start was read."),
                "verdict": verdict(),
                "index": count("The document's position in the request."),
                "score": score(),
            },
        },
        "Row": {
            "type": "object",
            "description": "A classifier gives `label`, `index`, `score` and `scores`; a regressor `value` or `values`.",
            "properties": {
                "label": label(),
                "index": index(),
                "score": score(),
                "scores": {"type": "object", "additionalProperties": {"type": "number"}},
                "value": {"type": "number"},
                "values": numbers("One per target."),
                "unknown_categories": {"type": "object", "additionalProperties": {"type": "string"}, "description": "The values that the model was not trained on, by column. Such a row never passes."},
                "verdict": verdict(),
            },
        },
        "VerdictWord": {
            "type": "string",
            "description": "One word and a newline; for `texts`, one line each.",
            "examples": ["NOK\n"],
        },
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
            "source": text("Who answered, if the model has a route: edge, UPSTREAM/MODEL or a local model."),
            "reason": text("Why a target of the route was wanted."),
            "unsure": {"type": "boolean", "description": "A rule of the route finds this prediction unsure."},
            "job": text("The job that asks a target for a better prediction."),
            "labels": list_of("Label"),
            "boxes": list_of("Box"),
            "anomaly": {
                "type": "object",
                "required": ["score", "threshold", "anomalous"],
                "properties": {
                    "score": {"type": "number"},
                    "threshold": {"type": "number"},
                    "anomalous": {"type": "boolean"},
                    "checks": checks("The checks of a taught model, the worst first."),
                    "failed_checks": checks("Those whose score is above the model's threshold."),
                },
            },
            "heatmap": {
                "type": "object",
                "required": ["width", "height", "png"],
                "properties": {
                    "width": count("In pixels of the heat map."),
                    "height": count("In pixels of the heat map."),
                    "png": text("An 8-bit gray PNG file in base64, in which 255 is a score of 1."),
                },
            },
            "embedding": numbers("The image's embedding, not normalised."),
            "entities": list_of("Entity"),
            "results": list_of("TextResult"),
            "rows": list_of("Row"),
            "tokens": count("The tokens that a reranker read."),
            "steps": list_of("PipelineStep"),
            "reasons": {"type": "array", "items": text("What failed a pipeline's verdict, or was left out.")},
            "truncated": flag("The list of boxes was cut, or only the start of the text was read."),
            "verdict": verdict(),
            "image_check": image_check(),
            "warnings": {"type": "array", "items": text("How the model's image may differ from the file, or why it could not have passed, and what to do.")},
        },
        "examples": [{
            "model_name": "surface",
            "model_version": "1",
            "labels": [{"label": "scratch", "index": 3, "score": 0.91}],
            "verdict": "NOK",
        }],
    })
}

fn pipeline_step() -> Value {
    json!({
        "type": "object",
        "required": ["name", "state", "time_ms"],
        "properties": {
            "name": text("The step's name in its pipeline."),
            "model": text("Its model."),
            "version": text("The model's version."),
            "state": {"type": "string", "enum": ["done", "skipped"]},
            "crops": count("The crops, regions or tiles that it ran on."),
            "left_out": count("Those that it did not run on."),
            "count": count("Its results, after its filter."),
            "time_ms": {"type": "number", "description": "Its duration, with queueing."},
            "result": {"type": "object", "description": "The model's prediction for the whole image, without boxes."},
            "outputs": {"type": "array", "items": {"type": "object"}, "description": "The tensors that it gave."},
        },
    })
}

fn detection() -> Value {
    let points = json!({"type": "array", "items": numbers("x and y.")});
    json!({
        "type": "object",
        "description": "All coordinates are in pixels of the image as it was sent. A pipeline's regions and tiles \
                        have no score.",
        "required": ["index", "box"],
        "properties": {
            "step": text("The step of a pipeline that found it."),
            "results": {"type": "object", "description": "The predictions of a pipeline's later steps, by step."},
            "label": label(),
            "index": index(),
            "score": score(),
            "box": {
                "type": "array",
                "items": {"type": "number"},
                "minItems": 4,
                "maxItems": 4,
                "description": "Left, top, right, bottom.",
            },
            "polygons": {"type": "array", "items": points, "description": "The outlines of its mask, largest first."},
            "keypoints": {"type": "array", "items": numbers("x, y, and a score if the model gives one.")},
            "rotated": {
                "type": "object",
                "description": "The rotated box, of which `box` is the upright hull.",
                "required": ["center", "size", "angle", "corners"],
                "properties": {
                    "center": numbers("x and y."),
                    "size": numbers("Width and height."),
                    "angle": {"type": "number", "description": "In radians."},
                    "corners": points,
                },
            },
        },
    })
}

fn label() -> Value {
    text("The class name, if the model has labels.")
}

fn index() -> Value {
    count("The class index.")
}

fn score() -> Value {
    json!({"type": "number", "description": "The confidence score."})
}

fn checks(description: &str) -> Value {
    json!({
        "type": "array",
        "description": description,
        "items": {
            "type": "object",
            "required": ["label", "score"],
            "properties": {"label": text("surface, colour or presence."), "score": {"type": "number"}},
        },
    })
}

fn image_check() -> Value {
    let number = |description: &str| json!({"type": "number", "description": description});
    json!({
        "type": "object",
        "description": "Only for a model with an image check.",
        "required": ["brightness", "contrast", "sharpness", "state"],
        "properties": {
            "brightness": number("The mean grey level."),
            "contrast": number("The spread of the grey levels."),
            "sharpness": number("The strength of the edges."),
            "state": {"enum": ["passed", "near", "failed"], "description": "Whether the image is within the limits."},
            "cause": text("Unless it passed: what is wrong with the image."),
            "limit": number("Unless it passed: the limit that it is near or beyond."),
        },
    })
}

fn verdict() -> Value {
    text("One word, for example OK or NOK.")
}

fn numbers(about: &str) -> Value {
    json!({"type": "array", "items": {"type": "number"}, "description": about})
}
