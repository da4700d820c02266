//! The params of the methods that run models or jobs, whose decoders are those of HTTP.

use crate::handler::{Param, needed, optional};

const MODEL: Param = needed("model", "ModelName", "The model's name.");

const VERSION: Param = optional("version", "ModelVersion", "The version; default: the latest that is ready.");
const TIMEOUT: Param = optional("timeout_ms", "Milliseconds", "The timeout, from the arrival of the call.");
const TRACEPARENT: Param = optional("traceparent", "Text", "The caller's trace, as in W3C Trace Context.");

pub(super) const INFER: &[Param] = &[
    MODEL,
    VERSION,
    needed("inputs", "InputTensors", "The inputs, each with its data."),
    optional("outputs", "WantedOutputs", "The outputs to return, in this order; default: all."),
    optional(
        "parameters",
        "Parameters",
        "priority, timeout (microseconds), sequence_id, affinity (as X-Lineside-Affinity) and others, for the node.",
    ),
    optional("id", "Text", "Returned in the result."),
    TIMEOUT,
    TRACEPARENT,
    optional(
        "stream",
        "Flag",
        "Over WebSocket: results are sent as numbered $/item notifications, then the response gives their \
         count.",
    ),
];

pub(super) const GENERATE: &[Param] = &[
    optional("model", "ModelName", "The model's name; optional if there is only one language model."),
    VERSION,
    optional("prompt", "Text", "The text to complete; alternative to messages."),
    optional("messages", "ChatMessages", "The conversation to respond to."),
    optional("tools", "ChatTools", "Tools that the model may call; needs messages."),
    optional("tool_choice", "ToolChoice", "Whether the model calls tools; default: auto."),
    optional("response_format", "ResponseFormat", "Structured output: the format of the response."),
    optional(
        "max_tokens",
        "Count",
        "Maximum tokens to generate; default: as many as the node has capacity for.",
    ),
    optional("temperature", "Number", "0 always picks the most likely token; default: the model's own."),
    optional("top_p", "Number", "Samples only from the most likely tokens with this cumulative probability."),
    optional("top_k", "Count", "Samples only from this many of the most likely tokens."),
    optional("chat_template_kwargs", "TemplateOptions", "Variables for the model's chat template."),
    optional("min_p", "Number", "Minimum probability of a token, relative to the most likely one."),
    optional("repetition_penalty", "Number", "Above 1, repeated tokens become less likely."),
    optional("repeat_last_n", "Number", "The window of repetition_penalty in tokens; default: -1, all."),
    optional("presence_penalty", "Number", "Subtracted from the logit of each token that was generated."),
    optional("frequency_penalty", "Number", "Subtracted from a token's logit each time it was generated."),
    optional("logit_bias", "LogitBias", "Added to the logits of tokens."),
    optional("parallel_tool_calls", "Flag", "With false, the model calls at most one tool."),
    optional("continue_final_message", "Flag", "Continues the last message instead of responding to it."),
    optional("add_generation_prompt", "Flag", "With false, the chat template opens no assistant message."),
    optional("reasoning_effort", "Text", "none turns reasoning off; a level such as high turns it on."),
    optional("reasoning_format", "Text", "separate moves reasoning from text to the field reasoning."),
    optional("seed", "Count", "The same seed gives the same output."),
    optional("stop", "Texts", "Stop sequences; they are not included in the output."),
    optional("timeout_ms", "Milliseconds", "The timeout for the first token, and between tokens."),
    TRACEPARENT,
    optional(
        "stream",
        "Flag",
        "Over WebSocket: tokens are sent as numbered $/item notifications, then the response.",
    ),
];

pub(super) const PREDICT: &[Param] = &[
    MODEL,
    VERSION,
    optional("image", "Text", "A JPEG, PNG, BMP or TIFF file, in base64 or as a data URI."),
    optional("document", "Document", "Instead of image: a text or CSV as a string, or the JSON of /predict."),
    optional("content_type", "Text", "The media type of a document that is a string, such as text/csv."),
    optional("top_k", "Count", "Maximum number of labels or boxes."),
    optional("threshold", "Number", "Omits results with a lower score."),
    optional("heatmap", "Flag", "Adds the heat map of an anomaly detector."),
    TIMEOUT,
    TRACEPARENT,
];

pub(super) const EMBED: &[Param] = &[
    MODEL,
    VERSION,
    needed("input", "Texts", "A text, or several."),
    optional(
        "prompt_name",
        "Text",
        "The model's prompt that goes before each text, such as query or document.",
    ),
    optional("dimensions", "Count", "The number of dimensions of each embedding."),
    optional("truncate", "Flag", "With true, a text that is too long is truncated instead of rejected."),
    optional("encoding_format", "Text", "float or base64; default: float."),
    TIMEOUT,
    TRACEPARENT,
];

pub(super) const RERANK: &[Param] = &[
    optional("model", "ModelName", "The model's name; optional if there is only one reranker."),
    VERSION,
    needed("query", "Text", "What the documents are compared with."),
    needed("documents", "Documents", "The texts to sort."),
    optional("top_n", "Count", "Maximum number of results; default: all."),
    optional("max_tokens_per_doc", "Count", "Truncates each document to this many tokens."),
    optional("return_documents", "Flag", "Repeats each document in its result."),
    optional("raw_scores", "Flag", "Returns logits instead of scores from 0 to 1."),
    optional("truncate", "Flag", "With false, a pair that is too long for the model is rejected."),
    TIMEOUT,
    TRACEPARENT,
];

pub(super) const JOB: Param = needed("id", "Text", "The id of a job.");

pub(super) const SUBMIT: &[Param] = &[
    optional("model", "Text", "The model, as NAME or NAME:VERSION."),
    optional("input", "Object", "The inputs by name, as for generate, or the JSON of the model's task."),
    optional("url", "Text", "Instead of model and input: the request's path, such as /v2/models/add/infer."),
    optional("body", "Object", "With url: the JSON body of the request."),
    optional("idempotency_key", "Text", "Submitting the same key again returns the same job."),
    optional("scheduled_at", "Text", "The earliest start time, for example 2026-12-24T06:00:00Z."),
    optional("cancel_after", "Text", "The job is cancelled after this duration, for example 6m."),
    optional("priority", "Count", "1 is the highest."),
    optional("webhook", "Text", "The URL that receives notifications by POST."),
    optional("webhook_events_filter", "Texts", "The events to send: start, completed; default: both."),
    optional("wait_s", "Count", "How long to wait for the job to finish, in seconds."),
];

pub(super) const LIST_JOBS: &[Param] = &[
    optional("limit", "Count", "Maximum number of entries."),
    optional("cursor", "Text", "Pagination cursor: the value after cursor= in `next`."),
    optional("status", "Text", "Only those in this state."),
    optional("idempotency_key", "Text", "Only the caller's job with this key, at whichever gateway."),
];

pub(super) const WATCH_JOB: &[Param] = &[
    JOB,
    optional("revision", "Text", "The last revision seen; if omitted, the job is returned immediately."),
    optional("wait_ms", "Count", "How long to wait for a change; default: 30000."),
];

pub(super) const SUBSCRIBE: &[Param] = &[optional(
    "cursor",
    "Text",
    "The cursor of the last notification, to resume after it; default: from now.",
)];
