//! Derives the classes and the handling of missing values from a classical model (scikit-learn, XGBoost, LightGBM).
//! Pure.
//!
//! Both require following the data flow: an ensemble contains classifiers with classes of their own, and an imputer may
//! cover only some columns. Values are identified by the hash of their name.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::contents::Node;
use crate::graph::{NODE_INPUTS_MAX, labels::Labels, name_hash};

/// The maximum number of edges that are followed, about 10 MB. An isolation forest, the largest such graph, has a tenth
/// of that.
const EDGES_MAX: usize = 200_000;

/// The maximum number of graph inputs that are kept: four times what a signature may have.
const GRAPH_INPUTS_MAX: usize = 1024;

/// The limit on the total size of all candidate class lists.
const CANDIDATES_BYTES_MAX: usize = 8 << 20;

/// The maximum number of operators between the class list and the label output. Converters put up to five there.
const LABEL_STEPS_MAX: usize = 16;

/// The producer names of the converters.
const SKL2ONNX: &str = "skl2onnx";
const ONNXMLTOOLS: &str = "OnnxMLTools";

/// The attributes of a node that matter here.
#[derive(Debug, Default)]
pub(super) struct TabularAttributes {
    pub(super) classes: Labels,
    pub(super) categories: Labels,
    /// An imputer replaces NaN, and not some other marker.
    pub(super) replaces_nan: bool,
    /// A tree sends NaN down the true branch somewhere, so its converter kept the rule for missing values.
    pub(super) routes_nan: bool,
}

/// The data flow of a graph, as far as it is needed.
#[derive(Debug, Default)]
pub(super) struct TabularGraph {
    inputs: Vec<String>,
    first_output: Option<u64>,
    has_estimator: bool,
    /// The classes of ZipMap, which are the final ones.
    mapped_classes: Vec<String>,
    /// Label outputs of classifiers, and constants, with their classes.
    candidates: HashMap<u64, Vec<String>>,
    candidates_bytes: usize,
    /// Values that only select from, or convert, another value.
    views: HashMap<u64, u64>,
    /// For each value, the inputs whose NaNs propagate to it.
    propagated: HashMap<u64, Vec<u64>>,
    /// Inputs of operators that have no rule for NaN.
    unprotected: Vec<u64>,
    edges: usize,
    is_incomplete: bool,
}

impl TabularGraph {
    pub(super) fn add_input(&mut self, name: String) {
        if self.inputs.len() < GRAPH_INPUTS_MAX {
            self.inputs.push(name);
        }
    }

    pub(super) fn add_output(&mut self, name: &str) {
        self.first_output.get_or_insert(name_hash(name));
    }

    /// Where no classifier operator fits, skl2onnx looks the label up in a constant.
    pub(super) fn add_constant(&mut self, name: &str, elements: Labels, producer: &str) {
        if producer == SKL2ONNX {
            self.add_candidate(name_hash(name), elements);
        }
    }

    fn add_candidate(&mut self, value: u64, classes: Labels) {
        let names = classes.into_names();
        let bytes: usize = names.iter().map(|name| size_of::<String>() + name.len()).sum();
        if !names.is_empty() && self.candidates_bytes + bytes <= CANDIDATES_BYTES_MAX {
            self.candidates_bytes += bytes;
            self.candidates.insert(value, names);
        }
    }

    pub(super) fn add_node(&mut self, node: &Node, attributes: TabularAttributes, producer: &str) {
        let operator = node.operator.as_str();
        let is_tree = operator.starts_with("TreeEnsemble");
        self.has_estimator |= node.domain == "ai.onnx.ml"
            && (is_tree || operator.ends_with("Classifier") || operator.ends_with("Regressor"));
        self.edges += node.inputs.len();
        self.is_incomplete |= self.edges > EDGES_MAX || node.inputs.len() >= NODE_INPUTS_MAX;
        let output = node.output.unwrap_or_default();
        if operator == "ZipMap" {
            // The runtime returns a map's scores in the order of its keys.
            self.mapped_classes = attributes.classes.sorted().into_names();
        } else {
            self.add_candidate(output, attributes.classes);
        }
        let (Some(first), false) = (node.inputs.first(), self.is_incomplete) else { return };
        if matches!(operator, "Identity" | "Cast" | "Reshape" | "ArrayFeatureExtractor") {
            self.views.insert(output, *first);
        }
        match operator {
            "Shape" => {}
            "Imputer" if attributes.replaces_nan => {}
            // skl2onnx drops the rule that scikit-learn's forests have for NaN: their results would differ.
            _ if is_tree && (attributes.routes_nan || producer == ONNXMLTOOLS) => {}
            "Identity"
            | "Cast"
            | "Reshape"
            | "ArrayFeatureExtractor"
            | "Concat"
            | "Gather"
            | "Slice"
            | "Flatten"
            | "Scaler"
            | "Imputer"
            | "Add"
            | "Sub"
            | "Mul"
            | "Div" => {
                self.propagated.entry(output).or_default().extend(&node.inputs);
            }
            _ => self.unprotected.extend(&node.inputs),
        }
    }

    /// Whether the graph is a classical model. The opset does not tell: tf2onnx imports `ai.onnx.ml` for every model.
    pub(super) fn is_classical(&self, producer: &str) -> bool {
        self.has_estimator || producer == SKL2ONNX
    }

    /// The classes in the order of the scores; empty where they are unknown.
    pub(super) fn class_labels(&self) -> Vec<String> {
        if !self.mapped_classes.is_empty() {
            return self.mapped_classes.clone();
        }
        let sources = std::iter::successors(self.first_output, |value| self.views.get(value).copied());
        let classes = sources.take(LABEL_STEPS_MAX).find_map(|value| self.candidates.get(&value));
        classes.cloned().unwrap_or_default()
    }

    /// Returns the inputs whose NaNs reach only operators that treat NaN as a missing value.
    pub(super) fn into_nullable_inputs(mut self) -> BTreeSet<String> {
        if self.is_incomplete {
            return BTreeSet::new();
        }
        let mut unprotected = HashSet::new();
        while let Some(value) = self.unprotected.pop() {
            unprotected.insert(value);
            self.unprotected.extend(self.propagated.remove(&value).unwrap_or_default());
        }
        self.inputs.into_iter().filter(|name| !unprotected.contains(&name_hash(name))).collect()
    }
}
