//! The state of one request: which steps wait, run, are done or were skipped, and what they gave.

mod complete;
mod request;
mod start;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lineside_wire::{
    Datatype, Fault, FaultCode, InferParams, Task, Tensor, bytes_tensor,
    doubt::Doubts,
    prediction::{Detection, Label, Prediction},
};

use crate::{Call, bind::Plan, definition::Condition, response::Listing, rules::Truth};

/// One request to a pipeline. After a fault it is of no further use.
#[derive(Debug)]
pub struct Run {
    pub(crate) plan: Arc<Plan>,
    pub(crate) listing: Listing,
    /// In the order of the pipeline's steps.
    pub(crate) outcomes: Vec<Outcome>,
    /// The boxes of all steps, each after its parent.
    pub(crate) nodes: Vec<Node>,
    image_size: [u32; 2],
    inputs: Vec<Tensor>,
    /// Indices of the outputs that the request wants.
    wanted: Vec<usize>,
    /// The size of all predictions so far.
    prediction_bytes: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Waiting,
    Running,
    Done,
    /// Optional only if every cause of the skip is.
    Skipped {
        is_optional: bool,
    },
}

/// What became of a step.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) state: State,
    /// What its model runs on.
    pub(crate) targets: Vec<Target>,
    pub(crate) left_out: usize,
    /// What it left out or cut, and why.
    pub(crate) omissions: Vec<String>,
    /// Whether neither it nor a step that it crops or filters has omissions.
    pub(crate) is_complete: bool,
    /// Its results, after its filter.
    pub(crate) items: Vec<Item>,
    /// On how many targets the model's own verdict failed, where it counts.
    pub(crate) failed: usize,
    /// The prediction for the whole image, without boxes.
    pub(crate) result: Option<Prediction>,
    /// The worst of its model's image checks, and that model's warnings about the image. `None` unless it ran on the image.
    pub(crate) doubts: Option<Doubts>,
    pub(crate) tensors: Vec<Tensor>,
    pub(crate) took: Duration,
}

/// A part of the image that a model runs on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    region: [u32; 4],
    /// The box that gets the prediction. `None` for the whole image, and for a detector's tiles.
    pub(crate) node: Option<usize>,
    pub(crate) is_sure: bool,
}

/// One result of an image step: what rules count.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    /// Its box; `None` for the whole image.
    pub(crate) node: Option<usize>,
    /// Best first.
    pub(crate) labels: Vec<Label>,
    embedding: Vec<f32>,
    /// False if a filter could neither keep nor drop it, or the box that it was found on.
    pub(crate) is_sure: bool,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) step: usize,
    /// The box in whose crop it was found.
    pub(crate) parent: Option<usize>,
    pub(crate) detection: Detection,
}

impl Run {
    /// Begins a request: for an image, with its width and height, or else with its tensors.
    ///
    /// # Errors
    /// The inputs, the wanted outputs or the parameters do not fit the pipeline.
    pub fn new(
        plan: Arc<Plan>,
        image_size: Option<[u32; 2]>,
        inputs: Vec<Tensor>,
        params: &InferParams,
    ) -> Result<Self, Fault> {
        let wanted = request::wanted(plan.signature(), params)?;
        let (listing, image_size, inputs) = match image_size.filter(|size| !size.contains(&0)) {
            _ if !plan.takes_image() => {
                request::check_inputs(plan.signature(), &inputs, params)?;
                (Listing::default(), [0; 2], inputs)
            }
            Some(size) => (request::listing(params)?, size, Vec::new()),
            None => {
                return Err(Fault::new(FaultCode::InvalidParams, format!("{} takes an image", params.model)));
            }
        };
        let outcomes = plan.steps.iter().map(|_| Outcome::default()).collect();
        Ok(Self {
            plan,
            listing,
            outcomes,
            nodes: Vec::new(),
            image_size,
            inputs,
            wanted,
            prediction_bytes: 0,
        })
    }

    /// All calls that can start now. Steps that need no model finish here, so the run may be finished afterwards.
    ///
    /// # Errors
    /// A fixed region is not inside the image.
    pub fn ready(&mut self) -> Result<Vec<Call>, Fault> {
        let plan = Arc::clone(&self.plan);
        let mut calls = Vec::new();
        for &at in &plan.pipeline.order {
            let is_settled = |step: usize| self.outcomes[step].is_settled();
            if self.outcomes[at].state != State::Waiting || !plan.pipeline.needs(at).all(is_settled) {
                continue;
            }
            if let Some(is_optional) = self.skip(at) {
                self.outcomes[at].state = State::Skipped { is_optional };
                continue;
            }
            let work = self.start(&plan, at)?;
            let call = plan.pipeline.steps[at].model.zip(work).map(|(model, work)| Call { model, work });
            self.outcomes[at].state = if call.is_some() { State::Running } else { State::Done };
            calls.extend(call);
        }
        Ok(calls)
    }

