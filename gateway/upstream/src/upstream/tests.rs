//! Upstreams against a scripted server. The tests of real servers start the binary.

mod failures;
mod protocols;

use lineside_wire::{Datatype, InferParams, PayloadBuilder, Tensor, join_tensors};
use serde_json::json;

use super::*;
use crate::{
    Forwarding, UpstreamReply,
    mock::{MockResponse, forwarding},
};

fn request(tensors: &[Tensor]) -> (InferParams, PayloadBuilder) {
    let (inputs, payload) = join_tensors(tensors);
    let params = serde_json::from_value(json!({ "model": "local", "inputs": inputs })).unwrap();
    (params, payload)
}

fn tensor(name: &str, bytes: &[u8]) -> Tensor {
    Tensor::new(name, Datatype::Uint8, vec![bytes.len() as u64], bytes.to_vec().into()).unwrap()
}

fn ok() -> MockResponse {
    MockResponse::json(200, &json!({ "outputs": [] }))
}

async fn infer(upstream: &Arc<Upstream>, forwarding: Forwarding<'_>) -> Result<UpstreamReply, UpstreamError> {
    let (params, payload) = request(&[tensor("x", b"abc")]);
    upstream.infer(&params, &payload, forwarding).await
}

/// Calls the model `m`.
async fn call(upstream: &Arc<Upstream>) -> Result<UpstreamReply, UpstreamError> {
    infer(upstream, forwarding("m")).await
}
