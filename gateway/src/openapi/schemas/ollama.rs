//! Schemas of Ollama's requests.

use serde_json::{Value, json};

use super::text;

pub(super) fn schemas() -> Value {
    let model = || text("The model's name; a tag after a colon is its version, or `latest`.");
    let options = json!({
        "type": "object",
        "description": "Generation options: num_predict, temperature, top_k, top_p, min_p, repeat_penalty, \
                        repeat_last_n, presence_penalty, frequency_penalty, seed, stop.",
    });
    let format = json!({
        "description": "Structured output: any JSON object, or one that matches a JSON Schema.",
        "anyOf": [{"enum": ["json"]}, {"type": "object"}],
    });
    let stream = json!({"type": "boolean", "default": true, "description": "Whether to stream the response token by token."});
    let think = json!({
        "description": "Whether a reasoning model reasons, or its effort. By default it does.",
        "anyOf": [{"type": "boolean"}, {"type": "string"}],
    });
    let logprobs =
        json!({"type": "boolean", "description": "Whether to return the log probability of each token."});
    let top_logprobs = json!({"type": "integer", "minimum": 0, "maximum": 20, "description": "Alternatives for each token."});
    let request = |required: &[&str], properties: Value, example: Value| json!({"type": "object", "required": required, "properties": properties, "examples": [example]});
    json!({
        "OllamaChatRequest": request(
            &["model"],
            json!({
                "model": model(),
                "messages": {"type": "array", "items": {"type": "object", "required": ["role", "content"]}},
                "tools": {"type": "array", "items": {"type": "object"}, "description": "Tools that the model may call."},
                "truncate": {"type": "boolean", "default": true, "description": "Whether the oldest messages are dropped if the context is too short."},
                "think": think,
                "logprobs": logprobs,
                "top_logprobs": top_logprobs,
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
                "prompt": text("The prompt."),
                "system": text("The system prompt."),
                "context": {"type": "array", "items": {"type": "integer"}, "description": "That of the last response, to continue its conversation."},
                "truncate": {"type": "boolean", "default": true, "description": "Whether the oldest turns of `context` are dropped if the model's context is too short."},
                "raw": {"type": "boolean", "description": "Whether to skip the chat template."},
                "think": think,
                "logprobs": logprobs,
                "top_logprobs": top_logprobs,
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
                    "description": "A string or an array of strings.",
                    "anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}, "minItems": 1}],
                },
                "dimensions": {"type": "integer", "minimum": 1, "description": "The number of dimensions of each embedding."},
                "truncate": {"type": "boolean", "default": true, "description": "Whether a text that is too long is truncated instead of rejected."},
            }),
            json!({"model": "embed", "input": ["the left bearing is warm", "scratch on the lid"]}),
        ),
    })
}
