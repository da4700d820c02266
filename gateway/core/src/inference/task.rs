//! Tasks: inputs that are no tensors of the model, such as an image or texts. The node does the pre- and postprocessing;
//! the gateway only carries them, so that limits, failover and deadlines are those of any inference.

use bytes::Bytes;
use http::StatusCode;
use lineside_wire::{
    Datatype, Fault, InferParams, ModelName, ModelVersion, NodeId, Parameters, PayloadBuilder, Task, Tensor,
    TensorHeader, split_tensors,
};

use super::{Inference, InferenceError, TensorRequest};
use crate::{
    body::Reservation,
    errors::{Rejection, broken_answer, invalid},
    explain::Flight,
    models,
    response::HttpResponse,
    shared::has_run,
};

/// A model that was found for a task, and that the caller may use.
pub struct TaskModel {
    name: ModelName,
    /// `None` unless the client named one: the gateway's list may be a moment old, so the node chooses.
    version: Option<ModelVersion>,
    task: Task,
}

/// The one input of a task, of BYTES.
pub struct TaskInput {
    /// The name of the input.
    pub name: &'static str,
    /// Its elements, each of which is charged as a call.
    pub elements: u32,
    /// Its bytes, each element led by its length.
    pub pieces: Vec<Bytes>,
    pub parameters: Parameters,
}

/// The outputs of a task.
pub struct TaskResponse {
    pub model: ModelName,
    pub version: ModelVersion,
    outputs: Vec<Tensor>,
    room: Reservation,
    node: NodeId,
    attempts: u8,
    flight: Flight,
}

impl Inference<'_> {
    /// Finds the model for a task.
    ///
    /// # Errors
    /// The caller may not use it, the cluster does not have it, it does another task, or it is not loaded.
    pub fn task_model(&self, name: &str, version: Option<&str>, task: Task) -> Result<TaskModel, Fault> {
        self.authorize(Some(name))?;
        let models = self.gateway.cluster.models();
        let model = models::find(&models, name, version)?;
        if model.tasks.contains(&task) {
            return Ok(TaskModel { name: model.name.clone(), version: version.map(|_| model.version), task });
        }
        if !models::takes_requests(model) {
            // Its tasks are not known before it is loaded.
            return Err(models::not_ready(model));
        }
        let section = task.as_str();
        let lacks = match task {
            Task::Predict => "takes no images: its model.toml does not say how an image becomes its input",
            Task::Embed => "takes no texts: its model.toml does not say how a text becomes its input",
        };
        Err(invalid(format!(
            "the model {} version {} {lacks}; write a section [{section}] into model.toml in the model's folder",
            model.name, model.version
        )))
    }

    /// Runs a task. `room` covers the input, and is freed when the node has answered.
    ///
    /// # Errors
    /// The gateway rejects the request, the call fails, or the node's response is malformed.
    pub async fn run_task(
        mut self,
        model: TaskModel,
        input: TaskInput,
        room: Reservation,
    ) -> Result<TaskResponse, InferenceError> {
        self.charge(model.name.as_str(), input.elements)?;
        let mut payload = PayloadBuilder::new();
        payload.push_pieces(input.pieces);
        let header = TensorHeader {
            name: input.name.to_owned(),
            datatype: Datatype::Bytes,
            shape: vec![input.elements.into()],
            byte_length: payload.length() as u64,
        };
        let params = InferParams {
            model: model.name,
            version: model.version,
            inputs: vec![header],
            outputs: Vec::new(),
            parameters: input.parameters,
            task: Some(model.task),
            classification: Default::default(),
        };
        let outcome = self.call(TensorRequest::new(params, payload)).await;
        drop(room);
        let (reply, room) = outcome?;
        let node = reply.report.node;
        let attempts = reply.report.attempts;
        let flight = Flight::from(&reply.report);
        let outputs =
            split_tensors(reply.result.outputs, &reply.payload).map_err(|fault| InferenceError {
                call: Some((Some(node), attempts)),
                ..broken_answer(node, &fault.message).into()
            })?;
        let model = reply.result.model;
        let version = reply.result.version;
        Ok(TaskResponse { model, version, outputs, room, node, attempts, flight })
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

    /// The fault of an answer that is not what was asked for.
    pub fn broken(&self, problem: &str) -> Fault {
        broken_answer(self.node, problem)
    }

    /// The refusal of an answer that a client cannot be given.
    pub fn refused(&self, fault: Fault) -> Rejection {
        Rejection::from(has_run(fault)).by_node(self.node, self.attempts)
    }

    /// The answer with this body, which is held as long as it is being written.
    pub fn answer(mut self, content_type: &'static str, body: Vec<u8>) -> Result<HttpResponse, Rejection> {
        if let Err(fault) = self.room.grow(body.len()) {
            return Err(self.refused(fault));
        }
        let answer = HttpResponse::text(StatusCode::OK, content_type, body).holding(self.room);
        let node = Some(self.node);
        let attempts = Some(self.attempts);
        let flight = Some(self.flight);
        Ok(HttpResponse { node, attempts, flight, ..answer })
    }
}
