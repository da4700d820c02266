//! Records what a step's model gave: reads the predictions, moves their boxes into the image, merges and filters.

use lineside_wire::{
    Datatype, Fault, FaultCode, Tensor, bytes_elements,
    doubt::Doubts,
    prediction::{Detection, Label, Prediction},
};

use super::{Item, Run, Target, label};
use crate::{
    bind::{ANOMALY_LABELS, Kind, Plan},
    definition::Source,
    geometry,
    rules::{Truth, matches},
};

/// Most boxes of a step, over all its crops or tiles. Merging them compares, at worst, each with each.
const BOXES_MAX: usize = 5000;

/// Most JSON from all steps of a request, and so about the largest response. Only polygons and embeddings get near it.
const PREDICTION_BYTES_MAX: usize = 16 << 20;

impl Run {
    pub(super) fn record(&mut self, plan: &Plan, at: usize, outputs: Vec<Tensor>) -> Result<(), Fault> {
        let bound = &plan.steps[at];
        if bound.unfiltered.kind == Kind::Tensors {
            self.outcomes[at].tensors = outputs;
            return match bound.outputs.iter().find(|name| self.outcomes[at].tensor(name).is_none()) {
                Some(name) => Err(self.fault(
                    at,
                    FaultCode::InferenceFailed,
                    &format!("the output {name:?} is missing"),
                )),
                None => Ok(()),
            };
        }
        self.prediction_bytes += outputs.first().map_or(0, |tensor| tensor.bytes.len());
        if self.prediction_bytes > PREDICTION_BYTES_MAX {
            let message = format!(
                "the predictions exceed {} MB: lower max_crops, or set polygons = false or a lower top_k or max_boxes \
                 for the model",
                PREDICTION_BYTES_MAX >> 20
            );
            return Err(self.fault(at, FaultCode::LimitExceeded, &message));
        }
        let targets = self.outcomes[at].targets.clone();
        let mut predictions = read(&outputs, targets.len(), bound.unfiltered.kind).map_err(|reason| {
            self.fault(
                at,
                FaultCode::InferenceFailed,
                &format!("the model's prediction is implausible: {reason}"),
            )
        })?;
        let outcome = &mut self.outcomes[at];
        // The response has those of all steps, each once.
        let doubts =
            Vec::from_iter(predictions.iter_mut().map(|prediction| std::mem::take(&mut prediction.doubts)));
        outcome.doubts = Some(Doubts {
            image_check: doubts
                .iter()
                .filter_map(|doubts| doubts.image_check)
                .max_by_key(|report| report.state),
            warnings: doubts.into_iter().flat_map(|doubts| doubts.warnings).collect(),
        });
        if bound.has_verdict {
            outcome.failed = predictions.iter().filter(|prediction| prediction.verdict != bound.pass).count();
        }
        if predictions.iter().any(|prediction| prediction.truncated) {
            outcome
                .omit("the model found more boxes than it lists: raise max_boxes in its settings".to_owned());
        }
        let mut boxes = Vec::new();
        for (target, mut prediction) in targets.into_iter().zip(predictions) {
            if let Some(found) = &mut prediction.boxes {
                boxes.extend(found.drain(..).map(|detection| (target, detection)));
            } else {
                let (labels, embedding) =
                    (crop_labels(&prediction), prediction.embedding.clone().unwrap_or_default());
                let truth = matches(&bound.unfiltered, &plan.pipeline.steps[at].filter, &labels);
                self.outcomes[at]
                    .keep(Item { node: target.node, labels, embedding, is_sure: target.is_sure }, truth);
            }
            self.attach(plan, at, target, prediction);
        }
        self.add_boxes(plan, at, boxes);
        Ok(())
    }

