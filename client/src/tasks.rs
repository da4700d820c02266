//! Inferences with the model's own pre- and postprocessing. Each request wraps an
//! [`InferRequest`].

mod embed;
mod predict;
mod rerank;

use bytes::Bytes;
use lineside_wire::Task;

pub use self::{
    embed::{EmbedRequest, Embeddings},
    predict::PredictRequest,
    rerank::{Ranked, RerankRequest},
};
use crate::{Answer, CallError, Client, InferRequest, request::invalid_response};

/// Defines the builder methods that all tasks share.
macro_rules! call_options {
    () => {
        crate::tasks::call_options! {
            /// Runs this version instead of the latest.
            version: u64,
            /// Sets the timeout for all attempts together: 10 seconds by default, a day at most.
            deadline: std::time::Duration,
            /// Sets the priority in the node's queue: 1 is the highest, 0 the model's default.
            priority: u8,
            /// Makes the call part of this W3C trace.
            traceparent: &str,
        }
    };
    ($($(#[$doc:meta])* $name:ident: $type:ty,)+) => {$(
        $(#[$doc])*
        pub fn $name(mut self, $name: $type) -> Self {
            self.request = self.request.$name($name);
            self
        }
    )+};
}
use call_options;

fn task_request(client: &Client, model: &str) -> InferRequest {
    let request = client.infer(model);
    if client.credentials().identity().role().is_member() {
        // With a member's identity, the call would go straight to a node and bypass the model's route.
        return request.via_gateway();
    }
    request
}

/// Returns the JSON document in the response to [`Task::Predict`].
fn prediction_json(response: &Answer) -> Result<Bytes, CallError> {
    let elements = response.output(Task::PREDICTION).and_then(|output| output.to_blobs());
    let [json] = <[_; 1]>::try_from(elements.map_err(|error| invalid(response, error))?)
        .map_err(|_| invalid(response, "expected exactly one prediction"))?;
    Ok(json.into())
}

fn invalid(response: &Answer, error: impl std::fmt::Display) -> CallError {
    invalid_response(response.node, response.attempts, error)
}
