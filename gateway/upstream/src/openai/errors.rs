//! Errors within a 2xx response, and recognising a prompt that is longer than the context.

use lineside_wire::{Executed, Fault, FaultCode};

use crate::{UpstreamError, UpstreamFailure, exchange::Exchange};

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

/// How a node's messages begin, and what they contain. Released nodes have no code for these faults.
const NODE_PHRASES: [(&str, &str); 4] = [
    ("the prompt has ", "the model's context ends at "),
    ("max_tokens is ", "the model's context of "),
    // Too long even to be tokenized.
    ("the prompt has ", " bytes: at most "),
    ("the model's chat template expands ", " bytes: shorten them"),
];

/// Why a 2xx response is no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResponseError {
    pub failure: UpstreamFailure,
    pub problem: String,
}

impl ResponseError {
    pub(super) fn failed(problem: impl Into<String>) -> Self {
        Self { failure: UpstreamFailure::Failed, problem: problem.into() }
    }

    /// Ends the exchange with this error. `tokens` is the usage that the server reported.
    pub(super) fn end(self, exchange: &mut Exchange, tokens: Option<u64>) -> UpstreamError {
        if self.failure != UpstreamFailure::Rejected {
            return exchange.fail_as(self.failure, self.problem);
        }
        // The model has run, so its tokens count. Those of a rejection by status do not.
        exchange.succeed(tokens);
        let mut error = exchange.fail_as(self.failure, self.problem);
        error.fault.executed = Executed::Yes;
        error
    }

    /// An error that the server sent in place of an event.
    pub(super) fn reported(event: &[u8]) -> Self {
        #[derive(serde::Deserialize)]
        struct Report<'a> {
            #[serde(borrow)]
            error: Option<&'a serde_json::value::RawValue>,
            message: Option<String>,
        }
        let read = |json| serde_json::from_slice::<Report<'_>>(json).ok();
        let inner = read(event).and_then(|report| report.error).map_or(event, |error| error.get().as_bytes());
        let message = read(inner).and_then(|report| report.message);
        let message = message.unwrap_or_else(|| String::from_utf8_lossy(inner).into_owned());
        let failure =
            if is_context_error(event) { UpstreamFailure::Context } else { UpstreamFailure::Failed };
        Self { failure, problem: format!("it sent an error after status 200: {message}") }
    }
}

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