    /// Gives a prediction, whose boxes were taken out, to the box or the step that it is about.
    fn attach(&mut self, plan: &Plan, at: usize, target: Target, mut prediction: Prediction) {
        if let Some(node) = target.node {
            self.nodes[node]
                .detection
                .results
                .get_or_insert_default()
                .insert(plan.pipeline.steps[at].name.clone(), prediction);
            return;
        }
        let result = &mut self.outcomes[at].result;
        let is_detector = prediction.boxes.take().is_some();
        // Of a detector only the verdict is left, and of its tiles any that fails stands for all.
        let has_failed = result.as_ref().is_some_and(|result| result.verdict != plan.steps[at].pass);
        if !is_detector || prediction.verdict.is_some() && !has_failed {
            *result = Some(Prediction { truncated: false, ..prediction });
        }
    }

    fn add_boxes(&mut self, plan: &Plan, at: usize, mut boxes: Vec<(Target, Detection)>) {
        let step = &plan.pipeline.steps[at];
        let results = &plan.steps[at].unfiltered;
        boxes.retain(|(_, detection)| matches(results, &step.filter, &[label(detection)]) == Truth::True);
        if let Source::Tiles(_) = step.source {
            boxes.sort_by(|(_, a), (_, b)| {
                b.score.unwrap_or_default().total_cmp(&a.score.unwrap_or_default())
            });
        }
        if boxes.len() > BOXES_MAX {
            self.outcomes[at].omit(format!("found {} boxes, of which a step keeps {BOXES_MAX}", boxes.len()));
            boxes.truncate(BOXES_MAX);
        }
        boxes
            .iter_mut()
            .for_each(|(target, detection)| detection.shift([target.region[0], target.region[1]]));
        if let (Source::Tiles(tiles), Some(&(target, _))) = (&step.source, boxes.first()) {
            let merged =
                geometry::merge(boxes.into_iter().map(|(_, detection)| detection).collect(), tiles.merge);
            boxes = merged.into_iter().map(|detection| (target, detection)).collect();
        }
        for (target, detection) in boxes {
            let labels = vec![label(&detection)];
            let node = Some(self.add_node(at, target.node, detection));
            self.outcomes[at].items.push(Item {
                node,
                labels,
                embedding: Vec::new(),
                is_sure: target.is_sure,
            });
        }
    }
}

/// What a prediction says about its whole crop, best first.
fn crop_labels(prediction: &Prediction) -> Vec<Label> {
    let Some(anomaly) = &prediction.anomaly else { return prediction.labels.clone().unwrap_or_default() };
    let index = usize::from(anomaly.anomalous);
    vec![Label { label: Some(ANOMALY_LABELS[index].to_owned()), index, score: anomaly.score }]
}

/// One prediction of the expected kind for each target.
fn read(outputs: &[Tensor], count: usize, kind: Kind) -> Result<Vec<Prediction>, String> {
    let tensor =
        outputs.first().filter(|tensor| tensor.datatype == Datatype::Bytes).ok_or("there is none")?;
    let documents = bytes_elements(&tensor.bytes, count as u64).map_err(|error| error.to_string())?;
    let read = |document: &[u8]| {
        // JSON has null for NaN and the infinities, which is no number here.
        let prediction: Prediction = serde_json::from_slice(document).map_err(|error| error.to_string())?;
        let has_scores = prediction.boxes.iter().flatten().all(|one| one.score.is_some());
        let parts = [
            (prediction.boxes.is_some(), kind == Kind::Boxes),
            (prediction.labels.is_some(), matches!(kind, Kind::BestLabel | Kind::IndependentLabels { .. })),
            (prediction.anomaly.is_some(), kind == Kind::Anomaly),
            (prediction.embedding.is_some(), kind == Kind::Embedding),
        ];
        if has_scores && parts.iter().all(|(is_there, is_expected)| is_there == is_expected) {
            Ok(prediction)
        } else {
            Err("it lacks a score, or is of another kind than the model".to_owned())
        }
    };
    documents.into_iter().map(read).collect()
}
