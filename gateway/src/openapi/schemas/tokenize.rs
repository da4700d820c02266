//! Schemas of the tokenizer endpoints of llama.cpp and vLLM.

use serde_json::{Value, json};

use super::{count, text};

pub(super) fn schemas() -> Value {
    let model = text("A language model. Optional if there is only one.");
    let tokens = json!({"type": "array", "items": {"type": "integer", "minimum": 0}});
    let piece = json!({"type": "object", "required": ["id", "piece"]});
    json!({
        "TokenizeRequest": {
            "type": "object",
            "properties": {
                "model": model,
                "content": text("A text, without special tokens around it by default."),
                "prompt": text("A text, with the model's special tokens around it by default."),
                "messages": {"type": "array", "items": {"type": "object"}, "description": "As in a chat completion."},
                "tools": {"type": "array", "items": {"type": "object"}},
                "add_special": {"type": "boolean", "description": "Also called `add_special_tokens`."},
                "with_pieces": {"type": "boolean", "description": "Return each token as its `id` and its `piece`."},
            },
            "examples": [{"content": "Why do bearings wear?"}],
        },
        "Tokens": {
            "type": "object",
            "required": ["tokens", "count", "max_model_len"],
            "properties": {
                "tokens": {"type": "array", "items": {"anyOf": [{"type": "integer"}, piece]}},
                "count": count("The number of tokens."),
                "max_model_len": count("The model's context length."),
            },
        },
        "DetokenizeRequest": {
            "type": "object",
            "required": ["tokens"],
            "properties": {"model": model, "tokens": tokens},
            "examples": [{"tokens": [1, 2]}],
        },
        "DetokenizedText": {
            "type": "object",
            "required": ["content", "prompt"],
            "properties": {"content": text("The text."), "prompt": text("The same, under vLLM's name.")},
        },
    })
}