    /// Records the outputs of a call, and how long it took.
    ///
    /// # Errors
    /// The outputs are implausible or too large, or there is no such call.
    pub fn complete(&mut self, model: usize, outputs: Vec<Tensor>, took: Duration) -> Result<(), Fault> {
        let plan = Arc::clone(&self.plan);
        let step = plan.pipeline.steps.iter().position(|step| step.model == Some(model));
        let at = step.filter(|at| self.outcomes[*at].state == State::Running);
        let at =
            at.ok_or_else(|| Fault::new(FaultCode::Internal, "a step completed that was not running"))?;
        self.record(&plan, at, outputs)?;
        (self.outcomes[at].state, self.outcomes[at].took) = (State::Done, took);
        Ok(())
    }

    /// Whether every step is done or skipped.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.outcomes.iter().all(Outcome::is_settled)
    }

    /// The outputs that the request wants.
    ///
    /// # Errors
    /// The run is not finished, or it would pass an image that is in doubt.
    pub fn finish(mut self) -> Result<Vec<Tensor>, Fault> {
        let unfinished = || Fault::new(FaultCode::Internal, "the pipeline ended before its last step");
        if !self.is_finished() {
            return Err(unfinished());
        }
        if self.plan.takes_image() {
            let tensor = bytes_tensor([&self.response()?[..]])
                .and_then(|bytes| Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![1], bytes.into()));
            return Ok(vec![
                tensor.map_err(|error| Fault::new(FaultCode::LimitExceeded, error.to_string()))?,
            ]);
        }
        let output = |at: &usize| {
            let output = &self.plan.pipeline.outputs[*at];
            let tensor = output.sources.iter().find_map(|(step, name)| self.outcomes[*step].tensor(name));
            tensor.map(|tensor| Tensor { name: output.name.clone(), ..tensor.clone() }).ok_or_else(unfinished)
        };
        self.wanted.iter().map(output).collect()
    }

    /// `Some` if a step must be skipped, with whether that is optional.
    fn skip(&self, at: usize) -> Option<bool> {
        let (pipeline, step) = (&self.plan.pipeline, &self.plan.pipeline.steps[at]);
        let skipped = |step: usize| match self.outcomes[step].state {
            State::Skipped { is_optional } => Some(is_optional),
            State::Waiting | State::Running | State::Done => None,
        };
        // An undecided condition runs its step: more inspection is the safe side.
        let fails = |when: &Condition| {
            skipped(when.rule.step).is_some() || self.evaluate(&when.rule).0 == Truth::False
        };
        let own = step.when.iter().filter(|when| fails(when));
        let own = own.map(|when| when.is_optional || skipped(when.rule.step) == Some(true));
        let ends = pipeline.end_conditions().filter(|when| step.can_be_ended && fails(when));
        let causes = step.sources().filter_map(skipped).chain(own).chain(ends.map(|when| when.is_optional));
        causes.min()
    }

    fn fault(&self, at: usize, code: FaultCode, message: &str) -> Fault {
        Fault::new(code, format!("step {:?}: {message}", self.plan.pipeline.steps[at].name))
    }

    fn add_node(&mut self, step: usize, parent: Option<usize>, mut detection: Detection) -> usize {
        (detection.step, detection.results) =
            (Some(self.plan.pipeline.steps[step].name.clone()), Some(BTreeMap::new()));
        self.nodes.push(Node { step, parent, detection });
        self.nodes.len() - 1
    }
}

impl Outcome {
    const fn is_settled(&self) -> bool {
        matches!(self.state, State::Done | State::Skipped { .. })
    }

    pub(crate) fn tensor(&self, name: &str) -> Option<&Tensor> {
        self.tensors.iter().find(|tensor| tensor.name == name)
    }

    fn omit(&mut self, omission: String) {
        self.is_complete = false;
        self.omissions.push(omission);
    }

    /// Adds a result, unless the step's filter surely drops it.
    fn keep(&mut self, mut item: Item, matches: Truth) {
        item.is_sure &= matches == Truth::True;
        self.items.extend((matches != Truth::False).then_some(item));
    }
}

/// The label of a box, as rules see it. A region or a tile is certain.
fn label(detection: &Detection) -> Label {
    Label { label: detection.label.clone(), index: detection.index, score: detection.score.unwrap_or(1.0) }
}
