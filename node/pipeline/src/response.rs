//! The prediction of a pipeline for images, as JSON.

use std::{collections::BTreeSet, mem::take};

use lineside_wire::{
    Datatype, Executed, Fault, ModelName, ModelVersion, Tensor,
    doubt::{Doubt, Doubts, Warning},
    prediction::{Detection, Prediction},
};
use serde::Serialize;

use crate::{
    bind::Plan,
    definition::Source,
    run::{Node, Outcome, Run, State},
    tensors::{Element, elements},
};

/// Largest output of a step whose elements are listed. Larger ones are meant for further steps.
const DATA_BYTES_MAX: usize = 16 << 10;

/// The parameters of a request, which shorten lists after the verdict is known.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) top_k: Option<usize>,
    pub(crate) threshold: Option<f64>,
}

#[derive(Serialize)]
struct Response<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    verdict: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reasons: Vec<String>,
    boxes: Vec<Detection>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    truncated: bool,
    #[serde(flatten)]
    doubts: Doubts,
    steps: Vec<StepReport<'a>>,
}

#[derive(Serialize)]
struct StepReport<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<&'a ModelName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<ModelVersion>,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    crops: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    left_out: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<usize>,
    time_ms: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<&'a Prediction>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    outputs: Vec<OutputReport<'a>>,
}

#[derive(Serialize)]
struct OutputReport<'a> {
    name: &'a str,
    datatype: Datatype,
    shape: &'a [u64],
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Vec<Element>>,
}

impl Run {
    /// Each step's model, version, state and time as JSON, for a response that has no prediction to hold them.
    #[must_use]
    pub fn steps_json(&self) -> String {
        let brief = |(at, outcome)| report(&self.plan, at, outcome, &[]);
        let steps: Vec<_> = self.outcomes.iter().enumerate().map(brief).collect();
        serde_json::to_string(&steps).unwrap_or_default()
    }

    /// The response of a finished run, which gives up its boxes for it.
    pub(crate) fn response(&mut self) -> Result<Vec<u8>, Fault> {
        let reasons = self.reasons();
        let (doubts, checked_step) = self.doubts();
        doubts.confirm(self.plan.has_verdict() && reasons.is_empty()).map_err(|fault| {
            let step = checked_step.map(|step| format!(" (step {step:?})")).unwrap_or_default();
            Fault { executed: Executed::Yes, message: fault.message + &step, ..fault }
        })?;
        let boxes = self.listing.tree(take(&mut self.nodes), self.outcomes.len());
        for prediction in self.outcomes.iter_mut().filter_map(|outcome| outcome.result.as_mut()) {
            self.listing.shorten_labels(prediction);
        }
        let words = &self.plan.pipeline.verdict;
        let word = if reasons.is_empty() { &words.pass } else { &words.fail };
        let response = Response {
            verdict: self.plan.has_verdict().then_some(word.as_str()),
            reasons,
            boxes,
            truncated: self.outcomes.iter().any(|outcome| !outcome.omissions.is_empty()),
            doubts,
            steps: self
                .outcomes
                .iter()
                .enumerate()
                .map(|(at, outcome)| report(&self.plan, at, outcome, &outcome.tensors))
                .collect(),
        };
        Ok(serde_json::to_vec(&response).expect("plain values are JSON"))
    }

