//! Boxes out of the one output that exports of YOLO have. Pure.
//!
//! | made by | shape | the numbers of a box |
//! |---|---|---|
//! | YOLOv8, 9, 11, 12 | `[1, 4 + labels, n]` | centre, width, height, a score per label |
//! | YOLOv5, v7 | `[1, n, 5 + labels]` | centre, width, height, whether there is anything, a score per label |
//! | YOLOv10, 26, and every export with its own NMS | `[1, n, 6]` | corners, score, index of the label |
//! | RT-DETR; rotated boxes after NMS | `[1, n, 6]` | centre, width, height, score, index of the label |
//!
//! Masks, keypoints and angles are further numbers behind these. With two labels, `[1, 300, 6]` can be read
//! in two ways, and the wrong one makes boxes that look like boxes. So the shape is held against the labels and against
//! the number of boxes that a head of YOLO has for its input; what is then still open is refused until the settings say it.

use super::{
    Output,
    boxes::{DetectedBox, PADDING, ScoreFilter, best, from_centre, is_padding, label_index},
    settings::BoxForm,
};
use crate::error::TaskError;

/// Sides of the squares in which the usual heads of YOLO look for a box each, in pixels.
const STRIDES: [u64; 3] = [8, 16, 32];

/// Boxes that YOLOv5 and v7 look for in each square.
const ANCHORS: u64 = 3;

/// Fewest queries of a usual DETR. A shorter list of boxes may lie in one corner by chance.
const QUERIES_MIN: usize = 100;

/// What is known of an output before it is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExpectedOutput {
    /// What the settings or the file say: [`BoxForm::Yolo`] leaves it to the shape.
    pub(crate) form: BoxForm,
    /// 0 where nobody says how many there are.
    pub(crate) labels: usize,
    /// Numbers of a box behind its scores.
    pub(crate) further: usize,
    pub(crate) is_rotated: bool,
    pub(crate) is_relative: bool,
    /// Width and height of the model's input.
    pub(crate) input: [u32; 2],
}

/// How the numbers of an output are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BoxLayout {
    pub(crate) kind: BoxNumbers,
    /// Whether all boxes' first numbers come first, then all their second ones.
    by_number: bool,
}

/// What the numbers of a box are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BoxNumbers {
    /// Centre, width, height, a score per label.
    Scores,
    /// The same with the score of there being anything, by which the others are multiplied.
    Objectness,
    /// Left, top, right, bottom, score, index of the label. No box is there twice.
    Finished,
}

impl BoxNumbers {
    /// As the settings have it, with its meaning.
    const fn words(self) -> &'static str {
        match self {
            Self::Scores => "\"yolov8\" (centre, width, height, a score per label)",
            Self::Objectness => "\"yolov5\" (the same with an objectness score before those of the labels)",
            Self::Finished => "\"end2end\" (left, top, right, bottom, score, label)",
        }
    }

    /// Numbers before the scores of labels.
    const fn before_scores(self) -> usize {
        match self {
            Self::Scores => 4,
            Self::Objectness => 5,
            Self::Finished => 6,
        }
    }
}

