//! An image in, labels, boxes and a verdict out.

mod boxes;
mod image;
mod pixels;
mod prediction;
mod rows;
pub(crate) mod settings;
mod setup;
mod ultralytics;
mod yolo;

use std::sync::Arc;

use bytes::Bytes;
use lineside_node_repository::settings::{SettingError, effective::Section};
use lineside_node_runtime::backend::RunError;
use lineside_wire::{
    Datatype, Fault, InferParams, ModelName, Task, TaskInfo, Tensor, bytes_elements, bytes_tensor,
};

pub(crate) use self::settings::Predict;
use self::{
    boxes::{DetectedBox, Numbers, corners, suppress},
    pixels::{Elements, Placement, place},
    prediction::Prediction,
    settings::{Channels, Filter, Resize},
    yolo::{BoxNumbers, ExpectedOutput},
};
use crate::{
    ModelContext, TaskContext, TaskError, invalid,
    kind::{Handler, TaskKind, TaskRequest},
    number,
    numbers::floats,
    only_input,
    origins::Origins,
    scores::softmax,
    wanted, whole,
};

/// Most labels or boxes that an answer may hold: some 100 KB of document.
pub(crate) const ANSWERS_MAX: u32 = 1000;

/// How a model takes images and what it makes of them.
#[derive(Debug)]
struct Predictor {
    input: String,
    /// The input's dimensions for one image.
    dims: Vec<u64>,
    /// Its width and height.
    size: (u32, u32),
    resize: Resize,
    short: Option<u32>,
    pad: [u8; 3],
    filter: Filter,
    elements: Elements,
    /// Indices of the outputs that are needed.
    outputs: Vec<usize>,
    answer: Answer,
    prediction: Prediction,
    top_k: u32,
    threshold: Option<f32>,
}

/// What the outputs are, in the order of [`Predictor::outputs`].
#[derive(Debug)]
enum Answer {
    /// A score per label.
    Labels { softmax: bool },
    /// One output of boxes.
    Yolo(Boxes, ExpectedOutput),
    /// Corners, scores, and indices of labels if there are three.
    Corners(Boxes),
}

#[derive(Debug)]
struct Boxes {
    relative: bool,
    /// What the settings say.
    shared_max: Option<f32>,
    /// Most in an answer.
    count: usize,
}

/// An image, and what its sender wants to see of the answer.
#[derive(Debug)]
struct PredictRequest {
    file: Bytes,
    top_k: Option<u32>,
    threshold: Option<f32>,
}

impl TaskKind for Predict {
    const TASK: Task = Task::Predict;
    const SECTION: &str = TaskInfo::PREDICT;
    const INPUT: &str = "an image";
    const INPUTS: &str = "images";

    fn files(&self) -> Vec<String> {
        self.labels_file.iter().cloned().collect()
    }

    fn sections(settings: Option<&Self>) -> Vec<Section> {
        rows::sections(settings)
    }

    fn is_implied(model: ModelContext<'_>) -> bool {
        Self::of_export(&model.graph.metadata, model.signature).is_some()
    }

    fn complete(&mut self, model: ModelContext<'_>, _origins: &mut Origins) -> Result<(), SettingError> {
        if let Some(exported) = Self::of_export(&model.graph.metadata, model.signature) {
            self.fill_in(exported);
        }
        Ok(())
    }

    fn load(&self, model: ModelContext<'_>) -> Result<Arc<dyn Handler>, SettingError> {
        Ok(Arc::new(Predictor::new(self, model)?))
    }
}

impl Handler for Predictor {
    fn kind(&self) -> &'static str {
        match self.answer {
            Answer::Labels { .. } => "image classification",
            Answer::Yolo(..) | Answer::Corners(_) => "object detection",
        }
    }

    fn accept(
        self: Arc<Self>,
        model: &ModelName,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<TaskRequest, Fault> {
        let (_, tensor) = only_input(model, Task::Predict, &[Task::IMAGE], given)?;
        if tensor.shape.elements() != 1 {
            let shape = tensor.shape.dims();
            return Err(invalid(format!("{model} takes one image a call, but the shape {shape:?} was sent")));
        }
        wanted(model, Task::Predict, &[Task::PREDICTION], &params.outputs)?;
        let top_k = whole(params, "top_k", ANSWERS_MAX)?;
        let threshold = number(params, "threshold")?;
        // One element: its length comes before it.
        let sent = PredictRequest { file: tensor.bytes, top_k, threshold };
        Ok(TaskRequest(Box::new(move |turn| self.run(&sent, turn))))
    }

    fn labels_of(&self, output: usize) -> &[String] {
        match self.answer {
            Answer::Labels { .. } if self.outputs == [output] => &self.prediction.labels,
            _ => &[],
        }
    }
}