    /// The doubts of all steps, and the step whose image check has failed.
    fn doubts(&self) -> (Doubts, Option<&str>) {
        let steps = self.outcomes.iter().zip(&self.plan.pipeline.steps);
        let all =
            Vec::from_iter(steps.filter_map(|(outcome, step)| Some((outcome.doubts.as_ref()?, &*step.name))));
        let mut warnings = BTreeSet::from_iter(all.iter().flat_map(|(doubts, _)| &doubts.warnings));
        // One model that knows how good images look, by teaching or by its limits, judges the frame for all.
        warnings.retain(|warning| {
            !matches!(warning, Warning::Doubt(Doubt::Black | Doubt::White))
                || (self.plan.has_verdict()
                    && all.iter().all(|(doubts, _)| doubts.warnings.contains(warning)))
        });
        let checks = all.iter().filter_map(|(doubts, step)| Some((doubts.image_check?, *step)));
        // Of equal ones the first, which is that of the whole image if any is.
        let worst = checks.min_by_key(|(report, _)| std::cmp::Reverse(report.state));
        let doubts = Doubts {
            image_check: worst.map(|(report, _)| report),
            warnings: warnings.into_iter().cloned().collect(),
        };
        (doubts, worst.filter(|(report, _)| report.failure().is_some()).map(|(_, step)| step))
    }
}

fn report<'a>(plan: &'a Plan, at: usize, outcome: &'a Outcome, outputs: &'a [Tensor]) -> StepReport<'a> {
    let step = &plan.pipeline.steps[at];
    let is_done = outcome.state == State::Done;
    let has_crops = step.model.is_some()
        && matches!(step.source, Source::Crop(_) | Source::Regions(_) | Source::Tiles(_));
    let output = |tensor: &'a Tensor| OutputReport {
        name: &tensor.name,
        datatype: tensor.datatype,
        shape: tensor.shape.dims(),
        data: (tensor.bytes.len() <= DATA_BYTES_MAX).then(|| elements(tensor).collect()),
    };
    StepReport {
        name: &step.name,
        model: step.model.map(|model| &plan.pipeline.models[model].model),
        version: plan.steps[at].version,
        state: if is_done { "done" } else { "skipped" },
        crops: (is_done && has_crops).then_some(outcome.targets.len()),
        left_out: (outcome.left_out > 0).then_some(outcome.left_out),
        count: (is_done && !matches!(step.source, Source::Tensors(_))).then_some(outcome.items.len()),
        time_ms: outcome.took.as_micros() as f64 / 1000.0,
        result: outcome.result.as_ref(),
        outputs: outputs.iter().map(output).collect(),
    }
}

impl Listing {
    /// Puts each box into the result that found it. Returns the others.
    fn tree(self, mut nodes: Vec<Node>, steps: usize) -> Vec<Detection> {
        let mut roots: Vec<Vec<Detection>> = (0..steps).map(|_| Vec::new()).collect();
        // A box comes after its parent, so it is complete when it is the last.
        while let Some(Node { step, parent, mut detection }) = nodes.pop() {
            for prediction in detection.results.iter_mut().flat_map(|results| results.values_mut()) {
                self.shorten_labels(prediction);
                prediction.truncated |=
                    prediction.boxes.as_mut().is_some_and(|boxes| self.finish_boxes(boxes));
            }
            let result = parent.and_then(|parent| {
                nodes[parent].detection.results.as_mut()?.get_mut(detection.step.as_ref()?)
            });
            result.map_or(&mut roots[step], |result| result.boxes.get_or_insert_default()).push(detection);
        }
        for boxes in &mut roots {
            self.finish_boxes(boxes);
        }
        roots.into_iter().flatten().collect()
    }

    /// Turns a list that was filled backwards, and shortens it. Returns whether `top_k` cut it.
    fn finish_boxes(self, boxes: &mut Vec<Detection>) -> bool {
        boxes.reverse();
        boxes.retain(|one| one.score.is_none_or(|score| self.lists(score)));
        // Regions and tiles have no best ones.
        let count = self.top_k.filter(|count| boxes.get(*count).is_some_and(|one| one.score.is_some()));
        count.map(|count| boxes.truncate(count)).is_some()
    }

    fn shorten_labels(self, prediction: &mut Prediction) {
        if let Some(labels) = &mut prediction.labels {
            labels.retain(|label| self.lists(label.score));
            labels.truncate(self.top_k.unwrap_or(usize::MAX));
        }
    }

    fn lists(self, score: f64) -> bool {
        self.threshold.is_none_or(|min| min <= score)
    }
}
