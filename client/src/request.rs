//! The builder for an inference on tensors.

use std::time::Duration;

use futures_util::{Stream, stream};
use lineside_wire::{
    CallContext, Datatype, Fault, FaultCode, InferParams, ModelName, ModelVersion, NodeId, Parameter,
    Parameters, Task, Tensor, bytes_tensor, join_tensors,
};
use tokio::time::Instant;

use crate::{Answer, CallError, Client, Element, InferCall};

/// The default timeout of a request, which equals a gateway's.
pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// Longer timeouts are clamped, so that adding one to an `Instant` cannot overflow.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A builder for an inference on tensors, from [`Client::infer`].
///
/// An invalid argument, such as a shape that does not match its elements, makes [`send`](Self::send) return
/// [`CallError::Refused`] without sending anything.
#[derive(Clone)]
#[must_use = "nothing is sent before `send`"]
pub struct InferRequest {
    client: Client,
    /// The model's name, or the error of the first invalid argument, which `send` returns.
    model: Result<ModelName, String>,
    version: Option<ModelVersion>,
    task: Option<Task>,
    inputs: Vec<Tensor>,
    outputs: Vec<String>,
    parameters: Parameters,
    context: CallContext,
    timeout: Duration,
}

impl InferRequest {
    pub(crate) fn new(client: Client, model: &str) -> Self {
        Self {
            client,
            model: model.parse::<ModelName>().map_err(|error| error.to_string()),
            version: None,
            task: None,
            inputs: Vec::new(),
            outputs: Vec::new(),
            parameters: Parameters::new(),
            context: CallContext::default(),
            timeout: TIMEOUT_DEFAULT,
        }
    }

    /// Runs this version instead of the latest.
    pub const fn version(mut self, version: u64) -> Self {
        self.version = Some(ModelVersion(version));
        self
    }

    /// Runs a task of the model. The inputs and outputs are then those that [`Task`] describes.
    pub const fn task(mut self, task: Task) -> Self {
        self.task = Some(task);
        self
    }

    /// Adds an input from row-major elements, which are copied once.
    pub fn input<T: Element>(self, name: &str, shape: &[u64], elements: &[T]) -> Self {
        self.tensor_or_error(Tensor::new(name, T::DATATYPE, shape.to_vec(), T::write(elements).into()))
    }

    /// Adds an input of strings or byte strings, with the datatype `BYTES`.
    pub fn input_strings(self, name: &str, shape: &[u64], elements: &[impl AsRef<[u8]>]) -> Self {
        let bytes = bytes_tensor(elements.iter().map(AsRef::as_ref));
        let tensor = bytes.and_then(|bytes| Tensor::new(name, Datatype::Bytes, shape.to_vec(), bytes.into()));
        self.tensor_or_error(tensor)
    }

    /// Adds a tensor as an input, without copying its bytes.
    pub fn tensor(mut self, tensor: Tensor) -> Self {
        self.inputs.push(tensor);
        self
    }

    /// Adds an input, or defers its error to `send`. An earlier error takes precedence.
    fn tensor_or_error(mut self, tensor: Result<Tensor, lineside_wire::InvalidTensor>) -> Self {
        match tensor {
            Ok(tensor) => self.inputs.push(tensor),
            Err(error) => self.model = self.model.and(Err(error.to_string())),
        }
        self
    }

    /// Adds an output to return. By default all outputs are returned.
    pub fn output(mut self, name: &str) -> Self {
        self.outputs.push(name.to_owned());
        self
    }

    /// Adds a parameter for the node.
    pub fn parameter(mut self, name: &str, value: impl Into<ParameterValue>) -> Self {
        self.parameters.insert(name.to_owned(), value.into().0);
        self
    }

