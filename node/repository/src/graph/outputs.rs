//! Derives from a graph whether each output repeats an input, which classes it has, and its activation. Pure.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use super::{
    Graph, Operation,
    activation::{FinalActivation, final_activations},
    name_hash,
};

/// Operators that change only the type or shape of their first input.
pub(super) const VIEWS: [&str; 6] = ["Identity", "Cast", "Reshape", "Flatten", "Squeeze", "Unsqueeze"];

/// Operators that transform scores, but keep their classes.
const ACTIVATIONS: [&str; 4] = ["Normalizer", "Softmax", "LogSoftmax", "Sigmoid"];

/// The properties of one output of a graph.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutputFacts {
    /// Whether the output is only a copy of inputs.
    pub repeats_input: bool,
    /// The classes, if the output holds the label or the scores of a classifier.
    pub classes: Option<Arc<Classes>>,
    /// How the graph has made the output probabilities, if it has.
    pub activation: Option<FinalActivation>,
}

/// The classes of a classifier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Classes {
    /// The names, in the order of the scores that a session returns. A ZipMap's names are sorted.
    pub names: Vec<String>,
    /// The names in the graph's own order if they are strings, or empty if they are integers.
    pub strings: Vec<String>,
    /// Whether ONNX Runtime may give a position, 0 or 1, in place of the predicted class.
    pub has_unreliable_label: bool,
}

pub(crate) fn facts(graph: &Graph) -> BTreeMap<String, OutputFacts> {
    let mut copies: HashSet<u64> = graph.inputs.iter().map(|input| name_hash(&input.name)).collect();
    let mut classes = HashMap::new();
    for operation in &graph.operations {
        let Operation { operator, inputs, outputs, .. } = operation;
        let (Some(input), Some(output)) = (inputs.first(), outputs.first()) else { continue };
        let is_view = VIEWS.contains(&operator.as_str());
        let sources = if is_view { &inputs[..1] } else { inputs };
        if (is_view || operator == "Concat") && sources.iter().all(|source| copies.contains(source)) {
            copies.insert(*output);
        }
        if let Some(own) = own_classes(operation) {
            if operator == "ZipMap" {
                let names = operation.classes.clone().sorted().into_names();
                classes.insert(*output, Arc::new(Classes { names, ..Classes::clone(&own) }));
                // The scores before the map may be an output too.
                classes.insert(*input, own);
            } else {
                classes.extend(outputs.iter().map(|output| (*output, Arc::clone(&own))));
            }
        } else if (is_view || ACTIVATIONS.contains(&operator.as_str()))
            && let Some(inherited) = classes.get(input).cloned()
        {
            classes.insert(*output, inherited);
        }
    }
    let activations = final_activations(graph);
    let facts = |value| OutputFacts {
        repeats_input: copies.contains(&value),
        classes: classes.get(&value).cloned(),
        activation: activations.get(&value).copied(),
    };
    graph.outputs.iter().map(|name| (name.clone(), facts(name_hash(name)))).collect()
}

fn own_classes(operation: &Operation) -> Option<Arc<Classes>> {
    let names = Some(operation.classes.clone().into_names()).filter(|names| !names.is_empty())?;
    let strings = if operation.classes.are_strings() { names.clone() } else { Vec::new() };
    // CatBoost writes such trees: two integer classes, with weights for the second.
    let has_unreliable_label = strings.is_empty()
        && names.len() == 2
        && names != ["0", "1"]
        && operation.attribute("class_ids").is_some_and(|ids| ids.has_nonzero_int);
    Some(Arc::new(Classes { names, strings, has_unreliable_label }))
}
