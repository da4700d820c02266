//! Rules for the operators of `ai.onnx.ml`: scikit-learn and boosted trees.

use super::{
    call::{Call, Shapes},
    shape::{Dim, flatten},
};

pub(super) fn transformer(call: &Call<'_>) -> Shapes {
    let shape = call.shape(0)?;
    samples(shape).map(|_| vec![shape.to_vec()])
}

pub(super) fn classifier(call: &Call<'_>) -> Shapes {
    let rows = samples(call.shape(0)?)?;
    let classes = count(call, "classlabels_");
    let has_score_per_class = match call.operator() {
        "TreeEnsembleClassifier" => true,
        "LinearClassifier" => count(call, "intercepts") == classes,
        // Without probabilities, an SVM scores each pair of classes.
        _ => false,
    };
    Some(vec![vec![rows], vec![rows, classes.filter(|_| has_score_per_class).into()]])
}

pub(super) fn regressor(call: &Call<'_>) -> Shapes {
    let targets = call.int("n_targets", call.int("targets", 1));
    Some(vec![vec![samples(call.shape(0)?)?, Dim::Fixed(targets)]])
}

pub(super) fn one_hot_encoder(call: &Call<'_>) -> Shapes {
    Some(vec![[call.shape(0)?, &[count(call, "cats_").into()]].concat()])
}

/// Selects from the last axis: columns of each row, or each row's entry of a shared 1-D tensor.
pub(super) fn array_feature_extractor(call: &Call<'_>) -> Shapes {
    let (_, outer) = call.shape(0)?.split_last().filter(|(last, _)| !last.is_rows())?;
    // ONNX Runtime reads a 1-D tensor as a matrix of one row.
    let outer = if outer.is_empty() { &[Dim::Fixed(1)] } else { outer };
    Some(vec![[outer, &[flatten(call.shape(1)?)?]].concat()])
}

pub(super) fn feature_vectorizer(call: &Call<'_>) -> Shapes {
    let rows = samples(call.shape(0)?)?;
    call.shapes()?
        .into_iter()
        .all(|shape| samples(shape) == Some(rows))
        .then(|| vec![vec![rows, Dim::Unknown]])
}

/// The first axis of a matrix of samples. These operators read a 1-D tensor as the features of a single sample.
fn samples(shape: &[Dim]) -> Option<Dim> {
    if let [rows @ Dim::Rows(_), _] = shape { Some(*rows) } else { None }
}

/// Returns the length of the only non-empty list attribute with this prefix. There is one attribute for each element
/// type.
fn count(call: &Call<'_>, prefix: &str) -> Option<i64> {
    let mut lists = call.operation.attributes.iter().filter(|it| it.name.starts_with(prefix) && it.count > 0);
    lists.next().filter(|_| lists.next().is_none())?.count.try_into().ok()
}
