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
            "version": text("The model's version; default: the latest that is served."),
            "input": {
                "description": "A string, an array of strings, an array of tokens, or an array of token \
                                arrays. No array may be empty.",
                "anyOf": [
                    {"type": "string"},
                    {
                        "type": "array",
                        "items": {"type": "string"},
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
            "truncate": {"type": "boolean", "description": "Whether a text that is too long is truncated instead of rejected; default: the model's setting, else false."},
            "prompt_name": text("The model's prompt that goes before each text, such as query or document."),
            "input_type": text("The same; search_query means query, and passage or search_document mean document."),
            "user": text("Ignored."),
        },
        "examples": [{"model": "embed", "input": ["the left bearing is warm", "scratch on the lid"]}],
    }})
}
