//! What Ollama's clients send.

use serde_json::{Value, json};

use super::text;

pub(super) fn schemas() -> Value {
    let model = || text("Which model; a tag behind a colon is its version, or `latest`.");
    let options = json!({
        "type": "object",
        "description": "How the text is written: num_predict, temperature, top_k, top_p, repeat_penalty, seed, stop.",
    });
    let format = json!({
        "description": "What the answer must look like: a JSON object, or what a JSON Schema says.",
        "anyOf": [{"enum": ["json"]}, {"type": "object"}],
    });
    let stream = json!({"type": "boolean", "default": true, "description": "Whether the answer comes token by token."});
    let request = |required: &[&str], properties: Value, example: Value| json!({"type": "object", "required": required, "properties": properties, "examples": [example]});
    json!({
        "OllamaChatRequest": request(
            &["model"],
            json!({
                "model": model(),
                "messages": {"type": "array", "items": {"type": "object", "required": ["role", "content"]}},
                "tools": {"type": "array", "items": {"type": "object"}, "description": "What the model may call."},
                "format": format,
                "options": options,
                "stream": stream,
            }),
            json!({"model": "talk", "messages": [{"role": "user", "content": "Why do bearings wear?"}]}),
        ),
        "OllamaGenerateRequest": request(
            &["model"],
            json!({
                "model": model(),
                "prompt": text("What is answered."),
                "system": text("What the model is told before."),
                "raw": {"type": "boolean", "description": "Whether the model reads the prompt as it is."},
                "format": format,
                "options": options,
                "stream": stream,
            }),
            json!({"model": "talk", "prompt": "Why do bearings wear?"}),
        ),
        "OllamaEmbedRequest": request(
            &["model", "input"],
            json!({
                "model": model(),
                "input": {
                    "description": "A text, or texts.",
                    "anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}, "minItems": 1}],
                },
                "dimensions": {"type": "integer", "minimum": 1, "description": "How long vectors shall be."},
                "truncate": {"type": "boolean", "default": true, "description": "Whether too long a text is cut, or refused."},
            }),
            json!({"model": "embed", "input": ["the left bearing is warm", "scratch on the lid"]}),
        ),
        "OllamaEmbedOneRequest": request(
            &["model", "prompt"],
            json!({"model": model(), "prompt": text("The text.")}),
            json!({"model": "embed", "prompt": "the left bearing is warm"}),
        ),
        "OllamaShowRequest": {
            "type": "object",
            "properties": {"model": model(), "name": text("The same by its first name.")},
            "examples": [{"model": "talk"}],
        },
    })
}
