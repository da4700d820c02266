//! Boxes out of a detector's outputs. Pure.

use std::cmp::Ordering;

use super::{Output, slots::Slots};
use crate::{
    error::TaskError,
    scores::{best_first, is_probability, top},
};

/// Largest index of a label: up to here, an FP32 counts without gaps.
const LABEL_MAX: f32 = 16_777_216.0;

/// How far the index of a label may be from a whole number.
const LABEL_TOLERANCE: f32 = 0.01;

/// The value with which some exports fill the rows behind their last box.
pub(super) const PADDING: f32 = -1.0;

/// A box that a model found.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct DetectedBox {
    /// The index of its label.
    pub(crate) index: usize,
    pub(crate) score: f32,
    /// Left, top, right, bottom; of a rotated box, before its rotation.
    pub(crate) corners: [f32; 4],
    /// Its row in the output, which has its mask, keypoints or angle.
    pub(crate) row: usize,
}

impl DetectedBox {
    /// # Errors
    /// A value is not finite.
    pub(super) fn new(row: usize, index: usize, score: f32, corners: [f32; 4]) -> Result<Self, TaskError> {
        if score.is_finite() && corners.iter().all(|corner| corner.is_finite()) {
            Ok(Self { index, score, corners, row })
        } else {
            Err(TaskError::Outputs("it holds a box that is not a number".to_owned()))
        }
    }

    pub(super) fn is_inverted(&self) -> bool {
        let [left, top, right, bottom] = self.corners;
        right < left || bottom < top
    }
}

/// The corners of a box that is given by its centre, width and height.
pub(super) fn from_centre([x, y, width, height]: [f32; 4]) -> [f32; 4] {
    [x - width / 2.0, y - height / 2.0, x + width / 2.0, y + height / 2.0]
}

/// Maps the two points of a box.
pub(super) fn both_corners(
    [left, top, right, bottom]: [f32; 4],
    map: impl Fn([f32; 2]) -> [f32; 2],
) -> [f32; 4] {
    let [[left, top], [right, bottom]] = [[left, top], [right, bottom]].map(map);
    [left, top, right, bottom]
}

/// Which boxes are read from an output.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScoreFilter {
    pub(super) threshold: f32,
    pub(super) expects_probabilities: bool,
}

impl ScoreFilter {
    /// # Errors
    /// The score is implausible, so the output is not what the settings say.
    pub(super) fn keeps(self, score: f32) -> Result<bool, TaskError> {
        if score.is_nan() {
            return Err(TaskError::Outputs("it holds a score that is not a number".to_owned()));
        }
        if self.expects_probabilities && !is_probability(score) && score != PADDING {
            return Err(TaskError::Outputs(format!(
                "it holds the score {score}, outside 0 to 1: `boxes` names another detector's format \
                 (docs/guides/detection.md); if the scores are not probabilities, set activation = \"none\""
            )));
        }
        Ok(self.threshold <= score)
    }

    #[cfg(test)]
    pub(super) const fn of(threshold: f32) -> Self {
        Self { threshold, expects_probabilities: true }
    }
}

