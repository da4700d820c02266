//! Tasks, whose inputs are not the model's tensors but an image or texts, for example.
//!
//! The node does the pre- and postprocessing. The gateway only forwards the input, so limits, failover and deadlines
//! are those of any inference.

use bytes::Bytes;
use http::StatusCode;
use lineside_wire::{
    Datatype, Fault, FaultCode, InferParams, ModelInfo, ModelName, ModelVersion, NodeId, Parameters,
    PayloadBuilder, Task, TaskSpec, Tensor, TensorHeader, split_tensors, summary::Summary,
};

use super::{Inference, TensorRequest};
use crate::{
    cluster::models,
    dispatch::{InferenceError, Inferred},
    errors::{broken_answer, has_run, invalid},
    flight::{Flight, source::Source},
    transport::{body::Reservation, response::HttpResponse},
    worker_pool,
};

/// The task that a route needs of its model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskRoute {
    /// Any task that is sent as [`Task::Predict`].
    Predict,
    Rerank,
    Embed,
}

impl TaskRoute {
    fn serves(self, spec: &TaskSpec) -> bool {
        match self {
            Self::Predict => spec.task == Task::Predict,
            Self::Rerank => spec == TaskSpec::RERANK,
            Self::Embed => spec == TaskSpec::EMBED,
        }
    }
}

/// A model that was found for a task, and that the caller may use.
pub struct TaskModel {
    name: ModelName,
    /// `None` unless the client named one: the gateway's list may be a moment old, so the node chooses.
    version: Option<ModelVersion>,
    task: Task,
    /// The task's specification; `None` while the model waits to be loaded on demand.
    pub spec: Option<&'static TaskSpec>,
}

impl TaskModel {
    /// Returns the request that runs the model's task on `input`.
    pub fn request(self, input: TaskInput) -> TensorRequest {
        let mut payload = PayloadBuilder::new();
        payload.push_pieces(input.pieces);
        let header = TensorHeader {
            name: input.name.to_owned(),
            datatype: Datatype::Bytes,
            shape: vec![input.elements.into()],
            byte_length: payload.length() as u64,
        };
        let params = InferParams {
            version: self.version,
            inputs: vec![header],
            parameters: input.parameters,
            task: Some(self.task),
            ..InferParams::new(self.name)
        };
        TensorRequest::new(params, payload)
    }
}

/// The single input of a task, a BYTES tensor.
pub struct TaskInput {
    name: &'static str,
    elements: u32,
    /// The number of texts or documents, each of which is charged as a call.
    items: u32,
    /// The tensor's bytes, with a length prefix before each element.
    pieces: Vec<Bytes>,
    parameters: Parameters,
}

impl TaskInput {
    /// An input with one element per item. Each element of `tensor` has a length prefix.
    pub fn many(name: &'static str, items: u32, tensor: Bytes, parameters: Parameters) -> Self {
        Self { name, elements: items, items, pieces: vec![tensor], parameters }
    }

    /// Sets the number of calls that the input is charged as.
    #[must_use]
    pub fn with_items(self, items: u32) -> Self {
        Self { items, ..self }
    }

    /// An input whose one element holds all items. The element is not copied.
    ///
    /// # Errors
    /// The element is too long for a tensor.
    pub fn one(
        name: &'static str,
        items: u32,
        element: Bytes,
        parameters: Parameters,
    ) -> Result<Self, Fault> {
        let too_long = |_| Fault::new(FaultCode::LimitExceeded, format!("the {name} is longer than 4 GiB"));
        let length = u32::try_from(element.len()).map_err(too_long)?.to_le_bytes();
        Ok(Self {
            name,
            elements: 1,
            items,
            pieces: vec![Bytes::copy_from_slice(&length), element],
            parameters,
        })
    }

    /// Sends `whole` if it is the input's one element with its length before it. A node in this process would otherwise copy
    /// both pieces into one, which takes milliseconds for a camera's image.
    pub fn prefer_contiguous(&mut self, whole: Bytes) {
        if let [length, element] = &self.pieces[..]
            && whole.strip_prefix(&length[..]).is_some_and(|rest| std::ptr::eq(rest, &element[..]))
        {
            self.pieces = vec![whole];
        }
    }
}

/// The outputs of a task.
pub struct TaskResponse {
    pub model: ModelName,
    pub version: ModelVersion,
    /// The summary of a station's prediction, unless that is malformed.
    pub summary: Option<Box<Summary>>,
    outputs: Vec<Tensor>,
    room: Reservation,
    node: NodeId,
    flight: Flight,
}

/// The encoded response of a task, for any protocol.
pub struct TaskBody {
    pub bytes: Vec<u8>,
    /// The memory reserved for `bytes` until they are written.
    pub room: Reservation,
    pub flight: Flight,
}

