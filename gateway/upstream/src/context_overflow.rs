//! Recognises the error for a prompt that is longer than the model's context. Pure.

use lineside_wire::{Fault, FaultCode};

/// How servers say that a prompt, or a prompt with `max_tokens`, does not fit.
const CONTEXT_PHRASES: [&str; 8] = [
    // OpenAI
    "context_length_exceeded",
    // OpenAI and vLLM
    "maximum context length",
    // vLLM
    "longer than the maximum model length",
    // llama.cpp
    "exceed_context_size_error",
    "exceeds the available context size",
    // Ollama, for embeddings
    "exceeds the context length",
    // Lineside
    NODE_PHRASES[0].1,
    NODE_PHRASES[1].1,
];

/// How a node's messages begin, and what they contain. These faults have no code of their own.
const NODE_PHRASES: [(&str, &str); 4] = [
    ("the prompt has ", "the model's context ends at "),
    ("max_tokens is ", "the model's context of "),
    // Too long even to be tokenized.
    ("the prompt has ", " bytes: at most "),
    ("the model's chat template expands ", " bytes: shorten them"),
];

/// Whether the body of an error response says that the prompt does not fit the model's context.
pub(crate) fn is_context_error(body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body);
    CONTEXT_PHRASES.iter().any(|phrase| body.contains(phrase))
}

/// Whether a node rejected a generation because its prompt, or its prompt with `max_tokens`, does not fit the context.
pub fn is_context_fault(fault: &Fault) -> bool {
    // Other messages quote the caller, so the beginning counts too.
    let matches =
        |(start, phrase): &(&str, &str)| fault.message.starts_with(start) && fault.message.contains(phrase);
    fault.code == FaultCode::InvalidParams && NODE_PHRASES.iter().any(matches)
}
