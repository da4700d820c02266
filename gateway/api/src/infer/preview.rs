//! Decodes a request before its binary tensors have arrived, so that they can be streamed to a node.

use bytes::Bytes;
use lineside_balancer::HeadStart;
use lineside_gateway_core::{
    cluster::models,
    endpoints::Target,
    errors::Rejection,
    gateway::Gateway,
    inference::Preview,
    request_context::RequestContext,
    transport::{body::Reservation, headers, placeholder::placeholder},
};
use lineside_wire::Datatype;

use crate::oip::{self, InferRequest};

/// The longest JSON that is previewed. Longer JSON contains tensor data, and is not worth parsing twice.
const JSON_BYTES_MAX: usize = 16 << 10;

/// Reads a body of `length` bytes. If its JSON can be previewed, the tensors are streamed to a node as they arrive.
pub(super) async fn stream_body(
    ctx: &mut RequestContext<'_>,
    target: &Target<'_>,
    length: usize,
) -> Result<(Bytes, Reservation, Option<Box<HeadStart>>), Rejection> {
    let Ok(Some(json_bytes @ ..=JSON_BYTES_MAX)) = headers::json_length(&ctx.head.headers, length) else {
        return ctx.body().await.map(|(body, reservation)| (body, reservation, None));
    };
    let gateway = ctx.gateway;
    let streamed = ctx.stream_body(json_bytes, |_, json| {
        let request = decode(gateway, target, json, placeholder(json_bytes..length)?)?.tensors;
        Some(Preview::new(request, length - json_bytes))
    });
    streamed.await.map(|(body, reservation, head_start)| (body.into_bytes(), reservation, head_start))
}

fn decode(gateway: &Gateway, target: &Target<'_>, json: &[u8], binary: Bytes) -> Option<InferRequest> {
    let version = target.version.as_deref().map(str::parse).transpose().ok()?;
    if !json.is_empty() {
        return oip::parse(json, binary, target.model.parse().ok()?, version).ok();
    }
    let models = gateway.models();
    let model = models::find(&models, &target.model, target.version.as_deref()).ok()?;
    // A raw BYTES or BOOL body is copied or scanned, so it cannot be previewed.
    model.inputs.first().filter(|input| !matches!(input.datatype, Datatype::Bytes | Datatype::Bool))?;
    let mut request = oip::raw_request(model, &binary).ok()?;
    request.tensors.params.version = version;
    Some(request)
}
