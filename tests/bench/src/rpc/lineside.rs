//! Lineside's own hop: an `infer` as a gateway sends it to a node, with everything but the model.

use std::{path::Path, sync::Arc};

use anyhow::Context as _;
use bytes::Bytes;
use lineside_certs::Identity;
use lineside_mesh::{
    Destination, Incoming, Mesh, MeshConfig, Outbound, Served, Service, testing::TestPresence,
};
use lineside_wire::{
    CallContext, Datatype, InferParams, InferResult, LoadReport, ModelVersion, NodeId, Parameters, RunReport,
    Tensor, decode_part, join_tensors, method, split_tensors,
};
use tokio::runtime::Runtime;

use super::{
    Caller,
    load::{Load, runtime},
};
use crate::{
    children::{Process, announce, end_with_stdin},
    compare::Round,
    identities::Identities,
};

/// Answers `infer` with a tensor of the wanted length, without running anything.
struct Answers {
    node: NodeId,
    answer: Bytes,
}

impl Service for Answers {
    fn serve(&self, call: Incoming) -> Served {
        let params = decode_part::<InferParams>(&call.params);
        let inputs =
            params.and_then(|params| Ok((split_tensors(params.inputs, &call.payload)?, params.model)));
        let (_inputs, model) = match inputs {
            Ok(inputs) => inputs,
            Err(fault) => {
                call.reply.fail(&fault, None);
                return Served::Done;
            }
        };
        let length = self.answer.len() as u64;
        let output = Tensor::new("y", Datatype::Uint8, vec![length], self.answer.clone())
            .expect("as many bytes as the shape says");
        let (outputs, payload) = join_tensors(&[output]);
        let result = InferResult { model, version: ModelVersion(1), outputs, parameters: Parameters::new() };
        let load = LoadReport { running: 0, queued: 0, slots: 1, limit: 0, call_us: 0 };
        let report = RunReport {
            node: self.node,
            load,
            queue_us: 1,
            model_load_us: 0,
            run_us: 1,
            attempts: 1,
            batch: 1,
        };
        call.reply.answer(&result, Some(&report), payload);
        Served::Done
    }
}

pub(crate) fn mesh(config: MeshConfig, identity: &Arc<Identity>, answer: usize) -> anyhow::Result<Mesh> {
    let service = Answers { node: identity.node(), answer: vec![7; answer].into() };
    let presence = TestPresence::of(identity);
    Ok(Mesh::bind(config, Arc::clone(identity), Arc::new(presence), Arc::new(service))?)
}

/// The node's side.
pub(crate) fn serve(identity: &Path, answer: usize) -> anyhow::Result<()> {
    let identity = Identities::load(identity)?;
    end_with_stdin();
    runtime()?.block_on(async {
        let mesh = mesh(MeshConfig::listening(([127, 0, 0, 1], 0).into()), &identity, answer)?;
        announce(mesh.local_addr());
        std::future::pending::<anyhow::Result<()>>().await
    })
}

/// The gateway's side.
pub(crate) struct Calls {
    runtime: Runtime,
    mesh: Mesh,
    to: Destination,
    server: Process,
    request: Bytes,
}

impl Calls {
    pub(crate) fn connect(server: Process, caller: &Path, node: &Path) -> anyhow::Result<Self> {
        let identity = Identities::load(caller)?;
        let node = Identities::load(node)?.node();
        let runtime = runtime()?;
        let to = Destination { node, address: server.address };
        let mesh = runtime.block_on(async { mesh(MeshConfig::dialling(), &identity, 0) })?;
        runtime.block_on(mesh.greet(to.address, Some(node))).context("cannot reach the node")?;
        Ok(Self { runtime, mesh, to, server, request: Bytes::new() })
    }
}

impl Caller for Calls {
    fn run(&mut self, load: &Load) -> anyhow::Result<Round> {
        if self.request.len() != load.request {
            self.request = vec![3; load.request].into();
        }
        let mesh = &self.mesh;
        let to = self.to;
        let request = &self.request;
        let model: lineside_wire::ModelName = "bench".parse()?;
        let call = || {
            let model = model.clone();
            async move {
                let length = request.len() as u64;
                let input = Tensor::new("x", Datatype::Uint8, vec![length], request.clone())?;
                let (inputs, payload) = join_tensors(&[input]);
                let params = InferParams { inputs, ..InferParams::new(model) };
                let context = CallContext { timeout_us: Some(10_000_000), ..CallContext::default() };
                let outbound = Outbound { method: method::INFER, context, params, payload };
                let reply = mesh.call(to, outbound).await?;
                let result: InferResult = decode_part(&reply.result)?;
                split_tensors(result.outputs, &reply.payload)?;
                Ok(())
            }
        };
        self.runtime.block_on(load.drive(self.server.pid(), call))
    }
}
