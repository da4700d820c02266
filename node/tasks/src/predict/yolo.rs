//! Boxes out of the one output that exports of YOLO have. Pure.
//!
//! | made by | shape | the numbers of a box |
//! |---|---|---|
//! | YOLOv8, 9, 11, 12 | `[1, 4 + labels, n]` | centre, width, height, a score per label |
//! | YOLOv5, v7 | `[1, n, 5 + labels]` | centre, width, height, whether there is anything, a score per label |
//! | YOLOv10, 26, and every export with its own NMS | `[1, n, 6]` | corners, score, index of the label |
//!
//! Masks and keypoints are further numbers behind these, which are passed over. With two labels, `[1, 300, 6]` can be read
//! in two ways, and the wrong one makes boxes that look like boxes. So the shape is held against the labels and against
//! the number of boxes that a head of YOLO has for its input; what is then still open is refused until the settings say it.

use super::boxes::{DetectedBox, Numbers, best, checked, label_index};
use crate::predict::settings::BoxForm;

/// Sides of the squares in which the usual heads of YOLO look for a box each, in pixels.
const STRIDES: [u64; 3] = [8, 16, 32];

/// Boxes that YOLOv5 and v7 look for in each square.
const ANCHORS: u64 = 3;

/// What is known of an output before it is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExpectedOutput {
    /// What the settings or the file say: [`BoxForm::Yolo`] leaves it to the shape.
    pub(crate) form: BoxForm,
    /// 0 where nobody says how many there are.
    pub(crate) labels: usize,
    /// Numbers of a box behind those that are read.
    pub(crate) further: usize,
    /// Width and height of the model's input.
    pub(crate) input: (u32, u32),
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
    pub(crate) fn reading(&self, dims: &[i64]) -> Result<Option<BoxLayout>, String> {
        let (a, b) = match *dims {
            [] => return Ok(None),
            [a, b] | [_, a, b] => (a, b),
            _ => return Err(format!("its shape is {dims:?}: {UNDERSTOOD}")),
        };
        let readings = self.readings(a, b);
        let Some(first) = readings.first() else {
            let labels = match self.labels {
                0 => String::new(),
                labels => format!(", and there are {labels} labels"),
            };
            return Err(format!("its shape is {dims:?}{labels}: {UNDERSTOOD}"));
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
        usual.copied().map(Some).ok_or_else(|| {
            let ways: Vec<_> = readings.iter().map(|reading| reading.kind.words()).collect();
            format!("its shape {dims:?} can be read as {}: say which", ways.join(" or as "))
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
            let by_box = (may_be_by_box && fits(kind, b)).then_some(BoxLayout { kind, by_number: false });
            by_number.into_iter().chain(by_box)
        };
        self.kinds().iter().copied().flat_map(of_kind).collect()
    }

    const fn kinds(&self) -> &'static [BoxNumbers] {
        match self.form {
            BoxForm::Yolo => &[BoxNumbers::Scores, BoxNumbers::Objectness, BoxNumbers::Finished],
            BoxForm::YoloV8 => &[BoxNumbers::Scores],
            BoxForm::YoloV5 => &[BoxNumbers::Objectness],
            BoxForm::End2End => &[BoxNumbers::Finished],
            BoxForm::Xyxy => &[],
        }
    }

    /// How many boxes the usual head has for the input.
    fn usual_count(&self, kind: BoxNumbers) -> Option<u64> {
        let width = u64::from(self.input.0);
        let height = u64::from(self.input.1);
        let is_whole = STRIDES.iter().all(|side| width.is_multiple_of(*side) && height.is_multiple_of(*side));
        let squares =
            is_whole.then(|| STRIDES.iter().map(|side| width / side * (height / side)).sum::<u64>())?;
        match kind {
            BoxNumbers::Scores => Some(squares),
            BoxNumbers::Objectness => Some(ANCHORS * squares),
            BoxNumbers::Finished => None,
        }
    }

    /// The boxes of at least this score, and how they were read.
    ///
    /// # Errors
    /// The output has other dimensions, or holds what is no number.
    pub(crate) fn found(
        &self,
        output: Numbers<'_>,
        threshold: f32,
    ) -> Result<(Vec<DetectedBox>, BoxNumbers), String> {
        let dims: Vec<i64> =
            output.dims(2).iter().map(|dim| i64::try_from(*dim).unwrap_or(i64::MAX)).collect();
        let [a, b] = dims[..] else { return Err(format!("its shape is {:?}: {UNDERSTOOD}", output.dims)) };
        let Some(BoxLayout { kind, by_number }) = self.reading(&dims)? else {
            return Err(format!("its shape is {:?}: {UNDERSTOOD}", output.dims));
        };
        let (numbers, count) = if by_number { (a as usize, b as usize) } else { (b as usize, a as usize) };
        let at = |number: usize, of: usize| {
            output.values[if by_number { number * count + of } else { of * numbers + number }]
        };
        let scores = kind.before_scores()..numbers.saturating_sub(self.further);
        let mut found = Vec::new();
        for of in 0..count {
            let (index, score) = match kind {
                BoxNumbers::Scores => best(scores.clone().map(|number| at(number, of)))?,
                BoxNumbers::Objectness => best(scores.clone().map(|number| at(4, of) * at(number, of)))?,
                // Rows behind the last box are filled with zeros.
                BoxNumbers::Finished if at(4, of) == 0.0 => continue,
                BoxNumbers::Finished => (label_index(at(5, of), self.labels)?, at(4, of)),
            };
            if score < threshold {
                continue;
            }
            let [x, y, w, h] = [0, 1, 2, 3].map(|number| at(number, of));
            let corners = match kind {
                BoxNumbers::Scores | BoxNumbers::Objectness => {
                    [x - w / 2.0, y - h / 2.0, x + w / 2.0, y + h / 2.0]
                }
                BoxNumbers::Finished => [x, y, w, h],
            };
            found.push(checked(index, score, corners)?);
        }
        Ok((found, kind))
    }
}

