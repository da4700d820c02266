//! The shortcut to a node in the same process.

use std::fmt::Debug;

use futures_util::future::BoxFuture;
use lineside_mesh::CallFailure;
use lineside_wire::{CallContext, InferParams, ModelName, ModelVersion, NodeId, PayloadBuilder};

use crate::call::InferReply;

/// A node in the pool's own process. Calls to it need no framing, no encryption and no copy of their tensors.
///
/// The pool treats it like any other peer, so its responses, errors and load reports must equal those over the network.
pub trait OwnNode: Debug + Send + Sync + 'static {
    /// Returns the node's id.
    fn node(&self) -> NodeId;

    /// Returns whether the node could run this model at once, so that it wins a tie. Runs for every call, and must be
    /// cheap.
    fn is_idle(&self, model: &ModelName, version: Option<ModelVersion>) -> bool;

    /// Starts an inference with the timeout in `context`, or returns `None` to have the call sent over the network.
    /// Dropping the future cancels the call.
    fn infer(
        &self,
        params: &InferParams,
        payload: &PayloadBuilder,
        context: &CallContext,
    ) -> Option<BoxFuture<'static, Result<InferReply, CallFailure>>>;
}
