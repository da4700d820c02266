//! From a detector's outputs to its response: read, check, judge, suppress, and map to the image. Pure.

mod entry;

use lineside_node_repository::settings::SettingError;
use lineside_wire::{TaskOutput, prediction::Prediction, score_report::ScoreReport};

use self::entry::{Shape, detection};
use super::{
    ANSWERS_MAX, Options, Output,
    boxes::{self, DetectedBox, ScoreFilter},
    detr,
    geometry::Placement,
    masks::Prototypes,
    rotated,
    settings::{BoxForm, Coordinates, Predict},
    slots::{SET_BACKGROUND, Slots},
    verdict::Judge,
    yolo::{ExpectedOutput, Rows},
};
use crate::{
    error::TaskError,
    fitting::ModelContext,
    scores::{Activation, Scoring},
};

/// The defaults of `threshold`, `nms` and `max_boxes`.
pub(super) const THRESHOLD: f32 = 0.25;
pub(super) const IOU_MAX: f32 = 0.45;
pub(super) const BOXES: u32 = 100;

/// Most points of polygons and keypoints in a response: about 8 MB of JSON. Noisy masks have many.
const POINTS_MAX: usize = 500_000;

#[derive(Debug)]
pub(super) struct Detector {
    format: Format,
    slots: Slots,
    /// Whether the declared or probed outputs show that a score may get its neighbour's label.
    pub(super) has_ambiguous_labels: bool,
    shape: Shape,
    is_relative: bool,
    clips: bool,
    threshold: f32,
    expects_probabilities: bool,
    nms: Option<f32>,
    max_boxes: u32,
    judge: Option<Judge>,
}

/// What the outputs are.
#[derive(Clone, Copy, Debug)]
enum Format {
    /// One output of boxes, then the prototypes of masks if there are any.
    Yolo(ExpectedOutput),
    /// Corners, scores, and the indices of labels if there are three.
    Corners { is_y_first: bool },
    /// Boxes and logits.
    Detr(Scoring),
}

/// The boxes of one run, in pixels of the input, before suppression.
struct Candidates<'a> {
    boxes: Vec<DetectedBox>,
    rows: Option<Rows<'a>>,
    prototypes: Option<Prototypes<'a>>,
}

impl Detector {
    /// Also returns the indices of the outputs that it reads.
    ///
    /// # Errors
    /// The outputs do not fit the form or the labels.
    pub(super) fn new(
        form: BoxForm,
        settings: &Predict,
        model: ModelContext<'_>,
        labels: &[String],
        input: [u32; 2],
    ) -> Result<(Self, Vec<usize>), SettingError> {
        let shape = Shape::of(settings);
        let is_relative = settings.coordinates == Some(Coordinates::Relative);
        let slots = Slots { labels: labels.len(), background: settings.background };
        let (format, outputs) = if form.has_separate_outputs() {
            separate_outputs(form, settings, model, slots)?
        } else {
            let is_rotated = shape == Shape::Rotated;
            let further = shape.numbers();
            single_output(
                ExpectedOutput { form, labels: labels.len(), further, is_rotated, is_relative, input },
                settings,
                model,
            )?
        };
        let threshold = settings.threshold.unwrap_or(THRESHOLD);
        let declared = |at: usize| &model.signature.outputs[outputs[at]].shape;
        let has_ambiguous_labels = form.has_separate_outputs()
            && outputs.len() == 2
            && matches!(declared(1)[..], [_, _, width @ (1..)] if slots.is_ambiguous(width as usize));
        let detector = Self {
            format,
            slots,
            has_ambiguous_labels,
            shape,
            is_relative,
            clips: settings.clip != Some(false),
            threshold,
            expects_probabilities: settings.expects_probabilities(),
            nms: settings.nms,
            max_boxes: settings.max_boxes.unwrap_or(BOXES),
            judge: settings
                .verdict
                .as_ref()
                .map(|verdict| Judge::new(verdict, labels, threshold))
                .transpose()?,
        };
        Ok((detector, outputs))
    }

    /// Whether these outputs have a score for each class, and the settings do not say which has which label.
    pub(super) fn is_ambiguous(&self, outputs: &[Output]) -> bool {
        let (Format::Corners { .. } | Format::Detr(_), [boxes, scores]) = (self.format, outputs) else {
            return false;
        };
        scores
            .values
            .len()
            .checked_div(boxes.values.len() / 4)
            .is_some_and(|width| self.slots.is_ambiguous(width))
    }