const UNDERSTOOD: &str =
    "[1, 4 + labels, n], [1, n, 5 + labels] and [1, n, 6] are understood (docs/guides/images.md, `boxes`)";

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: ExpectedOutput =
        ExpectedOutput { form: BoxForm::Yolo, labels: 2, further: 0, input: (640, 640) };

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
        assert!(told.contains("\"yolov8\" (centre") && told.contains("\"end2end\" (left, top"), "{told}");
        let one = ExpectedOutput { labels: 1, ..ANY }.reading(&[1, 300, 6]).unwrap_err();
        assert!(one.contains("\"yolov5\"") && one.contains("\"end2end\""), "{one}");
        for (form, expected) in
            [(BoxForm::YoloV8, BoxNumbers::Scores), (BoxForm::End2End, BoxNumbers::Finished)]
        {
            assert_eq!(kind(ExpectedOutput { form, ..ANY }, &[1, 300, 6]), Some(expected));
        }
        let labels = ExpectedOutput { labels: 7, ..ANY }.reading(&[1, 6, 8400]).unwrap_err();
        assert!(labels.contains("there are 7 labels"), "{labels}");
        assert!(ExpectedOutput { form: BoxForm::YoloV5, ..ANY }.reading(&[1, 300, 6]).is_err());
    }

    #[test]
    fn each_kind_gives_the_same_box() {
        let scratch = DetectedBox { index: 1, score: 0.5, corners: [8.0, 9.0, 12.0, 11.0] };
        let found = |form, dims: &[u64], values: &[f32]| {
            ExpectedOutput { form, ..ANY }.found(Numbers { values, dims }, 0.3).map(|(found, _)| found)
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

        assert_eq!(found(BoxForm::Yolo, &[1, 6, 0], &[]), Ok(vec![]));
        assert_eq!(found(BoxForm::Yolo, &[1, 0, 6], &[]), Ok(vec![]));
        assert!(found(BoxForm::Yolo, &[12], &rows).is_err());
        assert!(found(BoxForm::YoloV8, &[1, 1, 6], &[f32::NAN; 6]).is_err());
        let strange = found(BoxForm::End2End, &[1, 1, 6], &[0.0, 0.0, 1.0, 1.0, 0.9, 5.0]).unwrap_err();
        assert!(strange.contains("label 5, of 2 labels"), "{strange}");
    }
}
