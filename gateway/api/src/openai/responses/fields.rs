//! The request fields of OpenAI's Responses API, and how each is treated.

use lineside_gateway_core::inference::Field;

const CACHE: &str = "nodes reuse the KV cache of a conversation by themselves";
const CALLER: &str = "callers are identified by their API key";

/// The fields of `/v1/responses`. They take precedence over `MESSAGES_FIELDS` and `SHARED_FIELDS`.
pub const RESPONSES_FIELDS: &[Field] = &[
    Field::ignored("access_programs", "it concerns OpenAI's own models"),
    Field::rejected("background", &["false"], "submit a job with the header Prefer: respond-async"),
    Field::ignored("background_options", "background is rejected"),
    Field::rejected("context_management", &["[]"], "shorten the input, or set truncation to auto"),
    Field::rejected("conversation", &[], "use previous_response_id, or send the whole conversation in input"),
    Field::honoured("include"),
    Field::honoured("input"),
    Field::honoured("instructions"),
    Field::honoured("max_output_tokens"),
    Field::ignored("max_tool_calls", "it limits hosted tools, which are rejected"),
    Field::rejected("messages", &[], "send them as input, or to /v1/chat/completions"),
    Field::honoured("metadata"),
    Field::honoured("model"),
    Field::rejected("moderation", &[], "check the text with a classifier of your own"),
    Field::honoured("parallel_tool_calls"),
    Field::honoured("previous_response_id"),
    Field::rejected("prompt", &[], "prompt templates are not stored, so send instructions and input"),
    Field::ignored("prompt_cache_key", CACHE),
    Field::ignored("prompt_cache_options", CACHE),
    Field::ignored("prompt_cache_retention", CACHE),
    Field::honoured("reasoning"),
    Field::ignored("safety_identifier", CALLER),
    Field::ignored("service_tier", "there is one tier"),
    Field::honoured("store"),
    Field::honoured("stream"),
    Field::ignored("stream_options", "events have no obfuscation padding"),
    Field::honoured("temperature"),
    Field::honoured("text"),
    Field::honoured("tool_choice"),
    Field::honoured("tools"),
    Field::honoured("top_logprobs"),
    Field::honoured("top_p"),
    Field::honoured("truncation"),
    Field::ignored("user", CALLER),
];

/// The fields of `reasoning`.
pub(super) const REASONING_FIELDS: &[Field] = &[
    Field::rejected("context", &["\"auto\""], "the chat template decides which earlier reasoning it keeps"),
    Field::honoured("effort"),
    Field::ignored("generate_summary", "the reasoning is returned in full"),
    Field::rejected("mode", &["\"standard\""], "set reasoning.effort instead"),
    Field::ignored("summary", "the reasoning is returned in full"),
];

/// The fields of `text`.
pub(super) const TEXT_FIELDS: &[Field] = &[
    Field::honoured("format"),
    Field::ignored("verbosity", "it is a hint for OpenAI's own models, which no chat template is given"),
];
