//! A node behind a real mesh, and a client for it.

use std::{
    collections::HashMap,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use lineside_certs::{Authority, Identity, Subject};
use lineside_mesh::{CallFailure, Destination, Mesh, MeshConfig, Outbound, Reply, testing::TestPresence};
use lineside_node_repository::ClusterModels;
use lineside_node_runtime::backend::Backend;
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{
    CallContext, Datatype, Empty, Fault, InferParams, InferResult, ModelInfo, ModelParams, ModelState,
    ModelStatistics, ModelVersion, ModelsResult, NodeId, Parameter, Role, RunReport, StatisticsParams,
    StatisticsResult, Task, Tensor, bytes_elements, bytes_tensor, decode_part, join_tensors, method,
    split_tensors, wall_clock,
};
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::time::{Instant, timeout};

use crate::{ModelControl, Node, NodeConfig, cancellation::Canceller};

/// The timeout of a request that sets none. It is this long because a node rejects a request by its predicted wait, and
/// one frozen run inflates that for every request in the queue.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// A timeout that only [`TestNode::expire`] reaches.
pub(super) const HOUR: Duration = Duration::from_secs(3600);

pub(super) fn config(models: &Path, sessions: usize, queue_max: usize) -> NodeConfig {
    NodeConfig {
        models: models.to_owned(),
        sessions: NonZeroUsize::new(sessions).unwrap(),
        queue_max: NonZeroUsize::new(queue_max).unwrap(),
        // An adaptive limit would fall after a freeze. `queue::simulation` tests it.
        adaptive: false,
        library: PathBuf::new(),
        control: ModelControl::Explicit { load: None },
        on_demand: false,
        memory_max: None,
        idle_timeout: None,
        trial: None,
        schema_trial: None,
        isolation: None,
        cache: None,
        cluster: ClusterModels::default(),
        rollouts: None,
        load_check: None,
        legacy_models: Arc::default(),
    }
}

/// A listening node, and a client that is an admin by default.
pub(super) struct TestNode {
    pub(super) node: Node,
    /// Holds the certificates.
    _home: TempDir,
    served: Mesh,
    caller: Mesh,
    to: Destination,
    /// Whether inferences use the in-process path. They fall back to the mesh if the node declines it.
    in_process: bool,
}

impl TestNode {
    pub(super) fn with_engine(config: NodeConfig, engine: Arc<dyn Backend>) -> Self {
        Self::around(|id| Node::with_engine(config, id, engine).unwrap())
    }

    pub(super) fn around(start: impl FnOnce(NodeId) -> Node) -> Self {
        Self::called_by(Role::Admin, start)
    }

    /// Starts a node whose client has `role`.
    pub(super) fn called_by(role: Role, start: impl FnOnce(NodeId) -> Node) -> Self {
        lineside_mesh::testing::set_patient(true);
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
        let identity = |role, name: &str| {
            let directory = home.path().join(name);
            let issued = authority.issue(&Subject::new(role, name), wall_clock()).unwrap();
            Identity::store(&directory, &issued).unwrap();
            Arc::new(Identity::load(&directory).unwrap())
        };
        let press = identity(Role::Node, "press");
        let caller = identity(role, "caller");
        let node = start(press.node());
        let listening = MeshConfig::listening(([127, 0, 0, 1], 0).into());
        let presence = |identity: &Arc<Identity>| Arc::new(TestPresence::of(&Arc::clone(identity)));
        let served =
            Mesh::bind(listening, Arc::clone(&press), presence(&press), node.service() as _).unwrap();
        let caller =
            Mesh::bind(MeshConfig::dialling(), Arc::clone(&caller), presence(&caller), node.service() as _)
                .unwrap();
        let to = Destination { node: press.node(), address: served.local_addr() };
        let in_process = std::thread::current().name().is_some_and(|test| test.contains("_in_process::"));
        Self { node, _home: home, served, caller, to, in_process }
    }

    /// Waits until the first scan is done.
    pub(super) async fn ready(&self) {
        let mut changed = self.node.changed();
        let wait = async {
            while !self.node.ready() {
                changed.changed().await.unwrap();
            }
        };
        timeout(PATIENCE, wait).await.expect("the models are loaded");
    }

    /// Closes the connections, which would keep the node running after a drop.
    pub(super) async fn close(self) {
        tokio::join!(self.caller.shutdown(), self.served.shutdown());
    }

    pub(super) fn state(&self, name: &str, version: u64) -> ModelInfo {
        let is = |info: &ModelInfo| info.name.as_str() == name && info.version == ModelVersion(version);
        self.node.models().into_iter().find(is).unwrap_or_else(|| panic!("no {name} version {version}"))
    }

    pub(super) async fn until(&self, name: &str, state: ModelState) {
        eventually(state.as_str(), async || self.state(name, 1).state == state).await;
    }

    pub(super) fn canceller(&self) -> Arc<Canceller> {
        Arc::clone(&self.node.service().node_state.canceller)
    }

    /// Times out whatever is due within `time` from now: queued requests, runs and idle sequences.
    pub(super) async fn expire(&self, time: Duration) {
        self.canceller().poll_at(Instant::now() + time).await;
    }

    pub(super) async fn call<P: serde::Serialize>(
        &self,
        call: Outbound<P>,
    ) -> Result<Reply, (Fault, Option<RunReport>)> {
        let response = timeout(PATIENCE, self.caller.call(self.to, call)).await.expect("every call ends");
        response.map_err(|failure| match failure {
            CallFailure::Fault { fault, report, .. } => (fault, report),
            other => panic!("{other}"),
        })
    }

    pub(super) async fn query<R: DeserializeOwned>(&self, method: &'static str) -> Result<R, Fault> {
        let reply = self.call(Outbound::new(method, Empty {})).await.map_err(|(fault, _)| fault)?;
        decode_part(&reply.result)
    }

    pub(super) async fn order(&self, method: &'static str, model: &str) -> Result<Vec<ModelInfo>, Fault> {
        let params = ModelParams { model: model.parse().unwrap(), version: None };
        let reply = self.call(Outbound::new(method, params)).await.map_err(|(fault, _)| fault)?;
        decode_part::<ModelsResult>(&reply.result).map(|result| result.models)
    }

    /// Returns the statistics of one model, or of all.
    pub(super) async fn statistics(&self, model: Option<&str>) -> Result<Vec<ModelStatistics>, Fault> {
        let params = StatisticsParams { model: model.map(|name| name.parse().unwrap()), version: None };
        let call = Outbound::new(method::MODELS_STATISTICS, params);
        let reply = self.call(call).await.map_err(|(fault, _)| fault)?;
        decode_part::<StatisticsResult>(&reply.result).map(|result| result.models)
    }

    pub(super) async fn load(&self, model: &str) -> Result<Vec<ModelInfo>, Fault> {
        self.order(method::MODELS_LOAD, model).await
    }

    pub(super) async fn unload(&self, model: &str) -> Result<Vec<ModelInfo>, Fault> {
        self.order(method::MODELS_UNLOAD, model).await
    }

    pub(super) async fn send(&self, request: Request) -> Result<Response, Fault> {
        self.send_for_report(request).await.map_err(|(fault, _)| fault)
    }

    pub(super) async fn send_for_report(
        &self,
        request: Request,
    ) -> Result<Response, (Fault, Option<RunReport>)> {
        let outbound = request.outbound();
        let taken = || self.node.service().infer(&outbound.params, &outbound.payload, &outbound.context);
        let (result, payload, report) = match self.in_process.then(taken).flatten() {
            Some(call) => {
                let response = timeout(PATIENCE, call).await.expect("every call ends")?;
                (response.result, response.payload, response.report)
            }
            None => {
                let reply = self.call(outbound).await?;
                let report = reply.report.expect("an answer says who ran it");
                (decode_part(&reply.result).unwrap(), reply.payload, report)
            }
        };
        let InferResult { version, outputs, parameters, .. } = result;
        let outputs = split_tensors(outputs, &payload).unwrap();
        let outputs = outputs.into_iter().map(|tensor| (tensor.name.clone(), tensor)).collect();
        Ok(Response { version, outputs, parameters, report })
    }
}

/// A decoded inference response.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) version: ModelVersion,
    pub(super) outputs: HashMap<String, Tensor>,
    pub(super) parameters: lineside_wire::Parameters,
    pub(super) report: RunReport,
}

