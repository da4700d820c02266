//! Why a task gives no result.

use lineside_node_runtime::backend::RunError;
use lineside_wire::{Fault, FaultCode};

/// Why a request that fits has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    /// What was sent cannot be used.
    #[error("{0}")]
    Sent(String),
    /// The scores pass the part, but its image is in doubt.
    #[error("{}", .0.message)]
    Doubted(Fault),
    /// The model failed.
    #[error(transparent)]
    Run(#[from] RunError),
    /// The model's outputs are not what its settings say.
    #[error("{0}")]
    Outputs(String),
    /// Nobody waits any more.
    #[error("{}", .0.message)]
    Stopped(Fault),
}

pub(crate) fn invalid(text: String) -> Fault {
    Fault::new(FaultCode::InvalidParams, text)
}
