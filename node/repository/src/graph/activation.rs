//! Finds the values of a graph that are already probabilities. Pure.

use std::collections::HashMap;

use super::{Graph, Operation, outputs::VIEWS};

/// Operators that keep the probabilities of their first input, up to rounding.
const COPIES: [&str; 6] = ["Transpose", "Dropout", "Clip", "QuantizeLinear", "DequantizeLinear", "ZipMap"];

/// Operators that select from their first input, or reduce it to a value within its range.
const SELECTIONS: [&str; 7] =
    ["Slice", "Gather", "Split", "ReduceMax", "ReduceMean", "GlobalMaxPool", "GlobalAveragePool"];

/// The activation that a graph ends with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalActivation {
    /// The scores add up to 1.
    Softmax,
    /// Each score is a probability of its own.
    Sigmoid,
    /// The scores are probabilities, but the graph does not say whether they exclude each other.
    Other,
}

pub(super) fn final_activations(graph: &Graph) -> HashMap<u64, FinalActivation> {
    let mut found = HashMap::new();
    let mut logarithms = Vec::new();
    for operation @ Operation { operator, inputs, outputs, .. } in &graph.operations {
        let first = inputs.first().and_then(|input| found.get(input).copied());
        // A part of a softmax no longer adds up to 1, and neither do several.
        let part = |whole| if whole == FinalActivation::Sigmoid { whole } else { FinalActivation::Other };
        let activation = match operator.as_str() {
            "Softmax" => Some(FinalActivation::Softmax),
            "Sigmoid" | "HardSigmoid" => Some(FinalActivation::Sigmoid),
            "LogSoftmax" => {
                logarithms.extend(outputs.first());
                None
            }
            "Exp" if inputs.first().is_some_and(|input| logarithms.last() == Some(input)) => {
                Some(FinalActivation::Softmax)
            }
            "Normalizer" => first.map(|_| FinalActivation::Other),
            "Concat" | "Mean" | "Max" => {
                let each = inputs.iter().map(|input| found.get(input).copied().map(part));
                each.reduce(|one, other| Some(if one? == other? { one? } else { FinalActivation::Other }))
                    .flatten()
            }
            name if VIEWS.contains(&name) || COPIES.contains(&name) => first,
            name if SELECTIONS.contains(&name) => first.map(part),
            // The classifiers of `ai.onnx.ml`.
            _ => operation
                .attribute("post_transform")
                .filter(|transform| transform.text.starts_with(b"SOFTMAX") || transform.text == b"LOGISTIC")
                .map(|_| FinalActivation::Other),
        };
        found.extend(activation.into_iter().flat_map(|it| outputs.iter().map(move |output| (*output, it))));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{FinalActivation::*, *};

    /// Each operator takes the value before it.
    fn of_chain(operators: &[&str]) -> Option<FinalActivation> {
        let mut graph = Graph::default();
        for (at, operator) in (0..).zip(operators) {
            let operator = (*operator).to_owned();
            graph.add_operation(Operation {
                operator,
                inputs: vec![at],
                outputs: vec![at + 1],
                ..Operation::default()
            });
        }
        final_activations(&graph).remove(&(operators.len() as u64))
    }

    #[test]
    fn only_an_activation_that_reaches_the_output_counts() {
        assert_eq!(of_chain(&["Gemm", "Sigmoid", "Identity"]), Some(Sigmoid));
        assert_eq!(of_chain(&["Softmax", "QuantizeLinear", "DequantizeLinear", "Cast"]), Some(Softmax));
        assert_eq!(of_chain(&["LogSoftmax", "Exp"]), Some(Softmax));
        assert_eq!(of_chain(&["Sigmoid", "ReduceMax", "Concat"]), Some(Sigmoid));
        assert_eq!(of_chain(&["Softmax", "Gather"]), Some(Other));
        for logits in [&["Sigmoid", "Mul"][..], &["Softmax", "MatMul"], &["LogSoftmax"], &["Gemm", "Exp"]] {
            assert_eq!(of_chain(logits), None, "{logits:?}");
        }
    }
}