    /// # Errors
    /// The outputs are implausible.
    pub(super) fn decode(
        &self,
        outputs: &[Output],
        labels: &[String],
        placement: &Placement,
        options: Options,
    ) -> Result<Prediction<f32>, TaskError> {
        let listed_min = options.threshold.unwrap_or(self.threshold);
        let judged_min = self.judge.as_ref().map_or(self.threshold, |judge| judge.score_min);
        let is_ambiguous = self.is_ambiguous(outputs);
        // A request's threshold neither causes nor hides the error below.
        let confident_min = if is_ambiguous { judged_min.min(self.threshold) } else { judged_min };
        let mut found = self.candidates(outputs, placement.input(), listed_min.min(confident_min))?;
        if is_ambiguous && matches!(self.format, Format::Detr(_)) {
            if found.boxes.iter().any(|one| one.index == labels.len() && confident_min <= one.score) {
                return Err(TaskError::Outputs(format!(
                    "it finds an object with its last score, which has no label: {SET_BACKGROUND}"
                )));
            }
            found.boxes.retain(|one| one.index < labels.len());
        }
        if let Some(inverted) = found.boxes.iter().find(|one| judged_min <= one.score && one.is_inverted()) {
            return Err(TaskError::Outputs(format!(
                "it holds the inverted box {:?}: `boxes` names another detector's format (docs/guides/detection.md)",
                inverted.corners
            )));
        }
        // All boxes count: a list that ends after a hundred good ones would hide the defect behind them.
        let verdict = self.judge.as_ref().map(|judge| {
            // A label that passes may be that of a defect's neighbour.
            let fails = |one: &DetectedBox| {
                judge.is_defect(one.index, one.score) || (is_ambiguous && judged_min <= one.score)
            };
            judge.word(!found.boxes.iter().any(fails))
        });
        // Where a model sees nothing, its boxes are arbitrary, and a request with a low threshold reaches those.
        found.boxes.retain(|one| listed_min <= one.score && !one.is_inverted());

        let mut count = options.top_k.unwrap_or(self.max_boxes) as usize;
        if let Format::Detr(_) = self.format {
            // Its makers keep as many pairs of query and label as there are queries.
            count = count.min(outputs[0].values.len() / 4);
        }
        let nms = self.nms.or(found.rows.filter(Rows::needs_nms).map(|_| IOU_MAX));
        let (kept, mut truncated) = self.suppress(&found, nms, count);
        let mut boxes = Vec::with_capacity(kept.len());
        let mut points = 0;
        for one in kept {
            let Some(entry) = detection(self, &found, &one, labels, placement) else { continue };
            points += entry.polygons.iter().map(Vec::len).sum::<usize>() + entry.keypoints.len();
            if POINTS_MAX < points {
                truncated = true;
                break;
            }
            boxes.push(entry);
        }
        Ok(Prediction { boxes: Some(boxes), truncated, verdict, ..Prediction::default() })
    }

    /// The scores within a band of the boxes that survive suppression, whatever the thresholds.
    ///
    /// It reads the outputs again, so that a weak box can neither change the response nor fail it.
    pub(super) fn report(&self, outputs: &[Output], input: [u32; 2], band: [f32; 2]) -> ScoreReport {
        let Ok(mut found) = self.candidates(outputs, input, band[0]) else {
            return ScoreReport::Scores(None);
        };
        found.boxes.retain(|one| !one.is_inverted());
        // Models that need no NMS at their threshold do have weak duplicates below it.
        match self.suppress(&found, self.nms.or(Some(IOU_MAX)), ANSWERS_MAX as usize) {
            (kept, false) => ScoreReport::scores(kept.iter().map(|one| one.score), band),
            (_, true) => ScoreReport::Scores(None),
        }
    }

    /// Completes the description of its labels.
    pub(super) fn output(&self, labels: TaskOutput) -> TaskOutput {
        let field = match self.shape {
            Shape::Plain => "",
            Shape::Polygons => "polygons",
            Shape::Keypoints(..) => "keypoints",
            Shape::Rotated => "rotated",
        };
        let verdicts = self.judge.as_ref().map(Judge::words).unwrap_or_default();
        TaskOutput { verdicts, box_field: field.to_owned(), ..labels }
    }

