//! Call failures, with stable codes and names.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::FaultCause;

/// Whether a failed call was executed. Failover is decided by this value, never by a guess.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Executed {
    /// Execution never started, so the call can safely be sent to another node.
    No,
    /// Execution may have started, so only an idempotent call can be retried.
    Maybe,
    /// Execution started or finished, and a retry would fail in the same way.
    Yes,
}

/// Defines [`FaultCode`] from rows of `variant = number, name, executed, retryable`.
macro_rules! faults {
    ($($(#[$doc:meta])* $variant:ident = $code:literal, $name:literal, $executed:ident, $retryable:literal;)*) => {
        /// Every way a call can fail. Numbers and names are part of the protocol and never change their meaning.
        ///
        /// The first five are defined by JSON-RPC 2.0. The rest are in its range for server errors.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum FaultCode { $($(#[$doc])* $variant,)* }

        impl FaultCode {
            /// Every code, in the order of the table in `docs/PROTOCOL.md`.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The number on the wire.
            #[must_use]
            pub const fn number(self) -> i32 {
                match self { $(Self::$variant => $code,)* }
            }

            /// The name: stable, for logs, metrics and programs.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Whether a call that fails with this code was executed.
            #[must_use]
            pub const fn executed(self) -> Executed {
                match self { $(Self::$variant => Executed::$executed,)* }
            }

            /// Whether a retry, on another node or later, can succeed.
            #[must_use]
            pub const fn retryable(self) -> bool {
                match self { $(Self::$variant => $retryable,)* }
            }

            /// The code with this number.
            #[must_use]
            pub const fn from_number(number: i32) -> Option<Self> {
                match number { $($code => Some(Self::$variant),)* _ => None }
            }
        }
    };
}

faults! {
    /// The document is not MessagePack, or violates a framing rule.
    ParseError = -32700, "PARSE_ERROR", No, false;
    /// The document is well-formed, but not a valid request.
    InvalidRequest = -32600, "INVALID_REQUEST", No, false;
    /// No such method.
    MethodNotFound = -32601, "METHOD_NOT_FOUND", No, false;
    /// The params do not fit the method, or the tensors do not fit the model.
    InvalidParams = -32602, "INVALID_PARAMS", No, false;
    /// An internal error. The call may have been executed.
    Internal = -32603, "INTERNAL", Maybe, true;
    /// The peer's role may not call this method.
    PermissionDenied = -32001, "PERMISSION_DENIED", No, false;
    /// The node (or, from a gateway, the cluster) does not have this model or version.
    ModelNotFound = -32002, "MODEL_NOT_FOUND", No, true;
    /// The model is known but cannot serve now: loading, unloading or failed to load.
    ModelUnavailable = -32003, "MODEL_UNAVAILABLE", No, true;
    /// The queue is full. The call was not executed.
    Busy = -32004, "BUSY", No, true;
    /// The deadline expired before execution started.
    DeadlineExceeded = -32005, "DEADLINE_EXCEEDED", No, false;
    /// The deadline expired after execution started.
    DeadlineExceededRunning = -32006, "DEADLINE_EXCEEDED_RUNNING", Maybe, false;
    /// The caller cancelled.
    Cancelled = -32007, "CANCELLED", Maybe, false;
    /// The node is draining and accepts no new work.
    Draining = -32008, "DRAINING", No, true;
    /// A documented limit on size, depth or count was exceeded.
    LimitExceeded = -32009, "LIMIT_EXCEEDED", No, false;
    /// The model ran and failed on this input.
    InferenceFailed = -32010, "INFERENCE_FAILED", Yes, false;
    /// A connection was lost before the response arrived.
    Lost = -32011, "LOST", Maybe, true;
    /// No member could be reached. Nothing was sent.
    Unreachable = -32012, "UNREACHABLE", No, true;
    /// The caller is over its quota at this gateway.
    RateLimited = -32013, "RATE_LIMITED", No, true;
    /// The model violates a safety rule or is not an ONNX model.
    ModelRejected = -32014, "MODEL_REJECTED", No, false;
    /// The state of the request's sequence was lost, because its node failed or it was idle for too long. Restart the
    /// sequence.
    SequenceLost = -32015, "SEQUENCE_LOST", No, false;
}

impl fmt::Display for FaultCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The maximum length of a fault's message on the wire, in bytes. Messages echo names supplied by the caller, and must
/// still fit every receiver's document limit.
pub const FAULT_MESSAGE_BYTES_MAX: usize = 2048;

/// Truncates `text` to [`FAULT_MESSAGE_BYTES_MAX`] at a character boundary.
pub(crate) fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(FAULT_MESSAGE_BYTES_MAX)]
}

/// A typed error response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message} ({code})")]
pub struct Fault {
    /// The kind of failure.
    pub code: FaultCode,
    /// Explains to the caller what happened, why, and what to do. Truncated to [`FAULT_MESSAGE_BYTES_MAX`] on the wire.
    pub message: String,
    /// Whether the call was executed. Usually [`FaultCode::executed`], but a gateway accounts for all attempts.
    pub executed: Executed,
    /// Whether a retry can succeed. Usually [`FaultCode::retryable`].
    pub retryable: bool,
    /// How long to wait before a retry, in milliseconds, if known.
    pub retry_after_ms: Option<u64>,
    /// What exactly was wrong, if that changes how the fault is handled.
    pub cause: Option<FaultCause>,
}

impl Fault {
    /// Creates a fault with the code's default `executed` and `retryable`.
    pub fn new(code: FaultCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            executed: code.executed(),
            retryable: code.retryable(),
            retry_after_ms: None,
            cause: None,
        }
    }

    /// Creates an `INVALID_PARAMS` with a cause.
    pub fn caused_by(cause: FaultCause, message: impl Into<String>) -> Self {
        Self { cause: Some(cause), ..Self::new(FaultCode::InvalidParams, message) }
    }

    /// Sets how long the caller should wait before a retry, in milliseconds.
    #[must_use]
    pub fn retry_after_ms(mut self, wait: u64) -> Self {
        self.retry_after_ms = Some(wait);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_has_its_own_number_and_name() {
        for (i, a) in FaultCode::ALL.iter().enumerate() {
            assert_eq!(FaultCode::from_number(a.number()), Some(*a));
            for b in &FaultCode::ALL[i + 1..] {
                assert_ne!(a.number(), b.number());
                assert_ne!(a.name(), b.name());
            }
        }
    }

    #[test]
    fn what_was_surely_run_is_never_called_retryable() {
        for code in FaultCode::ALL {
            assert!(!(code.retryable() && code.executed() == Executed::Yes), "{code}");
        }
    }
}