    /// Sets the timeout for all attempts together: 10 seconds by default, a day at most.
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.timeout = deadline;
        self
    }

    /// Sets the priority in the node's queue: 1 is the highest, 0 the model's default.
    pub const fn priority(mut self, priority: u8) -> Self {
        self.context.priority = priority;
        self
    }

    /// Pins the call to the node of a session, such as a stateful model's sequence, even if other nodes are less busy.
    /// The call is not retried once it may have run.
    ///
    /// A sequence begins with the parameter `sequence_start`, ends with `sequence_end`, and needs a unique session
    /// name. If its node is lost, the error is [`CallError::Refused`] with [`FaultCode::SequenceLost`].
    ///
    /// To survive the loss of a node, keep the state in the program instead of naming a session: set the parameter
    /// `sequence_state`, and pass the output of that name as an input of the next call.
    pub fn session(mut self, session: &str) -> Self {
        self.context.session = Some(session.to_owned());
        self
    }

    /// Prefers one node for all calls with this key, so that they hit its caches. Unlike a [`session`](Self::session),
    /// the call goes to another node if that one is busy or lost, and is retried as usual. Keep the key within 128
    /// bytes: every attempt carries it.
    pub fn affinity(mut self, key: &str) -> Self {
        self.context.affinity = Some(key.to_owned());
        self
    }

    /// Has a member pass the call to its gateway, which it otherwise does not for a caller with a member's identity.
    #[doc(hidden)]
    pub fn via_gateway(mut self) -> Self {
        self.context.mark = Some(lineside_wire::CallMark::ViaGateway);
        self
    }

    /// Sets a key by which a node may deduplicate calls. Nodes of this release ignore it.
    pub fn idempotency_key(mut self, key: &str) -> Self {
        self.context.idempotency_key = Some(key.to_owned());
        self
    }

    /// Makes the call part of a trace, given as the value of a W3C `traceparent` header.
    pub fn traceparent(mut self, traceparent: &str) -> Self {
        self.context.traceparent = Some(traceparent.to_owned());
        self
    }

    /// Sends the request and waits for the response.
    ///
    /// Dropping the future cancels the call: the node discards it unless it has started. Concurrent calls share a
    /// connection.
    ///
    /// # Errors
    /// No member responded in time, or the request is invalid. The error indicates whether the model may have run.
    pub async fn send(self) -> Result<Answer, CallError> {
        let deadline = Instant::now() + self.timeout();
        let model = self.model.map_err(|message| invalid_request(&self.client, message))?;
        let (inputs, payload) = join_tensors(&self.inputs);
        let params = InferParams {
            version: self.version,
            inputs,
            outputs: self.outputs,
            parameters: self.parameters,
            task: self.task,
            ..InferParams::new(model)
        };
        let call = InferCall { params, payload, deadline, context: self.context };
        let reply = self.client.infer_raw(call).await?;
        let node = reply.report.node;
        let attempts = reply.report.attempts;
        Answer::new(reply).map_err(|fault| invalid_response(node, attempts, fault.message))
    }

    /// Sends the request and streams its responses.
    ///
    /// Every model of this release responds once, so the stream has one item. Dropping the stream cancels the call.
    pub fn stream(self) -> impl Stream<Item = Result<Answer, CallError>> + Send {
        stream::once(self.send())
    }

    /// Returns the timeout, clamped to [`TIMEOUT_MAX`].
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.min(TIMEOUT_MAX)
    }
}

/// Returns the error for a request that the client itself rejects.
pub(crate) fn invalid_request(client: &Client, message: String) -> CallError {
    let fault = Fault::new(FaultCode::InvalidParams, message);
    CallError::Refused { node: client.node(), fault, attempts: 0 }
}

/// Returns the error for a response that cannot be decoded. It counts as lost, because the model may have run.
pub(crate) fn invalid_response(node: NodeId, attempts: u8, error: impl std::fmt::Display) -> CallError {
    CallError::Lost { node, attempts, reason: format!("its response cannot be read: {error}") }
}

/// The value of a parameter: a boolean, a number or a string.
#[derive(Clone, Debug, PartialEq)]
pub struct ParameterValue(Parameter);

macro_rules! parameters {
    ($($source:ty => $variant:ident;)*) => {$(
        impl From<$source> for ParameterValue {
            fn from(value: $source) -> Self {
                Self(Parameter::$variant(value.into()))
            }
        }
    )*};
}

parameters! {
    bool => Bool;
    i32 => Integer;
    i64 => Integer;
    u64 => Unsigned;
    f64 => Number;
    &str => Text;
    String => Text;
}
