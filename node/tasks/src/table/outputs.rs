//! What a model's outputs mean: which are its label and its scores, and what its classes are called. Pure.

use std::collections::{HashMap, HashSet};

use lineside_node_repository::{scan::Classes, settings::SettingError};
use lineside_wire::{Datatype, TensorSpec};

use super::settings::{Table, check_names};
use crate::{
    ModelContext,
    class_labels::in_score_order,
    fitting::{names, position},
    verdict::VerdictSettings,
};

const OUTPUT: &str = "table.output";
const LABEL_OUTPUT: &str = "table.label_output";
pub(super) const MIN_SCORE: &str = "table.verdict.min_score";

/// Completes "min_score …".
pub(super) const NO_PROBABILITIES: &str =
    "needs probabilities, which this model does not give: remove it, or calibrate the classifier";

#[derive(Debug)]
pub(super) struct Outputs {
    /// The output with each row's class. It decides, as `predict` does: an SVM's may differ from its best probability.
    pub(super) label: Option<usize>,
    /// The output with a classifier's scores or a regressor's values.
    pub(super) numbers: Option<usize>,
    /// The names of the classes, in the order of the scores; empty where they are unknown.
    pub(super) labels: Vec<String>,
    /// The index of each value that the label output can have.
    pub(super) indices: HashMap<String, usize>,
    pub(super) verdict: Option<VerdictSettings>,
}

/// The classes of the outputs that the task reads.
///
/// # Errors
/// As [`choose`].
pub(super) fn graph_classes(
    settings: &Table,
    model: ModelContext<'_>,
) -> Result<Option<Classes>, SettingError> {
    let (label, numbers) = choose(settings, model)?;
    let of_label = label.and_then(|at| model.classes(at));
    let of_model = &model.graph.class_labels;
    // An ensemble's scores may come from an inner classifier, whose classes are only indices.
    let is_final = |classes: &&Classes| {
        let names: HashSet<_> = of_label.map_or(of_model, |classes| &classes.names).iter().collect();
        label.is_none() || (!names.is_empty() && classes.names.iter().all(|name| names.contains(name)))
    };
    let traced = numbers.and_then(|at| model.classes(at)).filter(is_final).or(of_label);
    let mut classes = traced.cloned().unwrap_or_default();
    match &model.signature.outputs[..] {
        _ if traced.is_some() => {}
        // Those are the classes of the first output.
        _ if settings.label_output.is_some() && label != Some(0) => return Ok(None),
        _ if !of_model.is_empty() => classes.names.clone_from(of_model),
        // scikit-learn's outlier detectors, which compute their label: -1 for an outlier.
        [label, scores] if label.name == "label" && scores.name == "scores" && scores.shape == [-1, 1] => {
            classes.names = vec!["-1".to_owned(), "1".to_owned()];
        }
        _ => return Ok(None),
    }
    Ok(Some(classes))
}

/// The output with probabilities or values, where that is evident.
pub(super) fn default_output(model: ModelContext<'_>) -> Option<usize> {
    let specs = &model.signature.outputs;
    let computed = if specs.len() == 1 { vec![0] } else { computed(model, |_| true) };
    // `scores` are distances or decision values.
    let is_meant =
        |at: &usize| is_float(&specs[*at]) && (computed.len() == 1 || specs[*at].name.contains("probabilit"));
    let mut candidates = computed.iter().copied().filter(is_meant);
    candidates.next().filter(|_| candidates.next().is_none())
}

/// The outputs with the label and with the numbers.
///
/// # Errors
/// Several could be the label, or the settings name one that cannot be used.
fn choose(settings: &Table, model: ModelContext<'_>) -> Result<(Option<usize>, Option<usize>), SettingError> {
    let specs = &model.signature.outputs;
    let numbers = settings.output.as_deref().map(|name| model.output(Some(name), OUTPUT)).transpose()?;
    let named = settings.label_output.as_deref().map(|name| position(specs, name, "output", LABEL_OUTPUT));
    let reject = |reason: &str| Err(SettingError::new(LABEL_OUTPUT, reason));
    let label = match (named.transpose()?, &computed(model, is_label)[..]) {
        (Some(at), _) if model.repeats_input(at) => {
            return reject("only repeats an input: name the prediction");
        }
        (Some(at), _) if !is_label(&specs[at]) || Some(at) == numbers => {
            return reject("must name an output of INT32, INT64 or BYTES, other than the one of output");
        }
        (Some(at), _) => Some(at),
        // Integers that the settings name as the values.
        (None, [first, ..]) if Some(*first) == numbers => None,
        (None, candidates @ ([] | [_])) => candidates.first().copied(),
        (None, several) => {
            let names = names(&several.iter().map(|at| specs[*at].clone()).collect::<Vec<_>>());
            return reject(&format!(
                "the model's label is ambiguous: name one of {names} with label_output in [table]"
            ));
        }
    };
    match (
        label.and_then(|at| model.classes(at)).is_some_and(|classes| classes.has_unreliable_label),
        numbers,
    ) {
        (false, _) => Ok((label, numbers)),
        // The higher score decides instead, as it does in CatBoost.
        (true, Some(_)) => Ok((None, numbers)),
        (true, None) => Err(SettingError::new(
            OUTPUT,
            "ONNX Runtime gives these trees' label as 0 or 1, whatever the classes: name the output with the scores",
        )),
    }
}

