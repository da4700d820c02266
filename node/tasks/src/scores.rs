//! Scores and their order. Pure.

use std::cmp::Ordering;

use lineside_node_repository::{LoadError, scan::FinalActivation};
use serde::{Deserialize, Serialize};

/// How far a probability may lie outside 0 to 1: a step of an output that is quantised to 8 bits, twice.
const PROBABILITY_TOLERANCE: f32 = 0.01;

/// What turns a model's outputs into scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Activation {
    /// Exactly one label applies.
    Softmax,
    /// Each label applies or not, independently.
    Sigmoid,
    /// The outputs are the scores.
    None,
}

/// What an output's scores mean, and who makes them so: the graph, or the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scoring {
    pub(crate) activation: Activation,
    pub(crate) is_in_graph: bool,
}

impl Activation {
    /// What the activation that a graph ends with says about its scores.
    pub(crate) fn of_graph(graph: Option<FinalActivation>) -> Option<Self> {
        match graph? {
            FinalActivation::Softmax => Some(Self::Softmax),
            FinalActivation::Sigmoid => Some(Self::Sigmoid),
            FinalActivation::Other => None,
        }
    }
}

impl Scoring {
    /// # Errors
    /// The settings state another activation than the one that the graph ends with.
    pub(crate) fn new(stated: Activation, graph: Option<FinalActivation>) -> Result<Self, LoadError> {
        let activation = Activation::of_graph(graph).unwrap_or(stated);
        if stated != Activation::None && stated != activation {
            let [graph, stated] = [activation, stated].map(|it| format!("{it:?}").to_lowercase());
            return Err(LoadError::Settings(format!(
                "the graph ends with a {graph}, so its scores take no {stated}: remove the key"
            )));
        }
        Ok(Self { activation, is_in_graph: graph.is_some() })
    }

    /// Turns a model's outputs into scores.
    pub(crate) fn apply(self, scores: &mut [f32]) {
        match self.activation {
            _ if self.is_in_graph => {}
            Activation::Softmax => softmax(scores),
            Activation::Sigmoid => scores.iter_mut().for_each(|score| *score = sigmoid(*score)),
            Activation::None => {}
        }
    }
}

pub(crate) fn is_probability(score: f32) -> bool {
    (-PROBABILITY_TOLERANCE..=1.0 + PROBABILITY_TOLERANCE).contains(&score)
}

pub(crate) fn sigmoid(logit: f32) -> f32 {
    1.0 / (1.0 + (-logit).exp())
}

/// The order of scores, best first; what is no number comes last.
pub(crate) fn best_first(a: f64, b: f64) -> Ordering {
    a.is_nan().cmp(&b.is_nan()).then(b.total_cmp(&a))
}

/// Indices of the `count` first values in this order; of two that are equal, the one that stands first.
pub(crate) fn top<T>(values: &[T], count: usize, order: impl Fn(&T, &T) -> Ordering) -> Vec<usize> {
    let by = |a: &usize, b: &usize| order(&values[*a], &values[*b]).then(a.cmp(b));
    let mut indices: Vec<usize> = (0..values.len()).collect();
    if count > 0 && count < indices.len() {
        indices.select_nth_unstable_by(count - 1, by);
    }
    indices.truncate(count);
    indices.sort_unstable_by(by);
    indices
}

/// Turns logits into shares of 1. Without an infinite or a missing number among them, every share is a number.
pub(crate) fn softmax(scores: &mut [f32]) {
    let largest = scores.iter().copied().fold(f32::NEG_INFINITY, f32::max);
    let mut sum = 0.0_f64;
    for score in &mut *scores {
        *score = (*score - largest).exp();
        sum += f64::from(*score);
    }
    for score in scores {
        *score = (f64::from(*score) / sum) as f32;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn order(a: &f32, b: &f32) -> Ordering {
        best_first(f64::from(*a), f64::from(*b))
    }

    #[test]
    fn the_best_come_first_and_what_is_no_number_last() {
        let values = [0.2, f32::NAN, 0.9, f32::INFINITY, 0.9, -f32::NAN];
        assert_eq!(top(&values, 4, order), [3, 2, 4, 0]);
        assert_eq!(top(&values, 9, order), [3, 2, 4, 0, 1, 5]);
        assert_eq!(top(&values, 0, order), [0_usize; 0]);
        assert_eq!(top(&[], 3, order), [0_usize; 0]);
    }

    #[test]
    fn large_logits_do_not_overflow() {
        let mut scores = [1000.0, 1000.0, -1000.0];
        softmax(&mut scores);
        assert_eq!(scores, [0.5, 0.5, 0.0]);
    }

    proptest! {
        #[test]
        fn the_top_are_those_that_a_whole_sort_puts_first(values in prop::collection::vec(any::<f32>(), 0..40), count in 0_usize..45) {
            let mut sorted: Vec<usize> = (0..values.len()).collect();
            sorted.sort_by(|a, b| order(&values[*a], &values[*b]));
            sorted.truncate(count);
            prop_assert_eq!(top(&values, count, order), sorted);
        }

        #[test]
        fn shares_add_up_to_one_and_keep_their_order(values in prop::collection::vec(-1e6_f32..1e6, 1..40)) {
            let mut shares = values.clone();
            softmax(&mut shares);
            prop_assert!((shares.iter().sum::<f32>() - 1.0).abs() < 1e-4);
            let pairs: Vec<_> = values.iter().zip(&shares).collect();
            for (a, b) in pairs.iter().zip(&pairs[1..]) {
                prop_assert!(b.0 <= a.0 || a.1 <= b.1);
            }
        }
    }
}