/// The boxes of separate outputs: corners, scores, and the indices of labels where they are not the best of several
/// scores; those of at least this score.
///
/// # Errors
/// The outputs do not fit each other, or hold what is no number.
pub(super) fn corners(
    boxes: &Output,
    scores: &Output,
    classes: Option<&Output>,
    slots: Slots,
    filter: ScoreFilter,
) -> Result<Vec<DetectedBox>, TaskError> {
    let [count, 4] = *boxes.dims(2) else {
        return Err(TaskError::Outputs(format!(
            "the boxes have the shape {:?}: expected [n, 4]",
            boxes.dims
        )));
    };
    let count = count as usize;
    let each = scores.values.len().checked_div(count).unwrap_or(1);
    // Scores of the shape [labels, n] are as many, and would go to the wrong boxes.
    let is_by_box = scores.dims.iter().rfind(|dim| **dim != 1) == Some(&(each as u64));
    let fits = each * count == scores.values.len() && (each == 1 || (classes.is_none() && is_by_box));
    let classes_fit = classes.is_none_or(|classes| classes.values.len() == count);
    if each == 0 || !fits || !classes_fit {
        return Err(TaskError::Outputs(format!(
            "there are {count} boxes, but the scores have the shape {:?} and the labels {:?}: export scores \
             [n, labels], or scores [n] and labels [n]",
            scores.dims,
            classes.map(|classes| &classes.dims)
        )));
    }
    let mut found = Vec::new();
    for (of, corners) in boxes.values.as_chunks::<4>().0.iter().enumerate() {
        let (mut index, score) = best(scores.values[of * each..][slots.classes(each)?].iter().copied())?;
        if let Some(classes) = classes {
            if is_padding(score, classes.values[of]) {
                continue;
            }
            index = label_index(classes.values[of], 0)?;
        }
        if filter.keeps(score)? {
            found.push(DetectedBox::new(of, index, score, *corners)?);
        }
    }
    Ok(found)
}

/// Whether a row only fills the output behind the last box. One with a score is never taken for that.
pub(super) fn is_padding(score: f32, class: f32) -> bool {
    class == PADDING && (score == 0.0 || score == PADDING)
}

/// The best of a box's scores, and its place.
pub(super) fn best(scores: impl Iterator<Item = f32>) -> Result<(usize, f32), TaskError> {
    let mut best = (0, f32::NEG_INFINITY);
    for (index, score) in scores.enumerate() {
        if score.is_nan() {
            return Err(TaskError::Outputs("it holds a score that is not a number".to_owned()));
        }
        if best.1 < score {
            best = (index, score);
        }
    }
    Ok(best)
}

/// The index of a label, of so many; 0 where nobody says how many there are.
pub(super) fn label_index(class: f32, labels: usize) -> Result<usize, TaskError> {
    if !(0.0..=LABEL_MAX).contains(&class) || LABEL_TOLERANCE < (class - class.round()).abs() {
        return Err(TaskError::Outputs(format!("it holds the invalid label index {class}")));
    }
    match class.round() as usize {
        index if labels == 0 || index < labels => Ok(index),
        index => Err(TaskError::Outputs(format!(
            "it holds the label {index}, but there are {labels} labels: they belong to another model"
        ))),
    }
}

pub(super) fn by_score(a: &DetectedBox, b: &DetectedBox) -> Ordering {
    best_first(f64::from(a.score), f64::from(b.score))
}

/// The `count` best boxes, best first, without those that share more than `shared_max` of their union with a better one
/// of their label. `None` drops no box for another.
pub(crate) fn suppress(found: &[DetectedBox], shared_max: Option<f32>, count: usize) -> Vec<DetectedBox> {
    let Some(shared_max) = shared_max else {
        return top(found, count, by_score).into_iter().map(|at| found[at]).collect();
    };
    let mut kept: Vec<DetectedBox> = Vec::new();
    // Each is compared with what is kept alone, so the work is bounded by both numbers.
    for at in top(found, found.len(), by_score) {
        if kept.len() == count {
            break;
        }
        let one = found[at];
        let over =
            |other: &DetectedBox| other.index == one.index && shared_max < shared(other.corners, one.corners);
        if !kept.iter().any(over) {
            kept.push(one);
        }
    }
    kept
}