impl Inference<'_> {
    /// Finds the model for a task.
    ///
    /// # Errors
    /// The caller may not use it, the cluster does not have it, it does another task, or it is not loaded.
    pub fn task_model(
        &self,
        name: &str,
        version: Option<&str>,
        route: TaskRoute,
    ) -> Result<TaskModel, Fault> {
        self.authorize(Some(name))?;
        let models = self.gateway.models_for(name);
        let model = models::find(&models, name, version)?;
        let task = if route == TaskRoute::Embed { Task::Embed } else { Task::Predict };
        let spec = TaskSpec::of(model, task);
        let has_task = spec.is_some_and(|spec| route.serves(spec));
        let is_covered = || self.shared().routing.covers(name);
        if !has_task && !models::takes_requests(model) && !is_covered() {
            return Err(models::not_ready(model));
        }
        // For a model that loads on demand, or that its route stands in for, the node or the target decides.
        if !has_task && !models::has_unknown_tasks(model) {
            return Err(missing_task(model, route));
        }
        Ok(TaskModel { name: model.name.clone(), version: version.map(|_| model.version), task, spec })
    }

    /// As [`models::only_reranker`].
    ///
    /// # Errors
    /// The caller may run no model, or there is not exactly one reranker in its scope.
    pub fn only_reranker(&self) -> Result<String, Fault> {
        self.authorize(None)?;
        models::only_reranker(&self.gateway.models(), self.caller).map(str::to_owned)
    }

    /// Runs a task. `room` is the input's memory reservation, and is released when the node has responded.
    ///
    /// # Errors
    /// The gateway rejects the request, the call fails, or the node's response is malformed.
    pub async fn run_task(
        mut self,
        model: TaskModel,
        input: TaskInput,
        room: Reservation,
    ) -> Result<TaskResponse, InferenceError> {
        let items = input.items;
        let mut admitted = self.admit(model.request(input), items)?;
        let outcome = self.call(&mut admitted).await;
        drop((admitted, room));
        let Inferred { reply, room, flight, summary } = outcome?;
        let node = reply.report.node;
        let attempts = reply.report.attempts;

        let outputs =
            split_tensors(reply.result.outputs, &reply.payload).map_err(|fault| InferenceError {
                call: Some((Some(node), attempts)),
                ..broken_answer(node, &fault.message).into()
            })?;
        let model = reply.result.model;
        let version = reply.result.version;
        Ok(TaskResponse { model, version, summary, outputs, room, node, flight })
    }
}

impl TaskResponse {
    /// The output of this name and type.
    ///
    /// # Errors
    /// The node did not send it.
    pub fn output(&self, name: &str, datatype: Datatype) -> Result<&Tensor, Fault> {
        let found = self.outputs.iter().find(|output| output.name == name && output.datatype == datatype);
        found.ok_or_else(|| self.broken(&format!("it has no output {name} of {datatype}")))
    }

    /// The source of the response, if the model has a route.
    pub fn source(&self) -> Option<&Source> {
        self.flight.source.as_deref()
    }

    /// The fault for an invalid response from the node.
    pub fn broken(&self, problem: &str) -> Fault {
        broken_answer(self.node, problem)
    }

    /// The error for outputs that a client cannot be given.
    pub fn failed(&self, fault: Fault) -> InferenceError {
        InferenceError { call: Some((Some(self.node), self.flight.attempts)), ..has_run(fault).into() }
    }

    /// Encodes the response, in the worker pool if it is large. `echoed_bytes` come from the request, not the outputs.
    ///
    /// # Errors
    /// `write` fails, or the memory budget is exhausted.
    pub async fn encode(
        self,
        echoed_bytes: usize,
        write: impl FnOnce(&Self) -> Result<Vec<u8>, Fault> + Send + 'static,
    ) -> Result<TaskBody, InferenceError> {
        let bytes = self.outputs.iter().map(|output| output.bytes.len()).sum::<usize>() + echoed_bytes;
        worker_pool::run(bytes, move || {
            let body = write(&self).map_err(|fault| self.failed(fault))?;
            self.with_body(body)
        })
        .await
    }

    /// Returns the response with `bytes` as its body.
    ///
    /// # Errors
    /// The memory budget is exhausted.
    pub fn with_body(mut self, bytes: Vec<u8>) -> Result<TaskBody, InferenceError> {
        self.room.grow(bytes.len()).map_err(|fault| self.failed(fault))?;
        Ok(TaskBody { bytes, room: self.room, flight: self.flight })
    }
}

impl TaskBody {
    pub fn into_response(self, content_type: &'static str) -> HttpResponse {
        let Self { bytes, room, flight } = self;
        HttpResponse::text(StatusCode::OK, content_type, bytes).holding(room).by(flight)
    }

    /// The response as JSON, compressed for clients that accept it.
    pub fn into_json_response(self) -> HttpResponse {
        HttpResponse { compress: true, ..self.into_response("application/json") }
    }
}

/// The fault for a loaded model that lacks the route's task: what the model does instead, or why it has no task.
fn missing_task(model: &ModelInfo, route: TaskRoute) -> Fault {
    let ModelInfo { name, version, .. } = model;
    let sections = TaskSpec::sections(|spec| route.serves(spec));
    let rejection = model.engine.as_ref().map(|engine| engine.task_rejection.clone());
    let reasons: Vec<_> =
        own_route(model).into_iter().chain(rejection.filter(|why| !why.is_empty())).collect();
    let why = if reasons.is_empty() {
        format!(
            "write that section into model.toml in the model's folder, or send tensors to /v2/models/{name}/infer"
        )
    } else {
        reasons.join("; ")
    };
    invalid(format!("the model {name} version {version} has no {sections} task: {why}"))
}

/// Describes a model's task and its endpoint.
fn own_route(model: &ModelInfo) -> Option<String> {
    if let Some(spec) = TaskSpec::of(model, Task::Predict).or_else(|| TaskSpec::of(model, Task::Embed)) {
        return Some(format!("it {} at POST {}", spec.action, spec.path_for(model.name.as_str())));
    }
    let path = if model.engine.as_ref()?.text?.chats { "chat/completions" } else { "completions" };
    Some(format!("it generates text at POST /v1/{path}"))
}
