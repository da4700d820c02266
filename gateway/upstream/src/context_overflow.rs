//! Recognises the error for a prompt that is longer than the model's context. Pure.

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
    "the model's context ends at ",
    "the model's context of ",
];

/// Whether the body of an error response says that the prompt does not fit the model's context.
pub(crate) fn is_context_error(body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body);
    CONTEXT_PHRASES.iter().any(|phrase| body.contains(phrase))
}
