//! OpenAI's Responses API.

use serde_json::{Value, json};

use super::{count, flag, text};

pub(super) fn schemas() -> Value {
    json!({
        "ResponsesRequest": request(),
        "OpenAiResponse": response(),
        "ResponseEvents": text(
            "Server-sent events, each named for the `type` of its data and numbered by `sequence_number`: from \
             response.created to response.completed, response.incomplete or response.failed.",
        ),
    })
}

fn request() -> Value {
    let objects = json!({"type": "array", "items": {"type": "object"}});
    let object = |about: &str| json!({"type": "object", "description": about});
    json!({
        "type": "object",
        "required": ["input"],
        "properties": {
            "model": text("The model's name; optional if there is only one language model."),
            "input": {
                "description": "A user's message, or items: message, reasoning, function_call, \
                                function_call_output, and item_reference for a stored output item.",
                "anyOf": [{"type": "string"}, objects],
            },
            "previous_response_id": text("A response that this gateway has stored, whose conversation comes before `input`."),
            "store": {"type": "boolean", "default": true, "description": "Whether the gateway keeps the response in memory for a next turn."},
            "instructions": text("The system message."),
            "max_output_tokens": count("Upper bound on the generated tokens, reasoning included."),
            "temperature": {"type": "number", "description": "0 always picks the most likely token."},
            "top_p": {"type": "number", "description": "Samples only from the most likely tokens with this cumulative probability."},
            "tools": {"type": "array", "items": {"type": "object"}, "description": "Tools of type function."},
            "tool_choice": {
                "description": "Whether the model calls tools; an object has the type function or allowed_tools.",
                "anyOf": [{"enum": ["auto", "none", "required"]}, {"type": "object", "required": ["type"]}],
                "default": "auto",
            },
            "parallel_tool_calls": flag("With false, the model makes at most one call."),
            "text": object("Structured output: its `format` has the type text, json_object or json_schema."),
            "reasoning": object("Its `effort` turns reasoning on, or with none off."),
            "truncation": {"enum": ["auto", "disabled"], "description": "With auto, the oldest messages are dropped to fit the context."},
            "include": {"type": "array", "items": {"type": "string"}, "description": "message.output_text.logprobs returns log probabilities."},
            "top_logprobs": count("The number of most likely tokens to return at each position, at most 20."),
            "metadata": object("Repeated in the response."),
            "stream": flag("Whether to stream the response as events."),
        },
        "examples": [{"input": "Why do bearings wear?", "max_output_tokens": 100}],
    })
}

fn response() -> Value {
    let nullable = |about: &str| json!({"type": ["object", "null"], "description": about});
    let item = json!({
        "type": "object",
        "required": ["id", "type", "status"],
        "properties": {
            "id": {"type": "string"},
            "type": {"enum": ["reasoning", "message", "function_call"]},
            "status": {"enum": ["in_progress", "completed", "incomplete"]},
            "content": {"type": "array", "items": {"type": "object"}, "description": "One part with the `text` of reasoning or a message."},
            "call_id": text("Names a call in the function_call_output with its result."),
            "name": text("The function that is called."),
            "arguments": text("A JSON object, as a string."),
        },
    });
    json!({
        "type": "object",
        "description": "A response. It also repeats the options of its request.",
        "required": ["id", "object", "created_at", "status", "model", "output", "usage"],
        "properties": {
            "id": {"type": "string"},
            "object": {"const": "response"},
            "created_at": count("Seconds since 1970."),
            "status": {"enum": ["in_progress", "completed", "incomplete", "failed"]},
            "error": nullable("Why a stream failed."),
            "incomplete_details": nullable("Its `reason` is max_output_tokens if the output reached its limit."),
            "model": text("As in the request."),
            "output": {"type": "array", "items": item},
            "usage": nullable("Input and output tokens, and how many of them were cached or reasoning."),
            "store": flag("Whether this gateway keeps it in memory for a next turn."),
        },
    })
}