impl Predictor {
    fn run(&self, sent: &PredictRequest, turn: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        let (input, placement) = turn.prepare(|| self.input(&sent.file))?;
        let outputs = turn.run(&[input], &self.outputs, 1)?;
        turn.finish(|| {
            let document = self.document(sent, &placement, &outputs)?;
            let bytes = bytes_tensor([&document[..]]).map_err(RunError::from)?;
            let tensor = Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![1], bytes.into());
            Ok(vec![tensor.map_err(RunError::from)?])
        })
    }

    fn input(&self, element: &[u8]) -> Result<(Tensor, Placement), TaskError> {
        let files = bytes_elements(element, 1).map_err(|error| TaskError::Sent(error.to_string()))?;
        let image = image::decode(files[0], self.elements.channels == Channels::Gray);
        let image = image.map_err(TaskError::Sent)?;
        let placement = Placement::new((image.width, image.height), self.size, self.resize, self.short);
        let placed = place(&image, &placement, self.size, self.filter, self.pad);
        drop(image);
        let bytes = Bytes::from(self.elements.of(&placed));
        let tensor = Tensor::new(self.input.clone(), self.elements.datatype, self.dims.clone(), bytes);
        Ok((tensor.map_err(RunError::from)?, placement))
    }

    fn document(
        &self,
        sent: &PredictRequest,
        placement: &Placement,
        outputs: &[Tensor],
    ) -> Result<Vec<u8>, TaskError> {
        let numbers = outputs.iter().map(|output| floats(output).ok_or_else(|| no_numbers(output)));
        let numbers = numbers.collect::<Result<Vec<_>, _>>()?;
        let boxes = match &self.answer {
            Answer::Labels { softmax } => return self.of_scores(sent, *softmax, numbers),
            Answer::Yolo(boxes, _) | Answer::Corners(boxes) => boxes,
        };
        let own = self.threshold.unwrap_or(setup::BOX_THRESHOLD);
        let seen = sent.threshold.unwrap_or(own);
        // The verdict goes by the model's own settings, whatever the request wants to see.
        let judged = self.prediction.judge.as_ref().map_or(seen, |judge| judge.score_min);
        let (found, shared_max) = self.found(outputs, &numbers, seen.min(judged))?;
        let found: Vec<DetectedBox> =
            found.into_iter().map(|found| self.in_pixels(found, boxes.relative)).collect();
        let candidates: Vec<DetectedBox> =
            found.iter().filter(|found| seen <= found.score).copied().collect();
        let count = sent.top_k.map_or(boxes.count, |top_k| top_k as usize);
        let shown = suppress(&candidates, boxes.shared_max.or(shared_max), count);
        Ok(self.prediction.of_boxes(&found, &shown, placement))
    }

    fn of_scores(
        &self,
        sent: &PredictRequest,
        logits: bool,
        numbers: Vec<Vec<f32>>,
    ) -> Result<Vec<u8>, TaskError> {
        let mut scores = numbers.into_iter().next().unwrap_or_default();
        if logits {
            softmax(&mut scores);
        }
        let labels = self.prediction.labels.len();
        if labels != 0 && labels != scores.len() {
            return Err(TaskError::Outputs(format!("it gave {} scores for {labels} labels", scores.len())));
        }
        // A part is not judged by what is no number.
        if let Some(at) = scores.iter().position(|score| !score.is_finite()) {
            return Err(TaskError::Outputs(format!(
                "its score {at} is {}, which is not a number",
                scores[at]
            )));
        }
        let count = sent.top_k.unwrap_or(self.top_k) as usize;
        Ok(self.prediction.of_scores(&scores, count, sent.threshold.or(self.threshold)))
    }

    /// All boxes of at least this score, and what two of one label may share unless the settings say another.
    fn found(
        &self,
        outputs: &[Tensor],
        numbers: &[Vec<f32>],
        threshold: f32,
    ) -> Result<(Vec<DetectedBox>, Option<f32>), TaskError> {
        let at = |index: usize| {
            let output = outputs.get(index)?;
            let values = numbers.get(index)?;
            Some(Numbers { values, dims: output.shape.dims() })
        };
        let found = match (&self.answer, at(0), at(1)) {
            (Answer::Yolo(_, expected), Some(output), _) => {
                expected.found(output, threshold).map(|(found, kind)| match kind {
                    BoxNumbers::Scores | BoxNumbers::Objectness => (found, Some(setup::SHARED_MAX)),
                    BoxNumbers::Finished => (found, None),
                })
            }
            (Answer::Corners(_), Some(boxes), Some(scores)) => {
                corners(boxes, scores, at(2), threshold).map(|found| (found, None))
            }
            (Answer::Labels { .. } | Answer::Yolo(..) | Answer::Corners(_), ..) => {
                Err("outputs are missing".to_owned())
            }
        };
        found.map_err(TaskError::Outputs)
    }

    fn in_pixels(&self, found: DetectedBox, relative: bool) -> DetectedBox {
        if !relative {
            return found;
        }
        let width = self.size.0 as f32;
        let height = self.size.1 as f32;
        let [x0, y0, x1, y1] = found.corners;
        DetectedBox { corners: [x0 * width, y0 * height, x1 * width, y1 * height], ..found }
    }
}

fn no_numbers(output: &Tensor) -> TaskError {
    TaskError::Outputs(format!("its output {:?} is {}: numbers are needed", output.name, output.datatype))
}