impl ExpectedOutput {
    /// How an output of these dimensions is read; `None` as long as the model leaves open (-1) what decides it.
    ///
    /// # Errors
    /// It is no such output, or can be read in several ways.
    pub(crate) fn reading(&self, dims: &[i64]) -> Result<Option<BoxLayout>, TaskError> {
        let (a, b) = match *dims {
            [] => return Ok(None),
            [-1, 7] if self.further == 0 => return Err(TaskError::Outputs(FLAT.to_owned())),
            [a, b] | [_, a, b] => (a, b),
            _ => return Err(TaskError::Outputs(format!("its shape is {dims:?}: {UNDERSTOOD}"))),
        };
        let readings = self.readings(a, b);
        let Some(first) = readings.first() else {
            let labels = match self.labels {
                0 => String::new(),
                labels => format!(", and there are {labels} labels"),
            };
            return Err(TaskError::Outputs(format!("its shape is {dims:?}{labels}: {UNDERSTOOD}")));
        };
        if a < 0 || b < 0 {
            return Ok(None);
        }
        let is_nothing = a == 0 || b == 0;
        if is_nothing || readings.iter().all(|reading| reading.kind == first.kind) {
            return Ok(Some(*first));
        }
        let count = |reading: &BoxLayout| if reading.by_number { b } else { a }.unsigned_abs();
        let usual = readings.iter().find(|reading| self.usual_count(reading.kind) == Some(count(reading)));
        // YOLOX has YOLOv8's number of boxes, with an objectness. Only the number of labels tells them apart.
        let usual =
            usual.filter(|usual| self.labels > 0 || usual.by_number || usual.kind != BoxNumbers::Scores);
        usual.copied().map(Some).ok_or_else(|| {
            let ways: Vec<_> = readings.iter().map(|reading| reading.kind.words()).collect();
            TaskError::Outputs(format!(
                "its shape {dims:?} can be read as {}: choose one",
                ways.join(" or as ")
            ))
        })
    }

    /// All ways to read two dimensions, of which -1 fits everything.
    fn readings(&self, a: i64, b: i64) -> Vec<BoxLayout> {
        let fits = |kind: BoxNumbers, dim: i64| {
            let least = (kind.before_scores() + self.further) as i64;
            match (kind, self.labels) {
                _ if dim < 0 => true,
                (BoxNumbers::Finished, _) => dim == least,
                (BoxNumbers::Scores | BoxNumbers::Objectness, 0) => least < dim,
                (BoxNumbers::Scores | BoxNumbers::Objectness, labels) => dim == least + labels as i64,
            }
        };
        // Where nobody says how many labels there are, there are more boxes than numbers of each.
        let (may_be_by_number, may_be_by_box) = match self.labels {
            0 if a >= 0 && b >= 0 => (a <= b, b < a),
            _ => (true, true),
        };
        let of_kind = |kind: BoxNumbers| {
            let by_number = (kind == BoxNumbers::Scores && may_be_by_number && fits(kind, a))
                .then_some(BoxLayout { kind, by_number: true });
            // After NMS, any number of boxes may be left.
            let may_be_by_box = may_be_by_box || kind == BoxNumbers::Finished;
            let by_box = (may_be_by_box && fits(kind, b)).then_some(BoxLayout { kind, by_number: false });
            by_number.into_iter().chain(by_box)
        };
        self.kinds().iter().copied().flat_map(of_kind).collect()
    }

    const fn kinds(&self) -> &'static [BoxNumbers] {
        match self.form {
            BoxForm::Yolo => &[BoxNumbers::Scores, BoxNumbers::Objectness, BoxNumbers::Finished],
            BoxForm::YoloV8 => &[BoxNumbers::Scores],
            BoxForm::YoloV5 | BoxForm::YoloV7 => &[BoxNumbers::Objectness],
            BoxForm::End2End | BoxForm::RtDetr => &[BoxNumbers::Finished],
            BoxForm::Xyxy | BoxForm::Yxyx | BoxForm::Detr => &[],
        }
    }

    /// How many boxes the usual head has for the input.
    fn usual_count(&self, kind: BoxNumbers) -> Option<u64> {
        let [width, height] = self.input.map(u64::from);
        let is_whole = STRIDES.iter().all(|side| width.is_multiple_of(*side) && height.is_multiple_of(*side));
        let squares =
            is_whole.then(|| STRIDES.iter().map(|side| width / side * (height / side)).sum::<u64>())?;
        match kind {
            BoxNumbers::Scores => Some(squares),
            BoxNumbers::Objectness => Some(ANCHORS * squares),
            BoxNumbers::Finished => None,
        }
    }

    /// The output as a table of boxes.
    ///
    /// # Errors
    /// It has other dimensions, or its boxes are not in the expected unit.
    pub(super) fn rows<'a>(&self, output: &'a Output) -> Result<Rows<'a>, TaskError> {
        let dims: Vec<i64> =
            output.dims(2).iter().map(|dim| i64::try_from(*dim).unwrap_or(i64::MAX)).collect();
        let unknown = || format!("its shape is {:?}: {UNDERSTOOD}", output.dims);
        let [a, b] = dims[..] else { return Err(TaskError::Outputs(unknown())) };
        let layout = self.reading(&dims)?.ok_or_else(unknown).map_err(TaskError::Outputs)?;
        let (numbers, count) =
            if layout.by_number { (a as usize, b as usize) } else { (b as usize, a as usize) };
        let rows = Rows { expected: *self, layout, values: &output.values, numbers, count };
        if rows.is_undecoded() {
            Err(TaskError::Outputs(YOLOX.to_owned()))
        } else if rows.has_unexpected_fractions() {
            Err(TaskError::Outputs(FRACTIONS.to_owned()))
        } else {
            Ok(rows)
        }
    }
}

