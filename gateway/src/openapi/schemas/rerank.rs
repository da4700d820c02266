//! Rerank requests in the formats of Cohere, Jina and TEI.

use lineside_gateway_api::rerank::DOCUMENTS_MAX;
use serde_json::{Value, json};

use super::{flag, text};

pub(super) fn schemas() -> Value {
    let model = text("The model's name; optional if there is only one reranker.");
    let query = text("What the texts are compared with.");
    let raw_scores = flag("Return logits instead of scores from 0 to 1.");
    let list =
        |items: Value| json!({"type": "array", "items": items, "minItems": 1, "maxItems": DOCUMENTS_MAX});
    let positive = |about: &str| json!({"type": "integer", "minimum": 1, "description": about});
    let truncate = |default: bool| json!({"type": "boolean", "default": default, "description": "With false, a pair that is too long for the model is rejected."});
    let object = json!({"type": "object", "required": ["text"], "properties": {"text": {"type": "string"}}});
    let texts = ["scratch on the lid", "the left bearing is warm"];
    json!({
        "RerankRequest": {
            "type": "object",
            "required": ["query", "documents"],
            "properties": {
                "model": model,
                "version": text("The model's version; default: the latest that is served."),
                "query": query,
                "documents": list(json!({"anyOf": [{"type": "string"}, object]})),
                "top_n": positive("Maximum number of results; default: all."),
                "max_tokens_per_doc": positive("Truncate each document to this many tokens."),
                "return_documents": flag("Repeat each document in its result."),
                "raw_scores": raw_scores,
                "truncate": truncate(true),
            },
            "examples": [{"query": "overheating", "documents": texts}],
        },
        "TeiRerankRequest": {
            "type": "object",
            "required": ["query", "texts"],
            "properties": {
                "query": query,
                "texts": list(json!({"type": "string"})),
                "return_text": flag("Repeat each text in its result."),
                "raw_scores": raw_scores,
                "truncate": truncate(false),
                "truncation_direction": {"enum": ["left", "right"], "default": "right"},
            },
            "examples": [{"query": "overheating", "texts": texts}],
        },
    })
}
