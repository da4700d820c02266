//! Why a task gives no result.

use lineside_node_runtime::backend::RunError;
use lineside_wire::{Fault, FaultCode};

/// Why a request that fits has no response.
#[derive(Debug)]
pub enum TaskError {
    /// What was sent cannot be used.
    Sent(String),
    /// The scores pass the part, but its image is in doubt.
    Doubted(Fault),
    /// The model failed.
    Run(RunError),
    /// The model's outputs are not what its settings say.
    Outputs(String),
    /// Nobody waits any more.
    Stopped(Fault),
}

impl From<RunError> for TaskError {
    fn from(error: RunError) -> Self {
        Self::Run(error)
    }
}

pub(crate) fn invalid(text: String) -> Fault {
    Fault::new(FaultCode::InvalidParams, text)
}