/// An output whose layout is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rows<'a> {
    expected: ExpectedOutput,
    layout: BoxLayout,
    values: &'a [f32],
    /// Of each box.
    numbers: usize,
    count: usize,
}

impl Rows<'_> {
    /// Whether one object may have several boxes.
    pub(super) fn needs_nms(&self) -> bool {
        self.layout.kind != BoxNumbers::Finished
    }

    /// The numbers behind a box's scores.
    pub(super) fn further(&self, row: usize) -> impl Iterator<Item = f32> {
        (self.numbers - self.expected.further..self.numbers).map(move |number| self.at(number, row))
    }

    /// # Errors
    /// A value is implausible.
    pub(super) fn boxes(&self, filter: ScoreFilter) -> Result<Vec<DetectedBox>, TaskError> {
        let ExpectedOutput { form, labels, further, is_rotated, .. } = self.expected;
        let kind = self.layout.kind;
        let has_corners = kind == BoxNumbers::Finished && form != BoxForm::RtDetr && !is_rotated;
        let scores = kind.before_scores()..self.numbers - further;
        let mut found = Vec::new();
        for row in 0..self.count {
            let at = |number| self.at(number, row);
            let (index, score) = match kind {
                BoxNumbers::Scores => best(scores.clone().map(at))?,
                // The product of two paddings would be a score of 1.
                BoxNumbers::Objectness if at(4) == PADDING => continue,
                // YOLOv7 does not train the score of a single class, and ignores it.
                BoxNumbers::Objectness if form == BoxForm::YoloV7 && scores.len() == 1 => (0, at(4)),
                BoxNumbers::Objectness => best(scores.clone().map(|number| at(4) * at(number)))?,
                // Rows behind the last box are filled with 0 or -1.
                BoxNumbers::Finished if at(4) == 0.0 || is_padding(at(4), at(5)) => continue,
                BoxNumbers::Finished => (label_index(at(5), labels)?, at(4)),
            };
            if !filter.keeps(score)? {
                continue;
            }
            if !self.further(row).all(f32::is_finite) {
                return Err(TaskError::Outputs(
                    "it holds a mask, keypoint or angle that is not a number".to_owned(),
                ));
            }
            let sides = [0, 1, 2, 3].map(at);
            found.push(DetectedBox::new(
                row,
                index,
                score,
                if has_corners { sides } else { from_centre(sides) },
            )?);
        }
        Ok(found)
    }

    fn at(&self, number: usize, row: usize) -> f32 {
        self.values
            [if self.layout.by_number { number * self.count + row } else { row * self.numbers + number }]
    }

    /// Whether all boxes lie within the first pixel, as those of an RT-DETR do that is taken for a YOLO.
    fn has_unexpected_fractions(&self) -> bool {
        let sides = || (0..self.count).flat_map(|row| [0, 1, 2, 3].map(|number| self.at(number, row)));
        !self.expected.is_relative
            && !self.layout.by_number
            && QUERIES_MIN <= self.count
            && sides().all(|side| side <= 1.0)
            && sides().any(|side| 0.0 < side && side < 1.0)
    }

    /// With a box for each cell, centres in pixels spread over the whole input. Offsets from the cells stay near 0.
    fn is_undecoded(&self) -> bool {
        let has_cells = self.expected.usual_count(BoxNumbers::Scores) == Some(self.count as u64);
        if !has_cells || self.layout.by_number || !self.needs_nms() || self.expected.is_relative {
            return false;
        }
        let farthest = (0..self.count).map(|row| self.at(0, row).abs()).fold(0.0, f32::max);
        0.0 < farthest && farthest < self.expected.input[0] as f32 / 4.0
    }
}

