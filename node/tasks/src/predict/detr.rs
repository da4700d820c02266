//! Boxes out of the two outputs of DETR and its descendants: a box and logits for each query. Pure.

use std::ops::Range;

use super::{
    Output,
    boxes::{DetectedBox, ScoreFilter, best, from_centre},
    slots::Slots,
};
use crate::{
    error::TaskError,
    scores::{Activation, Scoring},
};

/// The logits of a query that are read.
///
/// # Errors
/// They are neither one for each label, nor one more.
pub(super) fn classes(logits: usize, slots: Slots) -> Result<Range<usize>, TaskError> {
    if slots.is_ambiguous(logits) && slots.labels + 1 != logits {
        return Err(TaskError::Outputs(format!(
            "there are {} labels, but each box has scores for {logits}: list a label for each, also for unused ids",
            slots.labels
        )));
    }
    slots.classes(logits)
}

/// With softmax, each query has one label; with a sigmoid, it is a box for every label that passes the filter.
///
/// # Errors
/// The outputs do not fit each other or the labels, or are not finite.
pub(super) fn boxes(
    boxes: &Output,
    logits: &Output,
    scoring: Scoring,
    slots: Slots,
    filter: ScoreFilter,
) -> Result<Vec<DetectedBox>, TaskError> {
    let width = match (boxes.dims(2), logits.dims(2)) {
        ([queries, 4], [rows, width]) if queries == rows => *width as usize,
        _ => {
            return Err(TaskError::Outputs(format!(
                "the boxes have the shape {:?} and the logits {:?}: [1, n, 4] and [1, n, labels] are needed",
                boxes.dims, logits.dims
            )));
        }
    };
    let classes = classes(width, slots)?;
    let mut scores = logits.values.clone();
    let mut found = Vec::new();
    for (row, (scores, sides)) in
        scores.chunks_exact_mut(width).zip(boxes.values.as_chunks::<4>().0).enumerate()
    {
        scoring.apply(scores);
        let scores = scores[classes.clone()].iter().copied();
        let mut keep = |(index, score): (usize, f32)| {
            if filter.keeps(score).map_err(|error| error.to_string())? {
                found.push(
                    DetectedBox::new(row, index, score, from_centre(*sides))
                        .map_err(|error| error.to_string())?,
                );
            }
            Ok::<_, String>(())
        };
        if scoring.activation == Activation::Softmax {
            keep(best(scores)?).map_err(TaskError::Outputs)?;
        } else {
            scores.enumerate().try_for_each(keep).map_err(TaskError::Outputs)?;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::predict::settings::Background;

    fn found(activation: Activation, names: usize) -> Result<Vec<(usize, usize, f32)>, TaskError> {
        let sides = Output::of(&[1, 2, 4], &[0.5; 8]);
        let logits = Output::of(&[1, 2, 3], &[1.0, 6.0, -1.0, -2.0, -2.0, 9.0]);
        let slots = Slots { labels: names, background: (names > 0).then_some(Background::Last) };
        let found =
            boxes(&sides, &logits, Scoring { activation, is_in_graph: false }, slots, ScoreFilter::of(0.5))?;
        Ok(found.iter().map(|found| (found.row, found.index, (found.score * 1000.0).round())).collect())
    }

    #[test]
    fn softmax_drops_the_last_class() {
        // e^6 / (e^1 + e^6 + e^-1)
        assert_eq!(found(Activation::Softmax, 2), Ok(vec![(0, 1, 992.0)]));
        assert!(found(Activation::Softmax, 3).is_err());
    }

    #[test]
    fn sigmoid_keeps_every_pair_of_query_and_label() {
        let pairs = [(0, 0, 731.0), (0, 1, 998.0), (1, 2, 1000.0)];
        assert_eq!(found(Activation::Sigmoid, 0).unwrap(), pairs);
        assert_eq!(found(Activation::Sigmoid, 2).unwrap(), pairs[..2], "the last slot is the background");
    }
}
