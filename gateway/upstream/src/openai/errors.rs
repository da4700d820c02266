//! Errors within a 2xx response, and recognising a prompt that is longer than the context.

use lineside_wire::Executed;

use crate::{UpstreamError, UpstreamFailure, context_overflow::is_context_error, exchange::Exchange};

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
