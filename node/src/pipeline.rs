//! A pipeline as a model: its workers hold no session, and put each step into the queue of the step's own model.
//!
//! ```text
//!   request ─> queue ─> worker: decode the image ─> `execution` ⇄ `step_queue` ─> the workers of each step's model
//! ```
//!
//! A loaded pipeline holds the versions that it was bound to, so a request ends with the versions that it began with,
//! whatever is loaded or removed meanwhile. When a step's model changes, the loader rebinds and replaces the pipeline,
//! with its response cache.

mod binding;
pub(crate) mod canary;
mod execution;
mod step_queue;
mod sub_batches;

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, bounded, never};
use lineside_node_repository::Signature;
use lineside_node_runtime::backend::{RunError, Session, Stopper};
use lineside_node_tasks::{DecodedImage, Request, Tasks, split_report};
use lineside_wire::{CallPriority, Fault, FaultCode, InferParams, ModelName, Task, Tensor};
use tokio::time::Instant;

use self::execution::Execution;
pub(crate) use self::{
    binding::{Binding, Canary, Definition, NESTED, StepSerials, StepSource, StepVersions, step_error},
    execution::PipelineInput,
    step_queue::{StepOutput, StepQueue, StepTerms},
};
use crate::{
    cancellation::is_abandoned,
    queue::Caller,
    request::CALL_TIME_MAX,
    rollout::{Route, RunningRollout},
};

/// A pipeline with the loaded models of its steps.
pub(crate) struct BoundPipeline {
    pub(crate) definition: Arc<Definition>,
    /// The binding without canary versions.
    pub(crate) stable: Arc<Binding>,
    /// One for each step model whose new version is in a rollout and compatible.
    pub(crate) canaries: Vec<Canary>,
    /// The rollouts whose new version is incompatible, and why.
    pub(crate) misfits: Vec<(Arc<RunningRollout>, String)>,
    /// The loads that the pipeline was bound to, for each of the definition's models.
    pub(crate) serials: Vec<StepSerials>,
    pub(crate) queue: StepQueue,
}

impl BoundPipeline {
    /// Returns the tasks that the pipeline serves besides raw tensors.
    pub(crate) fn tasks(&self) -> Vec<Task> {
        self.stable.plan.takes_image().then_some(Task::Predict).into_iter().collect()
    }

    /// Validates a request. A [`Task::Predict`] request is treated like one with the pipeline's raw tensors.
    pub(crate) fn fit(
        &self,
        tasks: &Tasks,
        params: &mut InferParams,
        mut inputs: Vec<Tensor>,
    ) -> Result<Request, Fault> {
        let (name, signature) = (&self.definition.name, self.stable.plan.signature());
        if let Some(task) = params.task.take() {
            if !self.tasks().contains(&task) {
                let takes: Vec<_> = signature.inputs.iter().map(|spec| spec.name.as_str()).collect();
                let text = format!(
                    "{name} is a pipeline and does not serve {}: send it {}",
                    task.as_str(),
                    takes.join(", ")
                );
                return Err(Fault::new(FaultCode::InvalidParams, text));
            }
            // Gateways name a file by its media type, which a camera may not have set.
            for input in inputs.iter_mut().filter(|input| input.name == Task::DOCUMENT) {
                Task::IMAGE.clone_into(&mut input.name);
            }
        }
        tasks.fit(name, signature, params, inputs)
    }

    /// Runs a request, with the canary version of a step model if its rollout routes the request there.
    pub(crate) fn run(
        &self,
        input: &PipelineInput<'_>,
        is_retry: bool,
        terms: StepTerms,
        stop: &Receiver<()>,
    ) -> Result<StepOutput, Fault> {
        let run = |binding: &Binding, shadow: Option<&Binding>| {
            Execution::new(binding, shadow, &self.queue, terms, stop).run(input)
        };
        let mut routes = self.canaries.iter().map(|canary| (canary, canary.rollout.route_step(is_retry)));
        match routes.find(|(_, route)| *route != Route::Stable) {
            None => run(&self.stable, None),
            Some((canary, Route::Both)) => run(&self.stable, Some(&canary.binding)),
            Some((canary, _)) => match run(&canary.binding, None) {
                // As for a direct call: the new version is to blame only if the old one does better.
                Err(fault) if !is_abandoned(&fault) => {
                    run(&self.stable, None).inspect(|_| canary.rollout.step_failed(&fault))
                }
                outcome => outcome,
            },
        }
    }
}

/// Wakes a worker that waits for steps when its request is cancelled or expires.
pub(crate) struct StopSignal {
    sender: Sender<()>,
    pub(crate) receiver: Receiver<()>,
}

impl StopSignal {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = bounded(1);
        Self { sender, receiver }
    }
}

impl Stopper for StopSignal {
    fn stop(&self) {
        let _already_stopped = self.sender.try_send(());
    }

    fn reset(&self) {
        let _not_stopped = self.receiver.try_recv();
    }
}

/// Adapts a pipeline to [`Session`], as each worker's placeholder and for the golden tests.
pub(crate) struct PipelineSession {
    pub(crate) name: ModelName,
    pub(crate) binding: Arc<Binding>,
    pub(crate) queue: StepQueue,
}

impl Session for PipelineSession {
    fn signature(&self) -> &Signature {
        self.binding.plan.signature()
    }

    /// Returns a placeholder, which a worker replaces with its own signal.
    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::new(StopSignal::new())
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let outputs = wanted.iter().map(|index| self.signature().outputs[*index].name.clone());
        let params = bare_params(&self.name, outputs.collect());
        let terms = StepTerms {
            caller: Caller::default(),
            priority: CallPriority::default(),
            is_line: false,
            deadline: Instant::now() + CALL_TIME_MAX,
        };
        let run = || {
            let input = PipelineInput { image: decode(&self.binding, inputs)?, inputs, params: &params };
            Execution::new(&self.binding, None, &self.queue, terms, &never()).run(&input)
        };
        run()
            .map(|output| split_report(&output.tensors).0.to_vec())
            .map_err(|fault| RunError::Failed(fault.message))
    }
}

/// Decodes the image of a validated request. Returns `None` if the pipeline takes tensors.
pub(crate) fn decode(binding: &Binding, inputs: &[Tensor]) -> Result<Option<Arc<DecodedImage>>, Fault> {
    let Some(tensor) = inputs.first().filter(|_| binding.plan.takes_image()) else { return Ok(None) };
    let invalid = |reason: String| Fault::new(FaultCode::InvalidParams, reason);
    let files =
        lineside_wire::bytes_elements(&tensor.bytes, 1).map_err(|error| invalid(error.to_string()))?;
    let file = files.first().map(|file| tensor.bytes.slice_ref(file)).unwrap_or_default();
    DecodedImage::decode(file).map(|image| Some(Arc::new(image))).map_err(|error| invalid(error.to_string()))
}

/// A request for these outputs, without task or parameters.
fn bare_params(model: &ModelName, outputs: Vec<String>) -> InferParams {
    InferParams { outputs, ..InferParams::new(model.clone()) }
}
