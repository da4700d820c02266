//! OpenAI's requests for texts.

use serde_json::{Value, json};

use super::{count, text};

pub(super) fn schemas() -> Value {
    let message = json!({
        "type": "object",
        "required": ["role"],
        "properties": {
            "role": {"enum": ["system", "developer", "user", "assistant", "tool"]},
            "content": {
                "description": "A text, or parts of which each has one.",
                "anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "object"}}],
            },
        },
    });
    let mut chat = options();
    chat["messages"] = json!({"type": "array", "items": message, "minItems": 1});
    chat["tools"] =
        json!({"type": "array", "items": {"type": "object"}, "description": "What the model may call."});
    chat["tool_choice"] = json!({
        "description": "Whether it does: as it thinks best, never, at least one tool, or this one.",
        "anyOf": [{"enum": ["auto", "none", "required"]}, {"type": "object", "required": ["function"]}],
        "default": "auto",
    });
    chat["chat_template_kwargs"] = json!({
        "type": "object",
        "description": "What the model's chat template is told, such as `enable_thinking`.",
    });
    chat["logprobs"] = json!({"type": "boolean", "description": "Tell how likely each token was."});
    chat["top_logprobs"] = count("So many likely tokens are told beside each, at most 20.");
    let mut plain = options();
    plain["prompt"] = json!({
        "description": "A text, its tokens, or a list of either: each has an answer of its own.",
        "anyOf": [{"type": "string"}, {"type": "array", "minItems": 1}],
    });
    plain["logprobs"] = count("Tell how likely each token was, and so many others beside it, at most 20.");
    json!({
        "ChatRequest": {
            "type": "object",
            "required": ["messages"],
            "properties": chat,
            "examples": [{"messages": [{"role": "user", "content": "Why do bearings wear?"}], "max_tokens": 100}],
        },
        "CompletionRequest": {
            "type": "object",
            "required": ["prompt"],
            "properties": plain,
            "examples": [{"prompt": "A bearing wears because", "max_tokens": 50}],
        },
        "ChatEvents": {
            "type": "string",
            "description": "Server-sent events; the data of each is a part of the answer, in the end [DONE]. An error \
                            after the first comes as the last one.",
        },
    })
}

/// What both have. Where something is left out, it is as the model's files say.
fn options() -> Value {
    let number = |about: &str| json!({"type": "number", "description": about});
    let flag = |about: &str| json!({"type": "boolean", "description": about});
    json!({
        "model": text("Which model; may be left out where there is one language model."),
        "max_tokens": count("Most tokens of the answer; without it as many as the node has room for."),
        "max_completion_tokens": count("The same by its later name."),
        "temperature": number("0 always takes the likeliest token."),
        "top_p": number("Draws from the likeliest tokens only, which together have this probability."),
        "top_k": {"type": "integer", "description": "Draws from so many of the likeliest tokens only."},
        "min_p": number("Draws from tokens only that are at least so likely, as a part of the likeliest one's probability."),
        "repetition_penalty": number("Above 1, tokens that were there before become less likely."),
        "seed": {"type": "integer", "description": "The same seed gives the same text again."},
        "stop": {
            "description": "Texts that end the answer, and are no part of it: at most 16.",
            "anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}, "maxItems": 16}],
        },
        "response_format": {
            "type": "object",
            "description": "What the answer must look like: every token keeps to it.",
            "required": ["type"],
            "properties": {
                "type": {"enum": ["text", "json_object", "json_schema"]},
                "json_schema": {
                    "type": "object",
                    "required": ["schema"],
                    "properties": {"schema": {"type": "object", "description": "A JSON Schema."}},
                },
            },
        },
        "n": {"type": "integer", "minimum": 1, "maximum": 8, "description": "How many answers."},
        "stream": flag("Whether the answer comes token by token."),
        "stream_options": {
            "type": "object",
            "properties": {"include_usage": flag("Whether the last part says what it took.")},
        },
    })
}