impl Response {
    pub(super) fn floats(&self, name: &str) -> Vec<f32> {
        let bytes = self.outputs[name].bytes.as_chunks::<4>().0;
        bytes.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect()
    }

    /// The elements of an output of BYTES.
    pub(super) fn texts(&self, name: &str) -> Vec<String> {
        let output = &self.outputs[name];
        let elements = bytes_elements(&output.bytes, output.shape.elements()).unwrap();
        elements.into_iter().map(|element| String::from_utf8(element.to_vec()).unwrap()).collect()
    }
}

/// A builder for an `infer` call.
#[derive(Clone)]
pub(super) struct Request {
    params: InferParams,
    tensors: Vec<Tensor>,
    context: CallContext,
}

impl Request {
    pub(super) fn of(model: &str) -> Self {
        let params = InferParams::new(model.parse().unwrap());
        Self { params, tensors: Vec::new(), context: CallContext::default() }.within(REQUEST_TIMEOUT)
    }

    pub(super) fn version(mut self, version: u64) -> Self {
        self.params.version = Some(ModelVersion(version));
        self
    }

    pub(super) fn input(
        mut self,
        name: &str,
        datatype: Datatype,
        dims: &[u64],
        bytes: impl Into<Bytes>,
    ) -> Self {
        self.tensors.push(Tensor::new(name, datatype, dims.to_vec(), bytes.into()).unwrap());
        self
    }

