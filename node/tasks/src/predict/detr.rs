//! Boxes out of the two outputs of DETR and its descendants: a box and logits for each query. Pure.

use super::{
    Output,
    boxes::{DetectedBox, ScoreFilter, best, from_centre},
};
use crate::scores::Activation;

/// How many of a query's logits are labels. The one behind them, if any, means "no object".
///
/// # Errors
/// That is not the number of names, where there are any.
pub(super) fn label_count(logits: usize, activation: Activation, names: usize) -> Result<usize, String> {
    let has_background = activation == Activation::Softmax || (names > 0 && names + 1 == logits);
    let count = logits.saturating_sub(usize::from(has_background));
    if count > 0 && (names == 0 || names == count) {
        Ok(count)
    } else {
        Err(format!("there are {names} labels, but each box has scores for {count}"))
    }
}

/// With softmax, each query has one label; with a sigmoid, it is a box for every label that passes the filter.
///
/// # Errors
/// The outputs do not fit each other or the labels, or are not finite.
pub(super) fn boxes(
    boxes: &Output,
    logits: &Output,
    activation: Activation,
    names: usize,
    filter: ScoreFilter,
) -> Result<Vec<DetectedBox>, String> {
    let width = match (boxes.dims(2), logits.dims(2)) {
        ([queries, 4], [rows, width]) if queries == rows => *width as usize,
        _ => {
            return Err(format!(
                "the boxes have the shape {:?} and the logits {:?}: [1, n, 4] and [1, n, labels] are needed",
                boxes.dims, logits.dims
            ));
        }
    };
    let labels = label_count(width, activation, names)?;
    let mut scores = logits.values.clone();
    let mut found = Vec::new();
    for (row, (scores, sides)) in
        scores.chunks_exact_mut(width).zip(boxes.values.as_chunks::<4>().0).enumerate()
    {
        activation.apply(scores);
        let scores = scores[..labels].iter().copied();
        let mut keep = |(index, score): (usize, f32)| {
            if filter.keeps(score)? {
                found.push(DetectedBox::new(row, index, score, from_centre(*sides))?);
            }
            Ok::<_, String>(())
        };
        if activation == Activation::Softmax {
            keep(best(scores)?)?;
        } else {
            scores.enumerate().try_for_each(keep)?;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(activation: Activation, names: usize) -> Result<Vec<(usize, usize, f32)>, String> {
        let sides = Output::of(&[1, 2, 4], &[0.5; 8]);
        let logits = Output::of(&[1, 2, 3], &[1.0, 6.0, -1.0, -2.0, -2.0, 9.0]);
        let found = boxes(&sides, &logits, activation, names, ScoreFilter::of(0.5))?;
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
        assert_eq!(
            found(Activation::Sigmoid, 2).unwrap(),
            pairs[..2],
            "the unnamed last slot is the background"
        );
    }
}
