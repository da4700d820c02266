//! Finds a node that tokenizes for the gateway.

use std::time::Duration;

use bytes::Bytes;
use lineside_member_control::cluster::fan_out::Target;
use lineside_mesh::{CallFailure, Mesh, Outbound};
use lineside_wire::{Fault, FaultCode, ModelParams, method};
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, timeout_at};

/// The timeout of one attempt while another node remains: several times what the longest text takes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends `request` to `nodes` in random order, until one responds with a result or rejects it as invalid.
pub(super) async fn on_any_node(
    mesh: &Mesh,
    mut nodes: Vec<Target>,
    model: ModelParams,
    request: Bytes,
    deadline: Instant,
) -> Result<Bytes, Fault> {
    nodes.shuffle(&mut rand::rng());
    let unavailable = |reason: &str| {
        Fault::new(FaultCode::ModelUnavailable, format!("no node can tokenize for {}: {reason}", model.model))
    };
    let mut failure = unavailable("only the cluster's own language models have a tokenizer");
    while let Some(Target { to, name }) = nodes.pop() {
        let until = if nodes.is_empty() { deadline } else { deadline.min(Instant::now() + ATTEMPT_TIMEOUT) };
        let mut call = Outbound::new(method::TOKENIZE, model.clone());
        call.payload.push(request.clone());
        failure = match timeout_at(until, mesh.call(to, call)).await {
            Ok(Ok(reply)) => return Ok(reply.payload),
            Ok(Err(CallFailure::Fault { fault, .. })) => match fault.code {
                FaultCode::InvalidParams => return Err(fault),
                _ => fault,
            },
            Ok(Err(lost)) => unavailable(&lost.to_string()),
            Err(_) => {
                Fault::new(FaultCode::DeadlineExceeded, format!("{name} did not tokenize within the timeout"))
            }
        };
    }
    Err(failure)
}