    fn candidates<'a>(
        &self,
        outputs: &'a [Output],
        input: [u32; 2],
        threshold: f32,
    ) -> Result<Candidates<'a>, TaskError> {
        let filter = ScoreFilter { threshold, expects_probabilities: self.expects_probabilities };
        let (mut boxes, rows, prototypes) = match self.format {
            Format::Corners { is_y_first } => {
                let mut found = boxes::corners(&outputs[0], &outputs[1], outputs.get(2), self.slots, filter)?;
                for one in found.iter_mut().filter(|_| is_y_first) {
                    one.corners = boxes::both_corners(one.corners, |[y, x]| [x, y]);
                }
                (found, None, None)
            }
            Format::Detr(scoring) => {
                (detr::boxes(&outputs[0], &outputs[1], scoring, self.slots, filter)?, None, None)
            }
            Format::Yolo(expected) => {
                let prototypes = outputs.get(1).map(Prototypes::new).transpose()?;
                let further = prototypes.map_or(expected.further, |prototypes| prototypes.count);
                let rows = ExpectedOutput { further, input, ..expected }.rows(&outputs[0])?;
                (rows.boxes(filter)?, Some(rows), prototypes)
            }
        };
        for one in &mut boxes {
            one.corners = boxes::both_corners(one.corners, |corner| self.in_pixels(corner, input));
        }
        Ok(Candidates { boxes, rows, prototypes })
    }

    fn in_pixels(&self, [x, y]: [f32; 2], [width, height]: [u32; 2]) -> [f32; 2] {
        if self.is_relative { [x * width as f32, y * height as f32] } else { [x, y] }
    }

    /// The best `count` boxes after suppression, and whether there are more.
    fn suppress(&self, found: &Candidates<'_>, nms: Option<f32>, count: usize) -> (Vec<DetectedBox>, bool) {
        let (mut kept, is_partial) = match nms {
            Some(iou_max) if self.shape == Shape::Rotated => (
                rotated::suppress(&found.boxes, |one| found.angle(one), iou_max, count + 1),
                rotated::CANDIDATES_MAX < found.boxes.len(),
            ),
            _ => (boxes::suppress(&found.boxes, nms, count + 1), false),
        };
        let truncated = is_partial || count < kept.len();
        kept.truncate(count);
        (kept, truncated)
    }
}

impl Candidates<'_> {
    /// The numbers behind a box's scores.
    fn further(&self, one: &DetectedBox) -> Vec<f32> {
        self.rows.iter().flat_map(|rows| rows.further(one.row)).collect()
    }

    fn angle(&self, one: &DetectedBox) -> f32 {
        self.further(one).last().copied().unwrap_or_default()
    }
}

fn single_output(
    mut expected: ExpectedOutput,
    settings: &Predict,
    model: ModelContext<'_>,
) -> Result<(Format, Vec<usize>), SettingError> {
    let specs = &model.signature.outputs;
    let mut outputs = vec![model.output(settings.output.as_deref(), "predict.output")?];
    if let Some(name) = &settings.masks_output {
        outputs.push(model.output(Some(name), "predict.masks_output")?);
        match specs[outputs[1]].shape[..] {
            [_, count @ (1..), _, _] => expected.further = count as usize,
            // The first run tells.
            _ => return Ok((Format::Yolo(expected), outputs)),
        }
    }
    let spec = &specs[outputs[0]];
    let wrong =
        |reason| SettingError::new("predict.boxes", format!("of the output {:?}: {reason}", spec.name));
    expected.reading(&spec.shape).map_err(wrong)?;
    Ok((Format::Yolo(expected), outputs))
}

fn separate_outputs(
    form: BoxForm,
    settings: &Predict,
    model: ModelContext<'_>,
    slots: Slots,
) -> Result<(Format, Vec<usize>), SettingError> {
    let required = |name: &Option<String>, key| match name {
        Some(name) => model.output(Some(name), key),
        None => Err(SettingError::new(key, "is missing: boxes = \"xyxy\", \"yxyx\" and \"detr\" need it")),
    };
    let mut outputs = vec![
        required(&settings.boxes_output, "predict.boxes_output")?,
        required(&settings.scores_output, "predict.scores_output")?,
    ];
    if settings.classes_output.is_some() {
        outputs.push(required(&settings.classes_output, "predict.classes_output")?);
    }
    if form != BoxForm::Detr {
        return Ok((Format::Corners { is_y_first: form == BoxForm::Yxyx }, outputs));
    }
    let scoring =
        Scoring::new(settings.activation.unwrap_or(Activation::Softmax), model.activation(outputs[1]))
            .map_err(|reason| SettingError::new("predict.activation", reason.to_string()))?;
    if let [.., logits @ (0..)] = model.signature.outputs[outputs[1]].shape[..] {
        detr::classes(logits as usize, slots)
            .map_err(|reason| SettingError::new("predict.labels", reason.to_string()))?;
    }
    Ok((Format::Detr(scoring), outputs))
}