    pub(super) fn floats(self, name: &str, dims: &[u64], values: &[f32]) -> Self {
        let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        self.input(name, Datatype::Fp32, dims, bytes)
    }

    pub(super) fn output(mut self, name: &str) -> Self {
        self.params.outputs.push(name.to_owned());
        self
    }

    pub(super) fn task(mut self, task: Task) -> Self {
        self.params.task = Some(task);
        self
    }

    /// An image for [`Task::Predict`].
    pub(super) fn image(self, file: &[u8]) -> Self {
        let bytes = bytes_tensor([file]).unwrap();
        self.task(Task::Predict).input(Task::IMAGE, Datatype::Bytes, &[1], bytes)
    }

    /// Texts for [`Task::Embed`].
    pub(super) fn texts(self, texts: &[&str]) -> Self {
        let bytes = bytes_tensor(texts.iter().map(|text| text.as_bytes())).unwrap();
        self.task(Task::Embed).input(Task::TEXT, Datatype::Bytes, &[texts.len() as u64], bytes)
    }

    pub(super) fn parameter(mut self, name: &str, value: Parameter) -> Self {
        self.params.parameters.insert(name.to_owned(), value);
        self
    }

    /// Requests the top `count` classes of an output.
    pub(super) fn classes(mut self, output: &str, count: u32) -> Self {
        self.params.classification.insert(output.to_owned(), count);
        self
    }

    pub(super) fn priority(mut self, priority: u8) -> Self {
        self.context.priority = priority;
        self
    }

    /// Sets the sequence id.
    pub(super) fn session(mut self, session: &str) -> Self {
        self.context.session = Some(session.to_owned());
        self
    }

    /// Adds a tensor unchanged.
    pub(super) fn tensor(mut self, tensor: Tensor) -> Self {
        self.tensors.push(tensor);
        self
    }

    pub(super) fn within(mut self, time: Duration) -> Self {
        self.context.timeout_us = Some(u64::try_from(time.as_micros()).unwrap());
        self
    }

    pub(super) fn without_timeout(mut self) -> Self {
        self.context.timeout_us = None;
        self
    }

    pub(super) fn outbound(self) -> Outbound<InferParams> {
        let (inputs, payload) = join_tensors(&self.tensors);
        let params = InferParams { inputs, ..self.params };
        Outbound { context: self.context, payload, ..Outbound::new(method::INFER, params) }
    }
}