/// The outputs of a kind, without those that repeat an input, as ML.NET's do for every column.
fn computed(model: ModelContext<'_>, is_of_kind: fn(&TensorSpec) -> bool) -> Vec<usize> {
    let specs = &model.signature.outputs;
    (0..specs.len()).filter(|at| is_of_kind(&specs[*at]) && !model.repeats_input(*at)).collect()
}

fn is_label(spec: &TensorSpec) -> bool {
    matches!(spec.datatype, Datatype::Int64 | Datatype::Int32 | Datatype::Bytes)
}

fn is_float(spec: &TensorSpec) -> bool {
    matches!(spec.datatype, Datatype::Fp16 | Datatype::Bf16 | Datatype::Fp32 | Datatype::Fp64)
}

impl Outputs {
    pub(super) fn new(settings: &Table, model: ModelContext<'_>) -> Result<Self, SettingError> {
        let specs = &model.signature.outputs;
        let (label, numbers) = choose(settings, model)?;
        if label.is_none() && numbers.is_none() {
            let reason = format!(
                "the model's output is ambiguous: name one of {} with output in [table]",
                names(specs)
            );
            return Err(SettingError::new(OUTPUT, reason));
        }
        if label.is_some_and(|at| specs[at].shape.iter().skip(1).any(|dim| *dim > 1)) {
            let reason =
                "classifiers with several targets are not supported: export one model for each target";
            return Err(SettingError::new(OUTPUT, reason));
        }
        let labels = settings.labels.clone().unwrap_or_default();
        if settings.labels.is_some() {
            check_names(&labels, "table.labels")?;
        }
        let classes = graph_classes(settings, model)?;
        let labels = in_score_order(labels, classes.as_ref(), "table.labels")?;
        let classes = classes.map(|classes| classes.names).unwrap_or_else(|| match label {
            Some(at) if specs[at].datatype == Datatype::Bytes => labels.clone(),
            _ => (0..labels.len()).map(|index| index.to_string()).collect(),
        });
        if classes.len() != labels.len() {
            let reason = format!("has {} labels, but the model has {} classes", labels.len(), classes.len());
            return Err(SettingError::new("table.labels", reason));
        }
        if label.is_none() && labels.len() == 1 {
            return Err(SettingError::new(
                "table.labels",
                "has one label, which every row would get: remove it",
            ));
        }
        let indices = classes.into_iter().zip(0..).collect();
        let outputs = Self { label, numbers, labels, indices, verdict: settings.verdict.clone() };
        outputs.verdict.iter().try_for_each(|verdict| outputs.check_verdict(verdict))?;
        Ok(outputs)
    }

    pub(super) fn is_classifier(&self) -> bool {
        self.label.is_some() || !self.labels.is_empty()
    }

    /// The outputs to ask the session for: the label first.
    pub(super) fn wanted(&self) -> Vec<usize> {
        self.label.into_iter().chain(self.numbers).collect()
    }

    fn check_verdict(&self, verdict: &VerdictSettings) -> Result<(), SettingError> {
        let reject = |key, reason: &str| Err(SettingError::new(key, reason));
        if !self.is_classifier() {
            return reject(
                "table.verdict",
                "needs classes, but the model gives values: remove it, or set labels",
            );
        }
        if verdict.ok.is_empty() {
            return reject("table.verdict.ok", "names no label, so that no part would pass");
        }
        // Without known classes, the model names them in its output.
        if !self.labels.is_empty() {
            verdict.check_labels(&self.labels, "table.verdict.ok")?;
        }
        verdict.check_words("table.verdict.pass", "table.verdict.fail")?;
        match verdict.min_score {
            Some(score) if !(0.0..=1.0).contains(&score) => {
                reject(MIN_SCORE, "is not a probability from 0 to 1")
            }
            Some(_) if self.numbers.is_none() || self.labels.is_empty() => {
                reject(MIN_SCORE, NO_PROBABILITIES)
            }
            _ => Ok(()),
        }
    }
}
