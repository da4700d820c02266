//! OpenAI's request for embeddings.

use lineside_gateway_api::openai::ITEMS_MAX;
use serde_json::{Value, json};

use super::text;

pub(super) fn schemas() -> Value {
    let tokens = json!({"type": "array", "items": {"type": "integer", "minimum": 0}, "minItems": 1});
    json!({"EmbeddingsRequest": {
        "type": "object",
        "required": ["model", "input"],
        "properties": {
            "model": text("The model's name."),
            "input": {
                "description": "A string, an array of strings, an array of tokens, or an array of token \
                                arrays. None may be empty.",
                "anyOf": [
                    {"type": "string", "minLength": 1},
                    {
                        "type": "array",
                        "items": {"type": "string", "minLength": 1},
                        "minItems": 1,
                        "maxItems": ITEMS_MAX,
                    },
                    tokens,
                    {"type": "array", "items": tokens, "minItems": 1, "maxItems": ITEMS_MAX},
                ],
            },
            "encoding_format": {
                "enum": ["float", "base64"],
                "default": "float",
                "description": "base64 encodes the vector as little-endian 32-bit floats.",
            },
            "dimensions": {"type": "integer", "minimum": 1, "description": "The number of dimensions of each embedding."},
            "user": text("Ignored."),
        },
        "examples": [{"model": "embed", "input": ["the left bearing is warm", "scratch on the lid"]}],
    }})
}
