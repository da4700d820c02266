//! Schemas of OpenAI's chat and completion requests.

use serde_json::{Value, json};

use super::{count, text};

pub(super) fn schemas() -> Value {
    let message = json!({
        "type": "object",
        "required": ["role"],
        "properties": {
            "role": {"enum": ["system", "developer", "user", "assistant", "tool", "function"]},
            "reasoning_content": text("The reasoning of an earlier response, for the chat template."),
            "content": {
                "description": "A string, or an array of text parts.",
                "anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "object"}}],
            },
        },
    });
    let mut chat = options();
    chat["messages"] = json!({"type": "array", "items": message, "minItems": 1});
    chat["tools"] = json!({"type": "array", "items": {"type": "object"}, "description": "Tools that the model may call."});
    chat["tool_choice"] = json!({
        "description": "Whether the model calls tools: automatically, never, at least one, or the named one.",
        "anyOf": [{"enum": ["auto", "none", "required"]}, {"type": "object", "required": ["function"]}],
        "default": "auto",
    });
    chat["chat_template_kwargs"] = json!({
        "type": "object",
        "description": "Variables for the model's chat template, such as `enable_thinking`.",
    });
    chat["parallel_tool_calls"] = flag("With false, the model calls at most one tool.");
    chat["continue_final_message"] = flag("Continues the last message instead of responding to it.");
    chat["add_generation_prompt"] = flag("With false, the chat template opens no assistant message.");
    chat["reasoning_effort"] = text("`none` turns reasoning off; a level such as `high` turns it on.");
    chat["reasoning_format"] = text("`none` leaves reasoning in `content`; default: `reasoning_content`.");
    chat["logprobs"] = json!({"type": "boolean", "description": "Return the log probability of each token."});
    chat["top_logprobs"] = count("The number of most likely tokens to return at each position, at most 20.");
    let mut plain = options();
    plain["prompt"] = json!({
        "description": "A string, its tokens, or an array of either: each prompt gets its own completion.",
        "anyOf": [{"type": "string"}, {"type": "array", "minItems": 1}],
    });
    plain["logprobs"] =
        count("Return the log probability of each token and of this many alternatives, at most 20.");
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
            "description": "Server-sent events; the data of each is a chunk of the response, and finally \
                            [DONE]. An error after the first event is sent as the last event.",
        },
    })
}

fn flag(about: &str) -> Value {
    json!({"type": "boolean", "description": about})
}

/// Returns the options shared by chat and completion requests. Omitted ones default to the model's settings.
fn options() -> Value {
    let number = |about: &str| json!({"type": "number", "description": about});
    json!({
        "model": text("The model's name; optional if there is only one language model."),
        "max_tokens": count("Maximum tokens to generate; default: as many as the node has capacity for."),
        "max_completion_tokens": count("The newer name of `max_tokens`."),
        "temperature": number("0 always picks the most likely token."),
        "top_p": number("Samples only from the most likely tokens with this cumulative probability."),
        "top_k": {"type": "integer", "description": "Samples only from this many of the most likely tokens."},
        "min_p": number("Minimum probability of a token, relative to the most likely one."),
        "repetition_penalty": number("Above 1, repeated tokens become less likely."),
        "repeat_last_n": {"type": "integer", "description": "The window of that penalty in tokens; -1 is all."},
        "presence_penalty": number("Subtracted from the logit of each token that was generated."),
        "frequency_penalty": number("Subtracted from a token's logit each time it was generated."),
        "logit_bias": {"type": "object", "description": "Added to logits, by token id; -100 bans a token."},
        "seed": {"type": "integer", "description": "The same seed gives the same output; -1 is random."},
        "stop": {
            "description": "Up to 16 stop sequences; they are not included in the output.",
            "anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}, "maxItems": 16}],
        },
        "response_format": {
            "type": "object",
            "description": "Structured output: generation is constrained to this format.",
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
        "n": {"type": "integer", "minimum": 1, "maximum": 8, "description": "The number of choices to generate."},
        "stream": flag("Whether to stream the response token by token."),
        "stream_options": {
            "type": "object",
            "properties": {"include_usage": flag("Whether the last chunk reports token usage.")},
        },
    })
}