const UNDERSTOOD: &str =
    "[1, 4 + labels, n], [1, n, 5 + labels] and [1, n, 6] are supported (docs/guides/detection.md)";

const FLAT: &str = "its shape is [n, 7], the flat format of YOLO-NAS and YOLOv7, which is not supported: export the \
                    model with separate outputs for boxes and scores, and set boxes = \"xyxy\"";

const YOLOX: &str = "its centres are not pixels. YOLOX's offsets from a grid are not supported: export it with \
                     --decode_in_inference. For fractions of the input, set coordinates = \"relative\"";

const FRACTIONS: &str = "its boxes are fractions of the input, not pixels: set coordinates = \"relative\". An RT-DETR \
                         also needs resize = \"stretch\", and boxes = \"rtdetr\", or \"yolov8\" if it was exported \
                         before Ultralytics 8.4.47";

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: ExpectedOutput = ExpectedOutput {
        form: BoxForm::Yolo,
        labels: 2,
        further: 0,
        is_rotated: false,
        is_relative: false,
        input: [640, 640],
    };

    fn kind(expected: ExpectedOutput, dims: &[i64]) -> Option<BoxNumbers> {
        expected
            .reading(dims)
            .unwrap_or_else(|reason| panic!("{dims:?}: {reason}"))
            .map(|reading| reading.kind)
    }

    #[test]
    fn every_export_of_yolo_is_known_by_its_shape_and_its_labels() {
        let of = |labels| ExpectedOutput { labels, ..ANY };
        assert_eq!(kind(of(80), &[1, 84, 8400]), Some(BoxNumbers::Scores));
        assert_eq!(kind(of(80), &[1, 25200, 85]), Some(BoxNumbers::Objectness));
        assert_eq!(kind(of(80), &[1, 300, 6]), Some(BoxNumbers::Finished));
        assert_eq!(kind(of(2), &[1, 6, 8400]), Some(BoxNumbers::Scores));
        assert_eq!(kind(of(2), &[1, 8400, 6]), Some(BoxNumbers::Scores), "as many as an input of 640 has");
        assert_eq!(kind(of(1), &[1, 25200, 6]), Some(BoxNumbers::Objectness));
        assert_eq!(kind(of(0), &[1, 84, 8400]), Some(BoxNumbers::Scores));
        assert_eq!(kind(of(0), &[1, 25200, 85]), Some(BoxNumbers::Objectness));
        assert_eq!(kind(of(80), &[1, 84, -1]), None, "settled by the first answer");
        assert_eq!(
            kind(ExpectedOutput { further: 32, ..of(80) }, &[1, 116, 8400]),
            Some(BoxNumbers::Scores),
            "with masks"
        );
        assert_eq!(kind(ExpectedOutput { further: 32, ..of(80) }, &[1, 300, 38]), Some(BoxNumbers::Finished));
    }

    #[test]
    fn what_can_be_read_in_two_ways_is_refused_until_it_is_said() {
        let told = ANY.reading(&[1, 300, 6]).unwrap_err();
        assert!(
            told.to_string().contains("\"yolov8\" (centre")
                && told.to_string().contains("\"end2end\" (left, top"),
            "{told}"
        );
        let one = ExpectedOutput { labels: 1, ..ANY }.reading(&[1, 300, 6]).unwrap_err();
        assert!(one.to_string().contains("\"yolov5\"") && one.to_string().contains("\"end2end\""), "{one}");
        for (form, expected) in
            [(BoxForm::YoloV8, BoxNumbers::Scores), (BoxForm::End2End, BoxNumbers::Finished)]
        {
            assert_eq!(kind(ExpectedOutput { form, ..ANY }, &[1, 300, 6]), Some(expected));
        }
        for dims in [[1, 8400, 85], [1, 5, 6]] {
            assert!(
                ExpectedOutput { labels: 0, ..ANY }
                    .reading(&dims)
                    .unwrap_err()
                    .to_string()
                    .contains("choose one")
            );
        }
        let labels = ExpectedOutput { labels: 7, ..ANY }.reading(&[1, 6, 8400]).unwrap_err();
        assert!(labels.to_string().contains("there are 7 labels"), "{labels}");
        assert!(ExpectedOutput { form: BoxForm::YoloV5, ..ANY }.reading(&[1, 300, 6]).is_err());
    }

    #[test]
    fn yolox_and_yolo_nas_are_rejected_by_name() {
        assert!(ANY.reading(&[-1, 7]).unwrap_err().to_string().contains("YOLO-NAS"));
        // 16, 4 and 1 cells.
        let small = ExpectedOutput { input: [32, 32], ..ANY };
        let output = |x| Output::of(&[1, 21, 7], &[x, 0.4, 1.2, 0.7, 0.9, 0.8, 0.1].repeat(21));
        assert!(small.rows(&output(0.6)).unwrap_err().to_string().contains("YOLOX"));
        assert!(small.rows(&output(28.0)).is_ok());
    }

    #[test]
    fn each_kind_gives_the_same_box() {
        let scratch = DetectedBox { index: 1, score: 0.5, corners: [8.0, 9.0, 12.0, 11.0], row: 0 };
        let found = |form, dims: &[u64], values: &[f32]| {
            ExpectedOutput { form, ..ANY }.rows(&Output::of(dims, values))?.boxes(ScoreFilter::of(0.3))
        };
        let expected = Ok(vec![scratch]);
        let rows = [10.0, 10.0, 4.0, 2.0, 0.1, 0.5, 1.0, 1.0, 1.0, 1.0, 0.1, 0.2];
        let columns = [10.0, 1.0, 10.0, 1.0, 4.0, 1.0, 2.0, 1.0, 0.1, 0.1, 0.5, 0.2];
        assert_eq!(found(BoxForm::YoloV8, &[1, 2, 6], &rows), expected);
        assert_eq!(found(BoxForm::Yolo, &[1, 6, 2], &columns), expected);
        let objectness = [10.0, 10.0, 4.0, 2.0, 0.5, 0.1, 1.0, 1.0, 1.0, 1.0, 1.0, 0.5, 0.1, 0.5];
        assert_eq!(found(BoxForm::Yolo, &[1, 2, 7], &objectness), expected, "a score is the product of both");
        let finished = [8.0, 9.0, 12.0, 11.0, 0.5, 1.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0];
        assert_eq!(found(BoxForm::End2End, &[1, 2, 6], &finished), expected);
        assert_eq!(found(BoxForm::RtDetr, &[1, 1, 6], &[10.0, 10.0, 4.0, 2.0, 0.5, 1.0]), expected);

        assert_eq!(found(BoxForm::Yolo, &[1, 6, 0], &[]), Ok(vec![]));
        assert_eq!(found(BoxForm::Yolo, &[1, 0, 6], &[]), Ok(vec![]));
        assert!(found(BoxForm::Yolo, &[12], &rows).is_err());
        assert!(found(BoxForm::YoloV8, &[1, 1, 6], &[f32::NAN; 6]).is_err());
        let strange = found(BoxForm::End2End, &[1, 1, 6], &[0.0, 0.0, 1.0, 1.0, 0.9, 5.0]).unwrap_err();
        assert!(strange.to_string().contains("label 5, but there are 2 labels"), "{strange}");
    }
}