/// How much of their union two boxes share, 0 to 1.
fn shared(a: [f32; 4], b: [f32; 4]) -> f32 {
    let area = |[x0, y0, x1, y1]: [f32; 4]| (x1 - x0).max(0.0) * (y1 - y0).max(0.0);
    let both = area([a[0].max(b[0]), a[1].max(b[1]), a[2].min(b[2]), a[3].min(b[3])]);
    let union = area(a) + area(b) - both;
    if union > 0.0 { both / union } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn found(index: usize, score: f32, corners: [f32; 4]) -> DetectedBox {
        DetectedBox { index, score, corners, row: 1 }
    }

    #[test]
    fn separate_outputs_belong_together() {
        let boxes = &Output::of(&[1, 2, 4], &[0.0, 0.0, 1.0, 1.0, 2.0, 2.0, 3.0, 3.0]);
        let scores = &Output::of(&[1, 2], &[0.3, 0.8]);
        let classes = &Output::of(&[1, 2], &[4.0, 2.0]);
        let (slots, half) = (Slots::default(), ScoreFilter::of(0.5));
        let one = found(2, 0.8, [2.0, 2.0, 3.0, 3.0]);
        assert_eq!(corners(boxes, scores, Some(classes), slots, half), Ok(vec![one]));
        let each = &Output::of(&[1, 2, 3], &[0.1, 0.2, 0.3, 0.9, 0.1, 0.2]);
        assert_eq!(
            corners(boxes, each, None, slots, half),
            Ok(vec![DetectedBox { index: 0, score: 0.9, ..one }])
        );
        assert!(corners(boxes, each, Some(classes), slots, half).is_err());
        let transposed = &Output::of(&[1, 3, 2], &each.values);
        assert!(
            corners(boxes, transposed, None, slots, half).unwrap_err().to_string().contains("[n, labels]")
        );
        let strange = &Output::of(&[2], &[-1.0, f32::NAN]);
        assert!(
            corners(boxes, scores, Some(strange), slots, half)
                .unwrap_err()
                .to_string()
                .contains("label index -1")
        );
        assert!(
            corners(boxes, scores, Some(scores), slots, half)
                .unwrap_err()
                .to_string()
                .contains("label index 0.3")
        );
        assert!(corners(scores, scores, None, slots, half).is_err());
        let nothing = &Output::of(&[0], &[]);
        assert_eq!(corners(&Output::of(&[0, 4], &[]), nothing, Some(nothing), slots, half), Ok(vec![]));
    }

    #[test]
    fn logits_are_rejected_even_below_the_threshold() {
        let filter = ScoreFilter::of(0.5);
        assert!(filter.keeps(-4.2).is_err() && filter.keeps(12.0).is_err());
        assert_eq!(filter.keeps(PADDING), Ok(false));
        assert_eq!(ScoreFilter { expects_probabilities: false, ..filter }.keeps(12.0), Ok(true));
    }

    #[test]
    fn of_boxes_on_one_fault_the_best_stays() {
        let all = [
            found(0, 0.8, [0.0, 0.0, 10.0, 10.0]),
            found(0, 0.9, [1.0, 0.0, 11.0, 10.0]),
            found(1, 0.7, [0.0, 0.0, 10.0, 10.0]),
            found(0, 0.6, [40.0, 0.0, 50.0, 10.0]),
        ];
        assert_eq!(suppress(&all, Some(0.5), 9), [all[1], all[2], all[3]]);
        assert_eq!(suppress(&all, Some(0.5), 2), [all[1], all[2]]);
        assert_eq!(suppress(&all, None, 9), [all[1], all[0], all[2], all[3]]);
    }

    proptest! {
        #[test]
        fn what_is_kept_does_not_overlap_and_what_is_dropped_does(
            all in prop::collection::vec((0_usize..3, 0.0_f32..1.0, 0.0_f32..9.0, 0.0_f32..9.0, 0.1_f32..5.0), 0..30),
            shared_max in 0.05_f32..0.95,
        ) {
            let all: Vec<_> = all.iter().map(|(i, s, x, y, w)| found(*i, *s, [*x, *y, x + w, y + w])).collect();
            let kept = suppress(&all, Some(shared_max), all.len());
            prop_assert!(kept.is_sorted_by(|a, b| b.score <= a.score));
            for (at, one) in kept.iter().enumerate() {
                let over = |other: &&DetectedBox| other.index == one.index && shared_max < shared(other.corners, one.corners);
                prop_assert!(kept[..at].iter().find(over).is_none());
            }
            for one in all.iter().filter(|one| !kept.contains(one)) {
                prop_assert!(kept.iter().any(|better| better.index == one.index
                    && one.score <= better.score && shared_max < shared(better.corners, one.corners)));
            }
        }
    }
}
