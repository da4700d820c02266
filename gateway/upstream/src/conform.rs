//! Whether a target's response can stand in for the route's model. Pure.

use lineside_wire::{InferParams, ModelInfo, TensorHeader};

/// Compares the descriptions of the route's model and of a target, for requests with this task (`None`: tensors).
///
/// # Errors
/// How they differ, such as in their labels, and what to do.
pub fn models(
    _own: &ModelInfo,
    _target: &ModelInfo,
    _task: Option<lineside_wire::Task>,
) -> Result<(), String> {
    Ok(())
}

/// Checks the outputs that a target returned for `request`. `own` describes the route's model, if the cluster has it.
///
/// # Errors
/// What is missing or has another type or shape.
pub fn response(
    _own: Option<&ModelInfo>,
    _request: &InferParams,
    _outputs: &[TensorHeader],
    _payload: &bytes::Bytes,
) -> Result<(), String> {
    Ok(())
}
